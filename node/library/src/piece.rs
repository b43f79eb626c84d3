//! Pieces and extents: the units in which packages are fetched, and in which they are verified and journaled.
//!
//! A file of more than 1 MiB is cut into *pieces* of 1 MiB, of which the last may be shorter. Smaller files share a piece
//! with their neighbours in the manifest. An *extent* is what one file has of one piece, so an empty file has none. Both are
//! numbered consecutively across the package.
//!
//! Each extent has its own hash. It is a subtree of its file's BLAKE3 tree, so those hashes and the file's hash are computed
//! in one pass.

use blake3::{
    Hasher,
    hazmat::{HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root},
};

use super::{bitfield::ExtentSet, manifest::Manifest};

/// Largest piece, in bytes.
pub const PIECE_BYTES: u32 = 1024 * 1024;
/// Maximum number of files in a piece. A source opens them all before it sends the first byte.
pub const PIECE_FILES_MAX: u32 = 256;
/// [`PIECE_BYTES`] as a `u64`, for file offsets.
const PIECE: u64 = PIECE_BYTES as u64;

/// The hash of a file or of a piece.
pub type Hash = [u8; 32];

/// A piece of a package, identified by its number. The numbers run across all files of the package.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Piece(pub u32);

/// An extent of a package, identified by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Extent(pub u32);

/// The location of an extent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    /// Index of the file in the manifest.
    pub file: usize,
    /// The extent's offset in the file, in bytes.
    pub offset: u64,
    /// The extent's size, 1 to [`PIECE_BYTES`].
    pub bytes: u32,
}

/// What a node asks for of a piece: the extents that it lacks. They travel one after the other, as if they were the piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Selection {
    /// The piece.
    pub piece: Piece,
    /// A bit for each extent of the piece, set if it is left out. The first extent is the lowest bit of the first byte.
    pub skipped: [u8; PIECE_FILES_MAX as usize / 8],
}

/// Bytes that do not match their extents; the sender or the disk is at fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ExtentError {
    /// The package has no such extent.
    #[error("the package has no extent {0}")]
    NoSuchExtent(u32),
    /// The number of bytes differs from the size of the extents.
    #[error("{expected} bytes were expected, not {found}")]
    Length {
        /// The size of the extents.
        expected: usize,
        /// The number of bytes received.
        found: usize,
    },
    /// The bytes do not match the extent's hash.
    #[error("extent {0} does not match its hash")]
    Hash(u32),
}

impl From<u32> for Piece {
    fn from(number: u32) -> Self {
        Self(number)
    }
}

impl From<Piece> for u32 {
    fn from(Piece(number): Piece) -> Self {
        number
    }
}

impl From<u32> for Extent {
    fn from(number: u32) -> Self {
        Self(number)
    }
}

impl From<Extent> for u32 {
    fn from(Extent(number): Extent) -> Self {
        number
    }
}

impl Selection {
    /// All of `piece`.
    #[must_use]
    pub const fn whole(piece: Piece) -> Self {
        Self { piece, skipped: [0; _] }
    }

    /// The extents of `piece` that `have` lacks.
    #[must_use]
    pub fn missing(manifest: &Manifest, piece: Piece, have: &ExtentSet) -> Self {
        let mut selection = Self::whole(piece);
        for (bit, extent) in manifest.extents_in(piece).enumerate() {
            selection.skipped[bit / 8] |= u8::from(have.contains(Extent(extent))) << (bit % 8);
        }
        selection
    }

    /// Whether no extent is left out.
    #[must_use]
    pub fn is_whole(self) -> bool {
        self == Self::whole(self.piece)
    }

    /// The extents, in order.
    pub fn extents(self, manifest: &Manifest) -> impl Iterator<Item = Extent> + use<> {
        let all = manifest.extents_in(self.piece).enumerate();
        all.filter(move |(bit, _)| self.skipped[bit / 8] >> (bit % 8) & 1 == 0).map(|(_, extent)| Extent(extent))
    }

    /// The size of the extents, in bytes.
    #[must_use]
    pub fn bytes(self, manifest: &Manifest) -> u32 {
        if self.is_whole() {
            return manifest.piece_size(self.piece);
        }
        self.extents(manifest).filter_map(|extent| manifest.locate(extent)).map(|at| at.bytes).sum()
    }
}

/// The number of extents of a file of `file_bytes`.
#[must_use]
pub const fn count(file_bytes: u64) -> u64 {
    file_bytes.div_ceil(PIECE)
}

