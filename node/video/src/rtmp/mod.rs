//! The server for RTMP ingest. It publishes each pushed stream as a track of MPEG-TS.

mod claims;
mod server;

pub use server::{Rtmp, RtmpListenError};
