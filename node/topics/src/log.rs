//! The recent messages of one epoch (process run) of one writer. The writer has all of them; a reader has those it received.

use std::{collections::BTreeMap, sync::Arc};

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
    pub(crate) bytes: usize,
    pub(crate) index_bytes: usize,
    pub(crate) levels: Levels,
    /// When the newest message was written.
    pub(crate) newest: Micros,
}

/// A *run*: evicted messages that have consecutive numbers and the same topic.
#[derive(Debug)]
struct Run {
    end: u64,
    topic: Topic,
    first_born: Micros,
    last_born: Micros,
}

/// The next item of a log at or after a given message number.
#[derive(Debug)]
pub(crate) enum Step<'a> {
    Message(&'a Arc<Message>),
    Lost { first: u64, end: u64, topic: &'a Topic },
    Forgotten { end: u64 },
}

impl Default for Log {
    fn default() -> Self {
        Self {
            held: BTreeMap::new(),
            index: BTreeMap::new(),
            forgotten: 0,
            forgotten_born: -TIME_MAX,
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
        if message.id.number >= self.forgotten && !self.held.contains_key(&message.id.number) {
            self.bytes += message.weight();
            self.note(message.topic(), message.born);
            self.held.insert(message.id.number, Arc::clone(message));
        }
    }

    /// Records that the messages `first..end` were lost before they reached this node.
    pub(crate) fn insert_lost(&mut self, first: u64, end: u64, topic: &Topic, now: Micros) {
        self.note(topic, now);
        self.index_run(first, Run { end, topic: topic.clone(), first_born: -TIME_MAX, last_born: now });
    }

    fn note(&mut self, topic: &Topic, born: Micros) {
        self.levels = self.levels.with(Levels::of(topic));
        self.newest = self.newest.max(born);
    }

    fn index_run(&mut self, mut first: u64, mut run: Run) {
        first = first.max(self.forgotten);
        if first >= run.end {
            return;
        }
        // Merge with every overlapping run, and with a directly preceding run of the same topic.
        let joins = |at: u64, other: &Run, first: u64, run: &Run| {
            (other.end > first && at < run.end) || (other.end == first && other.topic == run.topic)
        };
        while let Some((&at, _)) =
            self.index.range(..run.end).next_back().filter(|(at, other)| joins(**at, other, first, &run))
        {
            let other = self.index.remove(&at).expect("it was just found");
            self.index_bytes -= RUN_BYTES + other.topic.as_str().len();
            (first, run.end) = (first.min(at), run.end.max(other.end));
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
        let Some((number, message)) = self.held.pop_first() else { return };
        self.bytes -= message.weight();
        let (topic, born) = (message.topic().clone(), message.born);
        self.index_run(number, Run { end: number + 1, topic, first_born: born, last_born: born });
    }

    /// Drops the first run of the index.
    pub(crate) fn forget(&mut self) {
        let Some((_, run)) = self.index.pop_first() else { return };
        self.index_bytes -= RUN_BYTES + run.topic.as_str().len();
        self.forgotten = run.end;
        self.forgotten_born = self.forgotten_born.max(run.last_born);
    }

    pub(crate) fn step(&self, at: u64) -> Option<Step<'_>> {
        if at < self.forgotten {
            return Some(Step::Forgotten { end: self.forgotten });
        }
        let message = self.held.range(at..).next();
        let number = message.map_or(u64::MAX, |(number, _)| *number);
        let around = self.index.range(..at).next_back().filter(|(_, run)| run.end > at);
        match around.or_else(|| self.index.range(at..).next()).map(|(first, run)| (at.max(*first), run)) {
            Some((first, run)) if first < number => {
                Some(Step::Lost { first, end: run.end.min(number), topic: &run.topic })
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
