//! Plans what happens to the files that an earlier transfer has sent, and this one lacks.
//!
//! A received folder is one that `banyan send` keeps up to date. Its *record* lists what earlier transfers have sent, with
//! each file's *stamp* (the metadata by which a change is noticed). The *receipt* describes the transfer that is being planned.
//! A *put* is a step that adds or replaces a path, and an *old copy* is the backup of a user's file that was in its way.
//! A path is *spared* if the sender has excluded or skipped it, and *hidden* if the node may not search a folder above it.
//! A path's *displacer* is the put that takes its place.

use std::collections::BTreeMap;

use super::{
    Entry, FolderLocation, Receipt, Stamp, TransactionError, inner_folder_of, old_copies, plan::Planner, tree::below,
};
use crate::{
    attributes::{Attributes, folders_of},
    changes::{Change, Item, Removal},
    options::TransferOptions,
    path::fold,
    store::{Kind, Store, parent},
};

impl<S: Store> Planner<'_, S> {
    /// Decides on each entry of the record that the transfer with `receipt` lacks.
    pub(super) fn plan_removals(&mut self, receipt: &Receipt, attributes: &Attributes) -> Result<(), TransactionError> {
        let Some(received) = self.inspector.earlier else { return Ok(()) };
        // Fetching the same package again from a peer, without a new `send`, only repairs the folder, and removes nothing.
        let is_repair = !attributes.pushed && received.receipt.manifest == receipt.manifest;
        let name = &self.options.name;
        let source = received.left_subfolder(name, attributes).unwrap_or_else(|| attributes.source_in_package(name));
        // Report excluded files only once. A record without a name has no stored patterns, and skipped paths are reported anyway.
        let is_newly_excluded = !is_repair
            && !received.options.name.is_empty()
            && received.options.excludes != self.options.excludes
            && self.options.skipped.is_empty();
        let (mut lost, mut spared) = (Vec::new(), Vec::new());
        for (path, entry) in received.entries.iter() {
            let is_folder = entry.item == Item::Folder;
            let coming = self.tree.get(path);
            if coming.as_ref().is_some_and(|wanted| (wanted.item == Item::Folder) == is_folder)
                || inner_folder_of(self.inner, path).is_some()
                || !self.is_there(path, &entry)
            {
                continue;
            }
            if coming.is_none()
                && (is_repair || is_spared(self.inspector.location, (self.options, &source), path, is_folder))
            {
                self.entries.insert(path, entry.clone());
                spared.push(path);
                if is_newly_excluded && !is_folder {
                    self.excluded.push(path.to_owned());
                }
            } else if attributes.removal() == Removal::Never {
                self.entries.insert(path, Entry { is_leftover: true, ..entry });
                // A file in the way of a put is reported as an old copy instead. Otherwise the count would depend on
                // whether the update is applied at once or in batches.
                if !is_folder && self.tree.displacer(path).is_none() {
                    self.steps.kept += 1;
                }
            } else {
                lost.push((path, entry));
            }
        }
        // The folders above an inner received folder or a spared path stay on record, to be removed once they are empty.
        let mut occupied = folders_of(spared);
        occupied.retain(|folder| !self.tree.contains(folder));
        occupied.extend(folders_of(self.inner.iter().map(String::as_str)));
        for (path, entry) in lost.extract_if(.., |(path, _)| occupied.contains(path)) {
            self.entries.insert(path, Entry { is_leftover: true, ..entry });
        }
        self.plan_lost(lost)
    }

    /// Plans to remove those of the `lost` entries, which the source no longer has, that are unchanged. They are sorted by path.
    fn plan_lost(&mut self, lost: Vec<(&str, Entry)>) -> Result<(), TransactionError> {
        // A file that seems deleted may have been moved to, or replaced by, a path that the sender could not read.
        let must_wait = self.options.unread().next().is_some();
        let folded = self.tree.spellings("", lost.iter().map(|(path, _)| *path));
        for (path, entry) in lost.into_iter().rev() {
            if self.is_edited(path, &entry)? || self.is_respelt(path, &folded)? {
                continue;
            }
            if must_wait {
                self.entries.insert(path, entry.clone());
                self.steps.kept += u32::from(entry.item != Item::Folder);
                self.steps.postpones = true;
            } else {
                self.plan_removal(path, entry)?;
            }
        }
        Ok(())
    }

    /// Whether something of the kind of `entry` is at `path`, or may be.
    fn is_there(&self, path: &str, entry: &Entry) -> bool {
        match self.seen.get(path) {
            Some(seen) => (seen.found.kind == Kind::Dir) == (entry.item == Item::Folder),
            None => self.is_hidden(path),
        }
    }

    /// Whether `entry` was changed at the receiver. It is the user's then, and is never removed.
    fn is_edited(&mut self, path: &str, entry: &Entry) -> Result<bool, TransactionError> {
        let Some(seen) = self.seen.get(path) else { return Ok(false) };
        Ok(!self.inspector.holds(path, &seen, &entry.item)? && !self.inspector.is_unreadable(path, &seen, &entry.item))
    }

    /// Whether the disk takes `path` for another path that the transfer has, because it ignores case. `folded` has these paths.
    fn is_respelt(&self, path: &str, folded: &BTreeMap<String, String>) -> Result<bool, TransactionError> {
        let Some(other) = folded.get(&fold(path)).filter(|other| **other != path) else { return Ok(false) };
        if self.seen.get(other) != self.seen.get(path) {
            return Ok(false);
        }
        // Two hard links look alike too, but the folder then lists both names.
        let mut sides = [path, other].map(|path| self.inspector.location.place(path));
        while fold(&sides[0]) == fold(&sides[1]) && sides[0] != sides[1] {
            let names = self.inspector.store.list(parent(&sides[0]))?;
            let is_listed = |place: &String| names.iter().any(|it| place.rsplit('/').next() == Some(&it.name));
            if !sides.iter().all(is_listed) {
                return Ok(true);
            }
            sides = sides.map(|place| parent(&place).to_owned());
        }
        Ok(false)
    }

    /// Plans to remove `entry`, unless the user has changed it. What the node cannot look at keeps its recorded stamp.
    fn plan_removal(&mut self, path: &str, mut entry: Entry) -> Result<(), TransactionError> {
        let displacer = self.steps.displacer(self.tree, path);
        match self.seen.get(path) {
            Some(seen) if self.inspector.surely_holds(path, &seen, &entry.item)? => {
                entry.stamp = Some(Stamp::of(&seen))
            }
            Some(seen) if displacer.is_none() && self.inspector.is_unreadable(path, &seen, &entry.item) => {}
            None if self.is_hidden(path) => {}
            _ => return Ok(()),
        }
        self.push_removal(path, entry);
        Ok(())
    }

    /// Adds the removal of `entry` to the steps.
    pub(super) fn push_removal(&mut self, path: &str, entry: Entry) {
        // Without a free place the put fails, and says why.
        if let Some(displacer) = self.steps.displacer(self.tree, path)
            && !self.steps.backups.contains_key(displacer)
            && let Ok(aside) =
                old_copies::free_place(self.inspector.store, (self.inspector.location, self.tree), displacer)
        {
            self.steps.backups.insert(displacer.to_owned(), aside);
        }
        self.count(Change::Removed, path, &entry.item);
        self.steps.removals.push((path.to_owned(), entry));
    }
}

/// Whether the sender has left out `path` of the received folder at `location`. `source` is the path of the sender's
/// folder in the manifest.
pub(super) fn is_spared(
    location: &FolderLocation,
    (options, source): (&TransferOptions, &str),
    path: &str,
    is_folder: bool,
) -> bool {
    below(&location.in_package(path), source).is_some_and(|path| !path.is_empty() && options.spares(path, is_folder))
}
