//! Plans the update of a received folder: compares a transfer with the record and with the disk, and changes nothing.
//!
//! A received folder is one that `banyan send` keeps up to date. Its *record* lists what was sent, and its *top* is its root.
//! A *put* is a step that adds or replaces a path, and an *old copy* is the backup of a user's file that was in its way.
//! A *stamp* is a file's size, times and inode number, by which a change is noticed without reading the file.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use serde::{Deserialize, Serialize};

use super::{
    Entries, Entry, FolderLocation, GeneratedFiles, HashCache, InnerFolders, Library, Receipt, ReceivedFolder, Stamp,
    TransactionError, Unfetched,
    effects::{Planned, StepResults},
    moves::Move,
    parts::{Joined, join},
    removals::is_spared,
    seen::Seen,
    survey::{Inspector, is_denied},
    tree::{self, Permissions, Tree, Wanted},
};
use crate::{
    attributes::is_private,
    changes::{Change, Changes, Item},
    file_set::FileSet,
    options::TransferOptions,
    repositories::is_status_cache,
    shared::SharedStr,
    store::{Kind, Status, Store, parent},
    transaction::{Listing, modified_ns},
    unpack::UnpackError,
};

/// A planned update of a received folder.
#[derive(Debug)]
pub struct Update {
    /// The record afterwards. The stamps are those that the files have before they get their dates.
    pub(super) received: ReceivedFolder,
    pub(super) tree: Tree,
    pub(super) steps: Steps,
    /// Whether the record on the disk would be the same, apart from the transfer's serial.
    pub(super) is_recorded: bool,
    pub(super) moves: Vec<Move>,
    overlaps: Vec<String>,
    /// The space that each removed or replaced file frees, by path.
    freed: BTreeMap<String, u64>,
    /// What the sender should know, although nothing fails.
    remarks: Vec<String>,
}

/// The disk space that an update frees, in bytes.
#[derive(Debug, Default)]
pub struct FreedSpace {
    /// By its removals.
    pub removed: u64,
    /// By putting each file in the place of another, by its index in the manifest.
    pub replaced: BTreeMap<usize, u64>,
}

/// The steps of an update. A *put* adds or replaces a path. All paths are relative to the received folder's top.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Steps {
    /// Whether the folder still has the hidden files of a package.
    pub(super) has_markers: bool,
    /// Whether the package's version file differs from the one that was sent.
    #[serde(default)]
    #[serde(rename = "is_sentinel_edited")]
    pub(super) is_version_file_edited: bool,
    /// The folders that need another mode while the steps run, each as (path, that mode, the mode before).
    pub(super) opened: Vec<(String, u32, u32)>,
    /// The paths to remove, each folder after its content. A file or link is removed only if it still has its entry's stamp.
    pub(super) removals: Vec<(String, Entry)>,
    /// For each put whose path holds entries that are to be removed, the store path of the old copy in which they wait for that.
    #[serde(default)]
    #[serde(rename = "asides")]
    pub(super) backups: BTreeMap<String, String>,
    /// The paths to add or replace, each folder before its content.
    pub(super) puts: Vec<(SharedStr, Replaces)>,
    /// The [group](super::groups) that each of the puts is to have. Some stored plans have none: see `legacy`.
    #[serde(default)]
    pub(super) groups: Vec<Option<u32>>,
    /// The files that stay, and get another mode or date.
    pub(super) touched: Vec<SharedStr>,
    /// The permissions for the top, which may be fewer than were sent.
    pub(super) top_rights: Option<Permissions>,
    /// The changes that are reported to the sender.
    pub(super) planned: Vec<Planned>,
    /// The number of files that stay although the source lacks them.
    pub(super) kept: u32,
    /// Whether removals wait for a transfer that leaves nothing out.
    pub(super) postpones: bool,
    /// The files that a later update brings. What is at their paths stays for now.
    #[serde(default)]
    pub(super) deferred: BTreeSet<String>,
    /// The [switches](super::switches) among the puts and the deferred files.
    #[serde(default)]
    pub(super) switches: BTreeSet<String>,
    /// The removals that wait for the switches.
    #[serde(default)]
    pub(super) pinned: BTreeSet<String>,
    /// Whether files are missing whatever the steps do: they are deferred, or the sender could not read them.
    #[serde(default)]
    pub(super) is_partial: bool,
    /// The links that resolve at the sender, and not here.
    #[serde(default)]
    pub(super) dead_links: Vec<String>,
    /// Whether paths are removed whatever they hold, as in an exact copy.
    #[serde(default)]
    pub(super) is_exact: bool,
    /// The paths to remove that no transfer has put there. They are never recorded.
    #[serde(default)]
    pub(super) unsent: BTreeSet<String>,
}

