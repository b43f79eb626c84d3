//! The recent messages of one epoch (process run) of one writer. The writer has all of them; a reader has those it received.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use crate::{Message, Micros, TIME_MAX, Topic, advert::Levels, wire::Start};

/// Memory of a [`Run`], excluding its topic.
const RUN_BYTES: usize = 128;

/// Messages by number, and an index with the topics of evicted ones.
#[derive(Debug)]
pub(crate) struct Log {
    held: BTreeMap<u64, Arc<Message>>,
    /// Runs of evicted messages, keyed by their first message number. Runs do not overlap.
    index: BTreeMap<u64, Run>,
    /// Messages before this number have been evicted, and have also been dropped from the index.
    forgotten: u64,
    /// When the newest message that was dropped from the index was written.
    forgotten_born: Micros,
    /// The forgotten messages from this number on had QoS 0.
    forgotten_reliable: u64,
    /// No message of QoS 0 before this number is held.
    spared: u64,
    /// Memory of the held messages of QoS 0.
    lossy_bytes: usize,
    pub(crate) bytes: usize,
    pub(crate) index_bytes: usize,
    pub(crate) levels: Levels,
    /// When the newest message was written.
    pub(crate) newest: Micros,
}

/// A *run*: evicted messages that have consecutive numbers and the same topic, and of which all or none had QoS 0.
#[derive(Debug)]
struct Run {
    end: u64,
    topic: Topic,
    is_lossy: bool,
    first_born: Micros,
    last_born: Micros,
}

/// The next item of a log at or after a given message number.
#[derive(Debug)]
pub(crate) enum Step<'a> {
    Message(&'a Arc<Message>),
    Lost {
        first: u64,
        end: u64,
        topic: &'a Topic,
        is_lossy: bool,
    },
    /// The last `lossy` messages before `end` had QoS 0.
    Forgotten {
        end: u64,
        lossy: u64,
    },
}

impl Default for Log {
    fn default() -> Self {
        Self {
            held: BTreeMap::new(),
            index: BTreeMap::new(),
            forgotten: 0,
            forgotten_born: -TIME_MAX,
            forgotten_reliable: 0,
            spared: 0,
            lossy_bytes: 0,
            bytes: 0,
            index_bytes: 0,
            levels: Levels::NONE,
            newest: -TIME_MAX,
        }
    }
}

impl Log {
    pub(crate) fn len(&self) -> usize {
        self.held.len()
    }

    /// The start of what the log and its index cover: (first message number, time from which all messages are covered).
    pub(crate) const fn horizon(&self) -> (u64, Micros) {
        (self.forgotten, self.forgotten_born + 1)
    }

    pub(crate) fn insert(&mut self, message: &Arc<Message>) {
        if message.id.number >= self.forgotten
            && let Entry::Vacant(vacant) = self.held.entry(message.id.number)
        {
            vacant.insert(Arc::clone(message));
            self.bytes += message.weight();
            self.lossy_bytes += if message.draft.qos == 0 { message.weight() } else { 0 };
            self.note(message.topic(), message.born);
        }
    }

    /// Records that the messages `numbers` were lost before they reached this node.
    pub(crate) fn insert_lost(&mut self, numbers: &std::ops::Range<u64>, topic: &Topic, is_lossy: bool, now: Micros) {
        self.note(topic, now);
        self.index_run(
            numbers.start,
            Run { end: numbers.end, topic: topic.clone(), is_lossy, first_born: -TIME_MAX, last_born: now },
        );
    }

    fn note(&mut self, topic: &Topic, born: Micros) {
        self.levels = self.levels.with(Levels::of(topic));
        self.newest = self.newest.max(born);
    }

    fn index_run(&mut self, mut first: u64, mut run: Run) {
        if first < self.forgotten && !run.is_lossy {
            self.forgotten_reliable = self.forgotten_reliable.max(run.end.min(self.forgotten));
        }
        first = first.max(self.forgotten);
        if first >= run.end {
            return;
        }
        // Merge with every overlapping run, and with a directly preceding run of the same topic.
        let joins = |at: u64, other: &Run, first: u64, run: &Run| {
            (other.end > first && at < run.end)
                || (other.end == first && other.topic == run.topic && other.is_lossy == run.is_lossy)
        };
        loop {
            // Most runs come last, and need no search.
            let last = self.index.last_key_value().filter(|(at, _)| **at < run.end);
            let before = last.or_else(|| self.index.range(..run.end).next_back());
            let Some((&at, _)) = before.filter(|(at, other)| joins(**at, other, first, &run)) else { break };
            let other = self.index.remove(&at).expect("it was just found");
            self.index_bytes -= RUN_BYTES + other.topic.as_str().len();
            (first, run.end, run.is_lossy) = (first.min(at), run.end.max(other.end), run.is_lossy && other.is_lossy);
            (run.first_born, run.last_born) =
                (run.first_born.min(other.first_born), run.last_born.max(other.last_born));
        }
        self.index_bytes += RUN_BYTES + run.topic.as_str().len();
        self.index.insert(first, run);
    }