/// Verifies `bytes` against the size and hash of `extent`.
///
/// # Errors
/// [`ExtentError`] if they do not match.
pub fn verify(manifest: &Manifest, extent: Extent, bytes: &[u8]) -> Result<(), ExtentError> {
    verify_parts(manifest, [extent], &[bytes]).map(drop)
}

/// As [`verify`], for several `extents` and the bytes of all `parts` in order. Returns the location of each extent.
pub(crate) fn verify_parts(
    manifest: &Manifest,
    extents: impl IntoIterator<Item = Extent>,
    parts: &[impl AsRef<[u8]>],
) -> Result<Vec<(Extent, Location)>, ExtentError> {
    let locate = |extent| Ok((extent, manifest.locate(extent).ok_or(ExtentError::NoSuchExtent(extent.0))?));
    let extents: Vec<(Extent, Location)> = extents.into_iter().map(locate).collect::<Result<_, _>>()?;
    let expected = extents.iter().map(|(_, at)| at.bytes as usize).sum();
    let found = parts.iter().map(|part| part.as_ref().len()).sum();
    if found != expected {
        return Err(ExtentError::Length { expected, found });
    }
    for (extent, at, bytes) in split(&extents, parts) {
        let file = &manifest.files()[at.file];
        let expected = file.pieces.get((at.offset / PIECE) as usize).unwrap_or(&file.root);
        // `blake3::Hash` compares in constant time, so a peer learns nothing from the timing.
        if blake3::Hash::from(hash_parts(file.size, at.offset, bytes)) != *expected {
            return Err(ExtentError::Hash(extent.0));
        }
    }
    Ok(extents)
}

/// Each of `extents` with its share of the bytes of all `parts`.
pub(crate) fn split<'a>(
    extents: &'a [(Extent, Location)],
    parts: &'a [impl AsRef<[u8]>],
) -> impl Iterator<Item = (Extent, Location, impl Iterator<Item = &'a [u8]>)> {
    let mut end = 0;
    extents.iter().map(move |(extent, at)| {
        let (mut skip, mut left) = (end, at.bytes as usize);
        end += left;
        let share = parts.iter().map(move |part| {
            let (skipped, rest) = part.as_ref().split_at(skip.min(part.as_ref().len()));
            let share = &rest[..left.min(rest.len())];
            (skip, left) = (skip - skipped.len(), left - share.len());
            share
        });
        (*extent, *at, share.filter(|share| !share.is_empty()))
    })
}

/// The hash of the piece `bytes` at `offset` of a file of `file_bytes`. The only piece of a file has the file's hash.
///
/// # Panics
/// If no piece begins at `offset`, or `bytes` is too long.
#[must_use]
pub fn hash_piece(file_bytes: u64, offset: u64, bytes: &[u8]) -> Hash {
    hash_parts(file_bytes, offset, [bytes])
}

fn hash_parts<'a>(file_bytes: u64, offset: u64, parts: impl IntoIterator<Item = &'a [u8]>) -> Hash {
    let mut hasher = Hasher::new();
    hasher.set_input_offset(offset);
    for part in parts {
        hasher.update(part);
    }
    if file_bytes <= PIECE { hasher.finalize().into() } else { hasher.finalize_non_root() }
}

/// The hashes of a file of `size` bytes, from the [`hash_piece`] of each piece.
#[must_use]
pub fn hashes_of_pieces(size: u64, pieces: Vec<Hash>) -> FileHashes {
    match pieces[..] {
        [] => FileHasher::new().finish(),
        [root] => FileHashes { size, root, pieces: Box::default() },
        _ => FileHashes { size, root: merge(&pieces), pieces: pieces.into() },
    }
}

/// The hashes of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileHashes {
    /// Bytes of the file.
    pub size: u64,
    /// BLAKE3 of the file.
    pub root: Hash,
    /// The hashes (BLAKE3 chaining values) of the file's pieces. Empty for a file of at most one piece,
    /// which needs only `root`.
    pub pieces: Box<[Hash]>,
}

/// Hashes a file and its pieces in one pass. Keeps 32 bytes a piece.
#[derive(Debug, Default)]
pub struct FileHasher {
    /// The hasher of the current piece.
    hasher: Hasher,
    bytes: u64,
    /// Hashes of the finished pieces. A piece is finished only when more bytes follow,
    /// because the only piece of a file must be hashed as the root.
    pieces: Vec<Hash>,
}

