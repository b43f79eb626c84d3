//! The shape that the origin gives the tree of a track that fills uplinks: a chain, [stripes](Stripes), or several children each.

use banyan_gossip::{Role, Row, TrackName, table::PeerTable};
use banyan_tree::{LENDER_SLOTS, LENDERS_MAX, Load, SHARE_ALONE, Stripes, Tree};

/// The fraction `1 / REPAIR_DEPTH_PART` of the tree's depth limit is reserved for repairs.
const REPAIR_DEPTH_PART: usize = 5;

/// The upper quartile of the estimates in `rows`. Most errors make an uplink look narrower than it is.
pub(super) fn usual_uplink<'a>(rows: impl Iterator<Item = &'a Row>) -> Option<u64> {
    let mut uplinks: Vec<u64> = rows.filter_map(|row| row.uplink).collect();
    uplinks.sort_unstable();
    uplinks.get(uplinks.len() * 3 / 4).copied()
}

/// The followers of a track, as far as its tree's shape depends on them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Followers {
    /// The number of followers that can feed a child.
    feeders: usize,
    /// The number of followers that cannot feed a child.
    leaves: usize,
    /// Whether a follower has no parent. False while the tree calls its followers, because their places are still to come.
    has_unplaced: bool,
    /// Whether a follower runs version 0.1.0, which does not support stripes.
    has_legacy: bool,
    /// The number of followers that can feed a child, but have too few slots to lend stripes as well.
    small_feeders: usize,
    /// The followers' typical uplink estimate; see [`usual_uplink`].
    pub(super) uplink: Option<u64>,
    max_depth: usize,
}

impl Followers {
    pub(super) fn of(table: &PeerTable, tree: &Tree, load: &Load, max_depth: u8) -> Self {
        let track = tree.track();
        let uplink = usual_uplink(table.iter_live().filter(|row| follows(row, track)));
        let mut followers = Self { uplink, max_depth: max_depth.into(), ..Self::default() };
        for row in table.iter_live().filter(|row| follows(row, track)) {
            if row.capacity > 0 && row.uplink.is_none_or(|own| load.fits_alone(own)) {
                followers.feeders += 1;
                if row.capacity <= LENDER_SLOTS {
                    followers.small_feeders += 1;
                }
            } else {
                followers.leaves += 1;
            }
            followers.has_unplaced |=
                !tree.is_calling() && row.tracks.get(track).is_some_and(|entry| entry.depth.is_none());
            followers.has_legacy |= row.more.is_none();
        }
        followers
    }

    const fn all(&self) -> usize {
        self.feeders + self.leaves
    }

    const fn fit_a_chain(&self) -> bool {
        self.all() <= self.max_depth && self.leaves <= 1
    }

    const fn can_stripe(&self) -> bool {
        !self.has_legacy && self.small_feeders <= self.feeders / 10
    }

    /// The greatest number of lenders per fork with which all followers fit into the tree. `before` is the current number.
    ///
    /// Leaves need the ends of branches. But a tree that stands gets no more branches for them while everybody has a place:
    /// most such leaves have only measured too little, and fewer lenders load every uplink more.
    fn lenders_max(&self, before: Option<u8>) -> Option<u8> {
        let has_enough_ends = before.is_some() && !self.has_unplaced;
        let depth_max = self.max_depth - self.max_depth / REPAIR_DEPTH_PART;
        for lenders in (1..=LENDERS_MAX).rev() {
            let ends = 1 + self.feeders / (2 * usize::from(lenders + 1));
            if (has_enough_ends || self.leaves <= ends) && Stripes::depth(lenders, self.all()) <= depth_max {
                return Some(lenders);
            }
        }
        None
    }

    /// For a full-speed track, returns `(children per node, lenders per fork)`. `before` is the current number of lenders.
    pub(super) fn unpaced_shape(&self, before: Option<u8>) -> (u16, Option<u8>) {
        if before.is_none() && self.fit_a_chain() {
            return (1, None);
        }
        match self.lenders_max(before) {
            Some(most) if self.can_stripe() => (1, Some(before.unwrap_or(most).min(most))),
            _ => (u16::try_from(self.all().div_ceil(self.feeders + 1)).unwrap_or(u16::MAX).max(2), None),
        }
    }

    /// The lenders that a fork needs on a track of `rate`; `None` if stripes are not needed, or do not help.
    pub(super) fn lenders(&self, rate: u64, uplink: u64, before: Option<u8>) -> Option<u8> {
        // Keep stripes until three children fit. Otherwise a rate near the limit would rebuild the tree again and again.
        let whole = Load { rate, ..Load::default() }.fitting_into(uplink);
        let needed = if before.is_some() { whole < 3 } else { whole < 2 && !self.fit_a_chain() && self.can_stripe() };
        if !needed {
            return None;
        }
        let least = (1..=LENDERS_MAX)
            .find(|lenders| Stripes::sent(*lenders, rate) as f64 / uplink as f64 <= SHARE_ALONE)
            .or(before)?;
        Some(before.unwrap_or(LENDERS_MAX).min(self.lenders_max(before).unwrap_or(least)).max(least))
    }
}

