//! Change detection in a received folder. A file that stays is read only if neither its record nor its size tells its content.
//!
//! A received folder is one that `banyan send` keeps up to date. Its *record* lists what was sent, and its *top* is its root.
//! A *stamp* is a file's size, times and inode number, by which a change is noticed without reading the file.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use super::{
    Entry, FolderLocation, InnerFolders, Library, Receipt, ReceivedFolder, Stamp, TransactionError,
    seen::Seen,
    tree::{Permissions, Tree, below},
};
use crate::{
    changes::Item,
    file_set::FileSet,
    link_list::{LINKS_DIR, substitute},
    manifest::FileEntry,
    piece::Hash,
    store::{Access, Kind, Status, Store, StoreError, parent},
    transaction::inventory,
};

/// Maximum number of files that are synced for one transfer. Each sync may cost a flush of the disk's cache.
const SYNCS_MAX: usize = 256;

/// The hashes that were computed during one transfer, so that no file is read twice.
#[derive(Debug, Default)]
pub struct HashCache {
    /// The hashes of the files that were read, by path in the store.
    hashes: BTreeMap<String, (Stamp, Option<Hash>)>,
    syncs: usize,
}

/// The files of a transfer that a download leaves out, by their indices in the manifest.
#[derive(Debug, Clone, Default)]
pub struct Unfetched {
    /// Those that the received folder has.
    pub found: FoundFiles,
    /// Those that a later update brings, for lack of disk space.
    pub deferred: BTreeSet<usize>,
}

/// The files of a transfer that a received folder has, by their indices in the manifest.
#[derive(Debug, Clone, Default)]
pub struct FoundFiles {
    location: FolderLocation,
    files: FileSet,
    /// The paths from the top of those that do not lie where the manifest says: they have moved, or have substitute names there.
    pub(in crate::transaction) elsewhere: BTreeMap<usize, String>,
}

impl FoundFiles {
    /// Whether the file with the index `file` was found.
    #[must_use]
    pub fn contains(&self, file: usize) -> bool {
        self.files.contains(file)
    }

    /// The indices of the files, in order.
    pub fn iter(&self) -> impl Iterator<Item = usize> {
        self.files.iter()
    }

    /// The path in the store at which `entry`, which has the index `file`, was found.
    #[must_use]
    pub fn place(&self, file: usize, entry: &FileEntry) -> Option<String> {
        self.path(file, entry).map(|path| self.location.place(path))
    }

    /// As [`Self::place`], but from the top.
    pub(super) fn path<'a>(&'a self, file: usize, entry: &'a FileEntry) -> Option<&'a str> {
        match self.elsewhere.get(&file) {
            Some(path) => Some(path),
            None => self.location.path(entry.path.as_str()).filter(|_| self.contains(file)),
        }
    }

    /// A test of whether a file of `tree` was found at a path from the top.
    pub(super) fn lies_at(&self, tree: &Tree) -> impl Fn(&str) -> bool {
        let elsewhere: BTreeSet<&str> = self.elsewhere.values().map(String::as_str).collect();
        let is_in_place = |file| self.contains(file) && !self.elsewhere.contains_key(&file);
        move |path| elsewhere.contains(path) || tree.names.find(path).is_some_and(is_in_place)
    }

    /// Adds a file that lies where the manifest says.
    pub(crate) fn insert(&mut self, file: usize) {
        self.files.insert(file);
    }

    /// Adds a file that lies at another `path` from the top.
    pub(super) fn insert_elsewhere(&mut self, file: usize, path: &str) {
        self.insert(file);
        self.elsewhere.insert(file, path.to_owned());
    }
}

impl HashCache {
    /// Drops the hashes, if no file will be looked at again.
    pub(super) fn clear(&mut self) {
        self.hashes.clear();
    }
}

