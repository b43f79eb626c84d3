//! An index of the live peers by the site that their rows (one per peer) name. A site is a group of nodes with no bottleneck link
//! between them.

use std::collections::{BTreeMap, BTreeSet};

use super::PeerTable;
use crate::PeerId;

/// The members of each site that has any.
#[derive(Debug, Clone, Default)]
pub(super) struct SiteIndex(BTreeMap<String, BTreeSet<PeerId>>);

impl SiteIndex {
    pub(super) fn insert(&mut self, site: &str, peer: PeerId) {
        match self.0.get_mut(site) {
            Some(members) => drop(members.insert(peer)),
            None => drop(self.0.insert(site.to_owned(), BTreeSet::from([peer]))),
        }
    }

    pub(super) fn remove(&mut self, site: &str, peer: &PeerId) {
        if self.0.get_mut(site).is_some_and(|members| members.remove(peer) && members.is_empty()) {
            self.0.remove(site);
        }
    }
}

impl PeerTable {
    /// The site of a live peer, if its row names one.
    #[must_use]
    pub fn site(&self, peer: &PeerId) -> Option<&str> {
        self.live(peer)?.site.as_deref()
    }

    /// All sites with their live members.
    pub fn sites(&self) -> impl Iterator<Item = (&str, &BTreeSet<PeerId>)> {
        self.derived.sites.0.iter().map(|(site, members)| (site.as_str(), members))
    }

    /// Whether the live peers are in more than one site.
    #[must_use]
    pub fn has_sites(&self) -> bool {
        self.derived.sites.0.len() > 1
    }

    /// The live members of a peer's site, the peer included; `None` without [sites](Self::has_sites).
    #[must_use]
    pub fn site_members(&self, peer: &PeerId) -> Option<&BTreeSet<PeerId>> {
        if self.has_sites() { self.derived.sites.0.get(self.site(peer)?) } else { None }
    }

    /// Whether the mesh has several sites, and `a` and `b` are in the same site.
    #[must_use]
    pub fn is_near(&self, a: &PeerId, b: &PeerId) -> bool {
        self.site_members(a).is_some_and(|members| members.contains(b))
    }

    /// Whether two peers are known to be in different sites.
    #[must_use]
    pub fn is_far(&self, a: &PeerId, b: &PeerId) -> bool {
        self.has_sites() && self.site(a).zip(self.site(b)).is_some_and(|(a, b)| a != b)
    }
}
