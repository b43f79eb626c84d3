//! The sites of a download's peers, and the choice of sources by site.
//!
//! A site is a group of nodes with no bottleneck link between them; *near* peers are in this node's site.

use std::collections::{BTreeMap, BTreeSet};

use banyan_gossip::PeerId;

/// Maximum number of nodes in a site that fetch from outside. The nodes with the lowest ids are chosen, and every node
/// of the site uses all of them as sources.
pub(super) const OWNERS_MAX: usize = 8;
/// Up to this many sites fetch only from sites with a complete copy. If more sites are fetching, they also use each other.
const SERVED_SITES_MAX: usize = 4;

/// The position of a peer relative to this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Position {
    /// The peer's site, if it has one.
    pub site: Option<String>,
    /// Whether the peer is in this node's site.
    pub is_near: bool,
    /// Whether the network path to the peer showed queueing delay at the last measurement.
    pub queues: Option<bool>,
}

/// The positions of the peers that have a library, in a mesh with several sites.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// This node.
    pub me: PeerId,
    /// The positions of the other nodes. A node that is not listed counts as being outside, in an unknown site.
    pub peers: BTreeMap<PeerId, Position>,
    /// The peer that pushes the package to this node.
    pub pusher: Option<PeerId>,
}

impl Topology {
    /// Whether `peer` is in this node's site.
    #[must_use]
    pub fn is_near(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|position| position.is_near)
    }

    pub(super) fn near(&self) -> impl Iterator<Item = PeerId> {
        self.peers.iter().filter(|(_, position)| position.is_near).map(|(peer, _)| *peer)
    }

    pub(super) fn has_near(&self) -> bool {
        self.near().next().is_some()
    }

    fn site(&self, peer: &PeerId) -> Option<&str> {
        self.peers.get(peer)?.site.as_deref()
    }

    pub(super) fn queues(&self, peer: &PeerId) -> Option<bool> {
        self.peers.get(peer)?.queues
    }

    /// Returns the `sources` to avoid: those in other sites without a complete copy. `whole` lists the sources that have one.
    ///
    /// Fetching a piece from such a site loads that site's link a second time. This is worthwhile only if the complete
    /// copies are behind a narrow link themselves, or would have to serve many sites.
    pub(super) fn detours<'a>(&self, whole: &[PeerId], sources: impl Iterator<Item = &'a PeerId>) -> BTreeSet<PeerId> {
        let stocked: BTreeSet<&str> = whole.iter().filter_map(|peer| self.site(peer)).collect();
        let third = sources.filter(|peer| !self.is_near(peer)).filter_map(|peer| Some((*peer, self.site(peer)?)));
        let third: Vec<(PeerId, &str)> = third.filter(|(_, site)| !stocked.contains(site)).collect();
        let sites: BTreeSet<&str> = third.iter().map(|(_, site)| *site).collect();
        if stocked.is_empty() || sites.len() >= SERVED_SITES_MAX {
            return BTreeSet::new();
        }
        let is_narrow = whole.iter().all(|peer| self.queues(peer) == Some(true));
        third
            .into_iter()
            .map(|(peer, _)| peer)
            .filter(|peer| !(is_narrow && self.queues(peer) == Some(false)))
            .collect()
    }

    /// Returns the `targets` of this node's push that are together in another site. They are left out of the ring, and
    /// [exempt](crate::push::Offers::exempt) from offers. A target that is alone in its site stays in the ring: it has
    /// nobody to divide the pieces with, and a busy host may be mistaken for a site.
    #[must_use]
    pub fn exempt(&self, targets: &[PeerId]) -> Vec<PeerId> {
        let far = targets.iter().filter(|peer| !self.is_near(peer) && self.site(peer).is_some());
        let has_company = |peer: &&PeerId| targets.iter().any(|it| it != *peer && self.site(it) == self.site(peer));
        far.filter(has_company).copied().collect()
    }

    /// Those of the `others` targets of a push that are in a ring with this node. `None` if this node is [exempt](Self::exempt).
    #[must_use]
    pub fn ring(&self, others: &[PeerId]) -> Option<Vec<PeerId>> {
        let pusher = self.pusher?;
        if !self.is_near(&pusher) && others.iter().any(|peer| self.is_near(peer)) {
            return None;
        }
        let mut outside = self.exempt(others);
        outside.retain(|peer| self.site(peer) != self.site(&pusher));
        Some(others.iter().copied().filter(|peer| !outside.contains(peer)).collect())
    }

    /// Chooses at most `count` of the `holders` as sources. The pushing peer comes first, then the nodes that fetch for
    /// this site from outside, some complete copies, outside peers up to a quarter of `count`, and near peers. Within
    /// each group the order of `holders` decides. `is_whole` says whether a peer has a complete copy.
    #[must_use]
    pub fn choose(&self, holders: &[PeerId], is_whole: impl Fn(&PeerId) -> bool, count: usize) -> BTreeSet<PeerId> {
        let (near, outside): (Vec<PeerId>, Vec<PeerId>) = holders.iter().partition(|peer| self.is_near(peer));
        let fetching: BTreeSet<PeerId> = near.iter().copied().filter(|peer| !is_whole(peer)).collect();
        let some_whole = |peers: &[PeerId]| -> Vec<PeerId> {
            peers.iter().copied().filter(|peer| is_whole(peer)).take(count.div_ceil(8)).collect()
        };
        let ranked = (self.pusher.filter(|peer| holders.contains(peer)).into_iter())
            .chain(fetching.into_iter().take(OWNERS_MAX))
            .chain(some_whole(&near))
            .chain(some_whole(&outside))
            .chain(outside.iter().copied().take(count / 4))
            .chain(near.iter().copied())
            .chain(outside.iter().copied());
        let mut chosen = BTreeSet::new();
        for peer in ranked {
            if chosen.len() < count {
                chosen.insert(peer);
            }
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_has_the_pushers_site_and_those_that_are_alone_in_theirs() {
        let sites = ["a", "a", "a", "b", "b", "c"];
        let peer = |node: usize| PeerId::from_key_bytes([node as u8; 32]);
        let peers = |nodes: &[usize]| -> Vec<PeerId> { nodes.iter().copied().map(peer).collect() };
        let topology = |me: usize| {
            let position =
                |it: usize| Position { site: Some(sites[it].into()), is_near: sites[it] == sites[me], queues: None };
            let peers = (0..sites.len()).filter(|it| *it != me).map(|it| (peer(it), position(it))).collect();
            Topology { me: peer(me), peers, pusher: (me != 0).then_some(peer(0)) }
        };
        assert_eq!(topology(0).exempt(&peers(&[1, 2, 3, 4, 5])), peers(&[3, 4]));
        assert_eq!(topology(1).ring(&peers(&[2, 3, 4, 5])), Some(peers(&[2, 5])));
        assert_eq!(topology(5).ring(&peers(&[1, 2, 3, 4])), Some(peers(&[1, 2])));
        assert_eq!(topology(3).ring(&peers(&[4, 5, 1, 2])), None);
    }
}
