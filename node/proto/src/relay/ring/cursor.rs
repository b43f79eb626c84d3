//! Reading a track's ring buffer: each reader has its own cursor.
//!
//! An entry is a chunk of a large object, a gap, or a *run* of several small objects. An *open* run may still grow. On a signed
//! track, children also get the *seals*, the origin's signatures over groups of entries.

use std::time::{Duration, Instant};

use super::{Content, Cut, Ring};
use crate::relay::frame::{Chunk, Frame};

/// A reader's position in a ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    /// The index of the next entry, counted since the ring's creation.
    pub(super) entry: u64,
    /// If that entry is a run: the byte offset of the unread part, or a lower bound on it.
    pub(super) offset: usize,
    /// The id of the next object, or of the partly read one.
    pub(super) id: u64,
    /// The index of the next seal, counted since the ring's creation. Set only for a reader that verifies seals.
    pub(super) seals: Option<u64>,
    /// The id of the first object in the current *group*, the objects that one seal covers.
    pub(super) group: u64,
    /// The reader skips the sealed groups that end before this object id.
    pub(super) skip_to: u64,
}

impl Cursor {
    /// Rewinds the cursor to `cut`, the first dropped entry. Returns whether the cursor had read any dropped entry.
    pub fn go_back(&mut self, cut: Cut) -> bool {
        let read = self.entry > cut.entry;
        if read {
            (self.entry, self.offset, self.id) = (cut.entry, 0, cut.position.id);
        }
        read
    }

    const fn pass_entry(&mut self) {
        (self.entry, self.offset) = (self.entry + 1, 0);
    }

    /// Returns the unread rest of `chunk`, and advances past it.
    fn take_run(&mut self, chunk: &Chunk) -> Chunk {
        let rest = chunk.starting_with(self.id);
        self.pass_entry();
        self.id = if rest.last { rest.end() } else { rest.id };
        rest
    }

    /// Returns the next object of a run, or all of `chunk` if it is no run, and advances past it.
    fn take_single(&mut self, chunk: &Chunk) -> Chunk {
        if chunk.count == 1 {
            return self.take_run(chunk);
        }
        let offset = chunk.offset_of(self.id, self.offset);
        let single = chunk.single_at(offset);
        (self.offset, self.id) = (offset + single.wire.len(), single.end());
        if self.offset == chunk.wire.len() {
            self.pass_entry();
        }
        single
    }

    /// The id of the next object, or of the partly read one.
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.id
    }
}

impl Ring {
    /// A cursor at object `id`, or at the first stored object after it. If `id` is in the future, the cursor waits for it.
    #[must_use]
    pub fn cursor(&self, id: u64) -> Cursor {
        Cursor { entry: self.evicted + self.index_of(id) as u64, offset: 0, id, seals: None, group: id, skip_to: id }
    }

    pub(super) fn index_of(&self, id: u64) -> usize {
        // An open run may still grow to include `id`.
        self.entries.partition_point(|entry| !matches!(entry.content, Content::Open(_)) && entry.content.end() <= id)
    }

    /// The arrival time of the reader's next entry, if there is one.
    #[must_use]
    pub fn waits_since(&self, cursor: &Cursor) -> Option<Instant> {
        let index = usize::try_from(cursor.entry.saturating_sub(self.evicted)).ok()?;
        let entry = self.entries.get(index).filter(|entry| entry.content.end() > cursor.id)?;
        Some(entry.at)
    }

    /// The time between the arrivals of the reader's next entry and of the newest one.
    #[must_use]
    pub fn lags(&self, cursor: &Cursor) -> Duration {
        let lag = self
            .last_arrival()
            .zip(self.waits_since(cursor))
            .map(|(newest, next)| newest.saturating_duration_since(next));
        lag.unwrap_or_default()
    }

    /// The arrival time of the oldest object.
    #[must_use]
    pub fn holds_since(&self) -> Option<Instant> {
        self.entries.front().map(|entry| entry.at)
    }

    /// The reader's next frame, if any. The unread part of a run is returned as one frame. If unread objects were evicted,
    /// the reader first gets a gap.
    pub fn read(&mut self, cursor: &mut Cursor) -> Option<Frame> {
        self.read_by(cursor, Cursor::take_run)
    }

    /// Like `read`, but returns the objects of a run one at a time.
    pub fn read_single(&mut self, cursor: &mut Cursor) -> Option<Frame> {
        self.read_by(cursor, Cursor::take_single)
    }

    fn read_by(&mut self, cursor: &mut Cursor, take: fn(&mut Cursor, &Chunk) -> Chunk) -> Option<Frame> {
        if let Some(gap) = self.gap_for_missed_seal(cursor) {
            return Some(gap);
        }
        if cursor.entry < self.evicted || self.oldest() > cursor.id {
            let (from, to) = (cursor.id, self.oldest().max(cursor.id));
            if cursor.entry < self.evicted {
                (cursor.entry, cursor.offset) = (self.evicted, 0);
            }
            cursor.id = to;
            if from < to {
                return Some(Frame::Gap { from, to });
            }
        }
        if let Some((seals, told)) = self.seals.as_ref().zip(cursor.seals.as_mut()) {
            if let Some(seal) = seals.next_for_reader(told, cursor.entry) {
                cursor.group = seal.upto.id;
                return Some(Frame::Seal(seal));
            }
            if cursor.skip_to > cursor.id {
                let gap = self.skip_groups(seals, cursor)?;
                if gap.is_some() {
                    return gap;
                }
            }
        }
        loop {
            if !self.may_read(cursor) {
                return None;
            }
            let index = usize::try_from(cursor.entry - self.evicted).expect("a cursor is never that far ahead");
            match &self.entries.get(index)?.content {
                Content::Open(open) if open.end() <= cursor.id => return None,
                Content::Open(_) => self.close_open_run(),
                _ => {}
            }
            match &self.entries[index].content {
                // The cursor may have been created ahead of the stored objects.
                Content::Chunk(chunk) if chunk.end() <= cursor.id => cursor.pass_entry(),
                Content::Chunk(chunk) => return Some(Frame::Chunk(take(cursor, chunk))),
                Content::Open(_) => return None,
                Content::Gap { to, .. } if *to <= cursor.id => cursor.pass_entry(),
                Content::Gap { to, .. } => {
                    let from = std::mem::replace(&mut cursor.id, *to);
                    cursor.pass_entry();
                    cursor.group = *to;
                    return Some(Frame::Gap { from, to: *to });
                }
            }
        }
    }
}
