//! The client's side of RTSP (RFC 2326) without IO: messages, the description of a camera, and its packets as MPEG-TS.
//!
//! Cameras break the rules in many small ways, so only the fields that are needed are read, and none that is not needed
//! can fail.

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
