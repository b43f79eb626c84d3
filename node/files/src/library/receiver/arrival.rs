//! The on-arrival hook: runs a program of the user's, at least once, when something that was pushed or sent is in place.
//!
//! A pending run is saved in the library before the commit, and removed when the program has succeeded. Until then the
//! program runs again at each start of the node and each repeat of the transfer. A lock for each folder serializes its
//! commits and runs, so no update changes files under the program.
//!
//! A run may outlive a node that is killed. So its standard input is an empty *run file* with a file lock, which the system
//! holds as long as any process has that input. A folder is locked only once that file lock is free.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_library::manifest::PackageId;
use banyan_system::{
    lock, logging,
    platform::files::{make_private_dir, open_locked},
};
use serde::{Deserialize, Serialize};
use tokio::{
    process::Command,
    sync::{OwnedMutexGuard, oneshot},
    time::{sleep, timeout},
};

use super::Receiver;
use crate::library::{
    error::LibraryError,
    jobs::{Job, Phase},
    packages::{ListFile, Root},
};

/// A program that has not ended after this time is killed.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);
/// The folder in a library with the run files, each named by a hash of its folder's path.
const RUNS_DIR: &str = ".banyan/running";
/// The interval between checks for the end of a run from before a restart.
const RUN_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The file in a library that lists its pending runs.
const PENDING_RUNS: ListFile = ListFile { path: ".banyan/owed", bytes_max: 64 * 1024 * 1024 };
/// Maximum number of pending runs of a library. Beyond it, nothing more arrives.
const PENDING_RUNS_MAX: usize = 4096;

/// A pending run of the program. It counts only while its package is in its folder.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PendingRun {
    folder: String,
    package: PackageId,
    name: String,
    sender: PeerId,
    /// The sender's label, which the node may not know again just after a restart.
    label: String,
}

/// The locks of the folders that have a commit or a run, by their absolute paths.
#[derive(Debug, Default)]
pub(crate) struct FolderLocks(Mutex<BTreeMap<PathBuf, Weak<tokio::sync::Mutex<()>>>>);

impl PendingRun {
    /// The pending run for the package of `job`, which `sender` has pushed into `folder`.
    pub(crate) fn new(job: &Job, folder: &str, sender: PeerId) -> Self {
        Self { folder: folder.to_owned(), package: job.package, name: job.name.clone(), sender, label: String::new() }
    }
}

impl FolderLocks {
    async fn take(&self, folder: PathBuf) -> OwnedMutexGuard<()> {
        let folder_lock = {
            let mut folder_locks = lock(&self.0);
            folder_locks.retain(|_, folder_lock| folder_lock.strong_count() > 0);
            let folder_lock = folder_locks.get(&folder).and_then(Weak::upgrade).unwrap_or_default();
            folder_locks.insert(folder, Arc::downgrade(&folder_lock));
            folder_lock
        };
        folder_lock.lock_owned().await
    }
}

impl Root {
    fn run_file(&self, folder: &str) -> PathBuf {
        self.path.join(RUNS_DIR).join(&blake3::hash(folder.as_bytes()).to_hex()[..32])
    }

    /// Blocks.
    fn pending_runs(&self) -> Result<Vec<PendingRun>, LibraryError> {
        PENDING_RUNS.load(&self.library, &self.path)
    }

    /// Removes the pending run for `package` in `folder`, if there is one. Blocks.
    pub(super) fn remove_pending_run(&self, folder: &str, package: PackageId) -> Result<(), LibraryError> {
        let _alone = lock(&self.lists_lock);
        let (removed, left): (Vec<PendingRun>, Vec<PendingRun>) = self
            .pending_runs()?
            .into_iter()
            .partition(|pending| pending.folder == folder && pending.package == package);
        if removed.is_empty() { Ok(()) } else { PENDING_RUNS.save(&self.library, &left) }
    }
}

impl Receiver {
    /// Waits until no commit and no program works on `folder`.
    async fn lock_folder(&self, root: &Root, folder: &str) -> OwnedMutexGuard<()> {
        let folder_lock = self.folder_locks.take(root.path.join(folder)).await;
        while self.on_arrival.is_some() {
            let file = root.run_file(folder);
            if !self.cx.spawn_blocking(move || is_running(&file)).await.unwrap_or(false) {
                break;
            }
            sleep(RUN_CHECK_INTERVAL).await;
        }
        folder_lock
    }

