//! The server side of RTMP, for encoders that push: OBS, ffmpeg, cameras.
//!
//! [`Session`] is one connection without IO: it takes bytes, and gives bytes and the encoder's requests. The node's
//! server publishes the stream as MPEG-TS. It is written here because the known crates lack three guarantees: bounded
//! nesting of values, correct interleaving of messages, and bounded buffers.

mod amf;
mod chunks;
mod session;

#[cfg(test)]
mod tests;

pub use session::{Ask, Refusal, Session};

/// Why a connection cannot go on. The encoder is at fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RtmpError {
    /// The connection does not begin with an RTMP handshake.
    #[error("this is no RTMP")]
    Handshake,
    /// A message is larger than any picture, or too many are begun at once.
    #[error("a message is too large")]
    TooLarge,
    /// A chunk continues a chunk stream that was never started.
    #[error("a message goes on that has not begun")]
    NoBeginning,
    /// The words of a command cannot be read.
    #[error("a command cannot be read")]
    Command,
}
