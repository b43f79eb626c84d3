//! Begins the jobs that fetch, verify, uninstall or remove a package.

use std::{
    fmt, io,
    path::Path,
    sync::{Arc, OnceLock},
};

use banyan_library::{
    Subject,
    catalog::{Holding, merged::ListedVersion},
    manifest::PackageId,
};
use banyan_proto::views::library::JobView;
use banyan_system::logging;

use super::{Receiver, package::verify};
use crate::library::{
    error::LibraryError,
    jobs::{Job, Kind, Pushed},
    packages::{Found, Root, Selector},
};

/// Deletes the recording in a folder. Returns `false` if this node has not recorded it. Blocks.
pub type RemoveRecording = Box<dyn Fn(&Path) -> io::Result<bool> + Send + Sync>;

/// The node's recorder, if it has one. Its packages look as if made by hand, and only it knows that they are not.
#[derive(Default)]
pub(crate) struct Recorder(pub(crate) OnceLock<RemoveRecording>);

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Recorder").finish_non_exhaustive()
    }
}

impl Receiver {
    pub(crate) fn get(
        self: &Arc<Self>,
        kind: Kind,
        selector: &Selector,
        install: bool,
    ) -> Result<JobView, LibraryError> {
        let found = self.packages.find(selector, |_| true)?;
        self.get_found(kind, &found, install)
    }

    pub(super) fn get_found(
        self: &Arc<Self>,
        kind: Kind,
        found: &Found,
        install: bool,
    ) -> Result<JobView, LibraryError> {
        let subject = Subject::of_title(&found.name, &found.version.version);
        self.begin_fetch(kind, found.version.package, subject, install, None).map(|job| job.view())
    }

    /// Starts a job that fetches a package, or repairs its local copy.
    pub(super) fn begin_fetch(
        self: &Arc<Self>,
        kind: Kind,
        package: PackageId,
        subject: Subject,
        install: bool,
        pushed: Option<Pushed>,
    ) -> Result<Arc<Job>, LibraryError> {
        let job = self.jobs.begin(kind, package, subject, pushed)?;
        let (receiver, running) = (Arc::clone(self), Arc::clone(&job));
        self.cx.spawn(async move {
            let result = receiver.fetch_or_repair(&running, install).await;
            if let Err(error) = &result {
                logging::debug!(job = running.id, %error, "a job has failed");
            }
            running.end(result);
            receiver.exchange.announce();
        });
        Ok(job)
    }

    /// Starts a job that verifies, uninstalls or removes a local package. If it `purges`, it deletes the user's files too.
    pub(crate) fn operate(
        self: &Arc<Self>,
        kind: Kind,
        selector: &Selector,
        purges: bool,
    ) -> Result<JobView, LibraryError> {
        let is_here = |version: &ListedVersion| matches!(version.here, Some(Holding::Complete | Holding::Installed));
        let found = self.packages.find(selector, is_here).map_err(|error| match error {
            LibraryError::NotFound(text) => LibraryError::NotFound(text + " on this node"),
            error => error,
        })?;
        if kind == Kind::Uninstall && found.version.here != Some(Holding::Installed) {
            return Err(LibraryError::NotInstalled(found.name));
        }
        let (root, folder, local) = self.packages.find_local(found.version.package)?;
        let subject = Subject::of_title(&local.title.name, &local.title.version);
        let job = self.jobs.begin(kind, found.version.package, subject, None)?;
        job.set_bytes(0, found.version.bytes);
        let (receiver, running) = (Arc::clone(self), Arc::clone(&job));
        self.cx.spawn(async move {
            let job = Arc::clone(&running);
            let result = if kind == Kind::Verify {
                receiver.restore_receipt(job.package).await;
                receiver.cx.blocking(move || verify(&root, &folder, &local, &job)).await
            } else {
                let owner = Arc::clone(&receiver);
                root.operate(&receiver.cx, move |root| owner.remove(root, &folder, &job, purges)).await
            };
            receiver.packages.refresh();
            running.end(result);
        });
        Ok(job.view())
    }

    /// Uninstalls or removes a package. The job's note lists the user's files, which stay unless it `purges`. Blocks.
    pub(super) fn remove(&self, root: &Root, folder: &str, job: &Job, purges: bool) -> Result<(), LibraryError> {
        if job.kind == Kind::Remove
            && let Some(remove_recording) = self.recorder.0.get()
            && remove_recording(&root.path.join(folder))
                .map_err(|error| LibraryError::Io(format!("{folder}: {error}")))?
        {
            root.refresh_record(folder);
            return Ok(());
        }
        if let Some(received) = root.received(folder) {
            let left = root.library.remove_received(&received, &root.received_within(folder))?;
            root.forget_received(folder);
            if let Some(note) = left.after(&format!("removed what was sent as {}, and kept your", job.name)) {
                job.note([note]);
            }
            return Ok(());
        }
        let library = &root.library;
        root.add_missing_inventory(folder, &job.cancel)?;
        let users = library.users_files(folder, job.kind == Kind::Remove).unwrap_or_default();
        // A failure must not stop the removal, which may be meant to make room on a full disk.
        if job.kind == Kind::Remove
            && !purges
            && let Err(error) = root.save_removal(folder, &job.name)
        {
            logging::info!(folder, %error, "cannot record which package a folder is kept for");
        }
        let done = match (job.kind == Kind::Remove, purges) {
            (true, false) => library.remove(folder),
            (true, true) => library.purge(folder),
            (false, false) => library.uninstall(folder),
            (false, true) => library.purge_installed(folder),
        };
        root.refresh_record(folder);
        done?;
        let lead = format!("{} {} {}", job.kind.past_tense(), job.name, job.version);
        let lead = if purges { format!("{lead} with your") } else { format!("{lead}, and kept your") };
        if let Some(note) = users.after(&lead) {
            job.note([note]);
        }
        Ok(())
    }
}
