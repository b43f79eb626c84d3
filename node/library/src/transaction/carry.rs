//! Moves users' files, such as saved games and settings, from a folder that is being replaced to the new folder.
//!
//! Only files that the library is known to have written stay behind to be removed. This module only moves files, so an
//! interrupted attempt can simply be repeated.
//!
//! A folder's *inventory* lists the files that the library wrote there, and `local/` holds a package's unpacked installation.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use super::{
    home::HOME,
    inventory::{self, INVENTORY, Written},
    layout::{INSTALLED_DIR, INSTALLED_MARKER, OUTGOING_MARKER, PACKAGE_MARKER},
    legacy::links,
    receipt::RECEIPT,
    report::{Listing, Report},
};
use crate::{
    link_list::{Link, LinkList},
    path::fold,
    scan::KEPT_MANIFEST,
    store::{Access, Kind, Metadata, Store, StoreError, TREE_DEPTH_MAX, parent, path_of, remove_tree, walk},
    version_file::is_version_file_name,
};

/// Maximum length of a name that gets the suffix `.old`. Most file systems allow 255 bytes.
const NAME_BYTES_MAX: usize = 240;
/// Name of the file that is created and moved to test whether a folder can be changed.
const PROBE: &str = ".banyan-probe";
/// The names of the library's metadata files at the top of a package or of `local/`.
const RECORDS: [&str; 7] = [HOME, INVENTORY, INSTALLED_MARKER, OUTGOING_MARKER, PACKAGE_MARKER, RECEIPT, KEPT_MANIFEST];

/// Decides which files modified by the user keep their names. The other modified files get the suffix `.old`. The rule
/// applies only to files that are the same in the old and the new package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeepRule {
    None,
    Settings,
    /// All modified files keep their names, except truncated or silently corrupted ones.
    Undamaged,
}

/// The source and destination of a move of users' files.
#[derive(Debug, Clone, Copy)]
pub(super) struct Move<'a> {
    pub(super) old: &'a str,
    pub(super) new: &'a str,
    /// The prefix of each path in the report.
    pub(super) report_prefix: &'a str,
    pub(super) stay: KeepRule,

    /// Whether the folder has a `local/` that is carried over separately.
    pub(super) skips_local: bool,
    /// Whether an earlier attempt may have moved files without syncing the moves.
    pub(super) again: bool,
}

/// A user's file or folder that is to be moved.
#[derive(Debug)]
pub(super) struct Found {
    path: String,
    /// Whether it takes the place of the new version's file.
    replaces: bool,
    /// The end of its path in the report. `None` if it is not reported.
    suffix: Option<&'static str>,
}

/// A folder's inventory, keyed by case-folded path because some disks are case-insensitive.
struct FoldedInventory<'a, S> {
    store: &'a S,
    dir: &'a str,
    /// `None`: the folder has no inventory.
    files: Option<BTreeMap<String, Written>>,
}

impl<'a, S: Store> FoldedInventory<'a, S> {
    fn read(store: &'a S, dir: &'a str) -> Result<Self, StoreError> {
        let by_path = |file: Written| (fold(file.file.path.as_str()), file);
        let files = inventory::read(store, dir)?.map(|files| files.into_iter().map(by_path).collect());
        Ok(Self { store, dir, files })
    }

    fn get(&self, path: &str) -> Option<&Written> {
        self.files.as_ref()?.get(&fold(path))
    }

    /// The inventory entry for the file at `path`, whose metadata is `found`. An entry whose path differs in case
    /// matches only on a case-insensitive disk.
    fn entry(&self, path: &str, found: &Metadata) -> Result<Option<&Written>, StoreError> {
        let Some(written) = self.get(path) else { return Ok(None) };
        let spelt = written.file.path.as_str();
        let is_it = spelt == path || inventory::look(self.store, &path_of(self.dir, spelt))?.as_ref() == Some(found);
        Ok(is_it.then_some(written))
    }

    /// Whether the file is as the library wrote it. An unreadable file counts as the user's.
    fn is_intact(&self, written: &Written, path: &str, found: &Metadata) -> bool {
        let by_content = || hash(self.store, &path_of(self.dir, path), found.size) == Some(written.file.hash);
        written.matches(found).unwrap_or_else(by_content)
    }

    /// Whether the file at `path` is there, and as the library wrote it.
    fn has_intact(&self, path: &str) -> Result<bool, StoreError> {
        let Some(found) = inventory::look(self.store, &path_of(self.dir, path))? else { return Ok(false) };
        Ok(self.entry(path, &found)?.is_some_and(|written| self.is_intact(written, path, &found)))
    }

