//! Which node hands a message to a group of a shared subscription.
//!
//! Every node with members gets every message. Its *seat* is a record that says how many members it had at which time. From the
//! seats at the time of a message all nodes compute the same node, by rendezvous hashing. A change thus moves only messages to
//! or from the node that has changed:
//!
//! - A seat grows a little in the future, when the others know of it.
//! - A seat shrinks in the past, behind the last message taken. The others remember what they have skipped, and take it then.
//! - The share of a node that is lost goes to the others. They list these *takeovers* in their records, so that the node leaves
//!   those messages alone if it was only cut off.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_topics::{Message, MessageId, Now, Packer, Topics, Unpacker, unstable::Positions};
use bytes::Bytes;

use crate::{
    record::word,
    succession::{PREDECESSORS_MAX, Predecessor},
    takeovers::Takeovers,
};

/// The version of the record's format, and its first number.
const VERSION: u64 = 1;
/// Time for the other nodes to learn that a seat grows.
pub(crate) const GROWTH_DELAY: Duration = Duration::from_millis(300);
/// How long skipped messages are remembered, in microseconds. It covers the time to notice that a node is lost.
const MEMORY_US: u64 = 10_000_000;
/// Time for all nodes behind a cut to come back, after the first.
const REUNION: Duration = Duration::from_secs(5);
/// A stamp that is further from this node's clock than this many microseconds is not believed.
const SKEW_US_MAX: u64 = 1_000_000;
/// Changes that a record lists, and that are remembered of each seat.
const CHANGES_MAX: [usize; 2] = [8, 64];
/// The weight of a node whose members are all away. Each connected member adds 1; a node without members has 0.
const AWAY: u32 = 1;
const WEIGHT_MAX: u32 = 256;

/// The seats of one group. Times are those of day, in microseconds.
#[derive(Debug, Default)]
pub(crate) struct Seats {
    own: Seat,
    others: BTreeMap<PeerId, Seat>,
    /// From when on this node gets the group's messages.
    listens_from: u64,
    /// The time of the newest message that this node has taken.
    newest: u64,
    /// The recent messages that have fallen to other nodes, with their times. The logs have their contents.
    skipped: VecDeque<(u64, MessageId)>,
    /// Whether this node's record is out of date.
    has_changed: bool,
    /// Whether this node takes only the messages within its seat, and none for which no node has one.
    is_closed: bool,
    /// The nodes whose unread messages this one takes, oldest first.
    predecessors: Vec<Predecessor>,
    /// Once this node has a successor: the positions from which that one reads on.
    ceded: Option<Positions>,
}

#[derive(Debug, Default)]
struct Seat {
    /// The node's weight from each time on.
    weights: BTreeMap<u64, u32>,
    /// The record that was read last.
    record: Option<MessageId>,
    /// When the node was lost.
    lost: Option<u64>,
    /// Whether the node had connected members when it was lost.
    was_serving: bool,
    takeovers: Takeovers,
    /// Whether the node takes the messages that are passed to it. One of version 0.2.0 does not.
    takes_passes: bool,
}

impl Seats {
    /// The seats of a group that gets the messages of the time `since` too.
    pub(crate) fn new(now: Now, since: Duration) -> Self {
        let since_us = u64::try_from(since.as_micros()).unwrap_or(u64::MAX);
        Self { listens_from: now.unix_us.saturating_sub(since_us), ..Self::default() }
    }

    /// Sets the number of this node's members that take messages; `None` if it has no members.
    pub(crate) fn set_own(&mut self, now: Now, connected: Option<usize>) {
        let weight = connected.map_or(0, |count| (AWAY as usize + count).min(WEIGHT_MAX as usize) as u32);
        if weight == self.own.last() {
            return;
        }
        if weight > self.own.last() {
            let from = now.unix_us + if self.is_alone() { 0 } else { GROWTH_DELAY.as_micros() as u64 };
            self.own.weights.insert(from.max(self.own.changed()), weight);
        } else {
            self.own.shrink(self.shrinks_from(now, weight), weight);
        }
        self.own.trim();
        if weight == 0 {
            self.own.takeovers.close(|_| true);
        }
        self.has_changed = true;
    }

