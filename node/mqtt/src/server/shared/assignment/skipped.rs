//! The messages of a shared subscription that rendezvous hashing has assigned to other nodes. They may still be assigned to this
//! one when another node's [share](super) (its weight over time) shrinks retroactively.
//!
//! The news of that comes within seconds, unless the share's node is cut off. So the messages from before a partition are kept
//! until it ends, or the share is forgotten.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use banyan_topics::MessageId;

use super::{
    clock::Clock,
    times::{NOTICE_US, SHRINK_MAX},
};

/// How long a message is remembered. A node may shrink its share just before its partition is noticed.
const MEMORY: Duration = SHRINK_MAX.saturating_add(Duration::from_micros(NOTICE_US));

#[derive(Debug, Default)]
pub(crate) struct Skipped {
    /// In the order in which they were skipped.
    recent: VecDeque<Entry>,
    /// The older ones from before a partition.
    held: Vec<Entry>,
    /// The messages that were written before this time are held.
    partition: Option<u64>,
    /// When that partition has ended. What was decided behind a partition is learnt only then.
    healed: Option<Instant>,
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

    /// Sets the time of the present `partition`, if there is one.
    pub(crate) fn set_partition(&mut self, now: Instant, partition: Option<u64>) {
        if partition.is_some() {
            self.partition = self.partition.max(partition);
            self.healed = None;
        } else if self.partition.is_some() {
            self.healed.get_or_insert(now);
        }
    }

    /// Forgets the old messages, except those that were written before a partition.
    pub(crate) fn expire(&mut self, now: Instant) {
        if self.healed.take_if(|at| now - *at > MEMORY).is_some() {
            self.partition = None;
            self.held.clear();
        }
        let old = self.recent.partition_point(|entry| now - entry.at > MEMORY);
        self.held.extend(self.recent.drain(..old).filter(|entry| Some(entry.time) < self.partition));
    }

    /// Whether a message was written before the time `partition`.
    pub(crate) fn has_any_before(&self, partition: u64) -> bool {
        self.entries().any(|entry| entry.time < partition)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.held.iter().chain(&self.recent)
    }

    pub(crate) fn retain(&mut self, mut is_kept: impl FnMut(&Entry) -> bool) {
        self.held.retain(&mut is_kept);
        self.recent.retain(is_kept);
    }

    /// Converts all times from those of `clock`.
    pub(crate) fn shift(&mut self, clock: Clock) {
        self.partition = self.partition.map(|partition| clock.local(partition));
        for entry in self.held.iter_mut().chain(&mut self.recent) {
            entry.time = clock.local(entry.time);
        }
    }
}
