//! Applies the plan of an update. Every step is idempotent, so it can be repeated after a crash.
//!
//! A step that fails is reported and the others continue, so that a folder which the node may not write blocks nothing else. Each
//! step looks at the disk again: users may have worked there since the plan was made, especially after a crash.
//!
//! A received folder is one that `banyan send` keeps up to date. Its *record* lists what was sent, and its *top* is its root.
//! A *put* is a step that adds or replaces a path, and an *old copy* is the backup of a user's file that was in its way.
//! A *stamp* is a file's size, times and inode number, by which a change is noticed without reading the file.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use super::{
    Effects, Entry, Library, ReceivedFolder, Stamp, TransactionError, Update,
    effects::StepResults,
    old_copies,
    plan::{Replaces, Steps},
    survey::{check_comparable, is_folder_at},
    tree::{self, Permissions, Tree, Wanted},
};
use crate::{
    cbor::{self, Major},
    changes::Item,
    link_list::LINKS_DIR,
    piece::PIECE_BYTES,
    store::{
        Access, Kind, Metadata, Status, Store, StoreError, create_dirs, data_ranges, parent, path_of, read_with,
        remove_tree, replace_with, status_batches,
    },
    transaction::{Work, inventory, layout::STAGED_VERSION_FILE, legacy, modified_ns},
    version_file::VERSION_FILE,
};

/// The reason for a hard link that cannot be made.
pub(super) const LINK_FAULT: &str = "the file that it is a name of has not arrived";
/// The reason for a mode that is not the one that was sent.
pub(super) const MODE_FAULT: &str = "the node may not set its mode";

/// The result of an update.
#[derive(Debug)]
pub struct Applied {
    /// The new record.
    pub received: ReceivedFolder,
    /// What the update has done.
    pub effects: Effects,
}

/// The state of an update that is being carried out.
pub(super) struct Run<'a, S> {
    pub(super) store: &'a S,
    pub(super) received: ReceivedFolder,
    pub(super) tree: &'a Tree,
    /// Whether an earlier attempt may have done some of the steps.
    pub(super) again: bool,
    pub(super) results: StepResults,
    /// The inodes that the steps have touched, which has changed their ctimes.
    pub(super) changed_inodes: BTreeSet<u64>,
    /// The folders of the store whose names have changed since the last sync.
    pub(super) unsynced: BTreeSet<String>,
    /// The store paths of the old copies (backups of users' files) that this attempt has made, by their former paths.
    pub(super) backups: BTreeMap<String, String>,
}

impl<S: Store> Library<S> {
    /// Carries out an update that [is shallow](Update::is_shallow). A crash can only leave modes and dates as they were.
    ///
    /// # Errors
    /// The disk fails.
    pub fn apply_metadata(&self, update: Update) -> Result<Applied, TransactionError> {
        let Update { received, tree, steps, is_recorded, .. } = update;
        let mut run = Run::new(&self.store, received, &tree, false);
        run.settle(&steps)?;
        let applied = run.end(&steps);
        if !is_recorded || !steps.touched.is_empty() {
            self.save_received(&applied.received)?;
        } else {
            self.date_record(&applied.received);
        }
        Ok(applied)
    }

    /// Commits `update`, whose files are durable in `work`, and carries it out.
    pub(in crate::transaction) fn commit_update(
        &self,
        work: &Work,
        update: Update,
        has_modes: bool,
    ) -> Result<Applied, TransactionError> {
        let Update { mut received, tree, steps, moves, .. } = update;
        received.has_modes = has_modes;
        self.stage_moved(work, &received, &moves)?;
        self.stamp_staged(work, &mut received, &tree, &steps)?;
        self.check_moved(&received.location, &moves)?;
        self.store.restrict(&work.dir, 0o700)?;
        replace_with(&self.store, &work.plan(), |out| {
            cbor::write_head(out, Major::Array, 2)?;
            cbor::write_nested(out, &|out| received.write(out))?;
            cbor::write(out, &steps)
        })?;
        self.carry_out(work, Run::new(&self.store, received, &tree, false), &steps)
    }

