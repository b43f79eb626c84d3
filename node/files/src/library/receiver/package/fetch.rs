//! The steps of a job that fetches a package: gets the manifest, opens the download, [fetches the
//! pieces](crate::library::exchange), and puts the package in place.
//!
//! A *root* is an open shared folder. A download is staged in it, and a crash-safe commit then puts the files in place.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_library::{
    Sender,
    attributes::Attributes,
    author::Author,
    manifest::Manifest,
    store::{StoreError, path_of},
    transaction::{INSTALLED_DIR, Report, TransactionError},
    version_file::Title,
};
use banyan_system::logging;
use tokio::time::sleep;

use crate::library::{
    error::LibraryError,
    exchange::{DiskDownload, TICK_INTERVAL},
    jobs::{Job, Kind, Phase},
    packages::{DownloadParams, Local, Partial, Paused, Root, unpacker},
    receiver::{
        Receiver,
        arrival::PendingRun,
        reuse::{self, Places},
        room,
    },
};

/// A pushed job that waits for permission to install fails if the pushing peer is disconnected for this long.
const PUSHER_TIMEOUT: Duration = Duration::from_secs(60);

impl Receiver {
    /// Fetches the job's package and puts it in place, replacing any other version or the `damaged` copy.
    pub(super) async fn fetch(
        self: &Arc<Self>,
        job: &Arc<Job>,
        install: bool,
        damaged: Option<Local>,
    ) -> Result<(), LibraryError> {
        let result = self.try_fetch(job, install, damaged.clone()).await;
        if result.is_err() && !job.may_link() { self.try_fetch(job, install, damaged).await } else { result }
    }

    async fn try_fetch(
        self: &Arc<Self>,
        job: &Arc<Job>,
        install: bool,
        damaged: Option<Local>,
    ) -> Result<(), LibraryError> {
        let roots = self.packages.writable_roots()?;
        let paused = self.packages.paused_download(job, roots.clone()).await?;
        // A damaged copy is repaired from local data if possible. The job does not wait for a source to appear.
        let needs_holder = damaged.is_some() && paused.is_none();
        let no_source = || LibraryError::NoSource(format!("a whole copy of {} {}", job.name, job.version));
        let (manifest, bad_sources) = match paused
            .as_ref()
            .map(|it| Arc::clone(&it.manifest))
            .or_else(|| damaged.as_ref()?.manifest().cloned())
        {
            Some(manifest) => (manifest, BTreeSet::new()),
            None if needs_holder && self.exchange.holders(job).is_empty() => return Err(no_source()),
            None => self.exchange.fetch_manifest(job).await?,
        };
        let title = Title::new(&job.name, &job.version).map_err(|error| LibraryError::BadPackage(error.to_string()))?;
        let receipt = damaged.as_ref().and_then(Local::receipt).filter(|receipt| !receipt.authors.is_empty());
        let (authors, attributes) = match receipt {
            Some(receipt) => (receipt.authors.clone(), receipt.attributes.clone()),
            None => self.fetch_metadata(job, &manifest, &self.metadata_sources(job, &bad_sources)).await?,
        };
        let sender = Sender::of_package(&title, &manifest, &authors);
        let root = match paused {
            Some(paused) => paused.root,
            None => self.packages.root_for(roots, title.name.clone(), sender.clone()).await?,
        };
        let params = DownloadParams {
            package: job.package,
            name: title.name.clone(),
            version: title.version.clone(),
            install,
            held_by: job.pushed.as_ref().filter(|pushed| pushed.hold).map(|pushed| pushed.by),
            had_by: job.past_holders().into_iter().collect(),
            authors,
            sender,
            pushed_by: job.pusher(),
            withdrawn_s: None,
        };
        let (folder, DownloadParams { had_by, authors, pushed_by, .. }, opened) =
            self.open_download(job, &root, params, (&manifest, attributes)).await?;
        job.note_holders(had_by);
        let Some((opened, attributes)) = opened else {
            let folder_lock = self.lock_folder_for(job, (&root, &folder)).await?;
            let result = self.put_in_place(job, &root, &folder, None, authors, install).await;
            self.packages.refresh();
            result?;
            return self.run_program_for(job, (&root, &folder), folder_lock).await;
        };
        if needs_holder && !opened.have().is_full() && self.exchange.holders(job).is_empty() {
            drop(opened);
            self.abandon(&root, folder).await?;
            return Err(no_source());
        }
        let old = (&root, Places::Package(folder.clone()));
        let opened = self.reuse_shifted(job, old, opened, self.metadata_sources(job, &bad_sources)).await?;
        let partial = Arc::new(Partial {
            root: Arc::clone(&root),
            folder: folder.clone(),
            title,
            deferred: manifest.pieces_with([]),
            have: Mutex::new(manifest.whole_pieces(opened.have())),
            manifest,
            authors: authors.clone(),
            attributes,
            in_place: Default::default(),
        });
        self.packages.add_partial(Arc::clone(&partial));
        let result = async {
            let download = self.exchange.fetch_pieces(job, opened, &partial, bad_sources).await?;
            self.wait_for_pusher(job).await?;
            let folder_lock = self.lock_folder_for(job, (&root, &folder)).await?;
            if let Some(pusher) = job.pusher().or(pushed_by) {
                let (receiver, root, pending) =
                    (Arc::clone(self), Arc::clone(&root), PendingRun::new(job, &folder, pusher));
                self.cx.blocking(move || receiver.add_pending_run(&root, pending)).await?;
            }
            self.put_in_place(job, &root, &folder, Some(download), authors, install).await.map(|()| folder_lock)
        };
        let result = result.await;
        self.packages.remove_partial(job.package);
        if job.cancelled.is_cancelled() && result.is_err() {
            self.abandon(&root, folder.clone()).await?;
        }
        self.run_program_for(job, (&root, &folder), result?).await
    }

