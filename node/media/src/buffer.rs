//! A buffer for the bytes of a stream that the cutter has not returned yet.

use bytes::{Bytes, BytesMut};

/// A contiguous byte queue. Bytes pushed while it is empty are not copied.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    /// The bytes of a single push, not copied. At least one of this field and `joined` is empty.
    single: Bytes,
    joined: BytesMut,
}

impl Buffer {
    /// Adds bytes at the end.
    pub(super) fn push(&mut self, bytes: Bytes) {
        if self.is_empty() {
            self.single = bytes;
            return;
        }
        if self.joined.is_empty() {
            self.joined = BytesMut::with_capacity(self.single.len() + bytes.len());
            self.joined.extend_from_slice(&std::mem::take(&mut self.single));
        }
        self.joined.extend_from_slice(&bytes);
    }

    /// Removes up to `length` bytes from the front.
    pub(super) fn split_to(&mut self, length: usize) -> Bytes {
        if self.joined.is_empty() { self.single.split_to(length) } else { self.joined.split_to(length).freeze() }
    }

    /// The queued bytes.
    pub(super) fn as_slice(&self) -> &[u8] {
        if self.joined.is_empty() { &self.single } else { &self.joined }
    }

    /// The number of queued bytes.
    pub(super) fn len(&self) -> usize {
        self.as_slice().len()
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
