//! The alternative parents that a node suggests: to a peer that it refuses or sends away, and as backups to a child.

use std::time::Instant;

use banyan_gossip::{PeerId, sort};

use super::Child;
use crate::{Context, config::BACKUPS_WANTED, machine::Tree, message::TRY_INSTEAD_MAX};

/// The sort key of a child as a suggestion. The least is named first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Suggestion {
    /// 0 if the child is in the joining node's site, 1 if it is in this node's, else 2.
    site_crossings: u8,
    is_poor_relay: bool,
    is_full: bool,
    is_unmeasured: bool,
    is_only_reserved: bool,
    /// A random tie-breaker, which spreads the joining nodes over equally good children.
    lot: u32,
    peer: PeerId,
}

impl Tree {
    /// Other peers that `joiner` may ask: this node's children, those with free slots first.
    /// If this node is leaving, it suggests its parent and its backups instead.
    pub(super) fn try_instead(&mut self, now: Instant, cx: &Context<'_>, joiner: PeerId) -> Vec<PeerId> {
        let mut named = if self.leaving.is_some() {
            self.parent().into_iter().chain(self.backups().iter().copied()).collect()
        } else if self.children.staying() > self.admitted_max() {
            self.children_to_keep(now, cx)
        } else {
            self.places_below(now, cx, joiner)
        };
        named.retain(|peer| *peer != joiner);
        named.truncate(TRY_INSTEAD_MAX);
        named
    }

    /// The children that this node will keep when it sheds its surplus, in random order.
    fn children_to_keep(&mut self, now: Instant, cx: &Context<'_>) -> Vec<PeerId> {
        let mut kept: Vec<PeerId> = self.ranked_children(now, cx).into_iter().map(|child| child.peer).collect();
        kept.truncate(usize::from(self.admitted_max().max(1)));
        self.rng.shuffle(&mut kept);
        kept
    }

    /// The nodes below this one that are most likely to take `joiner`, the best first.
    fn places_below(&mut self, now: Instant, cx: &Context<'_>, joiner: PeerId) -> Vec<PeerId> {
        let mut suggestions = Vec::new();
        for (peer, child) in &self.children.all {
            if *peer != joiner && child.stays() {
                let lot = self.rng.u32(..);
                suggestions.push(self.suggestion(cx, joiner, *peer, child, lot));
            }
        }
        sort::ascending(&mut suggestions);
        let last = self.end_of_chain(now, cx, joiner);
        let children = suggestions.into_iter().map(|child| child.peer).filter(|peer| Some(*peer) != last);
        last.into_iter().chain(children).collect()
    }

    fn suggestion(&self, cx: &Context<'_>, joiner: PeerId, peer: PeerId, child: &Child, lot: u32) -> Suggestion {
        let site_crossings = match (cx.peers.is_far(&joiner, &peer), cx.peers.is_far(&self.me, &peer)) {
            (false, _) => 0,
            (true, false) => 1,
            (true, true) => 2,
        };
        let free = cx.peers.live(&peer).and_then(|row| Some(row.free.min(row.tracks.get(&self.track)?.free)));
        Suggestion {
            site_crossings,
            is_poor_relay: !child.is_good_relay,
            is_full: free == Some(0),
            is_unmeasured: cx.peers.known_uplink(&peer).is_none(),
            is_only_reserved: !child.is_open(),
            lot,
            peer,
        }
    }

    /// The last node of a chain, which is suggested directly. Otherwise each node would send the joining node to the next.
    fn end_of_chain(&self, now: Instant, cx: &Context<'_>, joiner: PeerId) -> Option<PeerId> {
        if self.admitted_max() != 1 {
            return None;
        }
        let last = self.tail(now, cx)?;
        // A joining node from this site belongs in this site's part of the chain.
        if cx.peers.is_near(&self.me, &joiner) && cx.peers.is_far(&self.me, &last) {
            return None;
        }
        Some(last)
    }

    /// A few siblings of `child`, which it can use as backup parents.
    pub(super) fn siblings_of(&mut self, child: PeerId) -> Vec<PeerId> {
        let mut others = self.children.select(Child::is_open);
        others.retain(|peer| *peer != child);
        self.rng.shuffle(&mut others);
        others.truncate(BACKUPS_WANTED);
        others
    }
}
