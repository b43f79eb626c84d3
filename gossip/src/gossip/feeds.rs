//! The choice of this node's *feeds*: its eager-push links (as in Plumtree), which forward other nodes' ops (signed gossip
//! updates) to it.
//!
//! A peer is *near* if it is in this node's site, and *far* if it is in another. In a mesh of one site, the fastest links stay
//! feeds and the slow ones are [pruned](super::push). With several sites, that would leave most nodes with far feeds, and each op
//! would travel between two sites dozens of times. So in such a mesh a node chooses its feeds, and *keeps* them:
//!
//! - A node's feeds are links to near peers. One of these peers has a lower id than the node.
//! - A node that has no near link to a lower id is a *gateway*, and also keeps far feeds. Following the feeds to lower
//!   ids therefore always leads to a gateway, and no group of near nodes feeds only itself.
//! - Any other far link is pruned once it delivers an op from its own site that a feed has already delivered. The only
//!   link between two sites is never pruned.

use std::collections::BTreeSet;

use super::Gossip;
use crate::{PeerId, message::Message};

/// Number of feeds that a gateway keeps from other sites. They are from different sites if possible, since one may stall.
const FAR_FEEDS: usize = 2;

impl Gossip {
    /// The target number of links that push ops to this node. It is one less in a large mesh, where duplicates are costly.
    pub(super) fn feeds(&self) -> usize {
        let large = self.table.live_len() > self.config.table_rows_max / 2;
        if large { self.config.feeds.saturating_sub(1).max(1) } else { self.config.feeds }
    }

    /// Grafts (un-prunes) the chosen feeds. If none are chosen, grafts pruned links until enough links feed this node.
    pub(super) fn find_feeds(&mut self) {
        let kept = self.feeds_by_site();
        for peer in self.push.keep(&kept) {
            self.graft(peer);
        }
        if !kept.is_empty() {
            return;
        }
        while let Some(peer) = self.push.link_to_graft(self.feeds(), &mut self.rng) {
            self.graft(peer);
        }
    }

    /// The link to prune when the link to `newcomer` makes one feed too many. The first link goes first: it usually leads to a
    /// bootstrap node, which would otherwise feed the whole mesh. The node with the lowest id keeps that link, since the ops of
    /// nodes that reach only the bootstrap node need a way out.
    pub(super) fn spare_feed(&mut self, newcomer: PeerId) -> PeerId {
        let Some(first) = self.push.take_introducer() else { return newcomer };
        let is_lowest = self.table.iter_live().all(|row| row.peer >= self.me || row.peer == first);
        if is_lowest { newcomer } else { first }
    }

    /// Chooses the feeds anew if the row (gossiped peer-table entry) of `peer` may have changed which links are near.
    pub(super) fn on_row_changed(&mut self, peer: &PeerId) {
        let has_sites = self.table.has_sites();
        let is_linked = *peer == self.me || self.push.is_linked(peer);
        if std::mem::replace(&mut self.had_sites, has_sites) != has_sites || has_sites && is_linked {
            self.find_feeds();
        }
    }

    /// The number of feeds that must deliver an op of `author` before a duplicate from `from` causes that link to be pruned.
    pub(super) fn feeds_before_prune(&self, from: &PeerId, author: &PeerId) -> usize {
        let is_second_way =
            self.push.has_chosen_feeds() && self.table.is_far(&self.me, from) && self.table.is_near(from, author);
        if is_second_way { 1 } else { self.feeds() }
    }

    /// Whether `peer` is far, and neither end feeds the other. Only the periodic comparison of tables uses such a link.
    pub(super) fn is_spare_far_link(&self, peer: &PeerId) -> bool {
        self.push.has_chosen_feeds() && self.table.is_far(&self.me, peer) && self.push.is_pruned_both_ways(peer)
    }

    pub(super) fn graft(&mut self, peer: PeerId) {
        self.push.graft(&peer);
        self.send(peer, Message::Graft);
    }

    /// The feeds to keep; none if this node has no near link.
    fn feeds_by_site(&self) -> BTreeSet<PeerId> {
        let table = &self.table;
        let me = &self.me;
        if !table.has_sites() {
            return BTreeSet::new();
        }
        let (near, mut far): (Vec<_>, Vec<_>) =
            self.push.links_by_preference(self.salt).into_iter().partition(|peer| table.is_near(me, peer));
        let lower = near.iter().find(|peer| *peer < me);
        let others = near.iter().filter(|peer| Some(*peer) != lower);
        let far_feeds = match (near.len(), lower) {
            (0, _) => 0,
            (_, None) => FAR_FEEDS,
            (near, Some(_)) => FAR_FEEDS.saturating_sub(near),
        };
        let mut sites = BTreeSet::new();
        let repeats: BTreeSet<PeerId> = far.iter().copied().filter(|peer| !sites.insert(table.site(peer))).collect();
        far.sort_by_key(|peer| repeats.contains(peer));
        lower.into_iter().chain(others).take(self.feeds()).chain(far.iter().take(far_feeds)).copied().collect()
    }
}
