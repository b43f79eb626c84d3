//! A *broker* is a node that serves MQTT. It stores every retained message of the mesh, so that it can stand in for any other
//! node. At its start it waits until it has *caught up* with the retained values of its peers.
//!
//! Brokers also share *records*: retained values below [`RECORDS`], in which MQTT servers tell each other where their clients
//! are. This module only carries records and reports their changes. `banyan-mqtt` says what they mean.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use banyan_gossip::PeerId;
use banyan_tree::Right;
use bytes::Bytes;

use crate::{
    Draft, Filter, LARGE_PAYLOAD_BYTES_MAX, Message, MessageId, Micros, RECORDS, SECOND, SESSION_REPLICAS_BYTES_MAX,
    Topic, TopicError,
    advert::{Advert, Levels},
    machine::{Handle, Now, Subscription, Topics, peers::Peer},
    wire::Frame,
};

/// Longest wait for the values of peers that keep sending: at the start, and on a later stream.
const LISTING_WAIT_MAX: [Micros; 2] = [30 * SECOND, 2 * SECOND];
/// The least step between the stamps of the replicas that a session's holder writes. Those of other nodes rank in between,
/// whatever the clocks say.
const REPLICA_STEP: u64 = 1 << 16;
/// The id of a subscription that matches nothing. Its [`Frame::Listed`] marks the end of the values asked for by [`Frame::Keep`].
pub(crate) const END_MARK: u64 = 0;

#[derive(Debug, Default)]
pub(super) struct Broker {
    /// The listener to all records.
    listener: Handle,
    since: Micros,
    expects_peers: bool,
    is_starting: bool,
    pub(super) is_caught_up: bool,
    /// The records that other nodes have changed.
    changed: BTreeSet<Topic>,
    /// The records of the clients that are connected to this node.
    pub(super) present: BTreeSet<Topic>,
    /// The open records of this node whose connections another node has taken for dead.
    pub(super) contradicted: BTreeSet<Topic>,
    /// The retained wills that are not believed, and not retracted yet, by their topics.
    pub(super) deferred_wills: BTreeMap<Topic, Arc<Message>>,
    /// The retained wills of this node's clients that an earlier write has [outranked](super::outranked), by their topics.
    pub(super) outranked: BTreeMap<Topic, Arc<Message>>,
}

impl Topics {
    /// Makes this node a broker. `expects_peers` says whether it has had peers before.
    ///
    /// Returns a listener that gets every record as it is written. The listener is also woken when [`Topics::is_caught_up`],
    /// [`Topics::membership`] or [`Topics::poll_changed`] have news. Returns `None` if the node is a broker already.
    pub fn become_broker(&mut self, now: Now, expects_peers: bool) -> Option<Handle> {
        if self.mqtt.broker.is_some() {
            return None;
        }
        self.advance(now);
        let listener = self.add_listener();
        self.inbox.queues.entry(listener).or_default().keeps_gaps = true;
        let expects_peers =
            expects_peers || self.values.below("", None).any(|entry| entry.message.id.writer != self.me.writer);
        self.mqtt.broker =
            Some(Broker { listener, since: self.now, expects_peers, is_starting: true, ..Broker::default() });
        self.values.keep_all(&self.config);
        self.config.filters += 1;
        let filter = Filter::new(&format!("{RECORDS}#")).expect("it is a filter");
        let records = Subscription { filters: vec![filter], ..Subscription::default() };
        // Beyond the limit of writers the records come only as retained values, which is a little later.
        let _ = self.subscribe(now, listener, records);
        // The values of other writers are served only as orphans, so they are no reason to ask this node, or to miss it.
        let own = self.values.below("", None).filter(|entry| entry.message.id.writer == self.me.writer);
        let keeps = own.fold(self.damaged_levels(), |levels, entry| levels.with(Levels::of(entry.message.topic())));
        self.advertise(Advert { keeps, is_broker: true, ..self.advert });
        self.mark_broker(now);
        self.review_absent_brokers(now);
        self.settle();
        self.review_broker();
        Some(listener)
    }

    /// The request that marks the end of a peer's values.
    pub(super) fn end_mark() -> Frame {
        let filters = vec![Filter::new(RECORDS).expect("it is a filter")];
        Frame::Want { id: END_MARK, filters, values: false, absences: false }
    }

