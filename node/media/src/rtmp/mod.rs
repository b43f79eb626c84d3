//! RTMP as encoders push it: OBS, ffmpeg, cameras with a field for an address and a stream key.
//!
//! [`Session`] is the protocol of one connection without IO: it takes bytes, and gives bytes and what the encoder wants.
//! The node's server puts what comes into a track as MPEG-TS. Written here, since a library has to be sure of three things that
//! the known ones are not: nested values end somewhere, interleaved messages stay apart, and what is held has a bound.

mod amf;
mod chunks;
mod session;

#[cfg(test)]
mod tests;

pub use session::{Ask, Refusal, Session};

/// Why a connection cannot go on. The encoder is at fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RtmpError {
    /// It does not begin as RTMP does.
    #[error("this is no RTMP")]
    Handshake,
    /// A message is larger than any picture, or too many are begun at once.
    #[error("a message is too large")]
    TooLarge,
    /// A message refers to one that has not been.
    #[error("a message goes on that has not begun")]
    NoBeginning,
    /// The words of a command cannot be read.
    #[error("a command cannot be read")]
    Command,
}
