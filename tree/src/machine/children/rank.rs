//! The priority of children for preemption. A child that can relay ranks above one that cannot, because it adds slots.
//!
//! [`Weakness`] says which child gives its place to a newcomer, and [`Ranked`] which children stay if the uplink is full.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, Row, sort};

use super::{Child, Join};
use crate::{ChildLimit, Context, machine::Tree};

/// How long an orphan's lost parent must have been silent towards this node before the orphan (a node that has lost its parent)
/// may take that parent's slot.
const SILENT_AFTER: Duration = Duration::from_millis(200);

/// The reason why a newcomer outranks a child. The child with the smallest value is replaced first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Weakness {
    /// The child is silent, and the newcomer is its orphan.
    Silent,
    /// The child cannot relay. Such leaves could otherwise take every reachable slot. A displaced leaf displaces no other
    /// node, so there is no cascade.
    CannotRelay,
    /// The child's site comes after the newcomer's in the chain of sites. The smallest subtree is replaced first.
    LaterSite { height: u8 },
    /// The child prefers to be a leaf, and has sent the newcomer here.
    StepsAside,
}

/// The sort key of a child. The greatest is the best to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ranked {
    /// Whether the child can relay.
    feeds: bool,
    /// Whether the child's link carries the track. Shed children wait for those that stay.
    keeps_up: bool,
    /// Whether the child's stream is open. A reservation may never be used.
    pub(super) open: bool,
    /// Whether the child is not on Wi-Fi. A Wi-Fi relay takes airtime from its own children.
    pub(super) wired: bool,
    /// Whether the child has measured its uplink.
    known: bool,
    /// Larger subtrees stay, so that the fewest nodes move.
    height: u8,
    /// The number of children that the child feeds.
    pub(super) fed: u16,
    /// The number of children that the child could feed.
    pub(super) fits: u16,
    pub(super) peer: PeerId,
}

impl Tree {
    // --- Against a newcomer ------------------------------------------------------------------

    /// The weakest of the children that the newcomer outranks.
    pub(super) fn outranked_child(&self, now: Instant, cx: &Context<'_>, join: &Join) -> Option<PeerId> {
        let is_relay = self.joins_as_relay(now, cx, join);
        let weak = self.children.all.iter().filter_map(|(peer, child)| {
            let weakness = if self.is_silent_parent_of(now, cx, peer, join) {
                Weakness::Silent
            } else if is_relay {
                self.weakness_beside_relay(now, cx, peer, child, join)?
            } else {
                return None;
            };
            Some((weakness, *peer))
        });
        weak.min().map(|(_, peer)| peer)
    }

    /// Whether `child` is silent, and the lost parent of the joining orphan. This node must lack only bandwidth, not slots.
    /// In a chain there is no other place for the orphan. Waiting is no option either: the orphan's claim expires before
    /// the link to a dead host times out.
    fn is_silent_parent_of(&self, now: Instant, cx: &Context<'_>, child: &PeerId, join: &Join) -> bool {
        join.lost == Some(*child)
            && self.children.stays(child)
            && cx.links.last_heard(child).is_none_or(|at| now >= at + SILENT_AFTER)
            && self.has_spare_slot(cx)
    }

    /// Whether the newcomer has children or could feed some, and may keep a slot here.
    fn joins_as_relay(&self, now: Instant, cx: &Context<'_>, join: &Join) -> bool {
        let feeds = join.height > 0 && self.uplink_carries_child(now, cx, &join.peer);
        (feeds || self.may_feed(now, cx, &join.peer) == Some(true)) && !cx.slots.is_shedding(&join.peer)
    }

