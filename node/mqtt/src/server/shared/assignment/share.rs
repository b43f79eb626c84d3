//! The *share* of one node in a group (a shared subscription): its weight in rendezvous hashing, which follows from how many
//! members it had at which time. A retained message, the node's *record*, tells the others.
//!
//! Times are those of day, in microseconds.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use banyan_gossip::PeerId;
use banyan_topics::{Message, MessageId, Now, Packer, RECORDS, SKEW_US_MAX, Topics, Unpacker};

use super::{clock::Clock, takeovers::Takeovers};
use crate::record::short_id;

/// The version of the record's format, and its first number.
const VERSION: u64 = 1;
/// The newest changes of a share, with which its record begins.
const FIRST_CHANGES: usize = 8;
/// Changes that are listed and remembered.
const CHANGES_MAX: usize = 256;
/// Fallbacks that are listed and remembered.
const FALLBACKS_MAX: usize = 8;
/// The weight of a node whose members are all away. Each connected member adds 1; a node without members has 0.
pub(crate) const AWAY: u32 = 1;
pub(crate) const WEIGHT_MAX: u32 = 256;

#[derive(Debug, Clone, Default)]
pub(crate) struct Share {
    /// The node's weight from each time on.
    weights: BTreeMap<u64, u32>,
    /// Oldest first.
    fallbacks: Vec<Fallback>,
    pub(crate) takeovers: Takeovers,
    /// Whether all members have subscribed with QoS 1.
    pub(crate) has_qos_1: bool,
}

/// A node's offer to take the messages of some time, if no node has a weight then.
#[derive(Debug, Clone)]
struct Fallback {
    announced: u64,
    times: Range<u64>,
}

/// A node's score for a message; the greatest wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Score {
    /// The message is a little older than a fallback. It may only seem so, because the clock of its writer is slow.
    Early {
        seniority: u64,
        node: u64,
    },
    /// The earlier announcement wins, because its node may have taken the message already.
    Fallback {
        seniority: u64,
        node: u64,
    },
    /// With the hash of the node and the message.
    Away(u64),
    Connected(u64),
}

/// The beginning of the topics of the records of all groups.
pub(crate) fn prefix() -> String {
    format!("{RECORDS}groups/")
}

/// Whether `record` is that of a node without members. Such a record holds although its node has stopped.
pub(crate) fn is_final(record: &Message) -> bool {
    record.draft().expiry_s.is_some()
}

/// Whether `record` says that its node has members.
pub(crate) fn is_open(record: &Message) -> bool {
    !record.payload().is_empty() && !is_final(record)
}

/// Whether the writer of the record `id` is in reach, and has not been started again since.
pub(crate) fn is_current(topics: &Topics, id: MessageId) -> bool {
    topics.has_broker(id.writer) && topics.is_running(id.writer, id.epoch)
}

impl Score {
    /// The score for `message` of a `node` with this `weight`.
    pub(crate) fn of(weight: u32, node: &PeerId, message: &Message) -> Option<Self> {
        let seed = mix(mix(short_id(node)) ^ mix(short_id(&message.id().writer) ^ message.id().number));
        match weight {
            0 => None,
            AWAY => Some(Self::Away(mix(seed))),
            _ => (0..weight - AWAY).map(|member| Self::Connected(mix(seed.wrapping_add(member.into())))).max(),
        }
    }
}

impl Share {
    /// The weight after the last change.
    pub(crate) fn last(&self) -> u32 {
        self.weight_at(u64::MAX)
    }

    pub(crate) fn weight_at(&self, time: u64) -> u32 {
        self.weights.range(..=time).next_back().map_or(0, |(_, weight)| *weight)
    }

    /// Raises the weight from the time `from` on, but not before the last change.
    pub(crate) fn grow(&mut self, from: u64, weight: u32) {
        let changed = self.weights.last_key_value().map_or(0, |(from, _)| *from);
        self.weights.insert(from.max(changed), weight);
        self.trim();
    }

