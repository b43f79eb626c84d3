//! An in-memory message log: the recent messages of one epoch (process run) of one writer, numbered from 0. The writer has all of
//! them; a reader has those it received.
//!
//! An evicted message leaves its topic in a run-length index, so that a late reader learns exactly how many it has lost.

use std::sync::Arc;

use crate::{
    Filter, Handle, Message, MessageId, Micros, TIME_MAX, Topic,
    advert::Levels,
    block_map::{BlockMap, Entry},
    message::Source,
    wire::{self, Start},
};

/// Memory of a [`Run`], excluding its topic.
const RUN_BYTES: usize = 128;

/// Messages by number, and an index with the topics of evicted ones.
#[derive(Debug)]
pub(crate) struct Log {
    /// The messages of QoS 1 and 2, and those of QoS 0, as [`wire::put_body`] writes them.
    reliable: BlockMap<Head>,
    lossy: BlockMap<Head>,
    index: Index,
    /// Memory of the held messages of QoS 0.
    lossy_bytes: usize,
    pub(crate) bytes: usize,
    pub(crate) levels: Levels,
    /// When the newest message was written.
    pub(crate) newest: Micros,
}

/// The fields of a message that a log keeps beside its encoded body.
#[derive(Debug, Clone, Copy)]
struct Head {
    stamp: u64,
    written: Micros,
    client: Option<Handle>,
    weight: u32,
}

/// A message in a log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogEntry<'a>(Entry<'a, Head>);

/// What is remembered of the evicted messages.
#[derive(Debug)]
struct Index {
    /// The runs with their topics, keyed by their first message number. Runs do not overlap.
    runs: BlockMap<Run>,
    bytes: usize,
    /// Messages before this number have been evicted, and have also been dropped from the index.
    forgotten: u64,
    /// When the newest message that was dropped from the index was written.
    forgotten_written: Micros,
    /// The forgotten messages from this number on had QoS 0.
    forgotten_reliable: u64,
    /// The first levels of the forgotten messages.
    forgotten_levels: Levels,
}

/// A *run*: evicted messages that have consecutive numbers and the same topic, and of which all or none had QoS 0.
#[derive(Debug, Clone, Copy)]
struct Run {
    end: u64,
    is_lossy: bool,
    first_written: Micros,
    last_written: Micros,
}

/// The next item of a log at or after a given message number.
#[derive(Debug)]
pub(crate) enum Step<'a> {
    Message(LogEntry<'a>),
    Lost {
        first: u64,
        end: u64,
        topic: &'a str,
        is_lossy: bool,
    },
    /// The last `lossy` messages before `end` had QoS 0.
    Forgotten {
        end: u64,
        lossy: u64,
    },
}

impl<'a> LogEntry<'a> {
    pub(crate) const fn number(&self) -> u64 {
        self.0.key
    }

    pub(crate) fn topic(&self) -> &'a str {
        text(wire::topic_of_body(self.0.bytes))
    }

    /// The message, which is in the log of `source`.
    pub(crate) fn decode(&self, Source { writer, epoch }: Source) -> Arc<Message> {
        let Entry { key: number, head: Head { stamp, written, client, .. }, mut bytes } = self.0;
        let (mut draft, will) = wire::take_body(&mut bytes).expect("the log has encoded it");
        draft.client = client;
        Arc::new(Message { id: MessageId { writer, epoch, number }, draft, stamp, written, lag: 0, will })
    }

    /// Appends the message as a frame, without decoding it.
    pub(crate) fn put_frame(&self, out: &mut Vec<u8>, now: Micros) {
        wire::put_message_frame((self.0.key, self.0.head.stamp, self.0.head.written), self.0.bytes, out, now);
    }
}

fn text(topic: &[u8]) -> &str {
    str::from_utf8(topic).expect("a topic is text")
}

impl Default for Log {
    fn default() -> Self {
        let index = Index {
            runs: BlockMap::default(),
            bytes: 0,
            forgotten: 0,
            forgotten_written: -TIME_MAX,
            forgotten_reliable: 0,
            forgotten_levels: Levels::NONE,
        };
        let (reliable, lossy) = Default::default();
        Self { reliable, lossy, index, lossy_bytes: 0, bytes: 0, levels: Levels::NONE, newest: -TIME_MAX }
    }
}

