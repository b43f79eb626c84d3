//! Watches a shared folder, and rescans the packages that change.
//!
//! inotify would report every write of a download, and a recursive watch cannot exclude the library's own folder. So there
//! each *top folder*, one directly below the root, has a watch of its own. Other systems watch the tree as a whole.

use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_library::transaction::{Cancel, OWN_DIR};
use banyan_system::logging;
use notify::{
    ErrorKind, EventKind, EventKindMask, RecommendedWatcher, RecursiveMode, Watcher, WatcherKind, event::ModifyKind,
};
use tokio::{
    sync::Notify,
    time::{sleep, sleep_until},
};

use super::{
    Packages,
    root::{Fault, Root},
};

/// All folders are scanned this often, even if no change was seen.
const RESCAN_INTERVAL: Duration = Duration::from_secs(300);
/// Delay before retrying a scan that yielded to an operation.
const SCAN_RETRY: Duration = Duration::from_millis(500);
/// Minimum interval between checks of the pending changes, since copying many files adds changes constantly.
const CHANGES_EVERY: Duration = Duration::from_millis(50);

impl Packages {
    /// Scans `root`, then rescans its folders as they change, until the node stops or the root is closed.
    pub(crate) async fn watch(self: Arc<Self>, root: Arc<Root>) {
        // Setting up the watcher visits every subfolder, which takes a while.
        let top_changed = Arc::new(Notify::new());
        let (watched, signal) = (Arc::clone(&root), Arc::clone(&top_changed));
        match self.cx.spawn_blocking(move || watch_folder(&watched, signal)).await {
            Ok(Ok(watcher)) => self.cx.spawn(Arc::clone(&self).keep_watching(Arc::clone(&root), watcher, top_changed)),
            Ok(Err(error)) => report_unwatched(&root, &error),
            Err(_) => return,
        }
        let has_scanned = Arc::new(Notify::new());
        self.cx.spawn(Arc::clone(&self).check_archives(Arc::clone(&root), Arc::clone(&has_scanned)));
        let mut rescan_at = Instant::now();
        while !self.cx.stop.is_cancelled() && !root.closed_token.is_cancelled() {
            let (overflowed, due) = root.poll_changes();
            if overflowed {
                rescan_at = rescan_at.min(Instant::now() + SCAN_RETRY);
            }
            let next = due.map_or(rescan_at, |due| due.min(rescan_at));
            if next > Instant::now() {
                tokio::select! {
                    () = self.cx.stop.cancelled() => {}
                    () = root.closed_token.cancelled() => {}
                    () = sleep_until(next.into()) => {}
                    () = root.change_signal.notified() => sleep(CHANGES_EVERY).await,
                }
                continue;
            }
            let (is_whole, scanned, packages) = (next == rescan_at, Arc::clone(&root), Arc::clone(&self));
            let scan = move || {
                let stop = || packages.cx.stop.is_cancelled() || scanned.closed_token.is_cancelled();
                if is_whole { scanned.scan(&stop) } else { scanned.scan_changed(&stop) }
            };
            match self.cx.spawn_blocking(scan).await {
                Ok(Ok(())) if is_whole => rescan_at = Instant::now() + RESCAN_INTERVAL,
                Ok(Ok(())) => {}
                _ if self.cx.stop.is_cancelled() => return,
                _ => sleep(SCAN_RETRY).await,
            }
            self.refresh();
            has_scanned.notify_one();
        }
    }

    /// Keeps `watcher` alive, and adds each new top folder to it. The watcher's own thread cannot do that.
    async fn keep_watching(
        self: Arc<Self>,
        root: Arc<Root>,
        mut watcher: RecommendedWatcher,
        top_changed: Arc<Notify>,
    ) {
        let add_folders = async {
            loop {
                top_changed.notified().await;
                let watched = Arc::clone(&root);
                let add = move || {
                    match watch_top_folders(&watched, &mut watcher) {
                        // They may have changed before their watches began.
                        Ok(added) => added.iter().for_each(|folder| watched.on_change(folder, false)),
                        Err(error) => report_unwatched(&watched, &error),
                    }
                    watcher
                };
                let Ok(returned) = self.cx.spawn_blocking(add).await else { return };
                watcher = returned;
            }
        };
        self.cx.stop.run_until_cancelled(root.closed_token.run_until_cancelled(add_folders)).await;
    }

    /// After each scan, test-installs the user-created packages whose archives have changed.
    async fn check_archives(self: Arc<Self>, root: Arc<Root>, scanned: Arc<Notify>) {
        let cancel = Cancel::default();
        let check = async {
            loop {
                scanned.notified().await;
                let (root, cancel) = (Arc::clone(&root), cancel.clone());
                // A panic shows in the log, and the next scan tries again.
                let _ = self.cx.spawn_blocking(move || root.check_archives(&cancel)).await;
            }
        };
        self.cx.stop.run_until_cancelled(root.closed_token.run_until_cancelled(check)).await;
        cancel.cancel();
    }
}

