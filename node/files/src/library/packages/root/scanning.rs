//! Scans the folders of a root: all of them at the start and periodically, otherwise only those that have changed.
//!
//! A *root* is an open shared folder. A subfolder that the user has created is hashed. A fetched one is only compared with
//! its *receipt*, the manifest that was saved with its download.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use banyan_library::{
    manifest::{Manifest, PackageId},
    path::OWN_PREFIX,
    scan::{self, Contents, Index, ScanError},
    store::{Kind, Store, StoreError, path_of, read_all},
    transaction::{
        Depth, INSTALLED_DIR, INSTALLED_MARKER, OWN_DIR, PACKAGE_MARKER, Receipt, TransactionError, rebuild_manifest,
    },
    version_file::{Title, TitleError, VERSION_FILE, VERSION_FILE_BYTES_MAX, is_version_file_name},
};
use banyan_system::logging;

use super::{
    INDEX_FILE, Interrupted, Root,
    changes::{Change, QUIET_UNMARKED, ScanReason},
    local::{Content, Local},
    now_ns,
    state::Remarks,
};

/// Minimum interval between saves of the hash index, which covers all packages and is large. A full scan ignores the
/// interval.
const SAVE_EVERY: Duration = Duration::from_secs(30);
/// If the size of a constantly changing folder differs by less than this between two checks,
/// assume that the folder is in use rather than being copied.
const TRICKLE_BYTES: u64 = 64 * 1024;
/// The version of a fetched package whose version file and receipt are both gone.
const UNKNOWN_VERSION: &str = "0";

/// The hashes of a root's files, and whether they are saved.
#[derive(Debug)]
pub(crate) struct Hashes {
    pub(super) index: Index,
    is_saved: bool,
    saved_at: Option<Instant>,
}

impl Hashes {
    pub(super) const fn new(index: Index) -> Self {
        Self { index, is_saved: true, saved_at: None }
    }
}

enum Reading {
    Package(Local),
    Nothing,
    /// A fetched folder that the user has copied or renamed.
    UsersCopy,
    /// The folder is being written; holds its file count and its size in bytes.
    Busy((usize, u64)),
}

/// A folder cannot be read as a package.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Scan(#[from] ScanError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    #[error(transparent)]
    Title(#[from] TitleError),
}

impl Root {
    /// Scans every folder, but stops early if an operation is waiting. Blocks for as long as the disk needs.
    pub(in crate::library::packages) fn scan(&self, stop: &dyn Fn() -> bool) -> Result<(), Interrupted> {
        let Ok(mut hashes) = self.turn.try_lock() else { return Err(Interrupted) };
        let entries = self.library.store().list("");
        self.set_fault(super::Fault::Unreadable, entries.as_ref().err().map(ToString::to_string));
        let Ok(entries) = entries else {
            self.scanning.store(false, Ordering::Relaxed);
            return Ok(());
        };
        let received_folders: BTreeSet<String> = self.state().received_folders.keys().cloned().collect();
        let is_there = |folder: &str| {
            received_folders.contains(folder) || entries.binary_search_by(|entry| (*entry.name).cmp(folder)).is_ok()
        };
        self.state().retain_folders(is_there);
        // Keep the hashes of every existing folder, even of one that cannot be read right now.
        let before = hashes.index.len();
        hashes.index.retain_packages(is_there);
        hashes.is_saved &= hashes.index.len() == before;
        hashes.saved_at = None;
        let names = entries.into_iter().map(|entry| entry.name).filter(|name| !name.starts_with('.'));
        let names = names.filter(|name| !received_folders.contains(name)).chain(received_folders.iter().cloned());
        let mut due: Vec<(String, ScanReason)> = names.map(|name| (name, ScanReason::Quiet)).collect();
        due.retain(|(folder, _)| !self.state().changes.is_pending(folder));
        self.read_folders(&mut hashes, &due, stop).map_err(|_| Interrupted)
    }

    /// Scans the changed folders that are due, but stops early if an operation is waiting. Blocks.
    pub(in crate::library::packages) fn scan_changed(&self, stop: &dyn Fn() -> bool) -> Result<(), Interrupted> {
        let Ok(mut hashes) = self.turn.try_lock() else { return Err(Interrupted) };
        let due = self.state().changes.poll_due(Instant::now());
        self.read_folders(&mut hashes, &due, stop).map_err(|done| {
            due[done..].iter().for_each(|(folder, _)| self.schedule_scan(folder, Change::Final));
            Interrupted
        })
    }

