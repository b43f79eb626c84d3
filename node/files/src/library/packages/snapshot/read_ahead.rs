//! Reads the folders of a source ahead of its [walk](super::walk), on several threads.

use std::{
    collections::HashMap,
    ffi::OsString,
    fs::{self, Metadata},
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
};

use banyan_gossip::sort;
use banyan_library::{Excludes, manifest::FILES_MAX};

use crate::parallel::in_parts;

/// Fewer folders than this get no thread of their own.
const FOLDERS_MIN: usize = 8;

/// The names in a folder, sorted, each with its metadata. Links are not followed.
pub(crate) type Entries = Vec<(OsString, io::Result<Metadata>)>;

/// The entries of the folders that were read ahead.
pub(crate) struct ReadAhead(HashMap<PathBuf, Entries>);

impl ReadAhead {
    /// Reads `source` and the folders below it, level by level, as far as a package could hold them and they are
    /// not among the `excludes`. Blocks.
    pub(crate) fn of(source: &Path, excludes: &Excludes) -> Self {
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
                let below = entries.iter().filter(|(_, found)| found.as_ref().is_ok_and(Metadata::is_dir));
                level.extend(below.map(|(name, _)| folder.join(name)).filter(is_sent));
                all.insert(folder, entries);
            }
        }
        Self(all)
    }

    /// The entries of `folder`. It is read now if it was not read ahead, or was taken before.
    pub(crate) fn take(&mut self, folder: &Path) -> io::Result<Entries> {
        self.0.remove(folder).map_or_else(|| read(folder), Ok)
    }
}

fn read(folder: &Path) -> io::Result<Entries> {
    let entries =
        fs::read_dir(folder)?.take(FILES_MAX + 1).map(|entry| entry.map(|it| (it.file_name(), it.metadata())));
    let mut entries: Entries = entries.collect::<io::Result<_>>()?;
    sort::by_cached_key(&mut entries, |(name, _)| name.clone());
    Ok(entries)
}
