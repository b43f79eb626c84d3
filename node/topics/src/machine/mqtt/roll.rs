//! The *roll call*, by which a keeper finds out whether a returning client may have had another session meanwhile.
//!
//! A client that cannot reach its session gets a new one from another keeper. Both sessions then get the same messages. If the
//! client returns before the keepers have met, nothing in its packets shows the detour. So before a session is resumed, every keeper
//! must *confirm* that it has sent all its records. If one does not, a message of the session is *doubtful* if both hold:
//!
//! - It was written after the client was last heard and after that keeper last confirmed, and before the client returned.
//! - A stream has begun or ended since it was written. Otherwise the message has never left this side of the partition.
//!
//! The doubt ends when that keeper confirms, since its records then show any other session.

use std::{ops::Range, time::Instant};

use banyan_gossip::PeerId;
use bytes::Bytes;

use super::keeper::END_MARK;
use crate::{
    Draft, Message, Micros, RECORDS, SECOND, TIME_MAX, Topic,
    advert::Levels,
    inbox::Doubt,
    machine::{
        Handle, Now, Topics,
        peers::{Client, Peer},
    },
    micros,
    wire::Frame,
};

/// A peer's message seems younger than it is, by its time in transit. This much is allowed for that.
const TRANSIT: Micros = SECOND;

/// The beginning of the topics by which keepers are remembered across a restart.
fn marks() -> String {
    format!("{RECORDS}keepers/")
}

impl Topics {
    /// Writes this keeper's mark unless it exists. The mark is a removal, so that of a retired node expires by itself.
    pub(crate) fn mark_keeper(&mut self, now: Now) {
        let topic = Topic::known(&format!("{}{}", marks(), self.me.writer));
        if self.mqtt.keeper.is_some() && self.values.get(&topic).is_none_or(|mark| mark.message.id.source() != self.me)
        {
            // Where the rules forbid records, there is no failover either.
            let _ = self.put(now, Draft { retain: true, qos: 0, ..Draft::new(topic, Bytes::new()) });
        }
    }

    /// The other nodes that have a keeper's mark; none unless this node is a keeper.
    pub(super) fn marked_keepers(&self) -> Vec<PeerId> {
        if self.mqtt.keeper.is_none() {
            return Vec::new();
        }
        let prefix = marks();
        self.values.below(&prefix, None).map(|mark| mark.message.id.writer).filter(|id| *id != self.me.writer).collect()
    }

    /// Asks all peers that this node reads from to confirm, and returns the time of the call. The keeper's listener is woken by each answer.
    #[doc(hidden)]
    pub fn call_roll(&mut self, now: Now) -> Instant {
        self.advance(now);
        self.mqtt.roll_called = Some(self.now);
        self.send_roll();
        now.at
    }

    /// Handles a message that is queued for a reliable subscription of `listener`.
    pub(crate) fn on_reliable_message(&mut self, listener: Handle, message: &Message) {
        // A message that the keepers have confirmed in time is not doubtful if one of them is lost later.
        if message.draft.qos == 2 && self.inbox.queues.get(&listener).is_some_and(|queue| queue.away) {
            self.mqtt.is_roll_due = true;
            self.schedule_tick();
        }
    }

    /// Asks for the end mark, which follows all last values that a peer has at that time. Each stream has one request at most.
    pub(crate) fn send_roll(&mut self) {
        let mut due = Vec::new();
        for (id, client) in
            self.clients.iter_mut().filter(|(id, _)| **id != self.me.writer && self.mqtt.keeper.is_some())
        {
            let Some(peer) = self.peers.get(id) else { continue };
            let keeps = client.keep == Levels::ALL;
            // A keeper's answer counts only after it has been asked for its values.
            let is_due = (keeps && !client.listing.has_listed)
                || ((keeps || !peer.advert.is_keeper) && peer.contact.confirmed < self.mqtt.roll_called);
            if is_due && client.listing.roll.is_none() {
                client.listing.roll = Some((self.now, keeps));
                due.push(*id);
            }
        }
        due.into_iter().for_each(|peer| self.request(peer, Self::end_mark()));
    }