    /// Scans the `due` folders. If interrupted, returns the number of completed folders as the error.
    fn read_folders(
        &self,
        hashes: &mut Hashes,
        due: &[(String, ScanReason)],
        stop: &dyn Fn() -> bool,
    ) -> Result<(), usize> {
        let keep_going = || self.operations.load(Ordering::Relaxed) == 0 && !stop();
        self.scanning.store(true, Ordering::Relaxed);
        let interrupted = due
            .iter()
            .position(|(folder, due)| !keep_going() || self.read_folder(hashes, folder, *due, &keep_going).is_err());
        self.save_index(hashes);
        self.scanning.store(false, Ordering::Relaxed);
        interrupted.map_or(Ok(()), Err)
    }

    fn save_index(&self, hashes: &mut Hashes) {
        if hashes.is_saved || self.is_read_only() || hashes.saved_at.is_some_and(|at| at.elapsed() < SAVE_EVERY) {
            return;
        }
        let saved = hashes.index.save(self.library.store(), INDEX_FILE);
        (hashes.is_saved, hashes.saved_at) = (saved.is_ok(), Some(Instant::now()));
        self.set_fault(super::Fault::Index, saved.err().map(|error| error.to_string()));
    }

    /// Scans one folder and records the result. Blocks.
    pub(super) fn read_folder(
        &self,
        hashes: &mut Hashes,
        folder: &str,
        due: ScanReason,
        keep_going: &dyn Fn() -> bool,
    ) -> Result<(), Interrupted> {
        let before = hashes.index.part(folder);
        let reading = self.read(folder, due, &mut hashes.index, keep_going);
        if matches!(
            reading,
            Ok(Reading::Nothing
                | Reading::UsersCopy
                | Reading::Package(Local { content: Content::Fetched(..) | Content::Received(..), .. }))
        ) {
            hashes.index.retain(folder, |_| false);
        }
        hashes.is_saved &= hashes.index.part(folder) == before;
        let remarks = match reading {
            Ok(Reading::Package(local)) => {
                self.set_local(folder, local);
                return Ok(());
            }
            // The result of the previous scan stays listed.
            Ok(Reading::Busy(size)) => {
                let others = vec![format!("{folder}: being written; it is read when that has ended")];
                self.state()
                    .remarks
                    .insert(folder.to_owned(), Remarks { others, busy: Some(size), ..Remarks::default() });
                return Ok(());
            }
            Ok(Reading::Nothing) => {
                let others: Vec<String> = self.not_a_package_hint(folder).into_iter().collect();
                Remarks { is_unshared: others.is_empty() && self.is_folder(folder), others, ..Remarks::default() }
            }
            Ok(Reading::UsersCopy) => {
                let others = vec![format!("{folder}: copied or renamed, so it is yours: left alone, and not shared")];
                Remarks { others, ..Remarks::default() }
            }
            Err(_) if !keep_going() => return Err(Interrupted),
            Err(error) => Remarks { problem: Some(format!("{folder}: {error}")), ..Remarks::default() },
        };
        self.state().set_folder(folder, None, remarks);
        Ok(())
    }

    pub(super) fn set_local(&self, folder: &str, local: Local) {
        let problem = local.damage().map(|damage| {
            let cure =
                if local.fetched { "`banyan library get` repairs it" } else { "it was fetched by another library" };
            format!("{folder}: not offered to others: {damage}; {cure}")
        });
        let foreign = match &local.content {
            Content::Received(..) => None,
            _ => local.intact_manifest().and_then(|manifest| windows_names_warning(folder, manifest)),
        };
        let others = foreign.into_iter().chain(self.reserved_folder_warning(folder, &local)).collect();
        self.state().set_folder(folder, Some(local), Remarks { problem, others, ..Remarks::default() });
    }

