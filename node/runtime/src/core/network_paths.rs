//! Migrates tracks and downloads when the host finds a better network path to a peer.
//!
//! A *pull* is the stream on which this node receives a track from its parent. A *row* is one node's entry in the gossiped peer
//! table.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::Core;

/// The interval between reviews of the network paths to parents and to sources of packages.
const REVIEW_EVERY: Duration = Duration::from_secs(1);

impl Core {
    /// If a review is due, asks the host to look for better paths to the peers that this node receives data from.
    pub(super) fn review_paths(&mut self, now: Instant) {
        if now.saturating_duration_since(self.paths_reviewed) < REVIEW_EVERY {
            return;
        }
        self.paths_reviewed = now;
        self.move_pulls();
        let peers: BTreeSet<PeerId> = self.parents().chain(self.holds.movable()).collect();
        for peer in peers {
            let row = self.mesh.table().live(&peer);
            if row.is_some_and(|row| row.addresses.iter().filter(|address| address.contains("/tcp/")).count() > 1) {
                self.host.seek_better_path(peer, self.addresses_of(&peer));
            }
        }
    }

    /// Moves streams to a better path to `peer`: the library's streams if `library` is set, otherwise those of tracks.
    pub(super) fn on_moved(&mut self, peer: PeerId, library: bool) {
        if library {
            return self.holds.on_moved(&peer);
        }
        drop(self.spares.take(&peer));
        self.outdate_pulls(&peer);
        self.move_pulls();
    }
}
