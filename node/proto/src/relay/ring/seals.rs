//! The verified part of a signed track's ring buffer. The origin signs its objects in *groups*, and a *seal* is the signature
//! of one group. Entries after the last seal (the *tail*) may be forwarded, but not delivered to subscribers.

use std::{collections::VecDeque, time::Instant};

use super::{Content, Cursor, Entry, Position, Push, Ring};
use crate::relay::{
    frame::{Chunk, Frame},
    seal::{Group, Seal, TAIL_BYTES_MAX},
};

/// A seal and its range of entries, counted since the ring's creation.
#[derive(Debug, Clone)]
struct SealedGroup {
    seal: Seal,
    begin: u64,
    end: u64,
}

/// The seals of a signed track's ring.
#[derive(Debug, Clone)]
pub(super) struct Seals {
    held: VecDeque<SealedGroup>,
    /// The total number of evicted seals.
    evicted: u64,
    /// The total number of entries ever verified. `next` is the position after those entries.
    entries: u64,
    next: Position,
    /// The total number of bytes appended to the ring up to the end of the verified entries.
    appended: u64,
    /// The earliest position from which entries were dropped since the last [`Ring::take_cut`].
    cut: Option<Cut>,
}

/// The point from which unsealed entries were dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cut {
    pub(super) entry: u64,
    /// The position of the first dropped chunk.
    pub position: Position,
}

impl Seals {
    /// Creates an empty list of seals for a ring that starts at `next`.
    pub(super) const fn new(next: Position) -> Self {
        Self { held: VecDeque::new(), evicted: 0, entries: 0, next, appended: 0, cut: None }
    }

    /// The next seal to send to a reader at `entry`, if any. `told` is the index of the reader's next seal, and is advanced.
    pub(super) fn next_for_reader(&self, told: &mut u64, entry: u64) -> Option<Seal> {
        *told = self.evicted.max(*told);
        let sealed = self.at(*told).filter(|sealed| sealed.end <= entry)?;
        *told += 1;
        Some(sealed.seal)
    }

    /// Moves the verified position past a gap, which needs no seal.
    pub(super) const fn on_gap(&mut self, entries: u64, next: Position, appended: u64) {
        (self.entries, self.next, self.appended) = (entries, next, appended);
    }

    /// Drops the seals of evicted groups; `entries` is the total number of evicted entries.
    pub(super) fn on_evicted(&mut self, entries: u64) {
        while self.held.front().is_some_and(|sealed| sealed.begin < entries) {
            self.held.pop_front();
            self.evicted += 1;
        }
    }

    /// The last object id of the oldest group that ends at an object boundary. All groups of one object are evicted together.
    pub(super) fn first_whole_group(&self) -> Option<u64> {
        let seal = self.held.iter().find(|sealed| sealed.seal.upto.chunk == 0)?;
        Some(seal.seal.upto.id.saturating_sub(1))
    }

    /// Whether the track's final seal has arrived.
    fn has_final_seal(&self) -> bool {
        self.held.back().is_some_and(|sealed| sealed.seal.last)
    }

    /// The seal with index `number`, counted since the ring's creation.
    fn at(&self, number: u64) -> Option<&SealedGroup> {
        self.held.get(usize::try_from(number - self.evicted).expect("a cursor is never that far ahead"))
    }
}

impl Ring {
    /// Creates a child's cursor at the start of the group that contains `id`. Returns the cursor and its first object id.
    /// With `exact`, the cursor skips groups that later turn out to end before `id`.
    #[must_use]
    pub fn group_cursor(&self, id: u64, exact: bool) -> (Cursor, u64) {
        let Some(seals) = &self.seals else {
            return (self.cursor(id), id);
        };
        let wanted = Position { id, chunk: 0 };
        let covering = seals.held.get(seals.held.partition_point(|sealed| sealed.seal.upto <= wanted));
        let start = match covering {
            _ if id <= self.oldest() => id,
            Some(sealed) if sealed.seal.from.chunk == 0 => sealed.seal.from.id.min(id),
            Some(_) => id,
            None => seals.next.id.min(id),
        };
        let entry = self.evicted + self.index_of(start) as u64;
        let told = seals.held.partition_point(|sealed| sealed.end <= entry && !sealed.seal.last) as u64;
        let skip_to = if exact { id } else { 0 };
        (Cursor { entry, offset: 0, id: start, seals: Some(seals.evicted + told), group: start, skip_to }, start)
    }

    /// If a group was evicted before the reader got its seal, returns a gap for the whole group: the reader cannot verify it.
    pub(super) fn gap_for_missed_seal(&self, cursor: &mut Cursor) -> Option<Frame> {
        let seals = self.seals.as_ref()?;
        let told = cursor.seals.as_mut().filter(|told| **told < seals.evicted)?;
        let (from, to) = (cursor.group, self.oldest());
        *told = seals.evicted;
        (cursor.entry, cursor.id, cursor.group) = (self.evicted, to.max(cursor.id), to.max(from));
        (from < to).then_some(Frame::Gap { from, to })
    }