fn report_unwatched(root: &Root, error: &notify::Error) {
    logging::warn!(root = %root.path.display(), %error, "changes are seen only every 5 minutes");
    root.set_fault(Fault::Unwatched, Some(format!("changes are seen only every 5 minutes: {error}")));
}

/// Starts to watch `root`. Signals `top_changed` when there may be a top folder that needs a watch.
fn watch_folder(root: &Arc<Root>, top_changed: Arc<Notify>) -> notify::Result<RecommendedWatcher> {
    let watched = Arc::downgrade(root);
    let is_inotify = RecommendedWatcher::kind() == WatcherKind::Inotify;
    // The targets of symbolic links are not part of the library, and may be large.
    let config = notify::Config::default().with_follow_symlinks(false).with_event_kinds(EventKindMask::CORE);
    let handler = move |event: notify::Result<notify::Event>| {
        let Some(root) = watched.upgrade() else { return };
        let may_add_folder = match event {
            Ok(event) if !event.need_rescan() && !event.paths.is_empty() => {
                let is_in_place = matches!(event.kind, EventKind::Modify(kind) if !matches!(kind, ModifyKind::Name(_)));
                event.paths.iter().for_each(|path| root.on_change(path, is_in_place));
                !is_in_place && event.paths.iter().any(|path| path.parent() == Some(root.path.as_path()))
            }
            _ => {
                root.on_overflow();
                true
            }
        };
        if is_inotify && may_add_folder {
            top_changed.notify_one();
        }
    };
    let mut watcher = RecommendedWatcher::new(handler, config)?;
    if is_inotify {
        watcher.watch(&root.path, RecursiveMode::NonRecursive)?;
        watch_top_folders(root, &mut watcher)?;
    } else {
        watcher.watch(&root.path, RecursiveMode::Recursive)?;
    }
    Ok(watcher)
}

/// Watches the top folders that have no watch yet, and returns them. Fails if the system allows no more watches.
fn watch_top_folders(root: &Root, watcher: &mut RecommendedWatcher) -> notify::Result<Vec<PathBuf>> {
    let watched: BTreeSet<PathBuf> = watcher.watched_paths()?.into_iter().map(|watch| watch.path).collect();
    let mut added = Vec::new();
    for entry in fs::read_dir(&root.path).into_iter().flatten().flatten() {
        let (path, is_folder) = (entry.path(), entry.file_type().is_ok_and(|kind| kind.is_dir()));
        if !is_folder || entry.file_name() == OWN_DIR || watched.contains(&path) {
            continue;
        }
        match watcher.watch(&path, RecursiveMode::Recursive) {
            Ok(()) => added.push(path),
            Err(error) if matches!(error.kind, ErrorKind::MaxFilesWatch) => return Err(error),
            // The folder is gone, or cannot be read.
            Err(_) => {}
        }
    }
    Ok(added)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::path::Path;

    use banyan_system::platform::files::{identity, testing::symlink};

    use super::*;

    #[test]
    fn downloads_and_folders_that_links_lead_to_are_not_watched() {
        let (library, large) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
        fs::create_dir_all(library.path().join("game/data")).expect("makes");
        fs::create_dir(large.path().join("more")).expect("makes");
        symlink(large.path(), library.path().join("game/link")).expect("links");
        let (root, _) = Root::open(library.path()).expect("opens");
        fs::create_dir(library.path().join(".banyan/get")).expect("makes");
        let _watcher = watch_folder(&root, Arc::default()).expect("watches");
        let watched = fs::read_dir("/proc/self/fdinfo").expect("lists").filter_map(|entry| {
            let info = fs::read_to_string(entry.ok()?.path()).ok()?;
            info.contains("inotify").then_some(info)
        });
        let watched: String = watched.collect();
        let is_watched = |path: &Path| {
            let inode = identity(&path.metadata().expect("looks")).inode;
            watched.contains(&format!(" ino:{inode:x} "))
        };
        assert!(is_watched(&library.path().join("game/data")));
        assert!(is_watched(library.path()) && !is_watched(&library.path().join(".banyan/get")));
        assert!(!is_watched(large.path()) && !is_watched(&large.path().join("more")));
    }

    #[tokio::test]
    async fn a_new_top_folder_gets_a_watch_once() {
        let library = tempfile::tempdir().expect("a folder");
        let (root, _) = Root::open(library.path()).expect("opens");
        let top_changed = Arc::new(Notify::new());
        let mut watcher = watch_folder(&root, Arc::clone(&top_changed)).expect("watches");
        let game = root.path.join("game");
        fs::create_dir(&game).expect("makes");
        tokio::time::timeout(Duration::from_secs(60), top_changed.notified()).await.expect("it is noticed");
        assert_eq!(watch_top_folders(&root, &mut watcher).expect("watches"), [game]);
        assert!(watch_top_folders(&root, &mut watcher).expect("watches").is_empty());
    }
}
