//! A read barrier, by which an MQTT broker makes sure that it has the *records* of all other brokers: the retained messages that
//! say where their clients are.
//!
//! A client that cannot reach its session resumes it at another broker, and nothing in its packets shows that when it returns. So
//! before a session is resumed, each reachable broker *confirms* that it has sent all its records.

use std::time::Instant;

use banyan_gossip::PeerId;
use bytes::Bytes;

use super::broker::END_MARK;
use crate::{
    Draft, Micros, RECORDS, Topic,
    advert::Levels,
    machine::{
        Now, Topics,
        peers::{Client, Peer},
    },
    micros,
    wire::Frame,
};

/// The beginning of the topics by which brokers are remembered across a restart.
fn marks() -> String {
    format!("{RECORDS}keepers/")
}

impl Topics {
    /// Writes this broker's mark unless it exists. The mark is a tombstone (an empty retained message), so that of a retired node
    /// expires by itself.
    pub(crate) fn mark_broker(&mut self, now: Now) {
        let topic = Topic::known(&format!("{}{}", marks(), self.me.writer));
        if self.mqtt.broker.is_some() && self.values.get(&topic).is_none_or(|mark| mark.message.id.source() != self.me)
        {
            // Where the rules forbid records, there is no failover either.
            let _ = self.put(now, Draft::record(topic, Bytes::new()));
        }
    }

    /// The other nodes that have a broker's mark; none unless this node is a broker.
    pub(super) fn marked_brokers(&self) -> Vec<PeerId> {
        if self.mqtt.broker.is_none() {
            return Vec::new();
        }
        let prefix = marks();
        self.values.below(&prefix, None).map(|mark| mark.message.id.writer).filter(|id| *id != self.me.writer).collect()
    }

    /// Asks all peers that this node reads from to confirm, and returns the time. Each answer wakes the broker's listener.
    pub fn start_barrier(&mut self, now: Now) -> Instant {
        self.advance(now);
        self.mqtt.barrier_started = Some(self.now);
        self.send_barrier();
        now.at
    }

    /// Asks for the end mark, which follows all retained values that a peer has at that time. A stream has one request at most.
    pub(crate) fn send_barrier(&mut self) {
        let mut due = Vec::new();
        for (id, client) in
            self.clients.iter_mut().filter(|(id, _)| **id != self.me.writer && self.mqtt.broker.is_some())
        {
            let Some(peer) = self.peers.get(id) else { continue };
            let keeps = client.keep == Levels::ALL;
            // A broker's answer counts only after it has been asked for its values.
            let is_due = (keeps && !client.listing.has_listed)
                || ((keeps || !peer.advert.is_broker) && peer.contact.confirmed < self.mqtt.barrier_started);
            if is_due && client.listing.barrier.is_none() {
                client.listing.barrier = Some((self.now, keeps));
                due.push(*id);
            }
        }
        due.into_iter().for_each(|peer| self.request(peer, Self::end_mark()));
    }

    pub(crate) fn on_end_mark(&mut self, peer: PeerId) {
        let (Some(client), Some(known)) = (self.clients.get_mut(&peer), self.peers.get_mut(&peer)) else { return };
        let Some((asked, keeps)) = client.listing.barrier.take() else { return };
        (known.contact.confirmed, client.listing.has_listed) = (Some(asked), client.listing.has_listed || keeps);
        known.contact.was_absent = false;
        self.request(peer, Frame::Unwant { id: END_MARK });
        self.send_barrier();
        self.wake_broker();
        self.review_broker();
    }

    /// The other brokers that have not confirmed since `time`. After [`Config::log_age`](crate::Config::log_age) without a
    /// stream, a broker counts as gone: the logs bridge no longer partition either. So does one that [has
    /// stopped](Peer::has_stopped).
    fn unconfirmed(&self, time: Micros) -> impl Iterator<Item = (PeerId, Option<&Peer>)> {
        let reachable = self.brokers().filter(|id| *id != self.me.writer && self.mqtt.broker.is_some());
        let brokers = self.marked_brokers().into_iter().chain(reachable);
        brokers.map(|id| (id, self.peers.get(&id))).filter(move |(_, peer)| {
            let (confirmed, disconnected) =
                peer.map_or((None, 0), |peer| (peer.contact.confirmed, peer.contact.disconnected));
            confirmed < Some(time)
                && !peer.is_some_and(Peer::has_stopped)
                && (peer.is_some_and(Peer::is_live) || self.now - disconnected < micros(self.config.log_age))
        })
    }

    /// Whether a broker that this node knows of is off, or cut off.
    #[must_use]
    pub fn misses_broker(&self) -> bool {
        self.marked_brokers().iter().any(|id| !self.peers.get(id).is_some_and(Peer::is_live))
    }

    /// The brokers that may be running behind a partition, or have yet to send their records after one. One that stays off is
    /// among them until its mark expires.
    #[must_use]
    pub fn absent_brokers(&self) -> Vec<PeerId> {
        let mut brokers = self.marked_brokers();
        brokers.retain(|id| self.is_absent(id));
        brokers
    }

    pub(super) fn is_absent(&self, broker: &PeerId) -> bool {
        match self.peers.get(broker) {
            // A peer may open a stream before it is in the peer table.
            Some(peer) if peer.is_live() && peer.advert.epoch > 0 => peer.selected && !self.has_values_of(*broker),
            _ => true,
        }
    }

    /// Whether every broker that this node knows of has answered a barrier made `at` or later.
    #[must_use]
    pub fn have_all_confirmed(&self, at: Instant) -> bool {
        let has_confirmed = |peer: &Peer| peer.contact.confirmed >= Some(self.time_of(at));
        self.marked_brokers().iter().all(|id| self.peers.get(id).is_some_and(has_confirmed))
    }

    /// Whether a broker is unconfirmed, and a peer that seems to be in reach has yet to answer the barrier made `at`.
    #[must_use]
    pub fn is_barrier_pending(&self, at: Instant) -> bool {
        let time = self.time_of(at);
        let is_silent = |(id, client): (&PeerId, &Client)| {
            *id != self.me.writer
                && client.listing.barrier.is_some()
                && self.peers.get(id).is_some_and(|peer| peer.contact.confirmed < Some(time))
        };
        let mut unconfirmed = self.unconfirmed(time).peekable();
        unconfirmed.peek().is_some()
            && (unconfirmed.any(|(id, peer)| peer.is_some_and(Peer::is_live) || self.served.contains_key(&id))
                || self.clients.iter().any(is_silent))
    }

    /// Whether a broker that was in reach at the time `since` has yet to answer a barrier made `at` or later.
    #[must_use]
    pub fn awaits_brokers(&self, at: Instant, since: Instant) -> bool {
        let mut peers = self.unconfirmed(self.time_of(at)).filter_map(|(_, peer)| peer);
        peers.any(|peer| peer.is_live() || peer.contact.disconnected > self.time_of(since))
    }

    fn time_of(&self, at: Instant) -> Micros {
        micros(at.saturating_duration_since(self.started))
    }
}
