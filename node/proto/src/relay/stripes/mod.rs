//! The data of a [striped](banyan_tree::Stripes) track: a child gets a part of it from its parent and borrows the rest.
//!
//! The parent's stream still says everything in order, gaps, seals and the end included. But in place of some chunks it
//! sends a [`Stub`], which names the chunk and its hash (`splitter.rs`). The child asks a lender for each stub, and the lender
//! answers from its ring ([`lend`]). The [`Merger`] puts the chunks back in their places, so that a [`Pull`](super::Pull) sees
//! the stream of an ordinary parent. A lender need not be trusted nor be there: what it fails to bring, another one does, or the
//! parent.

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
