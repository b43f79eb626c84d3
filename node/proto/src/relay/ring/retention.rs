//! The retention policy: how long a track's ring buffer holds objects that no reader needs.

use std::time::Instant;

use super::{Content, Entry, Ring, open::OPEN_OBJECT_BYTES_MAX};
use crate::relay::{frame::HEADER_BYTES, history::Keep};

/// The memory that an entry takes besides its frames: its place in the queue, and an allocation at the origin.
const ENTRY_BYTES: usize = 128;

/// Which objects a ring holds although no reader needs them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::relay) enum Retention {
    /// The objects within the limits of the [`RingConfig`](super::RingConfig).
    Recent,
    /// Also older objects if they are small, as long as the ring has room. Minutes of a log or of sensor readings fit into one
    /// ring.
    Small,
    /// All that [`Retention::Small`] holds, and also the objects within the publication's retention `keep`, in at most `room`
    /// bytes of memory. Newer publications of the track have `newer_bytes` of payload, which count towards a kept size.
    Kept { keep: Keep, room: usize, newer_bytes: usize },
}

impl Ring {
    pub(in crate::relay) const fn retention(&self) -> Retention {
        self.retention
    }

    /// Sets the rule. Takes effect at the next push or [`Ring::evict`].
    pub(in crate::relay) const fn set_retention(&mut self, retention: Retention) {
        self.retention = retention;
    }

    /// The memory that the ring takes, roughly.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.bytes + self.entries.len() * ENTRY_BYTES
    }

    /// The payload bytes of the stored objects, roughly: a large object has more than one frame header.
    pub(in crate::relay) const fn payload_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.objects * HEADER_BYTES)
    }

    /// Whether the oldest entry, `front`, is beyond the retention.
    pub(super) fn is_surplus(&self, now: Instant, front: &Entry) -> bool {
        let (bytes, objects) = front.content.size();
        let others = self.objects.saturating_sub(objects.max(1));
        let age = now.saturating_duration_since(front.at);
        let is_old = others >= self.config.objects_min && age > self.config.age_min;
        let is_part = matches!(&front.content, Content::Chunk(chunk) if !chunk.last);
        let is_small = !is_part && bytes <= objects * OPEN_OBJECT_BYTES_MAX;
        let may_grow_old = self.retention != Retention::Recent && is_small && self.start == u64::MAX;
        let has_aged_out = is_old && (!may_grow_old || self.memory() > self.share);
        if self.bytes <= self.share && !has_aged_out {
            return false;
        }
        match self.retention {
            Retention::Recent | Retention::Small => true,
            Retention::Kept { keep, room, newer_bytes } => {
                self.memory() > room || others > 0 && keep.has_expired(age, newer_bytes + self.payload_after(front))
            }
        }
    }

    /// The payload bytes that stay if `front` is evicted, roughly. The further chunks of a large object go with its first one.
    fn payload_after(&self, front: &Entry) -> usize {
        let evicted = self.entries.iter().take_while(|entry| entry.content.id() == front.content.id());
        let payload = evicted.map(|entry| entry.content.size()).map(|(bytes, objects)| bytes - objects * HEADER_BYTES);
        self.payload_bytes().saturating_sub(payload.sum())
    }

    /// The limit on the ring's bytes, including the objects that readers still need.
    pub(super) fn bytes_hard_max(&self) -> usize {
        self.config.bytes_hard_max().saturating_add(self.history_bytes())
    }

    /// The most bytes that the ring holds because the publication has a retention.
    pub(in crate::relay) fn history_bytes(&self) -> usize {
        match self.retention {
            Retention::Recent | Retention::Small => 0,
            Retention::Kept { keep, room, .. } => {
                keep.bytes().and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(room).min(room)
            }
        }
    }
}
