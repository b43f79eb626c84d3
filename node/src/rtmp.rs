//! RTMP ingest from encoders: OBS, ffmpeg, and cameras that can push to an address with a stream key.
//!
//! The server publishes each pushed stream as a track of MPEG-TS.

#[doc(inline)]
pub use banyan_video::rtmp::{Rtmp, RtmpListenError};
