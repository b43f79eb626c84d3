//! The client side of RTSP (RFC 2326) without IO: messages, session descriptions, and the conversion of RTP to MPEG-TS.
//!
//! Cameras break the rules in many small ways, so only the necessary fields are parsed.

mod description;
mod messages;
mod packet;
mod receiver;

#[cfg(test)]
mod tests;

pub use description::{Description, Medium};
pub use messages::{Malformed, Message, Messages, Response, parameter};
pub use packet::without_rtp;
pub use receiver::Receiver;