    /// Finishes the update that was committed in `work`. `None` if there is none.
    pub(in crate::transaction) fn finish_update(&self, work: &Work) -> Result<Option<Applied>, TransactionError> {
        let read = |input: &mut dyn io::Read| {
            cbor::read_head(input, Major::Array)?;
            Some((cbor::read_nested(input, ReceivedFolder::read)?, cbor::read::<Steps>(input)?))
        };
        let Some(plan) = read_with(&self.store, &work.plan(), read)? else { return Ok(None) };
        let damaged = || StoreError::from_io(&work.plan(), io::Error::other("the plan is damaged"));
        let (received, steps) = plan.ok_or_else(damaged)?;
        let tree = tree::build(&received.location, &received.receipt, &received.made).ok_or_else(damaged)?;
        if !steps.puts.iter().map(|(path, _)| path).chain(&steps.touched).all(|path| tree.contains(path)) {
            return Err(damaged().into());
        }
        self.carry_out(work, Run::new(&self.store, received, &tree, true), &steps).map(Some)
    }

    /// Records the stamps (size, time and inode) of the downloaded files, which still match after a rename.
    fn stamp_staged(
        &self,
        work: &Work,
        received: &mut ReceivedFolder,
        tree: &Tree,
        steps: &Steps,
    ) -> Result<(), StoreError> {
        let (files, new) = (tree.names.manifest().files(), work.fresh());
        // The other files stay, and have their stamps.
        let puts = steps.puts.iter().filter_map(|(path, _)| Some((files[tree.at(path).file?].path.as_str(), path)));
        let is_unstamped = |path: &str| received.entries.get(path).is_some_and(|entry| entry.stamp.is_none());
        let staged: Vec<_> = puts.filter(|(_, path)| is_unstamped(path)).collect();
        for (in_package, path, batched) in status_batches(&self.store, Some(&new), staged.into_iter()) {
            let seen = match batched {
                Some(_) => batched,
                None => self.store.status(&path_of(&new, in_package))?,
            };
            received.entries.set_stamp(path, seen.as_ref().map(Stamp::of));
        }
        Ok(())
    }

    fn carry_out(&self, work: &Work, mut run: Run<'_, S>, steps: &Steps) -> Result<Applied, TransactionError> {
        let store = &self.store;
        self.clear_staging(work)?;
        run.open_folders(steps);
        if steps.has_markers {
            let removed = run.remove_markers(steps);
            run.results.note("", removed);
        }
        run.put_all(work, steps)?;
        run.remove_all(steps);
        run.sync()?;
        run.settle(steps)?;
        let applied = run.end(steps);
        self.save_received(&applied.received)?;
        // In this order: without its manifest the download does not resume, and without the plan recovery only deletes the rest.
        for step in [vec![work.journal(), work.manifest()], vec![work.plan()]] {
            step.iter().try_for_each(|path| remove_tree(store, path))?;
            store.sync_dir(&work.dir)?;
        }
        self.clean(work)?;
        Ok(applied)
    }

    /// Leaves in `new/` only what belongs into the received folder, so that its folders can be moved as a whole.
    fn clear_staging(&self, work: &Work) -> Result<(), StoreError> {
        let (store, new) = (&self.store, work.fresh());
        if store.metadata(&new)?.is_none() {
            return Ok(());
        }
        if store.metadata(&path_of(&new, LINKS_DIR))?.is_some() {
            store.rename(&path_of(&new, LINKS_DIR), &work.substitutes())?;
        }
        // A commit of this download as a package may have begun.
        for own in legacy::received_folders::MARKERS.into_iter().chain([STAGED_VERSION_FILE]) {
            remove_tree(store, &path_of(&new, own))?;
        }
        store.sync_dir(&new)
    }
}

impl<'a, S: Store> Run<'a, S> {
    /// Gives the folders the modes that they need while the steps run.
    pub(super) fn open_folders(&self, steps: &Steps) {
        for (path, mode, _) in &steps.opened {
            // If this fails, so do the steps in that folder, and those are reported.
            let _ = self.store.set_mode(&self.received.location.place(path), *mode);
        }
    }

    /// Takes the files of a package out of a former received folder. An edited version file becomes an old copy.
    fn remove_markers(&mut self, steps: &Steps) -> Result<(), StoreError> {
        if steps.is_version_file_edited
            && legacy::received_folders::has_version_file(self.store, &self.received.location.top)?
        {
            self.set_aside(VERSION_FILE)?;
        }
        legacy::received_folders::remove_markers(self.store, &self.received.location.top)
    }

    pub(super) fn new(store: &'a S, received: ReceivedFolder, tree: &'a Tree, again: bool) -> Self {
        Self {
            store,
            received,
            tree,
            again,
            results: StepResults::default(),
            changed_inodes: BTreeSet::new(),
            unsynced: BTreeSet::new(),
            backups: BTreeMap::new(),
        }
    }