impl Log {
    /// An empty log with this [`Log::horizon`].
    pub(crate) fn with_horizon(number: u64, time: Micros) -> Self {
        let mut log = Self::default();
        log.index.forgotten = number;
        log.index.forgotten_reliable = number;
        log.index.forgotten_levels = Levels::ALL;
        log.index.forgotten_written = (time - 1).max(-TIME_MAX);
        log
    }

    pub(crate) const fn len(&self) -> usize {
        self.reliable.len() + self.lossy.len()
    }

    pub(crate) const fn index_bytes(&self) -> usize {
        self.index.bytes
    }

    /// The start of what the log and its index cover: (first message number, time from which all messages are covered).
    pub(crate) const fn horizon(&self) -> (u64, Micros) {
        (self.index.forgotten, self.index.forgotten_written + 1)
    }

    pub(crate) fn insert(&mut self, message: &Message) {
        let Message { id: MessageId { number, .. }, ref draft, stamp, written, .. } = *message;
        if number < self.index.forgotten || self.at_or_after(number).is_some_and(|held| held.key == number) {
            return;
        }
        let weight = message.weight();
        let head = Head { stamp, written, client: draft.client, weight: weight as u32 };
        let blocks = if draft.qos == 0 { &mut self.lossy } else { &mut self.reliable };
        blocks.insert(number, head, wire::body_bytes_max(message), |out| {
            wire::put_body(draft, message.will.as_deref(), out);
        });
        self.bytes += weight;
        self.lossy_bytes += if draft.qos == 0 { weight } else { 0 };
        self.note(message.topic(), written);
    }

    /// Records that the messages `numbers` are lost, with the times at which the first and the last of them were written.
    pub(crate) fn insert_run(
        &mut self,
        numbers: &std::ops::Range<u64>,
        topic: &Topic,
        is_lossy: bool,
        [first_written, last_written]: [Micros; 2],
    ) {
        self.note(topic, last_written);
        let run = Run { end: numbers.end, is_lossy, first_written, last_written };
        self.index.insert(numbers.start, run, topic.as_str().as_bytes());
    }

    /// The times for [`Log::insert_run`] of the run that has the message `number`.
    pub(crate) fn times_of_run(&self, number: u64) -> [Micros; 2] {
        let run = self.index.runs.before(number + 1).next();
        run.map_or([-TIME_MAX, self.newest], |run| [run.head.first_written, run.head.last_written])
    }

    fn note(&mut self, topic: &Topic, written: Micros) {
        self.levels = self.levels.with(Levels::of(topic));
        self.newest = self.newest.max(written);
    }

