//! Takes a node that [prefers to be a leaf](banyan_gossip::unstable::RowExtension::prefers_leaf) out of a chain.
//!
//! The node sends its child to its parent. A parent with a wide uplink then feeds both, and the node is a *spur* of the chain.
//! Any other parent sends the node down the chain, to a wider uplink or to the end.
//!
//! ```text
//! P ─▶ N ─▶ C     becomes     P ─▶ C     or     P ─▶ C ─▶ … ─▶ N
//!                             └──▶ N
//! ```
//!
//! The node still accepts children, so the preference leaves nobody unfed.

use std::time::Instant;

use banyan_gossip::PeerId;

use super::{Tree, sites::is_beyond_site};
use crate::{Context, ShedFor, directive::Effect};

impl Tree {
    /// Sends this node's only child to the parent, if the rows show that the parent will take it.
    pub(super) fn step_aside(&mut self, now: Instant, cx: &mut Context<'_>) -> Effect {
        let is_calm =
            self.upstream.attempt.is_none() && self.children.len() == 1 && self.shape.prefers_leaf(cx.peers, &self.me);
        let child = self.children.iter().find(|(_, child)| is_calm && child.is_open() && child.shed.is_none());
        let Some((parent, child)) = self.parent().zip(child.map(|(peer, _)| *peer)) else { return Effect::None };
        let Some(row) = cx.peers.live(&parent).filter(|row| row.free > 0) else { return Effect::None };
        let children = row.tracks.get(&self.track).map_or(1, |entry| entry.children);
        let has_place =
            self.may_be_spur(cx, &self.me, &parent, children) || !is_beyond_site(cx.peers, &self.me, &child);
        if !has_place || self.shape.prefers_leaf(cx.peers, &child) {
            return Effect::None;
        }
        self.shed_child(now, cx, child, vec![parent], ShedFor::Link);
        Effect::ChildMoves
    }

    /// Whether `parent`, with so many `children`, can feed one more if `spur` is among them. The spur's link limits the rate of
    /// the track, so the parent's uplink must carry that rate for each child.
    fn may_be_spur(&self, cx: &Context<'_>, spur: &PeerId, parent: &PeerId, children: u16) -> bool {
        let uplink = |peer| cx.peers.live(peer)?.uplink;
        let has_room =
            uplink(spur).zip(uplink(parent)).is_some_and(|(each, all)| all / (u64::from(children) + 1) >= each);
        self.shape.is_unpaced_chain() && has_room && !cx.peers.is_far(spur, parent)
    }

    /// Ends one spur that no longer fits. The estimates on which a spur rests may have been too low or too high.
    pub(super) fn review_spurs(&mut self, now: Instant, cx: &mut Context<'_>) -> Effect {
        let others = self.staying().saturating_sub(1);
        let is_void = |peer: &PeerId| self.stays(peer) && !self.may_be_spur(cx, peer, &self.me, others);
        let void = self.children.iter().find(|(peer, child)| child.is_spur && is_void(peer)).map(|(peer, _)| *peer);
        let Some(child) = void.and_then(|peer| self.children.get_mut(&peer)) else { return Effect::None };
        child.is_spur = false;
        self.fit_children(now, cx);
        Effect::Acted
    }

    /// The number of children that do not count towards the origin's limit.
    pub(super) fn spurs(&self) -> u16 {
        if !self.shape.is_unpaced_chain() {
            return 0;
        }
        self.children.values().filter(|child| child.is_spur && child.shed.is_none()).count() as u16
    }

    /// The child that has sent `newcomer` here in order to become a leaf.
    fn child_stepping_aside(&self, cx: &Context<'_>, newcomer: &PeerId) -> Option<PeerId> {
        let child =
            self.listed_parent(cx, newcomer).filter(|child| self.stays(child) && !self.children[child].is_spur)?;
        (self.shape.prefers_leaf(cx.peers, &child) && !self.shape.prefers_leaf(cx.peers, newcomer)).then_some(child)
    }

    /// The peer that becomes a spur if this full node accepts `newcomer`: the newcomer, or its present parent.
    pub(super) fn spur_for(&self, cx: &Context<'_>, newcomer: PeerId) -> Option<PeerId> {
        let spur = if self.shape.prefers_leaf(cx.peers, &newcomer) {
            newcomer
        } else {
            self.child_stepping_aside(cx, &newcomer)?
        };
        let is_just_full = self.staying() == self.children_max() && self.has_spare_slot(cx);
        (is_just_full && self.may_be_spur(cx, &spur, &self.me, self.staying())).then_some(spur)
    }

    /// The child that gives its place to `newcomer` and moves below it. A child does not leave its site for that.
    pub(super) fn child_to_bypass(&self, cx: &Context<'_>, newcomer: &PeerId) -> Option<PeerId> {
        let child = self.child_stepping_aside(cx, newcomer)?;
        (self.has_spare_slot(cx) && !is_beyond_site(cx.peers, &child, newcomer)).then_some(child)
    }
}
