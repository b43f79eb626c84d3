//! The limits of a manifest. Its size follows from the names and sizes of its files, so it is known before any is read.
//!
//! The unit tests of this crate have lower limits, which they can reach with little memory.

use super::ManifestError;
use crate::piece::{self, Hash};

/// Maximum number of files in a package, counting its empty folders.
pub const FILES_MAX: usize = if cfg!(test) { 1_000_000 } else { 40_000_000 };
/// Largest encoded manifest, in bytes. A file takes its path and about 45 bytes, and a TiB of large files takes 32 MiB. So
/// 8 GiB hold 64 TiB in 16 million files with paths of 350 bytes. Nothing may allocate this much in advance.
pub const MANIFEST_BYTES_MAX: usize = match (cfg!(test), usize::BITS) {
    (true, _) => 64 << 20,
    (false, ..64) => 256 << 20,
    (false, _) => (8_u64 << 30) as usize,
};

/// Checks that files with these paths and sizes fit into a manifest, and returns its encoded size in bytes.
///
/// # Errors
/// [`ManifestError::Large`].
pub fn check_size<'a>(files: impl IntoIterator<Item = (&'a str, u64)>) -> Result<u64, ManifestError> {
    let (mut count, mut bytes) = (0, 0_u64);
    for (path, size) in files {
        count += 1;
        bytes = bytes.saturating_add(entry_bytes(path, size));
    }
    // The outer array, the format, and the array of the files.
    bytes = bytes.saturating_add(2 + head_bytes(count));
    if count <= FILES_MAX as u64 && bytes <= MANIFEST_BYTES_MAX as u64 { Ok(bytes) } else { Err(ManifestError::Large) }
}

/// The encoded size of `[path, size, mode, root, pieces]`.
const fn entry_bytes(path: &str, size: u64) -> u64 {
    const HASH_BYTES: u64 = size_of::<Hash>() as u64;
    let pieces_bytes = if piece::count(size) > 1 { HASH_BYTES * piece::count(size) } else { 0 };
    1 + string_bytes(path.len() as u64) + head_bytes(size) + 3 + string_bytes(HASH_BYTES) + string_bytes(pieces_bytes)
}

const fn string_bytes(length: u64) -> u64 {
    head_bytes(length) + length
}

/// The size in CBOR of a number, or of the head of a string or array of that length.
const fn head_bytes(number: u64) -> u64 {
    match number {
        0..24 => 1,
        24..0x100 => 2,
        0x100..0x1_0000 => 3,
        0x1_0000..0x1_0000_0000 => 5,
        _ => 9,
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use proptest::prelude::*;

    use super::*;
    use crate::{
        hashes_of_pieces,
        manifest::{FileEntry, MODE_FILE, MODE_PROGRAM, Manifest},
    };

    #[test]
    fn too_many_files_names_or_bytes_are_refused() {
        assert!(check_size(repeat_n(("a", 0), FILES_MAX)).is_ok());
        assert_eq!(check_size(repeat_n(("a", 0), FILES_MAX + 1)), Err(ManifestError::Large));
        assert_eq!(check_size(repeat_n((&*"a".repeat(4096), 0), MANIFEST_BYTES_MAX / 4096)), Err(ManifestError::Large));
        assert_eq!(check_size(repeat_n(("a", u64::MAX), 100_000)), Err(ManifestError::Large));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn names_and_sizes_give_the_exact_size(files in prop::collection::vec((1..250_usize, 0..34, 0..2_u64), 0..30)) {
            let files: Vec<(String, u64)> = (0..)
                .zip(files)
                .map(|(index, (length, bits, less))| (format!("{index:0length$}/{index}"), (1_u64 << bits) - less))
                .collect();
            let entry = |(path, size): &(String, u64)| {
                let hashes = hashes_of_pieces(*size, vec![[0; 32]; piece::count(*size) as usize]);
                FileEntry::new(path.parse().expect("valid"), if size % 2 == 0 { MODE_FILE } else { MODE_PROGRAM }, hashes)
            };
            let bytes = Manifest::new(files.iter().map(entry).collect()).expect("valid").encode().len();
            prop_assert_eq!(check_size(files.iter().map(|(path, size)| (path.as_str(), *size))), Ok(bytes as u64));
        }
    }
}
