//! The times at which the objects in a track's ring buffer arrived.

use std::time::Instant;

use super::Ring;

impl Ring {
    /// When object `id` arrived; for an evicted object, when the oldest stored one did. `None` if `id` is still to come.
    pub(crate) fn arrival_of(&self, id: u64) -> Option<Instant> {
        let entry = self.entries.get(self.index_of(id))?;
        if entry.content.end() > id { Some(entry.at) } else { None }
    }

    /// When the newest stored chunk or gap arrived.
    pub(crate) fn last_arrival(&self) -> Option<Instant> {
        self.entries.back().map(|entry| entry.at)
    }

    /// The first object that arrived after `time`, or else the next one. `None` if the ring does not reach back that far.
    pub(crate) fn first_after(&self, time: Instant) -> Option<u64> {
        let index = self.entries.partition_point(|entry| entry.at <= time);
        if index == 0 && self.oldest() > 0 {
            return None;
        }
        Some(self.entries.get(index).map_or(self.next.id, |entry| entry.content.id()))
    }
}
