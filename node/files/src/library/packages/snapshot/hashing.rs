//! Hashes the files of a transfer on several threads, and caches the hashes for a repeat.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock},
};

use banyan_library::{
    hash_piece, hashes_of_pieces,
    piece::{FileHashes, Hash, PIECE_BYTES},
};
use banyan_system::{lock, logging};

use super::{
    Files, ReadFault,
    hash_cache::{self, SourceHashes, hash_count},
    listing::{Listing, Unread},
};
use crate::{
    library::{
        error::LibraryError,
        meters::{Meters, Stage},
        packages::root::now_ns,
    },
    parallel,
};

/// Number of sources whose hashes are remembered. Each file takes 20 bytes, plus 32 bytes per MiB that it has begun.
const REMEMBERED_MAX: usize = 4;
/// Fewer files than this are looked up in the cache without a thread of their own.
const LOOKUPS_MIN: usize = 1024;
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
    meters: Arc<Meters>,
}

/// The hashes of the files of a listing.
#[derive(Debug)]
pub(super) struct Hashed {
    /// The hashes of the pieces of all files, in order. The cache shares them.
    pieces: Arc<Vec<Hash>>,
    /// The index in `pieces` at which each file begins, followed by the number of all.
    starts: Vec<u32>,
    /// The files that are left out, by index, each with the reason.
    pub(super) unread: BTreeMap<usize, Unread>,
}

impl Hashed {
    fn pieces_of(&self, file: usize) -> &[Hash] {
        &self.pieces[self.starts[file] as usize..self.starts[file + 1] as usize]
    }

    /// The hashes of the file with the index `file`, which has `size` bytes and was read.
    pub(super) fn of_file(&self, file: usize, size: u64) -> FileHashes {
        hashes_of_pieces(size, self.pieces_of(file).to_vec())
    }
}

