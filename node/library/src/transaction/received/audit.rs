//! Compares a received folder with its record, and removes it.
//!
//! A received folder is one that `banyan send` keeps up to date. Its *record* lists what was sent, and its *top* is its root.
//! A *stamp* is a file's size, times and inode number, by which a change is noticed without reading the file.

use std::{collections::BTreeSet, io};

use super::{
    Entry, HashCache, InnerFolders, Library, ReceivedFolder, Stamp, TransactionError, inner_folder_of,
    seen::stat_all,
    survey::{Inspector, stat},
};
use crate::{
    changes::Item,
    store::{Kind, Status, Store, StoreError},
    transaction::{Audit, Listing},
};

impl ReceivedFolder {
    /// The primary path of each of the manifest's files, with its index there.
    fn files(&self) -> impl Iterator<Item = (&str, usize)> {
        self.names.iter().map(|(file, path)| (path, file))
    }
}

impl Audit {
    /// Counts what differs within the `inner` received folders as edited, since it is on their records.
    pub fn excuse_parts(&mut self, inner: &InnerFolders) {
        let tops: BTreeSet<String> = inner.keys().cloned().collect();
        let is_in_part = |path: &mut String| inner_folder_of(&tops, path).is_some();
        self.edited.extend(self.missing.extract_if(.., is_in_part));
        self.edited.extend(self.changed.extract_if(.., is_in_part));
    }
}

impl<S: Store> Library<S> {
    /// The files of the last transfer that are missing in `received`, or seem changed by their stamps. Reads none.
    ///
    /// # Errors
    /// The disk fails.
    pub fn audit_received(&self, received: &ReceivedFolder) -> Result<Audit, TransactionError> {
        let mut audit = Audit::default();
        for looked in stat_all(&self.store, &received.location, received.files())? {
            let (path, file, seen) = looked?;
            match seen {
                None => audit.missing.push(received.location.shown(path)),
                Some(seen) if !received.is_unchanged(file, &seen.found) => {
                    audit.changed.push(received.location.shown(path))
                }
                Some(_) => {}
            }
        }
        Ok(audit)
    }

    /// Reads every file of the last transfer. Returns the record with what was learned, which is saved.
    ///
    /// # Errors
    /// `progress` has returned `false`, or the disk fails.
    pub fn verify_received(
        &self,
        received: &ReceivedFolder,
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<ReceivedFolder, TransactionError> {
        let cache = &mut HashCache::default();
        let mut inspector =
            Inspector { store: &self.store, location: &received.location, earlier: None, cache, progress };
        let mut verified = received.clone();
        for looked in stat_all(&self.store, &received.location, received.files())? {
            let (path, file, Some(seen)) = looked? else { continue };
            let item = received.names.item(file);
            if received.entries.get(path).is_some_and(|entry| entry.item == item) {
                verified.entries.set_stamp(path, inspector.holds(path, &seen, &item)?.then(|| Stamp::of(&seen)));
                inspector.cache.clear();
            }
        }
        if verified.entries != received.entries && self.read_only.is_none() {
            self.save_received(&verified)?;
        }
        Ok(verified)
    }

    /// Records that the node has just made hard links to the files of `received`, which changes their ctimes but not
    /// their content. Returns the new record, which is saved.
    ///
    /// # Errors
    /// The disk fails.
    pub fn note_linked(&self, received: &ReceivedFolder) -> Result<ReceivedFolder, TransactionError> {
        let mut noted = received.clone();
        for (path, entry) in received.entries.iter() {
            if let Some(stamp) = entry.stamp
                && let Some(seen) = stat(&self.store, &received.location.place(path))?
                && stamp.fits(&seen.found)
            {
                noted.entries.set_stamp(path, Some(Stamp::of(&seen)));
            }
        }
        self.save_received(&noted)?;
        Ok(noted)
    }

    /// Removes what was sent into `received` and is unchanged, and then its record. The `inner`
    /// received folders stay. Returns the names that are left in its top.
    ///
    /// # Errors
    /// The library is read-only, or the disk fails. The record then stays.
    pub fn remove_received(
        &self,
        received: &ReceivedFolder,
        inner: &InnerFolders,
    ) -> Result<Listing, TransactionError> {
        if let Some(reason) = &self.read_only {
            return Err(TransactionError::ReadOnly(reason.clone()));
        }
        let (store, location) = (&self.store, &received.location);
        let inner: BTreeSet<String> = inner.keys().cloned().collect();
        let is_own = |path: &str| inner_folder_of(&inner, path).is_none();
        let mut read_only = Vec::new();
        for path in received.entries.folders().filter(|path| is_own(path)) {
            if let Some(Status { found, mode: Some(mode), .. }) = stat(store, &location.place(path))?
                && found.kind == Kind::Dir
                && mode & 0o700 != 0o700
            {
                store.set_mode(&location.place(path), mode | 0o700)?;
                read_only.push((location.place(path), mode));
            }
        }
        let cache = &mut HashCache::default();
        let mut inspector = Inspector { store, location, earlier: Some(received), cache, progress: &mut |_| true };
        let files = received.entries.iter().filter(|(_, entry)| entry.item != Item::Folder);
        let folders = received.entries.folders().rev().map(|path| (path, Entry::new(Item::Folder, None)));
        for (path, entry) in files.chain(folders).filter(|(path, _)| is_own(path)) {
            inspector.cache.clear();
            let place = location.place(path);
            let Some(seen) = stat(store, &place)? else { continue };
            if !inspector.surely_holds(path, &seen, &entry.item)? {
                continue;
            }
            if seen.found.kind != Kind::Dir {
                store.remove_file(&place)?;
            } else if store.is_empty(&place)? {
                match store.remove_dir(&place) {
                    // A mount point is the user's.
                    Err(StoreError::Io { source, .. }) if source.kind() == io::ErrorKind::ResourceBusy => {}
                    removed => removed?,
                }
            }
        }
        for (place, mode) in read_only.into_iter().rev() {
            if store.metadata(&place)?.is_some() {
                store.set_mode(&place, mode)?;
            }
        }
        let mut left = Listing::default();
        match stat(store, &location.top)? {
            Some(top) if top.found.kind == Kind::Dir => {
                left.extend(store.list(&location.top)?.into_iter().map(|entry| entry.name));
            }
            Some(_) => left.push(location.shown("")),
            None => {}
        }
        self.delete_record(&location.top)?;
        Ok(left)
    }
}
