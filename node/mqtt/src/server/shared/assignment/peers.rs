//! What a node knows of the other nodes that serve a shared subscription: their [shares](super::share) (their weights in
//! rendezvous hashing over time), which they publish in retained *records*, and which of them are out of reach.
//!
//! The share of a lost node ends when this node notices the loss. Its record is still read, since another server may pass on a
//! later one, with what the node has taken behind a partition. The [reports](super::losses) of the writers may end the share
//! earlier.

use std::{collections::BTreeMap, time::Duration};

use banyan_gossip::PeerId;
use banyan_topics::{Message, MessageId, Now, Topics};

use super::{
    clock::Clock,
    losses::LossReports,
    share::{self, AWAY, Score, Share},
    takeovers::Absence,
    times::{MEMORY_US, NOTICE_US},
    waivers::{self, Waiver},
};

/// The other shares of one group. A former share of this node is among them. Times are those of day, in microseconds.
#[derive(Debug, Default)]
pub(crate) struct PeerShares {
    me: PeerId,
    /// The beginnings of the topics of the group's records, and of its waivers.
    prefix: String,
    waivers_prefix: String,
    all: BTreeMap<PeerId, PeerShare>,
    /// The nodes without which this one assigns the messages.
    absent: BTreeMap<PeerId, Absence>,
}

#[derive(Debug, Default)]
struct PeerShare {
    share: Share,
    /// The record that was read last.
    record: Option<MessageId>,
    /// When that record was written.
    written: u64,
    waivers: Vec<Waiver>,
    waivers_record: Option<MessageId>,
    loss: Option<Loss>,
}

#[derive(Debug)]
struct Loss {
    /// When this node has noticed the loss.
    noticed: u64,
    /// The node's weight at that time.
    weight: u32,
    /// Whether the log has been told of the loss.
    is_told: bool,
    /// Whether the record was read only after the loss, so that `noticed` says nothing about the node.
    is_secondhand: bool,
    /// Whether the node is running again after a crash, without the members that it had.
    has_restarted: bool,
    reports: LossReports,
}

/// Whether `record` of a lost node may tell what that node has taken. Without a server in reach nobody says when it was lost.
fn is_passed_on(topics: &Topics, record: &Message) -> bool {
    let last_sign = topics.age(record).min(topics.silence(record.id().writer).unwrap_or(Duration::MAX));
    last_sign < Duration::from_micros(MEMORY_US) && topics.brokers().count() > 1
}

impl PeerShare {
    /// When the loss of the node has ended its share for the messages of `writer`. This node is `me`.
    fn end_for(&self, me: PeerId, writer: PeerId) -> u64 {
        let Some(loss) = &self.loss else { return u64::MAX };
        match loss.reports.of(writer) {
            Some(reported) => loss.noticed.min(reported),
            None if loss.is_secondhand => loss.noticed.min(loss.reports.latest(me, self.written)),
            None => loss.noticed,
        }
    }

    /// The loss of the node, if it had members then and may still have them.
    fn missed(&self) -> Option<&Loss> {
        self.loss.as_ref().filter(|loss| loss.weight > 0 && !loss.has_restarted)
    }

    fn lose(&mut self, now: Now, is_secondhand: bool) {
        self.loss = Some(Loss {
            noticed: now.unix_us,
            weight: self.share.weight_at(now.unix_us.saturating_sub(1)),
            is_told: is_secondhand,
            is_secondhand,
            has_restarted: false,
            reports: LossReports::default(),
        });
        self.share.shrink(now.unix_us, 0);
    }

    /// Takes `record` of the node. Returns whether that is a change.
    fn read(&mut self, topics: &Topics, now: Now, record: &Message) -> bool {
        let id = record.id();
        let is_running = share::is_current(topics, id);
        if let Some(read) = self.record
            && read.epoch != id.epoch
        {
            // The record of a node that has crashed says nothing about its former share.
            let mut reports = LossReports::default();
            reports.read(topics, now, read);
            let mut end = now.unix_us.min(reports.latest(topics.me().0, self.written));
            if self.loss.as_ref().map_or(self.share.last(), |loss| loss.weight) > 0 {
                // A group that goes on from its replica ends its former share where its fallback begins.
                let mut next = Share::default();
                next.read(record.payload(), Clock::of(topics, now, record));
                end = end.min(next.first_fallback().unwrap_or(u64::MAX));
                if self.share.has_qos_1 {
                    // As in `scores`, its last messages may not have been delivered. Its write-ahead log may bring them only now.
                    end = end.saturating_sub(NOTICE_US);
                }
            }
            self.share.shrink(end, 0);
        }
        // A node that was cut off is back when its present record has come.
        let is_back = self.loss.is_some() && is_running && topics.has_values_of(id.writer);
        if self.record.replace(id) == Some(id) && !is_back {
            return false;
        }
        let clock = Clock::of(topics, now, record);
        self.share.read(record.payload(), clock);
        self.written = clock.time;
        self.loss = None;
        if !is_running {
            self.lose(now, true);
        }
        true
    }

