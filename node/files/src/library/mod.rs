//! The library's I/O layer: carries out the decisions of [`banyan_library`] with real links, disks and clocks.
//!
//! Five parts each own their state, and call only the parts below them. [`Library`] passes each request to one of them.
//!
//! ```text
//!        sender              what is sent to whom
//!           |
//!        receiver            what is fetched, and where it goes
//!           |
//!        records             what the mesh has been told belongs where
//!           |
//!        exchange            streams, catalogs, manifests and pieces between peers
//!           |
//!        packages            what lies on this node, and what peers offer
//! ```
//!
//! All of them report through `jobs`, and reach the node through `context`. The path of a file is in
//! `docs/internals/files.md`.
//!
//! A *package* is a folder with a manifest (the list of its files and their hashes), and moves in verified pieces as in
//! BitTorrent. A *transfer* is what `banyan send` sends. A node's *catalog* lists its packages, and the catalog's digest is
//! in the node's *row*, its entry in the gossiped peer table.

mod context;
mod dispatch;
mod error;
mod exchange;
#[cfg(feature = "fault-injection")]
pub mod fault_injection;
mod jobs;
mod legacy;
mod meters;
mod packages;
pub mod port;
mod receiver;
mod records;
mod sender;
mod standing;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use banyan_library::{
    Signer,
    catalog::AllowList,
    push::{Accept, Targets},
};
use banyan_proto::views::library::{ExplainView, JobView, JobsView, LibraryView, PackageView};
use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};

use self::{
    context::Context,
    exchange::Exchange,
    jobs::{Job, Jobs},
    packages::{Packages, PeerCatalogs},
    port::{IncomingStream, LibraryHandle, Port},
    receiver::{REQUESTS_MAX, Receiver},
    records::Records,
    sender::Sender,
};
pub use self::{
    error::LibraryError,
    jobs::Kind,
    meters::{Meters, Stage},
    packages::{FolderState, ID_DIGITS_MIN, Links, Listing, ReadRequest, SavedFolders, Selector, Unread},
    receiver::RemoveRecording,
    records::set_records_aside,
    sender::{Declaration, Order},
    standing::leave_transfers,
};

/// Capacity of the queue of incoming streams that wait to be served.
const INCOMING_STREAMS_MAX: usize = 64;

/// A handle to the library of a running node. Progress is reported through the node's events. Clones share the library.
#[derive(Debug, Clone)]
pub struct Library {
    cx: Arc<Context>,
    jobs: Arc<Jobs>,
    packages: Arc<Packages>,
    exchange: Arc<Exchange>,
    records: Arc<Records>,
    sender: Arc<Sender>,
    receiver: Arc<Receiver>,
}