/// What a new entry may take the place of. Anything else at its path is kept as an old copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Replaces {
    Nothing,
    /// A file or link with the stamp of this entry.
    This(Box<Entry>),
    /// Any file or link. The entry stays on record if the put fails.
    Any(Option<Box<Entry>>),
}

impl Steps {
    /// The path of the put that takes the place of what is at `path`, if there is one.
    pub(super) fn displacer<'a>(&self, tree: &Tree, path: &'a str) -> Option<&'a str> {
        tree.displacer(path).filter(|put| !self.deferred.contains(*put))
    }

    /// The paths of the puts that leave no old copy of what is there.
    fn replacing(&self) -> impl Iterator<Item = &str> {
        self.puts.iter().filter(|(_, replaces)| !matches!(replaces, Replaces::Nothing)).map(|(path, _)| path.as_str())
    }

    /// The puts in the order in which they are made: the folders, the new files, the new links, the changed files, the
    /// remaining hard links, and the switches. So what a changed file refers to is there before it.
    pub(super) fn stages(&self, tree: &Tree) -> [Vec<&(SharedStr, Replaces)>; 6] {
        let [mut folders, mut new, mut new_links, mut changed, mut links, mut switches]: [Vec<_>; 6] =
            Default::default();
        let replacing: BTreeSet<&str> = self.replacing().collect();
        for put @ (path, _) in &self.puts {
            let wanted = &tree.at(path);
            let is_new = !replacing.contains(path.as_str());
            let stage = match (&wanted.item, tree.first_name(path, wanted)) {
                (Item::Folder, _) => &mut folders,
                _ if self.switches.contains(path.as_str()) => &mut switches,
                (Item::Link(_), _) => &mut new_links,
                (_, Some(first)) if is_new && !replacing.contains(first) => &mut new_links,
                (_, Some(_)) => &mut links,
                (_, None) if is_new => &mut new,
                (_, None) => &mut changed,
            };
            stage.push(put);
        }
        // A link near the top may lead to the deeper ones.
        switches.sort_by_key(|(path, _)| Reverse(path.matches('/').count()));
        [folders, new, new_links, changed, links, switches]
    }
}

impl Update {
    /// The counts of what the update changes if every step succeeds.
    #[must_use]
    pub fn changes(&self) -> Changes {
        StepResults::default().count(&self.steps.planned, self.steps.kept)
    }

    /// The tops of the inner received folders that the transfer takes back, as paths from its own top. Their records must be
    /// [deleted](Library::delete_record) before the update is carried out, so that no path belongs to two received folders.
    #[must_use]
    pub fn overlaps(&self) -> &[String] {
        &self.overlaps
    }

    /// What the sender should know of the update, although nothing fails.
    #[must_use]
    pub fn remarks(&self) -> &[String] {
        &self.remarks
    }

    /// Whether the update removes anything.
    #[must_use]
    pub const fn removes(&self) -> bool {
        !self.steps.removals.is_empty()
    }

    /// The space that the update frees in advance. Pinned files free none, nor do `unfetched` files that have only moved.
    #[must_use]
    pub fn gains(&self, unfetched: &Unfetched) -> FreedSpace {
        let is_needed = unfetched.found.lies_at(&self.tree);
        let mut gains = FreedSpace::default();
        for (path, bytes) in &self.freed {
            if is_needed(path) || self.steps.pinned.contains(path) {
                continue;
            }
            match self.tree.get(path).map(|wanted| (wanted.item, wanted.file)) {
                None | Some((Item::Folder, _)) => gains.removed += bytes,
                Some((_, Some(file))) => *gains.replaced.entry(file).or_default() += bytes,
                Some((_, None)) => {}
            }
        }
        gains
    }

