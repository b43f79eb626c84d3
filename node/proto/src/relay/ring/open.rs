//! Batching at the origin: small objects are gathered in one entry of the ring buffer until a reader takes them. Such a batch
//! is a *run*, and it is *open* while it may still grow.

use std::time::Instant;

use super::{Content, Entry, Position, RUN_DIVISOR, Ring};
use crate::relay::frame::{self, CHUNK_BYTES_MAX, Chunk, HEADER_BYTES, RUN_BYTES_MAX};

/// Maximum size of a frame that the origin adds to a run. Larger frames gain little from being batched.
pub(super) const OPEN_OBJECT_BYTES_MAX: usize = 4 * 1024;

/// A run that may still grow: small objects that the origin has published and that no reader has read yet.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) id: u64,
    pub(super) count: u32,
    pub(super) wire: Vec<u8>,
}

impl Open {
    pub(super) const fn end(&self) -> u64 {
        self.id + self.count as u64
    }

    fn close(&mut self) -> Chunk {
        let wire = std::mem::take(&mut self.wire).into_boxed_slice().into();
        Chunk { id: self.id, count: self.count, first: true, last: true, wire }
    }
}

impl Ring {
    /// Appends an object that this node publishes. Small objects that no reader has read yet are gathered in a run.
    pub fn publish(&mut self, now: Instant, payload: &[u8]) {
        self.publish_in_chunks(now, payload, CHUNK_BYTES_MAX);
    }

    /// As [`Ring::publish`]. An object that is too large for a run is cut into chunks of `chunk_bytes`, and no run grows beyond
    /// that size.
    pub(in crate::relay) fn publish_in_chunks(&mut self, now: Instant, payload: &[u8], chunk_bytes: usize) {
        let id = self.next.id;
        let bytes = HEADER_BYTES + payload.len();
        if self.seals.is_some() || bytes > OPEN_OBJECT_BYTES_MAX || id == u64::MAX {
            for (index, chunk) in (0..).zip(frame::chunks_of(id, payload, chunk_bytes)) {
                self.push(now, Position { id, chunk: index }, chunk);
            }
            return;
        }
        let most = RUN_BYTES_MAX.min(self.config.bytes_max / RUN_DIVISOR).min(HEADER_BYTES + chunk_bytes);
        match self.entries.back_mut() {
            Some(Entry { at, content: Content::Open(open), .. }) if open.wire.len() + bytes <= most => {
                frame::encode_whole(&mut open.wire, id, payload);
                open.count += 1;
                *at = now;
                self.add_to_totals(bytes, 1);
            }
            _ => {
                let mut wire = Vec::with_capacity(bytes);
                frame::encode_whole(&mut wire, id, payload);
                self.push_entry(now, 0, Content::Open(Open { id, count: 1, wire }));
            }
        }
        self.next = Position { id: id + 1, chunk: 0 };
        self.evict(now);
    }

    /// Turns the open run, if there is one, into an ordinary chunk that no longer grows.
    pub(crate) fn close_open_run(&mut self) {
        if let Some(Entry { content, .. }) = self.entries.back_mut()
            && let Content::Open(open) = content
        {
            *content = Content::Chunk(open.close());
        }
    }
}