    /// Whether no other node has a seat.
    pub(crate) fn is_alone(&self) -> bool {
        self.others.values().all(|seat| seat.last() == 0)
    }

    /// From when on this node's seat can have the lower `weight`.
    fn shrinks_from(&self, now: Now, weight: u32) -> u64 {
        // The members that stay take the messages that wait here.
        let earliest = now.unix_us.saturating_sub(if weight > AWAY { 0 } else { MEMORY_US / 2 });
        let first = self.own.weights.first_key_value().map_or(0, |(from, _)| *from);
        earliest.max(first).max(self.newest.saturating_add(1))
    }

    /// Leaves what is unread at `positions` to a successor. Returns this node as its predecessor, and the earlier ones.
    pub(crate) fn cede(&mut self, me: PeerId, now: Now, positions: Positions) -> (Predecessor, Vec<Predecessor>) {
        self.ceded = Some(positions.clone());
        (Predecessor { node: me, until: self.shrinks_from(now, 0), positions }, self.predecessors.clone())
    }

    /// Takes the unread messages of `predecessors` from now on. Returns the skipped ones among them.
    pub(crate) fn succeed(
        &mut self,
        topics: &Topics,
        predecessors: impl Iterator<Item = Predecessor>,
    ) -> Vec<Arc<Message>> {
        self.predecessors.extend(predecessors);
        self.predecessors.drain(..self.predecessors.len().saturating_sub(PREDECESSORS_MAX));
        self.take_skipped(topics)
    }

    /// Whether this node has taken a message that is younger than `age`.
    pub(crate) fn has_taken_within(&self, now: Now, age: Duration) -> bool {
        u128::from(now.unix_us.saturating_sub(self.newest)) < age.as_micros()
    }

    pub(crate) const fn close(&mut self) {
        self.is_closed = true;
    }

    /// This node's record, if it has changed.
    pub(crate) fn poll_record(&mut self) -> Option<Bytes> {
        if !std::mem::take(&mut self.has_changed) {
            return None;
        }
        let mut record = Packer::default();
        record.number(VERSION);
        // Always the same number of pairs, behind which a node of version 0.2.0 stops reading.
        for (from, weight) in self.own.weights.iter().rev().cycle().take(CHANGES_MAX[0]) {
            record.number(*from).number(*weight);
        }
        self.own.takeovers.pack(&mut record);
        Some(record.finish().into())
    }

    /// The other node to which `message` is passed. Without `must_leave` that is one with connected members.
    pub(crate) fn heir(&self, message: &Message, must_leave: bool) -> Option<PeerId> {
        let heirs = self.others.iter().filter(|(_, seat)| seat.takes_passes && (must_leave || seat.last() > AWAY));
        heirs.filter_map(|(node, seat)| Some((seat.bid(node, message, u64::MAX)?, *node))).max().map(|(_, node)| node)
    }

    /// Whether this node's seat is still to grow.
    pub(crate) fn is_growing(&self, now: Now) -> bool {
        self.own.weight_at(now.unix_us) < self.own.last()
    }

    /// How long no message should be divided, because a cut is healing. Its messages may come before the records that say
    /// what the other side has taken.
    pub(crate) fn pause(&self, topics: &Topics) -> Option<Duration> {
        if !self.others.values().any(Seat::is_missed) {
            return None;
        }
        REUNION.checked_sub(topics.since_return()?).filter(|left| !left.is_zero())
    }

