//! Hashes the files of a transfer on several threads, and caches the hashes for a repeat.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use banyan_gossip::sort;
use banyan_library::{
    hash_piece, hashes_of_pieces,
    piece::{self, FileHashes, Hash, PIECE_BYTES},
};
use banyan_system::{lock, logging};

use super::{
    Files, ReadFault,
    hash_cache::{self, SourceHashes},
    listing::{Listing, Unread},
};
use crate::{
    library::{error::LibraryError, packages::root::now_ns},
    parallel,
};

/// Number of sources whose hashes are remembered. Each file takes about 200 bytes, plus 32 bytes per MiB of its size.
const REMEMBERED_MAX: usize = 4;
/// Maximum number of pieces; a manifest has no room for the hashes of more.
const PIECES_MAX: u64 = banyan_library::manifest::MANIFEST_BYTES_MAX as u64 / 32;
/// Age in nanoseconds by which the system has written a changed page back. Linux does after 35 s.
const DIRTY_NS_MAX: i128 = 60_000_000_000;
/// Maximum number of files that one transfer syncs. Each sync may cost a flush of the disk's cache.
const SYNCS_MAX: usize = 256;

/// Says whether the hashing is still wanted.
pub(crate) type KeepGoing<'a> = &'a (dyn Fn() -> bool + Sync);

/// The hashes of the files that were sent last.
#[derive(Debug, Default)]
pub(crate) struct SentHashes {
    /// By source; the newest source is last.
    recent: Mutex<VecDeque<(PathBuf, Arc<SourceHashes>)>>,
    data_dir: Option<PathBuf>,
}

/// The hashes of a file, or the reason to leave it out.
type Hashed = Result<FileHashes, Unread>;

impl SentHashes {
    pub(crate) fn new(data_dir: Option<&Path>) -> Self {
        Self { recent: Mutex::default(), data_dir: data_dir.map(Path::to_owned) }
    }

    fn file_of(&self, listing: &Listing) -> Option<PathBuf> {
        self.data_dir.as_deref().map(|dir| hash_cache::file_of(dir, listing.source_id()))
    }

    /// Forgets the cached hashes of the source of `listing`, because one of them has turned out wrong. Blocks briefly.
    pub(crate) fn forget(&self, listing: &Listing) {
        lock(&self.recent).retain(|(path, _)| *path != listing.source);
        if let Some(file) = self.file_of(listing) {
            // There may be none.
            let _ = fs::remove_file(file);
        }
    }

    /// The hashes of all `files`, in order. Only those that have changed since they were last sent are read. Blocks.
    pub(crate) fn of(&self, files: &Files, keep_going: KeepGoing<'_>) -> Result<Vec<Hashed>, LibraryError> {
        let Listing { source, files: listed, .. } = &files.listing;
        let saved = self.file_of(&files.listing);
        let recent = lock(&self.recent).iter().find(|(path, _)| path == source).map(|(_, known)| Arc::clone(known));
        let known = recent.or_else(|| hash_cache::load(saved.as_ref()?).map(Arc::new));
        let cached = |index: usize| {
            if let Some(unread) = files.left_out.get(&index) {
                return Some(Err(unread.clone()));
            }
            let (stamp, hashes) = known.as_ref()?.get(&listed[index].path)?;
            // If the `send` command cannot read for the node, a file that the node cannot open must be reported now.
            let is_valid = *stamp == listed[index].stamp && (files.command.is_some() || files.open(index).is_ok());
            is_valid.then(|| Ok(hashes.clone()))
        };
        let (begun_ns, all) = (now_ns(), (0..listed.len()).map(cached).collect::<Vec<_>>());
        let unknown: Vec<usize> = (0..listed.len()).filter(|index| all[*index].is_none()).collect();
        write_back(files, &unknown, begun_ns, keep_going);
        let mut fresh = hash(files, &unknown, keep_going)?.into_iter();
        let all: Vec<Hashed> = all.into_iter().filter_map(|hashes| hashes.or_else(|| fresh.next())).collect();
        let settled = match known {
            Some(known) if unknown.is_empty() => known,
            _ => {
                let settled = listed.iter().zip(&all).filter(|(file, _)| file.stamp.is_settled(begun_ns));
                let settled =
                    settled.filter_map(|(file, it)| Some((file.path.clone(), (file.stamp, it.clone().ok()?))));
                let settled = settled.collect();
                if let Some(Err(error)) = saved.map(|file| hash_cache::save(&file, &settled)) {
                    logging::warn!(%error, "what is sent will be read again after a restart");
                }
                Arc::new(settled)
            }
        };
        let mut sources = lock(&self.recent);
        sources.retain(|(path, _)| path != source);
        if sources.len() == REMEMBERED_MAX {
            sources.pop_front();
        }
        sources.push_back((source.clone(), settled));
        Ok(all)
    }
}

