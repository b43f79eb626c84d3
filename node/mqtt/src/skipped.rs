//! The messages of a group that have fallen to other nodes, and may still fall to this one when a [seat](crate::seats) shrinks.
//!
//! The news of that comes within seconds, unless the seat's node is cut off. So the messages from before a cut are kept until it
//! ends, or the seat is forgotten.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use banyan_topics::MessageId;

use crate::{clock::Clock, seat::NOTICE_US, seats::SHRINK_MAX};

/// How long a message is remembered. A node may shrink its seat just before its cut is noticed.
const MEMORY: Duration = SHRINK_MAX.saturating_add(Duration::from_micros(NOTICE_US));

#[derive(Debug, Default)]
pub(crate) struct Skipped {
    /// In the order in which they were skipped.
    recent: VecDeque<Entry>,
    /// The older ones from before a cut.
    held: Vec<Entry>,
}

/// The logs have the contents of the message.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) id: MessageId,
    /// When it was written, as a time of day in microseconds.
    pub(crate) time: u64,
    /// When it was skipped.
    pub(crate) at: Instant,
}

impl Skipped {
    /// Adds a message. Beyond `most`, the oldest ones are forgotten.
    pub(crate) fn push(&mut self, entry: Entry, most: usize) {
        self.recent.push_back(entry);
        self.held.truncate(most / 2);
        self.recent.drain(..self.recent.len().saturating_sub(most - self.held.len()));
    }

    /// Forgets the old messages, except those that were written before the time `cut`.
    pub(crate) fn expire(&mut self, now: Instant, cut: Option<u64>) {
        if cut.is_none() {
            self.held.clear();
        }
        let old = self.recent.partition_point(|entry| now - entry.at > MEMORY);
        self.held.extend(self.recent.drain(..old).filter(|entry| Some(entry.time) < cut));
    }

    /// Whether a message was written before the time `cut`.
    pub(crate) fn has_any_before(&self, cut: u64) -> bool {
        self.held.iter().chain(&self.recent).any(|entry| entry.time < cut)
    }

    pub(crate) fn retain(&mut self, mut is_kept: impl FnMut(&Entry) -> bool) {
        self.held.retain(&mut is_kept);
        self.recent.retain(is_kept);
    }

    /// Converts all times from those of `clock`.
    pub(crate) fn shift(&mut self, clock: Clock) {
        for entry in self.held.iter_mut().chain(&mut self.recent) {
            entry.time = clock.local(entry.time);
        }
    }
}
