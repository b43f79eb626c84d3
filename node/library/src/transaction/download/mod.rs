//! A download on the disk: extents come in any order, and at the end the package is put in place.
//!
//! Files are staged in `new/` of a work folder. A *checkpoint* syncs them, and records their extents in a journal for resuming.

mod for_received;
pub(crate) mod writing;

use std::{
    collections::BTreeSet,
    io::{self, Read},
    sync::Arc,
    time::Instant,
};

use super::{
    Area, Cancel, Claim, Depth, Intent, Library, Listing, PACKAGE_MARKER, Receipt, Report, TransactionError, Work,
    home,
    intent::Target,
    inventory, layout,
    receipt::RECEIPT,
    received::{FolderLocation, Unfetched},
};
use crate::{
    attributes::{Attributes, is_private},
    author::Author,
    bitfield::ExtentSet,
    file_set::FileSet,
    journal::{self, Checkpoint},
    manifest::{FileEntry, MODE_PROGRAM, Manifest, PackageId},
    piece::{self, Extent},
    scan::KEPT_MANIFEST,
    store::{
        Access, Kind, SYNC_BATCH, Store, StoreError, create_dirs, keeps_modes, parent, path_of, read_all, read_with,
        remove_tree, replace_file, replace_with, sync_dirs, write_new,
    },
    unpack::{Limits, StoreSource, Unpacker},
    version_file::{Title, VERSION_FILE, VERSION_FILE_BYTES_MAX},
};

/// A running download. Dropping it pauses it; [`Library::download`] then resumes it from the journal.
///
/// After each [`Download::write_extent`], and when [`Download::poll_timeout`] is over, ask
/// [`Download::is_checkpoint_due`], and call [`Download::checkpoint`].
#[derive(Debug)]
pub struct Download<S: Store> {
    claim: Claim<S>,
    work: Work,
    manifest: Arc<Manifest>,
    /// Extents that are written.
    have: ExtentSet,
    /// The written extents that are not in the journal yet.
    unsaved: BTreeSet<Extent>,
    /// The files that hold the unsaved extents.
    written: FileSet,
    /// Files that have not been synced since the download was opened, or since they were last written.
    unsynced: FileSet,
    /// The files that are hard links to those of the version in place. Nothing may be written to them.
    linked: BTreeSet<usize>,
    /// The files that lie in a received folder already or are deferred, and so are left out of `new/`.
    in_place: FileSet,
    is_for_received: bool,
    /// Whether that received folder does not exist yet, so that no file will get another group than it is made with.
    is_new_folder: bool,
    /// The attributes that were set since the download was opened.
    attributes: Option<Arc<Attributes>>,
    /// The files that have their dates of those attributes.
    dated: FileSet,
    /// The files that are created only when their extent comes. See [`is_made_late`].
    unmade: FileSet,
    /// The files that were created since the last checkpoint, and whose names are not durable.
    unnamed: Vec<usize>,
    /// The journal and its length. `None` while a checkpoint has it.
    journal: Option<(S::File, u64)>,
    checkpoint: Checkpoint,
    /// Whether the disk stores the executable bit.
    keeps_modes: bool,
    broken: bool,
}

/// Whether `file` is created only when its extent comes. That saves opening it twice, and the disk works while the network
/// does. Names that a disk may refuse are tried at the start.
fn is_made_late(file: &FileEntry) -> bool {
    piece::count(file.size) == 1 && file.path.as_str().is_ascii() && !file.path.is_foreign_to_windows()
}

fn check_version_file(manifest: &Manifest) -> Result<(), TransactionError> {
    if !manifest.files().iter().any(|file| is_version_file(file) && file.size <= VERSION_FILE_BYTES_MAX as u64) {
        return Err(TransactionError::NoVersionFile);
    }
    Ok(())
}

pub(super) fn is_version_file(file: &FileEntry) -> bool {
    file.path.as_str() == VERSION_FILE
}