    /// Reads the records below `prefix`. Returns the skipped messages that fall to this node now.
    pub(crate) fn review(&mut self, topics: &Topics, now: Now, prefix: &str) -> Vec<Arc<Message>> {
        let mut has_changed = false;
        for record in topics.values_below(prefix).filter(|record| !record.payload().is_empty()) {
            let id = record.id();
            let is_running = topics.is_running(id.writer, id.epoch);
            // The record of a node without members is final, and holds although that node has stopped.
            let is_final = record.draft().expiry_s.is_some();
            if id.writer == topics.me().0 || !(is_running || is_final) {
                continue;
            }
            let seat = self.others.entry(id.writer).or_default();
            if seat.lost.is_none() && seat.record.is_some_and(|read| read.epoch != id.epoch) {
                seat.lose(now);
            }
            // A node that was cut off is back when its present record has come.
            let is_back = seat.lost.is_some() && is_running && topics.has_values_of(id.writer);
            if seat.record.replace(id) != Some(id) || is_back {
                seat.read(record, time_of(topics, now, record));
                has_changed = true;
            }
        }
        for (node, seat) in &mut self.others {
            if seat.lost.is_none() && seat.record.is_some_and(|read| !topics.is_running(*node, read.epoch)) {
                seat.lose(now);
                has_changed = true;
            }
        }
        if !has_changed {
            return Vec::new();
        }
        self.others.retain(|_, seat| seat.lost.is_none_or(|lost| now.unix_us.abs_diff(lost) < 60 * MEMORY_US));
        let lost: Vec<u64> =
            self.others.iter().filter(|(_, seat)| seat.lost.is_some()).map(|(node, _)| word(node)).collect();
        self.has_changed |= self.own.takeovers.close(|node| !lost.contains(&node));
        // At once, and not when a member has room: a node that joins meanwhile would take the messages of the gap too.
        if self.own.last() > 0
            && let Some(vacant) = self.vacant_since()
        {
            self.has_changed |= self.own.begin_at(vacant.max(self.listens_from));
        }
        self.take_skipped(topics)
    }

    /// Returns the skipped messages that fall to this node now.
    fn take_skipped(&mut self, topics: &Topics) -> Vec<Arc<Message>> {
        let mut taken = Vec::new();
        for (time, skipped) in std::mem::take(&mut self.skipped) {
            let Some(message) = topics.logged(skipped) else { continue };
            if self.takes_at(topics.me().0, &message, time, usize::MAX) {
                taken.push(message);
            }
        }
        taken
    }

    /// When the last seat of another node has ended; `None` if one lasts, or there was none.
    fn vacant_since(&self) -> Option<u64> {
        let mut vacant = None;
        for seat in self.others.values() {
            let (end, _) = seat.weights.iter().rev().take_while(|(_, weight)| **weight == 0).last()?;
            vacant = vacant.max(Some(*end));
        }
        vacant
    }

    /// Whether `message` falls to this node. If not, it is remembered, with at most `skipped_max` others.
    pub(crate) fn takes(&mut self, topics: &Topics, now: Now, message: &Message, skipped_max: usize) -> bool {
        while self.skipped.front().is_some_and(|(time, _)| now.unix_us.saturating_sub(*time) > MEMORY_US) {
            self.skipped.pop_front();
        }
        self.takes_at(topics.me().0, message, time_of(topics, now, message), skipped_max)
    }

    fn takes_at(&mut self, me: PeerId, message: &Message, time: u64, skipped_max: usize) -> bool {
        if self.ceded.as_ref().is_some_and(|positions| positions.leaves(message.id())) {
            return false;
        }
        let mut own = self.own.bid(&me, message, time);
        for former in &self.predecessors {
            if former.leaves(message.id(), time)
                && let Some(seat) = self.others.get(&former.node)
            {
                own = own.max(seat.bid(&former.node, message, time));
            }
        }
        let is_outbid = self.others.iter().any(|(node, seat)| seat.bid(node, message, time) > own);
        let is_taken = (own.is_some() || !self.is_closed) && !is_outbid && !self.is_taken_over(me, message, time);
        if is_taken {
            self.newest = self.newest.max(time);
            if own.is_none() {
                self.has_changed |= self.own.begin_at(time);
            }
            for (node, seat) in &self.others {
                if seat.is_missed() && seat.lost <= Some(time) {
                    self.has_changed |= self.own.takeovers.add(word(node), message.id());
                }
            }
        } else {
            self.skipped.push_back((time, message.id()));
            self.skipped.drain(..self.skipped.len().saturating_sub(skipped_max));
        }
        is_taken
    }

