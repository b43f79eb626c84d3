//! Turns a tree into a chain in one step, by a distributed depth-first ordering.
//!
//! Each node orders its children, and reports the *tail* of its subtree: the last relay in that order, depth first. When only one
//! child fits, the node keeps its first child, and sends each other child to the tail of the child before.
//!
//! ```text
//!      O
//!    ┌─┴─┐
//!    A   D        becomes        O ─▶ A ─▶ B ─▶ C ─▶ D ─▶ E ─▶ F
//!   ┌┴┐ ┌┴┐
//!   B C E F       C moves to B, D to C, and F to E
//! ```
//!
//! A tail has no child that relays, and only one node is sent to it. The moves do not change the order, so all of them happen at
//! once, and none closes a cycle.

use std::time::Instant;

use banyan_gossip::{PeerId, sort};

use crate::{Context, ShedReason, machine::Tree};

/// The sort key of a child in a chain. The least comes first. The key has nothing that the moves change, such as a height.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    cannot_relay: bool,
    is_shed: bool,
    is_only_reserved: bool,
    /// Children in this node's site come first, so that the chain leaves the site only once.
    is_far: bool,
    peer: PeerId,
}

impl Tree {
    /// The last relay below this node, in the order of a chain; `None` if no child relays.
    pub(crate) fn tail(&self, now: Instant, cx: &Context<'_>) -> Option<PeerId> {
        let last = self.places(now, cx).filter(|place| !place.cannot_relay).max()?;
        Some(self.tail_of(last.peer))
    }

    /// Keeps the first child, and sends each other child to the tail of the child before.
    pub(crate) fn shed_into_chain(&mut self, now: Instant, cx: &mut Context<'_>) {
        let mut places: Vec<Place> = self.places(now, cx).filter(|place| !place.is_shed).collect();
        sort::ascending(&mut places);
        let Some((first, others)) = places.split_first() else { return };
        let mut before = first.peer;
        for place in others {
            // If the tail has changed meanwhile, the preceding child will suggest the new one.
            let mut named = vec![self.tail_of(before), before];
            named.dedup();
            self.shed_child(now, cx, place.peer, named, ShedReason::Link);
            if !place.cannot_relay && !place.is_only_reserved {
                before = place.peer;
            }
        }
    }

    fn tail_of(&self, child: PeerId) -> PeerId {
        self.children.all.get(&child).and_then(|child| child.tail).unwrap_or(child)
    }

    fn places(&self, now: Instant, cx: &Context<'_>) -> impl Iterator<Item = Place> {
        self.children.all.iter().map(move |(peer, child)| Place {
            cannot_relay: self.may_feed(now, cx, peer) == Some(false),
            is_shed: !child.stays(),
            is_only_reserved: !child.is_open(),
            is_far: cx.peers.is_far(&self.me, peer),
            peer: *peer,
        })
    }
}