    pub(crate) fn on_end_mark(&mut self, peer: PeerId) {
        let (Some(client), Some(known)) = (self.clients.get_mut(&peer), self.peers.get_mut(&peer)) else { return };
        let Some((asked, keeps)) = client.listing.roll.take() else { return };
        (known.contact.confirmed, client.listing.has_listed) = (Some(asked), client.listing.has_listed || keeps);
        known.contact.was_absent = false;
        self.request(peer, Frame::Unwant { id: END_MARK });
        self.send_roll();
        self.wake_keeper();
        self.review_keeper();
    }

    /// The other keepers that have not confirmed since `time`. After [`Config::log_age`](crate::Config::log_age) without a
    /// stream, a keeper counts as gone: the logs bridge no longer partition either. So does one that [has stopped](Peer::has_stopped).
    fn unconfirmed(&self, time: Micros) -> impl Iterator<Item = (PeerId, Option<&Peer>)> {
        let reachable = self.keepers().filter(|id| *id != self.me.writer && self.mqtt.keeper.is_some());
        let keepers = self.marked_keepers().into_iter().chain(reachable);
        keepers.map(|id| (id, self.peers.get(&id))).filter(move |(_, peer)| {
            let (confirmed, parted) = peer.map_or((None, 0), |peer| (peer.contact.confirmed, peer.contact.parted));
            confirmed < Some(time)
                && !peer.is_some_and(Peer::has_stopped)
                && (peer.is_some_and(Peer::is_live) || self.now - parted < micros(self.config.log_age))
        })
    }

    /// Whether a keeper that this node knows of is off, or cut off.
    #[doc(hidden)]
    #[must_use]
    pub fn misses_keeper(&self) -> bool {
        self.marked_keepers().iter().any(|id| !self.peers.get(id).is_some_and(Peer::is_live))
    }

    /// The keepers that may be running behind a cut, or have yet to send their records after one. One that stays off is
    /// among them until its mark expires.
    #[doc(hidden)]
    #[must_use]
    pub fn absent_keepers(&self) -> Vec<PeerId> {
        let mut keepers = self.marked_keepers();
        keepers.retain(|id| self.is_absent(id));
        keepers
    }

    pub(super) fn is_absent(&self, keeper: &PeerId) -> bool {
        match self.peers.get(keeper) {
            // A peer may open a stream before its row has come.
            Some(peer) if peer.is_live() && peer.advert.epoch > 0 => peer.selected && !self.has_values_of(*keeper),
            _ => true,
        }
    }

    /// Whether a keeper has stopped in good order, and is taken to be off. It may be running again behind a cut.
    #[doc(hidden)]
    #[must_use]
    pub fn has_stopped_keeper(&self) -> bool {
        self.marked_keepers().iter().any(|id| self.peers.get(id).is_some_and(Peer::has_stopped))
    }

