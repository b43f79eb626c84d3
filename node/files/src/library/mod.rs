//! The library's I/O layer: carries out the decisions of [`banyan_library`] with real links, disks and clocks.
//!
//! All tasks of a node's library share one `Shared`. One task fetches the peers' catalogs (`service`), and one checks
//! which shared folders exist (`folders`). There is also a task for each watched folder (`watching`), each peer that
//! this node fetches from (`source`), each peer that it serves (`serving`), and each job (`fetch`, `operations`, `push`).

mod answering;
mod arrival;
mod attributes;
mod batch;
mod buffers;
mod checking;
mod disk;
mod error;
mod fetch;
mod folders;
mod follows;
mod held;
mod inbox;
mod jobs;
#[cfg(feature = "liars")]
pub mod liars;
mod manifests;
mod operations;
mod passing;
mod placing;
pub mod port;
mod push;
mod pushed;
mod receiving;
mod record;
mod reuse;
mod room;
mod root;
mod selector;
mod send;
mod service;
mod serving;
mod shifted;
mod source;
mod targets;
mod titles;
mod transfer;
mod update;
mod watching;
mod withdrawn;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use banyan_gossip::PeerId;
use banyan_library::{
    catalog::{AllowList, Catalog, merged::MergedCatalog},
    manifest::PackageId,
    push::{Accept, Offers, Targets},
    unstable::Sender,
};
use banyan_proto::views::{
    library::{ExplainView, JobView, JobsView, LibraryView, PackageView},
    sending::JobReport,
};
use banyan_system::{BlockingHandle, lock, pace::SharedPace};
use futures::future::BoxFuture;
use tokio::{
    runtime::Handle,
    sync::{Notify, Semaphore, mpsc, watch},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub use error::LibraryError;
pub use operations::RemoveRecording;
pub use selector::{ID_DIGITS_MIN, Selector};
pub use send::{Errand, Links, Listing, Order, Unread};

use arrival::Turns;
use buffers::Buffers;
use folders::Folder;
pub use folders::{FolderState, Memory};
use held::{Held, Partial};
use inbox::Inbox;
pub use jobs::Kind;
use jobs::{Job, Jobs, Phase};
use port::{LibraryHandle, Port};
use root::Root;
use send::{Hashes, Ledger, Roster, Sending};
use serving::Serving;
use source::Sources;

/// Capacity of the queue of incoming streams that wait to be served.
const INCOMING_STREAMS_MAX: usize = 64;

/// Maximum number of sendings that are pushed at the same time. A receiver runs twice as many jobs.
const ROUNDS_MAX: usize = 32;

/// The state that all tasks of a library share.
#[derive(Debug)]
struct Shared {
    me: PeerId,
    port: Port,
    allow: AllowList,
    accept: Accept,
    /// The program to run when something that was pushed is in place.
    on_arrival: Option<PathBuf>,
    turns: Turns,
    recorder: operations::Recorder,
    inbox: Option<Inbox>,
    stop: CancellationToken,
    tasks: TaskTracker,
    runtime: Handle,
    state: Mutex<State>,
    memory: tokio::sync::Mutex<Memory>,
    data_dir: Option<PathBuf>,
    sent_hashes: Hashes,
    /// Limits the sendings that are pushed at the same time.
    rounds: Semaphore,
    roster: Mutex<Roster>,
    ledger: Mutex<Ledger>,
    started: Instant,
    sources: Sources,
    serving: Serving,
    buffers: Buffers,
    pace: SharedPace,
    /// In tests: tampers with the responses to peers.
    #[cfg(feature = "liars")]
    liar: liars::Liar,
    /// Notified when this node's catalog has changed.
    catalog_changed: Notify,
    /// Signals that peers have news which should not wait for the next periodic notification.
    news: watch::Sender<()>,
    /// Whether any folder has been shared, or anything sent, since the start. Once this is set, the catalogs of peers are fetched.
    used: AtomicBool,
}

#[derive(Debug)]
struct State {
    folders: Vec<Folder>,
    /// Downloads that are under way.
    partials: BTreeMap<PackageId, Arc<Partial>>,
    /// The catalog of all packages on this node.
    own: Catalog,
    /// The catalog that other nodes see.
    announced: Catalog,
    /// The packages in `own` whose files no longer match what was fetched.
    damaged: BTreeSet<PackageId>,
    /// The files of the saved sendings that have yet to go on.
    resumable: BTreeSet<PathBuf>,
    /// The sendings of this node.
    sendings: BTreeMap<PackageId, Arc<Sending>>,
    /// The packages that were sent to some nodes only. They are in no catalog, and are served to those who know their ids.
    unlisted: BTreeSet<PackageId>,
    /// The senders of the local packages that are sendings.
    senders: BTreeMap<PackageId, Sender>,
    /// Whether `announced` has been built from the local packages at least once.
    has_announced: bool,
    merged: MergedCatalog,
    /// The locations of the packages that can be served.
    held: BTreeMap<PackageId, Held>,
    /// Whether a change has yet to be reported to the node's user.
    has_unreported_change: bool,
    /// The packages that this node is pushing, each with the pieces offered to each target.
    pushes: BTreeMap<PackageId, Offers>,
    /// Peers that share folders.
    members: BTreeSet<PeerId>,
    /// The labels of the peers.
    labels: BTreeMap<String, String>,
    jobs: Jobs,
}

impl Shared {
    /// Starts a task on the node's runtime. The library waits for it when it stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn_on(Box::pin(task) as BoxFuture<'static, ()>, &self.runtime);
    }

    /// Starts the background tasks, unless they run already.
    fn activate(self: &Arc<Self>) {
        if !self.used.swap(true, Ordering::Relaxed) {
            self.spawn(Arc::clone(self).follow_catalogs());
            self.spawn(Arc::clone(self).restore_receipts());
            self.spawn(Arc::clone(self).follow_folders());
            let catching_up = self.stop.clone().run_until_cancelled_owned(Arc::clone(self).catch_up_after_absences());
            self.spawn(async move {
                catching_up.await;
            });
        }
    }

    fn spawn_blocking<T: Send + 'static>(&self, act: impl FnOnce() -> T + Send + 'static) -> BlockingHandle<T> {
        BlockingHandle::new(act, |work| self.tasks.spawn_blocking_on(work, &self.runtime))
    }

    /// Runs `act` on a blocking thread, and returns its result.
    async fn blocking<T: Send + 'static>(
        &self,
        act: impl FnOnce() -> Result<T, LibraryError> + Send + 'static,
    ) -> Result<T, LibraryError> {
        let done = self.spawn_blocking(act).await;
        done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }
}

