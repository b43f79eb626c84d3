//! Manifests: every file of a package, by name and hash.
//!
//! On the wire and on disk a manifest is canonical CBOR: `[1, [[path, size, mode, root, pieces], …]]`, sorted by path.
//! `root` has 32 bytes. `pieces` has 32 bytes per piece, and is empty unless the file has several pieces. The BLAKE3
//! hash of this encoding is the package's id.
//!
//! An empty folder is listed as an empty file called [`EMPTY_FOLDER`] inside that folder.
//!
//! A decoded manifest is consistent: its piece hashes combine to the roots, and its paths do not collide. The hashes
//! are checked against the file contents only when the pieces arrive.

mod layout;
mod limits;

use std::{
    fmt,
    io::{self, BufWriter, Read, Write},
    str::FromStr,
};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error as _, SeqAccess, Visitor},
};
use serde_bytes::{ByteArray, ByteBuf, Bytes};

use self::layout::Layout;
pub use self::limits::{FILES_MAX, MANIFEST_BYTES_MAX, check_size};
use super::{
    cbor,
    path::{Collision, EMPTY_FOLDER, PackagePath, check_collisions},
    piece::{self, FileHashes, Hash, PIECE_BYTES},
};

/// The mode of a file that is not executable.
pub const MODE_FILE: u32 = 0o644;
/// The mode of an executable file.
pub const MODE_PROGRAM: u32 = 0o755;

const FORMAT: u8 = 1;
/// The number of files whose paths share one allocation.
const PACKED_FILES: usize = 4096;

/// A package's id: the BLAKE3 hash of its manifest. It is written as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PackageId(#[serde(with = "serde_bytes")] pub Hash);

/// The error for a text that is not a package id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a package id: 64 hexadecimal digits")]
pub struct InvalidPackageId;

/// A file of a package.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileEntry {
    /// The file's path below the package's folder.
    pub path: PackagePath,
    /// The file's size in bytes.
    pub size: u64,
    /// [`MODE_FILE`] or [`MODE_PROGRAM`].
    pub mode: u32,
    /// BLAKE3 of the file.
    pub root: Hash,
    /// The hashes (BLAKE3 chaining values) of the file's pieces. Empty for a file of at most one piece,
    /// which needs only `root`.
    pub pieces: Box<[Hash]>,
}

/// Every file of a package, sorted by path.
#[derive(Clone)]
pub struct Manifest {
    files: Vec<FileEntry>,
    layout: Layout,
    bytes: u64,
    encoded_bytes: u64,
    id: PackageId,
}

/// An invalid manifest; its writer is at fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// The manifest is too large.
    #[error(
        "it has more than {FILES_MAX} files, or the list of their names and hashes takes more than {} MiB",
        MANIFEST_BYTES_MAX >> 20
    )]
    Large,
    /// The bytes are not the CBOR of a manifest.
    #[error("the manifest cannot be read: {0}")]
    Malformed(String),
    /// The encoding is not the canonical one.
    #[error("the manifest is not in canonical form")]
    NotCanonical,
    /// The paths are not in order, or one is there twice.
    #[error("the manifest is not sorted at {0:?}")]
    Unsorted(PackagePath),
    /// Two paths collide.
    #[error(transparent)]
    Collision(#[from] Collision),
    /// A path is in a folder that belongs to the node.
    #[error("the manifest has a path that belongs to the node, {0:?}")]
    Reserved(PackagePath),
    /// A mode is neither [`MODE_FILE`] nor [`MODE_PROGRAM`].
    #[error("the manifest has a file with another mode than 644 or 755, {0:?}")]
    Mode(PackagePath),
    /// A file's piece hashes do not match its size or its root hash.
    #[error("the manifest has a file whose pieces are not those of its hash, {0:?}")]
    Pieces(PackagePath),
}

impl FileEntry {
    /// A file with these hashes.
    #[must_use]
    pub fn new(path: PackagePath, mode: u32, hashes: FileHashes) -> Self {
        let FileHashes { size, root, pieces } = hashes;
        Self { path, size, mode, root, pieces }
    }

    /// The entry that stands for an empty folder; `None` if its path is too long for a package.
    #[must_use]
    pub fn empty_folder(folder: &str) -> Option<Self> {
        let path = PackagePath::new(&format!("{folder}/{EMPTY_FOLDER}")).ok()?;
        Some(Self { path, size: 0, mode: MODE_FILE, root: blake3::hash(&[]).into(), pieces: Box::default() })
    }