    /// The record that the update would leave.
    #[must_use]
    pub const fn record(&self) -> &ReceivedFolder {
        &self.received
    }

    pub(super) const fn at(&self) -> (&FolderLocation, &Tree) {
        (&self.received.location, &self.tree)
    }

    /// Whether the update sets only modes and dates, and so needs no download.
    #[must_use]
    pub const fn is_shallow(&self) -> bool {
        !self.steps.has_markers && self.steps.removals.is_empty() && self.steps.puts.is_empty()
    }
}

/// The state of the planner.
pub(super) struct Planner<'a, S> {
    pub(super) inspector: Inspector<'a, S>,
    pub(super) tree: &'a Tree,
    pub(super) options: &'a TransferOptions,
    has_modes: bool,
    /// What is at each path of the transfer and of the record.
    pub(super) seen: Seen<'a>,
    /// What is at the other paths that an exact copy removes.
    pub(super) unsent_seen: BTreeMap<String, Status>,
    /// The tops of the received folders within this one that stay separate.
    pub(super) inner: &'a BTreeSet<String>,
    pub(super) entries: Entries,
    pub(super) steps: Steps,
    /// The files that were sent, and stay because the sender now excludes them.
    pub(super) excluded: Listing,
}

impl<S: Store> Library<S> {
    /// Plans the update of the received folder at `location`, whose record is `earlier`, to the transfer with `receipt`.
    /// `unfetched` has the files that a download has left out. Without it, every file that is right stays. `inner` has
    /// the received folders within this one.
    ///
    /// # Errors
    /// [`TransactionError::Incomplete`] if a file that was found has changed. Also if the transfer is not valid, `progress`
    /// has returned `false`, or the disk fails.
    pub fn plan(
        &self,
        (location, earlier, inner): (&FolderLocation, Option<&ReceivedFolder>, &InnerFolders),
        (receipt, made): (&Receipt, GeneratedFiles),
        (cache, unfetched): (&mut HashCache, Option<&Unfetched>),
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Update, TransactionError> {
        let invalid =
            || UnpackError::Archive { path: location.top.clone(), reason: "its paths are not valid".to_owned() };
        let tree = tree::build(location, receipt, &made).ok_or_else(invalid)?;
        let mut attributes = receipt.attributes.clone().unwrap_or_default();
        let options = attributes.options.take().unwrap_or_default();
        let source = attributes.source_in_package(&options.name);
        let transfer = (&tree, attributes.removal(), options.exact);
        let Joined { record, taken: overlaps, separate } =
            join((location, earlier, inner), transfer, &|path, is_folder| {
                is_spared(location, (&options, &source), path, is_folder)
            });
        let earlier = record.as_deref();
        let recorded = earlier.into_iter().flat_map(|received| received.entries.iter().map(|(path, _)| path));
        let paths = tree.iter().map(|(path, _)| path).chain(recorded.filter(|path| !tree.contains(path)));
        let seen = Seen::read(&self.store, (location, &tree.names), paths)?;
        let mut planner = Planner {
            inspector: Inspector { store: &self.store, location, earlier, cache, progress },
            tree: &tree,
            options: &options,
            has_modes: earlier.is_none_or(|received| received.has_modes),
            seen,
            unsent_seen: BTreeMap::new(),
            inner: &separate,
            entries: Entries::new(tree.names.clone()),
            excluded: Listing::default(),
            steps: Steps {
                has_markers: earlier.is_some_and(|received| received.is_former),
                is_version_file_edited: earlier
                    .is_some_and(|received| received.is_former && received.made.version_file.is_empty()),
                deferred: deferred_paths(&tree, unfetched),
                ..Steps::default()
            },
        };
        planner.plan_removals(receipt, &attributes)?;
        planner.plan_exact(&source)?;
        let top_rights = planner.top_rights();
        planner.steps.top_rights = Some(top_rights);
        planner.plan_arrivals(unfetched, top_rights)?;
        let moves = planner.plan_moves(unfetched)?;
        planner.plan_switches();
        planner.plan_openings();
        let freed = planner.freed();
        let closed = planner.plan_groups();
        let Planner { entries, steps, has_modes, excluded, .. } = planner;
        let mut remarks = Vec::new();
        if steps.postpones {
            remarks.push(
                "files that were removed from the source are kept until the skipped paths arrive or are excluded"
                    .to_owned(),
            );
        }
        remarks.extend(excluded.after("without --delete-excluded it keeps what it got earlier:"));
        remarks
            .extend(closed.after("its node is not in the group of the folder or the old file, which so cannot read"));
        let lasting = options.lasting();
        let is_recorded = earlier.is_some_and(|earlier| {
            overlaps.is_empty()
                && earlier.options == TransferOptions { sent_ms: earlier.options.sent_ms, ..lasting.clone() }
                && (&earlier.location, &earlier.entries, &earlier.receipt.manifest)
                    == (location, &entries, &receipt.manifest)
                && earlier.receipt.attributes.as_ref().is_some_and(|before| before.is_repeated_by(&attributes))
        });
        let receipt = Receipt { attributes: Some(attributes), ..receipt.clone() };
        let names = tree.names.clone();
        let mut begun_ms = options.begun_ms.unwrap_or(0);
        if let Some(earlier) = earlier.filter(|earlier| earlier.receipt.manifest == receipt.manifest) {
            begun_ms = begun_ms.max(earlier.begun_ms);
        }
        let location = location.clone();
        let received = ReceivedFolder {
            location,
            receipt,
            options: lasting,
            begun_ms,
            made,
            entries,
            names,
            has_modes,
            is_former: false,
        };
        Ok(Update { received, tree, steps, is_recorded, moves, overlaps, freed, remarks })
    }
}

/// All names of the files that are deferred.
fn deferred_paths(tree: &Tree, unfetched: Option<&Unfetched>) -> BTreeSet<String> {
    let Some(unfetched) = unfetched.filter(|it| !it.deferred.is_empty()) else { return BTreeSet::new() };
    let deferred = tree.iter().filter(|(_, it)| it.file.is_some_and(|file| unfetched.deferred.contains(&file)));
    deferred.map(|(path, _)| path.to_owned()).collect()
}

impl<S: Store> Planner<'_, S> {
    pub(super) fn count(&mut self, change: Change, path: &str, item: &Item) {
        self.steps.planned.push(Planned {
            change,
            path: self.tree.names.share(path),
            is_folder: *item == Item::Folder,
        });
    }