    fn read(
        &self,
        folder: &str,
        due: ScanReason,
        index: &mut Index,
        keep_going: &dyn Fn() -> bool,
    ) -> Result<Reading, ReadError> {
        if let Some(received) = self.received(folder) {
            return Ok(Reading::Package(self.read_received(received)?));
        }
        let store = self.library.store();
        // Only received folders lie under hidden names or deeper down.
        if folder.starts_with('.') || folder.contains('/') {
            return Ok(Reading::Nothing);
        }
        if store.metadata(folder)?.is_none_or(|metadata| metadata.kind != Kind::Dir) {
            return Ok(Reading::Nothing);
        }
        if let Some(package) = self.library.fetched(folder)? {
            if self.is_users_copy(folder)? {
                return Ok(Reading::UsersCopy);
            }
            self.record_home(folder);
            let receipt = match self.known_receipt(folder, package)? {
                Some(receipt) => Some(receipt),
                None if self.library.owned(folder)?.is_some() => {
                    self.rebuild_receipt(folder, package, index, keep_going)?
                }
                // Copied from another library that kept no receipt, so it is indistinguishable from a user-created package.
                None => return self.read_authored(folder, due, index, keep_going),
            };
            return Ok(Reading::Package(
                self.read_copy(folder, package, receipt, Depth::Times, &mut |_| keep_going())?,
            ));
        }
        self.read_authored(folder, due, index, keep_going)
    }

    /// Scans a user-created package, unless it is still being written.
    fn read_authored(
        &self,
        folder: &str,
        due: ScanReason,
        index: &mut Index,
        keep_going: &dyn Fn() -> bool,
    ) -> Result<Reading, ReadError> {
        let store = self.library.store();
        let Some(dir) = self.library.place(folder)? else { return Ok(Reading::Nothing) };
        let Some(title) = self.title(&dir, folder)? else { return Ok(Reading::Nothing) };
        let contents = scan::contents(store, &dir)?;
        let size = (contents.files.len(), contents.files.iter().map(|file| file.metadata.size).sum::<u64>());
        let last = self.state().remarks.get(folder).and_then(|remarks| remarks.busy);
        let is_trickle = last.is_some_and(|(files, bytes)| files == size.0 && bytes.abs_diff(size.1) < TRICKLE_BYTES);
        if due == ScanReason::Busy && !is_trickle {
            return Ok(Reading::Busy(size));
        }
        // Recent writes may have gone unreported: the root was not watched, or the folder is too new to be watched.
        if due == ScanReason::Quiet && is_being_written(&contents) {
            self.schedule_scan(folder, Change::Final);
            return Ok(Reading::Busy(size));
        }
        let manifest = scan::scan_contents(store, &dir, &contents, index, now_ns(), |_| keep_going())?;
        if due == ScanReason::Quiet && self.state().changes.is_pending(folder) {
            return Ok(Reading::Busy(size));
        }
        let before = self.packages().get(folder).map(|local| local.content.clone());
        let content = match &before {
            Some(listed @ Content::Authored(known, _, rewritten)) if rewritten.holds_back(known, &manifest, due) => {
                self.schedule_scan(folder, Change::Partial);
                listed.clone()
            }
            _ => {
                let rewritten = self.copy_rewritten(folder, &contents, &manifest);
                Content::Authored(Arc::new(manifest), Arc::default(), Arc::new(rewritten))
            }
        };
        let installed = self.library.installed(folder)?.is_some();
        Ok(Reading::Package(Local { title, content, installed, fetched: false, created: self.created(folder) }))
    }

