//! Assigns each message of a shared subscription (a *group*) to one node, by weighted rendezvous hashing.
//!
//! Every node with members gets every message. Each publishes its [share] in a retained message, its *record*: how many members
//! it had at which time. From the shares at the time of a message, all nodes compute the same winner without asking each other. A
//! change moves only messages to or from the node that has changed:
//!
//! - A share grows a little in the future, so that the others know of it in time.
//! - A share shrinks in the past, just after the last message that its node has assigned. The others remember the messages that
//!   they have [skipped], and take those that are now theirs.
//! - A node that joins has messages from before its share. It announces a *fallback* for that time, and waits until the others
//!   know of it. A message from a time without shares goes to the fallback that was announced first.
//! - The messages of a lost node go to the others. They list these *takeovers* in their records, so that the node leaves those
//!   messages alone if it was only cut off. Any node behind a partition may have got members meanwhile, so they list
//!   takeovers from nodes without a share too.
//! - A node that stops listening [waives](waivers) the messages that it can no longer take.

mod clock;
pub(super) mod losses;
pub(super) mod peers;
pub(super) mod share;
mod skipped;
pub(super) mod succession;
mod takeovers;
mod times;
mod waivers;

use std::{cmp::Ordering, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_topics::{Draft, Handle, Message, MessageId, Now, Positions, Topic, Topics};

pub(super) use self::times::{GROWTH_DELAY, SHRINK_MAX};
use self::{
    clock::Clock,
    peers::PeerShares,
    share::{AWAY, Score, Share, WEIGHT_MAX},
    skipped::{Entry, Skipped},
    succession::{Predecessors, Succession},
    takeovers::{Absence, Takeovers},
    times::NOTICE_US,
    waivers::Waiver,
};
use crate::record::{self, short_id};

/// Changes among connected members wait for a multiple of this time, so that the remembered changes outlast the skipped messages.
const GRID_US: u64 = 100_000;
/// Time for all nodes behind a partition to come back, after the first.
const HEALING_TIME: Duration = Duration::from_secs(5);
/// The record of a node that has no members any more counts as a removal after this many seconds.
const LAST_RECORD_S: u32 = 60;

/// The shares of one group. Times are those of day, in microseconds.
#[derive(Debug, Default)]
pub(crate) struct Assignment {
    own: Share,
    pub(crate) peers: PeerShares,
    /// When an absent node has last come back, or a stall of this node has ended. The share shrinks no further back.
    healed: u64,
    /// When the records were last read.
    reviewed: Option<Now>,
    /// From when on this node gets the group's messages.
    listens_from: u64,
    /// When the other nodes know of this node's last fallback, and this node of all earlier ones.
    waits_until: u64,
    /// The time of the newest message that this node has taken or skipped.
    newest: u64,
    skipped: Skipped,
    /// Whether this node's record is out of date.
    has_changed: bool,
    /// Whether this node takes only the messages within its share, and none for which no node has one.
    is_closed: bool,
    /// The nodes whose unread messages this one takes.
    predecessors: Predecessors,
    /// Once this node has a successor: the positions from which that one reads on.
    ceded: Option<Positions>,
}

impl Assignment {
    /// The shares of the group with this `hash`, whose messages this node gets from the time `listens_from` on.
    pub(crate) fn new(topics: &Topics, now: Now, hash: &str, listens_from: u64) -> Self {
        let mut peers = PeerShares::new(topics.me().0, hash);
        let mut own = Share::default();
        // A former share of this node counts like that of another.
        if let Some(record) = last_record(topics, hash)
            && record.id().writer == topics.me().0
            && share::is_final(record)
        {
            let mut former = Share::default();
            former.read(record.payload(), Clock::of(topics, now, record));
            own.takeovers = former.takeovers.clone();
            peers.add_former(former);
        }
        Self { own, peers, listens_from, ..Self::default() }
    }

    /// Sets the number of this node's members that take messages; `None` if it has no members.
    pub(crate) fn set_own(&mut self, topics: &Topics, now: Now, connected: Option<usize>) {
        let weight = connected.map_or(0, |count| (AWAY as usize + count).min(WEIGHT_MAX as usize) as u32);
        let known_by = now.unix_us + GROWTH_DELAY.as_micros() as u64;
        if weight > 0 && self.own.offer_fallback(now, self.listens_from) {
            self.has_changed = true;
            // Another node may announce a fallback at the same moment.
            if !topics.is_caught_up() || topics.brokers().count() > 1 {
                self.waits_until = known_by;
            }
        }
        match weight.cmp(&self.own.last()) {
            Ordering::Equal => return,
            Ordering::Greater if self.peers.is_vacant() => self.own.grow(now.unix_us.max(self.waits_until), weight),
            Ordering::Greater => self.own.grow(known_by.next_multiple_of(GRID_US), weight),
            Ordering::Less => self.own.shrink(self.shrinks_from(now, weight), weight),
        }
        if weight == 0 {
            self.listens_from = now.unix_us;
        }
        self.has_changed = true;
    }

    /// Sets whether all members on this node have subscribed with QoS 1.
    pub(crate) const fn set_qos_1(&mut self, has_qos_1: bool) {
        self.has_changed |= self.own.has_qos_1 != has_qos_1;
        self.own.has_qos_1 = has_qos_1;
    }

    /// From when on this node's share can have the lower `weight`.
    fn shrinks_from(&self, now: Now, weight: u32) -> u64 {
        if weight > AWAY {
            // The members that stay take the messages that wait here.
            return now.unix_us.max(self.newest.saturating_add(1)).next_multiple_of(GRID_US);
        }
        // A share that has ended cannot take a message back that it has skipped.
        let last_end = self.peers.shares().map(|(_, share)| share.last_end()).max().unwrap_or(0).min(now.unix_us);
        let earliest = now.unix_us.saturating_sub(SHRINK_MAX.as_micros() as u64);
        let from = earliest.max(last_end).max(self.healed).max(self.listens_from).max(self.newest.saturating_add(1));
        if weight == AWAY || self.ceded.is_some() {
            return from;
        }
        // Without a successor, only a node that was listening has the messages.
        let listened = self.peers.shares().filter_map(|(_, share)| share.listens_from()).min().unwrap_or(u64::MAX);
        from.max(listened.min(now.unix_us))
    }

    /// Leaves what is unread at `positions` to a successor.
    pub(crate) fn cede(&mut self, me: PeerId, now: Now, positions: Positions) -> Succession {
        self.ceded = Some(positions.clone());
        let until = self.shrinks_from(now, 0);
        let mut share = self.own.clone();
        share.shrink(until, 0);
        Succession::new(me, share, positions, until, self.predecessors.clone())
    }

    /// What this node needs to go on at `positions` after a crash. The share has no end yet; see [`Succession::end_after_crash`].
    pub(crate) fn snapshot(&self, me: PeerId, positions: Positions) -> Succession {
        Succession::new(me, self.own.clone(), positions, 0, self.predecessors.clone())
    }

    /// The weight of this node's share after its last change.
    pub(crate) fn weight(&self) -> u32 {
        self.own.last()
    }

    /// Takes the unread messages of the nodes in `succession` from now on. Returns the skipped ones among them.
    pub(crate) fn succeed(&mut self, topics: &Topics, now: Now, succession: Succession) -> Vec<Arc<Message>> {
        self.listens_from = self.listens_from.min(succession.until);
        self.predecessors.add(succession);
        self.take_skipped(topics, now)
    }

    /// Lists the takeovers of this node's `former` share too, which is still taking messages.
    pub(crate) fn list_takeovers_of(&mut self, former: &Self) {
        self.has_changed |= self.own.takeovers.merge(&former.own.takeovers);
    }

    /// Notes that this node is in touch again with another. That one may have judged by this share, and may have stopped since.
    pub(crate) const fn note_healing(&mut self, now: Now) {
        self.healed = now.unix_us;
    }

    /// The time of the newest message that this node has taken or skipped.
    pub(crate) const fn newest(&self) -> u64 {
        self.newest
    }

    pub(crate) const fn close(&mut self) {
        self.is_closed = true;
    }

    /// Writes this node's record in the group with this `hash`, if it is out of date. That of a node without members `is_final`.
    pub(crate) fn write_record(&mut self, topics: &mut Topics, now: Now, hash: &str, is_final: bool) {
        if !std::mem::take(&mut self.has_changed) {
            return;
        }
        let Some(topic) = own_record(topics, hash) else { return };
        let mut share = match self.peers.share(&topics.me().0) {
            Some(former) => self.own.after(former),
            None => self.own.clone(),
        };
        // A record is read by the clock of its stamp, which does not go back when this node's clock does.
        let stamped = Now { unix_us: record::stamp(topics, &topic).max(now.unix_us), ..now };
        share.shift(Clock::new(stamped, now.unix_us, Duration::ZERO..=Duration::ZERO));
        let expiry_s = is_final.then_some(LAST_RECORD_S);
        // A record that cannot be written was reported when the client connected.
        let _ = topics.put(now, Draft { expiry_s, ..Draft::record(topic, share.pack().into()) });
    }

    /// Waives what this node has skipped, and what it has not read with `listener`, unless no other node could take that.
    pub(crate) fn waive(&self, topics: &mut Topics, now: Now, hash: &str, listener: Handle) {
        let me = topics.me().0;
        let times = self.own.times();
        let has_recipients = !self.peers.absent().is_empty() || self.peers.shares().any(|(node, _)| *node != me);
        let skipped = self.skipped.entries().filter(|entry| times.contains(&entry.time) && !self.is_ceded(entry.id));
        let skipped: Vec<_> = skipped.map(|entry| entry.id).collect();
        let unread = if self.ceded.is_some() { None } else { Some(topics.positions(listener, me)) };
        if has_recipients && !times.is_empty() && (unread.is_some() || !skipped.is_empty()) {
            Waiver::new(times, &skipped, unread).write(topics, now, hash);
        }
    }

    /// Whether this node's share is still to grow.
    pub(crate) fn is_growing(&self, now: Now) -> bool {
        self.own.weight_at(now.unix_us) < self.own.last()
    }

    /// Whether this node has all records that it can expect.
    pub(crate) fn may_assign(&self, topics: &Topics, now: Now) -> bool {
        topics.is_caught_up() && self.pause(topics, now).is_none()
    }

    /// How long no message should be assigned, because records may be on their way.
    pub(crate) fn pause(&self, topics: &Topics, now: Now) -> Option<Duration> {
        let left = |wait: Duration, since: Option<Duration>| wait.saturating_sub(since.unwrap_or(wait));
        let mut pause = Duration::from_micros(self.waits_until.saturating_sub(now.unix_us));
        // The share of a node whose stream was broken may have grown meanwhile.
        if topics.is_reopening() {
            pause = pause.max(GROWTH_DELAY);
        }
        // The messages from behind a partition may come before the records that say what the other side has taken.
        // Another server passes them on when it has noticed the loss.
        pause = pause.max(left(Duration::from_micros(NOTICE_US), topics.since_partial_healing()));
        if self.peers.absent().values().any(|absence| *absence == Absence::Missed) {
            pause = pause.max(left(HEALING_TIME, topics.since_return()));
        }
        if pause.is_zero() { None } else { Some(pause) }
    }

    /// Reads the records. Returns the skipped messages that are assigned to this node now.
    pub(crate) fn review(&mut self, topics: &Topics, now: Now) -> Vec<Arc<Message>> {
        self.follow_clock(now);
        let has_changed = self.peers.review(topics, now);
        if let Some(end) = self.peers.forget_lost(now) {
            // Without the share they would seem to be nobody's.
            self.skipped.retain(|entry| entry.time >= end);
        }
        if self.peers.review_absent(topics) {
            self.note_healing(now);
        }
        self.skipped.set_partition(now.at, self.peers.partition());
        let absent = self.peers.absent();
        self.has_changed |= self.own.takeovers.close(|lost| !absent.keys().any(|node| short_id(node) == lost));
        if has_changed { self.take_skipped(topics, now) } else { Vec::new() }
    }

    /// Converts all times if this node's clock has been set.
    fn follow_clock(&mut self, now: Now) {
        let Some(clock) = self.reviewed.replace(now).and_then(|then| Clock::before_step(now, then)) else { return };
        self.own.shift(clock);
        self.peers.shift(clock);
        self.predecessors.shift(clock);
        self.skipped.shift(clock);
        for time in [&mut self.listens_from, &mut self.waits_until, &mut self.newest, &mut self.healed] {
            *time = clock.local(*time);
        }
    }

    /// Returns the skipped messages that are assigned to this node now.
    fn take_skipped(&mut self, topics: &Topics, now: Now) -> Vec<Arc<Message>> {
        let mut taken = Vec::new();
        let mut skipped = std::mem::take(&mut self.skipped);
        skipped.retain(|entry| {
            let is_known =
                self.own.remembers(entry.time) && self.peers.shares().all(|(_, share)| share.remembers(entry.time));
            match topics.logged(entry.id) {
                Some(message) if is_known && self.takes_at(topics.me().0, now, &message, entry.time) => {
                    taken.push(message);
                    false
                }
                message => is_known && message.is_some(),
            }
        });
        self.skipped = skipped;
        taken
    }

    /// Forgets the skipped messages that can no longer fall to this node. It must have read the records of the last seconds.
    pub(crate) fn forget_skipped(&mut self, now: Now) {
        self.skipped.expire(now.at);
    }

    /// Whether a skipped message may be assigned to this node when a partition ends.
    pub(crate) fn awaits_healing(&self) -> bool {
        self.peers.partition().is_some_and(|partition| self.skipped.has_any_before(partition))
    }

    /// Whether `message` is assigned to this node. If not, it is remembered, with at most `skipped_max` others.
    pub(crate) fn takes(&mut self, topics: &Topics, now: Now, message: &Message, skipped_max: usize) -> bool {
        let time = Clock::of(topics, now, message).time;
        if self.takes_at(topics.me().0, now, message, time) {
            return true;
        }
        self.skipped.push(Entry { id: message.id(), time, at: now.at }, skipped_max);
        false
    }

    fn takes_at(&mut self, me: PeerId, now: Now, message: &Message, time: u64) -> bool {
        self.newest = self.newest.max(time);
        let own_scores =
            || self.predecessors.scores(message, time).chain(self.own.score(&me, message, time).zip(Some(me)));
        let own = own_scores().max();
        // The others go by this node's takeovers, also after they are back.
        let is_due = |score| self.wins(Some(score), message, time) || self.has_taken_over(me, score, message, time);
        let is_taken = match own {
            Some(_) => own_scores().any(|score| is_due(score) && !self.is_taken_over(me, score, message, time)),
            None => self.wins(None, message, time),
        };
        if !is_taken {
            return false;
        }
        // A waiver covers only the time of the weights, so they are extended to a message that a fallback has won. Those of a
        // ceded share must stay as its successor has them.
        if matches!(own, Some((Score::Fallback { .. }, _)))
            && self.ceded.is_none()
            && self.peers.shares().all(|(_, share)| share.has_ended_by(time))
        {
            self.has_changed |= self.own.begin_at(time);
        }
        // The successor takes such a message with this share's score, so this share's record must list it.
        let is_ceded = self.is_ceded(message.id());
        for (node, absence) in self.peers.absent() {
            // While a share has lasted, it has counted, unless an open takeover covers the message.
            let would_grow = self.own.takeovers.would_grow(short_id(node), message.id());
            if would_grow || !self.peers.has_lasted(node, message.id().writer, time) {
                self.has_changed |= is_ceded && would_grow;
                self.has_changed |= self.own.takeovers.add(now.at, short_id(node), *absence, message.id());
            }
        }
        !is_ceded
    }

    /// Whether the message `id` is left to a successor.
    fn is_ceded(&self, id: MessageId) -> bool {
        self.ceded.as_ref().is_some_and(|positions| positions.leaves(id))
    }

    /// Whether the score `own` wins `message`, which was written at `time`.
    fn wins(&self, own: Option<(Score, PeerId)>, message: &Message, time: u64) -> bool {
        let other = self.peers.best_score(message, time, own.map(|(score, _)| score));
        match own {
            Some((own, _)) => Some(own) >= other,
            None => other.is_none() && !self.is_closed,
        }
    }

    /// Whether a node with a lower score has taken `message` over from `owner`.
    fn is_taken_over(&self, me: PeerId, (own, owner): (Score, PeerId), message: &Message, time: u64) -> bool {
        self.peers.scores(message, time).any(|(score, taker)| {
            score < own
                && self.takeovers_of(me, taker).is_some_and(|takeovers| takeovers.has(short_id(&owner), message.id()))
                && !self.peers.has_waived(&taker, message.id(), time)
                && self.has_taken_over(me, (score, taker), message, time)
        })
    }

    /// Whether `message` has been assigned to `taker`, because all nodes with a higher score were out of its reach.
    fn has_taken_over(&self, me: PeerId, (score, taker): (Score, PeerId), message: &Message, time: u64) -> bool {
        let Some(takeovers) = self.takeovers_of(me, taker) else { return false };
        if takeovers.is_empty() {
            return false;
        }
        let all = self.peers.scores(message, time).chain(self.own.score(&me, message, time).zip(Some(me)));
        all.filter(|(other, _)| *other > score).all(|(_, node)| match score {
            Score::Early { .. } => takeovers.has_read(short_id(&node), message.id()),
            _ => takeovers.has(short_id(&node), message.id()),
        })
    }

    /// The takeovers in the latest record of `node`. They hold for its former shares too.
    fn takeovers_of(&self, me: PeerId, node: PeerId) -> Option<&Takeovers> {
        if node == me { Some(&self.own.takeovers) } else { Some(&self.peers.share(&node)?.takeovers) }
    }
}

fn own_record(topics: &Topics, hash: &str) -> Option<Topic> {
    Topic::new(&format!("{}{hash}/{}", share::prefix(), topics.me().0)).ok()
}

/// This node's last record in the group with this `hash`.
pub(crate) fn last_record<'a>(topics: &'a Topics, hash: &str) -> Option<&'a Arc<Message>> {
    topics.value(&own_record(topics, hash)?)
}
