//! The stage of an update that removes what the source no longer has. It follows the puts, and is postponed unless all
//! have succeeded.
//!
//! A file in the place of a new folder, or a folder in the place of a new file, has become an old copy by then, and is
//! removed there. A removal that waits or fails stays on record for the next transfer.
//!
//! The removals come first only if disk space is short, and then without those that a [switch](super::switches) pins.
//!
//! A *put* is a step that adds or replaces a path, and an *old copy* is the backup of a user's file that was in its way.
//! The *record* lists what transfers have put into the folder.

use super::{
    Entry, Library, TransactionError, Unfetched, Update, apply::Run, plan::Steps, survey::check_comparable, tree::below,
};
use crate::{
    changes::{Changes, Item},
    store::{Kind, Store, StoreError, parent},
};

impl<S: Store> Library<S> {
    /// Carries out only the removals of `update`, except those of pinned and moved files, and counts them.
    ///
    /// This writes nothing, so it works on a full disk. The record still lists the files: the next plan finds them
    /// missing, and reports those that could not be removed.
    ///
    /// # Errors
    /// The disk fails.
    pub fn remove_in_advance(&self, update: Update, unfetched: &Unfetched) -> Result<Changes, TransactionError> {
        let Update { received, tree, steps, .. } = update;
        let is_needed = unfetched.found.lies_at(&tree);
        let mut run = Run::new(&self.store, received, &tree, false);
        let mut changes = Changes::default();
        run.open_folders(&steps);
        for (path, entry) in &steps.removals {
            let place = run.received.location.place(path);
            let must_stay = is_needed(path) || steps.pinned.contains(path);
            if must_stay || !run.remove(&place, entry, &steps).unwrap_or(false) {
                continue;
            }
            if entry.item == Item::Folder {
                changes.folders += 1;
            } else {
                changes.removed += 1;
            }
        }
        for (path, _, before) in steps.opened.iter().rev() {
            // The folder may be gone.
            let _ = self.store.set_mode(&run.received.location.place(path), *before);
        }
        run.sync()?;
        Ok(changes)
    }
}

impl<S: Store> Run<'_, S> {
    /// Carries out the removals of `steps`, or postpones them.
    pub(super) fn remove_all(&mut self, steps: &Steps) {
        if self.results.postpone(steps) {
            for (path, entry) in &steps.removals {
                if !self.has_made_way(path, steps) {
                    self.keep_on_record(path, entry, steps);
                }
            }
            return;
        }
        for (path, entry) in &steps.removals {
            if steps.is_partial && steps.pinned.contains(path) && !self.has_made_way(path, steps) {
                self.results.unremoved.insert(path.clone());
                self.keep_on_record(path, entry, steps);
                continue;
            }
            let Some(place) = self.place_after_puts(path, steps) else { continue };
            match self.remove(&place, entry, steps) {
                Ok(true) => {
                    self.results.removed.insert(path.clone());
                    continue;
                }
                Ok(false) => {}
                Err(error) => drop(self.results.note(path, Err(error))),
            }
            self.results.note_unremoved(path, &entry.item, self.tree);
            if self.results.has_fault_within(path) && !self.tree.reaches(path) {
                self.keep_on_record(path, entry, steps);
            }
        }
    }

    /// Leaves the removal of `entry` to the next update, if a transfer has put it there.
    fn keep_on_record(&mut self, path: &str, entry: &Entry, steps: &Steps) {
        if !steps.unsent.contains(path) {
            self.received.entries.insert(path, entry.clone());
        }
    }

    /// Whether a put has displaced what was at `path`. That is then an old copy, and so the user's.
    fn has_made_way(&self, path: &str, steps: &Steps) -> bool {
        steps
            .displacer(self.tree, path)
            .is_some_and(|put| self.backups.contains_key(put) || !self.results.failed.contains(put))
    }

    /// The store path of what was at `path`. `None` if it was replaced without an old copy.
    fn place_after_puts(&self, path: &str, steps: &Steps) -> Option<String> {
        let Some(put) = steps.displacer(self.tree, path) else { return Some(self.received.location.place(path)) };
        // Only the plan knows of an old copy that was made before a crash.
        let aside = self.backups.get(put).or_else(|| steps.backups.get(put))?;
        match below(path, put)? {
            "" => Some(aside.clone()),
            rest => Some(format!("{aside}/{rest}")),
        }
    }

    /// Removes `entry` at `place`. Returns whether it is gone: a folder stays if it is not empty, and a file if it was edited.
    fn remove(&mut self, place: &str, entry: &Entry, steps: &Steps) -> Result<bool, StoreError> {
        self.unsynced.insert(parent(place).to_owned());
        let seen = match self.store.status(place) {
            Ok(Some(seen)) => seen,
            Ok(None) | Err(StoreError::WrongKind(..)) => return Ok(true),
            Err(error) => return Err(error),
        };
        if entry.item == Item::Folder && seen.found.kind == Kind::Dir && self.store.is_empty(place)? {
            return self.store.remove_dir(place).map(|()| true);
        }
        let may_go = if steps.is_exact {
            entry.item != Item::Folder && seen.found.kind != Kind::Dir
        } else {
            check_comparable(self.store, place, &seen, entry)?;
            self.is_still(place, &seen, entry)
        };
        if !may_go {
            return Ok(false);
        }
        self.changed_inodes.insert(seen.found.inode);
        self.store.remove_file(place).map(|()| true)
    }
}
