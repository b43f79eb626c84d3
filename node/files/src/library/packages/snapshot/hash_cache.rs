//! The cached hashes of a source's files. Those of large files are also saved, so that a repeat after a restart reads only
//! what has changed.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use banyan_gossip::sort;
use banyan_library::{
    cbor, hashes_of_pieces,
    manifest::MANIFEST_BYTES_MAX,
    piece::{self, FileHashes, Hash},
};
use banyan_system::{platform::files::make_private_dir, state_file::StateFile};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error as _, SeqAccess, Visitor},
};
use serde_bytes::ByteBuf;

use super::{file_table::ListedFile, listing::Stamp};

const FOLDER: &str = "sent-hashes";
/// Smaller files are read again, which takes about as long as saving and loading their hashes.
pub(super) const SIZE_MIN: u64 = 64 * 1024;
/// Maximum number of sources. Beyond it, the one that was saved longest ago is forgotten.
const SOURCES_MAX: usize = 256;
/// Bound of the file of one source; enough for the largest manifest.
const FILE_BYTES_MAX: u64 = 2 * MANIFEST_BYTES_MAX as u64;

/// The hashes of a source's files. Each file takes 20 bytes, and 32 for each piece.
#[derive(Debug, Default)]
pub(super) struct SourceHashes {
    /// For each file the [key](Stamp::key) of its path and stamp, and the index of its first piece. Sorted.
    keys: Vec<([u8; 16], u32)>,
    pieces: Arc<Vec<Hash>>,
}

/// Encodes the items of an iterator as a sequence, without collecting them.
struct Sequence<I>(I);

/// The number of hashes for a file of `size` bytes. An empty file has one too, so that it is opened like any other.
pub(super) fn hash_count(size: u64) -> usize {
    piece::count(size).max(1) as usize
}

impl SourceHashes {
    /// The cache for `files`, each with the index of its first hash in `pieces`.
    pub(super) fn new<'a>(files: impl Iterator<Item = (ListedFile<'a>, u32)>, pieces: Arc<Vec<Hash>>) -> Self {
        let mut keys: Vec<_> = files.map(|(file, first)| (file.stamp.key(file.path), first)).collect();
        keys.sort_unstable();
        Self { keys, pieces }
    }

    /// The hashes of the pieces of `file`, unless it has changed.
    pub(super) fn get(&self, file: ListedFile<'_>) -> Option<&[Hash]> {
        let key = file.stamp.key(file.path);
        let found = self.keys.binary_search_by(|(other, _)| other.cmp(&key)).ok()?;
        self.pieces.get(self.keys[found].1 as usize..)?.get(..hash_count(file.stamp.size))
    }
}

/// The file for the hashes of the source with the id `source`.
pub(super) fn file_of(data_dir: &Path, source: u64) -> PathBuf {
    data_dir.join(FOLDER).join(format!("{source:016x}"))
}

/// `None` if they are missing or lost, so that the source is read again. Blocks.
pub(super) fn load(file: &Path) -> Option<SourceHashes> {
    StateFile::new(file.to_owned(), FILE_BYTES_MAX).read(|bytes| ciborium::from_reader(bytes)).ok()?
}

/// Saves the large ones of `files`, which come with the hashes of their pieces. Blocks.
pub(super) fn save<'a>(
    file: &Path,
    files: impl Iterator<Item = (ListedFile<'a>, &'a [Hash])> + Clone,
) -> io::Result<()> {
    let rows = files.filter(|(file, _)| file.stamp.size >= SIZE_MIN).map(|(file, pieces)| {
        let FileHashes { root, pieces, .. } = hashes_of_pieces(file.stamp.size, pieces.to_vec());
        (file.path, file.stamp, ByteBuf::from([&root[..], pieces.as_flattened()].concat()))
    });
    let Some(folder) = file.parent() else { return Ok(()) };
    make_private_dir(folder)?;
    StateFile::new(file.to_owned(), FILE_BYTES_MAX).write(&cbor::encode(&Sequence(rows)))?;
    let mut files: Vec<fs::DirEntry> = fs::read_dir(folder)?.collect::<io::Result<_>>()?;
    sort::by_cached_key(&mut files, |file| file.metadata().and_then(|found| found.modified()).ok());
    files.iter().rev().skip(SOURCES_MAX).try_for_each(|file| fs::remove_file(file.path()))
}

impl<I: Iterator<Item: Serialize> + Clone> Serialize for Sequence<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

impl<'de> Deserialize<'de> for SourceHashes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self::default())
    }
}

/// Adds the rows that [`save`] writes: a path, a stamp, and the file's hash, followed by those of its pieces if it has several.
impl<'de> Visitor<'de> for SourceHashes {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of files with their hashes")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut rows: A) -> Result<Self, A::Error> {
        let all = Arc::make_mut(&mut self.pieces);
        while let Some((path, stamp, bytes)) = rows.next_element::<(String, Stamp, ByteBuf)>()? {
            let hashes: &[Hash] = bytes.as_chunks().0;
            let pieces = if hashes.len() > 1 { &hashes[1..] } else { hashes };
            if pieces.len() != hash_count(stamp.size) || hashes_of_pieces(stamp.size, pieces.to_vec()).root != hashes[0]
            {
                return Err(A::Error::custom("the hashes of a file do not match"));
            }
            // The bound of the file leaves room for fewer than 2^32 hashes.
            self.keys.push((stamp.key(&path), all.len() as u32));
            all.extend(pieces);
        }
        self.keys.sort_unstable();
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_of_large_files_are_found_again_until_they_change() {
        let dir = tempfile::tempdir().expect("a folder");
        let saved = file_of(dir.path(), 7);
        let file = |path, size| ListedFile { path, in_package: path, stamp: (size, 1, 2, 3).into(), mode: 0 };
        let (small, short, long) = (file("a", SIZE_MIN - 1), file("b", SIZE_MIN), file("c", 3 << 20));
        let hashes: [Hash; 5] = std::array::from_fn(|at| [at as u8; 32]);
        save(&saved, [(small, &hashes[..1]), (short, &hashes[1..2]), (long, &hashes[2..])].into_iter()).expect("saves");
        let loaded = load(&saved).expect("loads");
        assert_eq!([small, short, long].map(|it| loaded.get(it)), [None, Some(&hashes[1..2]), Some(&hashes[2..])]);
        for stamp in [(SIZE_MIN + 1, 1, 2, 3), (SIZE_MIN, 0, 2, 3), (SIZE_MIN, 1, 0, 3), (SIZE_MIN, 1, 2, 0)] {
            assert_eq!(loaded.get(ListedFile { stamp: stamp.into(), ..short }), None);
        }
        assert_eq!(loaded.get(file("d", SIZE_MIN)), None);

        // As 0.5.0 has written it.
        let row = |bytes| cbor::encode(&vec![("b", short.stamp, ciborium::Value::Bytes(bytes))]);
        fs::write(&saved, row(hashes[1].to_vec())).expect("writes");
        assert_eq!(load(&saved).expect("loads").get(short), Some(&hashes[1..2]));
        fs::write(&saved, row(Vec::new())).expect("writes");
        assert!(load(&saved).is_none());
    }
}