/// One scan of a received folder.
pub(super) struct Inspector<'a, S> {
    pub(super) store: &'a S,
    pub(super) location: &'a FolderLocation,
    pub(super) earlier: Option<&'a ReceivedFolder>,
    pub(super) cache: &'a mut HashCache,
    /// Is called with the bytes that were read, and cancels by returning `false`.
    pub(super) progress: &'a mut dyn FnMut(u64) -> bool,
}

/// What is at `place`. Something in a folder that the node may not enter counts as missing.
pub(super) fn stat<S: Store>(store: &S, place: &str) -> Result<Option<Status>, StoreError> {
    match store.status(place) {
        Err(StoreError::WrongKind(..)) => Ok(None),
        Err(StoreError::Io { source, .. })
            if matches!(source.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidFilename) =>
        {
            Ok(None)
        }
        seen => seen,
    }
}

/// Whether the node may not look at `place`.
pub(super) fn is_denied<S: Store>(store: &S, place: &str) -> bool {
    matches!(store.status(place), Err(StoreError::Io { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied)
}

/// Fails if only its content can tell whether `seen`, which is at `place`, is `item`, and the file cannot be opened.
fn check_readable<S: Store>(store: &S, place: &str, seen: &Status, item: &Item) -> Result<(), StoreError> {
    match item {
        Item::File(size, _) if (seen.found.kind, seen.found.size) == (Kind::File, *size) => {
            store.open(place, Access::Read).map(drop)
        }
        _ => Ok(()),
    }
}

/// Fails if neither its ctime nor its content can tell whether `seen`, which is at `place`, is still `entry`.
pub(super) fn check_comparable<S: Store>(
    store: &S,
    place: &str,
    seen: &Status,
    entry: &Entry,
) -> Result<(), StoreError> {
    if seen.changed_ns != 0 && entry.stamp == Some(Stamp::of(seen)) {
        return Ok(());
    }
    check_readable(store, place, seen, &entry.item)
}

/// Whether a folder is at `place`.
pub(super) fn is_folder_at<S: Store>(store: &S, place: &str) -> Result<bool, StoreError> {
    Ok(place.is_empty() || stat(store, place)?.is_some_and(|seen| seen.found.kind == Kind::Dir))
}

/// `place` if that is a folder, or else the nearest folder above it.
pub(super) fn nearest_folder<'a, S: Store>(store: &S, mut place: &'a str) -> Result<&'a str, StoreError> {
    while !is_folder_at(store, place)? {
        place = parent(place);
    }
    Ok(place)
}

