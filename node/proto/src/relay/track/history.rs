//! The methods of a track that its [history](crate::relay::history) uses: retention, and filling the holes of its ring buffer
//! with objects from other nodes.
//!
//! A publication is *kept* if it has a retention. A *store* is the publisher's own copy of the objects on disk.

use std::time::Instant;

use super::{Integrity, Mode, ReaderKind, Track, TrackConfig, readers::catch_up::Store};
use crate::relay::{
    Mark,
    frame::Chunk,
    history::{Ending, Extent, Held, Keep},
    memory::RINGS_BYTES_MAX,
    ring::{Position, Retention},
};

/// Number of samples by which a node reports the ages of its objects.
const AGE_SAMPLES: usize = 16;

impl Track {
    /// A track that this node publishes from object `from` on, because the publication has begun before the node's restart. The
    /// track keeps all that it gets until [`Track::set_awaited`] says otherwise: other nodes may lack any of it.
    #[must_use]
    pub fn new_resumed_origin(config: TrackConfig, mode: Mode, from: u64) -> Self {
        let mut track = Self::with_role(config, mode, Integrity::None, from, true);
        track.set_awaited(true);
        track
    }

    /// Stores an object that was published before the node's restart. Ids must ascend; skipped ones become a gap.
    pub fn replay(&mut self, now: Instant, id: u64, payload: &[u8], mark: Mark) {
        // Cannot fail: the gap starts at the next id.
        let _ = self.ring.push_gap(now, self.ring.next().id, id);
        self.ring.publish(now, payload);
        self.marks.published(mark, id, &self.ring);
        self.follow_acks();
    }

    /// The publication's retention; `None` if only recent objects are held.
    #[must_use]
    pub const fn keep(&self) -> Option<Keep> {
        match self.ring.retention() {
            Retention::Kept { keep, .. } => Some(keep),
            Retention::Recent | Retention::Small => None,
        }
    }

    /// Sets the publication's retention.
    pub fn set_keep(&mut self, keep: Option<Keep>) {
        if self.origin {
            self.store = keep.filter(Keep::is_served).map(|_| Store::default());
        }
        self.ring.set_retention(match keep {
            Some(keep) => Retention::Kept { keep, room: RINGS_BYTES_MAX, newer_bytes: 0 },
            None => Retention::Small,
        });
    }

    /// Limits the memory of a kept publication, whose track has newer publications with `newer_bytes` of payload.
    pub(crate) const fn set_room(&mut self, room: usize, newer_bytes: usize) {
        if let Some(keep) = self.keep() {
            self.ring.set_retention(Retention::Kept { keep, room, newer_bytes });
        }
    }

    /// Protects the objects from `id` on, for a durable subscriber that is about to read them.
    pub(crate) fn set_wanted(&mut self, id: Option<u64>) {
        if std::mem::replace(&mut self.wanted, id) != id {
            self.update_retention(self.acked());
        }
    }

    /// Whether the publication is kept, and its newest object has not expired. Newer publications have `newer_bytes` of payload.
    pub(crate) fn is_still_kept(&self, now: Instant, newer_bytes: usize) -> bool {
        match (self.keep(), self.ring.last_arrival()) {
            (Some(keep), Some(newest)) => !keep.has_expired(now.saturating_duration_since(newest), newer_bytes),
            _ => false,
        }
    }

    /// Whether the objects from `id` on take more than half of what the publication keeps, in time or in size.
    #[must_use]
    pub fn is_half_expired(&self, now: Instant, id: u64) -> bool {
        let (Some(keep), Some(arrival)) = (self.keep(), self.ring.arrival_of(id)) else { return false };
        let bytes = self.ring.bytes_from(id).saturating_mul(2);
        id < self.ring.oldest()
            || bytes >= self.ring.history_bytes()
            || keep.has_expired(now.saturating_duration_since(arrival).saturating_mul(2), 0)
    }

    /// Shrinks the ring of an earlier publication to `room` bytes of memory. Returns whether the ring is still worth keeping.
    pub(crate) fn trim(&mut self, now: Instant, room: usize, newer_bytes: usize) -> bool {
        if self.ring.last_arrival().is_none() {
            return false;
        }
        // Video from a former publication is of no use to any viewer.
        let is_over = !self.is_still_kept(now, newer_bytes) && !self.marks.is_empty();
        if self.wanted.is_none() && (is_over || room == 0) {
            return false;
        }
        // No tree needs these objects any more.
        self.awaited = false;
        self.lost_claims.clear();
        self.set_stable(self.ring.newest());
        self.set_room(room, newer_bytes);
        self.ring.set_share(room);
        self.ring.evict(now);
        true
    }