/// Whether `row` is that of a member of the tree of `track`.
fn follows(row: &Row, track: &TrackName) -> bool {
    row.tracks.get(track).is_some_and(|entry| entry.role == Role::Member)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use banyan_gossip::{
        Presence, RelayPolicy, TrackEntry, TrackName,
        op::{Op, SignedOp},
    };
    use banyan_tree::{Config, Context, Input, SlotPool};

    use super::{super::tests::peer, *};
    use crate::mesh::links::{LinkConfig, Links};

    fn row_without_parent(track: &TrackName) -> Row {
        let entry = TrackEntry {
            role: Role::Member,
            origin: None,
            epoch: 0,
            depth: None,
            parent: None,
            children: 0,
            free: 8,
            volunteer: false,
        };
        Row {
            peer: peer(1),
            incarnation: 1,
            version: 1,
            presence: Presence::Alive,
            label: None,
            addresses: Vec::new(),
            tags: [].into(),
            capacity: 8,
            free: 8,
            relay: RelayPolicy::default(),
            tracks: [(track.clone(), entry)].into(),
            library: None,
            uplink: None,
            more: None,
        }
    }

    fn followers(feeders: usize, leaves: usize) -> Followers {
        Followers { feeders, leaves, max_depth: 32, ..Followers::default() }
    }

    #[test]
    fn a_file_goes_along_a_chain_while_that_holds_everybody() {
        assert_eq!(followers(31, 1).unpaced_shape(None), (1, None));
        assert_eq!(followers(33, 0).unpaced_shape(None), (1, Some(3)));
        assert_eq!(followers(1000, 0).unpaced_shape(Some(3)), (1, Some(2)));
        assert_eq!(followers(10, 0).unpaced_shape(Some(2)), (1, Some(2)), "nobody is moved because others have left");
        assert_eq!(Followers { has_legacy: true, ..followers(33, 0) }.unpaced_shape(None), (2, None));
        assert_eq!(Followers { small_feeders: 33, ..followers(33, 0) }.unpaced_shape(None), (2, None));
    }

    #[test]
    fn each_node_that_feeds_nobody_needs_an_end_of_the_tree() {
        assert_eq!(followers(9, 2).unpaced_shape(None), (1, Some(3)));
        assert_eq!(followers(6, 5).unpaced_shape(None), (2, None));
        assert_eq!(followers(0, 11).unpaced_shape(None), (11, None));
    }

    #[test]
    fn a_track_is_striped_if_two_children_do_not_fit_and_stripes_do() {
        let lenders = |rate| followers(200, 0).lenders(rate, 100, None);
        assert_eq!([30, 40, 75, 80].map(lenders), [None, Some(3), Some(3), None]);
        assert_eq!(followers(20, 0).lenders(60, 100, None), None);
    }

    #[test]
    fn leaves_take_lenders_from_a_standing_tree_only_if_a_follower_has_no_place() {
        let lenders = |has_unplaced| Followers { has_unplaced, ..followers(31, 8) }.lenders(60, 100, Some(3));
        assert_eq!([false, true].map(lenders), [Some(3), Some(1)]);
    }

    #[test]
    fn a_follower_that_waits_for_its_call_is_not_unplaced() {
        let (now, track) = (Instant::now(), TrackName::new("cam").expect("a valid name"));
        let mut table = PeerTable::new(0);
        table.merge_row(now, SignedOp::new(Op::Row(row_without_parent(&track)), [0; 64]));
        let mut tree = Tree::new(peer(0), track, Config::default(), fastrand::Rng::with_seed(0), now);
        let mut cx = Context { peers: &table, slots: &mut SlotPool::new(8), links: &Links::new(LinkConfig::default()) };
        tree.handle_input(now, &mut cx, Input::Publish { epoch: 1 });
        // A rise in the number of lenders makes the origin call all followers.
        let states = [1, 3].map(|lenders| {
            let load = Load { stripes: Some(Stripes { lenders, ..Stripes::default() }), ..Load::default() };
            tree.handle_input(now, &mut cx, Input::Load(load));
            (tree.is_calling(), Followers::of(&table, &tree, &load, 32).has_unplaced)
        });
        assert_eq!(states, [(false, true), (true, false)]);
    }

    #[test]
    fn a_rate_that_wavers_keeps_its_stripes() {
        let lenders = |rate| followers(200, 0).lenders(rate, 100, Some(1));
        assert_eq!([20, 30, 60, 70, 90].map(lenders), [None, Some(1), Some(1), Some(2), Some(1)]);
    }
}
