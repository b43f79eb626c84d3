//! What is on the disk at the paths of a received folder, read in batches and kept in little memory.
//!
//! A *stamp* is a file's size, times and inode number, by which a change is noticed without reading the file.

use std::collections::{BTreeMap, BTreeSet};

use super::{FolderLocation, Stamp, names::Names, survey::stat};
use crate::store::{Kind, Metadata, Status, Store, StoreError, parent, status_batches};

/// The status of each path that exists. A [plain](super::names) file with the size that was sent takes 28 bytes.
pub(super) struct Seen<'a> {
    names: &'a Names,
    /// For each such file, one more than the index of its status in `common`. It is 0 for the other files of the manifest.
    files: Vec<u32>,
    /// The modification time, the inode number and the ctime of each such file.
    stamps: Vec<(i64, u64, i64)>,
    /// The statuses without regard to their stamps. Most files have one of a few.
    common: Vec<Status>,
    others: BTreeMap<&'a str, Status>,
}

/// Recognises the further paths of files that were found before.
pub(super) struct HardLinks {
    /// The inode numbers that several paths have.
    shared: BTreeSet<u64>,
    found: BTreeSet<Stamp>,
}

impl<'a> Seen<'a> {
    /// Looks at `paths` in the received folder at `location`.
    pub(super) fn read<S: Store>(
        store: &S,
        (location, names): (&FolderLocation, &'a Names),
        paths: impl Iterator<Item = &'a str>,
    ) -> Result<Self, StoreError> {
        let count = names.manifest().files().len();
        let (files, stamps) = (vec![0; count], vec![(0, 0, 0); count]);
        let mut all = Self { names, files, stamps, common: Vec::new(), others: BTreeMap::new() };
        let mut numbers = BTreeMap::new();
        for looked in stat_all(store, location, paths.map(|path| (path, ())))? {
            let (path, (), Some(seen)) = looked? else { continue };
            let Status { found, mode, changed_ns, stored_bytes, is_linked, is_own, group } = seen;
            match (names.find(path), i64::try_from(found.modified_ns)) {
                (Some(file), Ok(time)) if (found.kind, found.size) == (Kind::File, all.size(file)) => {
                    let key = (found.executable, mode, stored_bytes, is_linked, is_own, group);
                    all.files[file] = *numbers.entry(key).or_insert_with(|| {
                        all.common.push(seen);
                        all.common.len() as u32
                    });
                    all.stamps[file] = (time, found.inode, changed_ns);
                }
                _ => drop(all.others.insert(path, seen)),
            }
        }
        Ok(all)
    }

    pub(super) fn get(&self, path: &str) -> Option<Status> {
        let Some(file) = self.names.find(path).filter(|file| self.files[*file] != 0) else {
            return self.others.get(path).copied();
        };
        let (common, (time, inode, changed_ns)) = (self.common[self.files[file] as usize - 1], self.stamps[file]);
        let found = Metadata { size: self.size(file), modified_ns: time.into(), inode, ..common.found };
        Some(Status { found, changed_ns, ..common })
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        self.get(path).is_some()
    }

    /// The status of the folder at `path`.
    pub(super) fn folder(&self, path: &str) -> Option<&Status> {
        self.others.get(path).filter(|seen| seen.found.kind == Kind::Dir)
    }

    /// The folders, sorted by path.
    pub(super) fn folders(&self) -> impl Iterator<Item = (&'a str, &Status)> {
        self.others.iter().filter(|(_, seen)| seen.found.kind == Kind::Dir).map(|(path, seen)| (*path, seen))
    }

    /// Begins a search for hard links among these paths.
    pub(super) fn hard_links(&self) -> HardLinks {
        let inodes =
            self.stamps.iter().map(|(_, inode, _)| *inode).chain(self.others.values().map(|it| it.found.inode));
        let mut inodes: Vec<u64> = inodes.filter(|inode| *inode != 0).collect();
        inodes.sort_unstable();
        let shared = inodes.array_windows().filter(|[one, next]| one == next).map(|[one, _]| *one).collect();
        HardLinks { shared, found: BTreeSet::new() }
    }

    fn size(&self, file: usize) -> u64 {
        self.names.manifest().files()[file].size
    }
}

impl HardLinks {
    /// Notes the file `seen`. Returns whether it was not noted before, under another path.
    pub(super) fn is_first(&mut self, seen: &Status) -> bool {
        !self.shared.contains(&seen.found.inode) || self.found.insert(Stamp::of(seen))
    }
}

/// A path, the caller's value for it, and what is there.
type Looked<'a, T> = Result<(&'a str, T, Option<Status>), StoreError>;

/// What is at each of `paths` of the received folder at `location`. Each path has a value, which is returned with it.
pub(super) fn stat_all<'a, S: Store, T>(
    store: &S,
    location: &FolderLocation,
    paths: impl Iterator<Item = (&'a str, T)>,
) -> Result<impl Iterator<Item = Looked<'a, T>>, StoreError> {
    let top = stat(store, &location.top)?;
    let is_folder = top.is_some_and(|top| top.found.kind == Kind::Dir);
    // The folder of the last path that a batch has not found, and whether that exists.
    let mut last: Option<(&str, bool)> = None;
    let mut look = move |path: &'a str| {
        let folder = parent(path);
        if last.is_none_or(|(last, _)| last != folder) {
            last = Some((folder, stat(store, &location.place(folder))?.is_some()));
        }
        if last == Some((folder, true)) { stat(store, &location.place(path)) } else { Ok(None) }
    };
    let batched = status_batches(store, is_folder.then_some(&location.top), paths);
    Ok(batched.map(move |(path, value, batched)| match batched {
        _ if path.is_empty() => Ok((path, value, top)),
        None if is_folder => Ok((path, value, look(path)?)),
        _ => Ok((path, value, batched)),
    }))
}
