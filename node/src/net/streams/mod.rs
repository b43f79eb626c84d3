//! Typed streams to other peers, as the node's user sees them.
//!
//! ```no_run
//! # async fn example(node: banyan_node::Node, id: banyan_node::PeerId) -> Result<(), Box<dyn std::error::Error>> {
//! use banyan_node::streams::{CloseBehavior, StreamConfig, stream_id_from_key};
//!
//! let stream = node.peer(id).open_stream(stream_id_from_key("readings"), StreamConfig::default()).await?;
//! stream.send("21.5".into()).await?;
//! stream.close(CloseBehavior::DrainThenClose).await?;
//!
//! // At the other end, or `peer.open_stream` with the same id:
//! let stream = node.accept_stream().await?;
//! while let Some(message) = stream.recv().await? {
//!     println!("{}: {:?}", message.seq, message.payload);
//! }
//! # Ok(())
//! # }
//! ```

mod handle;
pub(crate) mod session;
pub(crate) mod task;

pub use self::handle::StreamHandle;
// Re-exported so that programs can import it from this module too.
pub use super::handle::node::Peer;
