//! Local deduplication: fills a download with extents that are already on this machine. They may come from the version
//! being replaced, from its `local/` folder, or from any other package. Each extent is verified like an extent from a peer.

use std::{collections::HashMap, sync::Arc, time::Instant};

use banyan_library::{
    FolderLocation,
    manifest::{FileEntry, Manifest},
    piece::{Extent, Hash, PIECE_BYTES},
    store::{Access, Store, path_of},
    transaction::TransactionError,
};

use super::Receiver;
use crate::library::{
    error::LibraryError,
    exchange::DiskDownload,
    jobs::Job,
    packages::{Content, Opened, Root},
};

/// Where the files of a manifest lie in a root, or may lie.
#[derive(Debug, Clone)]
pub(crate) enum Places {
    /// Under their paths in this folder.
    Package(String),
    ReceivedFolder(FolderLocation),
}

/// A folder from which extents may be copied: it holds, or once held, the files of `manifest`.
pub(crate) struct Donor {
    root: Arc<Root>,
    places: Places,
    manifest: Arc<Manifest>,
}

impl Places {
    /// The path of `file` in the root's store.
    pub(crate) fn of(&self, file: &FileEntry) -> Option<String> {
        match self {
            Self::Package(folder) => Some(path_of(folder, file.path.as_str())),
            Self::ReceivedFolder(location) => location.path(file.path.as_str()).map(|path| location.place(path)),
        }
    }

    /// Whether anything is there. Blocks.
    fn exist_in(&self, root: &Root) -> bool {
        let (Self::Package(top) | Self::ReceivedFolder(FolderLocation { top, .. })) = self;
        root.library.store().metadata(top).is_ok_and(|found| found.is_some())
    }
}

impl Receiver {
    /// The packages from which extents may be copied for a download into `folder` of the root `into`. Packages that are
    /// hidden from peers are excluded, except for the package being replaced.
    pub(super) fn donors(&self, into: &Arc<Root>, folder: &str) -> Vec<Donor> {
        let mut donors = Vec::new();
        for root in self.packages.roots() {
            for (name, local) in &*root.packages() {
                let is_replaced = Arc::ptr_eq(&root, into) && name == folder;
                if let Some(manifest) =
                    local.manifest().filter(|_| is_replaced || self.packages.permits(&local.entry()))
                {
                    let places = match &local.content {
                        Content::Received(received, _) => Places::ReceivedFolder(received.location.clone()),
                        _ => Places::Package(name.clone()),
                    };
                    donors.push(Donor { root: Arc::clone(&root), places, manifest: Arc::clone(manifest) });
                }
            }
        }
        donors
    }
}

/// Copies missing extents from local files into `download`, which replaces the files at `old` in `root`. Blocks.
pub(crate) fn fill(
    download: &mut DiskDownload,
    (root, old): (&Arc<Root>, &[Places]),
    donors: &[Donor],
    job: &Job,
) -> Result<(), LibraryError> {
    let manifest = Arc::clone(download.manifest());
    let missing = |download: &DiskDownload, extent: &Extent| !download.have().contains(*extent);
    let mut wanted: HashMap<&Hash, Vec<Extent>> = HashMap::new();
    for (index, file) in manifest.files().iter().enumerate() {
        for (extent, hash) in manifest.extents_of(index).map(Extent).zip(extent_hashes(file)) {
            if missing(download, &extent) {
                wanted.entry(hash).or_default().push(extent);
            }
        }
    }
    let stored =
        download.have().iter().filter_map(|extent| manifest.locate(extent)).map(|at| u64::from(at.bytes)).sum();
    let mut copier = Copier { download, job, buffer: Vec::new(), stored };
    // The hash of an extent depends on its offset, so an extent with the same hash is at the same offset in the donor's file.
    for donor in donors {
        for file in donor.manifest.files() {
            let extents: Vec<Extent> =
                extent_hashes(file).iter().filter_map(|hash| wanted.get(hash)).flatten().copied().collect();
            copier.copy(&donor.root, (&donor.places, file), extents)?;
        }
    }
    // Also try the files at the same paths, even if no hash matched. They may be in no manifest. Or a file may have
    // grown beyond one extent, which changes the hash of its first extent.
    for places in old.iter().filter(|places| places.exist_in(root)) {
        for (index, file) in manifest.files().iter().enumerate() {
            copier.copy(root, (places, file), manifest.extents_of(index).map(Extent).collect())?;
        }
    }
    Ok(())
}

/// Writes `bytes` as `extent`, and syncs the download if that is due. Returns `false` if they do not match the extent's hash.
/// Blocks.
pub(super) fn write_extent(
    download: &mut DiskDownload,
    extent: Extent,
    bytes: &[u8],
) -> Result<bool, TransactionError> {
    match download.write_extent(Instant::now(), extent, bytes) {
        Err(TransactionError::Extent(_)) => return Ok(false),
        written => written?,
    };
    if download.is_checkpoint_due(Instant::now()) {
        download.checkpoint()?;
    }
    Ok(true)
}

/// The hashes of a file's extents, in order.
fn extent_hashes(file: &FileEntry) -> &[Hash] {
    match file.size {
        0 => &[],
        size if size <= u64::from(PIECE_BYTES) => std::slice::from_ref(&file.root),
        _ => &file.pieces,
    }
}

struct Copier<'a> {
    download: &'a mut DiskDownload,
    job: &'a Job,
    buffer: Vec<u8>,
    /// Bytes that the download has.
    stored: u64,
}

impl Copier<'_> {
    /// Tries to copy `extents` from `file` at `places`. Extents that are missing or differ are left to be downloaded.
    fn copy(
        &mut self,
        root: &Arc<Root>,
        (places, file): (&Places, &FileEntry),
        mut extents: Vec<Extent>,
    ) -> Result<(), LibraryError> {
        extents.retain(|extent| !self.download.have().contains(*extent));
        if extents.is_empty() {
            return Ok(());
        }
        let Some(Ok(file)) = places.of(file).map(|path| root.library.store().open(&path, Access::Read)) else {
            return Ok(());
        };
        let file = Opened::Stored(Arc::clone(root), file);
        for extent in extents {
            if !self.job.keep_going() {
                return Ok(());
            }
            let Some(at) = self.download.manifest().locate(extent) else { continue };
            self.buffer.resize(at.bytes as usize, 0);
            if file.read(at.offset, &mut self.buffer).is_some() && write_extent(self.download, extent, &self.buffer)? {
                self.stored += u64::from(at.bytes);
                self.job.set_bytes(self.stored, self.download.manifest().bytes());
            }
        }
        Ok(())
    }
}
