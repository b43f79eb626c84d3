//! The peers that have a library, and the packages that they offer.
//!
//! Each peer advertises the digest of its catalog (its list of packages) in its *row*, its entry in the gossiped peer table.

use std::collections::{BTreeMap, BTreeSet};

use banyan_gossip::{LibraryDigest, PeerId};
use banyan_library::{
    Swarm,
    catalog::{
        Catalog, Holding,
        merged::{ListedTitle, MergedCatalog},
    },
    manifest::{Manifest, PackageId},
};

use super::Packages;
use crate::library::port::Rows;

/// The catalogs and labels of the live peers.
#[derive(Debug)]
pub(crate) struct PeerCatalogs {
    pub(crate) merged: MergedCatalog,
    /// The digest in the row of each peer that has a library.
    digests: BTreeMap<PeerId, LibraryDigest>,
    /// Also that of this node.
    labels: BTreeMap<PeerId, String>,
    me: PeerId,
}

impl PeerCatalogs {
    pub(crate) fn new(me: PeerId) -> Self {
        Self { merged: MergedCatalog::new(me), digests: BTreeMap::new(), labels: BTreeMap::new(), me }
    }

    /// Takes the rows of all live peers. Returns whether any peer advertises another catalog than before.
    pub(crate) fn handle_rows(&mut self, Rows { rows, own, .. }: Rows) -> bool {
        let digests: BTreeMap<PeerId, LibraryDigest> =
            rows.iter().filter_map(|row| Some((row.peer, row.library.clone()?))).collect();
        for gone in self.digests.keys().filter(|peer| !digests.contains_key(*peer)) {
            self.merged.handle_row(*gone, None);
        }
        self.labels.clear();
        self.labels.extend(own.label.map(|label| (self.me, label)));
        for row in rows {
            self.merged.handle_row(row.peer, row.library);
            self.labels.extend(row.label.map(|label| (row.peer, label)));
        }
        std::mem::replace(&mut self.digests, digests) != self.digests
    }
}

// Each method returns a copy: a caller that held the catalogs while it asked again would deadlock with their writer.
impl Packages {
    /// The peers that have a library.
    pub(crate) fn members(&self) -> BTreeSet<PeerId> {
        self.peers.borrow().digests.keys().copied().collect()
    }

    /// Whether this node has the catalogs that the peers advertise in `rows`.
    pub(crate) fn has_catalogs(&self, rows: &Rows) -> bool {
        let peers = self.peers.borrow();
        rows.rows.iter().all(|row| peers.digests.get(&row.peer) == row.library.as_ref())
            && peers.merged.wanted().is_empty()
    }

    pub(crate) fn label(&self, peer: &PeerId) -> Option<String> {
        self.peers.borrow().labels.get(peer).cloned()
    }

    /// The label of `peer`, or else its id.
    pub(crate) fn name_of(&self, peer: &PeerId) -> String {
        self.label(peer).unwrap_or_else(|| peer.to_string())
    }

    /// The peers whose catalogs list `package`.
    pub(crate) fn swarm(&self, package: PackageId) -> Swarm {
        let mut swarm = Swarm::default();
        for (peer, holding) in self.peers.borrow().merged.holders(package) {
            if holding > Holding::Partial { &mut swarm.seeders } else { &mut swarm.fetchers }.insert(peer);
        }
        swarm
    }

    /// The peers that advertise the package of `manifest` with a wrong size.
    pub(crate) fn misstating(&self, manifest: &Manifest) -> Vec<PeerId> {
        self.peers.borrow().merged.misstating(manifest).collect()
    }

    /// One of the peers that `had` the `package` called `name`, if all of them have replaced it with another.
    pub(crate) fn replaced(&self, package: PackageId, name: &str, had: &BTreeSet<PeerId>) -> Option<PeerId> {
        self.peers.borrow().merged.replaced(package, name, had)
    }

    /// The titles of the peers' catalogs and of `own`, sorted by name.
    pub(crate) fn merged_titles(&self, own: &Catalog) -> Vec<ListedTitle> {
        self.peers.borrow().merged.titles(own)
    }
}
