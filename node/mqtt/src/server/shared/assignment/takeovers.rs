//! *Takeovers*: the ranges of a shared subscription's messages that this node has assigned while another node was out of reach.
//!
//! They are published in this node's record of the subscription, a retained message. So a node that was only cut off does not
//! deliver them again; see [`assignment`](super).

use std::time::{Duration, Instant};

use banyan_topics::{MessageId, Packer, Unpacker};

use super::times::MEMORY_US;
use crate::record::short_id;

/// Most takeovers in a record. Beyond it the closed and the old ones are forgotten, and then a message may go to two members.
const TAKEOVERS_MAX: usize = 128;

/// What a node knows of the share of a node that is out of reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    /// The node had members when it was lost.
    Missed,
    /// The node has had members at some time, and may have some now.
    FormerMember,
    /// The node has no record in the group, so no earlier message was left to it either.
    Unknown,
}

/// The takeovers of one node, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Takeovers(Vec<Takeover>);

/// A range of one writer's messages. Nodes are named by their [`short_id`].
#[derive(Debug, Clone)]
struct Takeover {
    lost: u64,
    /// The writer and its epoch (process run).
    writer: (u64, u64),
    first: u64,
    last: u64,
    /// Whether the node is still out of reach. The range then has no end, so that the record need not follow each message.
    is_open: bool,
    /// When this node has last added a message. The record does not say.
    used: Option<Instant>,
}

impl Takeover {
    fn covers(&self, lost: u64, id: MessageId) -> bool {
        (self.lost, self.writer) == (lost, (short_id(&id.writer), id.epoch))
            && self.first <= id.number
            && (self.is_open || id.number <= self.last)
    }
}

impl Takeovers {
    /// Notes that the message `id` was taken `at` this instant without the node `lost`. Returns whether the record changes.
    pub(crate) fn add(&mut self, at: Instant, lost: u64, absence: Absence, id: MessageId) -> bool {
        let writer = (short_id(&id.writer), id.epoch);
        if let Some(open) =
            self.0.iter_mut().find(|range| range.is_open && range.lost == lost && range.writer == writer)
        {
            open.last = open.last.max(id.number);
            open.used = Some(at);
            // A skipped message is taken after later ones.
            let is_earlier = id.number < open.first;
            open.first = open.first.min(id.number);
            return is_earlier;
        }
        // Nodes that only may have members must not crowd out those that have.
        let is_missed = absence == Absence::Missed;
        if self.0.len() >= if is_missed { TAKEOVERS_MAX } else { TAKEOVERS_MAX / 2 } {
            let is_evictable = |range: &Takeover| {
                (is_missed && !range.is_open)
                    || range.used.is_none_or(|used| at - used > Duration::from_micros(MEMORY_US))
            };
            let Some(evictable) = self.0.iter().position(is_evictable) else { return false };
            self.0.remove(evictable);
        }
        let first = if absence == Absence::Unknown { 0 } else { id.number };
        self.0.push(Takeover { lost, writer, first, last: id.number, is_open: true, used: Some(at) });
        true
    }

    /// Adds what a former share of this node has taken over since. Returns whether the record changes.
    pub(crate) fn merge(&mut self, former: &Self) -> bool {
        let mut has_changed = false;
        for other in former.0.iter().filter(|other| other.used.is_some()) {
            let is_same = |range: &&mut Takeover| {
                (range.lost, range.writer) == (other.lost, other.writer)
                    && (range.first <= other.last && other.first <= range.last)
            };
            if let Some(range) = self.0.iter_mut().find(is_same) {
                has_changed |= other.first < range.first || (other.last > range.last && !range.is_open);
                range.first = range.first.min(other.first);
                range.last = range.last.max(other.last);
            } else if self.0.len() < TAKEOVERS_MAX {
                self.0.push(Takeover { is_open: false, ..other.clone() });
                has_changed = true;
            }
        }
        has_changed
    }

    /// Ends the ranges of the nodes for which `is_back` holds. Returns whether the record changes.
    pub(crate) fn close(&mut self, is_back: impl Fn(u64) -> bool) -> bool {
        let mut has_changed = false;
        for range in self.0.iter_mut().filter(|range| range.is_open && is_back(range.lost)) {
            range.is_open = false;
            has_changed = true;
        }
        has_changed
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the message `id` was assigned without the node `lost`.
    pub(crate) fn has(&self, lost: u64, id: MessageId) -> bool {
        self.0.iter().any(|range| range.covers(lost, id))
    }

    /// Whether an open range covers the message `id` only because it has no end.
    pub(crate) fn would_grow(&self, lost: u64, id: MessageId) -> bool {
        self.0.iter().any(|range| range.covers(lost, id) && range.last < id.number)
    }

    /// Like [`Takeovers::has`], but only if the node has certainly got that message: its range begins with one that it took.
    pub(crate) fn has_read(&self, lost: u64, id: MessageId) -> bool {
        self.0.iter().any(|range| range.first > 0 && range.covers(lost, id))
    }

    pub(crate) fn pack(&self, out: &mut Packer) {
        out.number(self.0.len() as u64);
        for range in &self.0 {
            out.number(range.lost).number(range.writer.0).number(range.writer.1);
            out.number(range.first).number(range.last).number(range.is_open);
        }
    }

    pub(crate) fn unpack(input: &mut Unpacker<'_>) -> Option<Self> {
        let mut all = Vec::new();
        for _ in 0..input.number::<usize>()?.min(TAKEOVERS_MAX) {
            all.push(Takeover {
                lost: input.number()?,
                writer: (input.number()?, input.number()?),
                first: input.number()?,
                last: input.number()?,
                is_open: input.flag()?,
                used: None,
            });
        }
        Some(Self(all))
    }
}
