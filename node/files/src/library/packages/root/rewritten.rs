//! Keeps a package fetchable while a program runs in its author's folder, and keeps rewriting small files there.
//!
//! A scan keeps copies of such files in memory, and peers get those. The manifest then stays valid, and need not change
//! during the downloads that have begun with it.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};

use banyan_gossip::sort;
use banyan_library::{
    manifest::Manifest,
    piece::PIECE_BYTES,
    scan::{Contents, Found},
    store::read_all,
    version_file::VERSION_FILE,
};
use banyan_system::lock;

use super::{Root, changes::ScanReason, local::Content, now_ns};

/// A file that was written within this time may be written again soon. Programs save every few minutes.
const RECENT_NS: i128 = 600_000_000_000;
/// Maximum number of copies for one package. Each has at most one piece.
const FILES_MAX: usize = 64;
/// Maximum size of all copies in one root.
const BYTES_MAX: u64 = 16 * 1024 * 1024;
/// A manifest counts as in use for this long after a peer has read one of its files.
const IN_USE: Duration = Duration::from_secs(10);

/// The copies for one manifest of a package.
#[derive(Debug, Default)]
pub(crate) struct Rewritten {
    /// The content of each file, by its index in the manifest.
    copies: BTreeMap<usize, Vec<u8>>,
    last_read_at: Mutex<Option<Instant>>,
}

impl Rewritten {
    /// Notes that a peer reads the file with the index `file`, and returns its copy if there is one.
    pub(crate) fn read(&self, file: usize) -> Option<Vec<u8>> {
        *lock(&self.last_read_at) = Some(Instant::now());
        self.copies.get(&file).cloned()
    }

    /// Whether the `listed` manifest stays on offer for now, although a scan has `found` another. It must still be
    /// servable. It must also be in use, or the other must be likely to change again before a download of it could end.
    pub(super) fn holds_back(&self, listed: &Manifest, found: &Manifest, due: ScanReason) -> bool {
        let mut files = listed.files().iter().enumerate();
        let is_servable = files.all(|(at, file)| self.copies.contains_key(&at) || found.file(&file.path) == Some(file));
        let is_in_use = lock(&self.last_read_at).is_some_and(|at| at.elapsed() < IN_USE);
        let has_same_paths =
            listed.files().iter().map(|file| &file.path).eq(found.files().iter().map(|file| &file.path));
        match due {
            ScanReason::Requested => false,
            _ if listed == found || !is_servable => false,
            ScanReason::Quiet => is_in_use,
            ScanReason::Busy => is_in_use || has_same_paths,
        }
    }
}

impl Root {
    /// Copies the small files of the package in `folder` that were written last. A new version file always counts as a new
    /// package, so it gets no copy. Blocks.
    pub(super) fn copy_rewritten(&self, folder: &str, contents: &Contents, manifest: &Manifest) -> Rewritten {
        let since_ns = now_ns() - RECENT_NS;
        let mut recent: Vec<&Found> =
            contents.files.iter().filter(|file| file.metadata.modified_ns > since_ns).collect();
        recent.retain(|file| file.metadata.size <= PIECE_BYTES.into() && file.path.as_str() != VERSION_FILE);
        let mut rewritten = Rewritten::default();
        if recent.is_empty() {
            return rewritten;
        }
        sort::by_key(&mut recent, |file| Reverse(file.metadata.modified_ns));
        let mut room = BYTES_MAX.saturating_sub(self.rewritten_bytes_beside(folder));
        for file in recent.into_iter().take(FILES_MAX) {
            if let Ok(index) = manifest.files().binary_search_by(|entry| entry.path.cmp(&file.path))
                && let Ok(Some(bytes)) = read_all(self.library.store(), &file.place, room.min(file.metadata.size))
                && blake3::hash(&bytes) == manifest.files()[index].root
            {
                room -= bytes.len() as u64;
                rewritten.copies.insert(index, bytes);
            }
        }
        rewritten
    }

    /// The size of the copies for the packages other than that in `folder`.
    fn rewritten_bytes_beside(&self, folder: &str) -> u64 {
        let mut bytes = 0;
        for (other, local) in &*self.packages() {
            if let Content::Authored(_, _, rewritten) = &local.content
                && other != folder
            {
                bytes += rewritten.copies.values().map(|copy| copy.len() as u64).sum::<u64>();
            }
        }
        bytes
    }
}