    /// Whether the inventory exists and lists no file below `folder`.
    fn has_nothing_in(&self, folder: &str) -> bool {
        let prefix = fold(folder) + "/";
        let below = (Bound::Included(&*prefix), Bound::Unbounded);
        let is_free = |files: &BTreeMap<String, Written>| {
            files.range::<str, _>(below).next().is_none_or(|(path, _)| !path.starts_with(&prefix))
        };
        self.files.as_ref().is_some_and(is_free)
    }
}

fn hash<S: Store>(store: &S, path: &str, size: u64) -> Option<[u8; 32]> {
    inventory::hash(store, path, size, &mut |_| true).ok().flatten()
}

/// Whether `path`, from the top of a package or of `local/`, is a file of the library.
pub(super) fn is_record(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    name == PROBE || RECORDS.contains(&path.strip_suffix(".tmp").unwrap_or(path))
}

/// Removes from `old` the links of its transfer that are as the library made them. The others are the user's.
pub(super) fn remove_links<S: Store>(store: &S, old: &str) -> Result<(), StoreError> {
    let LinkList(list) = links::read(store, old)?.unwrap_or_default();
    if list.is_empty() {
        return Ok(());
    }
    let known = FoldedInventory::read(store, old)?;
    for (path, link) in list.iter().rev() {
        let place = path_of(old, path);
        if links::is_there(store, old, path, link)? {
            match link {
                Link::Folder if store.list(&place)?.is_empty() => store.remove_dir(&place)?,
                Link::Folder => {}
                Link::Hard(file) if !known.has_intact(file.as_str())? => {}
                Link::Hard(_) | Link::Symbolic(_) => store.remove_file(&place)?,
            }
        }
    }
    // The list itself may be moved next, and the links must not come back without it.
    let dirs: BTreeSet<String> = list.iter().map(|(path, _)| parent(&path_of(old, path)).to_owned()).collect();
    let is_folder =
        |dir: &String| inventory::look(store, dir).is_ok_and(|found| found.is_some_and(|it| it.kind == Kind::Dir));
    store.sync_all(&dirs.into_iter().filter(is_folder).map(|dir| (dir, Kind::Dir)).collect::<Vec<_>>())
}

/// Moves the user's files durably, and records them in `report`.
pub(super) fn carry_over<S: Store>(store: &S, what: Move<'_>, report: &mut Report) -> Result<(), StoreError> {
    let (before, after) = (FoldedInventory::read(store, what.old)?, FoldedInventory::read(store, what.new)?);
    let (dirs, durable) = Default::default();
    let mut carrier = Carrier { store, what, before: &before, after: &after, dirs, durable, report, found: None };
    carrier.folder("")?;
    let mut dirs = carrier.dirs;
    if what.again {
        // An earlier attempt may have moved files into any folder, so sync them all.
        walk(store, what.new, &mut |path, kind| {
            if kind == Kind::Dir {
                dirs.insert(path.to_owned());
            }
            Ok(())
        })?;
    }
    let dirs: Vec<(String, Kind)> = dirs.into_iter().map(|dir| (dir, Kind::Dir)).collect();
    store.sync_all(&dirs)
}

/// What [`carry_over`] would move now. Changes nothing.
pub(super) fn find<S: Store>(store: &S, what: Move<'_>) -> Result<Vec<Found>, StoreError> {
    let (before, after) = (FoldedInventory::read(store, what.old)?, FoldedInventory::read(store, what.new)?);
    let (dirs, durable, mut report) = Default::default();
    let found = Some(Vec::new());
    let mut carrier =
        Carrier { store, what, before: &before, after: &after, dirs, durable, report: &mut report, found };
    carrier.folder("")?;
    Ok(carrier.found.unwrap_or_default())
}

/// Moves what [`find`] has just `found`, durably, and records it in `report`.
pub(super) fn carry_found<S: Store>(
    store: &S,
    what: Move<'_>,
    found: Vec<Found>,
    report: &mut Report,
) -> Result<(), StoreError> {
    let unread = FoldedInventory { store, dir: what.old, files: None };
    let (dirs, durable) = Default::default();
    let mut carrier = Carrier { store, what, before: &unread, after: &unread, dirs, durable, report, found: None };
    for Found { path, replaces, suffix } in found {
        if inventory::look(store, &path_of(what.old, &path))?.is_some() {
            carrier.carry(&path, replaces, suffix)?;
        }
    }
    store.sync_all(&carrier.dirs.into_iter().map(|dir| (dir, Kind::Dir)).collect::<Vec<_>>())
}

