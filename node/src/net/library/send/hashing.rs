//! Hashes the files of a sending on several threads, and remembers the hashes for a repeat.

use std::{
    collections::{HashMap, VecDeque},
    panic::resume_unwind,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use banyan_library::unstable::{hash_piece, hashes_of_pieces};

use super::{
    listing::{Listing, Stamp},
    parcel::Files,
};
use crate::{
    library::piece::{self, FileHashes, Hash, PIECE_BYTES},
    net::{
        library::{LibraryError, lock, root::now_ns},
        side_by_side,
    },
};

/// Number of sources whose hashes are remembered. Each file takes about 200 bytes, plus 32 bytes per MiB of its size.
const REMEMBERED_MAX: usize = 4;
/// Maximum number of pieces; a manifest has no room for the hashes of more.
const PIECES_MAX: u64 = crate::library::manifest::MANIFEST_BYTES_MAX as u64 / 32;

/// Says whether the hashing is still wanted.
pub(super) type KeepGoing<'a> = &'a (dyn Fn() -> bool + Sync);

/// The hashes of the files that were sent last, by source and path. The newest source is last.
#[derive(Debug, Default)]
pub(in crate::net::library) struct Hashes(Mutex<VecDeque<(PathBuf, Arc<SourceHashes>)>>);

type SourceHashes = HashMap<String, (Stamp, FileHashes)>;

impl Hashes {
    /// The hashes of all `files`, in order. Only those that have changed since they were last sent are read. Blocks.
    pub(super) fn of(&self, files: &Files, keep_going: KeepGoing<'_>) -> Result<Vec<FileHashes>, LibraryError> {
        let Listing { source, files: listed, .. } = &files.listing;
        let known = lock(&self.0).iter().find(|(path, _)| path == source).map(|(_, known)| Arc::clone(known));
        let remembered = |index: usize| {
            let (stamp, hashes) = known.as_ref()?.get(&listed[index].path)?;
            // Without a command, a file that the node cannot read is to be reported now.
            let is_valid = *stamp == listed[index].stamp && (files.command.is_some() || files.open(index).is_ok());
            is_valid.then(|| hashes.clone())
        };
        let (begun_ns, all) = (now_ns(), (0..listed.len()).map(remembered).collect::<Vec<_>>());
        let unknown: Vec<usize> = (0..listed.len()).filter(|index| all[*index].is_none()).collect();
        let mut fresh = hash(files, &unknown, keep_going)?.into_iter();
        let all: Vec<FileHashes> = all.into_iter().filter_map(|hashes| hashes.or_else(|| fresh.next())).collect();
        let settled = known.filter(|_| unknown.is_empty()).unwrap_or_else(|| {
            let settled = listed.iter().zip(&all).filter(|(file, _)| file.stamp.is_settled(begun_ns));
            Arc::new(settled.map(|(file, hashes)| (file.path.clone(), (file.stamp, hashes.clone()))).collect())
        });
        let mut sources = lock(&self.0);
        sources.retain(|(path, _)| path != source);
        if sources.len() == REMEMBERED_MAX {
            sources.pop_front();
        }
        sources.push_back((source.clone(), settled));
        Ok(all)
    }
}

/// Reads and hashes the files with the indices `which`. The threads take neighbouring pieces, so a disk still reads nearly
/// in order. Blocks.
fn hash(files: &Files, which: &[usize], keep_going: KeepGoing<'_>) -> Result<Vec<FileHashes>, LibraryError> {
    let size = |file: usize| files.listing.files[file].stamp.size;
    // An empty file is opened, too.
    let count = |file: usize| piece::count(size(file)).max(1);
    if which.iter().fold(0, |all: u64, file| all.saturating_add(count(*file))) > PIECES_MAX {
        return Err(LibraryError::BadSource("it cannot be sent: it is larger than a package may be".to_owned()));
    }
    let offsets = |file: usize| (0..count(file)).map(move |piece| (file, piece * u64::from(PIECE_BYTES)));
    let (pieces, next): (Vec<(usize, u64)>, _) =
        (which.iter().copied().flat_map(offsets).collect(), AtomicUsize::new(0));
    let work = || {
        let (mut found, mut open, mut buffer) = (Vec::new(), None, vec![0; PIECE_BYTES as usize]);
        while let Some(&(file, offset)) = pieces.get(next.fetch_add(1, Ordering::Relaxed)) {
            if !keep_going() {
                return Err(LibraryError::Cancelled);
            }
            let opened = match open.take() {
                Some((last, opened)) if last == file => opened,
                _ => files.open(file)?,
            };
            let bytes = &mut buffer[..(size(file) - offset).min(PIECE_BYTES.into()) as usize];
            files.read((file, opened.as_ref()), offset, bytes)?;
            found.push(((file, offset), hash_piece(size(file), offset, bytes)));
            open = Some((file, opened));
        }
        Ok(found)
    };
    let work = || work().inspect_err(|_| next.store(pieces.len(), Ordering::Relaxed));
    let threads = side_by_side::threads().min(pieces.len());
    let mut found = thread::scope(|scope| {
        let helpers: Vec<_> =
            (1..threads).filter_map(|_| thread::Builder::new().spawn_scoped(scope, work).ok()).collect();
        let mut found = work()?;
        for helper in helpers {
            found.extend(helper.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok::<Vec<((usize, u64), Hash)>, LibraryError>(found)
    })?;
    found.sort_by_key(|(place, _)| *place);
    let of_file = |pieces: &[((usize, u64), Hash)]| {
        let ((file, _), _) = pieces[0];
        hashes_of_pieces(size(file), pieces.iter().map(|(_, hash)| *hash).collect())
    };
    Ok(found.chunk_by(|((one, _), _), ((other, _), _)| one == other).map(of_file).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{super::walk::Links, *};
    use crate::library::piece::FileHasher;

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
        let listing = Listing::of(dir.path().to_owned(), "work".to_owned(), Links::Kept).expect("lists");
        let files = Files { listing, command: None };
        assert_eq!(Hashes::default().of(&files, &|| true), Ok(expected));
        assert_eq!(Hashes::default().of(&files, &|| false), Err(LibraryError::Cancelled));
    }
}