impl<S: Store> Inspector<'_, S> {
    /// Whether `seen`, which is at `path`, is `item`. A file that cannot be read is not.
    pub(super) fn holds(&mut self, path: &str, seen: &Status, item: &Item) -> Result<bool, TransactionError> {
        let found = &seen.found;
        match item {
            Item::Folder => Ok(found.kind == Kind::Dir),
            Item::Link(_) if found.kind != Kind::Other => Ok(false),
            Item::Link(text) => Ok(self.store.link_text(&self.location.place(path))?.as_ref() == Some(text)),
            Item::File(size, _) if found.kind != Kind::File || found.size != *size => Ok(false),
            Item::File(_, hash) => match self.earlier.and_then(|received| received.entries.get(path)) {
                Some(Entry { item: sent, stamp: Some(stamp), .. }) if stamp.proves_unchanged(seen) => Ok(sent == *item),
                _ => {
                    self.write_back(path);
                    Ok(self.hash(path, seen)? == Some(*hash))
                }
            },
        }
    }

    /// Whether the file `seen` has `permissions`, or can be given them. Another user's copy is replaced if it lacks them.
    pub(super) fn can_have(&self, seen: &Status, permissions: Permissions) -> bool {
        seen.is_own
            || self.earlier.is_none_or(|received| !received.has_modes)
            || seen.mode.is_none_or(|mode| permissions.applied_to(mode) == mode)
    }

    /// Whether `seen`, which is at `path`, may be `item`, but cannot be read. The steps then go by the recorded stamp.
    pub(super) fn is_unreadable(&self, path: &str, seen: &Status, item: &Item) -> bool {
        check_readable(self.store, &self.location.place(path), seen, item).is_err()
    }

    /// Syncs the file at `path` before it is first read. A write through a memory mapping changes the file's times only
    /// if its page is clean, so a stamp that is taken while a page is dirty would hide later writes.
    fn write_back(&mut self, path: &str) {
        let place = self.location.place(path);
        if self.cache.syncs < SYNCS_MAX && !self.cache.hashes.contains_key(&place) {
            self.cache.syncs += 1;
            // Not every system syncs a file that is open for reading.
            let _ = self.store.open(&place, Access::Read).and_then(|file| self.store.sync(&file));
        }
    }

    /// As [`Inspector::holds`], but a file is always read. This decides whether it may be destroyed: not every disk has a
    /// ctime, and a write through a memory mapping need not change it.
    pub(super) fn surely_holds(&mut self, path: &str, seen: &Status, item: &Item) -> Result<bool, TransactionError> {
        let holds = self.holds(path, seen, item)?;
        match item {
            Item::File(_, hash) if holds => Ok(self.hash(path, seen)? == Some(*hash)),
            _ => Ok(holds),
        }
    }

    fn hash(&mut self, path: &str, seen: &Status) -> Result<Option<Hash>, TransactionError> {
        let place = self.location.place(path);
        if let Some((stamp, hash)) = self.cache.hashes.get(&place)
            && stamp.proves_unchanged(seen)
        {
            return Ok(*hash);
        }
        let hash = inventory::hash(self.store, &place, seen.found.size, self.progress).ok().flatten();
        if !(self.progress)(0) {
            return Err(TransactionError::Cancelled);
        }
        self.cache.hashes.insert(place, (Stamp::of(seen), hash));
        Ok(hash)
    }
}

impl<S: Store> Library<S> {
    /// The files of the transfer with `receipt` that lie at `location` already. `earlier` is the record of the received
    /// folder there, and `inner` has those within it.
    ///
    /// # Errors
    /// `progress` has returned `false`, or the disk fails.
    pub fn find_present_files(
        &self,
        (location, earlier, inner): (&FolderLocation, Option<&ReceivedFolder>, &InnerFolders),
        receipt: &Receipt,
        cache: &mut HashCache,
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Unfetched, TransactionError> {
        let manifest = &receipt.manifest;
        let mut tree = Tree::of_plain_files(location, receipt);
        // The link list has not arrived yet, so only the record knows the real name of a file with a substitute name.
        if manifest.files().iter().filter(|file| below(file.path.as_str(), LINKS_DIR).is_some()).count() > 1 {
            for (path, _) in earlier.into_iter().flat_map(|received| received.entries.iter()) {
                let substitute = substitute(&location.in_package(path));
                if let Ok(file) = manifest.files().binary_search_by(|file| file.path.as_str().cmp(&substitute)) {
                    tree.names.listed.insert(file, path.to_owned());
                }
            }
        }
        let all = Seen::read(&self.store, (location, &tree.names), tree.names.iter().map(|(_, path)| path))?;
        let mut inspector = Inspector { store: &self.store, location, earlier, cache, progress };
        let mut found = FoundFiles { location: location.clone(), ..FoundFiles::default() };
        let mut links = all.hard_links();
        for (file, path) in tree.names.iter() {
            let wanted = tree.file(file);
            // Two separate files of the transfer must not stay hard links to one file here.
            if let Some(seen) = all.get(path)
                && inspector.can_have(&seen, wanted.permissions)
                && inspector.holds(path, &seen, &wanted.item)?
                && links.is_first(&seen)
            {
                match tree.names.plain(file) {
                    Some(_) => found.insert(file),
                    None => found.insert_elsewhere(file, path),
                }
            }
        }
        inspector.find_moved(inner, (receipt, &tree), &mut found)?;
        Ok(Unfetched { found, deferred: BTreeSet::new() })
    }
}
