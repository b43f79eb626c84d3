//! A *root* is one shared folder. This module holds its packages, and serializes the operations on them. A subfolder is
//! a package if it contains the *version file*, the file `version.ini`.
//!
//! A fetched package has a *receipt*, the manifest that was saved with its download. An *audit* compares the files with it.

mod archives;
mod changes;
mod copies;
mod downloads;
mod local;
mod received_folders;
mod removed;
mod rewritten;
mod scanning;
mod state;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    mem::DropGuard,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use banyan_library::{
    manifest::{Manifest, PackageId},
    scan::{self, Index, ScanError},
    store::{Store, path_of, write_new},
    transaction::{self, Depth, LibraryId, OWNER, Recovered},
    version_file::{Title, VERSION_FILE},
};
use banyan_system::{lock, logging, platform::files::canonical};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::{
    archives::CHECKS,
    changes::{Change, ScanReason},
    downloads::SOURCES,
    scanning::Hashes,
    state::State,
};
pub(crate) use self::{
    archives::unpacker,
    downloads::{DownloadParams, folder_for, is_named_after},
    local::{Content, Local, differences, list_paths},
};
use crate::{
    fs_store::FsStore,
    library::{context::Context, error::LibraryError, meters::Stage},
};

/// The version given to a folder that the user turns into a package.
const FIRST_VERSION: &str = "1";
/// The file that caches the hashes of unchanged files.
const INDEX_FILE: &str = ".banyan/index";
/// The number of checks of whether a closed root is still in use, and the interval between them.
const RELEASE_CHECKS: u32 = 100;
const RELEASE_CHECK_EVERY: Duration = Duration::from_millis(20);

/// A fault that affects a whole root.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// The node's catalog has no room for all packages.
    TooMany,
    /// The folder cannot be watched, so changes are found only by periodic scans.
    Unwatched,
    /// The root's entries cannot be listed.
    Unreadable,
    /// The index of hashes cannot be written.
    Index,
}

/// A library on this machine's disk.
pub(crate) type DiskLibrary = transaction::Library<FsStore>;

/// An open shared folder, with the packages in it.
#[derive(Debug)]
pub(crate) struct Root {
    pub(crate) path: PathBuf,
    pub(crate) library: Arc<DiskLibrary>,
    state: Mutex<State>,
    /// Held while one of the root's [list files](super::list_file) is read, changed and saved.
    pub(crate) lists_lock: Mutex<()>,
    /// Held by the running operation or scan, which thereby owns the hashes.
    turn: Arc<tokio::sync::Mutex<Hashes>>,
    /// The number of running or waiting operations. Scans stop while it is not zero, so that operations go first.
    operations: AtomicUsize,
    /// Whether a scan runs, or the first has yet to begin. Packages may then be missing.
    pub(super) scanning: AtomicBool,
    /// Wakes the task that reads changed folders.
    pub(super) change_signal: Notify,
    pub(crate) closed_token: CancellationToken,
}

/// Whether a root's folder still exists on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    There,
    /// The library's metadata in the folder was deleted.
    Emptied,
    /// The path no longer exists, or leads to another folder or disk.
    Gone,
}

/// The error of a scan that stopped so that an operation could run.
#[derive(Debug)]
pub(crate) struct Interrupted;