struct Carrier<'a, S> {
    store: &'a S,
    what: Move<'a>,
    before: &'a FoldedInventory<'a, S>,
    after: &'a FoldedInventory<'a, S>,
    /// Folders that files were moved into, and that must be synced.
    dirs: BTreeSet<String>,
    /// Folders whose names are known to be durable.
    durable: BTreeSet<String>,
    report: &'a mut Report,
    /// If set, the files are collected here instead of being moved.
    found: Option<Vec<Found>>,
}

impl<S: Store> Carrier<'_, S> {
    fn folder(&mut self, below: &str) -> Result<(), StoreError> {
        let dir = if below.is_empty() { self.what.old.to_owned() } else { path_of(self.what.old, below) };
        if dir.split('/').count() > TREE_DEPTH_MAX {
            return Err(StoreError::TooMuch(dir, TREE_DEPTH_MAX as u64, "nested folders"));
        }
        for entry in self.store.list(&dir)? {
            let (path, place) = (path_of(below, &entry.name), path_of(&dir, &entry.name));
            if !entry.is_reachable() {
                return Err(StoreError::BadPath(place));
            }
            if is_record(&path) || (self.what.skips_local && path == INSTALLED_DIR) {
                continue;
            }
            let Some(found) = self.store.metadata(&place)? else { continue };
            if found.kind != Kind::Dir {
                self.file(&path, &found)?;
                continue;
            }
            // Move a user's folder as a whole, so that it keeps its mode and programs that run in it keep working.
            let is_empty = self.store.list(&place)?.is_empty();
            let is_users = self.before.has_nothing_in(&path) || (is_empty && self.before.files.is_none());
            if is_users && inventory::look(self.store, &path_of(self.what.new, &path))?.is_none() {
                self.carry(&path, false, (!is_empty).then_some("/"))?;
            } else {
                self.folder(&path)?;
            }
        }
        Ok(())
    }

    fn file(&mut self, path: &str, found: &Metadata) -> Result<(), StoreError> {
        let written = self.before.entry(path, found)?;
        let successor = self.after.get(path);
        if written.is_some_and(|written| self.before.is_intact(written, path, found)) {
            if successor.is_none() {
                self.report.removed.push(path_of(self.what.report_prefix, path));
            }
            return Ok(());
        }
        let is_prefix = successor.is_some_and(|new| new.file.size >= found.size) && self.is_prefix(path, found);
        if is_prefix && successor.is_some_and(|new| new.file.size == found.size) {
            return Ok(());
        }
        let unchanged = written.filter(|old| successor.is_some_and(|new| old.file == new.file));
        let stays = unchanged.is_some_and(|written| match self.what.stay {
            KeepRule::None => false,
            _ if written.is_edited(found) => true,
            KeepRule::Settings => false,
            KeepRule::Undamaged => !is_prefix && !written.is_corrupt(found),
        });
        // After an exchange the new version is in use, and its file may have been edited too.
        let replaces = stays && self.after.has_intact(path)?;
        self.carry(path, replaces, Some(""))
    }

    /// Whether the old file's content is a prefix of the new folder's file at `path`.
    fn is_prefix(&self, path: &str, found: &Metadata) -> bool {
        let start = |dir| hash(self.store, &path_of(dir, path), found.size);
        found.kind == Kind::File && start(self.what.old).is_some_and(|old| start(self.what.new) == Some(old))
    }

    /// Moves a file or folder to the new folder. Unless `suffix` is `None`, reports its new path with `suffix` appended.
    fn carry(&mut self, path: &str, replaces: bool, suffix: Option<&'static str>) -> Result<(), StoreError> {
        if let Some(found) = &mut self.found {
            found.push(Found { path: path.to_owned(), replaces, suffix });
            return Ok(());
        }
        let to = self.free_place(path, replaces)?;
        self.store.rename(&path_of(self.what.old, path), &path_of(self.what.new, &to))?;
        self.dirs.insert(parent(&path_of(self.what.new, &to)).to_owned());
        let listing = if to == path { &mut self.report.kept } else { &mut self.report.renamed };
        if let Some(suffix) = suffix {
            listing.push(path_of(self.what.report_prefix, &to) + suffix);
        }
        Ok(())
    }

    /// The destination in the new folder for the file at `path`. Creates its parent folders durably.
    fn free_place(&mut self, path: &str, replaces: bool) -> Result<String, StoreError> {
        let mut below = String::new();
        for dir in parent(path).split('/').filter(|dir| !dir.is_empty()) {
            below = self.free_name(path_of(&below, dir), Some(Kind::Dir))?;
            let place = path_of(self.what.new, &below);
            if !self.durable.contains(&place) {
                if self.store.metadata(&place)?.is_none() {
                    self.store.create_dir(&place)?;
                }
                // Make the folder durable first: if a crash undid its creation, the files moved into it would be lost.
                self.store.sync_dir(parent(&place))?;
                self.durable.insert(place);
            }
        }
        let name = path.rsplit('/').next().unwrap_or(path);
        self.free_name(path_of(&below, name), replaces.then_some(Kind::File))
    }

    /// Returns `path` if it is free or holds an entry of the kind `suits`; otherwise `path` with `.old`, `.old2`, …
    /// appended.
    fn free_name(&self, path: String, suits: Option<Kind>) -> Result<String, StoreError> {
        let kind_at = |dir, path: &str| {
            Ok::<_, StoreError>(inventory::look(self.store, &path_of(dir, path))?.map(|found| found.kind))
        };
        let found = kind_at(self.what.new, &path)?;
        // An edited version file would make a package of the files that a removal keeps, and so share them.
        let is_reserved = self.what.report_prefix.is_empty()
            && is_version_file_name(&path)
            && self.after.files.as_ref().is_some_and(BTreeMap::is_empty);
        if !is_reserved && (found.is_none() || found == suits) {
            return Ok(path);
        }
        let name = path.rsplit('/').next().unwrap_or(&path);
        let kept = (0..=name.len().min(NAME_BYTES_MAX))
            .rev()
            .find(|at| name.is_char_boundary(*at) && !name[..*at].ends_with('\0'))
            .unwrap_or(0);
        let stem = &path[..path.len() - name.len() + kept];
        for count in 1u32.. {
            let other = if count == 1 { format!("{stem}.old") } else { format!("{stem}.old{count}") };
            let is_free = match kind_at(self.what.new, &other)? {
                // Do not take the name of a file that has yet to be moved.
                None => kind_at(self.what.old, &other)?.is_none(),
                found => found == Some(Kind::Dir) && suits == found,
            };
            if is_free {
                return Ok(other);
            }
        }
        unreachable!("a folder has fewer entries than there are numbers")
    }
}