    /// Whether a peer has come into reach, and has yet to send its last values. Its messages may arrive before its records.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_records(&self) -> bool {
        let mut clients = self.clients.iter().filter(|(id, _)| **id != self.me.writer);
        clients.any(|(_, client)| client.epoch.is_some() && client.keep == Levels::ALL && !client.listing.has_listed)
    }

    /// Until when this node has the records of all keepers; `None` if all have confirmed since `time`.
    fn confirmed_until(&self, time: Micros) -> Option<Micros> {
        self.unconfirmed(time).map(|(_, peer)| peer.and_then(|peer| peer.contact.confirmed).unwrap_or(-TIME_MAX)).min()
    }

    /// Whether a keeper is unconfirmed, and a peer that seems to be in reach has yet to answer the roll call made `at`.
    #[doc(hidden)]
    #[must_use]
    pub fn is_roll_pending(&self, at: Instant) -> bool {
        let time = self.time_of(at);
        let is_silent = |(id, client): (&PeerId, &Client)| {
            *id != self.me.writer
                && client.listing.roll.is_some()
                && self.peers.get(id).is_some_and(|peer| peer.contact.confirmed < Some(time))
        };
        let mut unconfirmed = self.unconfirmed(time).peekable();
        unconfirmed.peek().is_some()
            && (unconfirmed.any(|(id, peer)| peer.is_some_and(Peer::is_live) || self.served.contains_key(&id))
                || self.clients.iter().any(is_silent))
    }

    /// Whether a keeper that was in reach at the time `since` has yet to answer a roll call made `at` or later.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_keepers(&self, at: Instant, since: Instant) -> bool {
        let mut peers = self.unconfirmed(self.time_of(at)).filter_map(|(_, peer)| peer);
        peers.any(|peer| peer.is_live() || peer.contact.parted > self.time_of(since))
    }

    /// Notes when the client of `listener` was last `heard`, on a connection that began with the roll call made `at`.
    #[doc(hidden)]
    pub fn set_heard(&mut self, listener: Handle, at: Instant, heard: Instant) {
        // A later session gets no earlier message. But a keeper that has not confirmed may still have an older session.
        if self.confirmed_until(self.time_of(at)).is_none() {
            let time = self.time_of(heard);
            self.inbox.queues.entry(listener).and_modify(|queue| queue.doubt.sure = time);
        }
    }

    /// Handles the return of a client to `listener`, after the roll call made `at`. Returns whether all keepers have confirmed.
    #[doc(hidden)]
    pub fn resume_listener(&mut self, now: Now, listener: Handle, at: Instant) -> bool {
        self.advance(now);
        let Some(confirmed) = self.confirmed_until(self.time_of(at)) else { return true };
        let (returned, is_pending) = (self.now + TRANSIT, self.is_roll_pending(at));
        let Some(earlier) = self.inbox.queues.get(&listener).map(|queue| self.in_doubt(&queue.doubt)) else {
            return false;
        };
        let Some(doubt) = self.inbox.queues.get_mut(&listener).map(|queue| &mut queue.doubt) else { return false };
        let from = doubt.sure.max(confirmed);
        // Messages of an earlier absence may still arrive.
        let is_open = self.now - earlier.end < micros(self.config.log_age);
        doubt.written = if is_open { earlier.start.min(from) } else { from }..returned;
        if is_pending {
            // The silent peer's stream may have ended unnoticed.
            doubt.disturbed = self.now;
        }
        false
    }

    /// Whether the client of `listener` may have got `message` in another session.
    #[doc(hidden)]
    #[must_use]
    pub fn is_doubtful(&self, listener: Handle, message: &Message) -> bool {
        self.inbox.queues.get(&listener).is_some_and(|queue| {
            queue.doubt.written.contains(&message.born)
                && message.born <= queue.doubt.disturbed.max(self.mqtt.disturbed)
                && !self.in_doubt(&queue.doubt).is_empty()
        })
    }

    /// When the messages were written that are still in doubt. There are none once all keepers have confirmed.
    fn in_doubt(&self, doubt: &Doubt) -> Range<Micros> {
        if self.have_all_confirmed(doubt.written.end - TRANSIT) {
            Doubt::default().written
        } else {
            doubt.written.clone()
        }
    }

    /// Whether all keepers have confirmed since `time`, except those that had long been gone by then.
    fn have_all_confirmed(&self, time: Micros) -> bool {
        self.marked_keepers().iter().all(|id| match self.peers.get(id) {
            Some(peer) if peer.contact.confirmed >= Some(time) => true,
            Some(peer) => !peer.is_live() && time - peer.contact.parted >= micros(self.config.log_age),
            None => time >= micros(self.config.log_age),
        })
    }

    /// The doubt of a listener that is continued at the node `to`, with all that only this node knows.
    pub(super) fn doubt_for(&self, doubt: &Doubt, to: PeerId) -> Doubt {
        // A restart ends all streams.
        let ends_streams = to == self.me.writer && self.served.len() > 1;
        Doubt {
            sure: doubt.sure.max(self.confirmed_until(TIME_MAX).unwrap_or(self.now)),
            disturbed: if ends_streams { self.now } else { doubt.disturbed.max(self.mqtt.disturbed) },
            written: self.in_doubt(doubt),
        }
    }

    fn time_of(&self, at: Instant) -> Micros {
        micros(at.saturating_duration_since(self.started))
    }
}
