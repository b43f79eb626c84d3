//! The user's files that an uninstall or a removal keeps, such as saved games.
//!
//! They stay at their paths, in a folder with an empty inventory and no marker: the library has written nothing there. The
//! next download or install replaces that folder as an update would, and so takes the files over.
//!
//! The *intent* is an operation's commit record. `new/` and `old/` hold the incoming and the outgoing version in its work folder.

use super::{
    Intent, Library, Report, TransactionError, Work, carry,
    intent::Target,
    inventory,
    layout::{self, INSTALLED_MARKER, PACKAGE_MARKER},
};
use crate::{
    attributes::is_private,
    store::{Kind, Store, StoreError, create_dirs, parent, path_of, remove_tree},
};

impl<S: Store> Library<S> {
    /// Whether `dir`, a package's folder or its `local/`, holds only what an uninstall or a removal has kept.
    ///
    /// # Errors
    /// The disk fails.
    pub fn is_kept(&self, dir: &str) -> Result<bool, StoreError> {
        if !self.is_folder(dir)? {
            return Ok(false);
        }
        for marker in [PACKAGE_MARKER, INSTALLED_MARKER] {
            if self.store.metadata(&path_of(dir, marker))?.is_some() {
                return Ok(false);
            }
        }
        // With a version file, the user has made a package of it.
        let is_package = parent(dir).is_empty() && self.is_complete(dir)?;
        Ok(!is_package && inventory::read(&self.store, dir)?.is_some_and(|files| files.is_empty()))
    }

    /// Moves the user's files from `old/` to `new/` for the removal `intent`. Removes `new/` if there are none. Can be repeated.
    pub(super) fn keep_users_files(&self, work: &Work, intent: Intent, again: bool) -> Result<(), TransactionError> {
        let (store, old, new) = (&self.store, work.old(), work.fresh());
        let mut folders = vec![(old.clone(), new.clone())];
        if intent.target == Target::Package && self.is_folder(&layout::local(&old))? {
            folders.push((layout::local(&old), layout::local(&new)));
        }
        if self.is_folder(&old)? {
            for (from, to) in &folders {
                create_dirs(store, to)?;
                if let Some(mode) = store.mode(from)?.filter(|mode| is_private(*mode)) {
                    store.restrict(to, mode)?;
                }
                inventory::replace(store, to, &[])?;
                store.sync_dir(parent(to))?;
            }
            let mut report = Report::default();
            self.for_users_files((&old, &new), intent, again, &mut |what| carry::carry_over(store, what, &mut report))?;
        }
        for (_, folder) in folders.iter().rev() {
            if store.list(folder)?.iter().all(|entry| carry::is_record(&entry.name)) {
                remove_tree(store, folder)?;
                store.sync_dir(parent(folder))?;
            }
        }
        Ok(())
    }

    fn is_folder(&self, path: &str) -> Result<bool, StoreError> {
        Ok(inventory::look(&self.store, path)?.is_some_and(|found| found.kind == Kind::Dir))
    }
}
