//! The fan-out that the origin chooses for a track that fills uplinks: a chain, or several children per node.

use banyan_gossip::{Role, TrackName, table::PeerTable};

use super::Context;
use crate::mesh::quartile;

/// The upper quartile of the uplinks in `table`. Most errors make an uplink look slower than it is.
pub(super) fn usual_uplink(table: &PeerTable) -> Option<u64> {
    quartile(3, table.iter_live().filter_map(|row| table.known_uplink(&row.peer)))
}

/// The subscribers of a track, as far as its tree's shape depends on them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Subscribers {
    /// The number of subscribers that have slots.
    feeders: usize,
    /// The number of subscribers without a slot.
    leaves: usize,
    /// The depth limit of the tree.
    max_depth: usize,
}

impl Subscribers {
    /// The subscribers of `track` if they `are_listed` in the rows (gossiped peer-table entries). Otherwise every other node may
    /// be one.
    pub(super) fn of(cx: &Context<'_>, track: &TrackName, are_listed: bool) -> Self {
        let mut subscribers = Self { max_depth: cx.max_depth.into(), ..Self::default() };
        for row in cx.table.iter_live().filter(|row| row.peer != cx.me) {
            if are_listed && !row.tracks.get(track).is_some_and(|entry| entry.role == Role::Member) {
                continue;
            }
            if row.capacity > 0 {
                subscribers.feeders += 1;
            } else {
                subscribers.leaves += 1;
            }
        }
        subscribers
    }

    /// Whether a chain of all subscribers stays within the depth limit.
    pub(super) const fn are_within_depth(&self) -> bool {
        self.all() <= self.max_depth
    }

    const fn all(&self) -> usize {
        self.feeders + self.leaves
    }

    /// The number of children that each node feeds on an unpaced (full-speed) track: the fewest with which every subscriber has a
    /// parent.
    pub(super) fn unpaced_children(&self) -> u16 {
        if self.are_within_depth() && self.leaves <= 1 {
            return 1;
        }
        u16::try_from(self.all().div_ceil(self.feeders + 1)).unwrap_or(u16::MAX).max(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn children(feeders: usize, leaves: usize) -> u16 {
        Subscribers { feeders, leaves, max_depth: 32 }.unpaced_children()
    }

    #[test]
    fn a_file_goes_along_a_chain_while_that_holds_everybody() {
        assert_eq!([children(31, 1), children(33, 0), children(1000, 0)], [1, 2, 2]);
    }

    #[test]
    fn each_node_that_feeds_nobody_needs_an_end_of_the_tree() {
        assert_eq!([children(9, 2), children(6, 5), children(0, 11)], [2, 2, 11]);
    }
}
