//! The recent objects of a track, in order, as chunks that are shared with all who read them.
//!
//! The ring of a signed track knows besides how far the origin's seals reach (see [`super::seal`]). What is
//! beyond them, the *tail*, is passed on to children but not handed to subscribers, and may be taken back.
//! Groups are evicted as a whole, so that whoever is sent the oldest objects can verify them.
//!
//! Small objects that came as a run are one entry, which is evicted as a whole and given to children as a whole; a reader
//! may stand in the middle of it. At the origin, what is published before anybody reads is one. A signed track has no runs.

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
pub use seals::Cut;

mod cursor;
mod look;
mod open;
mod seals;
#[cfg(test)]
mod tests;

/// The size that a gap counts as, so that gaps alone cannot grow a ring beyond its bounds.
const GAP_BYTES: usize = HEADER_BYTES + 8;

/// A run of objects is split into chunks of at most `1 / RUN_PART` of the ring's byte limit, so that evicting the oldest
/// chunk does not remove much more than necessary.
const RUN_PART: usize = 16;

/// The limits of a ring. A run is evicted as a whole, so a ring may hold up to a run less than `bytes_max`, and up to a
/// run more than `objects_min`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RingConfig {
    /// Objects younger than this are kept, within `bytes_max`. A reliable track keeps them twice as long.
    pub age_min: Duration,
    /// This many objects are kept even when older, within `bytes_max`.
    pub objects_min: usize,
    /// Most bytes kept. What a reliable track still owes to somebody may exceed it by as much
    /// again, plus one largest object; never more.
    pub bytes_max: usize,
}

impl Default for RingConfig {
    fn default() -> Self {
        Self { age_min: Duration::from_secs(5), objects_min: 256, bytes_max: 8 * 1024 * 1024 }
    }
}

impl RingConfig {
    /// Most bytes that a ring holds whatever happens.
    #[must_use]
    pub const fn bytes_hard_max(&self) -> usize {
        2 * self.bytes_max + OBJECT_BYTES_MAX
    }
}

/// A place in the order of chunks: the object and the chunk within it that come next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The object.
    pub id: u64,
    /// Chunks of it that are before this place.
    pub chunk: u32,
}

impl Position {
    /// The place after a chunk that stands here.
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
    /// The chunk was the next one, and is stored; of a run, only the new part.
    Stored,
    /// The ring has the chunk already.
    Duplicate,
    /// An earlier chunk is missing: the sender skipped it without a gap.
    Skipped,
}

#[derive(Debug)]
struct Entry {
    at: Instant,
    /// Bytes appended in the ring's life before this entry.
    before: u64,
    /// Chunks of the object before this one.
    index: u32,
    what: Held,
}

impl Entry {
    const fn position(&self) -> Position {
        Position { id: self.what.id(), chunk: self.index }
    }
}

#[derive(Debug)]
enum Held {
    Chunk(Chunk),
    /// The last entry only.
    Open(Open),
    Gap {
        from: u64,
        to: u64,
    },
}

impl Held {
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

    /// The last object that is evicted with it. A gap goes by where it begins.
    const fn last_id(&self) -> u64 {
        match self {
            Self::Chunk(_) | Self::Open(_) => self.end() - 1,
            Self::Gap { from, .. } => *from,
        }
    }
}

/// The recent objects of one epoch of a track.
#[derive(Debug)]
pub struct Ring {
    config: RingConfig,
    entries: VecDeque<Entry>,
    /// Entries evicted in the ring's life.
    evicted: u64,
    next: Position,
    bytes: usize,
    /// Bytes appended in the ring's life.
    appended: u64,
    /// Complete and begun objects held, and gaps.
    objects: usize,
    /// Objects below this are owed to nobody.
    keep_from: u64,
    /// The newest start point, which is kept while the node's rings have room.
    start: u64,
    /// Most bytes kept beside that, as the node's other rings leave it (see [`super::memory`]).
    share: usize,
    /// The seals, on a signed track.
    seals: Option<Seals>,
}