    /// Whether the node lacks search permission on a folder above `path`. The record is then used instead of the disk:
    /// the steps open the folder or fail, and touch only what still has its recorded stamp.
    pub(super) fn is_hidden(&self, mut path: &str) -> bool {
        if is_denied(self.inspector.store, &self.inspector.location.place(path)) {
            return true;
        }
        while !path.is_empty() && !self.seen.contains(path) {
            path = parent(path);
        }
        self.seen.folder(path).and_then(|seen| seen.mode).is_some_and(|mode| mode & 0o100 == 0)
    }

    /// The rights of the top. A folder that the receiver's user has closed to others stays closed, except in an exact copy.
    fn top_rights(&self) -> Permissions {
        let wanted = self.tree.at("");
        let (Permissions::Exact(mode), Some(now)) =
            (wanted.permissions, self.seen.folder("").and_then(|seen| seen.mode))
        else {
            return wanted.permissions;
        };
        let sent_before = self.inspector.earlier.and_then(|received| {
            let entries = &received.receipt.attributes.as_ref()?.exact_entries;
            entries.iter().find(|(path, ..)| *path == received.location.inner).map(|(_, mode, _)| *mode)
        });
        let is_closed_here = is_private(now) && sent_before.is_none_or(|before| before & !now & 0o044 != 0);
        if is_closed_here && !self.options.exact {
            Permissions::Exact(mode & (now | !0o077))
        } else {
            wanted.permissions
        }
    }

