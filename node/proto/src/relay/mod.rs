//! Forwarding one track at one node: frames, the ring buffer, resumption by object id, de-duplication, acknowledgements.
//!
//! A relay keeps the recent objects of a track in one ring buffer, a [`Ring`](ring::Ring). The ring is the only queue: each
//! child and each local subscriber is a cursor into it, so an object is stored once for all readers, and a stalled reader costs
//! only its cursor. [`Track`] combines ring and readers, and explains how a reliable track avoids loss. The two ends of a data
//! stream are a parent's [`Feed`], which sends, and a child's [`Pull`], which receives.

mod assembler;
mod delays;
pub mod epochs;
mod feed;
pub mod frame;
mod framing;
pub mod history;
pub mod marks;
pub mod memory;
mod opening;
mod pull;
pub mod ring;
pub mod seal;
mod send_buffer;
pub mod track;
pub mod window;

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use assembler::Rope;
pub use epochs::{Epochs, shared::SharedBuffer};
pub use feed::{Feed, Filled, NotAnAck, take_ack};
pub use frame::{Decoder, Frame, FrameError};
pub use framing::{Framing, UnknownFraming};
pub use marks::Mark;
pub use opening::{OPENING_BYTES_MAX, Opening, OpeningError, OpeningFrom};
pub use pull::{AckStep, Acks, Begin, Pull, PullError};
pub use send_buffer::SendBufferLimit;
pub use track::{
    Start, Track, TrackConfig,
    backlog::{LIVE_ACK_BYTES, LIVE_ACK_INTERVAL},
};

/// Largest object, in bytes.
pub const OBJECT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Whether the objects of a track are signed by its origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Integrity {
    /// Signed: a relay that alters objects is detected and dropped, and altered objects never reach subscribers.
    Signed,
    /// Unsigned: members trust the relays.
    #[default]
    None,
}

/// The settings of a publication, which its origin signs in the announcement that tells the mesh of the track.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Terms {
    /// How subscribers that cannot keep up are handled.
    pub mode: Mode,
    /// Whether the objects are signed.
    pub integrity: Integrity,
    /// How the source was split into objects; `None` if a program sends them one by one.
    pub framing: Option<Framing>,
}

impl Terms {
    /// Encodes the terms for an announcement.
    #[must_use]
    pub const fn bits(self) -> u8 {
        let signed = matches!(self.integrity, Integrity::Signed) as u8;
        let framing = match self.framing {
            None => 0,
            Some(Framing::Bytes) => 1,
            Some(Framing::Lines) => 2,
            Some(Framing::Length) => 3,
        };
        matches!(self.mode, Mode::Reliable) as u8 | signed << 1 | framing << 2
    }

    /// Decodes the terms in an announcement; `None` if this version does not know them.
    #[must_use]
    pub const fn from_bits(bits: u8) -> Option<Self> {
        let mode = if bits & 1 == 0 { Mode::Live } else { Mode::Reliable };
        let integrity = if bits & 2 == 0 { Integrity::None } else { Integrity::Signed };
        let framing = match bits >> 2 {
            0 => None,
            1 => Some(Framing::Bytes),
            2 => Some(Framing::Lines),
            3 => Some(Framing::Length),
            _ => return None,
        };
        Some(Self { mode, integrity, framing })
    }
}

/// What happens to a subscriber that cannot keep up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// The subscriber skips ahead and is notified which objects it missed.
    Live,
    /// Nothing is lost: the publisher waits for the subscriber once the buffer of recent objects is full.
    #[default]
    Reliable,
}
