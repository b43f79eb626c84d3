//! The user's requests: finds the named packages, and begins jobs.

use std::{
    fmt, io,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use banyan_gossip::unstable::sort;
use banyan_library::{
    catalog::{Holding, merged::ListedVersion},
    manifest::PackageId,
    unstable::Subject,
};
use banyan_proto::views::library::{JobView, LibraryView, PackageView, TitleView, VersionView};
use banyan_system::{logging, platform::files::canonical};
use tokio::{sync::oneshot, time::timeout};

use super::{
    Job, Kind, LibraryError, Root, Selector, Shared, State, checking::verify, folders::Folder, jobs::Pushed, lock,
    root::Local, selector::compare_versions,
};

/// Maximum wait for the scan of a newly made package; shorter than the clients' request timeout.
const MAKE_TIMEOUT: Duration = Duration::from_secs(20);

/// Deletes the recording in a folder. Returns `false` if this node has not recorded it. Blocks.
pub type RemoveRecording = Box<dyn Fn(&Path) -> io::Result<bool> + Send + Sync>;

/// The node's recorder, if it has one. Its packages look as if made by hand, and only it knows that they are not.
#[derive(Default)]
pub(super) struct Recorder(pub(super) OnceLock<RemoveRecording>);

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Recorder").finish_non_exhaustive()
    }
}

/// A version of a package that this node or a peer has.
#[derive(Debug, Clone)]
pub(super) struct Found {
    pub(super) name: String,
    pub(super) version: ListedVersion,
}

impl Shared {
    pub(super) fn view(&self, state: &State) -> LibraryView {
        let titles = state.titles().into_iter().map(|(_, title)| {
            let mut versions = title.versions;
            sort::by(&mut versions, |a, b| compare_versions(&b.version, &a.version));
            TitleView {
                name: title.name,
                peers: title.peers,
                versions: versions.iter().map(|version| version_view(state, version)).collect(),
            }
        });
        let titles = titles.collect();
        LibraryView { roots: state.folders.iter().map(Folder::view).collect(), titles }
    }

    pub(super) fn package(&self, state: &State, selector: &Selector) -> Result<PackageView, LibraryError> {
        let Found { name, version } = find(state, selector, |_| true)?;
        let here = state.find_local(version.package);
        let made_here = here.as_ref().is_some_and(|(_, _, local)| !local.fetched);
        let path = here.map(|(root, folder, _)| root.path.join(folder).display().to_string());
        Ok(PackageView { name, version: version_view(state, &version), path, made_here })
    }

    pub(super) fn get(
        self: &Arc<Self>,
        kind: Kind,
        selector: &Selector,
        install: bool,
    ) -> Result<JobView, LibraryError> {
        let found = find(&lock(&self.state), selector, |_| true)?;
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
        let job = lock(&self.state).jobs.begin(kind, package, subject, &self.port, pushed)?;
        self.run_fetch(&job, install);
        Ok(job)
    }

    /// Starts the task of a `job` that fetches.
    pub(super) fn run_fetch(self: &Arc<Self>, job: &Arc<Job>, install: bool) {
        let (shared, running) = (Arc::clone(self), Arc::clone(job));
        self.spawn(async move {
            let result = shared.fetch_or_repair(&running, install).await;
            if let Err(error) = &result {
                logging::debug!(job = running.id, %error, "a job has failed");
            }
            running.end(result);
            shared.news.send_replace(());
        });
    }

    /// Starts a job that verifies, uninstalls or removes a local package.
    pub(super) fn operate(self: &Arc<Self>, kind: Kind, selector: &Selector) -> Result<JobView, LibraryError> {
        let is_here = |version: &ListedVersion| matches!(version.here, Some(Holding::Complete | Holding::Installed));
        let found = find(&lock(&self.state), selector, is_here).map_err(|error| match error {
            LibraryError::NotFound(text) => LibraryError::NotFound(text + " on this node"),
            error => error,
        })?;
        if kind == Kind::Uninstall && found.version.here != Some(Holding::Installed) {
            return Err(LibraryError::NotInstalled(found.name));
        }
        let (root, folder, local) = self.find_local(found.version.package)?;
        let subject = Subject::of_title(&local.title.name, &local.title.version);
        let job = lock(&self.state).jobs.begin(kind, found.version.package, subject, &self.port, None)?;
        job.set_bytes(0, found.version.bytes);
        let (shared, running) = (Arc::clone(self), Arc::clone(&job));
        self.spawn(async move {
            let job = Arc::clone(&running);
            let result = if kind == Kind::Verify {
                shared.restore_receipt(job.package).await;
                shared.blocking(move || verify(&root, &folder, &local, &job)).await
            } else {
                let owner = Arc::clone(&shared);
                root.operate(&shared, move |root| remove(root, &folder, &job, &owner.recorder)).await
            };
            shared.refresh();
            running.end(result);
        });
        Ok(job.view())
    }

    /// Finds a local package, intact or damaged. Returns its root, its folder and its state.
    pub(super) fn find_local(&self, package: PackageId) -> Result<(Arc<Root>, String, Local), LibraryError> {
        lock(&self.state).find_local(package).ok_or_else(|| LibraryError::NotFound(format!("{package} is not here")))
    }

