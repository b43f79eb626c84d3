//! A response's output buffer, which batches several small objects or holds one large object.

use banyan_proto::relay::Rope;
use bytes::{Bytes, BytesMut};

/// Available objects are batched into one chunk up to this size, in bytes.
const BATCH_BYTES: usize = 64 * 1024;
/// Payloads of more than this many bytes are not copied.
pub(super) const COPY_BYTES_MAX: usize = 8 * 1024;

/// The chunks that are ready for a client. It is filled until it [is full](Batch::is_full), and then emptied as an iterator.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) bytes: BytesMut,
    /// What follows `bytes`. It is made only as fast as the client reads.
    tail: Option<Box<dyn Iterator<Item = Bytes> + Send>>,
}

impl Batch {
    pub(super) fn is_full(&self) -> bool {
        self.tail.is_some() || self.bytes.len() >= BATCH_BYTES
    }

    /// Appends `payload`, and `end` after it.
    pub(super) fn put_payload(&mut self, payload: Rope, end: &'static [u8]) {
        if payload.bytes() > COPY_BYTES_MAX {
            return self.end_with(payload.into_pieces().chain([Bytes::from_static(end)]));
        }
        for piece in payload.pieces() {
            self.bytes.extend_from_slice(piece);
        }
        self.bytes.extend_from_slice(end);
    }

    /// Appends `chunks`, which makes the batch full.
    pub(super) fn end_with(&mut self, chunks: impl Iterator<Item = Bytes> + Send + 'static) {
        debug_assert!(self.tail.is_none(), "a full batch takes nothing");
        self.tail = Some(Box::new(chunks));
    }
}

impl Iterator for Batch {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if !self.bytes.is_empty() {
            return Some(self.bytes.split().freeze());
        }
        let chunk = self.tail.as_mut()?.find(|chunk| !chunk.is_empty());
        if chunk.is_none() {
            self.tail = None;
        }
        chunk
    }
}