/// Adds the user's files in `dir` to `listing`. Adds none if `dir` has no inventory.
pub(super) fn list_users_files<S: Store>(
    store: &S,
    dir: &str,
    report_prefix: &str,
    listing: &mut Listing,
) -> Result<(), StoreError> {
    let known = FoldedInventory::read(store, dir)?;
    if known.files.is_none() {
        return Ok(());
    }
    let LinkList(list) = links::read(store, dir)?.unwrap_or_default();
    let list: BTreeMap<String, Link> = list.into_iter().collect();
    walk(store, dir, &mut |place, kind| {
        let path = place[dir.len()..].trim_start_matches('/');
        if list.get(path).map_or(Ok(false), |link| links::is_there(store, dir, path, link))? {
            return Ok(());
        }
        let is_installed = report_prefix.is_empty() && path.split('/').next() == Some(INSTALLED_DIR);
        if kind == Kind::Dir || is_record(path) || is_installed {
            return Ok(());
        }
        let Some(found) = store.metadata(place)? else { return Ok(()) };
        if !known.entry(path, &found)?.is_some_and(|written| known.is_intact(written, path, &found)) {
            listing.push(path_of(report_prefix, path));
        }
        Ok(())
    })
}

/// Checks that everything in `dir` can be moved, by renaming a test file from each subfolder to `probe`. This fails for
/// folders of another user, other disks, and names that the store cannot reach. Leaves no file in `dir` unless interrupted.
pub(super) fn check_movable<S: Store>(store: &S, dir: &str, probe: &str) -> Result<(), StoreError> {
    walk(store, dir, &mut |path, kind| {
        if kind != Kind::Dir {
            return Ok(());
        }
        let here = path_of(path, PROBE);
        remove_tree(store, &here)?;
        drop(store.open(&here, Access::Create)?);
        store.rename(&here, probe)
    })
}
