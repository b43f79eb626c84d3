//! The nodes that have recently failed admission, because they have another mesh name or no key in common with this host.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

/// Maximum number of nodes remembered, at about 100 bytes each.
const PEERS_MAX: usize = 256;
/// A refusal is forgotten after this time. A node that keeps trying does so at least every 30 s.
const LIFETIME: Duration = Duration::from_secs(90);

/// A node that has failed admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RefusedPeer {
    /// Its id.
    pub peer: PeerId,
    /// The time of the last refusal.
    pub refused: Instant,
    /// Whether this host has dialled the node.
    pub was_dialled: bool,
    /// Whether multicast DNS has found the node. Nodes dial all such neighbours, also those of other meshes.
    pub is_neighbour: bool,
}

/// The recent refusals, by node.
#[derive(Debug, Default)]
pub(super) struct RefusedPeers(BTreeMap<PeerId, RefusedPeer>);

impl RefusedPeers {
    /// Records that admission has failed on a connection with `peer`.
    pub(super) fn refused(&mut self, now: Instant, peer: PeerId, was_dialled: bool) {
        self.forget_old(now);
        if let Some(known) = self.0.get_mut(&peer) {
            known.refused = now;
            known.was_dialled |= was_dialled;
        } else if self.0.len() < PEERS_MAX {
            self.0.insert(peer, RefusedPeer { peer, refused: now, was_dialled, is_neighbour: false });
        }
    }

    /// Records that `peer` was admitted.
    pub(super) fn admitted(&mut self, peer: &PeerId) {
        self.0.remove(peer);
    }

    /// Marks the nodes that multicast DNS has found.
    pub(super) fn note_neighbours(&mut self, is_neighbour: impl Fn(&PeerId) -> bool) {
        for known in self.0.values_mut() {
            known.is_neighbour |= is_neighbour(&known.peer);
        }
    }

    /// The nodes that were refused recently.
    pub(super) fn recent(&mut self, now: Instant) -> Vec<RefusedPeer> {
        self.forget_old(now);
        self.0.values().copied().collect()
    }

    fn forget_old(&mut self, now: Instant) {
        self.0.retain(|_, known| now < known.refused + LIFETIME);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: usize) -> PeerId {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&(number as u64).to_be_bytes());
        PeerId::from_key_bytes(key)
    }

    #[test]
    fn a_refusal_lasts_until_the_node_is_admitted_or_stops_trying() {
        let (start, mut refused_peers) = (Instant::now(), RefusedPeers::default());
        for number in 0..3 {
            refused_peers.refused(start, peer(number), true);
        }
        refused_peers.admitted(&peer(0));
        assert_eq!(refused_peers.recent(start).len(), 2);
        let refused = start + LIFETIME / 2;
        refused_peers.refused(refused, peer(1), false);
        let trying = RefusedPeer { peer: peer(1), refused, was_dialled: true, is_neighbour: false };
        assert_eq!(refused_peers.recent(start + LIFETIME), [trying]);
    }

    #[test]
    fn remembered_refusals_are_bounded() {
        let (now, mut refused_peers) = (Instant::now(), RefusedPeers::default());
        for number in 0..=PEERS_MAX {
            refused_peers.refused(now, peer(number), false);
        }
        assert_eq!(refused_peers.recent(now).len(), PEERS_MAX);
    }
}
