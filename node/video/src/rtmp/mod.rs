//! The server for RTMP ingest. It publishes each pushed stream as a track of MPEG-TS.

pub mod publication;
mod server;

pub use server::{Rtmp, RtmpListenError};
