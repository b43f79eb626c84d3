//! RTMP ingest from encoders: OBS, ffmpeg, and cameras that can push to an address with a stream key.
//!
//! [`Session`] is the protocol of one connection without IO. The server publishes each pushed stream as a track of MPEG-TS.

#[cfg(feature = "video")]
pub(crate) mod publication;
#[cfg(feature = "video")]
mod server;

pub use banyan_media::rtmp::{Ask, Refusal, RtmpError, Session};
#[cfg(feature = "video")]
pub use server::{Rtmp, RtmpListenError};
