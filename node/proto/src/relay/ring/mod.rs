//! A ring buffer of a track's recent objects, in order. They are stored as chunks, which all readers share.
//!
//! The ring of a signed track also records how far the origin's *seals*, its signatures over groups of chunks, reach (see
//! [`super::seal`]). The unsealed rest, the *tail*, is forwarded to children but not delivered to subscribers, and may be
//! retracted. Groups are evicted whole, so that a child that gets the oldest objects can verify them.
//!
//! A *run* of consecutive small objects is one entry, which is evicted and sent to children whole; a cursor may point into it.
//! At the origin, small objects that are published between two reads form a run. A signed track has no runs.

use std::{
    cmp::Ordering,
    collections::VecDeque,
    time::{Duration, Instant},
};

use self::{open::Open, seals::Seals};
use super::{
    OBJECT_BYTES_MAX,
    frame::{self, Chunk, HEADER_BYTES},
};
pub use cursor::Cursor;
pub(super) use retention::Retention;
pub use seals::Cut;
pub(super) use splice::Shift;

mod arrivals;
mod cursor;
mod open;
mod peek;
mod retention;
mod seals;
mod splice;
#[cfg(test)]
mod tests;

/// The bytes that a gap adds to the ring's size. Otherwise gaps alone could grow a ring beyond its limits.
const GAP_BYTES: usize = HEADER_BYTES + 8;

/// A run of objects is split into chunks of at most `1 / RUN_DIVISOR` of the ring's byte limit, so that evicting the oldest
/// chunk does not remove much more than necessary.
const RUN_DIVISOR: usize = 16;

/// The limits of a ring. Runs are evicted whole. So a ring may fall short of `bytes_max`, or exceed `objects_min`, by up to
/// one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RingConfig {
    /// Objects younger than this are kept, within `bytes_max`. A reliable track keeps them twice as long. A track without start
    /// points (key frames) keeps small objects regardless of their age.
    pub age_min: Duration,
    /// This many objects are kept even when older, within `bytes_max`.
    pub objects_min: usize,
    /// Maximum number of bytes kept. While the readers of a reliable track still need objects, the ring may grow to twice
    /// this size plus one maximum-size object.
    pub bytes_max: usize,
}

impl Default for RingConfig {
    fn default() -> Self {
        Self { age_min: Duration::from_secs(5), objects_min: 256, bytes_max: 8 * 1024 * 1024 }
    }
}

impl RingConfig {
    /// The hard limit on a ring's bytes, including objects that readers still need.
    #[must_use]
    pub const fn bytes_hard_max(&self) -> usize {
        2 * self.bytes_max + OBJECT_BYTES_MAX
    }

    /// The largest window of a reliable track with which such a ring loses nothing when a relay fails.
    ///
    /// The new parent of an orphan (a child of the failed relay) may have acknowledged a whole window that the orphan's subtree
    /// has not consumed, and the origin then publishes another. So the hard limit must hold two windows, or a window and the
    /// largest object. The margin covers a run, which is evicted whole, and frame headers. Nodes do not report their limits, so
    /// a larger ring needs a new protocol.
    pub(super) fn window_bytes_max(&self) -> usize {
        let hard_max = self.bytes_hard_max();
        (hard_max / 2).min(hard_max - OBJECT_BYTES_MAX) - 2 * (self.bytes_max / RUN_DIVISOR)
    }
}

/// A position in a track: an object id and a chunk index within that object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The object.
    pub id: u64,
    /// The index of the chunk within the object.
    pub chunk: u32,
}

impl Position {
    /// The position after `chunk`, which is at this position.
    #[must_use]
    pub const fn after(self, chunk: &Chunk) -> Self {
        if chunk.last {
            Self { id: self.id + chunk.count as u64, chunk: 0 }
        } else {
            Self { id: self.id, chunk: self.chunk + 1 }
        }
    }
}

/// The result of pushing a chunk or a gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Push {
    /// The chunk was the next expected chunk, and was stored. If it is a run of objects, only its new objects were stored.
    Stored,
    /// The ring has the chunk already.
    Duplicate,
    /// An earlier chunk is missing: the sender skipped it without a gap.
    Skipped,
}

#[derive(Debug)]
struct Entry {
    at: Instant,
    /// Total bytes appended to the ring before this entry. It wraps below 0 for entries that were spliced in.
    before: u64,
    /// The index of this chunk within its object.
    index: u32,
    content: Content,
}

impl Entry {
    const fn position(&self) -> Position {
        Position { id: self.content.id(), chunk: self.index }
    }
}

/// The content of a ring entry.
#[derive(Debug)]
enum Content {
    Chunk(Chunk),
    /// A run that may still grow. Only the last entry can be one.
    Open(Open),
    Gap {
        from: u64,
        to: u64,
    },
}

