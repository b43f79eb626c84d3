//! A publisher's replay buffer: its own copy of its recent objects, from which a restarted node continues the publication.

use std::{collections::VecDeque, time::Instant};

use bytes::Bytes;

use super::Keep;
use crate::relay::{Mark, marks::HEADER_BYTES_MAX, memory::RINGS_BYTES_MAX};

/// The memory that an object takes besides its payload.
const OBJECT_OVERHEAD_BYTES: usize = 64;
/// Sent objects are kept up to this much memory, whatever the retention. That covers the objects that no other node
/// may have yet: the usual window of a reliable track, and the buffers on the way to the node.
const SENT_BYTES_MIN: usize = 20 * 1024 * 1024;
/// The same for large objects: one may be in the window, one in the node, and one on its way there.
const SENT_OBJECTS_MIN: usize = 3;
/// The memory for objects that wait for a node. Beyond it the publisher stops reading its source.
const UNSENT_BYTES_MAX: usize = 16 * 1024 * 1024;

#[derive(Debug)]
struct Object {
    at: Instant,
    payload: Bytes,
    mark: Mark,
}

/// The objects of one publication, numbered from 0: those that were sent to a node lately, and those that wait for one.
#[derive(Debug)]
pub struct Replay {
    keep: Option<Keep>,
    /// The id of the first object in `sent`.
    first: u64,
    sent: VecDeque<Object>,
    sent_bytes: usize,
    unsent: VecDeque<Object>,
    unsent_bytes: usize,
    /// The id of the newest header that has left `sent`, and its objects. A late viewer of a video needs them first.
    header: (u64, Vec<Bytes>),
}

impl Replay {
    /// An empty publication with the retention `keep`.
    #[must_use]
    pub const fn new(keep: Option<Keep>) -> Self {
        Self {
            keep,
            first: 0,
            sent: VecDeque::new(),
            sent_bytes: 0,
            unsent: VecDeque::new(),
            unsent_bytes: 0,
            header: (0, Vec::new()),
        }
    }

    /// Whether more objects may wait for a node.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.unsent_bytes + self.unsent.len() * OBJECT_OVERHEAD_BYTES < UNSENT_BYTES_MAX
    }

    /// Adds the next object. Returns its id.
    pub fn push(&mut self, now: Instant, payload: Bytes, mark: Mark) -> u64 {
        self.unsent_bytes += payload.len();
        self.unsent.push_back(Object { at: now, payload, mark });
        self.sent_end() + self.unsent.len() as u64 - 1
    }

    /// The number of objects that wait for a node.
    #[must_use]
    pub fn unsent_len(&self) -> usize {
        self.unsent.len()
    }

    /// The first object that waits for a node.
    #[must_use]
    pub fn next_unsent(&self) -> Option<(Bytes, Mark)> {
        self.unsent.front().map(|object| (object.payload.clone(), object.mark))
    }

    /// Records that [`Replay::next_unsent`] was handed to a node, and forgets objects that nobody can need any more.
    pub fn mark_sent(&mut self, now: Instant) {
        let Some(object) = self.unsent.pop_front() else { return };
        self.unsent_bytes -= object.payload.len();
        self.sent_bytes += object.payload.len();
        self.sent.push_back(Object { at: now, ..object });
        while self.is_front_surplus(now) {
            self.forget_front();
        }
    }

    fn is_front_surplus(&self, now: Instant) -> bool {
        let Some(front) = self.sent.front() else { return false };
        let newer_objects = self.sent.len() - 1;
        let newer_bytes = self.sent_bytes - front.payload.len();
        let newer_memory = newer_bytes + newer_objects * OBJECT_OVERHEAD_BYTES;
        if newer_objects < SENT_OBJECTS_MIN || newer_memory < SENT_BYTES_MIN {
            return false;
        }
        match self.keep {
            Some(keep) if newer_memory < RINGS_BYTES_MAX => {
                keep.has_expired(now.saturating_duration_since(front.at), newer_bytes)
            }
            _ => true,
        }
    }

    fn forget_front(&mut self) {
        let Some(object) = self.sent.pop_front() else { return };
        self.sent_bytes -= object.payload.len();
        if object.mark == Mark::Header {
            let (id, parts) = &mut self.header;
            let memory: usize = parts.iter().map(|part| part.len() + OBJECT_OVERHEAD_BYTES).sum();
            if *id + parts.len() as u64 != self.first || memory > HEADER_BYTES_MAX {
                *id = self.first;
                parts.clear();
            }
            parts.push(object.payload);
        }
        self.first += 1;
    }

    /// Forgets the sent objects, and numbers the others from 0, for a new publication. That begins with the newest header.
    pub fn begin_again(&mut self) {
        let Some(at) = self.sent.back().map(|object| object.at) else { return };
        while !self.sent.is_empty() {
            self.forget_front();
        }
        self.first = 0;
        let (_, header) = std::mem::take(&mut self.header);
        for payload in header.into_iter().rev() {
            self.unsent_bytes += payload.len();
            self.unsent.push_front(Object { at, payload, mark: Mark::Header });
        }
    }

    /// The id after the last object that was sent.
    #[must_use]
    pub fn sent_end(&self) -> u64 {
        self.first + self.sent.len() as u64
    }

    /// The ids of [`Replay::sent`], as `(first id, count)` of each consecutive range. The last range ends at
    /// [`Replay::sent_end`].
    #[must_use]
    pub fn stretches(&self) -> Vec<(u64, u64)> {
        let (id, parts) = &self.header;
        let mut stretches = Vec::new();
        if !parts.is_empty() {
            stretches.push((*id, parts.len() as u64));
        }
        stretches.push((self.first, self.sent.len() as u64));
        stretches
    }

    /// The objects that a restarted node must get again, with their ids.
    pub fn sent(&self) -> impl Iterator<Item = (u64, &Bytes, Mark)> {
        let (id, parts) = &self.header;
        let header = (*id..).zip(parts).map(|(id, part)| (id, part, Mark::Header));
        header.chain((self.first..).zip(&self.sent).map(|(id, object)| (id, &object.payload, object.mark)))
    }
}