impl FileHasher {
    /// A hasher for a new file.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the next bytes of the file. Whole pieces at once are fastest.
    pub fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.bytes > 0 && self.bytes.is_multiple_of(PIECE) {
                self.pieces.push(self.hasher.finalize_non_root());
                self.hasher = Hasher::new();
                self.hasher.set_input_offset(self.bytes);
            }
            let room = PIECE - self.bytes % PIECE;
            let (now, later) = bytes.split_at(bytes.len().min(room as usize));
            self.hasher.update(now);
            self.bytes += now.len() as u64;
            bytes = later;
        }
    }

    /// The hashes of all bytes that were added.
    #[must_use]
    pub fn finish(mut self) -> FileHashes {
        if self.pieces.is_empty() {
            let root = self.hasher.finalize().into();
            return FileHashes { size: self.bytes, root, pieces: Box::default() };
        }
        self.pieces.push(self.hasher.finalize_non_root());
        FileHashes { size: self.bytes, root: merge(&self.pieces), pieces: self.pieces.into() }
    }
}

/// Combines the hashes of two or more `pieces` into the hash of their file.
pub(super) fn merge(pieces: &[Hash]) -> Hash {
    let (left, right) = halves(pieces);
    merge_subtrees_root(&merge_subtree(left), &merge_subtree(right), Mode::Hash).into()
}

/// The hash of a subtree of pieces. Recurses at most 32 levels deep.
fn merge_subtree(pieces: &[Hash]) -> Hash {
    if let [piece] = pieces {
        return *piece;
    }
    let (left, right) = halves(pieces);
    merge_subtrees_non_root(&merge_subtree(left), &merge_subtree(right), Mode::Hash)
}

/// Splits `pieces` as BLAKE3 does: the left subtree gets the largest power of two that is less than the total.
const fn halves(pieces: &[Hash]) -> (&[Hash], &[Hash]) {
    pieces.split_at(pieces.len().div_ceil(2).next_power_of_two())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        manifest::{FileEntry, MODE_FILE},
        path::PackagePath,
    };

    fn bytes(len: usize) -> Vec<u8> {
        (0..len).map(|at| (at / 7 + at / 65_536 + len) as u8).collect()
    }

    fn hashes(bytes: &[u8], step: usize) -> FileHashes {
        let mut hasher = FileHasher::new();
        bytes.chunks(step).for_each(|bytes| hasher.update(bytes));
        hasher.finish()
    }

    #[test]
    fn the_hash_of_a_file_is_blake3_whatever_its_pieces() {
        let piece = PIECE_BYTES as usize;
        for len in [0, 1, 1024, 1025, piece - 1, piece, piece + 1, 2 * piece, 3 * piece + 5, 4 * piece, 5 * piece + 1] {
            let bytes = bytes(len);
            let found = hashes(&bytes, piece);
            assert_eq!(found.root, *blake3::hash(&bytes).as_bytes(), "{len}");
            assert_eq!(found.size, len as u64);
            let expected = if len > piece { len.div_ceil(piece) } else { 0 };
            assert_eq!(found.pieces.len(), expected, "{len}");
            assert_eq!(hashes(&bytes, 300_007), found, "{len}");
        }
    }

    #[test]
    fn one_wrong_bit_or_byte_of_an_extent_is_seen() {
        let piece = PIECE_BYTES as usize;
        let files = [2 * piece + 10, 0, 700, piece].map(bytes);
        let entry = |(index, bytes): (usize, &Vec<u8>)| {
            let path = PackagePath::new(&format!("file{index}")).expect("valid");
            FileEntry::new(path, MODE_FILE, hashes(bytes, piece))
        };
        let manifest = Manifest::new(files.iter().enumerate().map(entry).collect()).expect("valid");
        assert_eq!(manifest.extent_count(), 5);
        for number in 0..5 {
            let at = manifest.locate(Extent(number)).expect("there");
            let mut bytes = files[at.file][at.offset as usize..][..at.bytes as usize].to_vec();
            assert_eq!(verify(&manifest, Extent(number), &bytes), Ok(()));
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            assert_eq!(verify(&manifest, Extent(number), &bytes), Err(ExtentError::Hash(number)));
            bytes[middle] ^= 1;
            bytes.push(0);
            assert!(matches!(verify(&manifest, Extent(number), &bytes), Err(ExtentError::Length { .. })));
            let other = Extent((number + 1) % 5);
            assert!(verify(&manifest, other, &bytes[..at.bytes as usize]).is_err(), "{other:?}");
        }
        assert_eq!(verify(&manifest, Extent(5), &[]), Err(ExtentError::NoSuchExtent(5)));
    }
}
