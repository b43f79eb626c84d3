//! Pools of buffers for pieces in transit. Allocating fresh pages would cost more than hashing their content.

use std::{
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex},
};

use banyan_library::{piece::PIECE_BYTES, serve::BLOCK_BYTES};
use banyan_system::lock;
use bytes::Bytes;

/// A piece that arrives is a list of *segments* of this size, so that the first can be forwarded without a lock or a copy
/// while the next one fills.
pub(super) const SEGMENT_BYTES: usize = BLOCK_BYTES as usize;
/// The size of the buffers in each pool.
const SIZES: [usize; 2] = [SEGMENT_BYTES, PIECE_BYTES as usize];
/// Maximum size of the unused buffers in each pool.
const POOLED_BYTES_MAX: usize = 16 * 1024 * 1024;

type Pool = Arc<Mutex<Vec<Vec<u8>>>>;

/// The unused buffers. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Buffers([Pool; SIZES.len()]);

/// A buffer that returns to its pool when it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    length: usize,
    pool: Option<Pool>,
}

impl Buffers {
    /// Returns a buffer of `length` bytes with arbitrary content.
    pub(crate) fn take(&self, length: usize) -> Buffer {
        // If small pieces used a pool, each would take as much memory as a large one.
        let fitting = SIZES.into_iter().zip(&self.0).find(|(size, _)| (size / 2 + 1..=*size).contains(&length));
        let Some((size, pool)) = fitting else { return Buffer { bytes: vec![0; length], length, pool: None } };
        // The buffer that was used last is the likeliest to be in the processor's cache.
        let kept = lock(pool).pop();
        Buffer { bytes: kept.unwrap_or_else(|| vec![0; size]), length, pool: Some(Arc::clone(pool)) }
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
        &self.bytes[..self.length]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[..self.length]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let Some(pool) = &self.pool else { return };
        let mut kept = lock(pool);
        if kept.len() * self.bytes.len() < POOLED_BYTES_MAX {
            kept.push(std::mem::take(&mut self.bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_buffers_are_used_again_after_their_last_reader_and_few_are_kept() {
        let buffers = Buffers::default();
        let mut first = buffers.take(SEGMENT_BYTES);
        first[0] = 7;
        let part = first.freeze().slice(1..2);
        let other = buffers.take(SEGMENT_BYTES);
        drop(part);
        let again = buffers.take(SEGMENT_BYTES - 1);
        assert_eq!((other[0], again[0], again.len()), (0, 7, SEGMENT_BYTES - 1));
        let pooled_max = POOLED_BYTES_MAX / SEGMENT_BYTES;
        drop((0..2 * pooled_max).map(|_| buffers.take(SEGMENT_BYTES)).collect::<Vec<_>>());
        assert_eq!(buffers.take(100).bytes.capacity(), 100);
        assert_eq!(lock(&buffers.0[0]).len(), pooled_max);
    }
}
