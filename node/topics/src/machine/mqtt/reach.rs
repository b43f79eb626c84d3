//! When peers were last in reach, and whether their clocks agree. From that a server tells what a lost node may have got.

use std::time::Duration;

use banyan_gossip::PeerId;

use crate::{Message, Micros, SECOND, machine::Topics, message::SKEW_US_MAX};

/// Time in which the messages that have waited in a socket are read.
const DELAY_LIFE: Micros = SECOND;
/// The streams that end within this time are taken to be behind the same cut.
const CUT_SPREAD: Micros = 10 * SECOND;

impl Topics {
    /// Whether `node` can be reached, and has not been started again since `epoch`.
    #[must_use]
    pub fn is_running(&self, node: PeerId, epoch: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_live() && peer.over < epoch)
    }

    /// The time since this node has last heard from `node`; `None` if it has not since its own start.
    #[doc(hidden)]
    #[must_use]
    pub fn silence(&self, node: PeerId) -> Option<Duration> {
        let heard = self.peers.get(&node)?.heard?;
        Some(Duration::from_micros((self.now - heard).unsigned_abs()))
    }

    /// How long `node` has had no stream on which it could read this node's messages; zero if it has one, or never had.
    #[doc(hidden)]
    #[must_use]
    pub fn unserved_for(&self, node: PeerId) -> Duration {
        match self.peers.get(&node).and_then(|peer| peer.unserved) {
            Some(at) if !self.served.contains_key(&node) => Duration::from_micros((self.now - at).unsigned_abs()),
            _ => Duration::ZERO,
        }
    }

    /// The time since a peer has come back from a cut, behind which a keeper is still absent; `None` if there is no such keeper.
    /// A stall of this node counts as a cut.
    #[doc(hidden)]
    #[must_use]
    pub fn since_revival(&self) -> Option<Duration> {
        let (_, at) = self.left_behind.iter().filter(|(id, _)| self.is_absent(id)).max_by_key(|(_, at)| **at)?;
        Some(Duration::from_micros((self.now - at).unsigned_abs()))
    }

    /// The time since a peer has last answered on a new stream, or a keeper was met late; `None` if none has.
    #[doc(hidden)]
    #[must_use]
    pub fn since_return(&self) -> Option<Duration> {
        Some(Duration::from_micros((self.now - self.returned?).unsigned_abs()))
    }

    /// Notes the keepers that are still behind a cut, from which a peer has come back. The cut has begun at the time `parted`.
    pub(crate) fn note_left_behind(&mut self, parted: Micros) {
        for id in self.absent_keepers() {
            if self.peers.get(&id).is_some_and(|peer| (peer.parted - parted).abs() < CUT_SPREAD && !peer.has_stopped())
            {
                self.left_behind.insert(id, self.now);
            }
        }
    }

    /// Notes whether the stamp of `message` agrees with this node's clock. A delay in transit passes, but a clock stays wrong.
    pub(crate) fn compare_clocks(&mut self, message: &Message) {
        let Some(peer) = self.peers.get_mut(&message.id.writer) else { return };
        if peer.epoch != message.id.epoch {
            return;
        }
        let estimate = self.unix_us.saturating_sub((self.now - message.born).max(0).unsigned_abs());
        if estimate.abs_diff(message.stamp) <= SKEW_US_MAX {
            peer.clock_agrees = true;
            peer.disagrees_since = None;
        } else if message.is_will() || message.is_closing_record() {
            // These may have the stamp of an earlier connection.
        } else if self.now - *peer.disagrees_since.get_or_insert(self.now) > DELAY_LIFE {
            peer.clock_agrees = false;
        }
    }

    /// Whether the clock of `node` has agreed with this node's until just now. A stamp that seems early is then probably delayed.
    #[doc(hidden)]
    #[must_use]
    pub fn clock_agrees(&self, node: PeerId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.clock_agrees)
    }
}
