//! The server side of RTMP, for encoders that push: OBS, ffmpeg, cameras.
//!
//! [`Session`] is one connection without IO: it consumes received bytes, and yields bytes to send and the encoder's
//! requests. The node's server publishes the stream as MPEG-TS. RTMP is implemented here because the known crates lack
//! three guarantees: bounded nesting of values, correct interleaving of messages, and bounded buffers.

mod amf;
mod chunks;
mod session;

#[cfg(test)]
mod tests;

pub use session::{Ask, Refusal, Session};

/// A protocol error by the encoder, which ends the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RtmpError {
    /// The connection does not begin with an RTMP handshake.
    #[error("this is not RTMP")]
    Handshake,
    /// A message exceeds its size limit, or too many messages are incomplete at once.
    #[error("a message is too large")]
    TooLarge,
    /// A chunk continues a chunk stream that was never started.
    #[error("a message goes on that has not begun")]
    NoBeginning,
    /// The AMF values of a command are malformed or missing.
    #[error("a command cannot be read")]
    Command,
}
