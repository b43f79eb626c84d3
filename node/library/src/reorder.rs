//! A reorder buffer: puts the frames that arrive on parallel connections back into the order in which they were sent.

use std::{collections::BTreeMap, ops::Range};

use crate::wire::WireError;

/// The size of the frames that may wait for an earlier one. The other connections are not read beyond it.
const HELD_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// What a waiting frame counts beyond its size, so that tiny frames are bounded too.
const OVERHEAD_BYTES: u64 = 256;

/// The frames of one stream, by their offsets in it.
#[derive(Debug)]
pub struct Reorder<T> {
    /// The offset of the frame that is due.
    next: u64,
    /// Each frame with its end.
    held: BTreeMap<u64, (u64, T)>,
    held_bytes: u64,
}

impl<T> Default for Reorder<T> {
    fn default() -> Self {
        Self { next: 0, held: BTreeMap::new(), held_bytes: 0 }
    }
}

impl<T> Reorder<T> {
    /// Whether there is room for a frame at `offset`. There always is for the one that is due.
    #[must_use]
    pub const fn has_room(&self, offset: u64) -> bool {
        offset <= self.next || self.held_bytes < HELD_BYTES_MAX
    }

    /// Adds the `frame` that takes the offsets `at`.
    ///
    /// # Errors
    /// It overlaps another frame.
    pub fn insert(&mut self, at: Range<u64>, frame: T) -> Result<(), WireError> {
        let taken_until = self.held.range(..at.end).next_back().map_or(self.next, |(_, (end, _))| *end);
        if at.start < taken_until || at.is_empty() {
            return Err(WireError::Unasked("frames that overlap"));
        }
        self.held_bytes += at.end - at.start + OVERHEAD_BYTES;
        self.held.insert(at.start, (at.end, frame));
        Ok(())
    }

    /// Takes the frame that is due, if it has arrived.
    pub fn pop(&mut self) -> Option<T> {
        let (end, frame) = self.held.remove(&self.next)?;
        self.held_bytes -= end - self.next + OVERHEAD_BYTES;
        self.next = end;
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn frames_come_out_in_order_with_bounded_memory_however_the_connections_are_read(seed: u64) {
            let (mut rng, mut end) = (fastrand::Rng::with_seed(seed), 0);
            let mut connections = vec![VecDeque::new(); rng.usize(1..=8)];
            for number in 0..200 {
                let (start, connection) = (end, rng.usize(..connections.len()));
                end += rng.u64(1..HELD_BYTES_MAX / 10);
                connections[connection].push_back((start..end, number));
            }
            let (mut reorder, mut out) = (Reorder::default(), Vec::new());
            while out.len() < 200 {
                // The first connection is slow.
                let can_read = |it: &&mut VecDeque<(Range<u64>, _)>| it.front().is_some_and(|(at, _)| reorder.has_room(at.start));
                let connection = connections.iter_mut().rfind(can_read).expect("no deadlock");
                let (at, number) = connection.pop_front().expect("it has one");
                reorder.insert(at, number)?;
                out.extend(std::iter::from_fn(|| reorder.pop()));
                prop_assert!(reorder.held_bytes < HELD_BYTES_MAX + HELD_BYTES_MAX / 9);
            }
            prop_assert!(out.into_iter().eq(0..200));
            prop_assert_eq!(reorder.held_bytes, 0);
        }
    }

    #[test]
    fn frames_that_overlap_are_refused() {
        let mut reorder = Reorder::default();
        reorder.insert(0..10, ()).expect("fits");
        reorder.pop().expect("it is due");
        reorder.insert(20..30, ()).expect("fits");
        for at in [5..12, 0..1, 15..21, 20..30, 29..40, 10..50, 40..40] {
            assert!(reorder.insert(at.clone(), ()).is_err(), "{at:?}");
        }
        assert_eq!(reorder.insert(10..20, ()), Ok(()));
    }
}
