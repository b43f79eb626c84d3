//! Checks that a package fits on the disk before it is fetched. A transfer of `banyan send` may delete files first to make
//! room; the module `received` decides on that.

use std::sync::LazyLock;

use banyan_library::{
    attributes::Attributes,
    manifest::{Manifest, PackageId},
    piece::{self, Extent, PIECE_BYTES},
};
use banyan_system::platform::files::free_bytes;

use crate::library::{error::LibraryError, packages::Root};

/// Fails if the disk seems too small for the package, apart from its files with the indices `unchanged`, and from
/// the holes that its `attributes` tell of. A disk that compresses may need less, so a user who `may_insist` can override the
/// check by requesting the same package again. Blocks.
pub(crate) fn check(
    root: &Root,
    (manifest, attributes): (&Manifest, Option<&Attributes>),
    unchanged: &[usize],
    may_insist: bool,
) -> Result<(), LibraryError> {
    let Some(free) = free_bytes(&root.path).ok().filter(|free| *free < manifest.bytes()) else { return Ok(()) };
    let needed = needed_bytes(manifest, unchanged).min(attributes.and_then(|it| it.stored_bytes).unwrap_or(u64::MAX));
    if needed <= free { Ok(()) } else { refuse(root, manifest.id(), (needed, free), may_insist) }
}

/// Refuses `package` for lack of space, unless it was the last to be refused and the user `may_insist`.
pub(super) fn refuse(
    root: &Root,
    package: PackageId,
    (needed, free): (u64, u64),
    may_insist: bool,
) -> Result<(), LibraryError> {
    if may_insist && root.is_too_large_again(package) {
        return Ok(());
    }
    // Round in opposite directions, so that the space never seems to suffice.
    let (needed, free) = (needed.div_ceil(1_000_000), free / 1_000_000);
    let mut text = format!("it needs {needed} MB, and {} has {free} MB of room", root.path.display());
    if let (backup_folder, bytes @ 1_000_000..) = root.library.backup_folder() {
        text += &format!("; old copies take {} MB in {backup_folder} there", bytes / 1_000_000);
    }
    Err(LibraryError::DiskFull(text))
}

/// The size of the extents that have to be written.
fn needed_bytes(manifest: &Manifest, unchanged: &[usize]) -> u64 {
    let files = (0..manifest.files().len()).filter(|file| unchanged.binary_search(file).is_err());
    files.map(|file| written_bytes(manifest, file)).sum()
}

/// The size of the extents to write for the file with the index `file`. Extents of zeros stay holes, and are known by their hashes.
pub(super) fn written_bytes(manifest: &Manifest, file: usize) -> u64 {
    static ZEROS: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; PIECE_BYTES as usize]);
    let mut written = 0;
    for extent in manifest.extents_of(file).map(Extent) {
        let bytes = manifest.locate(extent).map_or(0, |at| at.bytes);
        if piece::verify(manifest, extent, &ZEROS[..bytes as usize]).is_err() {
            written += u64::from(bytes);
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use banyan_library::{
        manifest::{FileEntry, MODE_FILE},
        piece::FileHasher,
    };

    use super::*;

    #[test]
    fn only_who_may_insist_gets_past_the_check_by_a_repeat() {
        let dir = tempfile::tempdir().expect("a folder");
        let (root, _) = Root::open(dir.path()).expect("opens");
        let package = PackageId([1; 32]);
        let passes = [false, false, true, true].map(|may_insist| refuse(&root, package, (2, 1), may_insist).is_ok());
        assert_eq!(passes, [false, false, false, true]);
    }

    #[test]
    fn holes_and_unchanged_files_need_no_room() {
        let file = |path: &str, bytes: &[u8]| {
            let mut hasher = FileHasher::new();
            hasher.update(bytes);
            FileEntry::new(path.parse().expect("valid"), MODE_FILE, hasher.finish())
        };
        let mut image = vec![0; 3 * PIECE_BYTES as usize + 5];
        image[PIECE_BYTES as usize] = 1;
        let manifest = Manifest::new(vec![file("image", &image), file("notes", b"text")]).expect("valid");
        assert_eq!(needed_bytes(&manifest, &[]), u64::from(PIECE_BYTES) + 4);
        assert_eq!(needed_bytes(&manifest, &[0]), 4);
    }
}
