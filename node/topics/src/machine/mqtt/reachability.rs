//! When peers were last in reach, and whether their clocks agree. From that an MQTT broker tells what a lost node may have got. A
//! node's *epoch* grows with each restart.

use std::time::Duration;

use banyan_gossip::PeerId;

use crate::{
    Message, Micros, SECOND,
    machine::{
        Topics,
        peers::{Client, MEETING_WAIT},
    },
    message::SKEW_US_MAX,
};

/// Time in which the messages that have waited in a socket are read.
const DELAY_LIFE: Micros = SECOND;
/// The streams that end within this time are taken to be behind the same partition.
const PARTITION_SPREAD: Micros = 10 * SECOND;

impl Topics {
    /// Whether `node` can be reached, and has not been started again since `epoch`.
    #[must_use]
    pub fn is_running(&self, node: PeerId, epoch: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_live() && peer.over < epoch)
    }

    /// The time since this node has last heard from `node`; `None` if it has not since its own start.
    #[must_use]
    pub fn silence(&self, node: PeerId) -> Option<Duration> {
        Some(self.elapsed(self.peers.get(&node)?.contact.heard?))
    }

    /// How long `node` has had no stream on which it could read this node's messages; zero if it has one, or never had.
    #[must_use]
    pub fn unserved_for(&self, node: PeerId) -> Duration {
        match self.peers.get(&node).and_then(|peer| peer.contact.unserved) {
            Some(at) if !self.served.contains_key(&node) => self.elapsed(at),
            _ => Duration::ZERO,
        }
    }

    /// The time since a peer has come back from a partition, behind which a broker is still absent; `None` if there is no such
    /// broker. A stall of this node counts as a partition.
    #[must_use]
    pub fn since_partial_healing(&self) -> Option<Duration> {
        let (_, at) = self.mqtt.left_behind.iter().filter(|(id, _)| self.is_absent(id)).max_by_key(|(_, at)| **at)?;
        Some(self.elapsed(*at))
    }

    /// The time since a peer has last answered on a new stream, or a broker was met late; `None` if none has.
    #[must_use]
    pub fn since_return(&self) -> Option<Duration> {
        Some(self.elapsed(self.mqtt.returned?))
    }

    /// Handles the first answer of the peer `id` on a new stream. `is_same_epoch` says whether its epoch was known before.
    pub(crate) fn on_peer_answered(&mut self, id: PeerId, is_same_epoch: bool) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let is_back = match peer.contact.heard {
            Some(_) => is_same_epoch,
            // This node may have started behind a partition.
            None => peer.advert.is_broker && self.now > MEETING_WAIT,
        };
        let was_absent = std::mem::take(&mut peer.contact.was_absent);
        let disconnected = peer.contact.disconnected;
        if is_back {
            self.mqtt.returned = Some(self.now);
            if was_absent {
                self.note_left_behind(disconnected);
            }
        }
    }

    /// Handles the end of a stream that this node has opened.
    pub(in crate::machine) fn on_peer_disconnected(&mut self, client: &Client) {
        if let Some(peer) = self.peers.get_mut(&client.stream.peer) {
            if client.epoch.is_some() {
                peer.contact.disconnected = self.now;
                peer.contact.heard = Some(client.heard);
            }
            if client.listing.has_listed {
                peer.contact.note_unlisted(self.now);
            }
        }
        self.wake_broker();
    }

    /// Handles the end of the stream that the peer `id` has opened.
    pub(crate) fn on_peer_unserved(&mut self, id: PeerId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.contact.unserved = Some(self.now);
        }
        self.schedule_marker_review();
    }

    /// Notes the brokers that are still behind a partition, from which a peer has come back. It has begun at the time
    /// `disconnected`.
    fn note_left_behind(&mut self, disconnected: Micros) {
        for id in self.absent_brokers() {
            let Some(peer) = self.peers.get(&id) else { continue };
            if (peer.contact.disconnected - disconnected).abs() < PARTITION_SPREAD && !peer.has_stopped() {
                self.mqtt.left_behind.insert(id, self.now);
            }
        }
    }

    /// Notes whether the stamp of `message` agrees with this node's clock. A delay in transit passes, but a clock stays wrong.
    pub(crate) fn compare_clocks(&mut self, message: &Message) {
        let Some(peer) = self.peers.get_mut(&message.id.writer) else { return };
        if peer.epoch != message.id.epoch {
            return;
        }
        let estimate = self.unix_us.saturating_sub((self.now - message.written).max(0).unsigned_abs());
        if estimate.abs_diff(message.stamp) <= SKEW_US_MAX {
            peer.contact.clock_agrees = true;
            peer.contact.disagrees_since = None;
        } else if message.is_will() || message.is_closing_record() {
            // These may have the stamp of an earlier connection.
        } else if self.now - *peer.contact.disagrees_since.get_or_insert(self.now) > DELAY_LIFE {
            peer.contact.clock_agrees = false;
        }
    }

    /// Whether the clock of `node` has agreed with this node's until just now. A stamp that seems early is then probably delayed.
    #[must_use]
    pub fn clock_agrees(&self, node: PeerId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.contact.clock_agrees)
    }
}
