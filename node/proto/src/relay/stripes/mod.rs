//! The data of a [striped](banyan_tree::Stripes) track: a child gets a part of it from its parent and borrows the rest.
//!
//! The parent's stream still carries everything in order, including gaps, seals and the end. But it replaces some chunks by a
//! [`Stub`], which holds the chunk's position and hash (`splitter.rs`). The child requests each stub's chunk from a lender,
//! which responds from its ring ([`lend`]). The [`Merger`] puts the chunks back, so that a [`Pull`](super::Pull) sees an
//! ordinary stream. Lenders need not be trusted or reachable: if one fails, another lender or the parent supplies the chunk.

mod merger;
mod splitter;
mod stub;
#[cfg(test)]
mod tests;

pub use merger::{MergeError, Merger};
pub(super) use splitter::Splitter;
pub use stub::Stub;

use super::{Frame, Track};

/// A lender's answer to a stub: the chunk, or no bytes if the ring lacks it.
#[must_use]
pub fn lend(track: &Track, stub: &Stub) -> Frame {
    Frame::Lent(track.ring().wire_at(stub.position, stub.count, stub.bytes as usize).unwrap_or_default())
}
