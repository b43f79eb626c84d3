//! Keeps the number of children within what the uplink carries, and passes the track's [`Load`] down.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::Tree;
use crate::{Context, Load, ShedFor, wire::ChildLimit};

/// Time for which a child with a slow link may not relay.
const SLOW_CHILD_PERIOD: Duration = Duration::from_secs(60);
/// Time for which that ban outlasts a move. A new parent needs about 2 s to find the link slow.
const SLOW_AFTER_MOVE: Duration = Duration::from_secs(4);
/// Longest wait of an urgent search; see [`Tree::cap_if_urgent`].
const URGENT_WAIT: Duration = Duration::from_millis(500);

impl Tree {
    /// Caps a search's `wait` if the track takes most of an uplink. The tree may then have only one free place, and
    /// finding it is urgent: meanwhile the parent's uplink is overloaded, or this node's claim on a reliable track is
    /// running out.
    pub(super) fn cap_if_urgent(&self, wait: Duration) -> Duration {
        let is_urgent = self.shape.is_tight() && (self.parent().is_some() || self.upstream.lost.is_some());
        if is_urgent { wait.min(URGENT_WAIT) } else { wait }
    }

    /// Whether this node has refused an unattached peer for lack of a slot since `then`.
    #[must_use]
    pub fn turned_away_since(&self, then: Instant) -> bool {
        self.refused_full_at.is_some_and(|at| at >= then)
    }

    /// The number of children that are not shed, reservations included.
    #[must_use]
    pub fn staying(&self) -> u16 {
        let staying = self.children.values().filter(|child| child.shed.is_none()).count();
        u16::try_from(staying).unwrap_or(u16::MAX)
    }

    /// Applies a new load, which this node has measured as the origin or received from its parent.
    pub(super) fn on_load(&mut self, now: Instant, cx: &mut Context<'_>, load: Load) {
        let load = self.carry_over_ban(now, cx, load);
        let before = std::mem::replace(&mut self.shape.load, load);
        // Nobody knows yet how many children of this rate fit. Moves would gather children at the shallow nodes.
        if before.is_light() && !load.is_light() {
            self.pause_moves(now);
        } else if before.uplink.is_none() {
            self.postpone_moves(now);
        }
        let was_calling = before.stripes.is_some_and(|stripes| stripes.calling);
        if was_calling && !self.shape.is_calling() {
            self.end_calls();
        }
        if load.stripes.is_some() {
            self.update_fork(now, cx);
        }
        if before.children_max != load.children_max || before.stripes.is_some() != load.stripes.is_some() {
            // Send the new limit at once: the children must know it before they get join requests.
            self.pulse(now);
            self.fit_children(now, cx);
        } else if before.stripes != load.stripes {
            self.pulse(now);
        }
    }

    /// Adds the former parent's ban on relaying to the `load` of a new parent: a slow link moves with its node. If either parent
    /// is far, the move may have left the true bottleneck behind.
    fn carry_over_ban(&mut self, now: Instant, cx: &Context<'_>, load: Load) -> Load {
        let Some(parent) = self.parent() else { return load };
        if ChildLimit::decode(&load) == ChildLimit::Banned {
            self.upstream.banned = Some((parent, now));
            return load;
        }
        let is_far = |peer: &PeerId| cx.peers.is_far(&self.me, peer);
        self.upstream
            .banned
            .take_if(|(by, at)| *by == parent || now >= *at + SLOW_AFTER_MOVE || is_far(by) || is_far(&parent));
        Load { children_max: load.children_max.or(self.upstream.banned.map(|_| 0)), ..load }
    }

    /// Whether the link of a child was found to be too slow for the track.
    #[must_use]
    pub fn is_slow(&self, now: Instant, child: &PeerId) -> bool {
        self.children.get(child).is_some_and(|child| child.slow_until.is_some_and(|until| until > now))
    }

    /// The load to report to `child`.
    pub(super) fn load_for(&self, now: Instant, child: &PeerId) -> Option<Load> {
        let (uplink, stripes) = (self.shape.best_uplink(), self.stripes_below());
        let limit = match self.shape.child_limit() {
            _ if self.is_slow(now, child) => ChildLimit::Banned,
            // A ban concerns only this node's own link.
            ChildLimit::Banned => ChildLimit::None,
            limit => limit,
        };
        let load = Load { children_max: limit.encode(), uplink, stripes, ..self.shape.load };
        (load != Load::default()).then_some(load)
    }

    /// Bars a child with a slow link from relaying for [`SLOW_CHILD_PERIOD`].
    pub(super) fn on_slow_child(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        let Some(child) = self.children.get_mut(&peer) else { return };
        if child.slow_until.replace(now + SLOW_CHILD_PERIOD).is_some_and(|until| until > now) {
            return;
        }
        self.pulse(now);
        // Shed children wait until the others have caught up, and a slow one never does. So choose again who stays.
        if !self.shape.is_calling() && self.children.values().any(|child| child.is_shed_for(ShedFor::Link)) {
            self.keep_shed_children(usize::MAX);
            self.fit_children(now, cx);
        }
    }

    /// Lets up to `count` children stay that were shed for lack of bandwidth.
    pub(super) fn keep_shed_children(&mut self, count: usize) {
        let shed = self.children.values_mut().filter(|child| child.is_shed_for(ShedFor::Link));
        shed.take(count).for_each(|child| child.shed = None);
    }

    /// Whether `child` is shed, and gets only the bandwidth that the other children leave.
    #[doc(hidden)]
    #[must_use]
    pub fn is_deferred(&self, child: &PeerId) -> bool {
        self.children.get(child).is_some_and(|child| child.deferred)
    }

    /// The maximum number of children on this track. Both the uplink's bandwidth and the origin's limit apply.
    #[must_use]
    pub fn children_max(&self) -> u16 {
        if self.shape.is_narrow() {
            return self.narrow_children_max();
        }
        self.fitting.min(self.shape.load.children_max.map_or(u16::MAX, |most| most.saturating_add(self.spurs())))
    }

    /// The child limit for new joins. Until this node has its own limit or measurement, it assumes its ancestors' uplink.
    pub(super) fn admitted_max(&self) -> u16 {
        let inherited = self
            .shape
            .load
            .uplink
            .filter(|_| self.fitting == u16::MAX && self.shape.uplink.is_none() && !self.shape.is_narrow());
        self.children_max()
            .min(self.cautious_max())
            .min(inherited.map_or(u16::MAX, |carries| self.shape.load.fitting_into(carries)))
    }

    /// Applies a new limit: the node's uplink carries `children_max` children of this track.
    pub(super) fn on_fit(&mut self, now: Instant, cx: &mut Context<'_>, children_max: u16, uplink: Option<u64>) {
        let before = std::mem::replace(&mut self.shape.uplink, uplink);
        self.fitting = children_max;
        if before != uplink {
            // The remaining children must know the limit before the shed children ask to join them.
            self.pulse(now);
        }
        self.fit_children(now, cx);
    }

    pub(super) fn fit_children(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.shape.is_calling() {
            return;
        }
        let (staying, cap) = (self.staying(), self.children_max());
        if staying > cap {
            self.shed_to_planned_places(now, cx, usize::from(staying - cap));
            if self.shape.is_narrow() {
                // This node can now be a lender. So the remaining child may become a fork, and accept the shed child.
                self.pulse(now);
            }
        } else {
            self.keep_shed_children(usize::from(cap - staying));
        }
    }
}
