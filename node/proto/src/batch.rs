//! A batch of buffers for one vectored write.

use bytes::{Bytes, BytesMut};

/// Buffers shorter than this are copied into one contiguous buffer. Longer ones are shared without a copy.
pub const COPY_BELOW_BYTES: usize = 16 * 1024;

/// The frames for one vectored write. Small frames are copied into one buffer; large ones are shared without a copy.
#[derive(Debug, Default)]
pub struct Batch {
    parts: Vec<Bytes>,
    /// Small frames, copied together; they follow `parts`.
    small: BytesMut,
    bytes: usize,
}

impl Batch {
    /// The number of bytes in the batch.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.bytes
    }

    /// Whether the batch is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Reserves `bytes` for small frames. The memory is reused if all earlier batches were dropped.
    pub fn reserve(&mut self, bytes: usize) {
        self.small.reserve(bytes);
    }

    /// Calls `encode` to append bytes directly to the batch.
    pub fn encode(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        let before = self.small.len();
        encode(&mut self.small);
        self.bytes += self.small.len() - before;
    }

    /// Adds bytes that are encoded already.
    pub fn push(&mut self, bytes: &Bytes) {
        self.bytes += bytes.len();
        if bytes.len() < COPY_BELOW_BYTES {
            self.small.extend_from_slice(bytes);
        } else {
            self.flush_small();
            self.parts.push(bytes.clone());
        }
    }

    fn flush_small(&mut self) {
        if !self.small.is_empty() {
            self.parts.push(self.small.split().freeze());
        }
    }

    /// Empties the batch, and returns its buffers in order.
    pub fn take(&mut self) -> Vec<Bytes> {
        self.flush_small();
        self.bytes = 0;
        std::mem::take(&mut self.parts)
    }
}