    /// Skips the groups before [`Cursor::skip_to`]. Returns `None` if more data must arrive first, `Some(Some(gap))` if objects
    /// were skipped, and `Some(None)` if none were.
    pub(super) fn skip_groups(&self, seals: &Seals, cursor: &mut Cursor) -> Option<Option<Frame>> {
        let to = loop {
            let Some(entry) = self.entries.get(usize::try_from(cursor.entry - self.evicted).ok()?) else {
                break seals.next.id;
            };
            let group = cursor.seals.and_then(|told| seals.at(told)).filter(|group| group.begin == cursor.entry);
            match (&entry.content, group) {
                (content, _) if content.id() >= cursor.skip_to => break content.id(),
                (Content::Gap { to, .. }, _) if *to <= cursor.skip_to => cursor.entry += 1,
                (Content::Gap { from, .. }, _) => break *from,
                (Content::Chunk(_), Some(group)) if group.seal.upto <= (Position { id: cursor.skip_to, chunk: 0 }) => {
                    cursor.entry = group.end;
                    cursor.seals = cursor.seals.map(|told| told + 1);
                }
                (Content::Chunk(chunk), Some(_)) => break chunk.id,
                (Content::Chunk(_), None) | (Content::Open(_), _) => return None,
            }
        };
        // No entry is there yet, and the next one may still be before `skip_to`.
        if self.entries.len() as u64 + self.evicted == cursor.entry && to < cursor.skip_to {
            return None;
        }
        cursor.skip_to = 0;
        let from = cursor.id;
        (cursor.id, cursor.group) = (to.max(from), to.max(from));
        Some((from < to).then_some(Frame::Gap { from, to }))
    }

    /// Whether `cursor` may read its next entry. Subscribers read only sealed data. Children may read a limited unsealed tail.
    pub(super) fn may_read(&self, cursor: &Cursor) -> bool {
        let Some(seals) = &self.seals else {
            return true;
        };
        if cursor.seals.is_none() {
            return cursor.entry < seals.entries;
        }
        let entry = usize::try_from(cursor.entry - self.evicted).ok().and_then(|index| self.entries.get(index));
        entry.is_some_and(|entry| entry.before < seals.appended + TAIL_BYTES_MAX as u64)
    }

    /// The position up to which data may be delivered: the sealed part of a signed track, otherwise everything.
    #[must_use]
    pub fn verified(&self) -> Position {
        self.seals.as_ref().map_or(self.next, |seals| seals.next)
    }

    /// The number of stored bytes that are not sealed yet.
    #[must_use]
    pub fn tail_bytes(&self) -> usize {
        let sealed = self.seals.as_ref().map_or(self.appended, |seals| seals.appended);
        usize::try_from(self.appended - sealed).expect("no more than is held")
    }

    /// Whether the track's end may be reported to readers; a signed track needs its final seal first.
    #[must_use]
    pub fn may_end(&self) -> bool {
        self.seals.as_ref().is_none_or(Seals::has_final_seal)
    }

    /// The next group that the origin must seal.
    #[must_use]
    pub fn next_group(&self) -> Option<Group> {
        let seals = self.seals.as_ref()?;
        let begin = usize::try_from(seals.entries - self.evicted).ok()?;
        let chunks = self.entries.range(begin..).map_while(|entry| match &entry.content {
            Content::Chunk(chunk) => Some((entry.index, chunk)),
            Content::Open(_) | Content::Gap { .. } => None,
        });
        Group::first_of(seals.next, chunks)
    }

    /// Stores a `seal` that was verified for `chunks`. Stored chunks that differ from them are replaced.
    pub fn seal(&mut self, now: Instant, seal: Seal, chunks: &[Chunk]) -> Push {
        let Some(seals) = &self.seals else {
            return Push::Skipped;
        };
        let known = if seal.last { seals.has_final_seal() } else { seal.upto <= seals.next };
        if known {
            return Push::Duplicate;
        }
        if seal.from != seals.next {
            return Push::Skipped;
        }
        let begin = seals.entries;
        let mut index = usize::try_from(begin - self.evicted).expect("what is not sealed is held");
        for chunk in chunks {
            let same = |entry: &Entry| matches!(&entry.content, Content::Chunk(held) if is_same(held, chunk));
            if !self.entries.get(index).is_some_and(same) {
                self.truncate(index);
                self.append(now, chunk.clone());
            }
            index += 1;
        }
        let appended = self.entries.get(index).map_or(self.appended, |entry| entry.before);
        let end = self.evicted + index as u64;
        if let Some(seals) = &mut self.seals {
            (seals.entries, seals.next, seals.appended) = (end, seal.upto, appended);
            seals.held.push_back(SealedGroup { seal, begin, end });
        }
        self.evict(now);
        Push::Stored
    }

    /// Drops the unsealed chunks from `position` on.
    pub fn drop_from(&mut self, position: Position) {
        let Some(seals) = &self.seals else {
            return;
        };
        let sealed = usize::try_from(seals.entries - self.evicted).expect("what is not sealed is held");
        let index = self.entries.partition_point(|entry| entry.position() < position);
        self.truncate(index.max(sealed));
    }

    /// Drops all unsealed chunks.
    pub fn drop_tail(&mut self) {
        self.drop_from(Position { id: 0, chunk: 0 });
    }

    fn truncate(&mut self, length: usize) {
        let Some(first) = self.entries.get(length) else {
            return;
        };
        let cut = Cut { entry: self.evicted + length as u64, position: first.position() };
        (self.appended, self.next) = (first.before, cut.position);
        for entry in self.entries.split_off(length) {
            self.subtract_from_totals(&entry.content);
        }
        if let Some(seals) = &mut self.seals {
            seals.cut = Some(seals.cut.filter(|before| before.entry < cut.entry).unwrap_or(cut));
        }
    }

    /// Returns and clears the earliest position from which entries were dropped since the last call.
    pub fn take_cut(&mut self) -> Option<Cut> {
        self.seals.as_mut()?.cut.take()
    }
}

/// Whether two chunks have equal bytes. Compares pointers first, since they usually share memory.
fn is_same(held: &Chunk, other: &Chunk) -> bool {
    std::ptr::eq(held.wire.as_ptr(), other.wire.as_ptr()) && held.wire.len() == other.wire.len()
        || held.wire == other.wire
}
