//! Detects address reuse: another node (the *successor*) has answered in place of the peer that was dialled.
//!
//! A node that this mesh has never seen may belong to another mesh of the same name, and is not joined. It may also be
//! the new identity of a bootstrap node. So its address is no longer that of a member for [`crate::seeds`], which
//! joins whatever answers at a bootstrap address.

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::PeerId;
use banyan_system::logging;
use banyan_transport::host::Multiaddr;

use super::Core;

/// Maximum number of peers whose successors are remembered, at 64 bytes each.
const PEERS_MAX: usize = 1024;

/// For each peer whose address has passed to an unknown node, that node.
#[derive(Debug, Default)]
pub(super) struct Successors(BTreeMap<PeerId, PeerId>);

impl Successors {
    /// Whether an unknown node has answered in place of `peer` since its last link.
    pub(super) fn has_replaced(&self, peer: &PeerId) -> bool {
        self.0.contains_key(peer)
    }

    /// Forgets the successor of `peer`, which has been reached again.
    pub(super) fn forget(&mut self, peer: &PeerId) {
        self.0.remove(peer);
    }

    /// Records a successor. Returns whether it is new.
    fn record(&mut self, peer: PeerId, found: PeerId) -> bool {
        if self.0.len() >= PEERS_MAX && !self.has_replaced(&peer) {
            self.0.pop_first();
        }
        self.0.insert(peer, found) != Some(found)
    }
}

impl Core {
    /// Handles the answer of `found` to a dial of `peer` at `addresses`.
    pub(super) fn on_wrong_peer(&mut self, peer: PeerId, found: PeerId, addresses: &[Multiaddr]) {
        let asked_for: Vec<_> = addresses.iter().filter(|at| self.bootstraps.borrow().contains(at)).cloned().collect();
        if !asked_for.is_empty() {
            self.on_discovered(found, &asked_for);
        }
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let listed = addresses.join(" ");
        if self.mesh.handle_wrong_peer(Instant::now(), found, addresses) || !self.successors.record(peer, found) {
            return;
        }
        logging::info!(
            %peer,
            %found,
            addresses = listed,
            "an unknown node now uses a peer's address; to connect to it, use --bootstrap or `banyan join`"
        );
        // This starts a new round of the bootstrap addresses.
        self.bootstraps.send_modify(|_| {});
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
    fn a_successor_is_news_once_and_successors_are_bounded() {
        let mut successors = Successors::default();
        assert!((0..=PEERS_MAX).all(|number| successors.record(peer(number), peer(0))));
        assert_eq!(successors.0.len(), PEERS_MAX);
        assert!(!successors.record(peer(PEERS_MAX), peer(0)));
        assert!(successors.record(peer(PEERS_MAX), peer(1)));
    }
}
