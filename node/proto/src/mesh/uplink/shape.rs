//! The shape that the origin gives the tree of a track that fills uplinks: a chain, or several children each.

use banyan_gossip::{Role, Row, TrackName, table::PeerTable};

/// The upper quartile of the estimates in `rows`. Most errors make an uplink look narrower than it is.
pub(super) fn usual_uplink<'a>(rows: impl Iterator<Item = &'a Row>) -> Option<u64> {
    let mut uplinks: Vec<u64> = rows.filter_map(|row| row.uplink).collect();
    uplinks.sort_unstable();
    uplinks.get(uplinks.len() * 3 / 4).copied()
}

/// The followers of a track, as far as its tree's shape depends on them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Followers {
    /// The number of followers that have slots.
    feeders: usize,
    /// The number of followers without a slot.
    leaves: usize,
    max_depth: usize,
}

impl Followers {
    pub(super) fn of(table: &PeerTable, track: &TrackName, max_depth: u8) -> Self {
        let mut followers = Self { max_depth: max_depth.into(), ..Self::default() };
        for row in table.iter_live().filter(|row| follows(row, track)) {
            if row.capacity > 0 {
                followers.feeders += 1;
            } else {
                followers.leaves += 1;
            }
        }
        followers
    }

    const fn all(&self) -> usize {
        self.feeders + self.leaves
    }

    /// The number of children that each node feeds on an unpaced track: the fewest with which everybody has a place.
    pub(super) fn unpaced_children(&self) -> u16 {
        if self.all() <= self.max_depth && self.leaves <= 1 {
            return 1;
        }
        u16::try_from(self.all().div_ceil(self.feeders + 1)).unwrap_or(u16::MAX).max(2)
    }
}

/// Whether `row` is that of a member of the tree of `track`.
fn follows(row: &Row, track: &TrackName) -> bool {
    row.tracks.get(track).is_some_and(|entry| entry.role == Role::Member)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn children(feeders: usize, leaves: usize) -> u16 {
        Followers { feeders, leaves, max_depth: 32 }.unpaced_children()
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
