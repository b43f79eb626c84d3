//! *Unread markers*: how a reader learns that a writer has crashed with messages for it.
//!
//! A log is in memory, and a reader cannot tell a writer that was dead from one that went on behind a partition. So while an MQTT
//! broker is out of reach, the other brokers write a marker for each topic on which they publish with QoS 1 or 2, with the number
//! of one such message. A marker is a *record*, a retained message on every broker's disk, so it outlives a crash.
//!
//! If a subscription with QoS 1 or 2 reaches the end of that writer's epoch (process run) before the marked number, or skips
//! messages before it, it [has lost messages](Topics::has_lost_messages).

use std::collections::{BTreeMap, BTreeSet};

use banyan_gossip::PeerId;
use banyan_tree::Right;

use crate::{
    Draft, GapReason, Message, Micros, RECORDS, SECOND, Topic,
    advert::Levels,
    machine::{
        Handle, Now, Topics,
        follow::{LogPosition, State},
        listeners::Phase,
    },
    wire::Field,
};

/// Most topics that have a marker of their own in one epoch. One further marker has the first levels of all others.
const TOPICS_MAX: usize = 256;
/// A broker that is noticed to be out of reach may have been so for this long.
pub(super) const NOTICE_MAX: Micros = 10 * SECOND;

/// What a broker has noted in this epoch.
#[derive(Debug, Default)]
pub(super) struct Unread {
    /// The brokers that are out of reach, each with the time at which it was disconnected.
    absent: Vec<(PeerId, Micros)>,
    /// The index of each topic's marker.
    indexes: BTreeMap<Topic, usize>,
    /// The first levels of the topics beyond [`TOPICS_MAX`].
    other_levels: Levels,
    /// The markers that name a message which none of the `absent` can have read. They need no update.
    settled: BTreeSet<usize>,
}

/// The contents of a marker.
#[derive(Debug)]
struct Marker {
    number: u64,
    levels: Levels,
    /// `None` if the marker stands for all topics below `levels`.
    topic: Option<Topic>,
}

fn prefix() -> String {
    format!("{RECORDS}unread/")
}

/// Whether a marker is due if `message` may be unread. A will is published again by another node, or is only presumed.
fn needs_marker(message: &Message) -> bool {
    message.draft.qos > 0 && message.will.is_none() && !message.topic().is_record()
}

impl Unread {
    /// The index of the marker that covers `topic`.
    fn index_of(&mut self, topic: &Topic) -> usize {
        if let Some(index) = self.indexes.get(topic) {
            return *index;
        }
        let next = self.indexes.len();
        if next < TOPICS_MAX {
            self.indexes.insert(topic.clone(), next);
        } else if !self.other_levels.overlaps(Levels::of(topic)) {
            self.other_levels = self.other_levels.with(Levels::of(topic));
            self.settled.remove(&next);
        }
        next
    }
}

impl Marker {
    fn decode(mut input: &[u8]) -> Option<Self> {
        Some(Self {
            number: u64::take(&mut input, 0)?,
            levels: Levels::take(&mut input, 0)?,
            topic: Topic::take(&mut input, 0),
        })
    }
}

impl Topics {
    /// Notes a message that this node has just written, if a broker is out of reach.
    pub(crate) fn note_unread(&mut self, now: Now, message: &Message) {
        if self.mqtt.unread.absent.is_empty() || !needs_marker(message) {
            return;
        }
        let index = self.mqtt.unread.index_of(message.topic());
        if self.mqtt.unread.settled.insert(index) {
            self.write_marker(now, index, message);
        }
    }

    fn write_marker(&mut self, now: Now, index: usize, message: &Message) {
        let mut payload = Vec::new();
        message.id.number.put(&mut payload, 0);
        if index < TOPICS_MAX {
            Levels::of(message.topic()).put(&mut payload, 0);
            message.topic().put(&mut payload, 0);
        } else {
            self.mqtt.unread.other_levels.put(&mut payload, 0);
        }
        let topic = Topic::known(&format!("{}{}/{}/{index}", prefix(), self.me.writer, self.me.epoch));
        let expiry_s = Some(u32::try_from(self.config.removal_age.as_secs()).unwrap_or(u32::MAX));
        // Where records cannot be written there is no failover either, which is logged.
        let _ = self.put(now, Draft { expiry_s, ..Draft::record(topic, payload.into()) });
    }

