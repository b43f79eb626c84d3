//! A folder that is shared: what is in it, and who may change it.

mod downloads;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use tokio_util::sync::CancellationToken;

pub(super) use self::downloads::Purpose;
use self::downloads::{Sources, load_sources};
use super::{LibraryError, Shared, lock};
use crate::{
    library::{
        manifest::{Manifest, PackageId},
        scan::{self, Index, ScanError},
        sentinel::{SENTINEL, SENTINEL_BYTES_MAX, Title},
        store::{Kind, Store, path_of, read_all, write_new},
        transaction::{self, INSTALLED_DIR, LibraryId, OWN_DIR, Recovered, TransactionError},
    },
    net::fs_store::FsStore,
    platform::files::canonical,
};

/// The version of a package that is made here by a click.
const FIRST_VERSION: &str = "1";
/// Where the hashes of unchanged files are kept.
const INDEX: &str = ".banyan/index";
/// Problems of a root that are told.
const PROBLEMS_MAX: usize = 32;
/// Folders without a sentinel that are told.
const UNSHARED_MAX: usize = 64;

/// What can be wrong with a root beside what a scan finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The node's catalog has no room for all packages.
    TooMany,
    /// Changes are not seen when they happen.
    Unwatched,
    /// Its path leads to another folder by now.
    Replaced,
}

/// A library on this machine's disk.
pub(super) type DiskLibrary = transaction::Library<FsStore>;