    fn check(&self) -> Result<(), ManifestError> {
        if self.path.is_reserved() {
            return Err(ManifestError::Reserved(self.path.clone()));
        }
        if self.mode != MODE_FILE && self.mode != MODE_PROGRAM {
            return Err(ManifestError::Mode(self.path.clone()));
        }
        let consistent = match self.pieces.as_ref() {
            [] if self.size == 0 => self.root == *blake3::hash(&[]).as_bytes(),
            [] => self.size <= PIECE_BYTES.into(),
            [_] => false,
            pieces => pieces.len() as u64 == piece::count(self.size) && piece::merge(pieces) == self.root,
        };
        if consistent { Ok(()) } else { Err(ManifestError::Pieces(self.path.clone())) }
    }
}

impl Manifest {
    /// The manifest of these files, in any order.
    ///
    /// # Errors
    /// [`ManifestError`] if they cannot make up a package.
    pub fn new(mut files: Vec<FileEntry>) -> Result<Self, ManifestError> {
        files.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        files.chunks_mut(PACKED_FILES).for_each(pack);
        Self::of_sorted(files)
    }

    /// Reads a manifest.
    ///
    /// # Errors
    /// [`ManifestError`] if the bytes are not exactly one manifest in canonical form.
    pub fn decode(bytes: &[u8]) -> Result<Self, ManifestError> {
        Self::decode_parts(&[bytes])
    }

    /// As [`Self::decode`] for the bytes of all `parts`, in order.
    ///
    /// # Errors
    /// As there.
    pub fn decode_parts(parts: &[impl AsRef<[u8]>]) -> Result<Self, ManifestError> {
        let parts: Vec<&[u8]> = parts.iter().map(AsRef::as_ref).collect();
        if parts.iter().map(|part| part.len()).sum::<usize>() > MANIFEST_BYTES_MAX {
            return Err(ManifestError::Large);
        }
        let mut hasher = blake3::Hasher::new();
        for part in &parts {
            hasher.update(part);
        }
        let id = PackageId(hasher.finalize().into());
        let manifest = Self::read(&mut Joined { part: &[], rest: &parts })?;
        // The ids match only if the input equals the canonical encoding.
        if manifest.id == id { Ok(manifest) } else { Err(ManifestError::NotCanonical) }
    }

    /// Reads a manifest from a stream, and no byte beyond it. The caller has to check the id, since the form need not be
    /// canonical.
    ///
    /// # Errors
    /// [`ManifestError`] if the stream fails, or does not begin with a manifest.
    pub fn read(input: &mut dyn Read) -> Result<Self, ManifestError> {
        let (format, PackedFiles(files)): (u8, _) = ciborium::de::from_reader_with_recursion_limit(input, 8)
            .map_err(|error| ManifestError::Malformed(error.to_string()))?;
        if format != FORMAT {
            return Err(ManifestError::Malformed(format!("format {format}, not {FORMAT}")));
        }
        Self::of_sorted(files)
    }

    fn of_sorted(files: Vec<FileEntry>) -> Result<Self, ManifestError> {
        if files.len() > FILES_MAX {
            return Err(ManifestError::Large);
        }
        if let Some(pair) = files.windows(2).find(|pair| pair[0].path >= pair[1].path) {
            return Err(ManifestError::Unsorted(pair[1].path.clone()));
        }
        files.iter().try_for_each(FileEntry::check)?;
        check_collisions(files.iter().map(|file| &file.path))?;
        let mut hasher = blake3::Hasher::new();
        // BLAKE3 is much faster on large blocks. The buffer is flushed when it is dropped.
        ciborium::into_writer(&(FORMAT, &files), BufWriter::with_capacity(64 * 1024, &mut hasher))
            .expect("hashing does not fail");
        if hasher.count() > MANIFEST_BYTES_MAX as u64 {
            return Err(ManifestError::Large);
        }
        let (layout, bytes) = (Layout::of(&files), files.iter().map(|file| file.size).sum());
        Ok(Self { files, layout, bytes, encoded_bytes: hasher.count(), id: PackageId(hasher.finalize().into()) })
    }

