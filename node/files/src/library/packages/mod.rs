//! The packages on this node, and those that its peers offer.
//!
//! A package lies in a shared folder (`folders`, `root`), or is a *snapshot* that is being sent from where it lies
//! (`snapshot`). The other parts of the library read an [`Inventory`] of them, and read files through [`Held`].

mod folders;
mod held;
mod inventory;
mod list_file;
mod lookup;
mod metadata;
mod peers;
mod placement;
mod root;
mod selector;
mod snapshot;
mod watching;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use banyan_gossip::LibraryDigest;
use banyan_library::{
    catalog::{AllowList, Entry},
    manifest::PackageId,
};
use banyan_system::lock;
use tokio::sync::{Notify, mpsc, watch};

use self::folders::Folder;
pub(crate) use self::{
    folders::OpenedRoot,
    held::{Held, Opened, Partial},
    inventory::Inventory,
    list_file::ListFile,
    lookup::{Found, short_id},
    metadata::anchored,
    peers::PeerCatalogs,
    placement::Paused,
    root::{
        Content, DownloadParams, Local, Root, differences, folder_for, is_named_after, list_paths, now_ms, now_ns,
        now_s, unpacker,
    },
    selector::compare_versions,
    snapshot::{Files, SendSettings, SentHashes, Snapshot, hop_on_disk},
};
pub use self::{
    folders::{FolderState, SavedFolders},
    selector::{ID_DIGITS_MIN, Selector},
    snapshot::{Links, Listing, ReadRequest, Unread},
};
use super::context::Context;

/// The owner of the shared folders and of this node's catalog.
#[derive(Debug)]
pub(crate) struct Packages {
    cx: Arc<Context>,
    allow: AllowList,
    holdings: Mutex<Holdings>,
    /// The lock is held while a folder is opened or closed.
    saved_folders: tokio::sync::Mutex<SavedFolders>,
    /// Only the task that fetches catalogs changes these.
    peers: watch::Receiver<PeerCatalogs>,
    opened: mpsc::Sender<OpenedRoot>,
    /// Notified when the catalog's digest may have changed. Only one task may wait on it.
    pub(crate) digest_changed: Notify,
}

/// The places in which packages lie, and the last inventory of them.
#[derive(Debug, Default)]
struct Holdings {
    folders: Vec<Folder>,
    /// Downloads that are under way.
    partials: BTreeMap<PackageId, Arc<Partial>>,
    snapshots: BTreeMap<PackageId, Arc<Snapshot>>,
    inventory: Arc<Inventory>,
}

impl Packages {
    /// No packages yet. Each folder that is opened is reported on `opened`.
    pub(crate) fn new(
        cx: Arc<Context>,
        allow: AllowList,
        peers: watch::Receiver<PeerCatalogs>,
        opened: mpsc::Sender<OpenedRoot>,
    ) -> Self {
        let saved_folders = SavedFolders::load(cx.data_dir.as_deref()).into();
        Self { cx, allow, holdings: Mutex::default(), saved_folders, peers, opened, digest_changed: Notify::new() }
    }

    pub(crate) fn inventory(&self) -> Arc<Inventory> {
        Arc::clone(&lock(&self.holdings).inventory)
    }

    /// Takes a new inventory after a root has changed, and advertises the catalog if that has changed too.
    pub(crate) fn refresh(&self) {
        self.change(|_| {});
    }

    fn change(&self, change: impl FnOnce(&mut Holdings)) {
        let mut holdings = lock(&self.holdings);
        change(&mut holdings);
        let next = holdings.inventory.refreshed(&holdings, &self.allow);
        if next.changes != holdings.inventory.changes {
            self.digest_changed.notify_one();
        }
        holdings.inventory = Arc::new(next);
    }

    /// Lets peers fetch the pieces of a running download.
    pub(crate) fn add_partial(&self, partial: Arc<Partial>) {
        self.change(|holdings| drop(holdings.partials.insert(partial.manifest.id(), partial)));
    }

    pub(crate) fn remove_partial(&self, package: PackageId) {
        self.change(|holdings| drop(holdings.partials.remove(&package)));
    }

    /// Lets peers fetch `snapshot`, in place of the one that it `replaces`.
    pub(crate) fn add_snapshot(&self, snapshot: Arc<Snapshot>, replaces: Option<PackageId>) {
        self.change(|holdings| {
            holdings.snapshots.retain(|package, _| Some(*package) != replaces);
            holdings.snapshots.insert(snapshot.manifest.id(), snapshot);
        });
    }

    pub(crate) fn remove_snapshot(&self, package: PackageId) {
        self.change(|holdings| drop(holdings.snapshots.remove(&package)));
    }

    /// The snapshot with the id `package`, if this node is sending it.
    pub(crate) fn snapshot(&self, package: PackageId) -> Option<Arc<Snapshot>> {
        self.inventory().snapshots.get(&package).cloned()
    }

    /// This node's complete or partial copy of `package`, if peers may fetch it.
    pub(crate) fn held(&self, package: PackageId) -> Option<Held> {
        let inventory = self.inventory();
        let snapshot = inventory.snapshots.get(&package).cloned().map(Held::Sent);
        match inventory.held.get(&package).filter(|_| inventory.is_served(package)) {
            Some(held @ Held::Complete { .. }) => Some(held.clone()),
            partial => snapshot.or(partial.cloned()),
        }
    }

    /// Whether the node's allow list lets peers see `entry`.
    pub(crate) fn permits(&self, entry: &Entry) -> bool {
        self.allow.permits(entry)
    }

    /// The catalog's digest, which this node gossips. A node that has only sent something has no library.
    pub(crate) fn digest(&self) -> Option<LibraryDigest> {
        let Holdings { folders, inventory, .. } = &*lock(&self.holdings);
        (!folders.is_empty() || !inventory.announced.entries().is_empty()).then(|| inventory.announced.digest())
    }

    /// This node's advertised catalog, encoded, if its digest is `digest`.
    pub(crate) fn own_catalog(&self, digest: [u8; 32]) -> Option<Vec<u8>> {
        let announced = &self.inventory().announced;
        (announced.digest().digest == digest).then(|| announced.encode())
    }

    /// Drops the roots when the node stops, so that remaining handles do not keep the folders locked.
    pub(crate) fn release(&self) {
        *lock(&self.holdings) = Holdings::default();
    }

    /// In tests: advertises `catalog`, whatever this node holds.
    #[cfg(feature = "fault-injection")]
    pub(crate) fn announce(&self, catalog: banyan_library::catalog::Catalog) {
        Arc::make_mut(&mut lock(&self.holdings).inventory).announced = Arc::new(catalog);
        self.digest_changed.notify_one();
    }
}