    /// Counts what `steps` have done, and saves that in the record: the sender may not ask for it until after a restart.
    fn end(mut self, steps: &Steps) -> Applied {
        let changes = self.results.count(&steps.planned, steps.kept);
        if let Some(attributes) = &mut self.received.receipt.attributes {
            attributes.changes = Some(changes);
        }
        Applied { received: self.received, effects: self.results.into_effects(changes, steps) }
    }

    /// Carries out the puts: the steps that add or replace a path. Each [stage](Steps::stages) is durable before the next begins.
    fn put_all(&mut self, work: &Work, steps: &Steps) -> Result<(), StoreError> {
        let tree = self.tree;
        let mut above = parent(&self.received.location.top);
        self.results.note("", create_dirs(self.store, above));
        while !above.is_empty() {
            above = parent(above);
            self.unsynced.insert(above.to_owned());
        }
        self.sync()?;
        let [folders, later @ ..] = steps.stages(tree);
        // The folders that were moved from `new/` with all their plain files.
        let mut moved: BTreeSet<&str> = BTreeSet::new();
        for (path, _) in folders {
            match self.put_folder(work, path) {
                Ok(has_moved) if has_moved || (!path.is_empty() && moved.contains(parent(path))) => {
                    moved.insert(path);
                }
                put => drop(self.results.note(path, put.map(drop))),
            }
        }
        self.sync()?;
        for stage in later.into_iter().filter(|stage| !stage.is_empty()) {
            for (path, replaces) in stage {
                let has_arrived = !self.results.hold(path, steps) && {
                    let put = self.put(work, path, replaces, moved.contains(parent(path)));
                    self.results.note(path, put)
                };
                if !has_arrived {
                    match replaces {
                        Replaces::This(entry) | Replaces::Any(Some(entry)) => {
                            self.received.entries.insert(path, Entry::clone(entry))
                        }
                        Replaces::Nothing | Replaces::Any(None) => self.received.entries.remove(path),
                    }
                }
            }
            self.sync()?;
        }
        Ok(())
    }