    /// Whether `message` has fallen to another node while that one had lost this node, and all others with a higher bid.
    fn is_taken_over(&self, me: PeerId, message: &Message, time: u64) -> bool {
        self.others.iter().any(|(taker, seat)| {
            let bid = seat.bid(taker, message, time);
            if bid.is_none() || !seat.takeovers.has(word(&me), message.id()) {
                return false;
            }
            let mut higher = self.others.iter().filter(|(node, other)| other.bid(node, message, time) > bid);
            higher.all(|(node, _)| seat.takeovers.has(word(node), message.id()))
        })
    }
}

impl Seat {
    fn last(&self) -> u32 {
        self.weight_at(u64::MAX)
    }

    /// The time of the last change.
    fn changed(&self) -> u64 {
        self.weights.last_key_value().map_or(0, |(from, _)| *from)
    }

    fn weight_at(&self, time: u64) -> u32 {
        self.weights.range(..=time).next_back().map_or(0, |(_, weight)| *weight)
    }

    /// Limits the weight to `most` from the time `from` on.
    fn shrink(&mut self, from: u64, most: u32) {
        self.weights.insert(from, self.weight_at(from));
        for (_, weight) in self.weights.range_mut(from..) {
            *weight = most.min(*weight);
        }
    }

    /// Extends the seat back to `time`, at which no node had one. Returns whether that is a change.
    fn begin_at(&mut self, time: u64) -> bool {
        let Some((&first, &weight)) = self.weights.first_key_value() else { return false };
        if time >= first {
            return false;
        }
        if weight == AWAY {
            self.weights.remove(&first);
        }
        self.weights.insert(time, AWAY);
        true
    }

    /// Whether the node had members when it was lost.
    fn is_missed(&self) -> bool {
        self.lost.is_some_and(|lost| self.weight_at(lost.saturating_sub(1)) > 0)
    }

    fn lose(&mut self, now: Now) {
        self.lost = Some(now.unix_us);
        self.was_serving = self.last() > AWAY;
        self.shrink(now.unix_us, 0);
    }

    fn trim(&mut self) {
        while self.weights.len() > CHANGES_MAX[1] {
            self.weights.pop_first();
        }
    }

    /// Takes the changes from a record that was written at `time` of this node's clock.
    fn read(&mut self, record: &Message, time: u64) {
        let mut input = Unpacker::new(record.payload(), Duration::ZERO);
        let is_known = input.number() == Some(VERSION);
        let change = || {
            let from = input.number::<u64>()?.saturating_add(time).saturating_sub(record.unix_us());
            Some((from, input.number::<u32>()?.min(WEIGHT_MAX)))
        };
        let mut changes: BTreeMap<_, _> = std::iter::from_fn(change).take(CHANGES_MAX[0]).collect();
        if is_known && let Some((&first, _)) = changes.first_key_value() {
            self.weights.retain(|from, _| *from < first);
            self.weights.append(&mut changes);
            self.trim();
        }
        self.lost = None;
        let takeovers = Takeovers::unpack(&mut input);
        self.takes_passes = is_known && takeovers.is_some();
        self.takeovers = takeovers.unwrap_or_default();
    }

    /// The claim of `node` to a message; the greatest wins. Connected members come before those that are away.
    fn bid(&self, node: &PeerId, message: &Message, time: u64) -> Option<(bool, u64)> {
        // A lost node may have delivered its last messages or not. Only QoS 1 may come twice.
        let is_open = message.draft().qos == 1
            && self.was_serving
            && self.lost.is_some_and(|lost| lost.saturating_sub(time) < MEMORY_US);
        let weight = Some(self.weight_at(time)).filter(|weight| *weight > 0 && !is_open)?;
        let seed = mix(mix(word(node)) ^ mix(word(&message.id().writer) ^ message.id().number));
        let draws = (0..(weight - AWAY).max(1)).map(|member| mix(seed.wrapping_add(member.into())));
        Some((weight > AWAY, draws.max()?))
    }
}

/// When `message` was written. Its stamp is the same on all nodes, but useless if clocks disagree or the message is a will.
fn time_of(topics: &Topics, now: Now, message: &Message) -> u64 {
    let estimate = now.unix_us.saturating_sub(topics.age(message).as_micros() as u64);
    if estimate.abs_diff(message.unix_us()) <= SKEW_US_MAX { message.unix_us() } else { estimate }
}

/// One step of SplitMix64.
const fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}
