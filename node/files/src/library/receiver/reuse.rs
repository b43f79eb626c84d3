//! Local deduplication: fills a download with extents that are already on this machine. They may come from the version
//! being replaced, from its `local/` folder, or from any other package. Each extent is verified like an extent from a peer.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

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

    /// Opens `file` for reading. Blocks.
    fn open(&self, root: &Arc<Root>, file: &FileEntry) -> Option<Opened> {
        Some(Opened::Stored(Arc::clone(root), root.library.store().open(&self.of(file)?, Access::Read).ok()?))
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
    let stored =
        download.have().iter().filter_map(|extent| manifest.locate(extent)).map(|at| u64::from(at.bytes)).sum();
    let mut copier = Copier { download, job, buffer: Vec::new(), stored };
    let mut wanted = if donors.is_empty() { BTreeSet::new() } else { copier.missing_by_hash() };
    // The hash of an extent depends on its offset, so an extent with the same hash is at the same offset in the donor's file.
    for donor in donors {
        for file in donor.manifest.files() {
            let mut opened = None;
            for key in extent_hashes(file).iter().map(key_of) {
                // Many files may be equal. Each is copied once, and a donor that fails for one is not tried for the others.
                while let Some(&(_, extent)) = wanted.range((key, Extent(0))..=(key, Extent(u32::MAX))).next()
                    && let Some(opened) = opened.get_or_insert_with(|| donor.places.open(&donor.root, file))
                    && copier.copy(opened, extent)?
                {
                    wanted.remove(&(key, extent));
                }
            }
        }
    }
    // Also try the files at the same paths, even if no hash matched. They may be in no manifest. Or a file may have
    // grown beyond one extent, which changes the hash of its first extent.
    for places in old.iter().filter(|places| places.exist_in(root)) {
        for (index, file) in manifest.files().iter().enumerate() {
            let mut opened = None;
            for extent in manifest.extents_of(index).map(Extent) {
                if !copier.download.have().contains(extent)
                    && let Some(opened) = opened.get_or_insert_with(|| places.open(root, file))
                {
                    copier.copy(opened, extent)?;
                }
            }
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

/// The first bytes of `hash`. They find an extent, which is verified when it is written.
fn key_of(hash: &Hash) -> [u8; 8] {
    *hash.first_chunk().expect("a hash is longer")
}

struct Copier<'a> {
    download: &'a mut DiskDownload,
    job: &'a Job,
    buffer: Vec<u8>,
    /// Bytes that the download has.
    stored: u64,
}

impl Copier<'_> {
    /// The missing extents, each with the [key](key_of) of its hash.
    fn missing_by_hash(&self) -> BTreeSet<([u8; 8], Extent)> {
        let manifest = self.download.manifest();
        let all = manifest.files().iter().flat_map(extent_hashes).map(key_of).zip((0..).map(Extent));
        all.filter(|(_, extent)| !self.download.have().contains(*extent)).collect()
    }

    /// Tries to copy `extent` from the same offset in `file`. Returns `false` if it is missing there or differs.
    fn copy(&mut self, file: &Opened, extent: Extent) -> Result<bool, LibraryError> {
        let Some(at) = self.download.manifest().locate(extent).filter(|_| self.job.keep_going()) else {
            return Ok(false);
        };
        self.buffer.resize(at.bytes as usize, 0);
        let is_copied =
            file.read(at.offset, &mut self.buffer).is_some() && write_extent(self.download, extent, &self.buffer)?;
        if is_copied {
            self.stored += u64::from(at.bytes);
            self.job.set_bytes(self.stored, self.download.manifest().bytes());
        }
        Ok(is_copied)
    }
}
