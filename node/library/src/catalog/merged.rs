//! The catalogs of all nodes, merged.
//!
//! A catalog lists the packages that one node offers. Its digest arrives in that node's row (its entry in the gossiped peer
//! table), and the catalog is fetched whenever the digest changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use banyan_gossip::{LibraryDigest, PeerId};

use super::{Catalog, CatalogError, Entry, Holding, digest};
use crate::manifest::{Manifest, PackageId};

/// Maximum number of peers whose catalogs are stored.
pub const PEERS_MAX: usize = 4096;
/// Maximum total entries in all stored catalogs; a package counts once per peer that offers it. This many entries take
/// about 300 MiB at worst, and usually a quarter of that.
pub const MERGED_ENTRIES_MAX: usize = 500_000;

/// Why a peer's catalog was not stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TakeError {
    /// No peer currently announces a catalog with this digest. The sender is at fault only if the catalog was requested
    /// by this digest.
    #[error("no peer announces this catalog")]
    Unknown,
    /// The catalog is invalid; the peer that announces it is at fault.
    #[error(transparent)]
    Invalid(#[from] CatalogError),
    /// The revision that the peer announces differs from the one in the catalog.
    #[error("the catalog has revision {found}, announced was {announced}")]
    Revision {
        /// The revision in the peer's row.
        announced: u64,
        /// The revision in the catalog.
        found: u64,
    },
    /// The catalogs of all peers have more than [`MERGED_ENTRIES_MAX`] packages.
    #[error("the catalogs of all peers have too many packages")]
    Full,
}

/// The catalogs of all nodes but this one.
#[derive(Debug)]
pub struct MergedCatalog {
    me: PeerId,
    peers: BTreeMap<PeerId, PeerCatalog>,
    /// Total number of entries in all stored catalogs.
    entries: usize,
}

#[derive(Debug)]
struct PeerCatalog {
    /// The digest in the peer's newest row.
    announced: LibraryDigest,
    /// The last accepted catalog, as (digest under which it was announced, catalog). It may be outdated.
    catalog: Option<(LibraryDigest, Arc<Catalog>)>,
    /// Whether the announced catalog was rejected. It is not requested again.
    refused: bool,
    /// Whether the announced catalog exceeded the total entry limit. It is fetched again once the stored catalogs shrink.
    full: bool,
}

/// A title that at least one node offers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedTitle {
    /// The title's name.
    pub name: String,
    /// Number of other peers that have a complete copy of any version.
    pub peers: usize,
    /// The title's versions, sorted by version and package.
    pub versions: Vec<ListedVersion>,
}

/// A version of a title. Different packages with the same name and version are listed separately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedVersion {
    /// The version.
    pub version: String,
    /// The package.
    pub package: PackageId,
    /// The total size of the package's files, in bytes.
    pub bytes: u64,
    /// The number of files in the package.
    pub files: u32,
    /// Other peers that have the complete package.
    pub peers: Vec<PeerId>,
    /// Other peers that have only a part of the package.
    pub partial: Vec<PeerId>,
    /// How much of the package this node has; `None` if it has nothing.
    pub here: Option<Holding>,
}

impl MergedCatalog {
    /// An empty merged catalog for the node `me`.
    #[must_use]
    pub const fn new(me: PeerId) -> Self {
        Self { me, peers: BTreeMap::new(), entries: 0 }
    }

    /// Records the catalog digest from the newest gossip row of `peer`; `None` removes the peer. The digest is accepted
    /// even if its revision is lower than before, which happens when a peer has lost its disk.
    pub fn handle_row(&mut self, peer: PeerId, library: Option<LibraryDigest>) {
        let Some(announced) = library.filter(|_| peer != self.me) else {
            if let Some(held) = self.peers.remove(&peer) {
                self.set_entries(self.entries - held.count());
            }
            return;
        };
        let digest = announced.digest;
        let full = self.peers.len() >= PEERS_MAX;
        match self.peers.get_mut(&peer) {
            Some(held) if held.announced == announced => return,
            Some(held) => (held.announced, held.refused, held.full) = (announced, false, false),
            None if full => return,
            None => {
                self.peers.insert(peer, PeerCatalog { announced, catalog: None, refused: false, full: false });
            }
        }
        // Reuse an identical catalog of another peer. Any error is reported later, when the catalog is fetched.
        if let Some(same) = self.known(digest) {
            let _ = self.take(digest, &same);
        }
    }

    /// Catalogs to fetch, by digest, with the peers that announce them: any of these can be asked.
    #[must_use]
    pub fn wanted(&self) -> BTreeMap<[u8; 32], Vec<PeerId>> {
        let mut wanted: BTreeMap<_, Vec<PeerId>> = BTreeMap::new();
        for (peer, held) in self.peers.iter().filter(|(_, held)| !held.refused && !held.full && !held.is_current()) {
            wanted.entry(held.announced.digest).or_default().push(*peer);
        }
        wanted
    }

    /// Stores a fetched catalog for all peers that announce it, replacing their previous catalogs.
    ///
    /// # Errors
    /// [`TakeError`]. The catalog is then no longer listed as wanted for the peers that announce it.
    pub fn handle_catalog(&mut self, bytes: &[u8]) -> Result<(), TakeError> {
        let digest = digest(bytes);
        if self.announcers(digest).is_empty() {
            return Err(TakeError::Unknown);
        }
        let taken = Catalog::decode(bytes).map_err(TakeError::from);
        let taken = taken.and_then(|catalog| self.take(digest, &Arc::new(catalog)));
        if taken.is_err() && taken != Err(TakeError::Full) {
            let refused = self.peers.values_mut().filter(|held| held.announced.digest == digest && !held.is_current());
            refused.for_each(|held| held.refused = true);
        }
        taken
    }