/// A package that is complete.
#[derive(Debug, Clone)]
pub(super) struct Local {
    pub(super) title: Title,
    pub(super) manifest: Arc<Manifest>,
    pub(super) installed: bool,
    /// Whether this library has fetched it. What was made by hand is not its to remove.
    pub(super) fetched: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Root {
    pub(super) path: PathBuf,
    pub(super) library: Arc<DiskLibrary>,
    /// By folder.
    packages: Mutex<BTreeMap<String, Local>>,
    problems: Mutex<Vec<String>>,
    /// Folders in it that are no packages: nobody has written their sentinels.
    unshared: Mutex<Vec<String>>,
    /// What else is wrong, as long as it is.
    faults: Mutex<BTreeMap<Fault, String>>,
    index: Mutex<Index>,
    /// Who had the package in a folder when it was fetched.
    sources: Mutex<BTreeMap<String, Sources>>,
    pub(super) scanning: AtomicBool,
    /// The package that was last said to be too large for the disk.
    pub(super) too_large: Mutex<Option<PackageId>>,
    /// Operations that run or wait: scans make way for them.
    operations: AtomicUsize,
    turn: tokio::sync::Mutex<()>,
    pub(super) given_up: CancellationToken,
}

/// A scan made way for an operation.
#[derive(Debug)]
pub(super) struct Interrupted;

impl Root {
    /// Opens a folder, and mends what was interrupted. Blocks.
    pub(super) fn open(path: &Path) -> Result<(Arc<Self>, Recovered), LibraryError> {
        let bad = |reason: String| LibraryError::BadRoot(format!("{}: {reason}", path.display()));
        let path = canonical(path).map_err(|error| bad(error.to_string()))?;
        let store = FsStore::open(&path).map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => bad("another process has it open".to_owned()),
            _ => bad(error.to_string()),
        })?;
        let id = LibraryId(std::array::from_fn(|_| fastrand::u8(..)));
        let (library, recovered) = DiskLibrary::open(store, SENTINEL, id).map_err(|error| bad(error.to_string()))?;
        let index = Index::load(library.store(), INDEX).unwrap_or_default();
        let sources = load_sources(library.store());
        let problems = recovered.failed.iter().map(|(name, error)| format!("{name}: {error}")).collect();
        let root = Self {
            path,
            library,
            packages: Mutex::default(),
            problems: Mutex::new(problems),
            unshared: Mutex::default(),
            faults: Mutex::default(),
            index: Mutex::new(index),
            sources: Mutex::new(sources),
            scanning: AtomicBool::new(false),
            too_large: Mutex::default(),
            operations: AtomicUsize::new(0),
            turn: tokio::sync::Mutex::default(),
            given_up: CancellationToken::new(),
        };
        Ok((Arc::new(root), recovered))
    }

    pub(super) fn packages(&self) -> MutexGuard<'_, BTreeMap<String, Local>> {
        lock(&self.packages)
    }

    pub(super) fn problems(&self) -> Vec<String> {
        lock(&self.faults).values().chain(&*lock(&self.problems)).cloned().collect()
    }

    /// Folders in it that are no packages, but could be.
    pub(super) fn unshared(&self) -> Vec<String> {
        lock(&self.unshared).clone()
    }

    /// Makes a folder a package by writing its sentinel, unless there is one. Blocks.
    pub(super) fn make_package(&self, folder: &str) -> Result<(), LibraryError> {
        if !lock(&self.unshared).iter().any(|known| known == folder) {
            return Err(LibraryError::NotFound(format!(
                "{folder} is no folder in {} that is not shared",
                self.path.display()
            )));
        }
        let title = Title::new(folder, FIRST_VERSION).map_err(|error| LibraryError::BadPackage(error.to_string()))?;
        let text = format!("name={}\nversion={}\n", title.name, title.version);
        write_new(self.library.store(), &path_of(folder, SENTINEL), text.as_bytes())?;
        lock(&self.unshared).retain(|known| known != folder);
        Ok(())
    }

    /// Something is wrong, or no longer.
    pub(super) fn set_fault(&self, fault: Fault, text: Option<String>) {
        let mut faults = lock(&self.faults);
        match text {
            Some(text) => faults.insert(fault, text),
            None => faults.remove(&fault),
        };
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.library.read_only().is_some()
    }

    /// The folder of a package that is complete here.
    pub(super) fn folder_of(&self, package: PackageId) -> Option<(String, Local)> {
        let packages = self.packages();
        let (folder, local) = packages.iter().find(|(_, local)| local.manifest.id() == package)?;
        Some((folder.clone(), local.clone()))
    }

    /// Runs an operation on packages on a thread that may block; nothing else changes the root meanwhile.
    pub(super) async fn operate<T: Send + 'static>(
        self: &Arc<Self>,
        shared: &Shared,
        operation: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        self.operations.fetch_add(1, Ordering::Relaxed);
        let turn = self.turn.lock().await;
        let root = Arc::clone(self);
        let done = shared.spawn_blocking(move || operation(&root)).await;
        self.operations.fetch_sub(1, Ordering::Relaxed);
        drop(turn);
        done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }

    /// Reads every package; makes way for operations. Blocks, for as long as the disk needs.
    pub(super) fn scan(&self, stop: &dyn Fn() -> bool) -> Result<(), Interrupted> {
        let Ok(_turn) = self.turn.try_lock() else { return Err(Interrupted) };
        self.scanning.store(true, Ordering::Relaxed);
        let result = self.scan_all(stop);
        self.scanning.store(false, Ordering::Relaxed);
        result
    }

    fn scan_all(&self, stop: &dyn Fn() -> bool) -> Result<(), Interrupted> {
        let (mut problems, mut remarks, mut unshared) = (Vec::new(), Vec::new(), Vec::new());
        let replaced = || "another disk or folder is at this path now: stop sharing it, and share it again".to_owned();
        self.set_fault(Fault::Replaced, self.library.store().is_replaced().then(replaced));
        let entries = match self.library.store().list("") {
            Ok(entries) => entries,
            Err(error) => {
                *lock(&self.problems) = vec![error.to_string()];
                return Ok(());
            }
        };
        let mut index = std::mem::take(&mut *lock(&self.index));
        let before = index.clone();
        // Also what cannot be read just now keeps its hashes.
        index.retain_packages(|folder| entries.binary_search_by(|entry| (*entry.name).cmp(folder)).is_ok());
        let mut found = BTreeMap::new();
        let mut interrupted = false;
        let go_on = || self.operations.load(Ordering::Relaxed) == 0 && !stop();
        for entry in entries.into_iter().filter(|entry| !entry.name.starts_with('.')) {
            if !go_on() {
                interrupted = true;
                break;
            }
            match self.read(&entry.name, &mut index, &go_on) {
                Ok(Some(local)) => {
                    remarks.extend(foreign_names(&entry.name, &local.manifest));
                    remarks.extend(self.own_local(&entry.name, &local));
                    found.insert(entry.name, local);
                }
                Ok(None) => {
                    index.retain(&entry.name, |_| false);
                    match self.nearly_a_package(&entry.name) {
                        Some(remark) => remarks.push(remark),
                        None if self.is_folder(&entry.name) => unshared.push(entry.name),
                        None => {}
                    }
                }
                Err(_) if !go_on() => interrupted = true,
                Err(error) => problems.push(format!("{}: {error}", entry.name)),
            }
        }
        if index != before
            && !self.is_read_only()
            && let Err(error) = index.save(self.library.store(), INDEX)
        {
            problems.push(error.to_string());
        }
        *lock(&self.index) = index;
        if interrupted {
            return Err(Interrupted);
        }
        problems.extend(remarks);
        if problems.len() > PROBLEMS_MAX {
            let more = problems.len() - PROBLEMS_MAX + 1;
            problems.truncate(PROBLEMS_MAX - 1);
            problems.push(format!("and {more} more"));
        }
        unshared.truncate(UNSHARED_MAX);
        *lock(&self.unshared) = unshared;
        *self.packages() = found;
        *lock(&self.problems) = problems;
        Ok(())
    }

    /// Reads one package; nothing if the folder is none.
    fn read(&self, folder: &str, index: &mut Index, go_on: &dyn Fn() -> bool) -> Result<Option<Local>, ReadError> {
        let store = self.library.store();
        if store.metadata(folder)?.is_none_or(|metadata| metadata.kind != Kind::Dir) {
            return Ok(None);
        }
        let Some(dir) = self.library.place(folder)? else { return Ok(None) };
        let Some(title) = self.title(&dir, folder)? else { return Ok(None) };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i128);
        let manifest = scan::scan(store, &dir, index, now, |_| go_on())?;
        let (installed, fetched) = (self.is_installed(folder)?, self.library.owned(folder)?.is_some());
        Ok(Some(Local { title, manifest: Arc::new(manifest), installed, fetched }))
    }

    /// What is to be said of a folder that is called like the one for what is installed, and is not that.
    fn own_local(&self, folder: &str, local: &Local) -> Option<String> {
        let is_own = !local.fetched && !local.installed && self.path.join(folder).join(INSTALLED_DIR).is_dir();
        is_own.then(|| {
            format!("{folder}: shared without its folder {INSTALLED_DIR}, a name that is kept for what is installed; rename it")
        })
    }

    /// Whether it is a folder itself, and not a link to one.
    fn is_folder(&self, name: &str) -> bool {
        self.path.join(name).symlink_metadata().is_ok_and(|metadata| metadata.is_dir())
    }

    /// Why a folder is no package, if it seems to be meant as one.
    fn nearly_a_package(&self, folder: &str) -> Option<String> {
        let path = self.path.join(folder);
        // Editors on Windows add what they do not show.
        if path.join("version.ini.txt").is_file() {
            return Some(format!("{folder}: version.ini is called version.ini.txt; rename it"));
        }
        let target = path.symlink_metadata().is_ok_and(|metadata| metadata.is_symlink()).then(|| path.canonicalize());
        let target =
            target?.ok().filter(|target| !target.starts_with(&self.path) && target.join(SENTINEL).is_file())?;
        let above = target.parent().unwrap_or(&target).display();
        Some(format!("{folder}: a link out of this folder, which is not followed; share {above} as well"))
    }

    fn title(&self, dir: &str, folder: &str) -> Result<Option<Title>, ReadError> {
        let store = self.library.store();
        let Some(sentinel) = scan::find_sentinel(store, dir, SENTINEL)? else { return Ok(None) };
        let text = read_all(store, &path_of(dir, &sentinel), SENTINEL_BYTES_MAX as u64)?;
        Ok(text.map(|text| Title::read(&text, folder)).transpose()?)
    }

    /// Whether this library has installed it: only that can be updated and removed.
    fn is_installed(&self, folder: &str) -> Result<bool, ReadError> {
        Ok(self.library.installed(folder)?.is_some())
    }

    /// A package was put in place that is what its manifest says. Blocks.
    pub(super) fn arrived(&self, folder: &str, manifest: Arc<Manifest>) -> Result<(), LibraryError> {
        let mut index = lock(&self.index);
        index.retain(folder, |_| false);
        index.learn(self.library.store(), folder, &manifest)?;
        index.save(self.library.store(), INDEX)?;
        drop(index);
        let read = || -> Result<_, ReadError> { Ok((self.title(folder, folder)?, self.is_installed(folder)?)) };
        let (title, installed) = read().map_err(|error| LibraryError::BadPackage(error.to_string()))?;
        if let Some(title) = title {
            self.packages().insert(folder.to_owned(), Local { title, manifest, installed, fetched: true });
        }
        Ok(())
    }

    /// Something was installed or removed. Blocks.
    pub(super) fn changed(&self, folder: &str) {
        let there = self.library.place(folder).ok().flatten().is_some();
        let installed = self.is_installed(folder).unwrap_or(false);
        let mut packages = self.packages();
        if !there {
            packages.remove(folder);
        } else if let Some(local) = packages.get_mut(folder) {
            local.installed = installed;
        }
    }

    /// Reads a package again, whatever the index says. Blocks.
    pub(super) fn verify(&self, folder: &str, mut read: impl FnMut(u64) -> bool) -> Result<PackageId, LibraryError> {
        let dir = self.library.place(folder)?.ok_or_else(|| LibraryError::NotFound(folder.to_owned()))?;
        let mut index = lock(&self.index).without_hashes();
        match scan::scan(self.library.store(), &dir, &mut index, 0, &mut read) {
            Ok(manifest) => Ok(manifest.id()),
            Err(ScanError::Store(error)) => Err(error.into()),
            Err(error) => Err(LibraryError::BadPackage(error.to_string())),
        }
    }

    /// Whether something that changed may matter: what operations prepare does not.
    pub(super) fn concerns(&self, path: &Path) -> bool {
        path.strip_prefix(&self.path).map_or(true, |path| !path.starts_with(OWN_DIR))
    }
}

/// A folder cannot be read as a package.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Scan(#[from] ScanError),
    #[error(transparent)]
    Store(#[from] crate::library::store::StoreError),
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    #[error(transparent)]
    Title(#[from] crate::library::sentinel::TitleError),
}

/// What is to be said of a package whose names not every disk can hold.
fn foreign_names(folder: &str, manifest: &Manifest) -> Option<String> {
    let mut foreign = manifest.files().iter().filter(|file| file.path.is_foreign_to_windows());
    let first = &foreign.next()?.path;
    let more = match foreign.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Some(format!("{folder}: shared, but not for disks made for Windows, which cannot hold the name of {first}{more}"))
}
