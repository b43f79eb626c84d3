//! Passes the track's [`Load`] down the tree, and with it the ban on relaying for a child whose link is slow.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use crate::{ChildLimit, Context, Load, machine::Tree};

/// Time for which a child with a slow link may not relay.
const SLOW_CHILD_PERIOD: Duration = Duration::from_secs(60);
/// Time for which that ban outlasts a move. A new parent needs about 2 s to find the link slow.
const SLOW_AFTER_MOVE: Duration = Duration::from_secs(4);

impl Tree {
    /// Applies a new load, which this node has measured as the origin or received from its parent.
    pub(crate) fn on_load(&mut self, now: Instant, cx: &mut Context<'_>, load: Load) {
        let load = self.carry_over_ban(now, cx, load);
        let limit_before = self.children_max();
        let before = std::mem::replace(&mut self.shape.load, load);
        // The fan-out at this rate is not known yet. Moves would now pile children onto the shallow nodes.
        if before.is_light() && !load.is_light() {
            self.moves.pause(now);
        } else if before.uplink.is_none() {
            self.postpone_moves(now);
        }
        if before != load {
            // Send a heartbeat now: the children must know a new limit before they get join requests, and periodic heartbeats
            // would spread it by only one level per interval.
            self.send_heartbeat_round(now);
        }
        if self.children_max() != limit_before {
            self.fit_children(now, cx);
        }
    }

    /// Adds the former parent's ban on relaying to the `load` of a new parent: a slow link moves with its node. If either parent
    /// is far, the move may have left the true bottleneck behind.
    fn carry_over_ban(&mut self, now: Instant, cx: &Context<'_>, load: Load) -> Load {
        let Some(parent) = self.parent() else { return load };
        if load.is_banned() {
            self.fit.banned = Some((parent, now));
            return load;
        }
        let Some((by, at)) = self.fit.banned else { return load };
        let has_crossed = cx.peers.is_far(&self.me, &by) || cx.peers.is_far(&self.me, &parent);
        if by == parent || now >= at + SLOW_AFTER_MOVE || has_crossed {
            self.fit.banned = None;
        } else if load.child_limit.is_none() {
            return Load { child_limit: Some(ChildLimit::Banned), ..load };
        }
        load
    }

    /// The load to report to `child`.
    pub(crate) fn load_for(&self, now: Instant, child: &PeerId) -> Option<Load> {
        let child_limit = match self.shape.load.child_limit {
            _ if self.is_slow(now, child) => Some(ChildLimit::Banned),
            // A ban concerns only this node's own link.
            Some(ChildLimit::Banned) => None,
            limit => limit,
        };
        let load = Load { child_limit, uplink: self.shape.best_uplink(), ..self.shape.load };
        if load == Load::default() { None } else { Some(load) }
    }

    /// Bars a child with a slow link from relaying for [`SLOW_CHILD_PERIOD`].
    pub(crate) fn on_slow_child(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        if !self.children.contains(&peer) {
            return;
        }
        let was_slow = self.fit.is_slow(now, &peer);
        self.fit.slow_until.insert(peer, now + SLOW_CHILD_PERIOD);
        if was_slow {
            return;
        }
        self.send_heartbeat_round(now);
        // Shed children are paused until the others have caught up, which a slow child never does. So choose again which stay.
        if self.children.keep_deferred() {
            self.fit_children(now, cx);
        }
    }
}