impl Root {
    /// Opens a folder and recovers interrupted operations. A folder that is not yet a library becomes one with `id`. Blocks.
    pub(super) fn open_as(path: &Path, id: LibraryId) -> Result<(Arc<Self>, Recovered), LibraryError> {
        let bad = |reason: String| LibraryError::BadRoot(format!("{}: {reason}", path.display()));
        let path = canonical(path).map_err(|error| bad(error.to_string()))?;
        let store = FsStore::open(&path).map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => bad("another process has it open".to_owned()),
            _ => bad(error.to_string()),
        })?;
        let (library, recovered) = DiskLibrary::open(store, id).map_err(|error| bad(error.to_string()))?;
        let index = Index::load(library.store(), INDEX_FILE).unwrap_or_default();
        let sources = SOURCES.load(&library, &path).unwrap_or_default();
        for (folder, error) in &recovered.failed {
            logging::warn!(root = %path.display(), folder, %error, "cannot finish what was interrupted");
        }
        let checks = CHECKS.load(&library, &path).unwrap_or_default();
        let root = Self {
            path,
            library,
            state: Mutex::new(State { checks, sources, ..State::default() }),
            lists_lock: Mutex::default(),
            turn: Arc::new(Hashes::new(index).into()),
            operations: AtomicUsize::new(0),
            scanning: AtomicBool::new(true),
            change_signal: Notify::new(),
            closed_token: CancellationToken::new(),
        };
        root.load_received();
        Ok((Arc::new(root), recovered))
    }

    #[cfg(test)]
    pub(crate) fn open(path: &Path) -> Result<(Arc<Self>, Recovered), LibraryError> {
        Self::open_as(path, new_id())
    }

    /// Checks whether `path`, by which the root was opened, still leads to the root. Blocks.
    pub(super) fn presence(&self, path: &Path) -> Presence {
        let store = self.library.store();
        if canonical(path).ok().is_none_or(|now| now != self.path) || store.is_replaced() {
            return Presence::Gone;
        }
        let is_emptied = !self.is_read_only() && matches!(store.metadata(OWNER), Ok(None));
        if is_emptied { Presence::Emptied } else { Presence::There }
    }

    /// Whether no folder has changes that wait for a scan.
    pub(super) fn is_quiet(&self) -> bool {
        self.state().changes.poll_timeout().is_none()
    }

    /// Waits briefly until other tasks have dropped this closed root; dropping the last reference unlocks the folder.
    pub(super) async fn wait_until_released(self: Arc<Self>) {
        for _ in 0..RELEASE_CHECKS {
            if Arc::strong_count(&self) == 1 {
                break;
            }
            tokio::time::sleep(RELEASE_CHECK_EVERY).await;
        }
    }

    /// The state, which must not be held across IO or another call of the root.
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// The packages as they are now, by folder.
    pub(crate) fn packages(&self) -> Arc<BTreeMap<String, Local>> {
        Arc::clone(&self.state().packages)
    }

    /// The messages for the user.
    pub(crate) fn problems(&self) -> Vec<String> {
        self.state().problems()
    }

    /// The root's subfolders that are not packages, but could be made into packages.
    pub(super) fn unshared(&self) -> Vec<String> {
        self.state().unshared()
    }

    /// Notes that `package` seems too large for the disk. Returns whether it was also the last to seem so.
    pub(crate) fn is_too_large_again(&self, package: PackageId) -> bool {
        self.state().too_large.replace(package) == Some(package)
    }

    /// Makes a folder a package by writing its version file. A fetched folder becomes the user's own package if the user
    /// has changed the name or version in its version file. Returns whether a version file was written. Blocks.
    pub(crate) fn make_package(&self, folder: &str) -> Result<bool, LibraryError> {
        let refused = || {
            LibraryError::NotFound(format!("{folder} is not a folder in {} that is not shared", self.path.display()))
        };
        if folder.starts_with('.') || !self.is_folder(folder) {
            return Err(refused());
        }
        if self.received(folder).is_some() {
            return Err(LibraryError::NotFound(format!("{folder} was sent; to share it as your own, first rename it")));
        }
        if self.library.fetched(folder)?.is_some() {
            let fetched = self.library.receipt(folder)?.and_then(|receipt| receipt.title);
            let now = self.title(folder, fetched.as_ref().map_or(folder, |title| &title.name)).ok().flatten();
            let is_whole = self.packages().get(folder).is_some_and(|local| local.intact_manifest().is_some());
            if now.is_none() || now == fetched || is_whole {
                let text = format!(
                    "{folder} was fetched; to share it as your own, first change name= or version= in its {VERSION_FILE}"
                );
                return Err(LibraryError::NotFound(text));
            }
            self.library.disown(folder)?;
            return Ok(false);
        }
        if self.library.place(folder)?.is_some() {
            return Err(refused());
        }
        let title = Title::new(folder, FIRST_VERSION).map_err(|error| LibraryError::BadPackage(error.to_string()))?;
        let text = format!("name={}\nversion={}\n", title.name, title.version);
        write_new(self.library.store(), &path_of(folder, VERSION_FILE), text.as_bytes())?;
        Ok(true)
    }

    /// Scans the `folder` that was just made a package, and fails if it cannot be one. A version file that `is_new` is then
    /// removed, so that the user can mend the folder and repeat the command.
    pub(super) async fn read_new_package(
        self: &Arc<Self>,
        cx: &Context,
        folder: String,
        is_new: bool,
    ) -> Result<(), LibraryError> {
        let stop = cx.stop.clone();
        let read = move |root: &Self, hashes: &mut Hashes| {
            root.read_folder(hashes, &folder, ScanReason::Requested, &|| !stop.is_cancelled())
                .map_err(|_| LibraryError::Unavailable)?;
            let problem = root.state().remarks.get(&folder).and_then(|remarks| remarks.problem.clone());
            let Some(problem) = problem else { return Ok(()) };
            if is_new {
                root.library.store().remove_file(&path_of(&folder, VERSION_FILE))?;
                root.schedule_scan(&folder, Change::Final);
            }
            Err(LibraryError::BadPackage(problem))
        };
        self.in_turn(cx, read).await
    }

    /// Sets `fault` with the message `text`, or clears it if `text` is `None`.
    pub(super) fn set_fault(&self, fault: Fault, text: Option<String>) {
        let faults = &mut self.state().faults;
        match text {
            Some(text) => faults.insert(fault, text),
            None => faults.remove(&fault),
        };
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.library.read_only().is_some()
    }

    /// The folder and the local state of `package`, if this root has it. Of several folders, the original.
    pub(super) fn folder_of(&self, package: PackageId) -> Option<(String, Local)> {
        let packages = self.packages();
        let (folder, local) =
            packages.iter().filter(|(_, it)| it.package() == package).min_by_key(|(folder, it)| it.rank(folder))?;
        Some((folder.clone(), local.clone()))
    }

    /// Runs `operation` on a blocking thread, and returns its result. Nothing else changes the root meanwhile.
    pub(crate) async fn operate<T: Send + 'static>(
        self: &Arc<Self>,
        cx: &Context,
        operation: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        self.in_turn(cx, |root, _| operation(root)).await
    }

    async fn in_turn<T: Send + 'static>(
        self: &Arc<Self>,
        cx: &Context,
        operation: impl FnOnce(&Self, &mut Hashes) -> T + Send + 'static,
    ) -> T {
        self.operations.fetch_add(1, Ordering::Relaxed);
        let root = DropGuard::new(Arc::clone(self), |root| _ = root.operations.fetch_sub(1, Ordering::Relaxed));
        let (mut hashes, meters) = (Arc::clone(&self.turn).lock_owned().await, Arc::clone(&cx.meters));
        let done = cx.spawn_blocking(move || meters.time(Stage::Write, || operation(&root, &mut hashes))).await;
        done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }

    /// Records that `package` was put in place in `folder`. Blocks.
    pub(crate) fn record_arrival(&self, folder: &str, package: PackageId) -> Result<(), LibraryError> {
        let receipt = self.library.receipt(folder)?.map(Arc::new);
        if receipt.as_ref().is_some_and(|receipt| receipt.title.is_none()) {
            self.title(folder, folder).map_err(|error| LibraryError::BadPackage(error.to_string()))?;
        }
        self.set_local(folder, self.read_copy(folder, package, receipt, Depth::Times, &mut |_| true)?);
        Ok(())
    }

    /// Updates the record of `folder` after an install, an uninstall or a removal. Blocks.
    pub(crate) fn refresh_record(&self, folder: &str) {
        if self.forget_if_gone(folder) {
            return;
        }
        let installed = self.library.installed(folder).is_ok_and(|installed| installed.is_some());
        if let Some(local) = Arc::make_mut(&mut self.state().packages).get_mut(folder) {
            local.installed = installed;
        }
    }

    /// Forgets `folder` if it no longer exists, or holds only what a removal has kept. Returns whether it is gone.
    pub(crate) fn forget_if_gone(&self, folder: &str) -> bool {
        let is_gone = (!self.is_folder(folder) || self.has_kept_files(folder)) && self.received(folder).is_none();
        if is_gone {
            self.state().forget_folder(folder);
        }
        is_gone
    }

    /// Compares a fetched folder with its receipt, and records the result. Blocks.
    pub(crate) fn audit(
        &self,
        folder: &str,
        package: PackageId,
        depth: Depth,
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Local, LibraryError> {
        let receipt = self.known_receipt(folder, package)?;
        let local = self.read_copy(folder, package, receipt, depth, progress)?;
        self.set_local(folder, local.clone());
        if local.intact_manifest().is_none() && !self.is_read_only() {
            // Schedule a rescan: a scan that began earlier may overwrite this result with a stale one.
            self.schedule_scan(folder, Change::Final);
        }
        Ok(local)
    }

    /// If `folder` holds the fetched package of `manifest`, writes its missing receipt and rescans it. Blocks.
    pub(crate) fn restore_receipt(&self, folder: &str, manifest: Arc<Manifest>, keep_going: &dyn Fn() -> bool) {
        let package = manifest.id();
        if self.library.owned(folder).is_ok_and(|owned| owned == Some(package)) {
            let receipt = self.add_receipt(folder, manifest);
            if let Ok(local) = self.read_copy(folder, package, Some(receipt), Depth::Times, &mut |_| keep_going()) {
                self.set_local(folder, local);
            }
        }
    }

    /// Computes the manifest of a user-created package by hashing all its files, ignoring cached hashes. Blocks.
    pub(crate) fn hash_again(&self, folder: &str, read: &mut dyn FnMut(u64) -> bool) -> Result<Manifest, LibraryError> {
        let dir = self.library.place(folder)?.ok_or_else(|| LibraryError::NotFound(folder.to_owned()))?;
        let mut index = self.turn.blocking_lock().index.without_hashes();
        scan::scan(self.library.store(), &dir, &mut index, 0, read).map_err(|error| match error {
            ScanError::Store(error) => error.into(),
            error => LibraryError::BadPackage(error.to_string()),
        })
    }
}

/// A random id for a new library.
pub(super) fn new_id() -> LibraryId {
    LibraryId(std::array::from_fn(|_| fastrand::u8(..)))
}

/// The current Unix time in nanoseconds, the unit of file modification times.
pub(crate) fn now_ns() -> i128 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i128)
}

/// The current Unix time in milliseconds, signed as the times of transfers are.
pub(crate) fn now_ms() -> i64 {
    banyan_system::now_ms().cast_signed()
}

/// The current Unix time in seconds.
pub(crate) fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