    fn at_or_after(&self, number: u64) -> Option<Entry<'_, Head>> {
        match (self.reliable.at_or_after(number), self.lossy.at_or_after(number)) {
            (Some(reliable), Some(lossy)) if lossy.key < reliable.key => Some(lossy),
            (reliable, lossy) => reliable.or(lossy),
        }
    }

    /// Whether the message with the lowest number has QoS 0.
    fn begins_lossy(&self) -> bool {
        self.reliable.first().is_none_or(|reliable| self.lossy.first().is_some_and(|lossy| lossy.key < reliable.key))
    }

    /// When the message with the lowest number was written.
    pub(crate) fn oldest(&self) -> Option<Micros> {
        if self.begins_lossy() { &self.lossy } else { &self.reliable }.first().map(|held| held.head.written)
    }

    /// Moves the message with the lowest number into the index.
    pub(crate) fn evict(&mut self) {
        self.evict_first(self.begins_lossy());
    }

    /// Evicts messages until `bytes_max` hold. Those of QoS 0 go first while they take more than half of that.
    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            // The only one may be large, and is still to be sent.
            let spares = self.lossy_bytes > bytes_max / 2 && self.lossy.len() > 1;
            self.evict_first(spares || self.begins_lossy());
        }
    }

    fn evict_first(&mut self, is_lossy: bool) {
        let blocks = if is_lossy { &mut self.lossy } else { &mut self.reliable };
        let Some(Entry { key, head: Head { written, weight, .. }, bytes }) = blocks.first() else { return };
        self.bytes -= weight as usize;
        self.lossy_bytes -= if is_lossy { weight as usize } else { 0 };
        let run = Run { end: key + 1, is_lossy, first_written: written, last_written: written };
        self.index.insert(key, run, wire::topic_of_body(bytes));
        blocks.remove_first();
    }

    /// Drops the first run of the index.
    pub(crate) fn forget(&mut self) {
        let index = &mut self.index;
        let Some(Entry { head: run, bytes: topic, .. }) = index.runs.first() else { return };
        index.bytes -= RUN_BYTES + topic.len();
        index.forgotten = run.end;
        index.forgotten_levels = index.forgotten_levels.with(Levels::of(&Topic::known(text(topic))));
        if !run.is_lossy {
            index.forgotten_reliable = run.end;
        }
        index.forgotten_written = index.forgotten_written.max(run.last_written);
        index.runs.remove_first();
    }

    /// The held messages of QoS 1 and 2 that were written at `time` or later, newest first.
    pub(crate) fn reliable_since(&self, time: Micros) -> impl Iterator<Item = LogEntry<'_>> {
        self.reliable.before(u64::MAX).take_while(move |held| held.head.written >= time).map(LogEntry)
    }

    pub(crate) fn step(&self, at: u64) -> Option<Step<'_>> {
        let (message, index) = (self.at_or_after(at).map(LogEntry), &self.index);
        let number = message.map_or(u64::MAX, |message| message.number());
        if number == at {
            return message.map(Step::Message);
        }
        if at < index.forgotten {
            // Messages that `shrink_to` has spared may lie among the forgotten ones.
            let end = index.forgotten.min(number);
            return Some(Step::Forgotten { end, lossy: end.saturating_sub(index.forgotten_reliable) });
        }
        let around = index.runs.before(at).next().filter(|run| run.head.end > at);
        match around.or_else(|| index.runs.at_or_after(at)).filter(|run| at.max(run.key) < number) {
            Some(Entry { key, head: Run { end, is_lossy, .. }, bytes }) => {
                Some(Step::Lost { first: at.max(key), end: end.min(number), topic: text(bytes), is_lossy })
            }
            None => message.map(Step::Message),
        }
    }

    /// Converts `start` to a message number, at most `end`. Also returns whether earlier requested messages may be missing.
    /// Only those that `filters` match count, since a listener asks a writer only once that has written below its first levels.
    /// Give none for copies, whose runs are not in the order of time.
    pub(crate) fn resolve(&self, start: Start, end: u64, filters: Option<&[Filter]>) -> (u64, bool) {
        let time = match start {
            Start::Number(number) => return (number.min(end), false),
            Start::Time(time) => time,
        };
        let after = |blocks: &BlockMap<Head>| {
            blocks.before(end).find(|held| held.head.written < time).map_or(0, |held| held.key + 1)
        };
        let (after_held, index) = (after(&self.reliable).max(after(&self.lossy)), &self.index);
        let mut runs = index.runs.before(end).take_while(|run| run.head.end > after_held);
        match runs.find(|run| run.head.first_written < time) {
            Some(Entry { head: run, bytes: topic, .. }) => (
                run.end.min(end),
                run.last_written >= time
                    && filters.is_none_or(|filters| filters.iter().any(|filter| filter.matches_name(text(topic)))),
            ),
            None if after_held >= index.forgotten && after_held > 0 => (after_held, false),
            None => {
                let is_wanted = index.forgotten_levels.overlaps(filters.map_or(Levels::ALL, Levels::matching_any));
                (index.forgotten.min(end), index.forgotten > 0 && index.forgotten_written >= time && is_wanted)
            }
        }
    }
}

impl Index {
    fn insert(&mut self, mut first: u64, mut run: Run, topic: &[u8]) {
        if first < self.forgotten {
            self.forgotten_levels = Levels::ALL;
        }
        if first < self.forgotten && !run.is_lossy {
            self.forgotten_reliable = self.forgotten_reliable.max(run.end.min(self.forgotten));
        }
        first = first.max(self.forgotten);
        if first >= run.end {
            return;
        }
        // Merge with every overlapping run, and with a directly preceding run of the same topic.
        loop {
            let joins = |other: &Entry<'_, Run>| {
                other.head.end > first
                    || (other.head.end == first && other.head.is_lossy == run.is_lossy && other.bytes == topic)
            };
            let Some(Entry { key, head: other, bytes }) = self.runs.before(run.end).next().filter(joins) else { break };
            self.bytes -= RUN_BYTES + bytes.len();
            self.runs.remove(key);
            (first, run.end, run.is_lossy) = (first.min(key), run.end.max(other.end), run.is_lossy && other.is_lossy);
            (run.first_written, run.last_written) =
                (run.first_written.min(other.first_written), run.last_written.max(other.last_written));
        }
        self.bytes += RUN_BYTES + topic.len();
        self.runs.insert(first, run, topic.len(), |out| out.extend_from_slice(topic));
    }
}
