//! The server side of RTMP, for encoders that push: OBS, ffmpeg, cameras.
//!
//! [`Session`] is one connection without IO: it consumes received bytes, and yields bytes to send and the encoder's
//! requests. The node's server publishes the stream as MPEG-TS.
//!
//! # Why this is not a library
//!
//! The port is open to anyone before the stream key is checked, so every buffer and the nesting of AMF values need a bound.
//!
//! - `rml_rtmp` 0.8 parses nested values without a limit on their depth. It also has one buffer for all chunk streams, so it
//!   mixes up messages whose chunks are interleaved.
//! - `scuffle-rtmp` 0.2 does its own IO on tokio, and this crate has none.
//! - `rtmpx` 3 has bounds and no IO, and would be the one to try. But it has over 20,000 lines, also for clients, playback and
//!   AMF3, where receiving a stream takes about 500 here.

mod amf;
mod chunks;
mod session;

#[cfg(test)]
mod tests;

pub use session::{EncoderEvent, Refusal, Session};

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