impl SentHashes {
    pub(crate) fn new(data_dir: Option<&Path>, meters: Arc<Meters>) -> Self {
        Self { recent: Mutex::default(), data_dir: data_dir.map(Path::to_owned), meters }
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

    /// The hashes of all `files`, which have to fit into a manifest. Only those that have changed since they were last
    /// sent are read. Blocks.
    pub(super) fn of(&self, files: &Files, keep_going: KeepGoing<'_>) -> Result<Hashed, LibraryError> {
        let Listing { source, files: listed, .. } = &files.listing;
        let saved = self.file_of(&files.listing);
        let recent = lock(&self.recent).iter().find(|(path, _)| path == source).map(|(_, known)| Arc::clone(known));
        let known = recent.or_else(|| hash_cache::load(saved.as_ref()?).map(Arc::new)).unwrap_or_default();
        let begun_ns = now_ns();
        let (mut hashed, unknown) = look_up(files, &known);
        let is_settled = |file: &usize| listed.at(*file).stamp.is_settled(begun_ns);
        let dirty = write_back(files, unknown.iter().copied().filter(is_settled), begun_ns, keep_going);
        hash((files, &unknown), &mut hashed, &self.meters, keep_going)?;

        let is_lasting = |file: &usize| is_settled(file) && !dirty.contains(file) && !hashed.unread.contains_key(file);
        let lasting = (0..listed.len()).filter(is_lasting);
        let largest_new = unknown.into_iter().filter(is_lasting).map(|file| listed.at(file).stamp.size).max();
        if let Some(file) = saved
            && largest_new >= Some(hash_cache::SIZE_MIN)
            && let Err(error) = hash_cache::save(&file, lasting.clone().map(|it| (listed.at(it), hashed.pieces_of(it))))
        {
            logging::warn!(%error, "what is sent will be read again after a restart");
        }
        let remembered = if largest_new.is_none() {
            known
        } else {
            let starts = lasting.map(|file| (listed.at(file), hashed.starts[file]));
            Arc::new(SourceHashes::new(starts, Arc::clone(&hashed.pieces)))
        };
        let mut sources = lock(&self.recent);
        sources.retain(|(path, _)| path != source);
        if sources.len() == REMEMBERED_MAX {
            sources.pop_front();
        }
        sources.push_back((source.clone(), remembered));
        Ok(hashed)
    }
}

/// The hashes of `files` as far as they are `known`, and the indices of the files that have yet to be read. Blocks.
fn look_up(files: &Files, known: &SourceHashes) -> (Hashed, Vec<usize>) {
    let listed = &files.listing.files;
    // If the `send` command cannot read for the node, a file that the node cannot open must be reported now.
    let cached =
        |file: &usize| known.get(listed.at(*file)).filter(|_| files.command.is_some() || files.open(*file).is_ok());
    let all: Vec<usize> = (0..listed.len()).collect();
    let found = parallel::in_parts(&all, LOOKUPS_MIN, |part| part.iter().map(cached).collect());
    let mut pieces = Vec::with_capacity(listed.iter().map(|file| hash_count(file.stamp.size)).sum());
    let (mut starts, mut unknown) = (vec![0], Vec::new());
    for (file, cached) in found.into_iter().enumerate() {
        match cached {
            Some(hashes) => pieces.extend(hashes),
            None => pieces.resize(pieces.len() + hash_count(listed.at(file).stamp.size), Hash::default()),
        }
        // A manifest has room for fewer than 2^32 hashes.
        starts.push(pieces.len() as u32);
        if cached.is_none() && !files.left_out.contains_key(&file) {
            unknown.push(file);
        }
    }
    (Hashed { pieces: Arc::new(pieces), starts, unread: files.left_out.clone() }, unknown)
}

/// Syncs the largest of the files with the indices `which` that have changed shortly before `now_ns`. A write through a
/// memory mapping changes a file's times only if its page is clean, so a hash of a dirty page would be remembered for later
/// writes too. Returns those that have only one piece instead: to read them again next time takes less than a sync. Blocks.
fn write_back(
    files: &Files,
    which: impl Iterator<Item = usize>,
    now_ns: i128,
    keep_going: KeepGoing<'_>,
) -> BTreeSet<usize> {
    let stamp = |file: &usize| files.listing.files.at(*file).stamp;
    let mut recent: Vec<usize> =
        which.filter(|file| i128::from(stamp(file).changed_ns) + DIRTY_NS_MAX > now_ns).collect();
    if recent.len() > SYNCS_MAX {
        recent.select_nth_unstable_by_key(SYNCS_MAX, |file| (Reverse(stamp(file).size), *file));
        recent.truncate(SYNCS_MAX);
    }
    let dirty = recent.extract_if(.., |file| hash_count(stamp(file).size) == 1).collect();
    // Syncs that run at the same time share a commit of the file system's journal.
    parallel::in_parts(&recent, 1, |part| {
        for file in part {
            if keep_going()
                && let Ok(Some(opened)) = files.open(*file)
            {
                // A disk that fails shows when the file is read.
                let _ = opened.sync_data();
            }
        }
        Vec::<()>::new()
    });
    dirty
}

/// Reads the files with the ascending indices `which`, and completes `hashed`. The threads take neighbouring pieces, so a
/// disk still reads nearly in order. Blocks.
fn hash(
    (files, which): (&Files, &[usize]),
    hashed: &mut Hashed,
    meters: &Meters,
    keep_going: KeepGoing<'_>,
) -> Result<(), LibraryError> {
    let Hashed { pieces, starts, unread } = hashed;
    let threads = parallel::cores().min(which.iter().map(|file| (starts[file + 1] - starts[*file]) as usize).sum());
    let (mut rest, mut passed) = (&mut Arc::make_mut(pieces)[..], 0);
    let queue = Mutex::new(which.iter().flat_map(|&file| {
        let (start, end) = (starts[file] as usize, starts[file + 1] as usize);
        let slots = &mut rest.split_off_mut(..end - passed).expect("each piece has a slot")[start - passed..];
        passed = end;
        (0..).zip(slots).map(move |(piece, slot): (u64, _)| (file, piece * u64::from(PIECE_BYTES), slot))
    }));
    let next = || lock(&queue).next();
    let (unread, failure) = (Mutex::new(unread), OnceLock::new());
    let work = || {
        let (mut open, mut buffer) = (None, vec![0; PIECE_BYTES as usize]);
        while failure.get().is_none()
            && let Some((file, offset, slot)) = next()
        {
            if !keep_going() {
                return Err(LibraryError::Cancelled);
            }
            if offset > 0 && lock(&unread).contains_key(&file) {
                continue;
            }
            let size = files.listing.files.at(file).stamp.size;
            let bytes = &mut buffer[..(size - offset).min(PIECE_BYTES.into()) as usize];
            let read = || {
                let opened = match open.take() {
                    Some((last, opened)) if last == file => opened,
                    _ => files.open(file)?,
                };
                files.read((file, opened.as_ref()), offset, bytes).map(|()| opened)
            };
            match meters.time(Stage::Read, read) {
                Ok(opened) => {
                    *slot = meters.time(Stage::Hash, || hash_piece(size, offset, bytes));
                    open = Some((file, opened));
                }
                Err(ReadFault::OfFile(why)) => drop(lock(&unread).insert(file, why)),
                Err(ReadFault::OfTransfer(error)) => return Err(error),
            }
        }
        Ok(())
    };
    parallel::on_threads(threads, || work().map_err(|error| failure.get_or_init(|| error)));
    failure.into_inner().map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use banyan_library::piece::FileHasher;

    use super::{
        super::{ReadRequest, file_table::ListedFile, walk::Links},
        *,
    };

    #[test]
    fn threads_find_the_hashes_that_one_pass_does() {
        let (dir, piece) = (tempfile::tempdir().expect("a folder"), PIECE_BYTES as usize);
        let mut expected = Vec::new();
        for (name, size) in [0, 5 * piece + 1, 1, piece, 2 * piece, 0].into_iter().enumerate() {
            let (mut bytes, mut hasher) = (vec![0; size], FileHasher::new());
            fastrand::Rng::with_seed(name as u64).fill(&mut bytes);
            fs::write(dir.path().join(name.to_string()), &bytes).expect("writes");
            hasher.update(&bytes);
            expected.push(hasher.finish());
        }
        let listing =
            Listing::of(dir.path().to_owned(), "work".to_owned(), (Links::Kept, &Default::default())).expect("lists");
        let files = Files::new(listing, None);
        let hashed = SentHashes::default().of(&files, &|| true).expect("hashes");
        assert!(hashed.unread.is_empty());
        for (file, hashes) in expected.into_iter().enumerate() {
            assert_eq!(hashed.of_file(file, hashes.size), hashes);
        }
        assert_eq!(SentHashes::default().of(&files, &|| false).err(), Some(LibraryError::Cancelled));
    }

    #[test]
    fn only_files_that_have_changed_or_may_be_dirty_are_read_again() {
        let (hashes, now_ns) = (SentHashes::default(), now_ns() as i64);
        // The size and the age in seconds of each file. The command reads them all, as the low byte of their age.
        let read = |files: &[(u64, i64)]| {
            let mut listing = Listing::default();
            for (index, (size, age_s)) in files.iter().enumerate() {
                let (path, changed_ns) = (&index.to_string(), now_ns - age_s * 1_000_000_000);
                let stamp = (*size, changed_ns, changed_ns, 0).into();
                listing.files.push(ListedFile { path, in_package: path, stamp, mode: 0 }).expect("it is short");
            }
            let (command, mut requests) = tokio::sync::mpsc::channel(1);
            std::thread::scope(|scope| {
                let reader = scope.spawn(move || {
                    let mut asked = BTreeSet::new();
                    while let Some(ReadRequest { file, bytes, answer, .. }) = requests.blocking_recv() {
                        answer.send(Ok(vec![files[file].1 as u8; bytes])).expect("it waits");
                        asked.insert(file);
                    }
                    Vec::from_iter(asked)
                });
                let hashed = hashes.of(&Files::new(listing, Some(command)), &|| true).expect("hashes");
                for (file, &(size, age_s)) in files.iter().enumerate() {
                    let expected = blake3::hash(&vec![age_s as u8; size as usize]);
                    assert_eq!(hashed.of_file(file, size).root, *expected.as_bytes());
                }
                reader.join().expect("it does not panic")
            })
        };
        let large = u64::from(PIECE_BYTES) + 1;
        assert_eq!(read(&[(5, 100), (large, 5), (5, 5), (6, 101), (large, -100)]), [0, 1, 2, 3, 4]);
        assert_eq!(read(&[(5, 100), (large, 5), (5, 5), (6, 101), (large, -100)]), [2, 4]);
        assert_eq!(read(&[(large, 99), (large, 5), (5, 102), (6, 101)]), [0, 2]);
        assert_eq!(read(&[(large, 99), (large, 5), (5, 102), (6, 101)]), [0; 0]);
    }
}