    /// Turns `path`, a folder directly within a shared folder, into a package.
    pub(super) async fn make_package(self: &Arc<Self>, path: &Path) -> Result<(), LibraryError> {
        let unknown = || LibraryError::NotFound(format!("{} is not in a shared folder", path.display()));
        let (above, folder) = path.parent().zip(path.file_name()).ok_or_else(unknown)?;
        self.check_folders(true).await;
        let above = canonical(above).unwrap_or_else(|_| above.to_owned());
        let root = lock(&self.state).roots().find(|root| root.path == above).cloned().ok_or_else(unknown)?;
        let folder = folder.to_str().ok_or_else(unknown)?.to_owned();
        let (making, name) = (Arc::clone(&root), folder.clone());
        let is_new = self.blocking(move || making.make_package(&name)).await?;
        let (shared, (done, read)) = (Arc::clone(self), oneshot::channel());
        self.spawn(async move {
            let stop = shared.stop.clone();
            let scan = move |root: &Root| root.read_new_package(&folder, is_new, &|| !stop.is_cancelled());
            let scanned = root.operate(&shared, scan).await;
            shared.refresh();
            let _ = done.send(scanned);
        });
        match timeout(MAKE_TIMEOUT, read).await {
            Ok(Ok(scanned)) => scanned,
            // What a folder may not hold shows before its files are hashed. That goes on in the background.
            Ok(Err(_)) | Err(_) => Ok(()),
        }
    }
}

impl State {
    /// The root, the folder and the state of a local package. Of several folders that hold it, the original.
    fn find_local(&self, package: PackageId) -> Option<(Arc<Root>, String, Local)> {
        let found = self.roots().filter_map(|root| {
            let (folder, local) = root.folder_of(package)?;
            Some((Arc::clone(root), folder, local))
        });
        found.min_by_key(|(_, folder, local)| local.rank(folder))
    }
}

fn version_view(state: &State, version: &ListedVersion) -> VersionView {
    VersionView {
        version: version.version.clone(),
        package: version.package.to_string(),
        bytes: version.bytes,
        files: version.files,
        peers: version.peers.iter().map(ToString::to_string).collect(),
        partial: version.partial.iter().map(ToString::to_string).collect(),
        here: version.here.map(|here| {
            match here {
                _ if state.damaged.contains(&version.package) => "damaged",
                Holding::Partial => "fetching",
                Holding::Complete => "complete",
                Holding::Installed => "installed",
            }
            .to_owned()
        }),
    }
}

/// Finds the package that `selector` names, among the versions that `suits` accepts. A bare name means something that
/// was sent only if no author shares a package of that name.
pub(super) fn find(
    state: &State,
    selector: &Selector,
    suits: impl Fn(&ListedVersion) -> bool,
) -> Result<Found, LibraryError> {
    let mut by_id: Vec<Found> = Vec::new();
    let mut by_title: Vec<Found> = Vec::new();
    let mut is_shared = false;
    for (sender, title) in state.titles() {
        let is_bare_name = selector.as_str() == title.name;
        is_shared |= is_bare_name && sender.is_none();
        let is_meant = !(is_bare_name && is_shared && sender.is_some());
        let mut versions = Vec::new();
        for version in title.versions.into_iter().filter(&suits) {
            let is_title = is_meant && selector.matches_title(&title.name, &version.version);
            let is_id = selector.matches_id(&version.package.to_string());
            let found = Found { name: title.name.clone(), version };
            if is_title {
                versions.push(found);
            } else if is_id {
                by_id.push(found);
            }
        }
        let newest = versions.iter().map(|found| found.version.version.clone()).max_by(|a, b| compare_versions(a, b));
        let is_newest =
            |it: &Found| newest.as_ref().is_some_and(|to| compare_versions(&it.version.version, to).is_eq());
        // The version of a sending says nothing of its age.
        by_title.extend(versions.into_iter().filter(|found| sender.is_some() || is_newest(found)));
    }
    if by_title.is_empty() {
        // Peers may list the same package under different titles; prefer the local title.
        sort::by_key(&mut by_id, |found| (found.version.package, found.version.here.is_none()));
        by_id.dedup_by_key(|found| found.version.package);
        return one_of(selector, by_id);
    }
    if by_title.iter().any(|found| found.version.here.is_some()) {
        by_title.retain(|found| found.version.here.is_some());
    }
    one_of(selector, by_title)
}

fn one_of(selector: &Selector, mut found: Vec<Found>) -> Result<Found, LibraryError> {
    if found.len() > 1 {
        let choices = found.iter().map(|found| short_id(found.version.package)).collect();
        return Err(LibraryError::Ambiguous { selector: selector.to_string(), choices });
    }
    found.pop().ok_or_else(|| LibraryError::NotFound(format!("there is no package {selector}")))
}

/// The first 16 digits of a package's id, enough to select it.
pub(super) fn short_id(package: PackageId) -> String {
    package.to_string()[..16].to_owned()
}

/// Uninstalls or removes a package. The job's note lists the user's files that were deleted with the package. Blocks.
fn remove(root: &Root, folder: &str, job: &Job, recorder: &Recorder) -> Result<(), LibraryError> {
    if job.kind == Kind::Remove
        && let Some(remove_recording) = recorder.0.get()
        && remove_recording(&root.path.join(folder)).map_err(|error| LibraryError::Io(format!("{folder}: {error}")))?
    {
        root.refresh_record(folder);
        return Ok(());
    }
    if let Some(mirror) = root.mirror(folder) {
        let left = root.library.remove_mirror(&mirror, &root.mirrors_within(folder))?;
        root.forget_mirror(folder);
        if let Some(note) = left.after(&format!("removed what was sent as {}, and kept your", job.name)) {
            job.note([note]);
        }
        return Ok(());
    }
    let users = root.library.users_files(folder, job.kind == Kind::Remove).unwrap_or_default();
    let done = if job.kind == Kind::Remove { root.library.remove(folder) } else { root.library.uninstall(folder) };
    root.refresh_record(folder);
    done?;
    if let Some(users) = users.after("with your") {
        job.note([format!("{} {} {} {users}", job.kind.past_tense(), job.name, job.version)]);
    }
    Ok(())
}
