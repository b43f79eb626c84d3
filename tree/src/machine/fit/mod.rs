//! Bandwidth-aware fan-out: keeps the number of children within what the uplink carries. Otherwise only slots limit it.
//!
//! | the core calls | when |
//! |---|---|
//! | `admitted_max` ([`limit`], [`caution`]) | it counts its room |
//! | `extra_leaf_for`, `steps_aside_for` ([`leaf_preference`]), `is_due_for_rescue` ([`rescue`]) | it is full, and a peer wants to join |
//! | `load_for`, `on_load` ([`load`]) | it sends or gets a heartbeat |
//! | `can_avoid_gap` ([`rescue`]) | no candidate with room holds the needed object |

mod caution;
mod leaf_preference;
mod limit;
mod load;
mod rescue;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use banyan_gossip::PeerId;

/// The limits that the uplink sets for this track, and the exceptions from them.
#[derive(Debug)]
pub(crate) struct Fit {
    /// The number of children that the uplink carries; `u16::MAX` without a limit.
    fitting: u16,
    /// The number of children that the uplink is known to carry; `u16::MAX` without a limit.
    proven: u16,
    /// (The speed in bytes a second below which a link counts as slow, whether this node's link is slow.)
    slow_links: (u64, bool),
    /// The children whose links are too slow for the track, each with the time until which it may not relay.
    slow_until: BTreeMap<PeerId, Instant>,
    /// The parent that has last forbidden this node to relay because of its slow link, and the time of that heartbeat.
    banned: Option<(PeerId, Instant)>,
    /// The children that are extra leaves beside a chain.
    extra_leaves: BTreeSet<PeerId>,
    /// The orphans (nodes that have lost their parent) that this node has refused for lack of room, each with the time of its
    /// first refusal.
    refused_orphans: BTreeMap<PeerId, Instant>,
}

impl Fit {
    pub(crate) const fn new() -> Self {
        Self {
            fitting: u16::MAX,
            proven: u16::MAX,
            slow_links: (0, false),
            slow_until: BTreeMap::new(),
            banned: None,
            extra_leaves: BTreeSet::new(),
            refused_orphans: BTreeMap::new(),
        }
    }

    pub(crate) const fn fitting(&self) -> u16 {
        self.fitting
    }

    pub(crate) const fn proven(&self) -> u16 {
        self.proven
    }

    pub(crate) const fn set_proven(&mut self, children: u16) {
        self.proven = children;
    }

    pub(crate) fn is_slow(&self, now: Instant, child: &PeerId) -> bool {
        self.slow_until.get(child).is_some_and(|until| *until > now)
    }

    /// Lifts the ban on relaying from a child whose link was considered slow.
    pub(crate) fn clear_slow(&mut self, child: &PeerId) {
        self.slow_until.remove(child);
    }

    pub(crate) fn add_extra_leaf(&mut self, child: PeerId) {
        self.extra_leaves.insert(child);
    }

    pub(crate) fn remove_extra_leaf(&mut self, child: &PeerId) {
        self.extra_leaves.remove(child);
    }

    /// Called when a child's session ends.
    pub(crate) fn forget_child(&mut self, child: &PeerId) {
        self.clear_slow(child);
        self.remove_extra_leaf(child);
    }

    /// Called when the node follows another publication.
    pub(crate) const fn forget_publication(&mut self) {
        self.banned = None;
    }
}