    /// Limits the weight to `most` from the time `from` on. The fallbacks end with the weight.
    pub(crate) fn shrink(&mut self, from: u64, most: u32) {
        if most == 0 {
            for fallback in &mut self.fallbacks {
                fallback.times.end = fallback.times.end.min(from);
            }
        }
        // A record replaces all from its first change on. An earlier change would erase the end of the node's former share.
        let from = from.max(self.weights.first_key_value().map_or(0, |(first, _)| *first));
        self.weights.insert(from, self.weight_at(from));
        for (_, weight) in self.weights.range_mut(from..) {
            *weight = most.min(*weight);
        }
        self.trim();
    }

    /// Announces a fallback from the time `from` on, unless there is one. Returns whether that is a change.
    pub(crate) fn offer_fallback(&mut self, now: Now, from: u64) -> bool {
        if self.fallbacks.iter().any(|fallback| fallback.times.start <= from && fallback.times.end == u64::MAX) {
            return false;
        }
        self.fallbacks.push(Fallback { announced: now.unix_us, times: from..u64::MAX });
        self.trim();
        true
    }

    /// Extends the first weight back to `time`. Returns whether that is a change.
    pub(crate) fn begin_at(&mut self, time: u64) -> bool {
        let Some((&first, &weight)) = self.weights.first_key_value() else { return false };
        if time >= first || weight == 0 {
            return false;
        }
        if weight == AWAY {
            self.weights.remove(&first);
        }
        self.weights.insert(time, AWAY);
        true
    }

    /// Whether the node claims no message from `time` on.
    pub(crate) fn has_ended_by(&self, time: u64) -> bool {
        self.weight_at(time) == 0
            && self.weights.range(time..).all(|(_, weight)| *weight == 0)
            && self.fallbacks.iter().all(|fallback| fallback.times.end <= time)
    }

    /// Whether the weight at `time` is among the remembered changes.
    pub(crate) fn remembers(&self, time: u64) -> bool {
        self.weights.len() < CHANGES_MAX || self.weights.range(..=time).next().is_some()
    }

    /// From when on the node gets the group's messages; `None` if it has no members.
    pub(crate) fn listens_from(&self) -> Option<u64> {
        if self.last() == 0 {
            return None;
        }
        let open = self.fallbacks.iter().filter(|fallback| fallback.times.end == u64::MAX);
        open.map(|fallback| fallback.times.start).min()
    }

    /// When the earliest of the remembered fallbacks begins.
    pub(crate) fn first_fallback(&self) -> Option<u64> {
        self.fallbacks.iter().map(|fallback| fallback.times.start).min()
    }

    /// The time from the first weight to the end of the share.
    pub(crate) fn times(&self) -> Range<u64> {
        self.weights.first_key_value().map_or(u64::MAX, |(first, _)| *first)..self.last_end()
    }

    /// When the node has last ceased to claim messages; 0 if it never has.
    pub(crate) fn last_end(&self) -> u64 {
        let of_weights = self.weights.iter().filter(|(_, weight)| **weight == 0).map(|(from, _)| *from);
        let of_fallbacks = self.fallbacks.iter().map(|fallback| fallback.times.end).filter(|end| *end != u64::MAX);
        of_weights.chain(of_fallbacks).max().unwrap_or(0)
    }

    /// Converts all times from those of `clock`.
    pub(crate) fn shift(&mut self, clock: Clock) {
        self.weights = self.weights.iter().map(|(from, weight)| (clock.local(*from), *weight)).collect();
        for Fallback { announced, times } in &mut self.fallbacks {
            *announced = clock.local(*announced);
            *times = clock.local(times.start)..clock.local(times.end);
        }
    }

    fn trim(&mut self) {
        let mut last = None;
        self.weights.retain(|_, weight| last.replace(*weight) != Some(*weight));
        while self.weights.len() > CHANGES_MAX {
            self.weights.pop_first();
        }
        self.fallbacks.drain(..self.fallbacks.len().saturating_sub(FALLBACKS_MAX));
    }