    /// The peers to ask for the authors of the job's package: the pushing peer, or else all holders that are not in
    /// `bad_sources`.
    pub(in crate::library::receiver) fn metadata_sources(
        &self,
        job: &Job,
        bad_sources: &BTreeSet<PeerId>,
    ) -> Vec<PeerId> {
        let mut holders: Vec<PeerId> = self.exchange.holders(job).difference(bad_sources).copied().collect();
        fastrand::shuffle(&mut holders);
        job.pusher().map_or(holders, |pusher| vec![pusher])
    }

    /// Reserves a folder, starts or resumes the download there, and copies the pieces that exist locally. Returns the
    /// folder, the saved download parameters, and the download with its attributes. The download is `None` if an
    /// earlier attempt has already been committed.
    async fn open_download(
        self: &Arc<Self>,
        job: &Arc<Job>,
        root: &Arc<Root>,
        params: DownloadParams,
        (manifest, attributes): (&Arc<Manifest>, Option<Attributes>),
    ) -> Result<(String, DownloadParams, Option<(DiskDownload, Option<Attributes>)>), LibraryError> {
        job.set_running(Phase::Checking);
        let (receiver, job, root, manifest) =
            (Arc::clone(self), Arc::clone(job), Arc::clone(root), Arc::clone(manifest));
        self.cx
            .blocking(move || {
                let (folder, params) = root.reserve(params)?;
                let unchanged = if job.may_link() {
                    root.library.unchanged(&folder, &manifest, attributes.as_ref())?
                } else {
                    Vec::new()
                };
                let opened = begin(&root, &folder, (&manifest, attributes.as_ref()), &unchanged);
                if opened.is_err() && root.library.paused(&folder)?.is_none() {
                    // Forget the download, or it would fail again at each start of the node.
                    root.save_params(&folder, None)?;
                }
                let Some(mut download) = opened? else { return Ok((folder, params, None)) };
                let attributes = match attributes {
                    Some(attributes) => download.set_attributes(&attributes).map(|()| Some(attributes))?,
                    None => download.attributes()?,
                };
                download.link_unchanged(&unchanged, &|| job.keep_going())?;
                let old = [folder.clone(), path_of(&folder, INSTALLED_DIR)].map(Places::Package);
                reuse::fill(&mut download, (&root, &old), &receiver.donors(&root, &folder), &job)?;
                Ok((folder, params, Some((download, attributes))))
            })
            .await
    }

    pub(in crate::library::receiver) async fn abandon(
        &self,
        root: &Arc<Root>,
        folder: String,
    ) -> Result<(), LibraryError> {
        let abandon = move |root: &Root| {
            // The files go first: a full disk has no room to rewrite the record.
            root.library.abandon(&folder)?;
            root.save_params(&folder, None)
        };
        root.operate(&self.cx, abandon).await
    }

    /// Removes the partial download that a finished job has left behind.
    pub(crate) async fn discard(&self, job: &Job) -> Result<(), LibraryError> {
        if self.jobs.on_package(job.package).is_some() {
            return Err(LibraryError::Busy(format!("another job is fetching {}", job.name)));
        }
        match self.packages.paused_download(job, self.packages.writable_roots()?).await? {
            Some(Paused { root, folder, .. }) => self.abandon(&root, folder).await,
            None => Ok(()),
        }
    }