    /// Notices the loss of the `node`, and reads the reports on it. Returns whether that is a change.
    fn review_loss(&mut self, topics: &Topics, now: Now, node: PeerId) -> bool {
        let Some(record) = self.record else { return false };
        if share::is_current(topics, record) {
            return false;
        }
        let mut has_changed = self.loss.is_none();
        if has_changed {
            self.lose(now, false);
        }
        if let Some(loss) = &mut self.loss
            && loss.weight > 0
        {
            loss.has_restarted |= topics.has_broker(node) && topics.has_values_of(node);
            has_changed |= loss.reports.read(topics, now, record);
        }
        has_changed
    }
}

impl PeerShares {
    /// The shares of other nodes in the group with this `hash`, before any record is read.
    pub(crate) fn new(me: PeerId, hash: &str) -> Self {
        let prefix = format!("{}{hash}/", share::prefix());
        Self { me, prefix, waivers_prefix: waivers::prefix(hash), ..Self::default() }
    }

    /// Adds the former `share` of this node.
    pub(crate) fn add_former(&mut self, share: Share) {
        self.all.insert(self.me, PeerShare { share, ..PeerShare::default() });
    }

    /// Reads the records, and notices lost nodes. Returns whether a share has changed.
    pub(crate) fn review(&mut self, topics: &Topics, now: Now) -> bool {
        let mut has_changed = false;
        for record in topics.values_below(&self.prefix) {
            let id = record.id();
            let counts = share::is_current(topics, id) || share::is_final(record) || is_passed_on(topics, record);
            if counts && id.writer != self.me && !record.payload().is_empty() {
                has_changed |= self.all.entry(id.writer).or_default().read(topics, now, record);
            }
        }
        for record in topics.values_below(&self.waivers_prefix) {
            if let Some(other) = self.all.get_mut(&record.id().writer)
                && other.waivers_record.replace(record.id()) != Some(record.id())
            {
                other.waivers = Waiver::read_all(topics, now, record);
                has_changed = true;
            }
        }
        for (node, other) in &mut self.all {
            has_changed |= other.review_loss(topics, now, *node);
        }
        has_changed
    }

    /// Forgets the nodes that have long been lost. Returns when the last of their shares has ended.
    pub(crate) fn forget_lost(&mut self, now: Now) -> Option<u64> {
        let mut end = None;
        self.all.retain(|_, other| match &other.loss {
            Some(loss) if now.unix_us.abs_diff(loss.noticed) >= MEMORY_US => {
                end = end.max(Some(loss.noticed));
                false
            }
            _ => true,
        });
        end
    }

    /// Updates which nodes are out of reach. Returns whether one has come back.
    pub(crate) fn review_absent(&mut self, topics: &Topics) -> bool {
        let before = std::mem::take(&mut self.absent);
        for node in topics.absent_brokers() {
            let absence = match self.all.get(&node) {
                Some(other) if other.loss.is_none() => continue,
                Some(_) => Absence::FormerMember,
                None if topics.values_below(&self.prefix).any(|record| record.id().writer == node) => {
                    Absence::FormerMember
                }
                None => Absence::Unknown,
            };
            self.absent.insert(node, absence);
        }
        for (node, _) in self.all.iter().filter(|(_, other)| other.missed().is_some()) {
            self.absent.insert(*node, Absence::Missed);
        }
        before.keys().any(|node| !self.absent.contains_key(node))
    }

    /// Converts all times from those of `clock`.
    pub(crate) fn shift(&mut self, clock: Clock) {
        for other in self.all.values_mut() {
            other.share.shift(clock);
            other.written = clock.local(other.written);
            if let Some(loss) = &mut other.loss {
                loss.noticed = clock.local(loss.noticed);
                loss.reports.shift(clock);
            }
            for waiver in &mut other.waivers {
                waiver.shift(clock);
            }
        }
    }

