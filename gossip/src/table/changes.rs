//! Change tracking for the table, so that a node with many tracks need not re-examine all of them.

use std::collections::BTreeSet;

use super::Entry;
use crate::{PeerId, Row, TrackName};

/// The changes of a table since they were last taken.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    /// The tracks whose entry in some live row (a peer's description of itself) has changed, and all tracks in the rows of
    /// `peers`.
    pub tracks: BTreeSet<TrackName>,
    /// The peers whose status has changed, or any row field that trees use to rate them.
    pub peers: BTreeSet<PeerId>,
}

impl Changes {
    /// Records the difference between two states of the entry of `peer`.
    pub(super) fn note(&mut self, peer: PeerId, before: &Entry, after: &Entry) {
        let is_same_peer = is_same_to_trees(before, after);
        if !is_same_peer {
            self.peers.insert(peer);
        }
        for (one, other) in [(before, after), (after, before)] {
            let Some(row) = one.row() else { continue };
            for (track, entry) in &row.tracks {
                if !is_same_peer || other.row().and_then(|row| row.tracks.get(track)) != Some(entry) {
                    self.tracks.insert(track.clone());
                }
            }
        }
    }
}

/// Whether two states of an entry are equivalent for trees, apart from their track entries.
fn is_same_to_trees(before: &Entry, after: &Entry) -> bool {
    let offer = |row: &Row| (row.incarnation, row.capacity, row.free, row.relay, row.uplink);
    let (Some(old), Some(new)) = (before.row(), after.row()) else { return false };
    before.status() == after.status()
        && offer(old) == offer(new)
        && old.tags == new.tags
        && old.addresses == new.addresses
        && old.has_same_conditions(new)
}
