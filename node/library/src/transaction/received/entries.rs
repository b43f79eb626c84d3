//! The entries of a received folder's record: what transfers have put at each path.
//!
//! A *stamp* is a file's size, times and inode number, by which a change is noticed without reading the file.

use std::collections::BTreeMap;

use super::{
    Entry, Stamp,
    names::{Names, merge},
};
use crate::{changes::Item, file_set::FileSet};

/// A map from paths to entries. A [plain](super::names) file of the last transfer takes 24 bytes.
#[derive(Debug, Clone)]
pub(in crate::transaction) struct Entries {
    names: Names,
    /// The plain files that are on record as the manifest has them.
    files: FileSet,
    /// Those of them that have a stamp.
    stamped: FileSet,
    /// The stamps without their sizes, by file.
    stamps: Vec<(i64, u64, i64)>,
    /// All other entries.
    others: BTreeMap<String, Entry>,
}

impl Entries {
    /// An empty map, which is compact for the plain files of `names`.
    pub(in crate::transaction) fn new(names: Names) -> Self {
        let stamps = vec![(0, 0, 0); names.manifest().files().len()];
        Self { names, files: FileSet::default(), stamped: FileSet::default(), stamps, others: BTreeMap::new() }
    }

    pub(super) fn get(&self, path: &str) -> Option<Entry> {
        match self.file_at(path) {
            Some(file) => Some(self.entry(file)),
            None => self.others.get(path).cloned(),
        }
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        self.file_at(path).is_some() || self.others.contains_key(path)
    }

    pub(super) fn len(&self) -> usize {
        self.files.iter().count() + self.others.len()
    }

    pub(in crate::transaction) fn insert(&mut self, path: &str, entry: Entry) {
        self.remove(path);
        let fits_size = matches!(entry.item, Item::File(size, _) if entry.stamp.is_none_or(|stamp| stamp.0 == size));
        match self.names.find(path) {
            Some(file) if fits_size && !entry.is_leftover && entry.item == self.names.item(file) => {
                self.files.insert(file);
                if let Some(Stamp(_, modified_ns, inode, changed_ns)) = entry.stamp {
                    self.stamped.insert(file);
                    self.stamps[file] = (modified_ns, inode, changed_ns);
                }
            }
            _ => drop(self.others.insert(path.to_owned(), entry)),
        }
    }

    pub(super) fn remove(&mut self, path: &str) {
        match self.file_at(path) {
            Some(file) => {
                self.files.remove(file);
                self.stamped.remove(file);
            }
            None => drop(self.others.remove(path)),
        }
    }

    /// Gives the entry at `path`, if there is one, another stamp.
    pub(super) fn set_stamp(&mut self, path: &str, stamp: Option<Stamp>) {
        if let Some(entry) = self.get(path).filter(|entry| entry.stamp != stamp) {
            self.insert(path, Entry { stamp, ..entry });
        }
    }

    /// All entries, sorted by path.
    pub(in crate::transaction) fn iter(&self) -> impl Iterator<Item = (&str, Entry)> {
        self.starting_with("")
    }

    /// The entries whose paths begin with `prefix`, sorted by path.
    pub(super) fn starting_with<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, Entry)> {
        let files = self.names.plain_with(prefix).filter(|(_, file)| self.files.contains(*file));
        merge(files.map(|(path, file)| (path, self.entry(file))), &self.others, prefix)
    }

    /// The paths of the folders, sorted.
    pub(super) fn folders(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.others.iter().filter(|(_, entry)| entry.item == Item::Folder).map(|(path, _)| path.as_str())
    }

    fn file_at(&self, path: &str) -> Option<usize> {
        self.names.find(path).filter(|file| self.files.contains(*file))
    }

    fn entry(&self, file: usize) -> Entry {
        let (modified_ns, inode, changed_ns) = self.stamps[file];
        let stamp = Stamp(self.names.manifest().files()[file].size, modified_ns, inode, changed_ns);
        Entry::new(self.names.item(file), self.stamped.contains(file).then_some(stamp))
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::manifest::{FileEntry, MODE_FILE, Manifest};

    const SENT: [&str; 7] = ["a-b", "a/a", "a/b/.banyan-folder", "a/c", "a0", "b", "version.ini"];
    const PATHS: [&str; 10] = ["", "a", "a-b", "a/a", "a/b", "a/c", "a0", "b", "c", "version.ini"];

    fn entry() -> impl Strategy<Value = Entry> {
        let item = prop_oneof![(1..3_u64).prop_map(|size| Item::File(size, [0; 32])), Just(Item::Folder)];
        let stamp = prop::option::of((1..3_u64, any::<i64>()).prop_map(|(size, time)| Stamp(size, time, 7, !time)));
        (item, stamp, prop::bool::weighted(0.2)).prop_map(|(item, stamp, is_leftover)| Entry {
            item,
            stamp,
            is_leftover,
        })
    }

    proptest! {
        #[test]
        fn entries_behave_like_a_map(
            inner in prop::sample::select(&["", "a", "b", "c"][..]),
            changes in prop::collection::vec((prop::sample::select(&PATHS[..]), prop::option::of(entry())), 0..30),
        ) {
            let file = |path: &str| match path.strip_suffix("/.banyan-folder") {
                Some(folder) => FileEntry::empty_folder(folder).expect("short enough"),
                None => FileEntry { path: path.parse().expect("valid"), size: 1, mode: MODE_FILE, root: [0; 32], pieces: Box::default() },
            };
            let manifest = Arc::new(Manifest::new(SENT.map(file).into()).expect("valid"));
            let (mut entries, mut model) = (Entries::new(Names::new(&manifest, inner)), BTreeMap::new());
            for (path, entry) in changes {
                if let Some(entry) = entry {
                    entries.insert(path, entry.clone());
                    model.insert(path, entry);
                } else {
                    entries.remove(path);
                    model.remove(path);
                }
            }
            prop_assert_eq!(entries.len(), model.len());
            for path in PATHS {
                prop_assert_eq!(entries.get(path), model.get(path).cloned());
                let expected = model.clone().into_iter().filter(|(other, _)| other.starts_with(path));
                prop_assert!(entries.starting_with(path).eq(expected));
            }
        }
    }
}