    /// If the job is a push with `hold` set, waits until the pushing peer allows the installation.
    async fn wait_for_pusher(&self, job: &Job) -> Result<(), LibraryError> {
        let Some(pushed) = job.pushed.as_ref().filter(|pushed| pushed.hold) else { return Ok(()) };
        job.set_waiting(Phase::Holding);
        loop {
            tokio::select! {
                () = pushed.proceed.cancelled() => return Ok(()),
                error = job.interrupted() => return Err(error),
                () = sleep(TICK_INTERVAL) => {}
            }
            if pushed.silence() > PUSHER_TIMEOUT {
                return Err(LibraryError::PusherGone(job.name.clone()));
            }
        }
    }

    /// Commits `download`, and installs the package if needed. `download` is `None` if it was committed earlier.
    async fn put_in_place(
        &self,
        job: &Arc<Job>,
        root: &Arc<Root>,
        folder: &str,
        download: Option<DiskDownload>,
        mut authors: Vec<Author>,
        install: bool,
    ) -> Result<(), LibraryError> {
        job.set_running(if install { Phase::Unpacking } else { Phase::Committing });
        let (job, folder) = (Arc::clone(job), folder.to_owned());
        let sources: Vec<PeerId> = self.packages.swarm(job.package).seeders.into_iter().collect();
        root.operate(&self.cx, move |root| {
            let installed = root.library.installed(&folder)?;
            let before = root.packages().get(&folder).cloned();
            if let Some(before) = before.as_ref().filter(|_| authors.is_empty() && job.kind == Kind::Update) {
                authors = before.authors().to_vec();
            }
            let report = match download {
                // An existing installation is updated together with the package.
                Some(download) => {
                    let unpacker = (install || installed.is_some()).then(unpacker);
                    download.commit(&job.name, authors, unpacker, &job.cancel).inspect_err(|error| {
                        if matches!(error, TransactionError::Incomplete(_)) {
                            job.stop_linking();
                        }
                    })?
                }
                None if install && installed != Some(job.package) => {
                    root.library.install(&folder, job.package, unpacker(), &job.cancel)?
                }
                None => Report::default(),
            };
            root.save_params(&folder, None)?;
            if let Err(error) = root.save_sources(&folder, job.package, sources) {
                logging::warn!(name = job.name, %error, "cannot record where a package came from");
            }
            job.note_outcome(before.and_then(|before| replacement_note(&job, &before)), &report);
            root.record_arrival(&folder, job.package)?;
            if let Some(remark) = report.renamed.after("what was changed there is now") {
                job.add_remark(remark);
            }
            Ok(())
        })
        .await
    }
}

/// A note on what the job's package has replaced; `None` if the default note for the job's kind is enough.
fn replacement_note(job: &Job, before: &Local) -> Option<String> {
    let (done, name, version) = (job.kind.past_tense(), &job.name, &job.version);
    if before.package() == job.package {
        let named = before.damage().filter(|_| before.manifest().is_some());
        return Some(format!(
            "mended {name} {version}{}",
            named.map(|damage| format!(": {damage}")).unwrap_or_default()
        ));
    }
    let installed = if before.installed { ", in local/ too" } else { "" };
    if before.title.version != *version {
        return Some(format!("{done} {name} {version} in place of {}{installed}", before.title.version));
    }
    (job.kind != Kind::Update)
        .then(|| format!("{done} {name} {version} in place of other files of that version{installed}"))
}

/// Starts or resumes a download. Returns `None` if an earlier download was committed and is in place now.
fn begin(
    root: &Root,
    folder: &str,
    (manifest, attributes): (&Arc<Manifest>, Option<&Attributes>),
    unchanged: &[usize],
) -> Result<Option<DiskDownload>, LibraryError> {
    if root.library.paused(folder)?.is_none() {
        room::check(root, (manifest, attributes), unchanged, true)?;
    }
    match root.library.download(folder, Arc::clone(manifest)) {
        // The paused download is of another version, which is no longer wanted.
        Err(TransactionError::OtherDownload { .. }) => {
            root.library.rebase(folder, manifest)?;
            Ok(Some(root.library.download(folder, Arc::clone(manifest))?))
        }
        Err(TransactionError::InPlace(_)) => Ok(None),
        Err(TransactionError::Store(StoreError::Name(names))) => {
            root.library.abandon(folder)?;
            let disk = root.path.display();
            Err(LibraryError::BadPackage(format!("the disk of {disk} cannot hold the name of {names}")))
        }
        opened => Ok(Some(opened?)),
    }
}