    /// The score of `node` for `message`, which was written at `time`.
    pub(crate) fn score(&self, node: &PeerId, message: &Message, time: u64) -> Option<Score> {
        match self.weight_at(time) {
            0 => self.fallbacks.iter().map(|fallback| fallback.score(node, time)).max()?,
            weight => Score::of(weight, node, message),
        }
    }

    /// Whether `message` may come twice: it has QoS 1, or the members get it with QoS 1.
    pub(crate) fn may_repeat(&self, message: &Message) -> bool {
        let qos = message.draft().qos;
        qos == 1 || (qos == 2 && self.has_qos_1)
    }

    /// This share, with what it does not replace of the node's `former` one.
    pub(crate) fn after(&self, former: &Self) -> Self {
        let mut whole = Self { takeovers: self.takeovers.clone(), has_qos_1: self.has_qos_1, ..former.clone() };
        whole.replace_from(self.weights.clone());
        whole.fallbacks.extend(self.fallbacks.clone());
        whole.trim();
        whole
    }

    /// Replaces all from the first of `changes` on.
    fn replace_from(&mut self, mut changes: BTreeMap<u64, u32>) {
        if let Some((&first, _)) = changes.first_key_value() {
            self.weights.retain(|from, _| *from < first);
            self.weights.append(&mut changes);
        }
    }

    /// The contents of the record.
    pub(crate) fn pack(&self) -> Vec<u8> {
        let mut record = Packer::default();
        record.number(VERSION);
        // The record begins with a fixed number of pairs. The newest is repeated to fill it.
        let mut changes: Vec<_> = self.weights.iter().rev().collect();
        changes.resize(changes.len().max(FIRST_CHANGES), changes.first().copied().unwrap_or((&0, &0)));
        for (from, weight) in changes.drain(..FIRST_CHANGES) {
            record.number(*from).number(*weight);
        }
        self.takeovers.pack(&mut record);
        record.number(changes.len() as u64);
        for (from, weight) in changes {
            record.number(*from).number(*weight);
        }
        record.number(self.fallbacks.len() as u64);
        for fallback in &self.fallbacks {
            record.number(fallback.announced).number(fallback.times.start).number(fallback.times.end);
        }
        record.number(self.has_qos_1);
        record.finish()
    }

    /// Takes the changes from the contents of a record.
    pub(crate) fn read(&mut self, record: &[u8], clock: Clock) {
        self.takeovers = Takeovers::default();
        self.fallbacks.clear();
        let mut changes = BTreeMap::new();
        // A stored record may end early; see `legacy`.
        let _ = self.unpack(&mut Unpacker::new(record, Duration::ZERO), clock, &mut changes);
        self.replace_from(changes);
        self.trim();
    }

    /// Returns `None` if the record ends early.
    fn unpack(&mut self, input: &mut Unpacker<'_>, clock: Clock, changes: &mut BTreeMap<u64, u32>) -> Option<()> {
        if input.number::<u64>()? != VERSION {
            return None;
        }
        let mut read_changes = |input: &mut Unpacker<'_>, count: usize| {
            for _ in 0..count {
                changes.insert(clock.local(input.number()?), input.number::<u32>()?.min(WEIGHT_MAX));
            }
            Some(())
        };
        read_changes(input, FIRST_CHANGES)?;
        self.takeovers = Takeovers::unpack(input)?;
        let count = input.number()?;
        read_changes(input, count)?;
        for _ in 0..input.number::<usize>()? {
            let announced = clock.local(input.number()?);
            let times = clock.local(input.number()?)..clock.local(input.number()?);
            self.fallbacks.push(Fallback { announced, times });
        }
        self.has_qos_1 = input.flag()?;
        Some(())
    }
}

impl Fallback {
    fn score(&self, node: &PeerId, time: u64) -> Option<Score> {
        let seniority = u64::MAX - self.announced;
        let node = short_id(node);
        if self.times.contains(&time) {
            Some(Score::Fallback { seniority, node })
        } else if time < self.times.start && self.times.start - time <= SKEW_US_MAX && !self.times.is_empty() {
            Some(Score::Early { seniority, node })
        } else {
            None
        }
    }
}

/// One step of SplitMix64.
const fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}
