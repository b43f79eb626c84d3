//! The parent's (fork's) side: selects the chunks that a child must borrow.

use banyan_tree::LENDERS_MAX;

use super::Stub;
use crate::relay::Frame;

/// Smaller chunks are sent directly: borrowing one would cost as many bytes as it saves.
const STUB_FROM_BYTES: usize = 256;

/// Replaces chunks of one stream by stubs.
///
/// Each of *n* lenders sends a child 1 / (2*n* + 2) of the bytes. With two such children, fork and lenders have equal load.
#[derive(Debug, Default)]
pub(in crate::relay) struct Splitter {
    lenders: u8,
    /// Bytes still to be replaced by stubs, multiplied by `2 * lenders + 2`.
    stub_budget: i64,
    /// The index of the next chunk within its object.
    index: u32,
}

impl Splitter {
    /// Sets the number of the child's lenders.
    pub(in crate::relay) fn set_lenders(&mut self, lenders: u8) {
        (self.lenders, self.stub_budget) = (lenders.min(LENDERS_MAX), 0);
    }

    /// Returns `frame` or its stub. Must be called for every frame of the stream.
    pub(in crate::relay) fn split(&mut self, frame: Frame) -> Frame {
        if let Frame::Retract(place) = frame {
            self.index = place.chunk;
        }
        let Frame::Chunk(chunk) = &frame else { return frame };
        let index = if chunk.first { 0 } else { self.index };
        self.index = index + 1;
        if self.lenders == 0 || chunk.wire.len() < STUB_FROM_BYTES {
            return frame;
        }
        let (bytes, lenders) = (chunk.wire.len() as i64, i64::from(self.lenders));
        self.stub_budget += bytes * lenders;
        if self.stub_budget <= 0 {
            return frame;
        }
        self.stub_budget -= bytes * (2 * lenders + 2);
        Frame::Stub(Stub::of(index, chunk))
    }
}
