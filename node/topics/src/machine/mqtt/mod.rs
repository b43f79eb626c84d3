//! What only MQTT servers need of topics.

pub(super) mod keeper;
mod outranked;
mod parcel;
mod positions;
mod queues;
mod reach;
mod roll;
pub(super) mod unread;
mod wills;

pub use self::{
    parcel::{Packer, SharedMessages, Unpacker},
    positions::Positions,
};
