//! Pieces: the unit in which packages are fetched, verified and journaled.
//!
//! A piece is 1 MiB of one file. A file's last piece may be shorter, and an empty file has no pieces. The pieces of a
//! package are numbered consecutively across its files, in the manifest's order. A piece is a subtree of its file's
//! BLAKE3 tree, so the piece hashes and the file's hash are computed in one pass.

use blake3::{
    Hasher,
    hazmat::{HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root},
};

use super::manifest::Manifest;

/// Bytes of a piece.
pub const PIECE_BYTES: u32 = 1024 * 1024;
/// [`PIECE_BYTES`] as a `u64`, for file offsets.
const PIECE: u64 = PIECE_BYTES as u64;

/// The hash of a file or of a piece.
pub type Hash = [u8; 32];

/// A piece of a package, identified by its number. The numbers run across all files of the package.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Piece(pub u32);

/// The location of a piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    /// Index of the file in the manifest.
    pub file: usize,
    /// The piece's offset in the file, in bytes.
    pub offset: u64,
    /// The piece's size, 1 to [`PIECE_BYTES`].
    pub bytes: u32,
}

/// Bytes that do not match the piece; the sender or the disk is at fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PieceError {
    /// The package has no such piece.
    #[error("the package has no piece {0}")]
    NoSuchPiece(u32),
    /// The number of bytes differs from the piece's size.
    #[error("piece {piece} has {expected} bytes, not {found}")]
    Length {
        /// The piece's number.
        piece: u32,
        /// The piece's size.
        expected: u32,
        /// The number of bytes received.
        found: usize,
    },
    /// The bytes do not match the piece's hash.
    #[error("piece {0} does not match its hash")]
    Hash(u32),
}

/// The number of pieces in a file of `file_bytes`.
#[must_use]
pub const fn count(file_bytes: u64) -> u64 {
    file_bytes.div_ceil(PIECE)
}

/// Verifies `bytes` against the size and hash of `piece`.
///
/// # Errors
/// [`PieceError`] if they do not match.
pub fn verify(manifest: &Manifest, piece: Piece, bytes: &[u8]) -> Result<(), PieceError> {
    verify_parts(manifest, piece, &[bytes]).map(drop)
}

/// As [`verify`], for the bytes of all `parts` in order. Returns the piece's location.
pub(crate) fn verify_parts(
    manifest: &Manifest,
    piece: Piece,
    parts: &[impl AsRef<[u8]>],
) -> Result<Location, PieceError> {
    let at = manifest.locate(piece).ok_or(PieceError::NoSuchPiece(piece.0))?;
    let found = parts.iter().map(|part| part.as_ref().len()).sum();
    if found != at.bytes as usize {
        return Err(PieceError::Length { piece: piece.0, expected: at.bytes, found });
    }
    let file = &manifest.files()[at.file];
    let expected = file.pieces.get((at.offset / PIECE) as usize).unwrap_or(&file.root);
    // `blake3::Hash` compares in constant time, so a peer learns nothing from the timing.
    let matches = blake3::Hash::from(hash_parts(file.size, at.offset, parts)) == *expected;
    if matches { Ok(at) } else { Err(PieceError::Hash(piece.0)) }
}

/// The hash of the piece `bytes` at `offset` of a file of `file_bytes`. The only piece of a file has the file's hash.
///
/// # Panics
/// If no piece begins at `offset`, or `bytes` is too long.
#[must_use]
pub fn hash_piece(file_bytes: u64, offset: u64, bytes: &[u8]) -> Hash {
    hash_parts(file_bytes, offset, &[bytes])
}

fn hash_parts(file_bytes: u64, offset: u64, parts: &[impl AsRef<[u8]>]) -> Hash {
    let mut hasher = Hasher::new();
    hasher.set_input_offset(offset);
    for part in parts {
        hasher.update(part.as_ref());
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
    fn one_wrong_bit_or_byte_of_a_piece_is_seen() {
        let piece = PIECE_BYTES as usize;
        let files = [2 * piece + 10, 0, 700, piece].map(bytes);
        let entry = |(index, bytes): (usize, &Vec<u8>)| {
            let path = PackagePath::new(&format!("file{index}")).expect("valid");
            FileEntry::new(path, MODE_FILE, hashes(bytes, piece))
        };
        let manifest = Manifest::new(files.iter().enumerate().map(entry).collect()).expect("valid");
        assert_eq!(manifest.piece_count(), 5);
        for number in 0..5 {
            let at = manifest.locate(Piece(number)).expect("there");
            let mut bytes = files[at.file][at.offset as usize..][..at.bytes as usize].to_vec();
            assert_eq!(verify(&manifest, Piece(number), &bytes), Ok(()));
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            assert_eq!(verify(&manifest, Piece(number), &bytes), Err(PieceError::Hash(number)));
            bytes[middle] ^= 1;
            bytes.push(0);
            assert!(matches!(verify(&manifest, Piece(number), &bytes), Err(PieceError::Length { .. })));
            let other = Piece((number + 1) % 5);
            assert!(verify(&manifest, other, &bytes[..at.bytes as usize]).is_err(), "{other:?}");
        }
        assert_eq!(verify(&manifest, Piece(5), &[]), Err(PieceError::NoSuchPiece(5)));
    }
}
