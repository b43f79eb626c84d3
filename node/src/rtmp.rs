//! RTMP ingest from encoders: OBS, ffmpeg, and cameras that can push to an address with a stream key.
//!
//! [`Session`] is the protocol of one connection without IO. The server publishes each pushed stream as a track of MPEG-TS.

pub use banyan_media::rtmp::{Ask, Refusal, RtmpError, Session};
#[cfg(feature = "video")]
#[doc(inline)]
pub use banyan_video::rtmp::{Rtmp, RtmpListenError};
