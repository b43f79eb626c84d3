//! A pool of buffers for pieces in transit. Allocating fresh pages would cost more than hashing their content.

use std::sync::Mutex;

use banyan_system::lock;

/// Minimum size of a pooled buffer. If small pieces used the pool, each would take as much memory as a full-size piece.
const POOLED_BYTES_MIN: usize = 256 * 1024;
/// Maximum number of pooled buffers, each of at most about 1 MiB.
const POOLED_MAX: usize = 16;

/// The pool of unused buffers.
#[derive(Debug, Default)]
pub(crate) struct Buffers(Mutex<Vec<Vec<u8>>>);

impl Buffers {
    /// Returns a buffer of `length` bytes with arbitrary content.
    pub(crate) fn take(&self, length: usize) -> Vec<u8> {
        let kept = if length >= POOLED_BYTES_MIN { lock(&self.0).pop() } else { None };
        let mut buffer = kept.unwrap_or_default();
        buffer.resize(length, 0);
        buffer
    }

    /// Returns a buffer to the pool. The buffer is dropped if it is too small or the pool is full.
    pub(super) fn give(&self, buffer: Vec<u8>) {
        let mut kept = lock(&self.0);
        if buffer.capacity() >= POOLED_BYTES_MIN && kept.len() < POOLED_MAX {
            kept.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_buffers_are_used_again_and_few_are_kept() {
        let buffers = Buffers::default();
        let mut first = buffers.take(1 << 20);
        first[0] = 7;
        buffers.give(first);
        let again = buffers.take(1 << 19);
        assert_eq!((again.len(), again[0], again.capacity()), (1 << 19, 7, 1 << 20));
        (0..2 * POOLED_MAX).for_each(|_| buffers.give(vec![0; 1 << 20]));
        buffers.give(vec![0; 100]);
        assert_eq!(lock(&buffers.0).len(), POOLED_MAX);
        assert!(buffers.take(100).capacity() < POOLED_BYTES_MIN);
    }
}
