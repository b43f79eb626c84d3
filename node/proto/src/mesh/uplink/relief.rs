//! Acts on a bottleneck beyond this node's uplink: a link between sites, or the link of a child.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::{Input, Tree};

use super::gauge::SlowPath;
use crate::mesh::{Event, Mesh, Output};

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
        if path.is_far && !self.is_congested(child) {
            return self.relieve_link(now, path);
        }
        if !tree.is_slow(now, child) {
            self.outputs.push_back(Output::Event(Event::SlowChild(track.clone(), *child)));
        }
        self.mark_slow(now, track, *child);
    }

    /// Asks the far child of `path` to find a parent in a third site. If there is none, names the link as a bottleneck.
    fn relieve_link(&mut self, now: Instant, path: &SlowPath) {
        let (any_order, mut moves) = (path.lasted >= ANY_ORDER_AFTER, false);
        self.with_tree(&path.track, |tree, cx| {
            tree.clear_slow(&path.child);
            moves = tree.relieve_narrow_link(now, cx, path.child, any_order);
        });
        if moves {
            return;
        }
        self.report_narrow_link(now, path);
        if any_order && path.rate > 0 && self.uplink.egress.is_due(now) {
            self.limit_egress(now, &path.child, path.rate);
        }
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
}
