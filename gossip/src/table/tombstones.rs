//! The tombstones of dead and departed peers, oldest first.

use std::{collections::BTreeSet, time::Instant};

use crate::PeerId;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Tombstones {
    /// Tombstones that are shared with other nodes.
    shared: BTreeSet<(Instant, PeerId)>,
    /// Tombstones that are no longer sent to other nodes. All are older than those in `shared`.
    silent: BTreeSet<(Instant, PeerId)>,
}

impl Tombstones {
    pub(super) fn len(&self) -> usize {
        self.shared.len() + self.silent.len()
    }

    pub(super) fn insert(&mut self, at: Instant, peer: PeerId, shared: bool) {
        self.side(shared).insert((at, peer));
    }

    pub(super) fn remove(&mut self, at: Instant, peer: PeerId, shared: bool) {
        self.side(shared).remove(&(at, peer));
    }

    const fn side(&mut self, shared: bool) -> &mut BTreeSet<(Instant, PeerId)> {
        if shared { &mut self.shared } else { &mut self.silent }
    }

    pub(super) fn oldest(&self) -> Option<(Instant, PeerId)> {
        self.silent.first().or(self.shared.first()).copied()
    }

    /// The oldest tombstone that is still shared.
    pub(super) fn oldest_shared(&self) -> Option<(Instant, PeerId)> {
        self.shared.first().copied()
    }
}
