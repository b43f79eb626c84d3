//! Detects live peers that cannot be reached from here. They announce themselves by multicast or have links to other nodes, yet
//! every dial fails. The cause lies between the two machines: a firewall, or client isolation in a wireless network.
//!
//! Dials also fail while a peer is down or a partition lasts. So a peer is reported only if a dial has failed *after* the
//! peer was shown to be alive.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

/// Maximum number of peers tracked.
const PEERS_MAX: usize = 256;
/// Minimum number of failed dials for a report, since a single dial may have been made too early.
const FAILED_DIALS_MIN: u32 = 2;
/// Time after which a failed dial is considered stale.
const FAILURE_LIFETIME: Duration = Duration::from_secs(120);
/// Time for which a dead peer may still be listed as alive.
const DEATH_DETECTION: Duration = Duration::from_secs(30);

/// The failed dials, by peer.
#[derive(Debug, Default)]
pub(super) struct Unreached(BTreeMap<PeerId, FailedDials>);

/// A series of failed dials to one peer.
#[derive(Debug, Clone)]
pub(super) struct FailedDials {
    /// The addresses that were dialled.
    pub(super) addresses: Vec<String>,
    /// The error of the last dial.
    pub(super) reason: String,
    /// The time of the first failure.
    pub(super) since: Instant,
    dials: u32,
    last: Instant,
    /// When the peer's last multicast announcement arrived.
    heard: Option<Instant>,
    /// Whether the peer was heard between the first failure and the last.
    was_heard_between: bool,
}

impl Unreached {
    /// Records a dial to `peer` that got no response at any of `addresses`.
    pub(super) fn failed(&mut self, now: Instant, peer: PeerId, addresses: Vec<String>, reason: String) {
        if self.0.len() >= PEERS_MAX && !self.0.contains_key(&peer) {
            self.0.retain(|_, failing| now.saturating_duration_since(failing.last) < FAILURE_LIFETIME);
            if self.0.len() >= PEERS_MAX {
                return;
            }
        }
        let new = || FailedDials {
            addresses: Vec::new(),
            reason: String::new(),
            since: now,
            dials: 0,
            last: now,
            heard: None,
            was_heard_between: false,
        };
        let failing = self.0.entry(peer).or_insert_with(new);
        if now.saturating_duration_since(failing.last) >= FAILURE_LIFETIME {
            *failing = new();
        }
        let was_heard_between = failing.heard.is_some_and(|at| at > failing.since);
        *failing =
            FailedDials { addresses, reason, dials: failing.dials + 1, last: now, was_heard_between, ..*failing };
    }

    /// Records that `peer` was heard by multicast.
    pub(super) fn heard(&mut self, peer: &PeerId, at: Instant) {
        if let Some(failing) = self.0.get_mut(peer) {
            failing.heard = Some(at);
        }
    }

    /// Forgets the failed dials to `peer`. Called when a link is up, when a dial got any response, and when the peer is
    /// back in the mesh.
    pub(super) fn forget(&mut self, peer: &PeerId) {
        self.0.remove(peer);
    }

    /// The failed dials to `peer`, if any.
    pub(super) fn get(&self, peer: &PeerId) -> Option<&FailedDials> {
        self.0.get(peer)
    }

    /// The peers that are alive despite the failed dials. `is_live` tells whether gossip considers a peer alive.
    pub(super) fn peers(
        &self,
        now: Instant,
        is_live: impl Fn(&PeerId) -> bool,
    ) -> impl Iterator<Item = (PeerId, &FailedDials)> {
        self.0
            .iter()
            .filter(move |(peer, failing)| failing.is_alive_but_unreachable(now, is_live(peer)))
            .map(|(peer, at)| (*peer, at))
    }
}

impl FailedDials {
    fn is_alive_but_unreachable(&self, now: Instant, is_live: bool) -> bool {
        let known = is_live && self.last.saturating_duration_since(self.since) >= DEATH_DETECTION;
        self.dials >= FAILED_DIALS_MIN
            && now.saturating_duration_since(self.last) < FAILURE_LIFETIME
            && (self.was_heard_between || known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PeerId = PeerId::from_key_bytes([1; 32]);

    fn fail(unreached: &mut Unreached, now: Instant, peer: PeerId) {
        unreached.failed(now, peer, vec!["/ip4/10.0.0.2/tcp/1".to_owned()], "timed out".to_owned());
    }

    #[test]
    fn a_peer_that_is_heard_after_dials_failed_is_there_but_not_one_that_has_died() {
        let (start, mut unreached) = (Instant::now(), Unreached::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        unreached.heard(&PEER, start);
        fail(&mut unreached, at(1), PEER);
        fail(&mut unreached, at(3), PEER);
        assert_eq!(unreached.peers(at(4), |_| true).count(), 0, "nothing came since");
        unreached.heard(&PEER, at(4));
        assert_eq!(unreached.peers(at(4), |_| true).count(), 0, "it may just have been started again");
        fail(&mut unreached, at(5), PEER);
        assert_eq!(unreached.peers(at(6), |_| false).count(), 1);
        assert_eq!(unreached.peers(at(5) + FAILURE_LIFETIME, |_| false).count(), 0);
        unreached.forget(&PEER);
        assert_eq!(unreached.peers(at(6), |_| true).count(), 0);
    }

    #[test]
    fn a_member_that_others_see_for_long_is_there() {
        let (start, mut unreached) = (Instant::now(), Unreached::default());
        fail(&mut unreached, start, PEER);
        fail(&mut unreached, start + DEATH_DETECTION / 2, PEER);
        assert_eq!(unreached.peers(start + DEATH_DETECTION / 2, |_| true).count(), 0);
        assert_eq!(unreached.peers(start + DEATH_DETECTION, |_| true).count(), 0, "the outage may have been short");
        fail(&mut unreached, start + DEATH_DETECTION, PEER);
        assert_eq!(unreached.peers(start + DEATH_DETECTION, |_| true).count(), 1);
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let (now, mut unreached) = (Instant::now(), Unreached::default());
        (0..=PEERS_MAX).for_each(|nth| {
            let mut key = [0; 32];
            key[..8].copy_from_slice(&nth.to_be_bytes());
            fail(&mut unreached, now, PeerId::from_key_bytes(key));
        });
        assert_eq!(unreached.0.len(), PEERS_MAX);
        fail(&mut unreached, now + FAILURE_LIFETIME, PEER);
        assert_eq!(unreached.0.len(), 1);
    }
}