impl Content {
    const fn id(&self) -> u64 {
        match self {
            Self::Chunk(chunk) => chunk.id,
            Self::Open(open) => open.id,
            Self::Gap { from, .. } => *from,
        }
    }

    const fn end(&self) -> u64 {
        match self {
            Self::Chunk(chunk) => chunk.end(),
            Self::Open(open) => open.end(),
            Self::Gap { to, .. } => *to,
        }
    }

    /// The entry's size in bytes and objects.
    fn size(&self) -> (usize, usize) {
        match self {
            Self::Chunk(chunk) => (chunk.wire.len(), chunk.begun() as usize),
            Self::Open(open) => (open.wire.len(), open.count as usize),
            Self::Gap { .. } => (GAP_BYTES, 1),
        }
    }

    /// The id of the last object that is evicted with this entry; for a gap, its first id.
    const fn last_id(&self) -> u64 {
        match self {
            Self::Chunk(_) | Self::Open(_) => self.end() - 1,
            Self::Gap { from, .. } => *from,
        }
    }
}

/// The recent objects of one publication.
#[derive(Debug)]
pub struct Ring {
    config: RingConfig,
    entries: VecDeque<Entry>,
    /// The total number of evicted entries.
    evicted: u64,
    next: Position,
    bytes: usize,
    /// The total number of bytes ever appended.
    appended: u64,
    /// The number of stored objects, complete or partial, plus gaps.
    objects: usize,
    /// The number of stored gaps.
    gaps: usize,
    retention: Retention,
    /// No reader needs the objects below this id.
    keep_from: u64,
    /// The id of the newest start point. Objects from there on are kept, unless the node is short of ring memory.
    start: u64,
    /// This ring's share of the node's memory, in bytes; needed objects may exceed it (see [`super::memory`]).
    share: usize,
    /// The seals, on a signed track.
    seals: Option<Seals>,
}

impl Ring {
    /// An empty ring whose first object is to be `from`.
    #[must_use]
    pub const fn new(config: RingConfig, from: u64) -> Self {
        Self {
            config,
            entries: VecDeque::new(),
            evicted: 0,
            next: Position { id: from, chunk: 0 },
            bytes: 0,
            appended: 0,
            objects: 0,
            gaps: 0,
            retention: Retention::Recent,
            keep_from: u64::MAX,
            start: u64::MAX,
            share: config.bytes_max,
            seals: None,
        }
    }

    /// As [`Ring::new`], for a signed track.
    #[must_use]
    pub fn new_signed(config: RingConfig, from: u64) -> Self {
        Self { seals: Some(Seals::new(Position { id: from, chunk: 0 })), ..Self::new(config, from) }
    }

    /// The position of the next chunk.
    #[must_use]
    pub const fn next(&self) -> Position {
        self.next
    }

    /// The id of the oldest stored object, or of the next object if the ring is empty.
    #[must_use]
    pub fn oldest(&self) -> u64 {
        self.entries.front().map_or(self.next.id, |entry| entry.content.id())
    }

    /// The id after the newest object that is at least partly stored.
    #[must_use]
    pub const fn newest(&self) -> u64 {
        if self.next.chunk == 0 { self.next.id } else { self.next.id + 1 }
    }

    /// Bytes held, headers included.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The stored bytes of the objects from `id` on, headers included.
    #[must_use]
    pub fn bytes_from(&self, id: u64) -> usize {
        let start = self.entries.partition_point(|entry| entry.content.last_id() < id);
        let before = self.entries.get(start).map_or(self.appended, |entry| match &entry.content {
            Content::Chunk(chunk) if chunk.id < id => entry.before.wrapping_add(chunk.offset_of(id, 0) as u64),
            Content::Open(open) if open.id < id => {
                entry.before.wrapping_add(frame::offset_of(&open.wire, id, 0) as u64)
            }
            _ => entry.before,
        });
        usize::try_from(self.appended.wrapping_sub(before)).expect("no more than is held")
    }

    /// The total number of bytes ever appended, headers included.
    pub(super) const fn appended(&self) -> u64 {
        self.appended
    }

    /// Keeps the objects from `id` on beyond the ordinary limits, because a reader still needs them.
    pub fn keep_from(&mut self, id: u64) {
        self.keep_from = id;
    }

    /// Sets the newest start point, which is kept for late readers.
    pub const fn set_start(&mut self, id: u64) {
        self.start = id;
    }

    /// Limits the ring to `bytes`, not counting objects that readers still need. Takes effect at the next push or
    /// [`Ring::evict`].
    pub fn set_share(&mut self, bytes: usize) {
        self.share = bytes.min(self.config.bytes_max);
    }

    /// The ring's current byte limit; see [`Ring::set_share`].
    #[must_use]
    pub const fn share(&self) -> usize {
        self.share
    }