impl Ring {
    /// An empty ring whose first object is to be `from`.
    #[must_use]
    pub const fn new(config: RingConfig, from: u64) -> Self {
        Self::with_seals(config, from, None)
    }

    /// As [`Ring::new`], for a signed track.
    #[must_use]
    pub const fn new_signed(config: RingConfig, from: u64) -> Self {
        Self::with_seals(config, from, Some(Seals::new(Position { id: from, chunk: 0 })))
    }

    const fn with_seals(config: RingConfig, from: u64, seals: Option<Seals>) -> Self {
        Self {
            config,
            entries: VecDeque::new(),
            evicted: 0,
            next: Position { id: from, chunk: 0 },
            bytes: 0,
            appended: 0,
            objects: 0,
            keep_from: u64::MAX,
            start: u64::MAX,
            share: config.bytes_max,
            seals,
        }
    }

    /// The position of the next chunk.
    #[must_use]
    pub const fn next(&self) -> Position {
        self.next
    }

    /// The oldest object held; `next` when there is none.
    #[must_use]
    pub fn oldest(&self) -> u64 {
        self.entries.front().map_or(self.next.id, |entry| entry.what.id())
    }

    /// The id after the newest object of which anything is held.
    #[must_use]
    pub const fn newest(&self) -> u64 {
        if self.next.chunk == 0 { self.next.id } else { self.next.id + 1 }
    }

    /// Bytes held, headers included.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes held of objects from `id` on, headers included.
    #[must_use]
    pub fn bytes_from(&self, id: u64) -> usize {
        let start = self.entries.partition_point(|entry| entry.what.last_id() < id);
        let before = self.entries.get(start).map_or(self.appended, |entry| match &entry.what {
            Held::Chunk(chunk) if chunk.id < id => entry.before + chunk.offset_of(id, 0) as u64,
            Held::Open(open) if open.id < id => entry.before + frame::offset_of(&open.wire, id, 0) as u64,
            _ => entry.before,
        });
        usize::try_from(self.appended - before).expect("no more than is held")
    }

    /// Bytes appended in the ring's life, headers included.
    pub(super) const fn appended(&self) -> u64 {
        self.appended
    }

    /// Objects from `id` on are owed to somebody: keep them beyond the ordinary limits.
    pub fn keep_from(&mut self, id: u64) {
        self.keep_from = id;
    }

    /// Sets the newest start point, which is kept for late readers.
    pub const fn set_start(&mut self, id: u64) {
        self.start = id;
    }

    /// Limits the ring to `bytes` from the next push or [`Ring::evict`] on, apart from objects that are owed.
    pub fn set_share(&mut self, bytes: usize) {
        self.share = bytes.min(self.config.bytes_max);
    }

    /// See [`Ring::set_share`].
    #[must_use]
    pub const fn share(&self) -> usize {
        self.share
    }

    /// Takes a chunk if it is the one that comes next, or of a run what comes next.
    pub fn push(&mut self, now: Instant, position: Position, chunk: Chunk) -> Push {
        let Some(end) = position.id.checked_add(u64::from(chunk.count)) else {
            // No origin gets there; the id after it would not exist.
            return Push::Skipped;
        };
        match position.cmp(&self.next) {
            Ordering::Less if end <= self.newest() => return Push::Duplicate,
            // The whole object is said to follow one of which the end is missing.
            Ordering::Less if self.next.chunk > 0 => return Push::Skipped,
            Ordering::Less => self.append_run(now, chunk.starting_with(self.next.id)),
            Ordering::Equal => self.append_run(now, chunk),
            Ordering::Greater => return Push::Skipped,
        }
        self.evict(now);
        Push::Stored
    }

