//! A set-associative cache of the newest row version of each peer that is not in the table.
//!
//! A node that forwards rows (peer-table entries) without storing them must remember which ones it has forwarded. Otherwise an
//! old row would look new at every node, circulate forever, and crowd out the newer row.

use crate::{PeerId, mix::mix_peer};

/// Entries per set of the cache. A full set evicts the entry that was updated longest ago.
const WAYS: usize = 8;
/// Size of the cache, in entries of 16 bytes; allocated at first use. In a larger mesh some rows may be forwarded twice.
const PLACES: usize = 16 * 1024;

/// The newest known row version of each peer that is not in the table.
#[derive(Debug)]
pub(super) struct Versions {
    salt: u64,
    places: Vec<[Place; WAYS]>,
}

/// A cache entry: half of a peer's hash, with the peer's newest incarnation (restart counter, as in SWIM) and version.
#[derive(Debug, Clone, Copy, Default)]
struct Place {
    peer: u32,
    /// The row's version, saturated at `u32::MAX`.
    version: u32,
    incarnation: u64,
}

impl Versions {
    /// Creates an empty cache. `salt` must be secret.
    pub(super) const fn new(salt: u64) -> Self {
        Self { salt, places: Vec::new() }
    }

    /// The newest recorded incarnation and version of `peer`, if they are still cached.
    pub(super) fn newest(&self, peer: &PeerId) -> Option<(u64, u32)> {
        let (set, peer) = self.locate(peer);
        let place = self.places.get(set)?.iter().find(|place| place.peer == peer)?;
        Some((place.incarnation, place.version))
    }

    /// Records the incarnation and version of `peer` if they are newer than the cached ones. Returns whether they were.
    pub(super) fn note(&mut self, peer: &PeerId, incarnation: u64, version: u32) -> bool {
        let (set, peer) = self.locate(peer);
        self.places.resize(PLACES / WAYS, Default::default());
        let places = &mut self.places[set];
        let way = places.iter().position(|place| place.peer == peer);
        if way.is_some_and(|way| (places[way].incarnation, places[way].version) >= (incarnation, version)) {
            return false;
        }
        places[..=way.unwrap_or(WAYS - 1)].rotate_right(1);
        places[0] = Place { peer, version, incarnation };
        true
    }

    /// The index of the cache set that holds `peer`, and the peer's fingerprint. The fingerprint is never 0 (an empty entry).
    fn locate(&self, peer: &PeerId) -> (usize, u32) {
        let hash = mix_peer(self.salt, peer);
        (hash as usize % (PLACES / WAYS), (hash >> 32) as u32 | 1)
    }
}

/// A row's version as the cache stores it: saturated to 32 bits.
pub(super) fn version_of(version: u64) -> u32 {
    u32::try_from(version).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(index: u64) -> PeerId {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&index.to_be_bytes());
        PeerId::from_key_bytes(key)
    }

    #[test]
    fn of_each_peer_the_newest_is_known() {
        let mut versions = Versions::new(7);
        assert_eq!(versions.newest(&peer(1)), None);
        assert!(versions.note(&peer(1), 5, 3));
        assert!(!versions.note(&peer(1), 5, 3));
        assert!(!versions.note(&peer(1), 4, 9), "an earlier incarnation");
        assert!(versions.note(&peer(1), 6, 0));
        assert_eq!(versions.newest(&peer(1)), Some((6, 0)));
        // A death ends an incarnation.
        assert!(versions.note(&peer(1), 6, u32::MAX));
        assert!(!versions.note(&peer(1), 6, version_of(u64::MAX)));
    }

    #[test]
    fn ten_thousand_peers_are_remembered_and_any_number_takes_bounded_memory() {
        let mut versions = Versions::new(7);
        (0..10_000).for_each(|index| assert!(versions.note(&peer(index), 1, 1)));
        let known = (0..10_000).filter(|index| versions.newest(&peer(*index)).is_some()).count();
        assert!(known > 9_500, "{known}");
        (0..200_000).for_each(|index| assert!(versions.note(&peer(index), 2, 1)));
        assert_eq!(versions.places.capacity(), PLACES / WAYS);
    }
}