    /// Updates which brokers are out of reach. If another one is, notes what was written while that went unnoticed.
    pub(crate) fn review_absent_brokers(&mut self, now: Now) {
        let mut absent = Vec::new();
        for id in self.marked_brokers() {
            match self.peers.get(&id) {
                Some(peer) if peer.is_live() && self.served.contains_key(&id) => {}
                Some(peer) => absent.push((id, peer.contact.disconnected)),
                None => absent.push((id, 0)),
            }
        }
        let is_news = absent.iter().any(|broker| !self.mqtt.unread.absent.contains(broker));
        self.mqtt.unread.absent = absent;
        if !is_news {
            return;
        }
        self.mqtt.unread.settled.clear();
        let mut newest = BTreeMap::new();
        for held in self.log.reliable_since(self.now - NOTICE_MAX) {
            let message = held.decode(self.me);
            if needs_marker(&message) {
                newest.entry(self.mqtt.unread.index_of(message.topic())).or_insert(message);
            }
        }
        for (index, message) in newest {
            self.write_marker(now, index, &message);
        }
    }

    /// Has the next tick compare the subscriptions with the markers.
    pub(super) fn schedule_marker_review(&mut self) {
        if self.mqtt.broker.is_some() {
            self.mqtt.are_markers_due = true;
            self.schedule_tick();
        }
    }

    /// Handles a gap in a reliable subscription of `listener`. Unless the messages have expired, only a marker shows a loss.
    pub(crate) fn on_reliable_gap(&mut self, listener: Handle, reason: GapReason) {
        if reason == GapReason::Expired {
            self.mark_lost(listener);
        } else {
            self.inbox
                .queues
                .entry(listener)
                .and_modify(|queue| queue.may_have_lost |= reason == GapReason::WriterLost);
            self.schedule_marker_review();
        }
    }

    /// Handles a record that another node has changed.
    pub(super) fn on_record_changed(&mut self, record: &Message) {
        if record.topic().as_str().starts_with(&prefix()) && !self.is_current(record.id.source()) {
            self.schedule_marker_review();
        }
    }

    /// Flags the subscriptions that have lost a marked message.
    pub(super) fn review_markers(&mut self) {
        let prefix = prefix();
        let of_lost_writers = self.values_below(&prefix).filter(|record| !self.is_current(record.id.source()));
        for record in of_lost_writers.cloned().collect::<Vec<_>>() {
            if !record.is_void(self.now)
                && let Some(marker) = Marker::decode(record.payload())
            {
                for id in self.readers_of(&marker) {
                    self.compare_with_marker(id, &record, marker.number);
                }
            }
        }
    }

    /// The subscriptions that may want the message of `marker`.
    fn readers_of(&self, marker: &Marker) -> Vec<u64> {
        let Some(topic) = &marker.topic else {
            let readers = self.interests.iter().filter(|(_, interest)| interest.levels.overlaps(marker.levels));
            return readers.map(|(id, _)| *id).collect();
        };
        if !self.allows(Right::Subscribe, topic, &self.me.writer) {
            return Vec::new();
        }
        let mut readers = self.trie.covering(topic.as_str());
        readers.retain(|id| {
            let queue = self.interests.get(id).and_then(|interest| self.inbox.queues.get(&interest.listener));
            queue.is_some_and(|queue| queue.is_in_scope(topic))
        });
        readers
    }

    /// Flags the subscription `id` if it will never get the message `number` that `record` marks.
    fn compare_with_marker(&mut self, id: u64, record: &Message, number: u64) {
        let Some(interest) = self.interests.get_mut(&id) else { return };
        if !interest.options.reliable || interest.phase == Phase::Retired || record.written < interest.since {
            return;
        }
        let source = record.id.source();
        if !interest.positions.contains_key(&source) {
            if interest.may_have_forgotten(source) {
                return;
            }
            // The subscription has missed that whole epoch. It looks for copies, unless they would be out of order.
            let state = if interest.has_passed(source) { State::Closed } else { State::Idle };
            interest.positions.insert(source, LogPosition::in_state(state));
            self.due.interests.insert(id);
        }
        let Some(position) = interest.positions.get_mut(&source) else { return };
        if !position.is_loss_marked && position.has_lost(number) {
            position.is_loss_marked = true;
            let listener = interest.listener;
            self.mark_lost(listener);
        }
    }
}