    fn weakness_beside_relay(
        &self,
        now: Instant,
        cx: &Context<'_>,
        peer: &PeerId,
        child: &Child,
        join: &Join,
    ) -> Option<Weakness> {
        if child.is_open() && child.stays() && cx.slots.can_hand_over(peer, &join.peer) {
            // A peer whose uplink carries no child must shed its children anyway; the newcomer may be one of them.
            let is_leaf = child.height == 0
                || !self.uplink_carries_child(now, cx, peer) && child.height <= join.height.saturating_add(1);
            if is_leaf && self.may_feed(now, cx, peer) == Some(false) {
                return Some(Weakness::CannotRelay);
            }
            if self.belongs_below(now, cx, peer, &join.peer) {
                return Some(Weakness::LaterSite { height: child.height });
            }
        }
        if self.steps_aside_for(cx, peer, &join.peer) {
            return Some(Weakness::StepsAside);
        }
        None
    }

    // --- Among each other --------------------------------------------------------------------

    /// The children that are not shed, sorted so that the best to keep come first.
    pub(super) fn ranked_children(&self, now: Instant, cx: &Context<'_>) -> Vec<Ranked> {
        let staying = self.children.all.iter().filter(|(_, child)| child.stays());
        let mut ranked: Vec<Ranked> = staying.map(|(peer, child)| self.rank(now, cx, *peer, child)).collect();
        sort::by(&mut ranked, |a, b| b.cmp(a));
        // Put the best child of this site first, since the other children of this site can only move below that child.
        let near = ranked.iter().position(|child| child.feeds && child.open && cx.peers.is_near(&self.me, &child.peer));
        if let Some(index) = near {
            ranked[..=index].rotate_right(1);
        }
        ranked
    }

    fn rank(&self, now: Instant, cx: &Context<'_>, peer: PeerId, child: &Child) -> Ranked {
        let row = cx.peers.live(&peer);
        let feeds = self.may_feed(now, cx, &peer).unwrap_or(true);
        Ranked {
            feeds,
            keeps_up: !self.is_slow(now, &peer) && !self.shape.load.exceeds(cx.peers.downlink(&peer)),
            open: child.is_open(),
            wired: !cx.peers.is_station(&peer),
            known: cx.peers.known_uplink(&peer).is_some(),
            height: child.height,
            fed: self.listed(cx, &peer).map_or(0, |entry| entry.children),
            fits: if feeds { self.expected_children_max(row) } else { 0 },
            peer,
        }
    }

    /// The number of children that a child with this row (gossiped peer-table entry) is expected to carry.
    fn expected_children_max(&self, row: Option<&Row>) -> u16 {
        let mut most = match (self.shape.load.child_limit, self.shape.best_uplink()) {
            (Some(ChildLimit::Everywhere(most)), _) => most,
            // Assume the fastest known uplink: that this node's uplink is slow says nothing about the child's.
            (_, Some(uplink)) => self.shape.load.fitting_into(uplink),
            (_, None) => self.fit.fitting(),
        };
        let Some(row) = row else { return most };
        if let Some(uplink) = row.uplink {
            most = most.min(self.shape.load.fitting_into(uplink));
        }
        most.min(row.capacity)
    }

    // --- Who can relay -----------------------------------------------------------------------

    /// Whether `peer` can relay this track; `None` if it has no row. The peer must offer slots, and its link must not be
    /// known to be slow. If its uplink is measured, that uplink must carry one child.
    pub(crate) fn may_feed(&self, now: Instant, cx: &Context<'_>, peer: &PeerId) -> Option<bool> {
        let row = cx.peers.live(peer)?;
        Some(row.capacity > 0 && self.uplink_carries_child(now, cx, peer) && !self.is_spent(row))
    }

    /// Whether a row shows a leaf that has slots, but whose uplink is used up by other tracks.
    fn is_spent(&self, row: &Row) -> bool {
        if self.shape.is_unpaced() || row.free == 0 || row.uplink.is_none() {
            return false;
        }
        let entry = row.tracks.get(&self.track);
        entry.is_some_and(|entry| entry.depth.is_some() && entry.free == 0 && entry.children == 0)
    }

    /// Whether the uplink of `peer` can carry one child of this track, as far as is known.
    fn uplink_carries_child(&self, now: Instant, cx: &Context<'_>, peer: &PeerId) -> bool {
        !self.has_slow_link(cx, peer) && !self.is_slow(now, peer)
    }
}