    /// Stores `chunk` if it is the next expected chunk. If a run overlaps stored objects, only its new objects are stored.
    pub fn push(&mut self, now: Instant, position: Position, chunk: Chunk) -> Push {
        let Some(end) = position.id.checked_add(u64::from(chunk.count)) else {
            // The id would overflow; no honest origin gets that far.
            return Push::Skipped;
        };
        match position.cmp(&self.next) {
            Ordering::Less if end <= self.newest() => return Push::Duplicate,
            // The chunk goes beyond an object whose last chunk is still missing.
            Ordering::Less if self.next.chunk > 0 => return Push::Skipped,
            Ordering::Less => self.append_run(now, chunk.starting_with(self.next.id)),
            Ordering::Equal => self.append_run(now, chunk),
            Ordering::Greater => return Push::Skipped,
        }
        self.evict(now);
        Push::Stored
    }

    fn append_run(&mut self, now: Instant, mut chunk: Chunk) {
        let bytes_max = self.config.bytes_max / RUN_DIVISOR;
        while chunk.count > 1 && chunk.wire.len() > bytes_max {
            let front = chunk.split_front(bytes_max);
            self.append(now, front);
        }
        self.append(now, chunk);
    }

    fn append(&mut self, now: Instant, chunk: Chunk) {
        let position = self.next;
        self.next = position.after(&chunk);
        self.push_entry(now, position.chunk, Content::Chunk(chunk));
    }

    fn push_entry(&mut self, now: Instant, index: u32, content: Content) {
        self.close_open_run();
        let (before, (bytes, objects)) = (self.appended, content.size());
        self.add_to_totals(bytes, objects);
        self.gaps += usize::from(matches!(content, Content::Gap { .. }));
        self.entries.push_back(Entry { at: now, before, index, content });
    }

    const fn add_to_totals(&mut self, bytes: usize, objects: usize) {
        self.appended += bytes as u64;
        self.bytes += bytes;
        self.objects += objects;
    }

    /// Records that the objects `from..to` will not arrive; those already stored stay. Returns the range that is really
    /// missing.
    pub fn push_gap(&mut self, now: Instant, from: u64, to: u64) -> Result<Option<(u64, u64)>, Push> {
        if from > self.next.id {
            return Err(Push::Skipped);
        }
        if to <= self.next.id {
            return Ok(None);
        }
        // Unsealed chunks before the gap will never get a seal, so they count as missing too.
        self.drop_tail();
        let from = self.next.id;
        self.next = Position { id: to, chunk: 0 };
        self.push_entry(now, 0, Content::Gap { from, to });
        if let Some(seals) = &mut self.seals {
            seals.on_gap(self.evicted + self.entries.len() as u64, self.next, self.appended);
        }
        self.evict(now);
        Ok(Some((from, to)))
    }

    /// Evicts entries that are beyond the size or age limits. Cheap when there are none.
    pub fn evict(&mut self, now: Instant) {
        while let Some(front) = self.entries.front() {
            if !self.is_surplus(now, front) {
                return;
            }
            let Some(last) = self.front_group() else {
                return;
            };
            // Keep the newest object even if it exceeds the ring's limit: no reader has had time to read it.
            let newest = self.next.chunk == 0 && last.checked_add(1) == Some(self.next.id);
            let large = matches!(&front.content, Content::Chunk(chunk) if !chunk.last);
            let start = last >= self.start && self.share == self.config.bytes_max;
            let kept = last >= self.keep_from || start || newest && large;
            if kept && self.bytes <= self.bytes_hard_max() || last == self.next.id {
                return;
            }
            self.evict_front_object();
            while self.entries.front().is_some_and(|front| front.content.id() <= last) {
                self.evict_front_object();
            }
        }
    }

    /// The id of the last object that is evicted together with the oldest one; `None` if that group is not sealed yet.
    fn front_group(&self) -> Option<u64> {
        let front = self.entries.front()?;
        let Some(seals) = &self.seals else {
            return Some(front.content.last_id());
        };
        if let Content::Gap { .. } = front.content {
            return Some(front.content.last_id());
        }
        seals.first_whole_group()
    }

    fn evict_front_object(&mut self) {
        let Some(id) = self.entries.front().map(|entry| entry.content.id()) else {
            return;
        };
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.content.id() == id) {
            self.evicted += 1;
            self.subtract_from_totals(&entry.content);
        }
        if let Some(seals) = &mut self.seals {
            seals.on_evicted(self.evicted);
        }
    }

    /// Subtracts an evicted entry from the totals.
    fn subtract_from_totals(&mut self, content: &Content) {
        let (bytes, objects) = content.size();
        self.bytes -= bytes;
        self.objects -= objects;
        self.gaps -= usize::from(matches!(content, Content::Gap { .. }));
    }
}