    /// The CBOR of the manifest, at most [`MANIFEST_BYTES_MAX`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.encoded_bytes as usize);
        self.write(&mut bytes).expect("writing to memory does not fail");
        bytes
    }

    /// Writes the CBOR of the manifest, in many small parts.
    ///
    /// # Errors
    /// `out` fails.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        cbor::write(out, &(FORMAT, &self.files))
    }

    /// The length of the CBOR of the manifest.
    #[must_use]
    pub const fn encoded_bytes(&self) -> u64 {
        self.encoded_bytes
    }

    /// The package's id.
    #[must_use]
    pub const fn id(&self) -> PackageId {
        self.id
    }

    /// The files, sorted by path.
    #[must_use]
    pub fn files(&self) -> &[FileEntry] {
        &self.files
    }

    /// The file at this path.
    #[must_use]
    pub fn file(&self, path: &PackagePath) -> Option<&FileEntry> {
        let index = self.files.binary_search_by(|file| file.path.cmp(path)).ok()?;
        self.files.get(index)
    }

    /// The empty folder that the file with index `file` stands for. `None` for an ordinary file.
    #[must_use]
    pub fn empty_folder(&self, file: usize) -> Option<&str> {
        let entry = self.files.get(file).filter(|entry| entry.size == 0 && entry.mode == MODE_FILE)?;
        let folder = entry.path.folder()?;
        // The files are sorted, so any other file in the folder is adjacent to this one.
        let mut beside = [file.checked_sub(1), file.checked_add(1)].into_iter().flatten();
        let is_in = |path: &str| path.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/'));
        let shared = beside.any(|other| self.files.get(other).is_some_and(|other| is_in(other.path.as_str())));
        (!shared).then_some(folder)
    }

    /// Bytes of all files.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl fmt::Debug for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Manifest({}, {} files, {} bytes)", self.id, self.files.len(), self.bytes)
    }
}

/// Manifests are compared by id.
impl PartialEq for Manifest {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for Manifest {}

impl Serialize for FileEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (root, pieces) = (Bytes::new(&self.root), Bytes::new(self.pieces.as_flattened()));
        (self.path.as_str(), self.size, self.mode, root, pieces).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for FileEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (path, size, mode, root, pieces): (PackagePath, u64, u32, ByteArray<32>, ByteBuf) =
            Deserialize::deserialize(deserializer)?;
        let (pieces, []) = pieces.as_chunks() else { return Err(D::Error::custom("half a hash of a piece")) };
        Ok(Self { path, size, mode, root: root.into_array(), pieces: pieces.into() })
    }
}

/// Reads slices one after the other.
struct Joined<'a> {
    part: &'a [u8],
    rest: &'a [&'a [u8]],
}

impl Read for Joined<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let ([], [next, rest @ ..]) = (self.part, self.rest) {
            (self.part, self.rest) = (next, rest);
        }
        self.part.read(buffer)
    }
}

fn pack(files: &mut [FileEntry]) {
    PackagePath::pack(files.iter_mut().map(|file| &mut file.path));
}

/// A list of files whose paths are packed while it is decoded.
struct PackedFiles(Vec<FileEntry>);

impl<'de> Deserialize<'de> for PackedFiles {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for PackedFiles {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of files")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Self, A::Error> {
        let mut packed = 0;
        while let Some(file) = list.next_element()? {
            self.0.push(file);
            if self.0.len() - packed == PACKED_FILES {
                pack(&mut self.0[packed..]);
                packed = self.0.len();
            }
        }
        pack(&mut self.0[packed..]);
        self.0.shrink_to_fit();
        Ok(self)
    }
}

impl PackageId {
    /// The id of the package with this encoded manifest.
    #[must_use]
    pub fn of(manifest: &[u8]) -> Self {
        Self(blake3::hash(manifest).into())
    }

    /// The first eight digits: enough to tell packages apart in a log.
    #[must_use]
    pub fn short(&self) -> String {
        self.to_string()[..8].to_owned()
    }
}

impl fmt::Display for PackageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&blake3::Hash::from(self.0).to_hex())
    }
}

impl fmt::Debug for PackageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for PackageId {
    type Err = InvalidPackageId;

    fn from_str(text: &str) -> Result<Self, InvalidPackageId> {
        blake3::Hash::from_hex(text).map(|hash| Self(hash.into())).map_err(|_| InvalidPackageId)
    }
}

#[cfg(test)]
mod tests;
