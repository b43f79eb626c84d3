//! Acts on a bottleneck beyond this node's uplink: a link between sites, or the link of a child.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::{Input, Tree};

use super::gauge::SlowPath;
use crate::mesh::{Event, Mesh, Output};

/// Initial and maximum backoff after far children were told to find parents in other sites. They return if they find none.
pub(super) const CHAINING_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// If a far child lags for this long, two redirects have failed to put the sites in their order.
const ANY_ORDER_AFTER: Duration = Duration::from_secs(3);

impl Mesh {
    /// Handles a child that lags although the uplink has room.
    pub(super) fn on_slow_path(&mut self, now: Instant, path: &SlowPath) {
        let SlowPath { track, child, .. } = path;
        // While a striped tree is being laid out, children are expected to lag. So is a child that waits for its siblings.
        let Some(tree) = self.trees.get(track).filter(|tree| !tree.is_calling() && !tree.is_deferred(child)) else {
            return;
        };
        let is_swamped = path.is_far && self.is_swamped(now, path);
        if path.is_far && !is_swamped && !self.is_congested(child) {
            return self.relieve_link(now, path);
        }
        if !tree.is_slow(now, child) {
            // A child that is alone in its site is easily taken for slow: its floor may hold the queue of this site's link.
            let is_unclear = path.is_far && !is_swamped && self.is_alone_in_site(child);
            if is_unclear && (self.send_to_other_site(now, path) || path.lasted < ANY_ORDER_AFTER) {
                return;
            }
            self.outputs.push_back(Output::Event(Event::SlowChild(track.clone(), *child)));
        }
        self.mark_slow(now, track, *child);
    }

    /// Whether the far child of `path` is too slow even to answer a survey, although the path to its site is clear. For a child
    /// without neighbours, a clear path to a third site rules out this site's link.
    fn is_swamped(&self, now: Instant, path: &SlowPath) -> bool {
        let child = &path.child;
        let is_clear = |peer: &PeerId| self.path_queues(peer) == Some(false);
        self.has_missed_survey(now, child, path.lasted)
            && (is_clear(child) || self.is_alone_in_site(child) && self.peers_of_third_sites(child).any(is_clear))
    }

    fn relieve_link(&mut self, now: Instant, path: &SlowPath) {
        self.with_tree(&path.track, |tree, _| tree.clear_slow(&path.child));
        if self.send_to_other_site(now, path) {
            return;
        }
        self.report_narrow_link(now, path);
        if path.lasted >= ANY_ORDER_AFTER && path.rate > 0 && self.uplink.egress.is_due(now) {
            self.limit_egress(now, &path.track, &path.child, path.rate);
        }
    }

    /// Asks the far child of `path` to find a parent in a third site. Returns whether the child is about to move.
    fn send_to_other_site(&mut self, now: Instant, path: &SlowPath) -> bool {
        let (any_order, mut moves) = (path.lasted >= ANY_ORDER_AFTER, false);
        self.with_tree(&path.track, |tree, cx| moves = tree.relieve_narrow_link(now, cx, path.child, any_order));
        moves
    }

    /// Marks `peer` as slow on `track`, and on each track whose shed children would wait for that peer.
    fn mark_slow(&mut self, now: Instant, track: &TrackName, peer: PeerId) {
        let is_concerned =
            |tree: &&Tree| tree.track() == track || !tree.is_calling() && self.waiting_children(tree).next().is_some();
        let trees = self.trees.values().filter(is_concerned);
        for track in trees.map(|tree| tree.track().clone()).collect::<Vec<_>>() {
            self.tree_input(now, &track, Input::SlowChild { peer });
        }
    }

    /// The shed children of `tree` that get nothing while a sibling lags.
    pub(super) fn waiting_children(&self, tree: &Tree) -> impl Iterator<Item = PeerId> {
        tree.children().map(|(child, _)| child).filter(|child| tree.is_deferred(child) && self.is_live(tree.track()))
    }

    /// Arranges the sites of each paced track in a chain, while another track needs this site's outgoing link: an *unpaced*
    /// (full-speed) track, or one that has met an egress limit. Each copy to a far child slows that track, although the child
    /// itself may not lag.
    pub(super) fn chain_sites(&mut self, now: Instant, tracks: &[TrackName]) {
        if !self.table().has_sites() || now < self.uplink.next_chaining_at {
            return;
        }
        let is_unpaced = |tree: &Tree| tree.load().takes_all();
        let trees = || self.trees.of(tracks).map(|(_, tree)| tree);
        // Few nodes have a far child, and only those read the rows of their site.
        let is_exit = || trees().flat_map(Tree::children).any(|(child, _)| self.is_far(&child));
        if !(trees().any(is_unpaced) || is_exit() && self.has_egress_limit()) {
            return self.uplink.chaining_backoff.reset();
        }
        let mut is_moved = false;
        for track in tracks {
            let Some(tree) = self.trees.get(track).filter(|tree| !is_unpaced(tree) && !tree.load().is_light()) else {
                continue;
            };
            let far: Vec<PeerId> = tree.children().map(|(child, _)| child).filter(|child| self.is_far(child)).collect();
            for child in far {
                self.with_tree(track, |tree, cx| is_moved |= tree.relieve_narrow_link(now, cx, child, false));
            }
        }
        if is_moved {
            self.uplink.next_chaining_at = now + self.uplink.chaining_backoff.wait();
            self.uplink.chaining_backoff.fail();
        }
    }
}