    pub(crate) fn share(&self, node: &PeerId) -> Option<&Share> {
        Some(&self.all.get(node)?.share)
    }

    pub(crate) fn shares(&self) -> impl Iterator<Item = (&PeerId, &Share)> {
        self.all.iter().map(|(node, other)| (node, &other.share))
    }

    /// The nodes without which this one assigns the messages.
    pub(crate) const fn absent(&self) -> &BTreeMap<PeerId, Absence> {
        &self.absent
    }

    /// Whether no other node has a share.
    pub(crate) fn is_vacant(&self) -> bool {
        self.shares().all(|(_, share)| share.last() == 0)
    }

    /// Whether the share of `node` has lasted beyond `time`, for the messages of `writer`.
    pub(crate) fn has_lasted(&self, node: &PeerId, writer: PeerId, time: u64) -> bool {
        self.all.get(node).is_some_and(|other| !other.share.has_ended_by(time) && time < other.end_for(self.me, writer))
    }

    /// The scores for `message`, which was written at `time`.
    pub(crate) fn scores(&self, message: &Message, time: u64) -> impl Iterator<Item = (Score, PeerId)> {
        self.all.iter().filter_map(move |(node, other)| {
            if let Some(loss) = &other.loss {
                let end = other.end_for(self.me, message.id().writer);
                // A lost node may have delivered its last messages or not. Only QoS 1 may come twice.
                let doubt = if loss.weight > 0 && other.share.may_repeat(message) { NOTICE_US } else { 0 };
                if time.saturating_add(doubt) >= end {
                    return None;
                }
            }
            Some((other.share.score(node, message, time)?, *node))
        })
    }

    /// Whether `node` has waived the message `id`, which was written at `time`.
    pub(crate) fn has_waived(&self, node: &PeerId, id: MessageId, time: u64) -> bool {
        self.all.get(node).is_some_and(|other| other.waivers.iter().any(|waiver| waiver.covers(id, time)))
    }

    /// The best score for `message` that is not waived.
    pub(crate) fn best_score(&self, message: &Message, time: u64, own: Option<Score>) -> Option<Score> {
        let (best, node) = self.scores(message, time).max()?;
        if Some(best) <= own || !self.has_waived(&node, message.id(), time) {
            return Some(best);
        }
        // No takeover lists a node that has waived. So a missed node will not know of this decision, and keeps its turn.
        let of_missed = self.all.iter().filter_map(|(node, other)| {
            let score = Score::of(other.missed()?.weight, node, message)?;
            if time < other.end_for(self.me, message.id().writer) { None } else { Some((score, *node)) }
        });
        let all = self.scores(message, time).chain(of_missed);
        all.filter(|(_, node)| !self.has_waived(node, message.id(), time)).map(|(score, _)| score).max()
    }

    /// The node to which `message` is passed. Without `must_leave` that is one with connected members and an open stream.
    pub(crate) fn recipient(&self, topics: &Topics, message: &Message, must_leave: bool) -> Option<PeerId> {
        let mut best = None;
        for (node, share) in self.shares().filter(|(_, share)| share.last() > 0) {
            let has_stream = topics.has_values_of(*node);
            if must_leave || (has_stream && share.last() > AWAY) {
                best = best.max(Some((has_stream, Score::of(share.last(), node, message), *node)));
            }
        }
        best.map(|(.., node)| node)
    }

    /// A node that had members when it was lost. One with connected members comes first.
    pub(crate) fn missed_recipient(&self) -> Option<PeerId> {
        let missed = self.all.iter().filter_map(|(node, other)| Some((*node, other.missed()?)));
        missed.max_by_key(|(_, loss)| (loss.weight > AWAY, loss.noticed)).map(|(node, _)| node)
    }

    /// The next node with members whose loss this node has noticed.
    pub(crate) fn poll_missed(&mut self) -> Option<PeerId> {
        for (node, other) in &mut self.all {
            if let Some(loss) = &mut other.loss
                && loss.weight > 0
                && !std::mem::replace(&mut loss.is_told, true)
            {
                return Some(*node);
            }
        }
        None
    }

    /// When all nodes had noticed the loss of the last node with members, among those that are not back.
    pub(crate) fn partition(&self) -> Option<u64> {
        self.all.values().filter_map(PeerShare::missed).map(|loss| loss.noticed.saturating_add(NOTICE_US)).max()
    }
}
