//! The shared folders. While one exists, it is open as a *root*. A folder may appear late, disappear, or be replaced by
//! another disk. Folders that were added at run time are remembered in the node's data directory.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use banyan_library::{
    manifest::PackageId,
    transaction::{LibraryId, Recovery},
};
use banyan_proto::views::library::RootView;
use banyan_system::{lock, logging, platform::files::canonical, state_file::StateFile};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{
    Holdings, Packages,
    root::{Presence, Root, new_id},
};
use crate::library::error::LibraryError;

/// The interval between checks of whether each folder exists.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The file in the data directory that lists the folders.
const LISTS_FILE: &str = "libraries";
/// Maximum number of remembered folders in each of the two lists.
const REMEMBERED_MAX: usize = 256;
/// Bound of the file; enough for two full lists of 4 KiB paths.
const LISTS_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Maximum wait for the scan of a newly made package; shorter than the clients' request timeout.
const MAKE_TIMEOUT: Duration = Duration::from_secs(20);

/// A root that has just been opened, for whoever resumes the work that was interrupted in it.
#[derive(Debug)]
pub(crate) struct OpenedRoot {
    pub(crate) root: Arc<Root>,
    /// The unfinished downloads, by folder.
    pub(crate) downloads: Vec<(String, PackageId)>,
    /// To be dropped once their jobs have begun.
    pub(crate) resumed: oneshot::Sender<()>,
}

/// A folder that is to be shared.
#[derive(Debug, Clone)]
pub(crate) struct Folder {
    /// The path as given, made absolute. Symbolic links are not resolved, since their targets may change.
    path: PathBuf,
    /// The open root, or the reason why the folder is not open.
    root: Result<Arc<Root>, String>,
    /// The library id to use if the folder's library has to be recreated.
    id: LibraryId,
}

impl Folder {
    fn is_at(&self, path: &Path, resolved: Option<&Path>) -> bool {
        self.path == path || self.root.as_ref().is_ok_and(|root| Some(&*root.path) == resolved)
    }

    pub(crate) fn view(&self) -> RootView {
        match &self.root {
            Ok(root) => RootView {
                path: root.path.display().to_string(),
                packages: root.packages().len(),
                scanning: root.scanning.load(Ordering::Relaxed),
                read_only: root.library.read_only().map(str::to_owned),
                problems: root.problems(),
                unshared: if root.is_read_only() { Vec::new() } else { root.unshared() },
            },
            Err(reason) => RootView {
                path: self.path.display().to_string(),
                packages: 0,
                scanning: false,
                read_only: Some("it is not open".to_owned()),
                problems: vec![format!("{reason}; it is shared as soon as it can be opened")],
                unshared: Vec::new(),
            },
        }
    }
}

/// How a shared folder is doing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FolderState {
    /// The library stores things in it.
    Writable,
    /// The library only reads it.
    ReadOnly,
    /// It is not open, for this reason.
    Closed(String),
}

impl Packages {
    /// The folders that are to be shared, in the order in which they were named.
    pub(super) fn folders(&self) -> Vec<Folder> {
        lock(&self.holdings).folders.clone()
    }

    /// Those of them that are open.
    pub(crate) fn roots(&self) -> Vec<Arc<Root>> {
        lock(&self.holdings).roots().cloned().collect()
    }

    /// Whether any folder is to be shared, open or not.
    pub(crate) fn has_folders(&self) -> bool {
        !self.folders().is_empty()
    }

    /// Each shared folder with its state. Touches no disk.
    pub(crate) fn folder_states(&self) -> Vec<(PathBuf, FolderState)> {
        let state = |folder: &Folder| match &folder.root {
            Ok(root) if root.is_read_only() => (root.path.clone(), FolderState::ReadOnly),
            Ok(root) => (root.path.clone(), FolderState::Writable),
            Err(reason) => (folder.path.clone(), FolderState::Closed(reason.clone())),
        };
        self.folders().iter().map(state).collect()
    }

    /// The error for a fetch while no folder is open.
    pub(super) fn no_root(&self) -> LibraryError {
        let reason = self.folders().into_iter().find_map(|folder| folder.root.err());
        LibraryError::BadRoot(
            reason.map_or("no folder is shared".to_owned(), |it| format!("no shared folder is there; {it}")),
        )
    }
}

impl Holdings {
    /// The folders that are open, in the order in which they were named.
    pub(crate) fn roots(&self) -> impl Iterator<Item = &Arc<Root>> {
        self.folders.iter().filter_map(|folder| folder.root.as_ref().ok())
    }
}

/// The lists of folders that are saved in the data directory.
#[derive(Debug, Default)]
pub struct SavedFolders {
    /// `None`: the node has no data directory.
    file: Option<StateFile>,
    lists: Lists,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Lists {
    /// Folders that were added while the node ran: they are shared at each start.
    added: Vec<PathBuf>,
    /// The configured folders that have existed before. If such a folder is missing, the cause is not a typo.
    seen: Vec<PathBuf>,
}

impl SavedFolders {
    /// Loads the lists from `data_dir`. If they are lost, only the configured folders are shared.
    pub fn load(data_dir: Option<&Path>) -> Self {
        let Some(data_dir) = data_dir else { return Self::default() };
        let file = StateFile::new(data_dir.join(LISTS_FILE), LISTS_BYTES_MAX);
        let lists = file.read(|bytes| serde_json::from_slice(bytes)).unwrap_or_default().unwrap_or_default();
        Self { file: Some(file), lists }
    }

