//! Which node hands a message to a group of a shared subscription.
//!
//! Every node with members gets every message. Its [seat](crate::seat) says how many members it had at which time. From the
//! seats at the time of a message all nodes compute the same node, by rendezvous hashing. A change thus moves only messages to
//! or from the node that has changed:
//!
//! - A seat grows a little in the future, when the others know of it.
//! - A seat shrinks in the past, behind the last message divided. The others remember what they have [skipped](crate::skipped), and
//!   take it then.
//! - A node that joins has messages from before its seat. It announces a *standby* for that time, and waits until the others
//!   know of it. A message at a time without seats goes to the standby that was announced first.
//! - The share of a node that is lost goes to the others. They list these *takeovers* in their records, so that the node leaves
//!   those messages alone if it was only cut off. Any node behind a cut may have got a seat meanwhile, so they list
//!   those without one too.

use std::{cmp::Ordering, collections::BTreeMap, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_topics::{Message, Now, Topics, unstable::Positions};
use bytes::Bytes;

use crate::{
    clock::Clock,
    record::word,
    seat::{AWAY, Bid, NOTICE_US, Seat, WEIGHT_MAX},
    skipped::{Entry, Skipped},
    succession::{Predecessor, Predecessors, Succession},
    takeovers::Absence,
};

/// Time for the other nodes to learn that a seat grows.
pub(crate) const GROWTH_DELAY: Duration = Duration::from_millis(300);
/// How far in the past a seat can shrink. An older message must be divided at once, before the seats of its time are forgotten.
pub(crate) const SHRINK_MAX: Duration = Duration::from_secs(5);
/// Changes among connected members wait for a multiple of this time, so that the remembered changes outlast the skipped messages.
const GRID_US: u64 = 100_000;
/// Time for all nodes behind a cut to come back, after the first.
const REUNION: Duration = Duration::from_secs(5);

/// The seats of one group. Times are those of day, in microseconds.
#[derive(Debug, Default)]
pub(crate) struct Seats {
    own: Seat,
    others: BTreeMap<PeerId, Seat>,
    /// The nodes without which this one divides the messages.
    absent: BTreeMap<PeerId, Absence>,
    /// When one of them has last come back, or a stall of this node has ended. The seat shrinks no further back.
    reunited: u64,
    /// When the records were last read.
    reviewed: Option<Now>,
    /// From when on this node gets the group's messages.
    listens_from: u64,
    /// When the other nodes know of this node's last standby, and this node of all earlier ones.
    waits_until: u64,
    /// The time of the newest message that this node has taken or skipped.
    newest: u64,
    skipped: Skipped,
    /// Whether this node's record is out of date.
    has_changed: bool,
    /// Whether this node takes only the messages within its seat, and none for which no node has one.
    is_closed: bool,
    /// The nodes whose unread messages this one takes.
    predecessors: Predecessors,
    /// Once this node has a successor: the positions from which that one reads on.
    ceded: Option<Positions>,
}

impl Seats {
    /// The seats of a group whose messages this node gets from the time `listens_from` on. `last` is this node's last record in it.
    pub(crate) fn new(topics: &Topics, now: Now, last: Option<&Message>, listens_from: u64) -> Self {
        let mut seats = Self { listens_from, ..Self::default() };
        // A former seat of this node counts like that of another.
        let me = topics.me().0;
        if let Some(record) = last
            && record.id().writer == me
            && is_final(record)
        {
            let former = seats.others.entry(me).or_default();
            former.read(record.payload(), Clock::of(topics, now, record));
            seats.own.takeovers = former.takeovers.clone();
        }
        seats
    }

    /// Sets the number of this node's members that take messages; `None` if it has no members.
    pub(crate) fn set_own(&mut self, topics: &Topics, now: Now, connected: Option<usize>) {
        let weight = connected.map_or(0, |count| (AWAY as usize + count).min(WEIGHT_MAX as usize) as u32);
        let known_by = now.unix_us + GROWTH_DELAY.as_micros() as u64;
        if weight > 0 && self.own.stand_by(now, self.listens_from) {
            self.has_changed = true;
            // Another node may announce a standby at the same moment.
            if !topics.is_informed() || topics.keepers().count() > 1 {
                self.waits_until = known_by;
            }
        }
        match weight.cmp(&self.own.last()) {
            Ordering::Equal => return,
            Ordering::Greater if self.is_alone() => self.own.grow(now.unix_us.max(self.waits_until), weight),
            Ordering::Greater => self.own.grow(known_by.next_multiple_of(GRID_US), weight),
            Ordering::Less => self.own.shrink(self.shrinks_from(now, weight), weight),
        }
        if weight == 0 {
            self.listens_from = now.unix_us;
        }
        self.has_changed = true;
    }

    /// Whether no other node has a seat.
    pub(crate) fn is_alone(&self) -> bool {
        self.others.values().all(|seat| seat.last() == 0)
    }

    /// From when on this node's seat can have the lower `weight`.
    fn shrinks_from(&self, now: Now, weight: u32) -> u64 {
        if weight > AWAY {
            // The members that stay take the messages that wait here.
            return now.unix_us.max(self.newest.saturating_add(1)).next_multiple_of(GRID_US);
        }
        // A seat that has ended cannot take a message back that it has skipped.
        let last_end = self.others.values().map(Seat::last_end).max().unwrap_or(0).min(now.unix_us);
        let earliest = now.unix_us.saturating_sub(SHRINK_MAX.as_micros() as u64);
        let from = earliest.max(last_end).max(self.reunited).max(self.listens_from).max(self.newest.saturating_add(1));
        if weight == AWAY || self.ceded.is_some() {
            return from;
        }
        // Without a successor, only a node that was listening has the messages.
        let listened = self.others.values().filter_map(Seat::listens_from).min().unwrap_or(u64::MAX);
        from.max(listened.min(now.unix_us))
    }

    /// Leaves what is unread at `positions` to a successor.
    pub(crate) fn cede(&mut self, me: PeerId, now: Now, positions: Positions) -> Succession {
        self.ceded = Some(positions.clone());
        let until = self.shrinks_from(now, 0);
        let mut seat = self.own.clone();
        seat.shrink(until, 0);
        Succession::new(Predecessor::new(me, seat, positions), until, self.predecessors.clone())
    }

    /// Takes the unread messages of the nodes in `succession` from now on. Returns the skipped ones among them.
    pub(crate) fn succeed(&mut self, topics: &Topics, now: Now, succession: Succession) -> Vec<Arc<Message>> {
        self.listens_from = self.listens_from.min(succession.until);
        self.predecessors.add(succession);
        self.take_skipped(topics, now)
    }

    /// Lists the takeovers of this node's `former` seat too, which is still taking messages.
    pub(crate) fn list_takeovers_of(&mut self, former: &Self) {
        self.has_changed |= self.own.takeovers.merge(&former.own.takeovers);
    }

    /// Notes that this node is in touch again with another. That one may have judged by this seat, and may have stopped since.
    pub(crate) const fn note_reunion(&mut self, now: Now) {
        self.reunited = now.unix_us;
    }

    /// Takes [`Seats::cede`] back.
    pub(crate) fn revoke_cession(&mut self) {
        self.ceded = None;
    }

    /// The time of the newest message that this node has taken or skipped.
    pub(crate) const fn newest(&self) -> u64 {
        self.newest
    }

    pub(crate) const fn close(&mut self) {
        self.is_closed = true;
    }

    /// Whether this node's record is out of date.
    pub(crate) const fn has_news(&self) -> bool {
        self.has_changed
    }

    /// This node's record. The one that it replaces has the stamp `last_stamp`.
    pub(crate) fn take_record(&mut self, me: PeerId, now: Now, last_stamp: u64) -> Bytes {
        self.has_changed = false;
        let mut seat = match self.others.get(&me) {
            Some(former) => self.own.after(former),
            None => self.own.clone(),
        };
        // A record is read by the clock of its stamp, which does not go back when this node's clock does.
        let stamped = Now { unix_us: last_stamp.max(now.unix_us), ..now };
        seat.shift(Clock::new(stamped, now.unix_us, Duration::ZERO..=Duration::ZERO));
        seat.pack().into()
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

    /// Whether this node has all records that it can expect.
    pub(crate) fn may_divide(&self, topics: &Topics, now: Now) -> bool {
        topics.is_informed() && self.pause(topics, now).is_none()
    }

    /// How long no message should be divided, because records may be on their way.
    pub(crate) fn pause(&self, topics: &Topics, now: Now) -> Option<Duration> {
        let mut pause = Duration::from_micros(self.waits_until.saturating_sub(now.unix_us));
        // The seat of a node whose stream was broken may have grown meanwhile.
        if topics.is_reopening() {
            pause = pause.max(GROWTH_DELAY);
        }
        // The messages from behind a cut may come before the records that say what the other side has taken.
        if !self.absent.is_empty() {
            let is_missed = self.absent.values().any(|absence| *absence == Absence::Missed);
            let since = if is_missed { topics.since_return() } else { topics.since_revival() };
            pause = pause.max(REUNION.saturating_sub(since.unwrap_or(REUNION)));
        }
        if pause.is_zero() { None } else { Some(pause) }
    }

    /// Reads the records below `prefix`. Returns the skipped messages that fall to this node now.
    pub(crate) fn review(&mut self, topics: &Topics, now: Now, prefix: &str) -> Vec<Arc<Message>> {
        self.follow_clock(now);
        let mut has_changed = false;
        for record in topics.values_below(prefix).filter(|record| !record.payload().is_empty()) {
            let id = record.id();
            let is_running = topics.is_running(id.writer, id.epoch);
            if id.writer == topics.me().0 || !(is_running || is_final(record)) {
                continue;
            }
            let seat = self.others.entry(id.writer).or_default();
            if seat.lost.is_none() && seat.record.is_some_and(|read| read.epoch != id.epoch) {
                seat.lose(now);
            }
            // A node that was cut off is back when its present record has come.
            let is_back = seat.lost.is_some() && is_running && topics.has_values_of(id.writer);
            if seat.record.replace(id) != Some(id) || is_back {
                seat.read(record.payload(), Clock::of(topics, now, record));
                has_changed = true;
            }
        }
        for (node, seat) in &mut self.others {
            if seat.record.is_none_or(|read| topics.is_running(*node, read.epoch)) {
                continue;
            }
            if seat.lost.is_none() {
                seat.lose(now);
                has_changed = true;
            }
            seat.has_restarted |= seat.is_missed() && topics.keepers().any(|keeper| keeper == *node);
        }
        self.others.retain(|_, seat| match seat.lost {
            Some(lost) if now.unix_us.abs_diff(lost) >= 60 * NOTICE_US => {
                // Without the seat they would seem to be nobody's.
                self.skipped.retain(|entry| entry.time >= lost);
                false
            }
            _ => true,
        });
        self.review_absent(topics, now, prefix);
        if has_changed { self.take_skipped(topics, now) } else { Vec::new() }
    }

    /// Converts all times if this node's clock has been set.
    fn follow_clock(&mut self, now: Now) {
        let Some(clock) = self.reviewed.replace(now).and_then(|then| Clock::before_step(now, then)) else { return };
        for seat in self.others.values_mut().chain([&mut self.own]) {
            seat.shift(clock);
        }
        self.predecessors.shift(clock);
        self.skipped.shift(clock);
        for time in [&mut self.listens_from, &mut self.waits_until, &mut self.newest, &mut self.reunited] {
            *time = clock.local(*time);
        }
    }

    /// Updates which nodes are out of reach, and ends the takeovers of those that are back.
    fn review_absent(&mut self, topics: &Topics, now: Now, prefix: &str) {
        let before = std::mem::take(&mut self.absent);
        for node in topics.absent_keepers() {
            let absence = match self.others.get(&node) {
                Some(seat) if seat.lost.is_none() => continue,
                Some(_) => Absence::Unseated,
                None if topics.values_below(prefix).any(|record| record.id().writer == node) => Absence::Unseated,
                None => Absence::Unknown,
            };
            self.absent.insert(node, absence);
        }
        for (node, _) in self.others.iter().filter(|(_, seat)| seat.is_missed()) {
            self.absent.insert(*node, Absence::Missed);
        }
        if before.keys().any(|node| !self.absent.contains_key(node)) {
            self.note_reunion(now);
        }
        self.has_changed |= self.own.takeovers.close(|lost| !self.absent.keys().any(|node| word(node) == lost));
    }

    /// Returns the skipped messages that fall to this node now.
    fn take_skipped(&mut self, topics: &Topics, now: Now) -> Vec<Arc<Message>> {
        let mut taken = Vec::new();
        let mut skipped = std::mem::take(&mut self.skipped);
        skipped.retain(|entry| {
            let is_known = self.others.values().chain([&self.own]).all(|seat| seat.remembers(entry.time));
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
        self.skipped.expire(now.at, self.cut());
    }

    /// A node that had members when it was lost, and takes passes. One with connected members comes first.
    pub(crate) fn missed_heir(&self) -> Option<PeerId> {
        let missed = self.others.iter().filter(|(_, seat)| seat.is_missed() && seat.takes_passes);
        missed.max_by_key(|(_, seat)| (seat.was_serving, seat.lost)).map(|(node, _)| *node)
    }

    /// When the last node with members was lost, among those that are not back.
    fn cut(&self) -> Option<u64> {
        self.others.values().filter(|seat| seat.is_missed()).filter_map(|seat| seat.lost).max()
    }

    /// Whether a skipped message may fall to this node when a cut ends.
    pub(crate) fn awaits_reunion(&self) -> bool {
        self.cut().is_some_and(|cut| self.skipped.has_any_before(cut))
    }

    /// Whether `message` falls to this node. If not, it is remembered, with at most `skipped_max` others.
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
        let own = self.own.bid(&me, message, time).zip(Some(me)).max(self.predecessors.bid(message, time));
        // The others go by this node's takeovers, also after they are back.
        let wins = self.wins(own, message, time)
            || self.has_taken_over(me, (&me, &self.own), message, time)
            || self.predecessors.leaving(message.id()).any(|former| self.has_taken_over(me, former, message, time));
        if !wins || self.is_taken_over(me, own.map_or(me, |(_, bidder)| bidder), message, time) {
            return false;
        }
        // A node of version 0.2.0 that joins later reads only the weights.
        if matches!(own, Some((Bid::Standby { .. }, _))) && self.others.values().all(|seat| seat.has_ended_by(time)) {
            self.has_changed |= self.own.begin_at(time);
        }
        // The successor takes such a message with this seat's bid, so this seat's record must list it.
        let is_ceded = self.ceded.as_ref().is_some_and(|positions| positions.leaves(message.id()));
        for (node, absence) in &self.absent {
            // While a seat has lasted, it has counted.
            let has_counted = self.others.get(node).is_some_and(|seat| !seat.has_ended_by(time));
            if !has_counted {
                self.has_changed |= is_ceded && self.own.takeovers.would_grow(word(node), message.id());
                self.has_changed |= self.own.takeovers.add(now.at, word(node), *absence, message.id());
            }
        }
        !is_ceded
    }

    /// Whether the bid `own` wins `message`, which was written at `time`.
    fn wins(&self, own: Option<(Bid, PeerId)>, message: &Message, time: u64) -> bool {
        let rival = self.others.iter().filter_map(|(node, seat)| seat.bid(node, message, time)).max();
        match own {
            Some((own, _)) => Some(own) >= rival,
            None => rival.is_none() && !self.is_closed,
        }
    }

    /// Whether another node has taken `message` over from `bidder`.
    fn is_taken_over(&self, me: PeerId, bidder: PeerId, message: &Message, time: u64) -> bool {
        self.others.iter().any(|(taker, seat)| {
            seat.takeovers.has(word(&bidder), message.id()) && self.has_taken_over(me, (taker, seat), message, time)
        })
    }

    /// Whether `message` has fallen to `taker`, because all nodes with a higher bid were out of its reach.
    fn has_taken_over(&self, me: PeerId, (taker, seat): (&PeerId, &Seat), message: &Message, time: u64) -> bool {
        if seat.takeovers.is_empty() {
            return false;
        }
        let Some(bid) = seat.bid(taker, message, time) else { return false };
        let all = self.others.iter().chain([(&me, &self.own)]);
        let mut higher = all.filter(|(node, other)| other.bid(node, message, time) > Some(bid));
        higher.all(|(node, _)| match bid {
            Bid::Early { .. } => seat.takeovers.has_read(word(node), message.id()),
            _ => seat.takeovers.has(word(node), message.id()),
        })
    }
}

/// Whether `record` is that of a node without members. Such a record holds although its node has stopped.
fn is_final(record: &Message) -> bool {
    record.draft().expiry_s.is_some()
}
