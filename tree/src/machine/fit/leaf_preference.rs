//! Takes a node that [prefers to be a leaf](banyan_gossip::Row::prefers_leaf) out of a chain.
//!
//! The node sends its child to its parent. A parent with a fast uplink then feeds both, and the node is an extra leaf
//! beside the chain. Any other parent sends the node down the chain, to a faster uplink or to the end.
//!
//! ```text
//! P ─▶ N ─▶ C     becomes     P ─▶ C     or     P ─▶ C ─▶ … ─▶ N
//!                             └──▶ N
//! ```
//!
//! The node still accepts children, so the preference leaves no node without a parent.

use std::time::Instant;

use banyan_gossip::PeerId;

use crate::{
    Context, ShedReason,
    machine::{Tree, sites::is_beyond_site},
};

impl Tree {
    // --- The node that prefers to be a leaf --------------------------------------------------

    /// Sends this node's only child to the parent, if the rows (gossiped peer-table entries) show that the parent will take it.
    pub(crate) fn step_aside(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some(parent) = self.parent() else { return };
        let Some(child) = self.child_to_pass_up(cx, &parent) else { return };
        self.shed_child(now, cx, child, vec![parent], ShedReason::Link);
    }

    fn child_to_pass_up(&self, cx: &Context<'_>, parent: &PeerId) -> Option<PeerId> {
        if self.upstream.is_searching() || self.children.len() != 1 || !self.shape.prefers_leaf(cx.peers, &self.me) {
            return None;
        }
        let (child, _) = self.children.open().next()?;
        if !self.children.stays(&child) || self.shape.prefers_leaf(cx.peers, &child) {
            return None;
        }
        if cx.peers.live(parent)?.free == 0 {
            return None;
        }
        let fed_by_parent = self.listed(cx, parent).map_or(1, |entry| entry.children);
        if self.may_be_extra_leaf(cx, &self.me, parent, fed_by_parent) || !is_beyond_site(cx.peers, &self.me, &child) {
            return Some(child);
        }
        None
    }

    /// Whether `parent`, which has `children` children, can feed one more if `extra_leaf` is among them. The extra leaf's link
    /// limits the rate of the track, so the parent's uplink must carry that rate for each child.
    fn may_be_extra_leaf(&self, cx: &Context<'_>, extra_leaf: &PeerId, parent: &PeerId, children: u16) -> bool {
        let Some(each) = cx.peers.live(extra_leaf).and_then(|row| row.uplink) else { return false };
        let Some(all) = cx.peers.live(parent).and_then(|row| row.uplink) else { return false };
        self.shape.load.is_unpaced_chain()
            && all / (u64::from(children) + 1) >= each
            && !cx.peers.is_far(extra_leaf, parent)
    }

    // --- Its parent --------------------------------------------------------------------------

    /// Ends one extra leaf that no longer fits.
    pub(crate) fn review_extra_leaves(&mut self, now: Instant, cx: &mut Context<'_>) {
        let others = self.children.staying().saturating_sub(1);
        let void =
            self.staying_extra_leaves().find(|extra_leaf| !self.may_be_extra_leaf(cx, extra_leaf, &self.me, others));
        let Some(extra_leaf) = void else { return };
        self.fit.remove_extra_leaf(&extra_leaf);
        self.fit_children(now, cx);
    }

    /// The number of children that do not count towards the origin's limit.
    pub(super) fn extra_leaves(&self) -> u16 {
        if self.shape.load.is_unpaced_chain() { self.staying_extra_leaves().count() as u16 } else { 0 }
    }

    fn staying_extra_leaves(&self) -> impl Iterator<Item = PeerId> {
        self.fit.extra_leaves.iter().copied().filter(|extra_leaf| self.children.stays(extra_leaf))
    }

    /// The peer that becomes an extra leaf if this full node accepts `newcomer`: the newcomer, or its present parent.
    pub(crate) fn extra_leaf_for(&self, cx: &Context<'_>, newcomer: PeerId) -> Option<PeerId> {
        let extra_leaf = if self.shape.prefers_leaf(cx.peers, &newcomer) {
            newcomer
        } else {
            self.child_stepping_aside(cx, &newcomer)?
        };
        let staying = self.children.staying();
        let is_just_full = staying == self.children_max() && self.has_spare_slot(cx);
        if is_just_full && self.may_be_extra_leaf(cx, &extra_leaf, &self.me, staying) { Some(extra_leaf) } else { None }
    }

    /// Whether `child` gives its place to `newcomer` and moves below it. A child does not leave its site for that.
    pub(crate) fn steps_aside_for(&self, cx: &Context<'_>, child: &PeerId, newcomer: &PeerId) -> bool {
        self.child_stepping_aside(cx, newcomer) == Some(*child)
            && self.has_spare_slot(cx)
            && !is_beyond_site(cx.peers, child, newcomer)
    }

    /// The child that has sent `newcomer` here in order to become a leaf.
    fn child_stepping_aside(&self, cx: &Context<'_>, newcomer: &PeerId) -> Option<PeerId> {
        let child = self.listed_parent(cx, newcomer)?;
        let steps_aside = self.children.stays(&child)
            && !self.fit.extra_leaves.contains(&child)
            && self.shape.prefers_leaf(cx.peers, &child)
            && !self.shape.prefers_leaf(cx.peers, newcomer);
        if steps_aside { Some(child) } else { None }
    }
}
