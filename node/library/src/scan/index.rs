//! A cache of the files' hashes, so that unchanged files are not hashed again.
//!
//! The index is a plain file, read once and replaced as a whole after a scan. A lost or damaged index only costs a
//! scan.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use serde_bytes::ByteBuf;

use crate::{
    manifest::{FileEntry, MANIFEST_BYTES_MAX, Manifest},
    piece::{FileHashes, Hash},
    store::{Metadata, Store, StoreError, path_of, read_all, replace_file},
    transaction::legacy,
};

/// Largest index that is read or written, in bytes. Each file takes about 150 bytes, plus 32 bytes per MiB of its size.
pub const INDEX_BYTES_MAX: u64 = 4 * MANIFEST_BYTES_MAX as u64;
/// Timestamp granularity, in ns. If a file is read within this time of its last change,
/// it may change again without getting a new timestamp.
pub(crate) const TICK_NS: i128 = 2_000_000_000;

/// The path in the index's first row, which marks the format. Some stored indexes lack that row: see [`legacy`].
const FORMAT: &str = "";

/// File hashes by path, with the size, time and inode that show whether a file has changed.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Index {
    files: BTreeMap<String, CachedFile>,
    /// The packages whose ids were computed without their empty folders.
    /// Such a package keeps its id until its version file changes.
    without_folders: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct CachedFile {
    modified_ns: i128,
    inode: u64,
    hashes: FileHashes,
}

/// An entry (row) of the stored index: path, size, time, inode, root hash, piece hashes. A row without a root hash is either
/// [`FORMAT`], or `NAME/` for a package whose id ignores empty folders.
type Row = (String, u64, i128, u64, ByteBuf, ByteBuf);

impl Index {
    /// The number of files in the index.
    #[must_use]
    pub fn len(&self) -> usize {
        self.files.len()
    }

