//! The last stage of an update: gives files, links and folders their groups, modes and dates, and notes the files' stamps.
//!
//! A *stamp* is a file's size, times and inode number, by which a change is noticed without reading the file.

use std::{collections::BTreeMap, iter};

use super::{
    ReceivedFolder, Stamp,
    apply::{MODE_FAULT, Run, fault},
    plan::Steps,
    seen::stat_all,
    survey::is_folder_at,
    tree::{Permissions, Wanted},
};
use crate::{
    changes::Item,
    store::{Kind, SYNC_BATCH, Status, Store, StoreError},
    transaction::modified_ns,
};

impl<S: Store> Run<'_, S> {
    /// Sets the modes and dates of what `steps` have put or touch, and of all folders and links.
    pub(super) fn settle(&mut self, steps: &Steps) -> Result<(), StoreError> {
        let tree = self.tree;
        let groups = steps.groups.iter().copied().chain(iter::repeat(None));
        let puts = steps.puts.iter().map(|(path, _)| path.as_str()).zip(groups);
        let is_file = |path: &str| tree.at(path).file.is_some();
        let files = puts.clone().chain(steps.touched.iter().map(|path| (path.as_str(), None)));
        // A folder comes after its contents, since its new mode may lock the node out.
        let others = tree.others.iter().rev().filter(|(_, wanted)| wanted.file.is_none());
        let groups: BTreeMap<&str, Option<u32>> =
            puts.filter(|(path, group)| group.is_some() && !is_file(path)).collect();
        let others = others.map(|(path, _)| (path.as_str(), groups.get(path.as_str()).copied().flatten()));
        let (location, failed) = (self.received.location.clone(), self.results.failed.clone());
        let paths = files.filter(|(path, _)| is_file(path)).chain(others).filter(|(path, _)| !failed.contains(*path));
        for (path, _, before) in steps.opened.iter().rev() {
            let is_exact = tree.get(path).is_some_and(|wanted| matches!(wanted.permissions, Permissions::Exact(_)));
            let place = self.received.location.place(path);
            if !is_exact && is_folder_at(self.store, &place)? {
                let restored = self.store.set_mode(&place, *before);
                self.results.note(path, restored);
            }
        }
        let mut changed = Vec::new();
        for looked in stat_all(self.store, &location, paths)? {
            let (path, group, seen) = looked?;
            let wanted = &tree.at(path);
            let permissions =
                if path.is_empty() { steps.top_rights.unwrap_or(wanted.permissions) } else { wanted.permissions };
            match self.check(path, wanted, seen) {
                Some(seen) => {
                    if let Some(group) = group
                        && seen.group != Some(group)
                    {
                        let place = self.received.location.place(path);
                        self.store.set_group(&place, group);
                        self.changed_inodes.insert(seen.found.inode);
                        changed.push((place, seen.found.kind));
                    }
                    let set = self.set(path, (wanted, permissions), seen, &mut changed);
                    self.results.note(path, set);
                }
                // After a crash, users have had time to work with what had arrived.
                None if self.again => {}
                None => drop(self.results.note(path, Err(fault(path, "it has changed while it was put in place")))),
            }
            if changed.len() >= SYNC_BATCH {
                let _ = self.store.sync_all(&std::mem::take(&mut changed));
            }
        }
        // The node may no longer be allowed to open some of them. The next transfer sets what a crash has undone.
        let _ = self.store.sync_all(&changed);
        self.restamp()
    }

    /// Notes the new ctimes of the files that the steps have touched under any of their names. After a crash, these may
    /// hide a user's edit, so the next transfer reads the files.
    fn restamp(&mut self) -> Result<(), StoreError> {
        if self.changed_inodes.is_empty() {
            return Ok(());
        }
        let (ReceivedFolder { location, entries, names, .. }, inodes) = (&mut self.received, &self.changed_inodes);
        let is_touched = |stamp: Stamp| stamp.inode() != 0 && inodes.contains(&stamp.inode());
        let touched = entries.iter().filter(|(_, entry)| entry.stamp.is_some_and(is_touched));
        let paths: Vec<_> = touched.map(|(path, _)| names.share(path)).collect();
        for looked in stat_all(self.store, location, paths.iter().map(|path| (path.as_str(), ())))? {
            let (path, (), seen) = looked?;
            let Some(stamp) = entries.get(path).and_then(|entry| entry.stamp) else { continue };
            match seen {
                _ if self.again => entries.set_stamp(path, Some(stamp.unverified())),
                Some(seen) if stamp.fits(&seen.found) => entries.set_stamp(path, Some(Stamp::of(&seen))),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns `seen` if that is still what the update has left at `path`. Otherwise the record no longer counts the file
    /// as verified.
    fn check(&mut self, path: &str, wanted: &Wanted, seen: Option<Status>) -> Option<Status> {
        let planned = self.received.entries.get(path)?.stamp;
        self.received.entries.set_stamp(path, None);
        let status = seen?;
        let found = status.found;
        let is_it = match (&wanted.item, planned) {
            (Item::Folder, _) => found.kind == Kind::Dir,
            (Item::Link(_), _) => found.kind == Kind::Other,
            (Item::File(..), Some(Stamp(size, time, ..))) => {
                let now = modified_ns(&found);
                (found.kind, found.size) == (Kind::File, size) && (now == time || Some(now) == wanted.modified_ns)
            }
            (Item::File(..), None) => false,
        };
        if is_it && wanted.file.is_some() {
            self.received.entries.set_stamp(path, Some(Stamp::of(&status)));
            if self.again || self.tree.first_name(path, wanted).is_some() {
                self.changed_inodes.insert(found.inode);
            }
        }
        if is_it { seen } else { None }
    }

    /// Gives the entry at `path` its modification time and its mode. Adds it to `changed` if its mode was different.
    fn set(
        &mut self,
        path: &str,
        (wanted, permissions): (&Wanted, Permissions),
        Status { found, mode, is_linked, .. }: Status,
        changed: &mut Vec<(String, Kind)>,
    ) -> Result<(), StoreError> {
        let (store, place) = (self.store, self.received.location.place(path));
        if let Some(time) = wanted.modified_ns
            && time != modified_ns(&found)
        {
            store.set_time(&place, time);
            self.changed_inodes.insert(found.inode);
            if wanted.file.is_some() {
                self.received.entries.set_stamp(path, store.status(&place)?.as_ref().map(Stamp::of));
            }
        }
        let Some(mode) = mode else { return Ok(()) };
        let right = permissions.applied_to(mode);
        if right == mode || found.kind == Kind::Other || !self.received.has_modes {
            return Ok(());
        }
        // The node has linked a single file into the inbox, from where the user may have taken it and made it private.
        let is_single = self.received.receipt.attributes.as_ref().is_some_and(|it| it.single_file);
        let mut inode = found.inode;
        if is_single && is_linked && found.kind == Kind::File && right & !mode & 0o077 != 0 {
            inode = self.detach(path, wanted)?;
        }
        // Another hard link to the file may have been given the mode just now.
        if wanted.file.is_none() || store.mode(&place)? != Some(right) {
            store.set_mode(&place, right)?;
            self.changed_inodes.insert(inode);
        }
        if store.mode(&place)? != Some(right) {
            return Err(fault(path, MODE_FAULT));
        }
        changed.push((place, found.kind));
        Ok(())
    }
}