    /// Whether this node has the retained values of all peers that it can reach. Always `true` unless it is a broker.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.mqtt.broker.as_ref().is_none_or(|broker| broker.is_caught_up)
    }

    pub(crate) fn review_broker(&mut self) {
        let Some(broker) = &self.mqtt.broker else { return };
        let awaits_rows = self.now < self.rows_due(broker.since);
        let is_listing = |(id, peer): (&PeerId, &Peer)| {
            let client = self.clients.get(id);
            let since = if broker.is_starting {
                Some(broker.since.max(self.first_met.unwrap_or(0)))
            } else {
                // A peer that does not answer at all may be dead, and its clients are about to come here.
                client.filter(|client| client.epoch.is_some()).map(|client| client.opened)
            };
            let limit = LISTING_WAIT_MAX[usize::from(!broker.is_starting)];
            (*id != self.me.writer && peer.selected && peer.advert.keeps.with(peer.advert.holds) != Levels::NONE)
                && !client.is_some_and(|client| client.listing.has_listed)
                && since.is_some_and(|since| self.now - since < limit && !self.is_silent(id, since))
        };
        let waits = (broker.is_starting && broker.expects_peers && awaits_rows) || self.peers.iter().any(is_listing);
        let Some(broker) = &mut self.mqtt.broker else { return };
        broker.is_starting &= waits;
        if std::mem::replace(&mut broker.is_caught_up, !waits) == waits {
            self.woken.insert(broker.listener);
        }
        if waits {
            self.schedule_tick();
        }
    }

    /// Does what has waited for the tick: the comparison with the unread markers.
    pub(crate) fn tick_broker(&mut self) {
        if self.mqtt.are_markers_due && self.awaits_session_replicas() {
            self.schedule_tick();
        } else if std::mem::take(&mut self.mqtt.are_markers_due) {
            self.review_markers();
        }
    }

    /// Whether a broker is back whose replicas of sessions have yet to come. They may have what no log has any more.
    pub(crate) fn awaits_session_replicas(&self) -> bool {
        self.mqtt.broker.is_some() && self.is_reopening()
    }

    /// A number that changes whenever a peer appears, disappears or restarts.
    #[must_use]
    pub const fn membership(&self) -> u64 {
        self.mqtt.membership
    }

    pub(crate) fn on_membership_changed(&mut self) {
        self.mqtt.membership += 1;
        self.schedule_marker_review();
        self.wake_broker();
    }

    pub(super) fn wake_broker(&mut self) {
        self.woken.extend(self.mqtt.broker.as_ref().map(|broker| broker.listener));
    }

    /// Whether `node` has sent all its retained values on the present stream.
    #[must_use]
    pub fn has_values_of(&self, node: PeerId) -> bool {
        self.clients.get(&node).is_some_and(|client| client.listing.has_listed)
    }

    /// Whether the stream to a broker in reach is being opened, so that its latest records are unknown.
    #[must_use]
    pub fn is_reopening(&self) -> bool {
        self.brokers().any(|id| {
            let peer = &self.peers[&id];
            let is_awaited = peer.selected && self.now - peer.contact.unlisted_since < LISTING_WAIT_MAX[1];
            id != self.me.writer && is_awaited && !self.has_values_of(id)
        })
    }

    /// The brokers that can be reached, in the order of their ids. This node is among them if it is one.
    pub fn brokers(&self) -> impl Iterator<Item = PeerId> {
        self.peers.iter().filter(|(_, peer)| peer.is_broker()).map(|(id, _)| *id)
    }

    /// Whether `node` is among the [`Topics::brokers`].
    #[must_use]
    pub fn has_broker(&self, node: PeerId) -> bool {
        self.peers.get(&node).is_some_and(Peer::is_broker)
    }

    /// Whether the rules allow `node` to write `topic`.
    #[must_use]
    pub fn may_write(&self, node: PeerId, topic: &Topic) -> bool {
        self.allows(Right::Publish, topic, &node)
    }

    /// Writes the replica of a session: the snapshot from which it resumes after a crash. It is a retained value but is not
    /// logged, since it would push messages out of the log. Unless it `is_authoritative`, it ranks just above the replica that it
    /// replaces, and so loses to any that this node has not seen.
    ///
    /// # Errors
    /// [`TopicError`]: nothing was written.
    pub fn put_replica(
        &mut self,
        now: Now,
        topic: Topic,
        payload: Bytes,
        is_authoritative: bool,
    ) -> Result<(), TopicError> {
        self.advance(now);
        self.check(Right::Publish, "write", &topic)?;
        if payload.len() > LARGE_PAYLOAD_BYTES_MAX {
            return Err(TopicError::TooLarge);
        }
        let last = self.value(&topic).map_or(0, |replica| replica.stamp);
        let stamp =
            if is_authoritative { last.saturating_add(REPLICA_STEP).max(now.unix_us) } else { last.saturating_add(1) };
        // No log has the epoch (process run) 0, so no stream waits for one to deliver the value.
        let id = MessageId { writer: self.me.writer, epoch: 0, number: 0 };
        let draft = Draft::record(topic, payload);
        self.store_own(&Arc::new(Message { id, draft, stamp, written: self.now, lag: 0, will: None }))
    }

    /// The bytes that long queues may still add to the replicas of sessions. A quarter of the limit is left to the short ones.
    #[must_use]
    pub const fn room_for_long_replicas(&self) -> usize {
        (SESSION_REPLICAS_BYTES_MAX / 4 * 3).saturating_sub(self.values.session_replicas.bytes)
    }

    /// The next record that another node has changed.
    pub fn poll_changed(&mut self) -> Option<Topic> {
        self.mqtt.broker.as_mut()?.changed.pop_first()
    }

    /// Sets whether the client of `record` is connected to this node. If so, wills from other nodes are not delivered for it.
    pub fn set_present(&mut self, record: &Topic, is_present: bool) {
        match &mut self.mqtt.broker {
            Some(broker) if is_present => drop(broker.present.insert(record.clone())),
            Some(broker) => drop(broker.present.remove(record)),
            None => {}
        }
    }

    /// Handles a message that has become the retained value of its topic, in place of `old`.
    pub(crate) fn on_value_kept(&mut self, message: &Message, old: Option<&Arc<Message>>) {
        if let Some(broker) = &mut self.mqtt.broker
            && message.id.source() != self.me
            && message.topic().is_record()
        {
            broker.changed.insert(message.topic().clone());
            self.woken.insert(broker.listener);
            self.on_record_changed(message);
        }
        if let Some(old) = old {
            self.note_outranked(old, message);
        }
    }
}