    fn append_run(&mut self, now: Instant, mut chunk: Chunk) {
        let bytes_max = self.config.bytes_max / RUN_PART;
        while chunk.count > 1 && chunk.wire.len() > bytes_max {
            let front = chunk.split_front(bytes_max);
            self.append(now, front);
        }
        self.append(now, chunk);
    }

    fn append(&mut self, now: Instant, chunk: Chunk) {
        let position = self.next;
        self.next = position.after(&chunk);
        self.hold(now, position.chunk, Held::Chunk(chunk));
    }

    fn hold(&mut self, now: Instant, index: u32, what: Held) {
        self.close_open();
        let (before, (bytes, objects)) = (self.appended, what.size());
        self.count(bytes, objects);
        self.entries.push_back(Entry { at: now, before, index, what });
    }

    const fn count(&mut self, bytes: usize, objects: usize) {
        self.appended += bytes as u64;
        self.bytes += bytes;
        self.objects += objects;
    }

    /// Notes that the objects `from..to` will not come; what is here of them already stays.
    /// Returns the missing range, cut to what is not held in full.
    pub fn push_gap(&mut self, now: Instant, from: u64, to: u64) -> Result<Option<(u64, u64)>, Push> {
        if from > self.next.id {
            return Err(Push::Skipped);
        }
        if to <= self.next.id {
            return Ok(None);
        }
        // What came of objects that nobody will vouch for is missing too.
        self.drop_tail();
        let from = self.next.id;
        self.next = Position { id: to, chunk: 0 };
        self.hold(now, 0, Held::Gap { from, to });
        if let Some(seals) = &mut self.seals {
            seals.on_gap(self.evicted + self.entries.len() as u64, self.next, self.appended);
        }
        self.evict(now);
        Ok(Some((from, to)))
    }

    /// Drops what need not be kept any longer. Cheap when there is nothing to drop.
    pub fn evict(&mut self, now: Instant) {
        while let Some(front) = self.entries.front() {
            let others = self.objects.checked_sub(front.what.size().1.max(1));
            let over = self.bytes > self.share
                || (others.is_some_and(|others| others >= self.config.objects_min)
                    && now.saturating_duration_since(front.at) > self.config.age_min);
            let Some(last) = Some(()).filter(|()| over).and_then(|()| self.front_group()) else {
                return;
            };
            // The newest object stays also if it is larger than all that is kept: nobody has had the time to read it.
            let newest = self.next.chunk == 0 && last.checked_add(1) == Some(self.next.id);
            let large = matches!(&front.what, Held::Chunk(chunk) if !chunk.last);
            let start = last >= self.start && self.share == self.config.bytes_max;
            let kept = last >= self.keep_from || start || newest && large;
            if kept && self.bytes <= self.config.bytes_hard_max() || last == self.next.id {
                return;
            }
            self.evict_front_object();
            while self.entries.front().is_some_and(|front| front.what.id() <= last) {
                self.evict_front_object();
            }
        }
    }

    /// The last of the objects that are evicted together with the first; `None`: it is not sealed yet.
    fn front_group(&self) -> Option<u64> {
        let front = self.entries.front()?;
        let Some(seals) = &self.seals else {
            return Some(front.what.last_id());
        };
        if let Held::Gap { .. } = front.what {
            return Some(front.what.last_id());
        }
        seals.first_whole()
    }

    fn evict_front_object(&mut self) {
        let Some(id) = self.entries.front().map(|entry| entry.what.id()) else {
            return;
        };
        while self.entries.front().is_some_and(|entry| entry.what.id() == id) {
            let entry = self.entries.pop_front().expect("there is a front");
            self.evicted += 1;
            self.forget(&entry.what);
        }
        if let Some(seals) = &mut self.seals {
            seals.on_evicted(self.evicted);
        }
    }

    /// Subtracts an evicted entry from the totals.
    fn forget(&mut self, what: &Held) {
        let (bytes, objects) = what.size();
        self.bytes -= bytes;
        self.objects -= objects;
    }
}