    /// When the message with the lowest number was written.
    pub(crate) fn oldest(&self) -> Option<Micros> {
        self.held.first_key_value().map(|(_, message)| message.born)
    }

    /// Moves the message with the lowest number into the index.
    pub(crate) fn evict(&mut self) {
        if let Some((_, message)) = self.held.pop_first() {
            self.index_message(&message);
        }
    }

    /// Evicts messages until `bytes_max` hold. Those of QoS 0 go first while they take more than half of that.
    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            let spares = self.held.first_key_value().is_some_and(|(_, first)| first.draft.qos > 0);
            let lossy = (spares && self.lossy_bytes > bytes_max / 2)
                .then(|| self.held.range(self.spared..).find(|(_, message)| message.draft.qos == 0))
                .flatten()
                // The only one may be large, and is still to be sent.
                .filter(|(_, message)| message.weight() < self.lossy_bytes)
                .map(|(number, _)| *number);
            match lossy.and_then(|number| self.held.remove(&number)) {
                Some(message) => {
                    self.spared = message.id.number;
                    self.index_message(&message);
                }
                None => self.evict(),
            }
        }
    }

    fn index_message(&mut self, message: &Message) {
        let (number, born, is_lossy) = (message.id.number, message.born, message.draft.qos == 0);
        self.bytes -= message.weight();
        self.lossy_bytes -= if is_lossy { message.weight() } else { 0 };
        let topic = message.topic().clone();
        self.index_run(number, Run { end: number + 1, topic, is_lossy, first_born: born, last_born: born });
    }

    /// Drops the first run of the index.
    pub(crate) fn forget(&mut self) {
        let Some((_, run)) = self.index.pop_first() else { return };
        self.index_bytes -= RUN_BYTES + run.topic.as_str().len();
        self.forgotten = run.end;
        if !run.is_lossy {
            self.forgotten_reliable = run.end;
        }
        self.forgotten_born = self.forgotten_born.max(run.last_born);
    }

    pub(crate) fn step(&self, at: u64) -> Option<Step<'_>> {
        if let Some(message) = self.held.get(&at) {
            return Some(Step::Message(message));
        }
        let message = self.held.range(at..).next();
        let number = message.map_or(u64::MAX, |(number, _)| *number);
        if at < self.forgotten {
            // Messages that `shrink_to` has spared may lie among the forgotten ones.
            let end = self.forgotten.min(number);
            return Some(Step::Forgotten { end, lossy: end.saturating_sub(self.forgotten_reliable) });
        }
        let around = self.index.range(..at).next_back().filter(|(_, run)| run.end > at);
        match around.or_else(|| self.index.range(at..).next()).map(|(first, run)| (at.max(*first), run)) {
            Some((first, run)) if first < number => {
                Some(Step::Lost { first, end: run.end.min(number), topic: &run.topic, is_lossy: run.is_lossy })
            }
            _ => message.map(|(_, message)| Step::Message(message)),
        }
    }

    /// Converts `start` to a message number, at most `end`. Also returns whether earlier requested messages may be missing.
    pub(crate) fn resolve(&self, start: Start, end: u64) -> (u64, bool) {
        let time = match start {
            Start::Number(number) => return (number.min(end), false),
            Start::Time(time) => time,
        };
        let mut older = self.held.range(..end).rev().filter(|(_, message)| message.born < time);
        let after_held = older.next().map_or(0, |(number, _)| number + 1);
        let mut runs = self.index.range(..end).rev().take_while(|(_, run)| run.end > after_held);
        match runs.find(|(_, run)| run.first_born < time) {
            Some((_, run)) => (run.end.min(end), run.last_born >= time),
            None if after_held >= self.forgotten && after_held > 0 => (after_held, false),
            None => (self.forgotten.min(end), self.forgotten > 0 && self.forgotten_born >= time),
        }
    }
}
