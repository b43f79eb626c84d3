//! RTSP (RFC 2326) without IO: messages, session descriptions, and the conversion of RTP to MPEG-TS and of tracks to RTP.
//!
//! Cameras break the rules in many small ways, so only the necessary fields are parsed.

mod description;
mod messages;
mod packet;
mod receiver;
mod reorder;
mod sender;

#[cfg(test)]
mod tests;

pub use description::{Description, Medium};
pub use messages::{Malformed, Message, Messages, Request, Response, parameter};
pub use packet::{receiver_report, without_rtp};
pub use receiver::Receiver;
pub use sender::{Changed, Sender};
