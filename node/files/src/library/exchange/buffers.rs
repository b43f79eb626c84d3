//! Pools of buffers for pieces in transit. Allocating fresh pages would cost more than hashing their content.

use std::{
    ops::{Deref, DerefMut, Range},
    sync::{Arc, Mutex},
};

use banyan_library::{piece::PIECE_BYTES, serve::BLOCK_UNIT_BYTES};
use banyan_system::lock;
use bytes::Bytes;

use crate::fs_store::DIRECT_ALIGNMENT;

/// The sizes of the pooled buffers are the powers of two from the smallest block to a piece.
const POOLS: usize = (PIECE_BYTES / BLOCK_UNIT_BYTES).ilog2() as usize + 1;

type Pool = Arc<Mutex<Vec<Vec<u8>>>>;

/// The unused buffers. They are as many as were in use at once, which the windows bound. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Buffers([Pool; POOLS]);

/// A buffer that returns to its pool when it is dropped.
#[derive(Debug)]
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    used: Range<usize>,
    pool: Option<Pool>,
}

impl Buffers {
    /// Returns a buffer of `length` bytes with arbitrary content. One that has the size of a block is aligned for direct I/O.
    pub(crate) fn take(&self, length: usize) -> Buffer {
        let size = length.next_power_of_two();
        let pool = (size / BLOCK_UNIT_BYTES as usize).checked_ilog2().and_then(|index| self.0.get(index as usize));
        let Some(pool) = pool else { return Buffer { bytes: vec![0; length], used: 0..length, pool: None } };
        // The buffer that was used last is the likeliest to be in the processor's cache.
        let kept = lock(pool).pop();
        let bytes = kept.unwrap_or_else(|| vec![0; size + DIRECT_ALIGNMENT]);
        let start = bytes.as_ptr().addr().wrapping_neg() % DIRECT_ALIGNMENT;
        Buffer { bytes, used: start..start + length, pool: Some(Arc::clone(pool)) }
    }

    /// Frees the unused buffers.
    pub(super) fn release(&self) {
        for pool in &self.0 {
            drop(std::mem::take(&mut *lock(pool)));
        }
    }
}

impl Buffer {
    /// The content, to be shared. The buffer returns to its pool with the last reference.
    pub(super) fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.used.clone()]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.used.clone()]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(pool) = &self.pool {
            lock(pool).push(std::mem::take(&mut self.bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_buffers_are_aligned_and_used_again_after_their_last_reader() {
        for size in [BLOCK_UNIT_BYTES as usize, 128 * 1024, PIECE_BYTES as usize] {
            let buffers = Buffers::default();
            let mut first = buffers.take(size);
            first[0] = 7;
            let part = first.freeze().slice(1..2);
            let other = buffers.take(size);
            drop(part);
            let again = buffers.take(size - 1);
            assert_eq!(
                (other[0], again[0], again.len(), again.as_ptr().addr() % DIRECT_ALIGNMENT),
                (0, 7, size - 1, 0)
            );
            drop(again);
            buffers.release();
            assert_eq!((buffers.take(size)[0], buffers.take(100).bytes.capacity()), (0, 100));
        }
    }
}