    /// Whether the configured folder `path` is missing but has existed before. The node then starts without it.
    pub fn expects(&self, path: &Path) -> bool {
        self.lists.seen.contains(&absolute(path)) && matches!(path.try_exists(), Ok(false))
    }
}

impl Packages {
    /// Shares the configured folders, then the remembered ones. Fails if a configured folder cannot be opened, unless
    /// it is missing and has existed before. The error includes the folder's path.
    pub(crate) async fn share_at_start(self: &Arc<Self>, named: &[PathBuf]) -> Result<(), (PathBuf, LibraryError)> {
        let mut saved_folders = self.saved_folders.lock().await;
        let mut lists = saved_folders.lists.clone();
        lists.seen.clear();
        for given in named {
            let path = absolute(given);
            let was_seen = saved_folders.lists.seen.contains(&path);
            let is_late = saved_folders.expects(&path);
            let is_open = self.add(&path, is_late).await.map_err(|error| (given.clone(), error))?;
            if (is_open || was_seen) && lists.seen.len() < REMEMBERED_MAX {
                lists.seen.push(path);
            }
        }
        for path in &lists.added {
            self.add(path, true).await.map_err(|error| (path.clone(), error))?;
        }
        if let Err(error) = self.save_lists(&mut saved_folders, lists).await {
            logging::warn!(%error, "cannot save the list of shared folders");
        }
        Ok(())
    }

    /// Shares an existing folder, now and after restarts. A folder that is already shared is no error.
    pub(crate) async fn share(self: &Arc<Self>, path: &Path) -> Result<(), LibraryError> {
        let (mut saved_folders, path) = (self.saved_folders.lock().await, absolute(path));
        let mut lists = saved_folders.lists.clone();
        if !lists.added.contains(&path) {
            lists.added.push(path.clone());
        }
        if lists.added.len() > REMEMBERED_MAX {
            return Err(LibraryError::BadRoot(format!(
                "{REMEMBERED_MAX} folders were added already: remove one first"
            )));
        }
        self.add(&path, false).await?;
        if let Err(error) = self.save_lists(&mut saved_folders, lists).await {
            logging::warn!(%error, path = %path.display(), "the folder is shared only until the node stops");
        }
        Ok(())
    }

    /// Stops sharing a folder, and removes it from the saved list.
    pub(crate) async fn unshare(&self, path: &Path) -> Result<(), LibraryError> {
        let (mut saved_folders, path) = (self.saved_folders.lock().await, absolute(path));
        let resolved = canonical(&path).ok();
        let folder = {
            let mut holdings = lock(&self.holdings);
            let index = holdings.folders.iter().position(|folder| folder.is_at(&path, resolved.as_deref()));
            let index = index.ok_or_else(|| LibraryError::NotFound(format!("{} is not shared", path.display())))?;
            let is_in_it =
                |other: &Arc<Root>| holdings.folders[index].root.as_ref().is_ok_and(|root| Arc::ptr_eq(root, other));
            if let Some(partial) = holdings.partials.values().find(|partial| is_in_it(&partial.root)) {
                return Err(LibraryError::Busy(format!("{} is being fetched there", partial.title.name)));
            }
            holdings.folders.remove(index)
        };
        folder.root.iter().for_each(|root| root.closed_token.cancel());
        self.refresh();
        let mut lists = saved_folders.lists.clone();
        lists.added.retain(|added| *added != path && !folder.is_at(added, canonical(added).ok().as_deref()));
        self.save_lists(&mut saved_folders, lists).await
    }

    async fn save_lists(&self, saved_folders: &mut SavedFolders, lists: Lists) -> Result<(), LibraryError> {
        if let Some(file) = saved_folders.file.clone().filter(|_| lists != saved_folders.lists) {
            let bytes = serde_json::to_vec_pretty(&lists).map_err(io::Error::from);
            let write = move || {
                let written = bytes.and_then(|bytes| file.write(&bytes));
                written.map_err(|error| LibraryError::Io(format!("{}: {error}", file.path().display())))
            };
            self.cx.blocking(write).await?;
        }
        saved_folders.lists = lists;
        Ok(())
    }

