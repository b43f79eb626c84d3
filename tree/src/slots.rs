//! The pool of a node's slots: its fan-out limit, shared by all its tracks.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::REPAIR_SLOTS;
use banyan_gossip::PeerId;

/// The slots that all trees of a node share. Each fed peer takes one slot, whatever its number of tracks: many small tracks
/// cost only bandwidth, which is measured separately. The limit is strict: no new peer is admitted while `used ≥ capacity`,
/// where `used` counts children and reservations alike.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotPool {
    capacity: u16,
    /// The peers that hold a slot, each with the number of tracks on which it is a child.
    peers: BTreeMap<PeerId, u32>,
    /// The peers that are shed (told to find another parent) because the capacity was lowered.
    shedding: BTreeSet<PeerId>,
}

impl SlotPool {
    /// A pool of free slots.
    #[must_use]
    pub const fn new(capacity: u16) -> Self {
        Self { capacity, peers: BTreeMap::new(), shedding: BTreeSet::new() }
    }

    /// Slots offered.
    #[must_use]
    pub const fn capacity(&self) -> u16 {
        self.capacity
    }

    /// Slots taken by children and reservations. This exceeds the capacity only for a while after the capacity was lowered.
    #[must_use]
    pub fn used(&self) -> u16 {
        u16::try_from(self.peers.len()).unwrap_or(u16::MAX)
    }

    /// Slots not taken.
    #[must_use]
    pub fn free(&self) -> u16 {
        self.capacity.saturating_sub(self.used())
    }

    /// Slots that a normal join may take: the last [`REPAIR_SLOTS`] are kept for repairs.
    #[must_use]
    pub fn free_for_joins(&self) -> u16 {
        self.free().saturating_sub(REPAIR_SLOTS.min(self.capacity / 4))
    }

    /// Whether `peer` holds a slot and is not being shed. Another track for such a peer needs no further slot.
    #[must_use]
    pub fn is_held_by(&self, peer: &PeerId) -> bool {
        self.peers.contains_key(peer) && !self.shedding.contains(peer)
    }

    /// Changes the capacity. Afterwards, pass [`Input::CapacityChanged`](crate::Input::CapacityChanged) to all trees, in
    /// two rounds. The second round lets each tree shed the peers that other trees shed in the first.
    pub const fn set_capacity(&mut self, capacity: u16) {
        self.capacity = capacity;
    }

    /// Whether `peer` holds a slot, or could get one.
    pub(crate) fn can_take(&self, peer: &PeerId) -> bool {
        !self.shedding.contains(peer) && (self.peers.contains_key(peer) || self.free() > 0)
    }

    /// Whether there is a slot for `newcomer` once one track drops `child`. Dropping a peer that is also fed on other tracks
    /// frees no slot, and no slot is handed over while the node exceeds its capacity.
    pub(crate) fn can_hand_over(&self, child: &PeerId, newcomer: &PeerId) -> bool {
        let is_freed = self.used() <= self.capacity && self.peers.get(child) == Some(&1);
        self.free() > 0 || self.is_held_by(newcomer) || is_freed
    }

    /// Takes a slot for `peer`, or adds a track to the slot that it holds. Returns `false` if no slot is free.
    #[must_use]
    pub(crate) fn take(&mut self, peer: PeerId) -> bool {
        let free = self.can_take(&peer);
        if free {
            *self.peers.entry(peer).or_default() += 1;
        }
        free
    }

    /// Removes one track from the slot of `peer`, and frees the slot after the last track.
    pub(crate) fn release(&mut self, peer: &PeerId) {
        debug_assert!(self.peers.contains_key(peer), "more slots are released than were taken");
        if let Some(tracks) = self.peers.get_mut(peer) {
            *tracks -= 1;
            if *tracks == 0 {
                self.peers.remove(peer);
                self.shedding.remove(peer);
            }
        }
    }

    /// The number of peers beyond the capacity that have not been shed yet.
    pub(crate) fn overflow(&self) -> u16 {
        self.used().saturating_sub(self.shedding.len() as u16).saturating_sub(self.capacity)
    }

    /// The number of shed peers for which there is room again.
    pub(crate) fn excess_shed(&self) -> u16 {
        let shedding = self.shedding.len() as u16;
        (self.capacity.saturating_add(shedding)).saturating_sub(self.used()).min(shedding)
    }

    /// Whether any tree has shed `peer` because the capacity was lowered.
    pub(crate) fn is_shedding(&self, peer: &PeerId) -> bool {
        self.shedding.contains(peer)
    }

    pub(crate) fn shed(&mut self, peer: PeerId) {
        self.shedding.insert(peer);
    }

    pub(crate) fn unshed(&mut self, peer: &PeerId) {
        self.shedding.remove(peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn peer(index: u8) -> PeerId {
        PeerId::from_key_bytes([index; 32])
    }

    #[test]
    fn the_last_slot_is_given_once() {
        let mut pool = SlotPool::new(2);
        assert!(pool.take(peer(1)));
        assert!(pool.take(peer(2)));
        assert!(!pool.take(peer(3)));
        pool.release(&peer(1));
        assert_eq!(pool.free(), 1);
        assert!(pool.take(peer(3)));
    }

    #[test]
    fn a_peer_has_one_slot_whatever_the_number_of_its_tracks() {
        let mut pool = SlotPool::new(2);
        assert!((0..500).all(|_| pool.take(peer(1))));
        assert_eq!((pool.used(), pool.is_held_by(&peer(1))), (1, true));
        assert!(pool.take(peer(2)) && pool.take(peer(1)) && !pool.take(peer(3)));
        (0..500).for_each(|_| pool.release(&peer(1)));
        assert_eq!(pool.used(), 2);
        pool.release(&peer(1));
        assert!(pool.take(peer(3)));
    }

    #[test]
    fn repair_slots_are_at_most_a_quarter() {
        assert_eq!(SlotPool::new(0).free_for_joins(), 0);
        assert_eq!(SlotPool::new(3).free_for_joins(), 3);
        assert_eq!(SlotPool::new(4).free_for_joins(), 3);
        assert_eq!(SlotPool::new(8).free_for_joins(), 6);
        assert_eq!(SlotPool::new(32).free_for_joins(), 30);
    }

    #[test]
    fn overflow_counts_each_peer_once() {
        let mut pool = SlotPool::new(4);
        for index in 0..4 {
            assert!(pool.take(peer(index)) && pool.take(peer(index)));
        }
        pool.set_capacity(2);
        assert_eq!(pool.overflow(), 2);
        pool.shed(peer(0));
        assert_eq!((pool.overflow(), pool.excess_shed()), (1, 0));
        assert!(!pool.take(peer(0)), "it is to go");
        pool.set_capacity(4);
        assert_eq!((pool.overflow(), pool.excess_shed()), (0, 1));
    }
}
