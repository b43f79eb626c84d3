//! Released items of *stripes*, which Banyan neither borrows nor lends: a child gets the whole track from its parent.
//!
//! A parent up to version 0.3.0 may replace chunks by a [`Stub`], but only for a child that asks for that. The child requests each
//! stub's chunk from a lender ([`lend`]), and the [`Merger`] puts the chunks back.
#![expect(deprecated, reason = "the deprecated items are defined here")]

mod merger;
mod stub;
#[cfg(test)]
mod tests;

use banyan_gossip::{PeerId, TrackName};
pub use merger::{MergeError, Merger};
pub use stub::Stub;

use super::{Feed, Frame, Opening, OpeningFrom, Track};
use crate::mesh::Mesh;

/// The ticket that marks a borrower's stream. No parent issues it, so a node rejects such a stream.
const LOAN_TICKET: u64 = 0;

/// A lender's answer to a stub: the chunk, or no bytes if the ring lacks it.
#[deprecated(note = "tracks are not striped")]
#[must_use]
pub fn lend(track: &Track, stub: &Stub) -> Frame {
    Frame::Lent(track.ring().wire_at(stub.position, stub.count, stub.bytes as usize).unwrap_or_default())
}

impl Opening {
    /// The opening of a stream that borrows stripes of an epoch.
    #[deprecated(note = "tracks are not striped")]
    #[must_use]
    pub const fn of_loan(track: TrackName, epoch: u64) -> Self {
        Self { track, ticket: LOAN_TICKET, epoch, from: OpeningFrom::Stable, header: None }
    }

    /// Whether the sender wants to borrow stripes rather than be a child.
    #[deprecated(note = "tracks are not striped")]
    #[must_use]
    pub const fn is_loan(&self) -> bool {
        self.ticket == LOAN_TICKET
    }
}

impl Feed {
    /// Does nothing: the child gets every chunk.
    #[deprecated(note = "tracks are not striped")]
    pub fn set_lenders(&mut self, _lenders: u8) {}
}

impl Mesh {
    /// Always empty.
    #[deprecated(note = "tracks are not striped")]
    #[must_use]
    pub fn lenders(&self, _track: &TrackName) -> Vec<PeerId> {
        Vec::new()
    }

    /// Always `false`.
    #[deprecated(note = "tracks are not striped")]
    #[must_use]
    pub fn may_borrow(&self, _track: &TrackName, _peer: &PeerId) -> bool {
        false
    }
}
