//! The addresses of the RTSP cameras that a [`PermanentSource`](crate::PermanentSource) reads.
//!
//! RTP packets are interleaved in the RTSP connection, so they need no other open port in a firewall. UDP is used if the
//! camera refuses interleaving. The packets are converted to MPEG-TS.

#[doc(inline)]
pub use banyan_video::rtsp::{InvalidRtspAddress, RtspAddress};
