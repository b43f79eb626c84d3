//! Acts on a bottleneck beyond this node's uplink: a link between sites, or the link of a child.

use std::time::{Duration, Instant};

use banyan_tree::{Input, Tree};

use super::{
    Action, Context, Uplink,
    gauge::{LagContext, SlowPath},
    lag_context,
};
use crate::mesh::Event;

/// A link between sites counts as narrow once a far child has lagged for this long: two redirects have failed to put the sites
/// in their order.
pub(super) const NARROW_AFTER: Duration = Duration::from_secs(3);

impl Uplink {
    /// Handles a child that lags although the uplink has room.
    pub(super) fn on_slow_path(&mut self, now: Instant, cx: &Context<'_>, path: SlowPath) {
        let track = &path.track;
        let peer = path.child;
        let Some(tree) = cx.trees.get(track) else { return };
        // A child that waits for its siblings is expected to lag.
        if tree.is_deferred(&peer) {
            return;
        }
        if path.is_far {
            return self.actions.push(Action::Redirect(path));
        }
        if lag_context(cx, track, &peer) == LagContext::Near && !self.gauge.has_several_near_children() {
            self.congestion.on_slow_child(now, peer);
        }
        if !tree.is_slow(now, &peer) {
            self.actions.push(Action::Event(Event::SlowChild(track.clone(), peer)));
        }
        // The shed children of other tracks would wait for the slow child too.
        let concerned = cx.trees.iter().filter(|(other, tree)| *other == track || has_waiting_child(cx, tree));
        self.actions.extend(concerned.map(|(track, _)| Action::Tree(track.clone(), Input::SlowChild { peer })));
    }

    /// Handles a far child that lags, and that no other site can feed: names the link as a bottleneck.
    pub(super) fn on_narrow_path(&mut self, now: Instant, cx: &Context<'_>, path: SlowPath) {
        if path.lasted < NARROW_AFTER {
            return;
        }
        if path.rate > 0 && self.egress.is_due(now) {
            self.egress.suspect(now, cx, &path.child, path.rate);
        }
        self.report_narrow_link(now, cx, path.track, [cx.me, path.child], path.rate);
    }
}

/// Whether a child in `tree` waits for its siblings.
fn has_waiting_child(cx: &Context<'_>, tree: &Tree) -> bool {
    tree.children().any(|(child, _)| cx.is_waiting(tree, &child))
}