/// The path of `file` in the staging folder `new`.
fn staged_in(new: &str, file: &FileEntry) -> String {
    path_of(new, if is_version_file(file) { layout::STAGED_VERSION_FILE } else { file.path.as_str() })
}

impl<S: Store> Library<S> {
    /// Starts a download, or resumes it from its journal.
    ///
    /// # Errors
    /// The package is busy; another version is being downloaded (see [`Library::rebase`]); the folder is not this
    /// library's, or already holds the package; the manifest has no version file; or the disk is full or fails. Files
    /// written so far stay, to be resumed or abandoned.
    pub fn download(self: &Arc<Self>, name: &str, manifest: Arc<Manifest>) -> Result<Download<S>, TransactionError> {
        let claim = self.claim(name, "a download")?;
        let is_this = |intent: &Intent| intent.target == Target::Package && intent.new == Some(manifest.id());
        if claim.finished.iter().any(is_this) && self.is_complete(name)? {
            return Err(TransactionError::InPlace(name.to_owned()));
        }
        check_version_file(&manifest)?;
        self.package_or_foreign(name)?;
        self.open_download(claim, manifest, None)
    }

    fn open_download(
        &self,
        claim: Claim<S>,
        manifest: Arc<Manifest>,
        received: Option<(&FolderLocation, &Unfetched)>,
    ) -> Result<Download<S>, TransactionError> {
        let name = &claim.name;
        let work = Work::new(Area::Get, name);
        match self.paused(name)? {
            Some(found) if found != manifest.id() => {
                return Err(TransactionError::OtherDownload { name: name.to_owned(), found });
            }
            Some(_) => {}
            None => {
                work.create(&self.store)?;
                replace_with(&self.store, &work.manifest(), |out| manifest.write(out))?;
            }
        }
        let mut download = Download {
            claim,
            work,
            have: ExtentSet::empty(manifest.extent_count()),
            manifest,
            unsaved: BTreeSet::new(),
            written: FileSet::default(),
            unsynced: FileSet::default(),
            linked: BTreeSet::new(),
            in_place: received.iter().flat_map(|(_, it)| it.found.iter().chain(it.deferred.iter().copied())).collect(),
            is_for_received: received.is_some(),
            is_new_folder: received.is_some_and(|(location, _)| matches!(self.store.metadata(&location.top), Ok(None))),
            attributes: None,
            dated: FileSet::default(),
            unmade: FileSet::default(),
            unnamed: Vec::new(),
            journal: None,
            checkpoint: Checkpoint::default(),
            keeps_modes: true,
            broken: false,
        };
        download.open(received)?;
        Ok(download)
    }

    /// The package of the unfinished download in the work folder `name`.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn paused(&self, name: &str) -> Result<Option<PackageId>, TransactionError> {
        let hash = |input: &mut dyn Read| {
            let mut hasher = blake3::Hasher::new();
            io::copy(input, &mut hasher).ok().map(|_| PackageId(hasher.finalize().into()))
        };
        self.read_paused(name, hash)
    }

    /// The manifest of that download. `None` also if it is damaged.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn paused_manifest(&self, name: &str) -> Result<Option<Manifest>, TransactionError> {
        self.read_paused(name, |input| Manifest::read(input).ok())
    }

    fn read_paused<T>(
        &self,
        name: &str,
        decode: fn(&mut dyn Read) -> Option<T>,
    ) -> Result<Option<T>, TransactionError> {
        layout::check_name(name)?;
        Ok(read_with(&self.store, &Work::new(Area::Get, name).manifest(), decode)?.flatten())
    }

    /// Deletes the files of a paused download.
    ///
    /// # Errors
    /// The package is busy, or the disk fails.
    pub fn abandon(self: &Arc<Self>, name: &str) -> Result<(), TransactionError> {
        let _claim = self.claim(name, "a cancellation")?;
        let work = Work::new(Area::Get, name);
        if self.store.metadata(&work.dir)?.is_some() {
            self.clean(&work)?;
        }
        Ok(())
    }

    /// The staging path of `file` until the download is committed.
    #[must_use]
    pub fn staged(&self, name: &str, file: &FileEntry) -> String {
        staged_in(&Work::new(Area::Get, name).fresh(), file)
    }

    /// Makes the folder `new` as private as the user has made the folder `name`, which it is to replace.
    fn keep_users_mode(&self, name: &str, new: &str) -> Result<(), TransactionError> {
        if let Some(mode) = self.store.mode(name)?.filter(|mode| is_private(*mode))
            && self
                .receipt(name)?
                .and_then(|receipt| receipt.attributes?.top_mode)
                .is_none_or(|given| given & !mode & 0o044 != 0)
        {
            self.store.restrict(new, mode)?;
        }
        Ok(())
    }
}