    pub(super) fn sync(&mut self) -> Result<(), StoreError> {
        let mut folders = Vec::new();
        for folder in std::mem::take(&mut self.unsynced) {
            // A later step may have removed the folder.
            if is_folder_at(self.store, &folder)? {
                folders.push((folder, Kind::Dir));
            }
        }
        match self.store.sync_all(&folders) {
            // The node may not read every folder. The steps that have failed in such a folder are reported.
            Err(StoreError::Io { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied => {
                for (folder, _) in folders {
                    match self.store.sync_dir(&folder) {
                        Err(StoreError::Io { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied => {}
                        synced => synced?,
                    }
                }
                Ok(())
            }
            synced => synced,
        }
    }

    /// Makes the folder at `path`. Returns whether it was moved there from `new/`, with all that it holds.
    fn put_folder(&mut self, work: &Work, path: &str) -> Result<bool, StoreError> {
        let place = self.received.location.place(path);
        self.unsynced.insert(parent(&place).to_owned());
        match self.store.metadata(&place)? {
            Some(found) if found.kind == Kind::Dir => return Ok(false),
            Some(_) => self.set_aside(path)?,
            None => {}
        }
        let staged = match self.received.location.in_package(path).as_str() {
            "" => work.fresh(),
            in_package => path_of(&work.fresh(), in_package),
        };
        // A folder whose name no package may have is not there, and looking for it may fail.
        let is_staged = self.store.metadata(&staged).is_ok_and(|found| found.is_some_and(|it| it.kind == Kind::Dir));
        if is_staged {
            match self.store.rename(&staged, &place) {
                Err(error) if crosses_disks(&error) => {}
                moved => return moved.map(|()| true),
            }
        }
        self.store.create_dir(&place)?;
        self.close(&place, &self.tree.at(path)).map(|()| false)
    }

    /// Removes the group and other permissions at `place` that `wanted` does not grant.
    fn close(&self, place: &str, wanted: &Wanted) -> Result<(), StoreError> {
        self.store.restrict(place, wanted.permissions.applied_to(0o777))
    }

    /// Puts the file or link at `path`. `has_moved` says that its folder has come from `new/`.
    fn put(&mut self, work: &Work, path: &str, replaces: &Replaces, has_moved: bool) -> Result<(), StoreError> {
        let (store, tree) = (self.store, self.tree);
        let wanted = &tree.at(path);
        if has_moved && tree.names.find(path).is_some() {
            return Ok(());
        }
        let place = self.received.location.place(path);
        let beside = self.beside(&place);
        if let Some(file) = wanted.file.filter(|_| tree.first_name(path, wanted).is_none()) {
            let in_package = self.received.receipt.manifest.files()[file].path.as_str();
            let staged = match tree::below(in_package, LINKS_DIR) {
                Some(substitute) => path_of(&work.substitutes(), substitute),
                None if has_moved => return Ok(()),
                None => path_of(&work.fresh(), in_package),
            };
            self.unsynced.insert(parent(&place).to_owned());
            return self.put_file(path, (&staged, &beside), replaces);
        }
        self.unsynced.insert(parent(&place).to_owned());
        if self.again {
            remove_tree(store, &beside)?;
        }
        let found = store.metadata(&place)?;
        let at = if found.is_some() { &beside } else { &place };
        match (&wanted.item, tree.first_name(path, wanted)) {
            (Item::Link(text), _) if found.is_some() && store.link_text(&place)?.as_ref() == Some(text) => {
                return Ok(());
            }
            (Item::Link(text), _) => store.symbolic_link(text, at)?,
            (_, Some(first)) if !self.results.failed.contains(first) => {
                let first = self.received.location.place(first);
                if found.is_some_and(|found| found.inode != 0 || self.again) && store.metadata(&first)? == found {
                    return Ok(());
                }
                match (store.hard_link(&first, at), store.metadata(&first)?) {
                    // A disk without inode numbers, such as FAT, has no hard links.
                    (Err(_), Some(original)) if original.inode == 0 => {
                        self.copy((&first, &original), &beside, wanted)?;
                        return self.replace_from(path, &beside, replaces);
                    }
                    (linked, _) => linked?,
                }
            }
            _ => return Err(fault(path, LINK_FAULT)),
        }
        if found.is_some() { self.replace_from(path, &beside, replaces) } else { Ok(()) }
    }

    /// Moves the file `staged` to `path`. It goes through a copy at `beside` if `path` is on another disk.
    fn put_file(&mut self, path: &str, (staged, beside): (&str, &str), replaces: &Replaces) -> Result<(), StoreError> {
        let Some(found) = self.store.metadata(staged)? else {
            // An earlier attempt has moved it.
            return Ok(());
        };
        let place = self.received.location.place(path);
        self.make_way(path, replaces)?;
        match self.store.rename(staged, &place) {
            Err(error) if crosses_disks(&error) => {}
            moved => return moved,
        }
        let stamp = self.copy((staged, &found), beside, &self.tree.at(path))?;
        self.replace_from(path, beside, replaces)?;
        self.received.entries.set_stamp(path, stamp);
        self.store.sync_dir(parent(&place))?;
        self.store.remove_file(staged)
    }

    /// The temporary path for something that is about to be renamed to `place`.
    fn beside(&self, place: &str) -> String {
        path_of(parent(place), &format!(".banyan-{}", self.received.receipt.manifest.id().short()))
    }

    /// Replaces the file at `path` by a copy, which breaks its hard links. Returns the copy's inode.
    pub(super) fn detach(&mut self, path: &str, wanted: &Wanted) -> Result<u64, StoreError> {
        let place = self.received.location.place(path);
        let beside = self.beside(&place);
        let found = self.store.metadata(&place)?.ok_or_else(|| StoreError::NotFound(place.clone()))?;
        let stamp = self.copy((&place, &found), &beside, wanted)?;
        self.replace_from(path, &beside, &Replaces::Any(None))?;
        self.received.entries.set_stamp(path, stamp);
        Ok(stamp.map_or(0, Stamp::inode))
    }

    /// As [`write_copy`], but replaces what a crash has left at `to`, and leaves nothing there after a failure.
    fn copy(&self, from: (&str, &Metadata), to: &str, wanted: &Wanted) -> Result<Option<Stamp>, StoreError> {
        remove_tree(self.store, to)?;
        write_copy(self.store, from, to, wanted.permissions).inspect_err(|_| drop(remove_tree(self.store, to)))
    }

    /// Renames `beside` to `path`, or else removes it.
    fn replace_from(&mut self, path: &str, beside: &str, replaces: &Replaces) -> Result<(), StoreError> {
        let place = self.received.location.place(path);
        let renamed = self.make_way(path, replaces).and_then(|()| self.store.rename(beside, &place));
        renamed.inspect_err(|_| drop(remove_tree(self.store, beside)))
    }

    /// Keeps what is at `path` as an old copy, unless the new entry `replaces` it.
    fn make_way(&mut self, path: &str, replaces: &Replaces) -> Result<(), StoreError> {
        let place = self.received.location.place(path);
        let Some(seen) = self.store.status(&place)? else { return Ok(()) };
        let found = seen.found;
        if found.kind == Kind::Dir {
            return if self.store.remove_dir(&place).is_ok() { Ok(()) } else { self.set_aside(path) };
        }
        let may_go = match replaces {
            Replaces::Nothing => false,
            Replaces::This(entry) => {
                check_comparable(self.store, &place, &seen, entry)?;
                self.is_still(&place, &seen, entry)
            }
            Replaces::Any(_) => true,
        };
        self.changed_inodes.insert(found.inode);
        if may_go || (self.again && self.has_content(&place, &found, &self.tree.at(path).item)) {
            return Ok(());
        }
        if found.kind == Kind::Other && matches!(self.tree.at(path).item, Item::Link(_)) {
            // The user's link stays at its path until the new one replaces it, so that the path is never absent.
            let store = self.store;
            return self.set_aside_by(path, &|from, to| store.hard_link(from, to).or_else(|_| store.rename(from, to)));
        }
        self.set_aside(path)
    }

    /// Whether `seen`, which is at `place`, is still the file or link that the plan has found as `entry`.
    pub(super) fn is_still(&self, place: &str, seen: &Status, entry: &Entry) -> bool {
        match entry.stamp {
            Some(stamp) if stamp.proves_unchanged(seen) => true,
            // The ctime has changed, by an edit or by a step on another hard link to the file.
            Some(stamp) if stamp.fits(&seen.found) => {
                seen.found.kind == Kind::Other || self.has_content(place, &seen.found, &entry.item)
            }
            _ => false,
        }
    }

    /// Whether `found`, which is at `place`, is the file `item`.
    fn has_content(&self, place: &str, found: &Metadata, item: &Item) -> bool {
        let Item::File(size, hash) = item else { return false };
        (found.kind, found.size) == (Kind::File, *size)
            && inventory::hash(self.store, place, *size, &mut |_| true).is_ok_and(|read| read == Some(*hash))
    }

    /// Renames what is at `path` to an old copy, durably: a crash must not keep the next rename and lose this one.
    fn set_aside(&mut self, path: &str) -> Result<(), StoreError> {
        let store = self.store;
        self.set_aside_by(path, &|from, to| store.rename(from, to))
    }

    fn set_aside_by(&mut self, path: &str, name: old_copies::Naming<'_>) -> Result<(), StoreError> {
        let place = self.received.location.place(path);
        let aside = old_copies::set_aside(self.store, (&self.received.location, self.tree), path, name)?;
        self.results.set_aside.push((path.to_owned(), old_copies::shown(path, &aside)));
        self.backups.insert(path.to_owned(), aside);
        self.store.sync_dir(parent(&place))
    }
}

/// Copies the file `from`, which is `found`, durably and with its holes and its date. Returns the copy's stamp.
pub(super) fn write_copy<S: Store>(
    store: &S,
    (from, found): (&str, &Metadata),
    to: &str,
    permissions: Permissions,
) -> Result<Option<Stamp>, StoreError> {
    let (original, copy) = (store.open(from, Access::Read)?, store.open(to, Access::Create)?);
    store.restrict(to, permissions.applied_to(0o777))?;
    let mut buffer = vec![0; found.size.min(PIECE_BYTES.into()) as usize];
    let mut offset = 0;
    while offset < found.size {
        let read = store.read_at(&original, offset, &mut buffer)?;
        if read == 0 {
            return Err(StoreError::from_io(from, io::ErrorKind::UnexpectedEof.into()));
        }
        for range in data_ranges(&buffer[..read]) {
            store.write_at(&copy, offset + range.start as u64, &buffer[range])?;
        }
        offset += read as u64;
    }
    store.set_len(&copy, found.size)?;
    store.set_modified(&copy, modified_ns(found));
    store.sync(&copy)?;
    Ok(store.status(to)?.as_ref().map(Stamp::of))
}

pub(super) fn fault(path: &str, reason: &str) -> StoreError {
    StoreError::from_io(path, io::Error::other(reason))
}

/// Whether a rename has failed because a mount point lies between its two paths.
fn crosses_disks(error: &StoreError) -> bool {
    matches!(error, StoreError::Io { source, .. } if source.kind() == io::ErrorKind::CrossesDevices)
}