    /// Adds `path` to the shared folders if it is new. Returns whether it is open. A failure to open it is an error
    /// unless `may_wait` is set.
    async fn add(self: &Arc<Self>, path: &Path, may_wait: bool) -> Result<bool, LibraryError> {
        let resolved = canonical(path).ok();
        let is_it = |folder: &&Folder| folder.is_at(path, resolved.as_deref());
        let known = self.folders().iter().find(is_it).map(|folder| (folder.root.is_ok(), folder.id));
        if let Some((true, _)) = known {
            return Ok(true);
        }
        match self.open(path, known.map_or_else(new_id, |(_, id)| id), may_wait).await {
            Err(error) if !may_wait => return Err(error),
            Err(error) => logging::info!(%error, "a library folder is shared as soon as it can be opened"),
            Ok(()) => {}
        }
        self.cx.activate();
        // Peers must learn that this node has a library now, also if the folder adds nothing to the catalog.
        self.digest_changed.notify_one();
        Ok(self.folders().iter().any(|folder| folder.path == path && folder.root.is_ok()))
    }

    /// Opens a folder and resumes its interrupted downloads. If opening fails,
    /// the folder is listed only if `may_wait` is set.
    async fn open(self: &Arc<Self>, path: &Path, id: LibraryId, may_wait: bool) -> Result<(), LibraryError> {
        let at = path.to_owned();
        let opened = self.cx.blocking(move || Root::open_as(&at, id)).await;
        if opened.is_ok() || may_wait {
            let root = opened.as_ref().map(|(root, _)| Arc::clone(root)).map_err(ToString::to_string);
            let folder = Folder { path: path.to_owned(), id: root.as_ref().map_or(id, |root| root.library.id()), root };
            let mut holdings = lock(&self.holdings);
            match holdings.folders.iter_mut().find(|known| known.path == path) {
                _ if self.cx.stop.is_cancelled() => return Err(LibraryError::Unavailable),
                Some(known) => *known = folder,
                None => holdings.folders.push(folder),
            }
        }
        let (root, recovered) = opened?;
        self.cx.spawn(Arc::clone(self).watch(Arc::clone(&root)));
        let downloads = recovered.done.into_iter().filter_map(|(folder, outcome)| match outcome {
            Recovery::Download(package) => Some((folder, package)),
            _ => None,
        });
        // A push that came before the downloads are resumed would begin a second job. Both fail only while the node stops.
        let (resumed, has_resumed) = oneshot::channel();
        let _ = self.opened.send(OpenedRoot { root, downloads: downloads.collect(), resumed }).await;
        let _ = has_resumed.await;
        Ok(())
    }

    /// Periodically checks which shared folders exist.
    pub(crate) async fn follow_folders(self: Arc<Self>) {
        loop {
            sleep(CHECK_EVERY).await;
            self.check_folders(false).await;
        }
    }

    /// Closes the roots that were removed or replaced, and opens the folders that have appeared. If a root's metadata
    /// was deleted, the user may be deleting the whole folder. So the root is recreated only when its files have
    /// stopped changing, or at once if `is_needed` is set.
    pub(crate) async fn check_folders(self: &Arc<Self>, is_needed: bool) {
        let _alone = self.saved_folders.lock().await;
        for Folder { path, root, id } in self.folders() {
            if let Ok(root) = root {
                let (at, checked) = (path.clone(), Arc::clone(&root));
                match self.cx.blocking(move || Ok(checked.presence(&at))).await {
                    Ok(Presence::Gone) => self.close(&path, &root),
                    Ok(Presence::Emptied) if is_needed || root.is_quiet() => self.close(&path, &root),
                    _ => continue,
                }
                root.wait_until_released().await;
            }
            if self.open(&path, id, true).await.is_ok() {
                logging::info!(path = %path.display(), "opened a library folder");
            }
        }
    }

    /// Turns `path`, a folder directly within a shared folder, into a package.
    pub(crate) async fn make_package(self: &Arc<Self>, path: &Path) -> Result<(), LibraryError> {
        let unknown = || LibraryError::NotFound(format!("{} is not in a shared folder", path.display()));
        let (above, folder) = path.parent().zip(path.file_name()).ok_or_else(unknown)?;
        self.check_folders(true).await;
        let above = canonical(above).unwrap_or_else(|_| above.to_owned());
        let root = self.roots().into_iter().find(|root| root.path == above).ok_or_else(unknown)?;
        let folder = folder.to_str().ok_or_else(unknown)?.to_owned();
        let (making, name) = (Arc::clone(&root), folder.clone());
        let is_new = self.cx.blocking(move || making.make_package(&name)).await?;
        let (packages, (done, read)) = (Arc::clone(self), oneshot::channel());
        self.cx.spawn(async move {
            let scanned = root.read_new_package(&packages.cx, folder, is_new).await;
            packages.refresh();
            let _ = done.send(scanned);
        });
        match timeout(MAKE_TIMEOUT, read).await {
            Ok(Ok(scanned)) => scanned,
            // What a folder may not hold shows before its files are hashed. That goes on in the background.
            Ok(Err(_)) | Err(_) => Ok(()),
        }
    }

    fn close(&self, path: &Path, root: &Root) {
        logging::info!(path = %path.display(), "a library folder was removed, replaced or emptied");
        if let Some(folder) = lock(&self.holdings).folders.iter_mut().find(|folder| folder.path == path) {
            folder.root = Err(format!("{}: it is gone", path.display()));
        }
        root.closed_token.cancel();
        self.refresh();
    }
}

/// A path that does not depend on the working directory.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