impl<S: Store> Download<S> {
    /// The manifest of the package being downloaded.
    #[must_use]
    pub const fn manifest(&self) -> &Arc<Manifest> {
        &self.manifest
    }

    /// The extents that are written and can be read.
    #[must_use]
    pub const fn have(&self) -> &ExtentSet {
        &self.have
    }

    /// The modification times and private modes for the downloaded files; `None` if none were set.
    ///
    /// # Errors
    /// The disk fails.
    pub fn attributes(&self) -> Result<Option<Attributes>, TransactionError> {
        match &self.attributes {
            Some(attributes) => Ok(Some(Attributes::clone(attributes))),
            None => self.claim.library.paused_attributes(&self.work.name, &self.manifest),
        }
    }

    /// Saves `attributes`. What is private is closed to others at once, and files get their dates when they are
    /// made, or else at the commit.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub fn set_attributes(&mut self, attributes: &Attributes) -> Result<(), TransactionError> {
        replace_file(self.store(), &self.work.attributes(), &attributes.encode())?;
        let before = self.attributes.replace(Arc::new(attributes.clone()));
        if before.is_some_and(|before| before.modified_ns != attributes.modified_ns) {
            self.dated = FileSet::default();
        }
        if self.is_for_received {
            // Changing a folder's mode may change what new files inherit from it, so the private modes wait for `seal`.
            return Ok(self.store().restrict(&self.work.dir, 0o700)?);
        }
        if attributes.top_mode.is_some() || !attributes.private_files.is_empty() {
            // The manifest there names a private folder's files, and files that are made late get their modes at the commit.
            self.store().restrict(&self.work.dir, 0o700)?;
        }
        self.restrict(attributes)
    }

    fn restrict(&self, attributes: &Attributes) -> Result<(), TransactionError> {
        let is_there = |file| self.is_staged(file) && !self.unmade.contains(file);
        let place = |file| is_there(file).then(|| self.staged(file));
        Ok(attributes.restrict(self.store(), &self.work.fresh(), place)?)
    }

    /// Gives the finished files their attributes, if there are any.
    fn apply_attributes(&mut self) -> Result<Option<Attributes>, TransactionError> {
        let Some(attributes) = self.attributes()? else { return Ok(None) };
        // Apply the private modes again, since missing files may have been recreated.
        self.restrict(&attributes)?;
        for file in 0..self.manifest.files().len() {
            if let Some(modified_ns) =
                attributes.modified_ns(file).filter(|_| self.is_staged(file) && !self.dated.contains(file))
            {
                // A linked file may be a running program, which cannot be opened for writing.
                let access = if self.linked.contains(&file) { Access::Read } else { Access::Write };
                self.store().set_modified(&self.store().open(&self.staged(file), access)?, modified_ns);
            }
        }
        Ok(Some(attributes))
    }

    /// Takes `files`, which [`Library::unchanged`] has named, from the version in place as hard links. Each is verified
    /// first. Stops early if `keep_going` returns `false`.
    ///
    /// # Errors
    /// The disk fails.
    pub fn link_unchanged(&mut self, files: &[usize], keep_going: &dyn Fn() -> bool) -> Result<(), TransactionError> {
        let (library, manifest) = (Arc::clone(&self.claim.library), Arc::clone(&self.manifest));
        for (index, file) in files.iter().filter_map(|index| Some((*index, manifest.files().get(*index)?))) {
            let from = path_of(&self.work.name, file.path.as_str());
            let hash = || inventory::hash(&library.store, &from, file.size, &mut |_| keep_going()).ok().flatten();
            if manifest.extents_of(index).any(|extent| self.have.contains(Extent(extent))) || hash() != Some(file.root)
            {
                continue;
            }
            let is_linked = match self.unmade.contains(index) {
                true => library.store.hard_link(&from, &self.staged(index)).is_ok(),
                false => library.link_over(&self.work, &from, &self.staged(index))?,
            };
            if !is_linked {
                break;
            }
            self.unmade.remove(index);
            for extent in manifest.extents_of(index) {
                self.have.insert(Extent(extent));
            }
            self.unsynced.remove(index);
            self.linked.insert(index);
        }
        Ok(())
    }

    /// Reads a stored extent, and verifies it.
    #[cfg(test)]
    pub(super) fn read_extent(&self, extent: Extent) -> Result<Vec<u8>, TransactionError> {
        let at = self.manifest.locate(extent).filter(|_| self.have.contains(extent));
        let at = at.ok_or(piece::ExtentError::NoSuchExtent(extent.0))?;
        let file = self.store().open(&self.staged(at.file), Access::Read)?;
        let (mut bytes, mut read) = (vec![0; at.bytes as usize], 0);
        while read < bytes.len() {
            match self.store().read_at(&file, at.offset + read as u64, &mut bytes[read..])? {
                0 => break,
                more => read += more,
            }
        }
        piece::verify(&self.manifest, extent, &bytes)?;
        Ok(bytes)
    }

    /// Whether it is time for a checkpoint.
    #[must_use]
    pub fn is_checkpoint_due(&self, now: Instant) -> bool {
        self.checkpoint.is_due(now)
    }

    /// When the next checkpoint is due at the latest.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.checkpoint.poll_timeout()
    }

    /// Puts the complete package in place, replacing any existing version. With `install` the package is unpacked
    /// first, which is required if the existing version is installed. `authors` is saved in the receipt, and `title` too if
    /// the version file has no name. Reports which existing files were kept, renamed or removed.
    ///
    /// # Errors
    /// Extents are missing, also if a file kept from the old version has changed; unpacking fails; the commit was
    /// cancelled; the existing folder is not this library's; or the disk is full or fails. All extents are kept for a
    /// retry. If the disk failed after the intent was written, recovery finishes the commit.
    pub fn commit(
        mut self,
        title: &str,
        authors: Vec<Author>,
        install: Option<(&dyn Unpacker, Limits)>,
        cancel: &Cancel,
    ) -> Result<Report, TransactionError> {
        let missing = self.manifest.extent_count() - self.have.count();
        if missing > 0 {
            return Err(TransactionError::Incomplete(missing));
        }
        let library = Arc::clone(&self.claim.library);
        let (store, name, work) = (&library.store, self.claim.name.clone(), self.work.clone());
        let old = library.package_or_foreign(&name)?;
        if install.is_none() && library.installed_or_foreign(&name)?.is_some() {
            return Err(TransactionError::Installed(name));
        }
        // Sync the file contents first, then the folders. The version file gets its real name last.
        let attributes = self.apply_attributes()?;
        library.keep_users_mode(&name, &work.fresh())?;
        self.checkpoint()?;
        self.sync_files()?;
        // Close the journal: some systems cannot move a folder that contains an open file.
        self.journal = None;
        let (new, package) = (work.fresh(), self.manifest.id());
        let marker = path_of(&new, PACKAGE_MARKER);
        remove_tree(store, &marker)?;
        write_new(store, &marker, layout::marker(library.id, package).as_bytes())?;
        home::write(store, &new, &name)?;
        let kept = path_of(&new, KEPT_MANIFEST);
        remove_tree(store, &kept)?;
        if !self.keeps_modes {
            write_new(store, &kept, &self.manifest.encode())?;
        }
        self.sync_dirs()?;
        let version_file = path_of(&new, VERSION_FILE);
        store.rename(&path_of(&new, layout::STAGED_VERSION_FILE), &version_file)?;
        let text = read_all(store, &version_file, VERSION_FILE_BYTES_MAX as u64)?.unwrap_or_default();
        let receipt = Receipt {
            manifest: Arc::clone(&self.manifest),
            title: Title::read(&text, title).ok(),
            authors,
            attributes,
        };
        remove_tree(store, &path_of(&new, RECEIPT))?;
        write_new(store, &path_of(&new, RECEIPT), &receipt.encode())?;
        inventory::create(store, &new, receipt.files())?;
        store.sync_dir(&new)?;
        // Remove the leftovers of an interrupted attempt.
        let local = layout::local(&new);
        remove_tree(store, &local)?;
        let mut remarks = Vec::new();
        if let Some(unpacker) = install {
            let source = StoreSource::of_manifest(store, &new, &self.manifest);
            remarks = library.unpack_into(&source, &local, (&name, package), unpacker, cancel).inspect_err(|_| {
                // Free the disk space. If this fails, the next attempt removes the folder.
                let _ = remove_tree(store, &local);
            })?;
            library.check_installed(&name, unpacker, cancel)?;
            library.link_installed(&work, &layout::local(&name), &local)?;
        }
        // Hash the old files, so that a file that was edited without a new modification time counts as the user's.
        let audit = library.audit_package(&name, Depth::Content, i128::MIN, &mut |_| !cancel.is_cancelled())?;
        let linked = self.linked.iter().map(|file| self.manifest.files()[*file].path.as_str()).collect();
        if !library.are_links_intact((&name, &new), &linked, audit.as_ref())? {
            let extents = self.linked.iter().flat_map(|file| self.manifest.extents_of(*file));
            return Err(TransactionError::Incomplete(extents.count() as u32));
        }
        store.sync_dir(&new)?;
        if cancel.is_cancelled() {
            return Err(TransactionError::Cancelled);
        }
        Ok(Report { remarks, ..library.decide(&work, Intent { target: Target::Package, old, new: Some(package) })? })
    }

    fn store(&self) -> &S {
        &self.claim.library.store
    }

    /// Whether the manifest's file with the index `file` is to be a file in `new/`.
    fn is_staged(&self, file: usize) -> bool {
        self.manifest.empty_folder(file).is_none() && !self.in_place.contains(file)
    }

    /// The staging path of the file with index `file`.
    fn staged(&self, file: usize) -> String {
        staged_in(&self.work.fresh(), &self.manifest.files()[file])
    }

    /// Creates the folders and the missing files, except those that are made late, and reads the journal.
    fn open(&mut self, received: Option<(&FolderLocation, &Unfetched)>) -> Result<(), TransactionError> {
        let (package, extents) = (self.manifest.id(), self.manifest.extent_count());
        let (store, journal) = (&self.claim.library.store, self.work.journal());
        let text = read_all(store, &journal, journal::bytes_max(extents))?.unwrap_or_default();
        let mut have = journal::read(package, extents, &text);
        let new = self.work.fresh();
        let is_fresh = store.metadata(&new)?.is_none();
        if let Some((location, unfetched)) = received {
            self.stage_folders(location, unfetched)?;
        }
        create_dirs(store, &new)?;
        let (staged, in_place) = (path_of(&new, layout::STAGED_VERSION_FILE), path_of(&new, VERSION_FILE));
        if store.metadata(&in_place)?.is_some() {
            // A commit was interrupted before its intent was written.
            store.rename(&in_place, &staged)?;
        }
        let files = (0..self.manifest.files().len()).map(|file| self.staged(file));
        self.claim.library.remove_stale_links(&self.work, files)?;
        let (mut last_dir, mut refused_names) = (String::new(), Listing::default());
        for (index, entry) in self.manifest.files().iter().enumerate() {
            let path = staged_in(&new, entry);
            if self.in_place.contains(index) {
                if !is_fresh {
                    remove_tree(store, &path)?;
                }
                for extent in self.manifest.extents_of(index) {
                    have.remove(Extent(extent));
                }
                continue;
            }
            if parent(&path) != last_dir {
                last_dir = parent(&path).to_owned();
                match create_dirs(store, &last_dir) {
                    Err(StoreError::Name(_)) => {
                        last_dir.clear();
                        refused_names.push_fault(entry.path.as_str());
                        continue;
                    }
                    made => made?,
                }
            }
            if self.manifest.empty_folder(index).is_some() {
                continue;
            }
            let found = if is_fresh { None } else { store.metadata(&path)? };
            let mut metadata = found.filter(|metadata| metadata.kind == Kind::File);
            if metadata.is_some() && !self.manifest.extents_of(index).any(|extent| have.contains(Extent(extent))) {
                // The file may be a hard link to one of the user's, and holds no journaled extent.
                store.remove_file(&path)?;
                metadata = None;
            }
            if metadata.is_none_or(|metadata| metadata.size != entry.size) {
                for extent in self.manifest.extents_of(index) {
                    have.remove(Extent(extent));
                }
            }
            let is_version_file = is_version_file(entry);
            if metadata.is_none() && is_made_late(entry) && !is_version_file {
                self.unmade.insert(index);
                continue;
            }
            self.unsynced.insert(index);
            let file = match store.open(&path, if metadata.is_some() { Access::Write } else { Access::Create }) {
                Err(StoreError::Name(_)) => {
                    refused_names.push_fault(entry.path.as_str());
                    continue;
                }
                file => file?,
            };
            // Set the length even if it is already right: an earlier sync of it may have failed.
            store.set_len(&file, entry.size)?;
            if is_version_file {
                self.keeps_modes = keeps_modes(store, &path)?;
            }
            store.set_executable(&file, entry.mode == MODE_PROGRAM)?;
        }
        if refused_names != Listing::default() {
            return Err(StoreError::Name(refused_names.to_string()).into());
        }
        self.sync_dirs()?;
        // Compact the journal into one record. This also drops a partly written last record.
        let mut text = journal::header(package);
        text.extend(journal::record(package, text.len() as u64, have.iter()));
        replace_file(store, &journal, &text)?;
        self.journal = Some((store.open(&journal, Access::Write)?, text.len() as u64));
        // These extents are not in the journal, since their files are the user's to change.
        for extent in self.in_place.iter().flat_map(|file| self.manifest.extents_of(file)) {
            have.insert(Extent(extent));
        }
        self.have = have;
        Ok(())
    }

    /// Syncs the `unsynced` files.
    fn sync_files(&mut self) -> Result<(), TransactionError> {
        let files: Vec<usize> = self.unsynced.iter().collect();
        for batch in files.chunks(SYNC_BATCH) {
            let paths: Vec<_> = batch.iter().map(|file| (self.staged(*file), Kind::File)).collect();
            self.store().sync_all(&paths)?;
        }
        self.unsynced = FileSet::default();
        Ok(())
    }

    /// Makes the names of all files durable.
    fn sync_dirs(&self) -> Result<(), TransactionError> {
        let dirs = self.staged_folders((0..self.manifest.files().len()).filter(|file| !self.in_place.contains(*file)));
        Ok(sync_dirs(self.store(), &self.work.dir, dirs.iter().map(String::as_str))?)
    }

    /// The staging paths of the folders that hold `files`, each once.
    fn staged_folders(&self, files: impl Iterator<Item = usize>) -> Vec<String> {
        let (new, mut folders) = (self.work.fresh(), BTreeSet::new());
        folders.extend(files.map(|file| parent(self.manifest.files()[file].path.as_str())));
        folders.into_iter().map(|folder| if folder.is_empty() { new.clone() } else { path_of(&new, folder) }).collect()
    }
}