impl Library {
    /// Opens the folders, starts the tasks, and resumes interrupted downloads. The error names the folder at fault.
    // A future is compiled in the crate that awaits it, with all that it spawns. The box keeps the library's tasks in this one.
    #[inline(never)]
    pub fn start<'a>(
        signer: Signer,
        port: Port,
        (folders, data_dir): (&'a [PathBuf], Option<&'a Path>),
        allow: AllowList,
        arrivals: (Accept, Option<PathBuf>, Option<PathBuf>),
    ) -> BoxFuture<'a, Result<(Self, LibraryHandle), (PathBuf, LibraryError)>> {
        Box::pin(async move {
            let me = signer.me();
            let cx = Arc::new(Context::new(me, port, data_dir));
            let jobs = Arc::new(Jobs::new(cx.clone()));
            let (catalogs, peers) = watch::channel(PeerCatalogs::new(me));
            let (opening, opened) = mpsc::channel(1);
            let packages = Arc::new(Packages::new(cx.clone(), allow, peers, opening));
            let exchange = Arc::new(Exchange::new(cx.clone(), packages.clone()));
            let records = Arc::new(Records::new(cx.clone(), exchange.clone(), signer));
            let below = (packages.clone(), exchange.clone(), records.clone());
            let (report_requests, requested_reports) = mpsc::channel(REQUESTS_MAX);
            let receiver =
                Arc::new(Receiver::new((cx.clone(), jobs.clone()), below.clone(), arrivals, report_requests));
            let sender = Arc::new(Sender::new((cx.clone(), jobs.clone()), below, receiver.clone()));
            cx.spawn(receiver.clone().resume_in_roots(opened));
            cx.spawn_background(Box::pin(packages.clone().follow_folders()));
            cx.spawn_background(Box::pin(exchange.clone().follow_catalogs(catalogs)));
            cx.spawn_background(Box::pin(receiver.clone().restore_receipts()));
            cx.spawn_background(Box::pin(receiver.clone().catch_up_after_absences()));
            cx.spawn_background(Box::pin(records.clone().advertise()));
            cx.spawn_background(Box::pin(records.clone().follow_peers()));

            let (incoming, streams) = mpsc::channel(INCOMING_STREAMS_MAX);
            let handle = cx.handle(incoming);
            if let Err(failure) = packages.share_at_start(folders).await {
                handle.stop().await;
                return Err(failure);
            }
            // Start this only after the folders are open, or every transfer would seem to be missing.
            cx.spawn_background(Box::pin(receiver.clone().reconcile(requested_reports)));
            if records.state().table.digest() != 0 {
                // This node may be the only one that has a record.
                cx.activate();
            }
            sender.resume_transfers();
            let library = Self { cx, jobs, packages, exchange, records, sender, receiver };
            library.cx.spawn(library.clone().serve(streams));
            Ok((library, handle))
        })
    }

    /// Serves each stream that a peer opens, until the node stops.
    async fn serve(self, mut streams: mpsc::Receiver<IncomingStream>) {
        let handler = Arc::new(self.clone());
        loop {
            tokio::select! {
                () = self.cx.stop.cancelled() => return self.packages.release(),
                Some(incoming) = streams.recv() => self.exchange.serve_peer(incoming, handler.clone()),
            }
        }
    }

    /// The digest for this node's first row; `None` if it shares no folder. The catalog is still empty then, but peers must not
    /// take the node for one without a library.
    pub fn first_digest(&self) -> Option<banyan_gossip::LibraryDigest> {
        self.packages.has_folders().then(|| self.packages.inventory().announced.digest())
    }

    /// The digest of the transfer records, for this node's first row.
    pub fn records_digest(&self) -> u64 {
        self.records.state().table.digest()
    }

    /// Lets `remove` delete this node's recordings.
    pub fn set_recorder(&self, remove: RemoveRecording) {
        let _ = self.receiver.recorder.0.set(remove);
    }

    /// The time that the stages of all transfers have taken.
    pub fn meters(&self) -> &Meters {
        &self.cx.meters
    }

    /// Whether any folder has been shared since the node started.
    pub fn is_used(&self) -> bool {
        self.cx.is_used()
    }

    /// Each shared folder with its state. Touches no disk.
    pub fn folder_states(&self) -> Vec<(PathBuf, FolderState)> {
        self.packages.folder_states()
    }

    fn check_running(&self) -> Result<(), LibraryError> {
        if self.cx.stop.is_cancelled() { Err(LibraryError::Unavailable) } else { Ok(()) }
    }

    /// The packages that the whole mesh offers, as far as this node knows.
    ///
    /// # Errors
    /// [`LibraryError::Unavailable`].
    pub async fn view(&self) -> Result<LibraryView, LibraryError> {
        self.check_running()?;
        Ok(self.packages.view())
    }

    /// One package.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Ambiguous`], [`LibraryError::Unavailable`].
    pub async fn package(&self, package: &Selector) -> Result<PackageView, LibraryError> {
        self.check_running()?;
        self.packages.package(package)
    }

    /// Fetches a package or repairs its local copy, and installs it if `install` is set. The name of something that was
    /// sent means its newest transfer. Returns once the job has started.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Ambiguous`], [`LibraryError::Busy`],
    /// [`LibraryError::Unavailable`]. Later failures are reported in the job.
    pub async fn get(&self, package: &Selector, install: bool) -> Result<JobView, LibraryError> {
        self.check_running()?;
        self.receiver.get_newest(package, install).await
    }

    /// Installs a package, which is fetched first if it is not here.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn install(&self, package: &Selector) -> Result<JobView, LibraryError> {
        self.check_running()?;
        self.receiver.get(Kind::Install, package, true)
    }

    /// Updates the local package `name` to the newest version by the same author, or what was sent as `name` to its newest
    /// transfer. An installed package is reinstalled.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn update(&self, name: &str) -> Result<JobView, LibraryError> {
        self.check_running()?;
        self.receiver.update(name).await
    }

    /// Removes the installed files of a package, but keeps the package, and the files that the user has added or changed.
    ///
    /// # Errors
    /// As [`get`](Self::get); [`LibraryError::NotInstalled`].
    pub async fn uninstall(&self, package: &Selector) -> Result<JobView, LibraryError> {
        self.check_running()?;
        self.receiver.operate(Kind::Uninstall, package, false)
    }

    /// Removes a fetched package, together with its installed files. The files that the user has added or changed stay.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn remove(&self, package: &Selector) -> Result<JobView, LibraryError> {
        self.check_running()?;
        self.receiver.operate(Kind::Remove, package, false)
    }

    /// As [`remove`](Self::remove), or as [`uninstall`](Self::uninstall) if `installed_only` is set, but also deletes the files
    /// that the user has added to the package or changed.
    ///
    /// # Errors
    /// As those methods.
    pub async fn purge(&self, package: &Selector, installed_only: bool) -> Result<JobView, LibraryError> {
        self.check_running()?;
        self.receiver.operate(if installed_only { Kind::Uninstall } else { Kind::Remove }, package, true)
    }

    /// Rereads a local package and its installed files, and verifies every byte.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn verify(&self, package: &Selector) -> Result<JobView, LibraryError> {
        self.check_running()?;
        self.receiver.operate(Kind::Verify, package, false)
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
        self.check_running()?;
        self.sender.push(package, to, activate_when).await
    }

    /// Hashes what `order` lists, and begins to push it. The job outlives the caller. Files that this node cannot open
    /// are requested through `command`, if there is one. Dropping the future stops the hashing.
    ///
    /// # Errors
    /// The source cannot be read or has changed, no node is targeted, or the same name is kept on offer for other nodes.
    pub async fn send(
        &self,
        order: Order,
        command: Option<mpsc::Sender<ReadRequest>>,
    ) -> Result<JobView, LibraryError> {
        self.check_running()?;
        self.sender.send(order, command).await
    }

    /// The nodes that are offline, with their labels: those that `choices` select, or all if there are no choices.
    ///
    /// # Errors
    /// A choice selects no node that is offline.
    pub async fn offline_nodes(
        &self,
        choices: &[String],
    ) -> Result<Vec<(banyan_gossip::PeerId, Option<String>)>, LibraryError> {
        self.sender.offline_nodes(choices).await
    }

    /// The running and the recently finished jobs.
    ///
    /// # Errors
    /// [`LibraryError::Unavailable`].
    pub async fn jobs(&self) -> Result<JobsView, LibraryError> {
        self.check_running()?;
        Ok(JobsView::new(self.jobs.views()))
    }

    /// One job, with what it has changed at each receiver if it is a transfer.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Unavailable`].
    pub async fn job(&self, id: u64) -> Result<JobView, LibraryError> {
        Ok(self.find(id)?.report())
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
            self.receiver.discard(&job).await?;
        }
        Ok(job.view())
    }

    /// Shares a folder from now on, and after restarts if the node has a data directory.
    ///
    /// # Errors
    /// [`LibraryError::BadRoot`], [`LibraryError::Unavailable`].
    pub async fn add_root(&self, path: &Path) -> Result<(), LibraryError> {
        self.check_running()?;
        self.packages.share(path).await
    }

    /// Turns `path`, a folder within a shared folder, into a package of version 1 by writing its `version.ini`. Returns
    /// when the package is listed, or after 20 seconds if it is still being scanned.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Io`], [`LibraryError::Unavailable`]; [`LibraryError::BadPackage`] if the
    /// folder holds what no package may.
    pub async fn make_package(&self, path: &Path) -> Result<(), LibraryError> {
        self.check_running()?;
        self.packages.make_package(path).await
    }

    /// Stops sharing a folder, also after restarts. No files are removed.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`], [`LibraryError::Busy`], [`LibraryError::Unavailable`].
    pub async fn remove_root(&self, path: &Path) -> Result<(), LibraryError> {
        self.check_running()?;
        self.packages.unshare(path).await
    }

    fn find(&self, id: u64) -> Result<Arc<Job>, LibraryError> {
        self.check_running()?;
        self.jobs.job(id).ok_or_else(|| LibraryError::NotFound(format!("there is no job {id}")))
    }
}
