//! Watches a shared folder, and rescans the packages that change.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_library::transaction::{Cancel, OWN_DIR};
use banyan_system::logging;
use notify::{EventKind, RecursiveMode, Watcher, event::ModifyKind};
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
        let watched = Arc::clone(&root);
        let Ok(watcher) = self.cx.spawn_blocking(move || watch_folder(&watched)).await else { return };
        if let Err(error) = &watcher {
            logging::warn!(root = %root.path.display(), %error, "changes are seen only every 5 minutes");
            root.set_fault(Fault::Unwatched, Some(format!("changes are seen only every 5 minutes: {error}")));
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

fn watch_folder(root: &Arc<Root>) -> notify::Result<notify::RecommendedWatcher> {
    let watched = Arc::downgrade(root);
    // The targets of symbolic links are not part of the library, and may be large.
    let config = notify::Config::default().with_follow_symlinks(false);
    let handler = move |event: notify::Result<notify::Event>| {
        let Some(root) = watched.upgrade() else { return };
        match event {
            Ok(event) if event.kind.is_access() => {}
            Ok(event) if !event.need_rescan() && !event.paths.is_empty() => {
                let is_in_place = matches!(event.kind, EventKind::Modify(kind) if !matches!(kind, ModifyKind::Name(_)));
                event.paths.iter().for_each(|path| root.on_change(path, is_in_place));
            }
            _ => root.on_overflow(),
        }
    };
    let mut watcher = notify::RecommendedWatcher::new(handler, config)?;
    watcher.watch(&root.path, RecursiveMode::Recursive)?;
    // Linux would report every file that a download opens or writes. Systems that watch a tree as a whole refuse this.
    let _ = watcher.unwatch(&root.path.join(OWN_DIR));
    Ok(watcher)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{fs, path::Path};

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
        let _watcher = watch_folder(&root).expect("watches");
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
}
