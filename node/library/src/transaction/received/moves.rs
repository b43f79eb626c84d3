//! Rename detection. A file has *moved* if the transfer has its content under another path, and would remove or replace it.
//!
//! Such a file is not downloaded. Just before the commit it gets a hard link in `new/`, and is then treated like a
//! downloaded one. So it keeps its old name until it has the new one, and files can swap their names.
//!
//! A received folder is one that `banyan send` keeps up to date. Its *record* lists what was sent, and its *top* is its root.
//! A *stamp* is a file's size, times and inode number, by which a change is noticed without reading the file.

use std::collections::BTreeSet;

use super::{
    FolderLocation, FoundFiles, InnerFolders, Library, Receipt, ReceivedFolder, Stamp, TransactionError,
    apply::write_copy,
    inner_folder_of,
    removals::is_spared,
    similarity::users_files,
    survey::{Inspector, nearest_folder, stat},
    tree::{Permissions, Tree},
};
use crate::{
    attributes::Attributes,
    changes::{Item, Removal},
    manifest::Manifest,
    options::TransferOptions,
    path::PackagePath,
    store::{Store, create_dirs, parent, path_of, remove_tree, sync_dirs},
    transaction::Work,
};

/// A planned move.
#[derive(Debug)]
pub(super) struct Move {
    /// The file's index in the manifest.
    pub(super) file: usize,
    /// Its present path from the received folder's top.
    pub(super) from: String,
    /// The stamp at which it was read.
    pub(super) stamp: Stamp,
    pub(super) permissions: Permissions,
    /// Whether the update removes or replaces `from`. If not, the file is copied, so that the two stay independent.
    pub(super) is_leaving: bool,
}

impl<S: Store> Inspector<'_, S> {
    /// Adds to `found` the files of the transfer with `receipt` and `tree` that have moved.
    pub(super) fn find_moved(
        &mut self,
        inner: &InnerFolders,
        (receipt, tree): (&Receipt, &Tree),
        found: &mut FoundFiles,
    ) -> Result<(), TransactionError> {
        let (location, manifest) = (self.location, &receipt.manifest);
        let (Some(earlier), Some(attributes)) = (self.earlier, &receipt.attributes) else { return Ok(()) };
        let files = manifest.files();
        let lacking = users_files(manifest).filter(|file| !found.contains(*file) && files[*file].size > 0);
        let mut lacking: BTreeSet<_> = lacking.map(|file| (&files[file].root, file)).collect();
        if lacking.is_empty() {
            return Ok(());
        }
        let in_place = found.clone();
        let is_staying = in_place.lies_at(tree);
        let inner: BTreeSet<String> = inner.keys().cloned().collect();
        for (path, entry) in earlier.entries.iter() {
            let Item::File(size, hash) = &entry.item else { continue };
            let Some(&(_, file)) = lacking.range((hash, 0)..(hash, usize::MAX)).next_back() else { continue };
            if files[file].size != *size
                || is_staying(path)
                || inner_folder_of(&inner, path).is_some()
                || !seems_to_leave(location, path, manifest, attributes)
            {
                continue;
            }
            let place = location.place(path);
            // A disk without inode numbers has no hard links. Other hard links to the file must not get its new mode and
            // time, and the node could set neither on another user's file.
            let Some(seen) = stat(self.store, &place)?.filter(|it| it.found.inode != 0 && !it.is_linked && it.is_own)
            else {
                continue;
            };
            let to = location.place(location.path(manifest.files()[file].path.as_str()).unwrap_or_default());
            // In a folder with another group or ACL, only a newly created file inherits them.
            if self.store.inherits_alike(parent(&place), nearest_folder(self.store, parent(&to))?)
                && self.surely_holds(path, &seen, &entry.item)?
            {
                found.insert_elsewhere(file, path);
                lacking.remove(&(&files[file].root, file));
            }
        }
        Ok(())
    }
}

/// Whether the transfer will remove or replace the file at `path`, as far as that is known without its link list.
fn seems_to_leave(location: &FolderLocation, path: &str, manifest: &Manifest, attributes: &Attributes) -> bool {
    if PackagePath::new(&location.in_package(path)).is_ok_and(|path| manifest.file(&path).is_some()) {
        return true;
    }
    let none = TransferOptions::default();
    let options = attributes.options.as_ref().unwrap_or(&none);
    attributes.removal() == Removal::Allowed
        && options.unread().next().is_none()
        && !is_spared(location, (options, &attributes.source_in_package(&options.name)), path, false)
}

impl<S: Store> Library<S> {
    /// Links or copies the files of `moves` into the `new/` of `work`, durably.
    pub(super) fn stage_moved(
        &self,
        work: &Work,
        received: &ReceivedFolder,
        moves: &[Move],
    ) -> Result<(), TransactionError> {
        let store = &self.store;
        let mut folders = BTreeSet::new();
        for moved in moves {
            let from = received.location.place(&moved.from);
            let staged = path_of(&work.fresh(), received.receipt.manifest.files()[moved.file].path.as_str());
            create_dirs(store, parent(&staged))?;
            remove_tree(store, &staged)?;
            if !moved.is_leaving || store.hard_link(&from, &staged).is_err() {
                let found = store.metadata(&from)?.ok_or(TransactionError::Incomplete(1))?;
                write_copy(store, (&from, &found), &staged, moved.permissions)?;
            }
            folders.insert(parent(&staged).to_owned());
        }
        if !folders.is_empty() {
            sync_dirs(store, &work.dir, folders.iter().map(String::as_str))?;
        }
        Ok(())
    }

    /// Fails if a user has changed a file of `moves` since the plan has read it.
    pub(super) fn check_moved(&self, location: &FolderLocation, moves: &[Move]) -> Result<(), TransactionError> {
        for moved in moves {
            if !self.store.metadata(&location.place(&moved.from))?.is_some_and(|found| moved.stamp.fits(&found)) {
                return Err(TransactionError::Incomplete(1));
            }
        }
        Ok(())
    }
}
