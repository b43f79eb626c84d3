//! The *holes* of a track's ring buffer (ranges of objects that it lacks): finding them, and filling them with objects that
//! were fetched from another node.

use std::time::Instant;

use super::{Content, Cursor, Entry, Position, Ring};
use crate::relay::frame::Chunk;

/// A change in the numbering of a ring's entries, which every cursor must follow.
#[derive(Debug, Clone, Copy)]
pub(in crate::relay) struct Shift {
    /// The index at which entries were inserted, counted since the ring's creation.
    entry: u64,
    /// The id of the first object after the filled hole.
    hole_end: u64,
    added: u64,
}

impl Cursor {
    /// Keeps the cursor at its object. A cursor before the end of the hole reads the inserted objects.
    pub(in crate::relay) const fn shift(&mut self, shift: Shift) {
        if self.entry > shift.entry || self.entry == shift.entry && self.id >= shift.hole_end {
            self.entry += shift.added;
        }
    }
}

impl Ring {
    /// The half-open ranges of the objects that the ring lacks, in order: those before the oldest one, and each gap.
    pub(in crate::relay) fn holes(&self) -> Vec<(u64, u64)> {
        let gaps = self.entries.iter().filter_map(|entry| match entry.content {
            Content::Gap { from, to } => Some((from, to)),
            Content::Chunk(_) | Content::Open(_) => None,
        });
        [(0, self.oldest())].into_iter().chain(gaps.take(self.gaps)).collect()
    }

    /// The half-open ranges of the objects that are stored whole, in order.
    pub(in crate::relay) fn spans(&self) -> Vec<(u64, u64)> {
        crate::relay::history::without((0, self.verified().id), self.holes())
    }

    /// The first object from `id` on that is stored whole.
    pub(in crate::relay) fn first_held(&self, id: u64) -> Option<u64> {
        let mut held = id.max(self.oldest());
        for entry in self.entries.range(self.index_of(id)..) {
            match &entry.content {
                Content::Gap { to, .. } => held = *to,
                // A gap may follow the first chunks of an object.
                Content::Chunk(chunk) if !chunk.last => {}
                Content::Chunk(_) | Content::Open(_) => return (held < self.verified().id).then_some(held),
            }
        }
        None
    }

    /// The chunks of consecutive whole objects, beginning with the first that is stored from `id` on. Stops after the object
    /// that exceeds `budget_bytes`.
    pub(in crate::relay) fn chunks_from(&mut self, id: u64, budget_bytes: usize) -> Vec<Chunk> {
        self.close_open_run();
        let Some(id) = self.first_held(id) else { return Vec::new() };
        let mut chunks = Vec::new();
        let mut bytes = 0;
        for entry in self.entries.range(self.index_of(id)..) {
            let Content::Chunk(chunk) = &entry.content else { break };
            chunks.push(chunk.starting_with(id));
            bytes += chunk.wire.len();
            if chunk.last && bytes >= budget_bytes {
                break;
            }
        }
        while chunks.pop_if(|chunk| !chunk.last).is_some() {}
        chunks
    }

    /// Up to `count` samples `(id, arrival)`: the objects below the id had arrived by that time.
    pub(in crate::relay) fn arrivals(&self, count: usize) -> Vec<(u64, Instant)> {
        let step = self.entries.len().div_ceil(count).max(1);
        let samples = self.entries.iter().rev().step_by(step).rev();
        samples.map(|entry| (entry.content.end(), entry.at)).collect()
    }

    /// Inserts consecutive whole objects, each chunk with its arrival time. They must lie before the oldest object or within
    /// one gap; otherwise nothing changes. Not for signed rings, whose signatures refer to entries.
    pub(in crate::relay) fn splice(&mut self, stretch: Vec<(Instant, Chunk)>) -> Option<Shift> {
        let (first_at, from) = stretch.first().map(|(at, chunk)| (*at, chunk.id))?;
        let (last_at, to) = stretch.last().map(|(at, chunk)| (*at, chunk.end()))?;
        let (index, hole) = self.hole_at(from)?;
        if to > hole.1 || self.seals.is_some() {
            return None;
        }
        let replaces_gap = from >= self.oldest();
        // The ring may have the first chunks of the object at which the gap begins.
        let begun = match index.checked_sub(1).map(|before| &self.entries[before]) {
            Some(entry) if entry.content.id() == from => entry.index + 1,
            _ => 0,
        };
        let mut inserted = Vec::with_capacity(stretch.len() + 2);
        if hole.0 < from {
            inserted.push((first_at, 0, Content::Gap { from: hole.0, to: from }));
        }
        let mut position = Position { id: from, chunk: 0 };
        for (at, chunk) in stretch {
            let next = position.after(&chunk);
            if position >= (Position { id: from, chunk: begun }) {
                inserted.push((at, position.chunk, Content::Chunk(chunk)));
            } else if chunk.last {
                // The other node has split the object into other chunks than its origin did.
                return None;
            }
            position = next;
        }
        if to < hole.1 {
            inserted.push((last_at, 0, Content::Gap { from: to, to: hole.1 }));
        }
        let added = (inserted.len() - usize::from(replaces_gap)) as u64;

        // Holes lie near the front, so the entries before the hole are moved, and those after it stay.
        let earlier: Vec<Entry> = self.entries.drain(..index).collect();
        if replaces_gap && let Some(gap) = self.entries.pop_front() {
            self.subtract_from_totals(&gap.content);
        }
        for (at, index, content) in inserted.into_iter().rev() {
            let (bytes, objects) = content.size();
            self.bytes += bytes;
            self.objects += objects;
            self.gaps += usize::from(matches!(content, Content::Gap { .. }));
            self.push_front(Entry { at, before: 0, index, content });
        }
        for entry in earlier.into_iter().rev() {
            self.push_front(entry);
        }
        Some(Shift { entry: self.evicted + index as u64, hole_end: hole.1, added })
    }

    /// The hole that contains object `id`: the index at which it is filled, and its range from `id` or from its gap's start.
    fn hole_at(&self, id: u64) -> Option<(usize, (u64, u64))> {
        if id < self.oldest() {
            return Some((0, (id, self.oldest())));
        }
        for (index, entry) in self.entries.iter().enumerate().skip(self.index_of(id)) {
            match &entry.content {
                Content::Gap { from, to } => return Some((index, (*from, *to))),
                Content::Chunk(chunk) if !chunk.last => {}
                Content::Chunk(_) | Content::Open(_) => return None,
            }
        }
        None
    }

    fn push_front(&mut self, mut entry: Entry) {
        let after = self.entries.front().map_or(self.appended, |front| front.before);
        entry.before = after.wrapping_sub(entry.content.size().0 as u64);
        self.entries.push_front(entry);
    }
}