    /// The known length of the publication. The gap that marks an interruption stands for no object.
    pub(crate) fn extent(&self) -> Extent {
        match self.end {
            Some(end) if self.is_interrupted() => {
                Extent { next: end.saturating_sub(1), ending: Some(Ending::Interrupted) }
            }
            Some(end) => Extent { next: end, ending: Some(Ending::Complete) },
            None => Extent { next: self.ring.verified().id, ending: None },
        }
    }

    /// The half-open ranges of the objects that are stored whole, in order.
    pub(crate) fn spans(&self) -> Vec<(u64, u64)> {
        self.ring.spans()
    }

    /// The first stored object and the id after the last one, if they are worth preserving: other nodes can fetch them, they
    /// have not all expired, and the publisher has no store.
    pub(crate) fn kept_range(&self, now: Instant) -> Option<(u64, u64)> {
        if !self.is_still_kept(now, 0) || self.integrity == Integrity::Signed || self.is_stored() {
            return None;
        }
        Some((self.first_held(0)?, self.ring.verified().id))
    }

    /// The first object from `id` on that is stored whole.
    pub(crate) fn first_held(&self, id: u64) -> Option<u64> {
        self.ring.first_held(id)
    }

    /// This publication as a part of the node's holdings. A fetch carries no signatures, so a signed track offers no objects.
    pub(crate) fn held(&self, now: Instant, epoch: u64) -> Held {
        let mut held = Held::without_objects(epoch, self.extent(), self.mode, self.keep());
        held.framing = self.framing;
        if self.integrity == Integrity::None {
            held.spans = self.ring.spans();
            held.in_store = self.store.as_ref().map(|_| (0, held.extent.next));
            for (id, at) in self.ring.arrivals(AGE_SAMPLES) {
                held.ages_ms.push((id, crate::age_ms(now, at)));
            }
        }
        held
    }

    /// Whole objects for a fetch, beginning with the first that is stored from `id` on.
    pub(crate) fn kept_from(&mut self, id: u64, budget_bytes: usize) -> Vec<Chunk> {
        match self.integrity {
            Integrity::None => self.ring.chunks_from(id, budget_bytes),
            Integrity::Signed => Vec::new(),
        }
    }

    /// Stores fetched objects, as far as the ring lacks them. `chunks` are whole objects with ascending ids, and `held` is
    /// what their holder has said of them.
    pub(crate) fn fill(&mut self, now: Instant, chunks: &[Chunk], held: &Held) {
        if self.integrity == Integrity::Signed {
            return;
        }
        let next = self.ring.next().id;
        for (from, to) in self.ring.holes() {
            let wanted = chunks.iter().filter(|chunk| chunk.end() > from && chunk.id < to);
            let wanted: Vec<Chunk> = wanted.map(|chunk| chunk.starting_with(from).ending_before(to)).collect();
            for stretch in wanted.chunk_by(|chunk, after| !chunk.last || chunk.end() == after.id) {
                let stretch = stretch.iter().map(|chunk| (arrival(now, held, chunk), chunk.clone()));
                if let Some(shift) = self.ring.splice(stretch.collect()) {
                    self.shift_cursors(shift);
                }
            }
        }
        // Only the origin knows objects beyond its ring, and none lie beyond the end.
        if self.origin || self.end.is_some() {
            return;
        }
        let mut index = 0;
        for chunk in chunks.iter().filter(|chunk| chunk.end() > next) {
            index = if chunk.first { 0 } else { index + 1 };
            // Cannot fail: the gap starts at the next id.
            let _ = self.ring.push_gap(now, self.ring.next().id, chunk.id);
            self.ring.push(arrival(now, held, chunk), Position { id: chunk.id, chunk: index }, chunk.clone());
        }
    }

    /// The objects that were evicted before a local subscriber could read them, as a half-open range.
    #[must_use]
    pub fn overrun(&self) -> Option<(u64, u64)> {
        // Such objects are not missing yet: the store has them.
        if self.keep().is_some_and(|keep| keep.is_served()) {
            return None;
        }
        let locals = self
            .readers
            .values()
            .filter(|reader| reader.kind == ReaderKind::Local && !reader.skips_by_choice(self.mode));
        let from =
            locals.filter(|reader| self.ring.has_overrun(&reader.cursor)).map(|reader| reader.cursor.id()).min()?;
        (from < self.ring.oldest()).then(|| (from, self.ring.oldest()))
    }
}

/// The time at which a fetched chunk counts as having arrived.
fn arrival(now: Instant, held: &Held, chunk: &Chunk) -> Instant {
    now.checked_sub(held.age_below(chunk.end())).unwrap_or(now)
}