    /// Whether the index is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(super) fn lookup(&self, path: &str, now: &Metadata) -> Option<&FileHashes> {
        let known = self.files.get(path)?;
        let same = (known.hashes.size, known.modified_ns) == (now.size, now.modified_ns)
            && (known.inode == now.inode || now.inode == 0);
        same.then_some(&known.hashes)
    }

    /// Whether the file had other content when it was last hashed.
    pub(super) fn has_changed(&self, path: &str, hashes: &FileHashes) -> bool {
        self.files.get(path).is_some_and(|known| known.hashes != *hashes)
    }

    pub(super) fn has_folders(&self, dir: &str) -> bool {
        !self.without_folders.contains(dir)
    }

    /// Sets whether the empty folders of the package in `dir` count towards its id.
    pub(super) fn set_folders(&mut self, dir: &str, counted: bool) {
        if counted {
            self.without_folders.remove(dir);
        } else {
            self.without_folders.insert(dir.to_owned());
        }
    }

    /// A copy of the index without hashes. A scan with this copy rereads every file, but gives the same package ids.
    #[must_use]
    pub fn without_hashes(&self) -> Self {
        Self { files: BTreeMap::new(), without_folders: self.without_folders.clone() }
    }

    pub(super) fn insert(&mut self, path: &str, metadata: &Metadata, hashes: &FileHashes, now_ns: i128) {
        if metadata.modified_ns + TICK_NS > now_ns {
            self.files.remove(path);
            return;
        }
        let (modified_ns, inode) = (metadata.modified_ns, metadata.inode);
        self.files.insert(path.to_owned(), CachedFile { modified_ns, inode, hashes: hashes.clone() });
    }

    /// Imports the hashes of `manifest` for the files in `dir`, which were just written from that manifest.
    ///
    /// # Errors
    /// The disk fails.
    pub fn learn<S: Store>(&mut self, store: &S, dir: &str, manifest: &Manifest) -> Result<(), StoreError> {
        // If the package has no empty folders, empty folders that a program creates later must not change its id.
        self.set_folders(dir, (0..manifest.files().len()).any(|file| manifest.empty_folder(file).is_some()));
        for FileEntry { path, size, root, pieces, .. } in manifest.files() {
            let path = path_of(dir, path.as_str());
            if let Some(Metadata { modified_ns, inode, .. }) = store.metadata(&path)?.filter(|now| now.size == *size) {
                let hashes = FileHashes { size: *size, root: *root, pieces: pieces.clone() };
                self.files.insert(path, CachedFile { modified_ns, inode, hashes });
            }
        }
        Ok(())
    }

    /// The entries of the package in `dir`, used to detect whether a scan changes them.
    #[must_use]
    pub fn part(&self, dir: &str) -> Self {
        let prefix = format!("{dir}/");
        let inside = self.files.range(prefix.clone()..).take_while(|(path, _)| path.starts_with(&prefix));
        let files = inside.map(|(path, known)| (path.clone(), known.clone())).collect();
        Self { files, without_folders: self.without_folders.get(dir).cloned().into_iter().collect() }
    }

    /// Forgets the packages whose folders are gone.
    pub fn retain_packages(&mut self, mut is_there: impl FnMut(&str) -> bool) {
        let package = |path: &str| path.split('/').next().unwrap_or_default().to_owned();
        let all: BTreeSet<String> = self.files.keys().chain(&self.without_folders).map(|path| package(path)).collect();
        for gone in all.into_iter().filter(|package| !is_there(package)) {
            self.retain(&gone, |_| false);
            self.without_folders.remove(&gone);
        }
    }

    /// Drops the entries below `dir` for which `keep` returns `false`. `keep` gets each path relative to `dir`.
    pub fn retain(&mut self, dir: &str, mut keep: impl FnMut(&str) -> bool) {
        let prefix = format!("{dir}/");
        let below = (Bound::Included(prefix.clone()), Bound::Unbounded);
        let inside = self.files.range(below).map(|(path, _)| path).take_while(|path| path.starts_with(&prefix));
        let gone: Vec<String> = inside.filter(|path| !keep(&path[prefix.len()..])).cloned().collect();
        for path in gone {
            self.files.remove(&path);
        }
    }

    /// The index as bytes: a BLAKE3 hash, then CBOR.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let row = |(path, known): (&String, &CachedFile)| -> Row {
            let FileHashes { size, root, pieces } = &known.hashes;
            let (root, pieces) = (ByteBuf::from(*root), ByteBuf::from(pieces.as_flattened()));
            (path.clone(), *size, known.modified_ns, known.inode, root, pieces)
        };
        let plain = |path: String| -> Row { (path, 0, 0, 0, ByteBuf::new(), ByteBuf::new()) };
        let packages = self.without_folders.iter().map(|package| plain(format!("{package}/")));
        let marks = std::iter::once(plain(FORMAT.to_owned())).chain(packages);
        let rows: Vec<Row> = marks.chain(self.files.iter().map(row)).collect();
        let mut bytes = vec![0; 32];
        ciborium::into_writer(&rows, &mut bytes).expect("writing to memory does not fail");
        let hash = blake3::hash(&bytes[32..]);
        bytes[..32].copy_from_slice(hash.as_bytes());
        bytes
    }

    /// Decodes an index. Damaged input gives an empty index.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        let Some((hash, payload)) = bytes.split_first_chunk::<32>() else { return Self::default() };
        if blake3::hash(payload) != *hash {
            return Self::default();
        }
        let rows: Vec<Row> = ciborium::from_reader(payload).unwrap_or_default();
        let is_mark = |row: &&Row| row.4.is_empty();
        let without_folders = if rows.first().is_some_and(|row| is_mark(&row) && row.0 == FORMAT) {
            rows.iter().filter(is_mark).filter_map(|row| Some(row.0.strip_suffix('/')?.to_owned())).collect()
        } else {
            legacy::packages_without_folders(rows.iter().map(|row| row.0.as_str()))
        };
        let known = |(path, size, modified_ns, inode, root, pieces): Row| {
            let root: Hash = root.into_vec().try_into().ok()?;
            let (pieces, []) = pieces.as_chunks() else { return None };
            Some((path, CachedFile { modified_ns, inode, hashes: FileHashes { size, root, pieces: pieces.into() } }))
        };
        Self { files: rows.into_iter().filter_map(known).collect(), without_folders }
    }

    /// Loads a library's index. A missing, damaged or oversized file gives an empty index.
    ///
    /// # Errors
    /// The disk fails.
    pub fn load<S: Store>(store: &S, path: &str) -> Result<Self, StoreError> {
        match read_all(store, path, INDEX_BYTES_MAX) {
            Err(StoreError::TooMuch(..)) => Ok(Self::default()),
            bytes => Ok(bytes?.map(|bytes| Self::decode(&bytes)).unwrap_or_default()),
        }
    }

    /// Replaces the index of a library on the disk, unless it is too large.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub fn save<S: Store>(&self, store: &S, path: &str) -> Result<(), StoreError> {
        let bytes = self.encode();
        if bytes.len() as u64 > INDEX_BYTES_MAX { Ok(()) } else { replace_file(store, path, &bytes) }
    }
}
