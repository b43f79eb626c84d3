//! Where the peers of a download are, and which of them to ask.

use std::collections::{BTreeMap, BTreeSet};

use banyan_gossip::PeerId;

/// Most nodes of a site that fetch from outside: those with the lowest ids. Every node of the site follows them all.
pub(super) const OWNERS_MAX: usize = 8;
/// Maximum number of sites that fetch only from sites with a whole copy. If more fetch, they also use each other.
const SERVED_SITES_MAX: usize = 4;

/// The position of a peer relative to this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Position {
    /// The peer's site, if it has one.
    pub site: Option<String>,
    /// Whether that is this node's site.
    pub is_near: bool,
    /// Whether the path to the peer had a queue when it was last measured.
    pub queues: Option<bool>,
}

/// The peers that share folders, in a mesh with several sites.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Surroundings {
    /// This node.
    pub me: PeerId,
    /// The other nodes. One that is missing counts as outside, in an unknown site.
    pub peers: BTreeMap<PeerId, Position>,
    /// The peer that pushes the package to this node.
    pub pusher: Option<PeerId>,
}

impl Surroundings {
    pub(super) fn is_near(&self, peer: &PeerId) -> bool {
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

    fn queues(&self, peer: &PeerId) -> Option<bool> {
        self.peers.get(peer)?.queues
    }

    /// The `sources` in third sites that should be spared, given the sources with a `whole` copy.
    ///
    /// A piece from a third site loads that site's link a second time. That pays only if the whole copies lie behind a
    /// narrow link themselves, or would have to serve many sites.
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

    /// The `targets` of a push from this node to [exempt](crate::push::Offers::exempt) from its offers: those in other
    /// sites. If every node has a site of its own, sites carry no information and no target is exempt.
    #[must_use]
    pub fn exempt(&self, targets: &[PeerId]) -> Vec<PeerId> {
        let far: Vec<PeerId> =
            targets.iter().copied().filter(|peer| !self.is_near(peer) && self.site(peer).is_some()).collect();
        let sites: BTreeSet<&str> = far.iter().filter_map(|peer| self.site(peer)).collect();
        if sites.len() < far.len() || targets.iter().any(|peer| self.is_near(peer)) { far } else { Vec::new() }
    }

    /// Chooses at most `count` of the `holders` as sources: the pusher, the owners of this site, a quarter from outside,
    /// then near ones. Within each group the order of `holders` decides. `is_whole` tells who has a whole copy.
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
