//! Typed streams to other peers, as the node's user sees them.

mod handle;
pub(crate) mod session;
pub(crate) mod task;

pub use self::handle::StreamHandle;
// Re-exported so that programs can import it from this module too.
pub use super::handle::node::Peer;
