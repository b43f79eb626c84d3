//! A parent's rules for sites: one child for each far site, and a near child before far ones.

use std::time::Instant;

use banyan_gossip::PeerId;

use super::order::Rank;
use crate::{
    Context,
    machine::{Tree, children::Join},
};

impl Tree {
    /// The child to which the asker is referred: the entry of the asker's site, if that is another site and its entry is a child
    /// of this node.
    pub(crate) fn referral_for(&self, now: Instant, cx: &Context<'_>, join: &Join) -> Option<PeerId> {
        if !cx.peers.is_far(&self.me, &join.peer) {
            return None;
        }
        let former = if join.repair { self.listed_parent(cx, &join.peer) } else { None };
        let entry = self.children.peers().find(|child| {
            let is_failing = join.lost == Some(*child) || former == Some(*child);
            cx.peers.is_near(child, &join.peer) && !is_failing && self.is_relay(now, cx, child)
        })?;
        if self.sites.was_referred(now, &join.peer, entry) { None } else { Some(entry) }
    }

    /// Whether the far `child` must give its slot to `newcomer`, and become the newcomer's child.
    pub(crate) fn belongs_below(&self, now: Instant, cx: &Context<'_>, child: &PeerId, newcomer: &PeerId) -> bool {
        self.yields_to_near(now, cx, child, newcomer) || self.yields_to_earlier_site(cx, child, newcomer)
    }

    /// Whether `child` is not shed and, as far as is known, can relay.
    pub(super) fn is_relay(&self, now: Instant, cx: &Context<'_>, child: &PeerId) -> bool {
        self.children.stays(child) && self.may_feed(now, cx, child) != Some(false)
    }

    /// Whether the far `child` must give its slot to the near `newcomer`, and become the newcomer's child.
    fn yields_to_near(&self, now: Instant, cx: &Context<'_>, child: &PeerId, newcomer: &PeerId) -> bool {
        cx.peers.is_far(&self.me, child)
            && cx.peers.is_near(&self.me, newcomer)
            && !self.children.peers().any(|other| cx.peers.is_near(&self.me, &other) && self.is_relay(now, cx, &other))
    }

    /// Whether the far `child` must give its slot to a `newcomer` that the child's site has [sent here](Self::bypass). A chain
    /// has no free place, so two sites can only change their order this way.
    fn yields_to_earlier_site(&self, cx: &Context<'_>, child: &PeerId, newcomer: &PeerId) -> bool {
        let peers = cx.peers;
        [child, newcomer].iter().all(|peer| peers.is_far(&self.me, peer))
            && self.listed_parent(cx, newcomer).is_some_and(|parent| peers.is_near(&parent, child))
            && Rank::near(peers, newcomer).is_well_before(&Rank::near(peers, child))
    }
}