    /// Compares a fetched folder with its receipt.
    pub(super) fn read_copy(
        &self,
        folder: &str,
        package: PackageId,
        receipt: Option<Arc<Receipt>>,
        depth: Depth,
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Local, TransactionError> {
        let audit = match &receipt {
            Some(receipt) => match self.library.audit_package(folder, depth, now_ns(), progress)? {
                Some(audit) => Some(audit),
                None => Some(self.library.audit_against(folder, receipt, progress)?),
            },
            None => None,
        };
        let title = receipt.as_ref().and_then(|receipt| receipt.title.clone());
        let title = title.or_else(|| self.title(folder, folder).ok().flatten());
        let title = title.map_or_else(|| Title::new(folder, UNKNOWN_VERSION), Ok)?;
        let content = match receipt.zip(audit) {
            Some((receipt, audit)) => Content::Fetched(receipt, Arc::new(audit)),
            None => Content::Unknown(package),
        };
        let (installed, fetched) = (self.library.installed(folder)?.is_some(), self.library.owned(folder)?.is_some());
        Ok(Local { title, content, installed, fetched, created: self.created(folder) })
    }

    /// The receipt of a fetched folder, from memory if it was read before.
    pub(crate) fn known_receipt(
        &self,
        folder: &str,
        package: PackageId,
    ) -> Result<Option<Arc<Receipt>>, TransactionError> {
        if let Some(Local { content: Content::Fetched(receipt, _), .. }) = self.packages().get(folder)
            && receipt.manifest.id() == package
        {
            return Ok(Some(Arc::clone(receipt)));
        }
        Ok(self.library.receipt(folder)?.map(Arc::new))
    }

    /// Rebuilds the receipt of a folder that was fetched without one, if its files still identify the package.
    fn rebuild_receipt(
        &self,
        folder: &str,
        package: PackageId,
        index: &mut Index,
        keep_going: &dyn Fn() -> bool,
    ) -> Result<Option<Arc<Receipt>>, ReadError> {
        let store = self.library.store();
        let fetched_ns = store.metadata(&path_of(folder, PACKAGE_MARKER))?.map_or(0, |marker| marker.modified_ns);
        let manifest = match rebuild_manifest(store, folder, (package, fetched_ns), index, now_ns(), |_| keep_going()) {
            Err(error) if !keep_going() => return Err(error.into()),
            found => found.ok().flatten(),
        };
        Ok(manifest.map(|manifest| self.add_receipt(folder, Arc::new(manifest))))
    }

    /// Writes the missing receipt of `folder`. If the write fails, the receipt is kept only in memory. Blocks.
    pub(super) fn add_receipt(&self, folder: &str, manifest: Arc<Manifest>) -> Arc<Receipt> {
        let version_file = manifest.files().iter().find(|file| file.path.as_str() == VERSION_FILE);
        let text = read_all(self.library.store(), &path_of(folder, VERSION_FILE), VERSION_FILE_BYTES_MAX as u64)
            .ok()
            .flatten();
        let text = text.filter(|text| version_file.is_some_and(|file| blake3::hash(text) == file.root));
        let title = text.and_then(|text| Title::read(&text, folder).ok());
        let receipt = Receipt { manifest, title, authors: Vec::new(), attributes: None };
        if let Err(error) = self.library.add_receipt(folder, &receipt) {
            logging::debug!(folder, %error, "cannot write a receipt");
        }
        Arc::new(receipt)
    }

    pub(crate) fn title(&self, dir: &str, folder: &str) -> Result<Option<Title>, ReadError> {
        let store = self.library.store();
        let Some(version_file) = scan::find_version_file(store, dir)? else { return Ok(None) };
        let text = read_all(store, &path_of(dir, &version_file), VERSION_FILE_BYTES_MAX as u64)?;
        Ok(text.map(|text| Title::read(&text, folder)).transpose()?)
    }

    /// A warning if a user-created package has its own `local` folder, a name that is reserved for installed files.
    fn reserved_folder_warning(&self, folder: &str, local: &Local) -> Option<String> {
        let is_own = !local.fetched && !local.installed && self.path.join(folder).join(INSTALLED_DIR).is_dir();
        let is_kept = || self.library.is_kept(&path_of(folder, INSTALLED_DIR)).unwrap_or(false);
        (is_own && !is_kept()).then(|| {
            format!("{folder}: shared without its folder {INSTALLED_DIR}, a name that is kept for what is installed; rename it")
        })
    }

    /// Whether `name` is a real folder in the root, and not a link to one.
    pub(super) fn is_folder(&self, name: &str) -> bool {
        self.path.join(name).symlink_metadata().is_ok_and(|metadata| metadata.is_dir())
    }

    /// A hint on why `folder` is not a package, if it seems to be meant as one.
    fn not_a_package_hint(&self, folder: &str) -> Option<String> {
        let path = self.path.join(folder);
        // Editors on Windows append `.txt`, and the extension is then hidden.
        if path.join("version.ini.txt").is_file() {
            return Some(format!("{folder}: version.ini is called version.ini.txt; rename it"));
        }
        let target = path.symlink_metadata().is_ok_and(|metadata| metadata.is_symlink()).then(|| path.canonicalize());
        let target =
            target?.ok().filter(|target| !target.starts_with(&self.path) && target.join(VERSION_FILE).is_file())?;
        let above = target.parent().unwrap_or(&target).display();
        Some(format!("{folder}: a link out of this folder, which is not followed; share {above} as well"))
    }

    /// Handles a file system event at `path`. `is_in_place` means a modification, not a creation, removal or rename.
    pub(in crate::library::packages) fn on_change(&self, path: &Path, is_in_place: bool) {
        let Ok(path) = path.strip_prefix(&self.path) else { return self.on_overflow() };
        let parts: Vec<_> = path.iter().map(|part| part.to_string_lossy()).collect();
        let parts: Vec<&str> = parts.iter().map(AsRef::as_ref).collect();
        let [folder, inside @ ..] = &parts[..] else { return };
        if *folder != OWN_DIR {
            self.on_change_in_received(&parts);
        }
        let change = match inside {
            _ if folder.starts_with('.') => return,
            // Some systems report a folder when a file in it is written.
            [] | [INSTALLED_DIR] if is_in_place && self.packages().contains_key(*folder) => return,
            [] | [INSTALLED_DIR] | [PACKAGE_MARKER] | [INSTALLED_DIR, INSTALLED_MARKER] => Change::Final,
            [first, ..] if *first == INSTALLED_DIR || first.starts_with(OWN_PREFIX) => return,
            [.., last] if last.starts_with(OWN_PREFIX) => return,
            _ => match self.packages().get(*folder).map(|local| &local.content) {
                Some(Content::Fetched(receipt, _)) if has_path(&receipt.manifest, &inside.join("/")) => Change::Final,
                Some(Content::Fetched(..) | Content::Unknown(_)) => return,
                Some(Content::Received(..)) if !matches!(inside, [name] if is_version_file_name(name)) => return,
                _ if matches!(inside, [name] if is_version_file_name(name)) => Change::Final,
                _ => Change::Partial,
            },
        };
        self.schedule_scan(folder, change);
    }

    /// Handles the loss of file system events by requesting a full scan.
    pub(in crate::library::packages) fn on_overflow(&self) {
        self.state().changes.handle_overflow();
        self.change_signal.notify_one();
    }

    pub(super) fn schedule_scan(&self, folder: &str, change: Change) {
        self.state().changes.handle_change(Instant::now(), folder, change);
        self.change_signal.notify_one();
    }

    /// Returns whether a full scan is needed, and when the next changed folder is due.
    pub(in crate::library::packages) fn poll_changes(&self) -> (bool, Option<Instant>) {
        let changes = &mut self.state().changes;
        (changes.poll_overflow(), changes.poll_timeout())
    }
}

/// Whether a manifest has a file at `path`, or below it.
fn has_path(manifest: &Manifest, path: &str) -> bool {
    let first_from = |from: &str| {
        let files = manifest.files();
        files.get(files.partition_point(|file| file.path.as_str() < from)).map(|file| file.path.as_str())
    };
    let below = format!("{path}/");
    first_from(path) == Some(path) || first_from(&below).is_some_and(|file| file.starts_with(&below))
}

/// Whether any file was modified within `QUIET_UNMARKED`, and later than the version file.
fn is_being_written(contents: &Contents) -> bool {
    let version_file = contents.files.iter().find(|file| file.path.as_str() == VERSION_FILE);
    let (marked, now) = (version_file.map_or(0, |file| file.metadata.modified_ns), now_ns());
    let lately = now - QUIET_UNMARKED.as_nanos() as i128..=now;
    contents.files.iter().any(|file| file.metadata.modified_ns > marked && lately.contains(&file.metadata.modified_ns))
}

/// A warning if the package has file names that Windows file systems cannot store.
fn windows_names_warning(folder: &str, manifest: &Manifest) -> Option<String> {
    let mut foreign = manifest.files().iter().filter(|file| file.path.is_foreign_to_windows());
    let first = &foreign.next()?.path;
    let more = match foreign.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Some(format!("{folder}: shared, but not for disks made for Windows, which cannot hold the name of {first}{more}"))
}
