//! A shared folder's record of the folders in which removed packages have left the user's files.
//!
//! The next download of that name takes such a folder over. The folder's name does not say whose it is: `Doom (2)` may be the
//! second choice for `Doom`, a title of its own, or the user's copy.

use std::collections::{BTreeMap, BTreeSet};

use banyan_system::lock;

use super::Root;
use crate::library::{error::LibraryError, packages::list_file::ListFile};

/// The file that has the name of the removed title, by folder.
const REMOVED: ListFile = ListFile { path: ".banyan/removed", bytes_max: 16 * 1024 * 1024 };

impl Root {
    /// Records that the title `name` is about to be removed from `folder`. Blocks.
    pub(crate) fn save_removal(&self, folder: &str, name: &str) -> Result<(), LibraryError> {
        let _alone = lock(&self.lists_lock);
        let mut removed: BTreeMap<String, String> = REMOVED.load(&self.library, &self.path)?;
        // A package that is still in place may be in the middle of its own removal.
        let in_place: BTreeSet<String> = self.packages().keys().cloned().collect();
        removed.retain(|other, _| in_place.contains(other) || self.has_kept_files(other));
        removed.insert(folder.to_owned(), name.to_owned());
        REMOVED.save(&self.library, &removed)
    }

    /// The folders that hold only the user's files of the removed title `name`. Blocks.
    pub(super) fn folders_kept_for(&self, name: &str) -> Vec<String> {
        let mut removed: BTreeMap<String, String> = REMOVED.load(&self.library, &self.path).unwrap_or_default();
        removed.retain(|folder, title| title == name && self.has_kept_files(folder));
        removed.into_keys().collect()
    }

    /// Whether `folder` holds only the user's files of a removed package. Blocks.
    pub(crate) fn has_kept_files(&self, folder: &str) -> bool {
        self.library.is_kept(folder).unwrap_or(false)
    }
}
