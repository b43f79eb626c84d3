//! A similarity heuristic: tells a new version of a folder from an unrelated one with the same name.
//!
//! A received folder is one that `banyan send` keeps up to date. Its *record* lists what was sent, and its *top* is its root.

use std::collections::BTreeSet;

use super::{Entry, FolderLocation, ReceivedFolder, Unfetched};
use crate::{
    changes::Item, link_list::LINK_LIST, manifest::Manifest, repositories::is_bookkeeping, version_file::VERSION_FILE,
};

/// The indices of the files of `manifest` that come from the sender's disk.
pub(super) fn users_files(manifest: &Manifest) -> impl Iterator<Item = usize> {
    (0..manifest.files().len()).filter(|file| {
        ![VERSION_FILE, LINK_LIST].contains(&manifest.files()[*file].path.as_str())
            && manifest.empty_folder(*file).is_none()
    })
}

/// Those of the sender's files that identify the source: all but [version control metadata](crate::repositories).
fn identifying_files(manifest: &Manifest) -> impl Iterator<Item = usize> {
    users_files(manifest).filter(|file| !is_bookkeeping(manifest.files()[*file].path.as_str()))
}

impl ReceivedFolder {
    /// Whether `manifest`, which would lie at `location`, has the path or the content of at least half of the files that
    /// were last sent here. Also if most of its own files were sent here as they are: several sources may share a folder.
    #[must_use]
    pub fn is_similar(&self, location: &FolderLocation, manifest: &Manifest) -> bool {
        let is_as_sent = |file: usize| {
            let file = &manifest.files()[file];
            let entry = location.path(file.path.as_str()).and_then(|path| self.entries.get(path));
            entry.is_some_and(|entry| entry.item == Item::File(file.size, file.root))
        };
        are_most_found(manifest, is_as_sent) || self.has_half_in(location, manifest)
    }

    /// Whether `manifest` at `location` has the path or the content of at least half of the files that were last sent here.
    fn has_half_in(&self, location: &FolderLocation, manifest: &Manifest) -> bool {
        let is_last =
            |path: &str, entry: &Entry| !entry.is_leftover && !is_bookkeeping(path) && entry.item != Item::Folder;
        let last = || self.entries.iter().filter(|(path, entry)| is_last(path, entry)).map(|(_, entry)| entry.item);
        let contents: BTreeSet<Item> = last().collect();
        let mut common = 0;
        for file in identifying_files(manifest).map(|file| &manifest.files()[file]) {
            if location
                .path(file.path.as_str())
                .is_some_and(|path| self.entries.get(path).is_some_and(|it| is_last(path, &it)))
                || (file.size > 0 && contents.contains(&Item::File(file.size, file.root)))
            {
                common += 1;
            }
        }
        2 * common >= last().filter(|item| matches!(item, Item::File(..))).count()
    }
}

/// Whether more than half of the files of `manifest` are `found`, by their indices. Empty files prove nothing, and do not count.
fn are_most_found(manifest: &Manifest, found: impl Fn(usize) -> bool) -> bool {
    let files = || identifying_files(manifest).filter(|file| manifest.files()[*file].size > 0);
    2 * files().filter(|file| found(*file)).count() > files().count()
}

impl Unfetched {
    /// Whether more than half of the files of `manifest` were found.
    #[must_use]
    pub fn is_most_of(&self, manifest: &Manifest) -> bool {
        are_most_found(manifest, |file| self.found.contains(file))
    }
}