/// A handle to the library of a running node. Progress is reported through the node's events. Clones share the library.
#[derive(Debug, Clone)]
pub struct Library {
    shared: Arc<Shared>,
}

impl Library {
    /// Opens the folders, starts the tasks, and resumes interrupted downloads. The error names the folder at fault.
    // A future is compiled in the crate that awaits it, with all that it spawns. The box keeps the library's tasks in this one.
    #[doc(hidden)]
    #[inline(never)]
    pub fn start<'a>(
        me: PeerId,
        port: Port,
        places: (&'a [PathBuf], Option<&'a Path>),
        allow: AllowList,
        arrivals: (Accept, Option<PathBuf>, Option<PathBuf>),
    ) -> BoxFuture<'a, Result<(Self, LibraryHandle), (PathBuf, LibraryError)>> {
        Box::pin(Self::open(me, port, places, allow, arrivals))
    }

    async fn open(
        me: PeerId,
        port: Port,
        (folders, data_dir): (&[PathBuf], Option<&Path>),
        allow: AllowList,
        (accept, on_arrival, inbox): (Accept, Option<PathBuf>, Option<PathBuf>),
    ) -> Result<(Self, LibraryHandle), (PathBuf, LibraryError)> {
        let empty = Catalog::new(0, Vec::new()).expect("no packages are not too many");
        let state = State {
            folders: Vec::new(),
            partials: BTreeMap::new(),
            own: empty.clone(),
            announced: empty,
            damaged: BTreeSet::new(),
            resumable: BTreeSet::new(),
            sendings: BTreeMap::new(),
            unlisted: BTreeSet::new(),
            senders: BTreeMap::new(),
            has_announced: false,
            merged: MergedCatalog::new(me),
            held: BTreeMap::new(),
            has_unreported_change: false,
            pushes: BTreeMap::new(),
            members: BTreeSet::new(),
            labels: BTreeMap::new(),
            jobs: Jobs::default(),
        };
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let (asking, mut asked) = mpsc::channel(INCOMING_STREAMS_MAX);
        let pace = SharedPace::new(Instant::now());
        let handle = LibraryHandle::new(asking, stop.clone(), tasks.clone(), pace.clone());
        let shared = Arc::new(Shared {
            me,
            port,
            allow,
            accept,
            on_arrival,
            turns: Turns::default(),
            recorder: operations::Recorder::default(),
            inbox: inbox.map(Inbox::new),
            stop,
            tasks,
            runtime: Handle::current(),
            state: Mutex::new(state),
            memory: Memory::load(data_dir).into(),
            data_dir: data_dir.map(Path::to_owned),
            sent_hashes: Hashes::new(data_dir),
            rounds: Semaphore::new(ROUNDS_MAX),
            roster: Roster::load(data_dir).into(),
            ledger: Ledger::load(data_dir).into(),
            started: Instant::now(),
            sources: Sources::default(),
            serving: Serving::default(),
            buffers: Buffers::default(),
            pace,
            #[cfg(feature = "liars")]
            liar: liars::Liar::default(),
            catalog_changed: Notify::new(),
            news: watch::Sender::new(()),
            used: AtomicBool::new(false),
        });
        if let Err(failure) = shared.share_at_start(folders).await {
            handle.stop().await;
            return Err(failure);
        }
        shared.resume_sendings();
        let serving = Arc::clone(&shared);
        shared.spawn(async move {
            loop {
                tokio::select! {
                    () = serving.stop.cancelled() => break,
                    Some(asking) = asked.recv() => serving.serve_peer(asking),
                }
            }
            // Drop the roots, so that remaining handles do not keep the folders locked.
            let mut state = lock(&serving.state);
            (state.folders, state.partials, state.held) = Default::default();
        });
        Ok((Self { shared }, handle))
    }

    /// The digest for this node's first row; `None` if it shares no folder. The catalog is still empty then, but peers must not
    /// take the node for one without a library.
    #[doc(hidden)]
    pub fn first_digest(&self) -> Option<banyan_gossip::LibraryDigest> {
        let state = lock(&self.shared.state);
        (!state.folders.is_empty()).then(|| state.announced.digest())
    }

    /// Lets `remove` delete this node's recordings.
    #[doc(hidden)]
    pub fn set_recorder(&self, remove: RemoveRecording) {
        let _ = self.shared.recorder.0.set(remove);
    }

    /// Whether any folder has been shared since the node started.
    #[doc(hidden)]
    pub fn is_used(&self) -> bool {
        self.shared.used.load(Ordering::Relaxed)
    }

    fn state(&self) -> Result<MutexGuard<'_, State>, LibraryError> {
        if self.shared.stop.is_cancelled() { Err(LibraryError::Unavailable) } else { Ok(lock(&self.shared.state)) }
    }

    /// The packages that the whole mesh offers, as far as this node knows.
    ///
    /// # Errors
    /// [`LibraryError::Unavailable`].
    pub async fn view(&self) -> Result<LibraryView, LibraryError> {
        let state = self.state()?;
        Ok(self.shared.view(&state))
    }

    /// One package.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Ambiguous`], [`LibraryError::Unavailable`].
    pub async fn package(&self, package: &Selector) -> Result<PackageView, LibraryError> {
        let state = self.state()?;
        self.shared.package(&state, package)
    }

    /// Fetches a package or repairs its local copy, and installs it if `install` is set. The name of something that was
    /// sent means its newest sending. Returns once the job has started.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Ambiguous`], [`LibraryError::Busy`],
    /// [`LibraryError::Unavailable`]. Later failures are reported in the job.
    pub async fn get(&self, package: &Selector, install: bool) -> Result<JobView, LibraryError> {
        drop(self.state()?);
        if !install {
            let mut sendings = self.shared.look_for_newer(package.as_str()).await;
            let mut newer = sendings.take_updates();
            newer.extend(sendings.take_lacking(package.as_str()));
            if !newer.is_empty() {
                return self.shared.catch_up(Kind::Get, newer);
            }
        }
        self.shared.get(Kind::Get, package, install)
    }

    /// Installs a package, which is fetched first if it is not here.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn install(&self, package: &Selector) -> Result<JobView, LibraryError> {
        drop(self.state()?);
        self.shared.get(Kind::Install, package, true)
    }

    /// Updates the local package `name` to the newest version by the same author, or what was sent as `name` to its newest
    /// sending. An installed package is reinstalled.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn update(&self, name: &str) -> Result<JobView, LibraryError> {
        drop(self.state()?);
        self.shared.update(name).await
    }

    /// Removes the installed files of a package, but keeps the package.
    ///
    /// # Errors
    /// As [`get`](Self::get); [`LibraryError::NotInstalled`].
    pub async fn uninstall(&self, package: &Selector) -> Result<JobView, LibraryError> {
        drop(self.state()?);
        self.shared.operate(Kind::Uninstall, package)
    }

    /// Removes a fetched package, together with its installed files.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn remove(&self, package: &Selector) -> Result<JobView, LibraryError> {
        drop(self.state()?);
        self.shared.operate(Kind::Remove, package)
    }

    /// Rereads a local package and its installed files, and verifies every byte.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn verify(&self, package: &Selector) -> Result<JobView, LibraryError> {
        drop(self.state()?);
        self.shared.operate(Kind::Verify, package)
    }

    /// Pushes a local package to other nodes, which fetch it from this node and from each other. If `activate_when` is
    /// set, the nodes install the package once that percentage of them has the complete package.
    ///
    /// # Errors
    /// As [`get`](Self::get); [`LibraryError::NotFound`] if no node matches.
    pub async fn push(
        &self,
        package: &Selector,
        to: &Targets,
        activate_when: Option<u8>,
    ) -> Result<JobView, LibraryError> {
        drop(self.state()?);
        self.shared.push(package, to, activate_when).await
    }

    /// The running and the recently finished jobs.
    ///
    /// # Errors
    /// [`LibraryError::Unavailable`].
    pub async fn jobs(&self) -> Result<JobsView, LibraryError> {
        Ok(JobsView { jobs: self.state()?.jobs.views() })
    }

    /// One job.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Unavailable`].
    pub async fn job(&self, id: u64) -> Result<JobView, LibraryError> {
        Ok(self.find(id)?.view())
    }

    /// One job, with what it has changed at each receiver if it is a sending.
    #[doc(hidden)]
    pub fn report(&self, id: u64) -> Result<JobReport, LibraryError> {
        let job = self.find(id)?;
        // The job is read first: once it has ended, its receivers are final.
        let view = job.view();
        let receivers = lock(&job.receivers).clone();
        let skipped = lock(&job.skipped).clone();
        let verdict = job.verdict.get().cloned();
        Ok(JobReport { skipped, verdict, dry_run: job.is_dry_run(), ..JobReport::new(view, receivers) })
    }

    /// Explains what limits the speed of a job.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Unavailable`].
    pub async fn explain(&self, id: u64) -> Result<ExplainView, LibraryError> {
        Ok(self.find(id)?.explain())
    }

    /// Stops a job and undoes its changes. For a failed download, removes the fetched data. Other finished jobs are not
    /// affected.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Unavailable`], or the error from removing the fetched data.
    pub async fn cancel(&self, id: u64) -> Result<JobView, LibraryError> {
        let job = self.find(id)?;
        job.cancel();
        let is_fetch = matches!(job.kind, Kind::Get | Kind::Install | Kind::Update);
        if is_fetch && job.error().is_some_and(|error| error != LibraryError::Cancelled || job.is_withdrawn()) {
            self.shared.discard(&job).await?;
        }
        Ok(job.view())
    }

    /// Shares a folder from now on, and after restarts if the node has a data directory.
    ///
    /// # Errors
    /// [`LibraryError::BadRoot`], [`LibraryError::Unavailable`].
    pub async fn add_root(&self, path: &Path) -> Result<(), LibraryError> {
        drop(self.state()?);
        self.shared.share(path).await
    }

    /// Turns `path`, a folder within a shared folder, into a package of version 1 by writing its `version.ini`. Returns
    /// when the package is listed, or after 20 seconds if it is still being scanned.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Io`], [`LibraryError::Unavailable`]; [`LibraryError::BadPackage`] if the
    /// folder holds what no package may.
    pub async fn make_package(&self, path: &Path) -> Result<(), LibraryError> {
        drop(self.state()?);
        self.shared.make_package(path).await
    }

    /// Stops sharing a folder, also after restarts. No files are removed.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Busy`], [`LibraryError::Unavailable`].
    pub async fn remove_root(&self, path: &Path) -> Result<(), LibraryError> {
        drop(self.state()?);
        self.shared.unshare(path).await
    }

    fn find(&self, id: u64) -> Result<Arc<Job>, LibraryError> {
        let job = self.state()?.jobs.job(id).cloned();
        job.ok_or_else(|| LibraryError::NotFound(format!("there is no job {id}")))
    }
}
