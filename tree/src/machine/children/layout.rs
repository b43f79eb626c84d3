//! Plans new places for the children that no longer fit. All are shed (told to find another parent) at once, and each is told
//! whom to ask: first the staying children, then the children that were shed before it. So a star becomes a tree in one step, and
//! no single peer gets all the requests.

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::{PeerId, sort, table::PeerTable};

use super::rank::Ranked;
use crate::{Context, ShedReason, machine::Tree, message::TRY_INSTEAD_MAX};

impl Tree {
    /// Sheds `over` children, each to a planned place. The remaining and the shed children then form a subtree, in which
    /// each node feeds as many children as its uplink is expected to carry.
    pub(crate) fn shed_to_planned_places(&mut self, now: Instant, cx: &mut Context<'_>, over: usize) {
        let mut ranked = self.ranked_children(now, cx);
        // Children on Wi-Fi get no children of their own while a wired child can take them.
        if ranked.iter().any(|child| child.wired && child.fits > 0) {
            for station in ranked.iter_mut().filter(|child| !child.wired) {
                station.fits = 0;
            }
        }
        let mut going = ranked.split_off(ranked.len().saturating_sub(over));
        sort::by_key(&mut going, |child| cx.peers.is_far(&self.me, &child.peer));
        let mut places = Places::default();
        for staying in &ranked {
            places.add(0, staying);
        }
        for child in going {
            if !child.open {
                // A child with only a reservation gets no planned place, so no other child is sent to it.
                self.shed_child(now, cx, child.peer, Vec::new(), ShedReason::Link);
                continue;
            }
            // Prefer a place in the child's own site, then a place in this node's site, then any place.
            let near = [child.peer, self.me].into_iter().find(|of| places.has_one_near(cx.peers, of));
            let (level, mut named) = places.take(|peer| near.is_none_or(|near| cx.peers.is_near(&near, peer)));
            if named.is_empty() {
                named = self.fallback_parents(now, cx, child.peer);
            }
            self.shed_child(now, cx, child.peer, named, ShedReason::Link);
            places.add(level, &child);
        }
    }

    /// The peers to suggest to a shed child for which this subtree has no place: this node's parent and siblings.
    fn fallback_parents(&mut self, now: Instant, cx: &Context<'_>, child: PeerId) -> Vec<PeerId> {
        let Some(parent) = self.upstream.parent() else {
            return self.try_instead(now, cx, child);
        };
        let others = parent.siblings.iter().copied().filter(|peer| *peer != child);
        std::iter::once(parent.peer).chain(others).take(TRY_INSTEAD_MAX).collect()
    }
}

/// Places for shed children, the nearest to this node first.
#[derive(Debug, Default)]
struct Places {
    /// Maps (level, order of insertion) to (peer to ask, number of its free places).
    free: BTreeMap<(usize, usize), (PeerId, u16)>,
    found: usize,
}

impl Places {
    /// Adds the free places of `child` at `level`. Also adds the places at its children, to which `child` redirects joining
    /// nodes.
    fn add(&mut self, level: usize, child: &Ranked) {
        let below = child.fed.min(child.fits).saturating_mul(child.fits);
        for (level, room) in [(level, child.fits.saturating_sub(child.fed)), (level + 1, below)] {
            if room > 0 {
                self.free.insert((level, self.found), (child.peer, room));
                self.found += 1;
            }
        }
    }

    fn has_one_near(&self, peers: &PeerTable, of: &PeerId) -> bool {
        self.free.values().any(|(peer, _)| peers.is_near(of, peer))
    }

    /// Takes the shallowest place whose peer satisfies `suits`.
    /// Returns the level of the node placed there, and the peers to ask: the place's peer first, then fallbacks.
    fn take(&mut self, suits: impl Fn(&PeerId) -> bool) -> (usize, Vec<PeerId>) {
        let mut named: Vec<PeerId> = Vec::new();
        for (peer, _) in self.free.values().filter(|(peer, _)| suits(peer)) {
            if !named.contains(peer) {
                named.push(*peer);
            }
            if named.len() == TRY_INSTEAD_MAX {
                break;
            }
        }
        let Some((&key, (_, room))) = self.free.iter_mut().find(|(_, (peer, _))| suits(peer)) else {
            return (0, named);
        };
        *room -= 1;
        if *room == 0 {
            self.free.remove(&key);
        }
        (key.0 + 1, named)
    }
}