    /// Decides on each entry of the transfer.
    fn plan_arrivals(
        &mut self,
        unfetched: Option<&Unfetched>,
        top_rights: Permissions,
    ) -> Result<(), TransactionError> {
        let tree = self.tree;
        let staying = self.staying_files(unfetched)?;
        for (path, ref wanted) in tree.iter() {
            if self.steps.deferred.contains(path) {
                if let Some(before) = self.recorded(path).filter(|before| before.item != Item::Folder) {
                    self.entries.insert(path, before);
                }
                continue;
            }
            let seen = self.seen.get(path);
            let primary = wanted.file.filter(|file| staying.contains(*file)).and_then(|file| tree.names.get(file));
            let stamp = primary.and_then(|primary| self.seen.get(primary)).as_ref().map(Stamp::of);
            let is_right = match seen {
                Some(seen) => self.inspector.holds(path, &seen, &wanted.item)?,
                None => false,
            };
            let stays = match (wanted.file, seen) {
                // A hard link stays only if it is the same file as the one at its primary path.
                (Some(_), Some(seen)) => is_right && stamp == Some(Stamp::of(&seen)),
                _ => is_right,
            };
            let permissions = if path.is_empty() { top_rights } else { wanted.permissions };
            let has_other_mode = match seen {
                Some(Status { found, mode: Some(mode), .. }) => {
                    self.has_modes && found.kind != Kind::Other && permissions.applied_to(mode) != mode
                }
                _ => false,
            };
            if !stays {
                self.put(path, wanted, seen, is_right)?;
            } else if wanted.file.is_some() && (has_other_mode || has_other_date(wanted, seen)) {
                self.steps.touched.push(tree.names.share(path));
            }
            if is_right && has_other_mode {
                self.count(Change::Changed, path, &wanted.item);
            }
            self.entries.insert(path, Entry::new(wanted.item.clone(), stamp));
        }
        Ok(())
    }

    /// The files that stay at their primary paths.
    fn staying_files(&mut self, unfetched: Option<&Unfetched>) -> Result<FileSet, TransactionError> {
        let tree = self.tree;
        let (mut staying, mut links) = (FileSet::default(), self.seen.hard_links());
        for (file, name) in tree.names.iter() {
            if unfetched.is_some_and(|it| it.found.path(file, &tree.names.manifest().files()[file]) != Some(name)) {
                continue;
            }
            let wanted = tree.file(file);
            if let Some(seen) = self.seen.get(name)
                && self.inspector.can_have(&seen, wanted.permissions)
                && self.inspector.holds(name, &seen, &wanted.item)?
                && links.is_first(&seen)
            {
                staying.insert(file);
            } else if unfetched.is_some() {
                return Err(TransactionError::Incomplete(1));
            }
        }
        Ok(staying)
    }

    /// What an earlier transfer has put at `path`.
    fn recorded(&self, path: &str) -> Option<Entry> {
        self.inspector.earlier?.entries.get(path)
    }

    /// Plans to take the files that were found under other paths from there.
    fn plan_moves(&mut self, unfetched: Option<&Unfetched>) -> Result<Vec<Move>, TransactionError> {
        let (tree, steps) = (self.tree, &self.steps);
        let removed = steps.removals.iter().map(|(path, _)| path).chain(&steps.deferred);
        let leaving: BTreeSet<&str> = removed.map(String::as_str).chain(steps.replacing()).collect();
        let mut moves = Vec::new();
        for (&file, from) in unfetched.into_iter().flat_map(|it| &it.found.elsewhere) {
            if tree.names.get(file).is_none_or(|name| name == from) {
                continue;
            }
            let (wanted, from) = (tree.file(file), from.clone());
            match &self.seen.get(&from) {
                Some(seen) if self.inspector.surely_holds(&from, seen, &wanted.item)? => {
                    let is_leaving = leaving.contains(from.as_str());
                    moves.push(Move {
                        file,
                        from,
                        stamp: Stamp::of(seen),
                        permissions: wanted.permissions,
                        is_leaving,
                    });
                }
                _ => return Err(TransactionError::Incomplete(1)),
            }
        }
        Ok(moves)
    }

