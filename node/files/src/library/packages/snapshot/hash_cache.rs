//! A persistent cache of the hashes of large files that were sent. A repeat after a restart then reads only what has changed.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
};

use banyan_gossip::sort;
use banyan_library::{
    cbor,
    manifest::MANIFEST_BYTES_MAX,
    piece::{FileHashes, Hash},
};
use banyan_system::{platform::files::make_private_dir, state_file::StateFile};

use super::listing::Stamp;

const FOLDER: &str = "sent-hashes";
/// Smaller files are read again, which takes about as long as saving and loading their hashes.
const SIZE_MIN: u64 = 64 * 1024;
/// Maximum number of sources. Beyond it, the one that was saved longest ago is forgotten.
const SOURCES_MAX: usize = 256;
/// Bound of the file of one source; enough for the largest manifest.
const FILE_BYTES_MAX: u64 = 2 * MANIFEST_BYTES_MAX as u64;

/// The hashes of a source's files, by path.
pub(crate) type SourceHashes = HashMap<String, (Stamp, FileHashes)>;

/// The file for the hashes of the source with the id `source`.
pub(super) fn file_of(data_dir: &Path, source: u64) -> PathBuf {
    data_dir.join(FOLDER).join(format!("{source:016x}"))
}

/// `None` if they are missing or lost, so that the source is read again. Blocks.
pub(crate) fn load(file: &Path) -> Option<SourceHashes> {
    StateFile::new(file.to_owned(), FILE_BYTES_MAX).read(|bytes| decode(bytes).ok_or("it is malformed")).ok()?
}

fn decode(bytes: &[u8]) -> Option<SourceHashes> {
    let saved: Vec<(String, Stamp, ciborium::Value)> = ciborium::from_reader(bytes).ok()?;
    let mut hashes = SourceHashes::new();
    for (path, stamp, bytes) in saved {
        let (root, pieces): (&Hash, &[Hash]) = bytes.as_bytes()?.as_chunks().0.split_first()?;
        hashes.insert(path, (stamp, FileHashes { size: stamp.size, root: *root, pieces: pieces.into() }));
    }
    Some(hashes)
}

/// Blocks.
pub(crate) fn save(file: &Path, hashes: &SourceHashes) -> io::Result<()> {
    let mut saved = Vec::new();
    for (path, (stamp, hashes)) in hashes.iter().filter(|(_, (stamp, _))| stamp.size >= SIZE_MIN) {
        saved.push((path, stamp, ciborium::Value::Bytes([&hashes.root[..], hashes.pieces.as_flattened()].concat())));
    }
    let Some(folder) = file.parent().filter(|_| !saved.is_empty()) else { return Ok(()) };
    make_private_dir(folder)?;
    StateFile::new(file.to_owned(), FILE_BYTES_MAX).write(&cbor::encode(&saved))?;
    let mut files: Vec<fs::DirEntry> = fs::read_dir(folder)?.collect::<io::Result<_>>()?;
    sort::by_cached_key(&mut files, |file| file.metadata().and_then(|found| found.modified()).ok());
    files.iter().rev().skip(SOURCES_MAX).try_for_each(|file| fs::remove_file(file.path()))
}
