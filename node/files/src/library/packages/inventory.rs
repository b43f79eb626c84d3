//! The *inventory*: a snapshot of the packages on this node, and of the catalogs that list them.
//!
//! A *catalog* is the list of packages that peers fetch from this node. A *root* is an open shared folder. A *transfer* is a
//! package that `banyan send` has made.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use banyan_gossip::sort;
use banyan_library::{
    Sender,
    catalog::{AllowList, Catalog, ENTRIES_MAX, Entry, Holding},
    manifest::PackageId,
};
use banyan_system::logging;

use super::{
    Holdings,
    held::Held,
    root::{Fault, Local, Root},
    snapshot::Snapshot,
};

/// The revision of every catalog of this node. No reader orders catalogs by it, but the digest covers it. With a constant
/// revision, nodes with the same packages have the same digest, and each fetches one catalog instead of one per peer.
const REVISION: u64 = 0;

/// The packages on this node at one moment. It never changes, so readers hold no lock.
#[derive(Debug, Clone)]
pub(crate) struct Inventory {
    /// Counts the changes of the catalogs and of `damaged`. 0 until the local packages have been listed once.
    pub(crate) changes: u64,
    /// The catalog of all packages on this node.
    pub(crate) own: Arc<Catalog>,
    /// The catalog that other nodes see.
    pub(crate) announced: Arc<Catalog>,
    /// The packages in `own` whose files no longer match what was fetched.
    pub(crate) damaged: BTreeSet<PackageId>,
    /// The senders of the local packages that are transfers.
    pub(crate) senders: BTreeMap<PackageId, Sender>,
    /// The locations of the intact packages and of the running downloads.
    pub(crate) held: BTreeMap<PackageId, Held>,
    /// What this node is sending.
    pub(super) snapshots: BTreeMap<PackageId, Arc<Snapshot>>,
    /// The packages that were sent to some nodes only. They are in no catalog, and are served to those who know their ids.
    unlisted: BTreeSet<PackageId>,
}

impl Default for Inventory {
    fn default() -> Self {
        let empty = Arc::new(Catalog::new(REVISION, Vec::new()).expect("no packages are not too many"));
        Self {
            changes: 0,
            own: Arc::clone(&empty),
            announced: empty,
            damaged: BTreeSet::new(),
            senders: BTreeMap::new(),
            held: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            unlisted: BTreeSet::new(),
        }
    }
}

impl Inventory {
    /// Whether peers may fetch the local `package`.
    pub(crate) fn is_served(&self, package: PackageId) -> bool {
        self.announced.entry(package).is_some() || self.unlisted.contains(&package)
    }

    /// The inventory that replaces this one for `holdings`.
    pub(super) fn refreshed(&self, holdings: &Holdings, allow: &AllowList) -> Self {
        let Gathered { intact, withheld, damaged, senders } = Gathered::new(holdings);
        let (mut offered, held): (Vec<Entry>, BTreeMap<PackageId, Held>) =
            intact.into_iter().map(|(package, (entry, held))| (entry, (package, held))).unzip();
        // A copy that differs from its manifest is listed for the node's user, but not offered to peers.
        let mut entries: Vec<Entry> =
            offered.iter().filter(|it| !withheld.contains_key(&it.package)).cloned().collect();
        entries.extend(withheld.into_values());
        sort::by_key(&mut entries, |entry| entry.package);

        offered.retain(|entry| allow.permits(entry));
        let is_unlisted = |entry: &Entry| {
            Sender::of_version(&entry.title.version).is_some()
                && !held.get(&entry.package).is_some_and(Held::is_for_all)
        };
        let unlisted: BTreeSet<PackageId> = offered.iter().filter(|it| is_unlisted(it)).map(|it| it.package).collect();
        offered.retain(|entry| !unlisted.contains(&entry.package));
        let snapshots =
            holdings.snapshots.values().filter(|it| it.attributes.for_all && !held.contains_key(&it.manifest.id()));
        offered.extend(
            snapshots.map(|snapshot| Entry::new(&snapshot.manifest, snapshot.transfer_name.title(), Holding::Complete)),
        );
        sort::by_key(&mut offered, |entry| entry.package);
        // A stored transfer may have a time as its version, which peers would mistake for an author's newest version.
        for entry in &mut offered {
            if let Some(sender) = senders.get(&entry.package) {
                entry.title.version = sender.version();
            }
        }

        let (own, announced) = (Arc::clone(&self.own), Arc::clone(&self.announced));
        let snapshots = holdings.snapshots.clone();
        let mut next = Self { changes: self.changes, own, announced, damaged, senders, held, snapshots, unlisted };
        if self.lists(&entries, &offered, &next.damaged) {
            return next;
        }
        let own = Catalog::new(REVISION, entries.clone()).unwrap_or_else(|_| self.truncated_catalog(entries, allow));
        for root in holdings.roots() {
            report_left_out(root, &own);
        }
        offered.retain(|entry| own.entry(entry.package).is_some() || next.snapshots.contains_key(&entry.package));
        if !self.lists(own.entries(), &offered, &next.damaged) {
            (next.own, next.announced) = (Arc::new(own), Arc::new(Catalog::fitting(REVISION, offered)));
            next.changes += 1;
        }
        next
    }