    /// Locks `folder`, unless the job is cancelled first.
    pub(super) async fn lock_folder_for(
        &self,
        job: &Job,
        (root, folder): (&Root, &str),
    ) -> Result<OwnedMutexGuard<()>, LibraryError> {
        tokio::select! {
            biased;
            folder_lock = self.lock_folder(root, folder) => Ok(folder_lock),
            error = job.interrupted() => Err(error),
        }
    }

    /// The folders of `root` for which the program has yet to succeed, each with its package. Blocks.
    pub(super) fn pending_runs_in(&self, root: &Root) -> Vec<(String, PackageId)> {
        let pending_runs = self.on_arrival.as_ref().and_then(|_| root.pending_runs().ok()).unwrap_or_default();
        pending_runs.into_iter().map(|pending| (pending.folder, pending.package)).collect()
    }

    /// Records `pending` durably, if the node has a program. The pending run for what is in the folder now stays, in case the
    /// commit fails. Blocks.
    pub(super) fn add_pending_run(&self, root: &Root, mut pending: PendingRun) -> Result<(), LibraryError> {
        if self.on_arrival.is_none() {
            return Ok(());
        }
        pending.label = self.packages.label(&pending.sender).unwrap_or_default();
        let _alone = lock(&root.lists_lock);
        let mut pending_runs = root.pending_runs()?;
        let in_place = root.package_in(&pending.folder).filter(|package| *package != pending.package);
        pending_runs.retain(|other| other.folder != pending.folder || Some(other.package) == in_place);
        if pending_runs.len() >= PENDING_RUNS_MAX {
            return Err(LibraryError::Busy(format!(
                "its --library-on-arrival program has failed for {PENDING_RUNS_MAX} folders"
            )));
        }
        pending_runs.push(pending);
        PENDING_RUNS.save(&root.library, &pending_runs)
    }

    /// Runs the program if a run is pending for the job's package in `folder`, and waits for it unless the job is
    /// cancelled. Fails if the program does, although the package stays in place.
    pub(super) async fn run_program_for(
        self: &Arc<Self>,
        job: &Job,
        (root, folder): (&Arc<Root>, &str),
        folder_lock: OwnedMutexGuard<()>,
    ) -> Result<(), LibraryError> {
        if self.on_arrival.is_none() {
            return Ok(());
        }
        job.set_running(Phase::Program);
        let (receiver, root, folder) = (Arc::clone(self), Arc::clone(root), folder.to_owned());
        let (tell, told) = oneshot::channel();
        let file = job.delivered.get().cloned();
        self.cx.spawn(async move {
            let result = receiver.run_program(root, folder, file).await;
            drop(folder_lock);
            // The job may have been cancelled.
            let _ = tell.send(result);
        });
        let reason = match job.cancelled.run_until_cancelled(told).await {
            Some(Ok(Ok(()))) => return Ok(()),
            Some(Ok(Err(reason))) => reason,
            Some(Err(_)) | None => "is still running".to_owned(),
        };
        let text = format!("the files have arrived, but its --library-on-arrival program {reason}");
        if let Some(outcome) = &mut job.findings().outcome {
            outcome.program_failure = Some(reason);
        }
        Err(LibraryError::ProgramFailed(job.with_remarks(text)))
    }

    /// Runs the program for the runs that were pending when `root` was opened.
    pub(super) async fn resume_pending_runs(self: Arc<Self>, root: Arc<Root>) {
        if self.on_arrival.is_none() || root.is_read_only() {
            return;
        }
        let reading = Arc::clone(&root);
        for PendingRun { folder, package, .. } in
            self.cx.blocking(move || reading.pending_runs()).await.unwrap_or_default()
        {
            let Some(_folder_lock) = self.cx.stop.run_until_cancelled(self.lock_folder(&root, &folder)).await else {
                return;
            };
            let (receiver, at, top) = (Arc::clone(&self), Arc::clone(&root), folder.clone());
            let prepare = move || {
                if at.package_in(&top) != Some(package) {
                    // Its commit has not happened. A download that resumes records the pending run again.
                    return at.remove_pending_run(&top, package).map(|()| None);
                }
                receiver.make_up_delivery((&at, &top), &|| !receiver.cx.stop.is_cancelled()).map(Some)
            };
            match self.cx.blocking(prepare).await {
                // A failure is logged.
                Ok(Some(file)) => drop(self.run_program(Arc::clone(&root), folder, file).await),
                Ok(None) => {}
                Err(error) => logging::warn!(folder, %error, "cannot run the --library-on-arrival program"),
            }
        }
    }

