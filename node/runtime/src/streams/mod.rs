//! Typed streams to other peers, as the node's user sees them.

mod handle;
pub(crate) mod session;
pub(crate) mod task;

pub use self::handle::StreamHandle;