/// Syncs the largest of the files with the indices `which` that have changed shortly before `now_ns`. A write through a
/// memory mapping changes a file's times only if its page is clean, so a hash of a dirty page would be remembered for later
/// writes too. Blocks.
fn write_back(files: &Files, which: &[usize], now_ns: i128, keep_going: KeepGoing<'_>) {
    let stamp = |file: &usize| files.listing.files[*file].stamp;
    let mut recent: Vec<&usize> =
        which.iter().filter(|file| i128::from(stamp(file).changed_ns) + DIRTY_NS_MAX > now_ns).collect();
    sort::by_key(&mut recent, |file| Reverse(stamp(file).size));
    for file in recent.into_iter().take(SYNCS_MAX) {
        if keep_going()
            && let Ok(Some(opened)) = files.open(*file)
        {
            // A disk that fails shows when the file is read.
            let _ = opened.sync_data();
        }
    }
}

/// Reads and hashes the files with the indices `which`. The threads take neighbouring pieces, so a disk still reads nearly
/// in order. Blocks.
fn hash(files: &Files, which: &[usize], keep_going: KeepGoing<'_>) -> Result<Vec<Hashed>, LibraryError> {
    let size = |file: usize| files.listing.files[file].stamp.size;
    // An empty file is opened, too.
    let count = |file: usize| piece::count(size(file)).max(1);
    if which.iter().fold(0, |all: u64, file| all.saturating_add(count(*file))) > PIECES_MAX {
        return Err(LibraryError::BadSource("it cannot be sent: it is larger than a package may be".to_owned()));
    }
    let offsets = |file: usize| (0..count(file)).map(move |piece| (file, piece * u64::from(PIECE_BYTES)));
    let (pieces, next): (Vec<(usize, u64)>, _) =
        (which.iter().copied().flat_map(offsets).collect(), AtomicUsize::new(0));
    let unread: Mutex<BTreeMap<usize, Unread>> = Mutex::default();
    let work = || {
        let (mut found, mut open, mut buffer) = (Vec::new(), None, vec![0; PIECE_BYTES as usize]);
        while let Some(&(file, offset)) = pieces.get(next.fetch_add(1, Ordering::Relaxed)) {
            if !keep_going() {
                return Err(LibraryError::Cancelled);
            }
            if offset > 0 && lock(&unread).contains_key(&file) {
                continue;
            }
            let opened = match open.take() {
                Some((last, opened)) if last == file => Ok(opened),
                _ => files.open(file),
            };
            let bytes = &mut buffer[..(size(file) - offset).min(PIECE_BYTES.into()) as usize];
            match opened.and_then(|opened| files.read((file, opened.as_ref()), offset, bytes).map(|()| opened)) {
                Ok(opened) => {
                    found.push(((file, offset), hash_piece(size(file), offset, bytes)));
                    open = Some((file, opened));
                }
                Err(ReadFault::OfFile(why)) => drop(lock(&unread).insert(file, why)),
                Err(ReadFault::OfTransfer(error)) => return Err(error),
            }
        }
        Ok(found)
    };
    let work = || work().inspect_err(|_| next.store(pieces.len(), Ordering::Relaxed));
    let mut found: Vec<((usize, u64), Hash)> = Vec::new();
    for of_thread in parallel::on_threads(parallel::threads().min(pieces.len()), work) {
        found.extend(of_thread?);
    }
    let mut unread = std::mem::take(&mut *lock(&unread));
    found.retain(|((file, _), _)| !unread.contains_key(file));
    sort::by_key(&mut found, |(place, _)| *place);
    let mut found = found.into_iter().map(|(_, hash)| hash);
    let of_file = |file: &usize| match unread.remove(file) {
        Some(why) => Err(why),
        None => Ok(hashes_of_pieces(size(*file), found.by_ref().take(count(*file) as usize).collect())),
    };
    Ok(which.iter().map(of_file).collect())
}

#[cfg(test)]
mod tests {
    use banyan_library::piece::FileHasher;

    use super::{super::walk::Links, *};

    #[test]
    fn threads_find_the_hashes_that_one_pass_does() {
        let (dir, piece) = (tempfile::tempdir().expect("a folder"), PIECE_BYTES as usize);
        let mut expected = Vec::new();
        for (name, size) in [0, 5 * piece + 1, 1, piece, 2 * piece, 0].into_iter().enumerate() {
            let (mut bytes, mut hasher) = (vec![0; size], FileHasher::new());
            fastrand::Rng::with_seed(name as u64).fill(&mut bytes);
            fs::write(dir.path().join(name.to_string()), &bytes).expect("writes");
            hasher.update(&bytes);
            expected.push(Ok(hasher.finish()));
        }
        let listing =
            Listing::of(dir.path().to_owned(), "work".to_owned(), (Links::Kept, &Default::default())).expect("lists");
        let files = Files::new(listing, None);
        assert_eq!(SentHashes::default().of(&files, &|| true), Ok(expected));
        assert_eq!(SentHashes::default().of(&files, &|| false), Err(LibraryError::Cancelled));
    }
}
