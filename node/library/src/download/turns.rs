//! Limits how many of a site's owners (the nodes that fetch from outside) use a narrow link at once: they take turns.
//!
//! Six connections through a link of 20 Mbit/s lose a fifth of their packets, and TCP then starves some of them. So only
//! the owners with the longest queues of pieces fetch. All owners compute the same queues, and all finish at about the
//! same time.
//!
//! A site is a group of nodes with no bottleneck link between them; *near* peers are in this node's site.

use std::collections::BTreeMap;

use banyan_gossip::PeerId;

use crate::piece::PIECE_BYTES;

/// The number of owners that fetch at once. Two keep the link busy while the third hands over its turn.
pub(super) const TURNS: usize = 3;
/// Above this rate of one owner, in bytes a second, the announcements of pieces come too late for turns.
pub(super) const TURNS_RATE_MAX: f64 = 4.0 * PIECE_BYTES as f64;

/// For each owner, the bytes that it has yet to bring into the site.
#[derive(Debug, Default)]
pub(super) struct Queues(BTreeMap<PeerId, u64>);

impl Queues {
    pub(super) fn add(&mut self, owner: PeerId, bytes: u32) {
        *self.0.entry(owner).or_default() += u64::from(bytes);
    }

    /// Whether `owner` may request more, after it has `requested` so many bytes of its queue.
    pub(super) fn has_turn(&self, owner: &PeerId, requested: u64) -> bool {
        let own = (self.0.get(owner).map_or(0, |bytes| bytes.saturating_sub(requested)), owner);
        let longer = self.0.iter().filter(|(other, bytes)| *other != owner && (**bytes, *other) > own);
        longer.count() < TURNS
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn as_many_owners_as_there_are_turns_fetch(lengths in prop::collection::vec(1..5u32, 1..9)) {
            let (mut queues, owner) = (Queues::default(), |index| PeerId::from_key_bytes([index as u8; 32]));
            lengths.iter().enumerate().for_each(|(index, length)| queues.add(owner(index), *length));
            let (fetching, waiting): (Vec<_>, Vec<_>) = (0..lengths.len()).partition(|index| queues.has_turn(&owner(*index), 0));
            prop_assert_eq!(fetching.len(), TURNS.min(lengths.len()));
            prop_assert!(fetching.iter().all(|one| waiting.iter().all(|other| lengths[*one] >= lengths[*other])));
        }
    }
}
