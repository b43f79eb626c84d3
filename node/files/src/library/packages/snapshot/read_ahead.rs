//! Reads the folders of a source ahead of its [walk](super::walk), on several threads.

use std::{
    collections::HashMap,
    ffi::OsStr,
    fs::{self, Metadata},
    hash::{BuildHasher, RandomState},
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
};

use banyan_library::{Excludes, fold, manifest::FILES_MAX};
use banyan_system::platform::files::identity;

use super::listing::Stamp;
use crate::{fs_store::text_of, parallel::in_parts};

/// Fewer folders than this get no thread of their own.
const FOLDERS_MIN: usize = 8;

/// What a listing needs of a file's [`Metadata`], in a third of the memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stat {
    pub(super) kind: Kind,
    pub(super) stamp: Stamp,
    /// The permission bits; 0 on systems without them.
    pub(super) mode: u32,
    pub(super) device: u64,
    pub(super) has_several_names: bool,
    pub(super) hole_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    File,
    Folder,
    Link,
    Special,
}

/// An entry of a folder. A link is not followed.
pub(super) struct Entry {
    pub(super) name: Box<OsStr>,
    pub(super) stat: io::Result<Stat>,
    /// Whether the folder may have another name that differs only in case or in how accents are written.
    pub(super) may_collide: bool,
}

/// The entries of a folder, sorted by name.
pub(super) type Entries = Box<[Entry]>;

impl From<Metadata> for Stat {
    fn from(metadata: Metadata) -> Self {
        let identity = identity(&metadata);
        let kind = match metadata.file_type() {
            it if it.is_file() => Kind::File,
            it if it.is_dir() => Kind::Folder,
            it if it.is_symlink() => Kind::Link,
            _ => Kind::Special,
        };
        Self {
            kind,
            stamp: Stamp::of(&metadata, identity),
            mode: identity.mode,
            device: identity.device,
            has_several_names: identity.names > 1,
            hole_bytes: identity.hole_bytes,
        }
    }
}

impl Entry {
    pub(super) fn is(&self, kind: Kind) -> bool {
        self.stat.as_ref().is_ok_and(|stat| stat.kind == kind)
    }
}

/// The entries of the folders that were read ahead.
pub(super) struct ReadAhead(HashMap<PathBuf, Entries>);

impl ReadAhead {
    /// Reads `source` and the folders below it, level by level, as far as a package could hold them and they are
    /// not among the `excludes`. Blocks.
    pub(super) fn of(source: &Path, excludes: &Excludes) -> Self {
        let (mut all, mut level, seen) = (HashMap::new(), vec![source.to_owned()], AtomicUsize::new(0));
        let read_ahead = |folder: &PathBuf| {
            let entries = (seen.load(Ordering::Relaxed) <= FILES_MAX).then(|| read(folder).ok())??;
            seen.fetch_add(entries.len(), Ordering::Relaxed);
            Some((folder.clone(), entries))
        };
        let is_sent = |folder: &PathBuf| {
            folder.strip_prefix(source).is_ok_and(|path| !excludes.matches(&path.to_string_lossy(), true))
        };
        while !level.is_empty() {
            let read = in_parts(&level, FOLDERS_MIN, |folders| folders.iter().filter_map(read_ahead).collect());
            level.clear();
            for (folder, entries) in read {
                let below = entries.iter().filter(|entry| entry.is(Kind::Folder));
                level.extend(below.map(|entry| folder.join(&*entry.name)).filter(is_sent));
                all.insert(folder, entries);
            }
        }
        Self(all)
    }

    /// The entries of `folder`. It is read now if it was not read ahead, or was taken before.
    pub(super) fn take(&mut self, folder: &Path) -> io::Result<Entries> {
        self.0.remove(folder).map_or_else(|| read(folder), Ok)
    }
}

fn read(folder: &Path) -> io::Result<Entries> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(folder)?.take(FILES_MAX + 1) {
        let entry = entry?;
        entries.push(Entry {
            name: entry.file_name().into(),
            stat: entry.metadata().map(Stat::from),
            may_collide: false,
        });
    }
    entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    mark_collisions(&mut entries);
    Ok(entries.into())
}

/// Compares hashes of the folded names, so that the walk has to keep only the few names that may collide.
fn mark_collisions(entries: &mut [Entry]) {
    let hasher = RandomState::new();
    let hash = |entry: &Entry| hasher.hash_one(text_of(&entry.name).map(|text| fold(&text)));
    let mut hashes: Vec<(u64, usize)> = entries.iter().map(hash).zip(0..).collect();
    hashes.sort_unstable();
    for (_, index) in hashes.chunk_by(|a, b| a.0 == b.0).filter(|alike| alike.len() > 1).flatten() {
        entries[*index].may_collide = true;
    }
}