    fn lists(&self, own: &[Entry], offered: &[Entry], damaged: &BTreeSet<PackageId>) -> bool {
        self.changes > 0 && self.own.entries() == own && self.announced.entries() == offered && self.damaged == *damaged
    }

    /// Builds a truncated catalog when not all packages fit. Packages on the allow list have priority, then packages that
    /// the previous catalog listed; ties are ordered by title.
    fn truncated_catalog(&self, mut entries: Vec<Entry>, allow: &AllowList) -> Catalog {
        let all = entries.len();
        sort::by_cached_key(&mut entries, |entry| {
            (!allow.permits(entry), self.own.entry(entry.package).is_none(), entry.title.clone())
        });
        let catalog = Catalog::fitting(REVISION, entries);
        logging::warn!(
            packages = all,
            listed = catalog.entries().len(),
            "there are too many packages to list them all"
        );
        catalog
    }
}

/// The packages of all roots and downloads, each once.
#[derive(Default)]
struct Gathered {
    intact: BTreeMap<PackageId, (Entry, Held)>,
    /// The packages of which every complete copy differs from its manifest.
    withheld: BTreeMap<PackageId, Entry>,
    /// Those of `withheld` that differ by more than later transfers of their parts.
    damaged: BTreeSet<PackageId>,
    senders: BTreeMap<PackageId, Sender>,
}

impl Gathered {
    fn new(holdings: &Holdings) -> Self {
        let mut all = Self::default();
        for (package, partial) in &holdings.partials {
            let sender = Sender::of_package(&partial.title, &partial.manifest, &partial.authors);
            all.senders.extend(sender.map(|sender| (*package, sender)));
            let entry = Entry::new(&partial.manifest, partial.title.clone(), Holding::Partial);
            all.intact.insert(*package, (entry, Held::Partial(Arc::clone(partial))));
        }
        for root in holdings.roots() {
            for (folder, local) in &*root.packages() {
                all.senders.extend(local.sender().map(|sender| (local.package(), sender)));
                all.add(root, folder, local);
            }
        }
        all.withheld
            .retain(|package, _| all.intact.get(package).is_none_or(|(entry, _)| entry.holding == Holding::Partial));
        all.damaged.retain(|package| all.withheld.contains_key(package));
        all
    }

    fn add(&mut self, root: &Arc<Root>, folder: &str, local: &Local) {
        let entry = local.entry();
        let Some(manifest) = local.intact_manifest().cloned() else {
            if !local.has_only_newer_parts() {
                self.damaged.insert(entry.package);
            }
            self.withheld.insert(entry.package, entry);
            return;
        };
        let is_first = self.intact.get(&entry.package).is_none_or(|(_, known)| match known {
            Held::Complete { folder: other, local: known, .. } => local.rank(folder) < known.rank(other),
            Held::Partial(_) | Held::Sent(_) => true,
        });
        if is_first {
            let (root, folder, local) = (Arc::clone(root), folder.to_owned(), local.clone());
            self.intact.insert(entry.package, (entry, Held::Complete { root, folder, manifest, local }));
        }
    }
}

/// Lets `root` report those of its packages for which the catalog `own` has no room.
fn report_left_out(root: &Root, own: &Catalog) {
    let packages = root.packages();
    let mut left_out = packages.values().filter(|local| own.entry(local.package()).is_none());
    let text = left_out.next().map(|local| {
        let which = match left_out.count() {
            0 => local.title.name.clone(),
            more => format!("{} and {more} more", local.title.name),
        };
        format!("{which}: left out, since a node lists and shares at most {ENTRIES_MAX} packages")
    });
    root.set_fault(Fault::TooMany, text);
}