    /// The space that each removed or replaced file frees. One with other hard links may free none.
    fn freed(&self) -> BTreeMap<String, u64> {
        let mut freed = BTreeMap::new();
        for path in self.steps.removals.iter().map(|(path, _)| path.as_str()).chain(self.steps.replacing()) {
            if let Some(seen) = self.seen.get(path).or_else(|| self.unsent_seen.get(path).copied())
                && seen.found.kind == Kind::File
                && !seen.is_linked
            {
                freed.insert(path.to_owned(), seen.stored_bytes);
            }
        }
        freed
    }

    /// Plans to put `wanted` at `path`, where `seen` is now. `is_right` says that the two have the same content.
    fn put(
        &mut self,
        path: &str,
        wanted: &Wanted,
        seen: Option<Status>,
        is_right: bool,
    ) -> Result<(), TransactionError> {
        let before = self.recorded(path);
        let is_folder = wanted.item == Item::Folder;
        let replacing = |item: &Item, stamp| Replaces::This(Box::new(Entry::new(item.clone(), stamp)));
        let (change, mut replaces) = match (seen, &before) {
            (None, Some(before)) if self.is_hidden(path) && is_folder == (before.item == Item::Folder) => {
                let change = if before.item == wanted.item { None } else { Some(Change::Changed) };
                (change, replacing(&before.item, before.stamp))
            }
            (None, _) => (Some(Change::Added), Replaces::Nothing),
            (Some(seen), _) if is_right && self.inspector.surely_holds(path, &seen, &wanted.item)? => {
                (None, replacing(&wanted.item, Some(Stamp::of(&seen))))
            }
            // What is in the way becomes an old copy, from which the removals then delete what they may.
            (Some(seen), _) if is_folder || seen.found.kind == Kind::Dir => (Some(Change::Added), Replaces::Nothing),
            (Some(seen), Some(before)) if self.inspector.surely_holds(path, &seen, &before.item)? => {
                (Some(Change::Changed), replacing(&before.item, Some(Stamp::of(&seen))))
            }
            (Some(seen), Some(before)) if self.inspector.is_unreadable(path, &seen, &before.item) => {
                (Some(Change::Changed), replacing(&before.item, before.stamp))
            }
            (Some(_), _) => (Some(Change::Restored), Replaces::Nothing),
        };
        if let Some(change) = change {
            self.count(change, path, &wanted.item);
        }
        if seen.is_some() && !is_folder && (self.options.overwrite || self.options.exact || is_status_cache(path)) {
            replaces = Replaces::Any(before.map(Box::new));
        }
        self.steps.puts.push((self.tree.names.share(path), replaces));
        Ok(())
    }

    /// Plans to make the read-only folders that change writable, and to restrict private folders before new files lie in them.
    fn plan_openings(&mut self) {
        let mut changing: BTreeSet<&str> = self.steps.removals.iter().map(|(path, _)| parent(path)).collect();
        changing.extend(self.steps.puts.iter().map(|(path, _)| parent(path)));
        if self.steps.has_markers {
            changing.insert("");
        }
        if changing.is_empty() || !self.has_modes {
            return;
        }
        let unsent = self.unsent_seen.iter().map(|(path, seen)| (path.as_str(), seen));
        for (path, seen) in self.seen.folders().chain(unsent) {
            let Some(before) = mode_of_folder(seen) else { continue };
            let mut mode = match self.tree.get(path) {
                Some(wanted) if wanted.item == Item::Folder => {
                    before & (wanted.permissions.applied_to(before) | !0o077)
                }
                _ => before,
            };
            if changing.contains(path) {
                mode |= 0o700;
            }
            if mode != before {
                self.steps.opened.push((path.to_owned(), mode, before));
            }
        }
    }
}

fn has_other_date(wanted: &Wanted, seen: Option<Status>) -> bool {
    matches!((wanted.modified_ns, seen), (Some(time), Some(seen)) if time != modified_ns(&seen.found))
}

/// The mode of `seen`, if that is a folder and has one.
fn mode_of_folder(seen: &Status) -> Option<u32> {
    if seen.found.kind == Kind::Dir { seen.mode } else { None }
}