    /// Runs the program if a run is pending for what is in `folder`, which has `file` in the inbox. The error says how it failed.
    async fn run_program(&self, root: Arc<Root>, folder: String, file: Option<PathBuf>) -> Result<(), String> {
        let Some(program) = &self.on_arrival else { return Ok(()) };
        let at = Arc::clone(&root);
        let find = move || {
            let package = at.package_in(&folder);
            Ok(at
                .pending_runs()?
                .into_iter()
                .find(|pending| pending.folder == folder && Some(pending.package) == package))
        };
        let Some(pending) = self.cx.blocking(find).await.map_err(|error| format!("was not started: {error}"))? else {
            return Ok(());
        };
        let mut argument = root.path.join(&pending.folder);
        let mut file = file.unwrap_or_default();
        if argument.is_file() {
            file.clone_from(&argument);
            argument.pop();
        }
        let variables = [
            ("BANYAN_NAME", pending.name.clone()),
            ("BANYAN_FILE", file.display().to_string()),
            ("BANYAN_SENDER", pending.sender.to_string()),
            ("BANYAN_SENDER_LABEL", pending.label.clone()),
        ];
        let run_file = root.run_file(&pending.folder);
        let new_file = run_file.clone();
        // A full disk must not keep the program from running, since the program may be what frees space.
        let input = match self.cx.spawn_blocking(move || begin_run(&new_file)).await {
            Ok(Ok(file)) => file.into(),
            _ => Stdio::null(),
        };
        let ran = match self.cx.stop.run_until_cancelled(run(program, &argument, variables, input)).await {
            Some(ran) => {
                // The services that the program has started keep the lock, and must not hold up the next commit.
                let _ = self.cx.spawn_blocking(move || fs::remove_file(run_file)).await;
                ran
            }
            None => Err("was stopped with the node".to_owned()),
        };
        if let Err(reason) = ran {
            logging::warn!(name = pending.name, program = %program.display(), reason, "the --library-on-arrival program has failed");
            return Err(reason);
        }
        if let Err(error) = self.cx.blocking(move || root.remove_pending_run(&pending.folder, pending.package)).await {
            logging::warn!(%error, "the --library-on-arrival program will run again");
        }
        Ok(())
    }
}

/// Makes the run file `file` anew, and locks it. Blocks.
fn begin_run(file: &Path) -> io::Result<File> {
    make_private_dir(file.parent().expect("it is in a folder"))?;
    // There may be none.
    let _ = fs::remove_file(file);
    File::create_new(file)?;
    open_locked(file)
}

/// Whether a run has the lock of `file`, and its time is not up. Blocks.
fn is_running(file: &Path) -> bool {
    let Ok(begun) = file.metadata().and_then(|found| found.modified()) else { return false };
    // The clock may have been set back.
    let age = begun.elapsed().unwrap_or_else(|ahead| ahead.duration());
    age < RUN_TIMEOUT && open_locked(file).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// Runs `program` with `folder` as its argument. Its errors go to the node's standard error. The error says how it failed.
async fn run(program: &Path, folder: &Path, variables: [(&str, String); 4], input: Stdio) -> Result<(), String> {
    let mut command = Command::new(program);
    command.arg(folder).envs(variables).stdin(input).stdout(Stdio::null()).kill_on_drop(true);
    match timeout(RUN_TIMEOUT, command.status()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(format!("has ended with {status}")),
        Ok(Err(error)) => Err(format!("cannot be started: {error}")),
        Err(_) => Err(format!("was killed after {} s", RUN_TIMEOUT.as_secs())),
    }
}
