//! Plans new places for the children that no longer fit. All are shed at once, and each is told whom to ask: first the
//! staying children, then the children that were shed before it. So a star becomes a tree in one step, and no single peer
//! gets all the requests.

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::PeerId;

use super::{Tree, children::Child};
use crate::{Context, ShedFor, message::TRY_INSTEAD_MAX, wire::ChildLimit};

impl Tree {
    /// The children that are not shed, sorted so that the best to keep come first. Children that can relay rank highest.
    /// Among those, larger subtrees rank higher, so that the fewest nodes move.
    fn ranked(&self, now: Instant, cx: &Context<'_>) -> Vec<Ranked> {
        // Assume the fastest known uplink for the children: that this node's uplink is slow says nothing about theirs.
        let best = self.shape.best_uplink().map_or(self.fitting, |carries| self.shape.load.fitting_into(carries));
        let each = match self.shape.child_limit() {
            ChildLimit::Everywhere(most) => most,
            ChildLimit::None | ChildLimit::Banned => best,
        };
        let rank = |(peer, child): (&PeerId, &Child)| {
            let row = cx.peers.live(peer);
            let fed = row.and_then(|row| row.tracks.get(&self.track)).map_or(0, |entry| entry.children);
            let feeds = self.may_feed(now, cx, peer).unwrap_or(true);
            let uplink = row.and_then(|row| row.uplink);
            let each = uplink.map_or(each, |carries| each.min(self.shape.load.fitting_into(carries)));
            let fits = if feeds { each.min(row.map_or(each, |row| row.capacity)) } else { 0 };
            Ranked {
                feeds,
                keeps_up: !self.is_slow(now, peer),
                open: child.is_open(),
                known: uplink.is_some(),
                height: child.height,
                fed,
                fits,
                peer: *peer,
            }
        };
        let mut ranked: Vec<Ranked> =
            self.children.iter().filter(|(_, child)| child.shed.is_none()).map(rank).collect();
        ranked.sort_unstable_by(|a, b| b.cmp(a));
        // Put the best child of this site first, since the other children of this site can only move below that child.
        let is_near_relay = |child: &Ranked| child.feeds && child.open && cx.peers.is_near(&self.me, &child.peer);
        if let Some(index) = ranked.iter().position(is_near_relay) {
            ranked[..=index].rotate_right(1);
        }
        ranked
    }

    /// Sheds `over` children, each to a planned place. The remaining and the shed children then form a subtree, in which
    /// each node feeds as many children as its uplink is expected to carry.
    pub(super) fn shed_to_planned_places(&mut self, now: Instant, cx: &mut Context<'_>, over: usize) {
        let mut ranked = self.ranked(now, cx);
        let mut going = ranked.split_off(ranked.len().saturating_sub(over));
        going.sort_by_key(|child| cx.peers.is_far(&self.me, &child.peer));
        let mut places = Places::default();
        ranked.iter().for_each(|staying| places.add(0, staying));
        for child in going {
            if !child.open {
                // A child with only a reservation gets no planned place, so no other child is sent to it.
                self.shed_child(now, cx, child.peer, Vec::new(), ShedFor::Link);
                continue;
            }
            // Prefer a place in the child's own site, then a place in this node's site, then any place.
            let has_place_near = |of: &&PeerId| places.free.values().any(|(peer, _)| cx.peers.is_near(of, peer));
            let near = [&child.peer, &self.me].into_iter().find(has_place_near).copied();
            let (level, named) = places.take(|peer| near.is_none_or(|near| cx.peers.is_near(&near, peer)));
            let named = if named.is_empty() { self.fallback_parents(now, cx, child.peer) } else { named };
            self.shed_child(now, cx, child.peer, named, ShedFor::Link);
            places.add(level, &child);
        }
    }

    /// If this node has more children than fit: the children that it will keep, in random order. Otherwise `None`.
    pub(super) fn staying_children(&mut self, now: Instant, cx: &Context<'_>) -> Option<Vec<PeerId>> {
        let fit = self.admitted_max();
        if self.staying() <= fit {
            return None;
        }
        let mut staying: Vec<PeerId> = self.ranked(now, cx).into_iter().map(|child| child.peer).collect();
        staying.truncate(usize::from(fit.max(1)));
        self.rng.shuffle(&mut staying);
        Some(staying)
    }

    /// The peers to suggest to a shed child for which this subtree has no place: this node's parent and siblings.
    fn fallback_parents(&mut self, now: Instant, cx: &Context<'_>, child: PeerId) -> Vec<PeerId> {
        let Some(parent) = self.upstream.parent.as_ref() else {
            return self.try_instead(now, cx, child);
        };
        let others = parent.siblings.iter().copied().filter(|peer| *peer != child);
        std::iter::once(parent.peer).chain(others).take(TRY_INSTEAD_MAX).collect()
    }
}

/// The sort key of a child.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ranked {
    /// Whether the child can relay.
    feeds: bool,
    /// Whether the child's link carries the track. Shed children wait for those that stay.
    keeps_up: bool,
    /// Whether the child's stream is open. A reservation may never be used.
    open: bool,
    /// Whether the child has measured its uplink.
    known: bool,
    height: u8,
    /// The number of children that the child feeds. `fits` is the number that it could feed.
    fed: u16,
    fits: u16,
    peer: PeerId,
}

/// Places for shed children, the nearest to this node first.
#[derive(Debug, Default)]
struct Places {
    /// Maps (level, order of insertion) to (peer to ask, number of its free places).
    free: BTreeMap<(usize, usize), (PeerId, u16)>,
    found: usize,
}

impl Places {
    /// Adds the free places of `child` at `level`. Also adds the places at its children, to which `child` redirects seekers.
    fn add(&mut self, level: usize, child: &Ranked) {
        let below = child.fed.min(child.fits).saturating_mul(child.fits);
        for (level, room) in [(level, child.fits.saturating_sub(child.fed)), (level + 1, below)] {
            if room > 0 {
                self.free.insert((level, self.found), (child.peer, room));
                self.found += 1;
            }
        }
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