    fn take(&mut self, digest: [u8; 32], catalog: &Arc<Catalog>) -> Result<(), TakeError> {
        let mut error = None;
        for peer in self.announcers(digest) {
            let Some(held) = self.peers.get_mut(&peer).filter(|held| !held.is_current()) else { continue };
            let (announced, found) = (held.announced.revision, catalog.revision());
            let entries = self.entries - held.count() + catalog.entries().len();
            if announced != found {
                error = Some(TakeError::Revision { announced, found });
            } else if entries > MERGED_ENTRIES_MAX {
                held.full = true;
                error = Some(TakeError::Full);
            } else {
                held.catalog = Some((held.announced.clone(), catalog.clone()));
                self.set_entries(entries);
            }
        }
        error.map_or(Ok(()), Err)
    }

    /// Sets the total number of entries. If the total shrinks, catalogs that exceeded the limit are fetched again.
    fn set_entries(&mut self, entries: usize) {
        if entries < std::mem::replace(&mut self.entries, entries) {
            self.peers.values_mut().for_each(|held| held.full = false);
        }
    }

    fn announcers(&self, digest: [u8; 32]) -> Vec<PeerId> {
        let announcers = self.peers.iter().filter(|(_, held)| held.announced.digest == digest);
        announcers.map(|(peer, _)| *peer).collect()
    }

    fn known(&self, digest: [u8; 32]) -> Option<Arc<Catalog>> {
        let mut current = self.peers.values().filter(|held| held.announced.digest == digest && held.is_current());
        current.next()?.catalog().cloned()
    }

    /// The peers that offer a package, with how much of it they have: the sources of a download.
    pub fn holders(&self, package: PackageId) -> impl Iterator<Item = (PeerId, Holding)> {
        let catalogs = self.peers.iter().filter_map(|(peer, held)| Some((peer, held.catalog()?)));
        catalogs.filter_map(move |(peer, catalog)| Some((*peer, catalog.entry(package)?.holding)))
    }

    /// Returns a peer that has replaced `package` with another package called `name`. `had` lists the former holders of
    /// `package`. `None` if none of them has replaced it, or if one of them still has it or may come back with it.
    #[must_use]
    pub fn replaced(&self, package: PackageId, name: &str, had: &BTreeSet<PeerId>) -> Option<PeerId> {
        let mut replaced = None;
        for peer in had {
            let catalog = self.peers.get(peer)?.catalog()?;
            if catalog.entry(package).is_some_and(|entry| entry.holding > Holding::Partial) {
                return None;
            }
            let is_other = |entry: &Entry| entry.package != package && entry.holding > Holding::Partial;
            if catalog.entries().iter().any(|entry| entry.title.name == name && is_other(entry)) {
                replaced = Some(*peer);
            }
        }
        replaced
    }

    /// The peers that advertise the package with a size that differs from the one in `manifest`.
    pub fn misstating(&self, manifest: &Manifest) -> impl Iterator<Item = PeerId> {
        let entries = self.peers.iter().filter_map(|(peer, held)| Some((peer, held.catalog()?.entry(manifest.id())?)));
        entries.filter(|(_, entry)| !entry.is_of_size(manifest)).map(|(peer, _)| *peer)
    }

    /// All titles that this node or a peer offers, sorted by name, with all versions. A package that peers name
    /// differently is listed under each name.
    #[must_use]
    pub fn titles(&self, own: &Catalog) -> Vec<ListedTitle> {
        let mut titles: BTreeMap<&str, BTreeMap<(&str, PackageId), ListedVersion>> = BTreeMap::new();
        let others = self.peers.iter().filter_map(|(peer, held)| Some((Some(*peer), &**held.catalog()?)));
        for (peer, catalog) in others.chain([(None, own)]) {
            for entry in catalog.entries() {
                let versions = titles.entry(&entry.title.name).or_default();
                let listed = versions.entry((&entry.title.version, entry.package)).or_insert_with(|| ListedVersion {
                    version: entry.title.version.clone(),
                    package: entry.package,
                    bytes: entry.bytes,
                    files: entry.files,
                    peers: Vec::new(),
                    partial: Vec::new(),
                    here: None,
                });
                match peer {
                    // Prefer the local entry's sizes, which are verified.
                    None => (listed.bytes, listed.files, listed.here) = (entry.bytes, entry.files, Some(entry.holding)),
                    Some(peer) if entry.holding == Holding::Partial => listed.partial.push(peer),
                    Some(peer) => listed.peers.push(peer),
                }
            }
        }
        let title = |(name, versions): (&str, BTreeMap<_, ListedVersion>)| {
            let versions: Vec<ListedVersion> = versions.into_values().collect();
            let peers: BTreeSet<PeerId> = versions.iter().flat_map(|version| version.peers.iter().copied()).collect();
            ListedTitle { name: name.to_owned(), peers: peers.len(), versions }
        };
        titles.into_iter().map(title).collect()
    }
}

impl PeerCatalog {
    fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.catalog.as_ref().map(|(_, catalog)| catalog)
    }

    /// Number of entries in the stored catalog.
    fn count(&self) -> usize {
        self.catalog().map_or(0, |catalog| catalog.entries().len())
    }

    /// Whether the stored catalog is the one that the peer currently announces.
    fn is_current(&self) -> bool {
        self.catalog.as_ref().is_some_and(|(announced, _)| *announced == self.announced)
    }
}
