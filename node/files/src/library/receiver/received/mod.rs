//! The job that receives a *transfer* (what `banyan send` sends): chooses its place, fetches the files that are missing
//! there, and commits the update. The state machine [`ReceiverState`](banyan_library::ReceiverState) decides on the order.
//!
//! The place and the record of what was sent to it are a *received folder*. A *standing* transfer also holds for nodes that
//! come later, and carries a signed record that says so.

mod answers;
mod catching_up;
mod commit;
mod destination;
mod dry_run;
pub(super) mod duties;
mod own;
mod preparing;

use std::{
    collections::BTreeSet,
    sync::{Arc, LazyLock, Mutex},
    time::Instant,
};

use banyan_gossip::PeerId;
use banyan_library::{
    AfterAttempt, BeforePlan, GeneratedFiles, LINK_LIST, PausedDownload, ReceivedFolder, Sender, TransferOptions,
    Unfetched, Work,
    attributes::Attributes,
    author::Author,
    piece::{Extent, PIECE_BYTES},
    store::StoreError,
    transaction::{Receipt, TransactionError},
    version_file::{Title, VERSION_FILE},
};
use banyan_system::lock;

use self::{
    destination::Destination,
    preparing::{Progress, SpaceCheck},
};
use super::{
    Receiver,
    reuse::{self, Places},
};
use crate::library::{
    error::LibraryError,
    exchange::DiskDownload,
    jobs::{Job, Phase},
    packages::{Content, DownloadParams, Partial, Paused, now_ms},
};

/// An incoming transfer, as far as it is known before its pieces arrive.
#[derive(Debug, Clone)]
struct Incoming {
    /// Its title and its attributes are always set.
    receipt: Receipt,
    sender: Sender,
    /// The peer that has pushed the transfer, also before a restart.
    pushed_by: Option<PeerId>,
}

/// A download for a received folder.
struct Fetched {
    download: DiskDownload,
    /// The name of its work folder.
    work: String,
    unfetched: Unfetched,
}

/// The progress of a transfer, shared by its steps on blocking threads.
type SharedProgress = Arc<Mutex<Progress>>;

impl Incoming {
    fn title(&self) -> &Title {
        self.receipt.title.as_ref().expect("it was made with a title")
    }

    fn attributes(&self) -> &Attributes {
        self.receipt.attributes.as_ref().expect("it was made with attributes")
    }

    /// Whether `other` holds a transfer that began after this one. A time in the future is ignored: the clock was set back.
    fn is_older_than(&self, other: &ReceivedFolder) -> bool {
        let terms = other.receipt.attributes.as_ref().and_then(|it| it.terms);
        let is_same_command = terms.zip(self.attributes().terms).is_some_and(|(one, other)| one.serial == other.serial);
        let options = self.options();
        // All nodes must end with the same standing transfer, so the order of the records decides. Only its sender's own
        // push is compared by age with an ordinary transfer, which that sender could not know of.
        let is_older = if !options.record.is_empty() && (self.pushed_by.is_none() || !other.options.record.is_empty()) {
            options.version <= other.options.version
        } else {
            options.begun_ms.is_some_and(|begun_ms| begun_ms < other.begun_ms && other.begun_ms <= now_ms())
        };
        !is_same_command && other.receipt.manifest != self.receipt.manifest && is_older
    }

    /// Takes over `attributes`. A transfer that does not tell its age counts as new.
    fn set_attributes(&mut self, attributes: Attributes) {
        let mut options = attributes.options.clone().unwrap_or_default();
        options.begun_ms.get_or_insert_with(now_ms);
        self.receipt.attributes = Some(attributes.with_options(options));
    }

    /// The sender's options. A copy that was only passed on may have none.
    fn options(&self) -> &TransferOptions {
        static NONE: LazyLock<TransferOptions> = LazyLock::new(TransferOptions::default);
        self.attributes().options.as_ref().unwrap_or(&NONE)
    }

    fn name(&self) -> &str {
        if self.options().name.is_empty() { &self.title().name } else { &self.options().name }
    }

    /// Whether the manifest's file with the index `file` is one of the source: no version file, link list or empty folder.
    fn is_from_source(&self, file: usize) -> bool {
        let manifest = &self.receipt.manifest;
        manifest.empty_folder(file).is_none()
            && ![VERSION_FILE, LINK_LIST].contains(&manifest.files()[file].path.as_str())
    }

    /// The content of the manifest's file at `path`, if that is `known`. It is empty if there is no such file.
    fn made_file(&self, path: &str, known: &[u8]) -> Option<Vec<u8>> {
        match self.receipt.manifest.files().iter().find(|file| file.path.as_str() == path) {
            Some(file) => (blake3::hash(known) == file.root).then(|| known.to_vec()),
            None => Some(Vec::new()),
        }
    }

    /// The version file and the link list, if the list is known without a download. An unknown version file is empty.
    fn known_made(&self, to: &Destination) -> Option<GeneratedFiles> {
        let before = to.earlier.as_ref().map(|earlier| earlier.generated_files().clone()).unwrap_or_default();
        let told = self.made_file(LINK_LIST, &self.options().link_list);
        let link_list = told.or_else(|| self.made_file(LINK_LIST, &before.link_list))?;
        Some(GeneratedFiles {
            version_file: self.made_file(VERSION_FILE, &before.version_file).unwrap_or_default(),
            link_list,
        })
    }
}

impl Receiver {
    /// Brings the received folder of the job's transfer up to date, or only compares the two if that is a dry run.
    pub(crate) async fn receive(self: &Arc<Self>, job: &Arc<Job>, install: bool) -> Result<(), LibraryError> {
        if install {
            let text = format!("{} was sent as plain files, and has nothing to install", job.name);
            return Err(LibraryError::NotFound(text));
        }
        let progress = SharedProgress::default();
        loop {
            match self.try_receive(job, &progress).await {
                Ok(AfterAttempt::Done) => return Ok(()),
                Ok(AfterAttempt::Again) => {}
                Ok(AfterAttempt::GiveUp) => break,
                Err(error) => return self.clear_up(job, error).await,
            }
        }
        let text = format!("its files of {} kept changing while the others arrived", job.name);
        self.clear_up(job, LibraryError::Changed(text)).await
    }

    /// Decides what becomes of the pieces of a transfer that has failed with `error`, and returns that.
    async fn clear_up(self: &Arc<Self>, job: &Job, error: LibraryError) -> Result<(), LibraryError> {
        if !self.cx.stop.is_cancelled()
            && let Ok(roots) = self.packages.writable_roots()
            && let Some(Paused { root, folder, .. }) = self.packages.paused_download(job, roots).await?
        {
            // Nobody at this machine has asked for what was sent, so what cannot arrive must not take up the disk.
            let is_hopeless = matches!(error, LibraryError::DiskFull(_) | LibraryError::BadPackage(_));
            if is_hopeless || (job.cancelled.is_cancelled() && !job.is_withdrawn()) {
                self.abandon(&root, folder).await?;
                root.operate(&self.cx, |root| root.load_received()).await;
            } else {
                self.mark_withdrawn(&root, folder, job.package).await?;
            }
        }
        self.packages.refresh();
        Err(error)
    }

    async fn try_receive(
        self: &Arc<Self>,
        job: &Arc<Job>,
        progress: &SharedProgress,
    ) -> Result<AfterAttempt, LibraryError> {
        let roots = self.packages.writable_roots()?;
        let paused = self.packages.paused_download(job, roots.clone()).await?;
        let (mut incoming, bad_sources) = self.fetch_details(job, paused.as_ref()).await?;
        job.set_running(Phase::Checking);
        let (choosing, is_dry_run) = (incoming.clone(), job.is_dry_run());
        let choose = move || {
            for root in roots.iter().filter(|_| !is_dry_run) {
                if root.library.catch_up(&root.folder_for_title(&choosing.title().name, Some(&choosing.sender)))? {
                    root.load_received();
                }
            }
            Destination::choose(&roots, &choosing)
        };
        let to = self.cx.blocking(choose).await?;
        job.earlier_sender.get_or_init(|| to.other_sender(&incoming));
        self.note_replaced(&mut incoming, &to);
        if is_dry_run {
            let (receiver, job) = (Arc::clone(self), Arc::clone(job));
            return self.cx.blocking(move || receiver.dry_run(&job, incoming, &to)).await.map(|()| AfterAttempt::Done);
        }
        let download = match &paused {
            None => PausedDownload::Nowhere,
            Some(paused) if Arc::ptr_eq(&paused.root, &to.root) => PausedDownload::Here,
            Some(_) => PausedDownload::Elsewhere,
        };
        let opening = lock(progress).reception.open(download);
        match (opening, paused) {
            (BeforePlan::Abandon, Some(paused)) => self.abandon(&paused.root, paused.folder).await?,
            (BeforePlan::ApplyMetadata, _) if self.commit_shallow(job, &incoming, &to).await? => {
                return Ok(AfterAttempt::Done);
            }
            _ => {}
        }
        let (work, unfetched) =
            self.next_step(job, (&incoming, &to), progress, download == PausedDownload::Here).await?;
        if work == Work::RemoveInAdvance {
            return self.remove_in_advance(job, (incoming, to), unfetched, progress).await;
        }
        let mut fetched = self.open_for_received(job, &mut incoming, &to, unfetched).await?;
        if let Some(snapshot) = self.own_snapshot(job)? {
            let fetched = self.copy_from_source(job, snapshot, fetched).await?;
            return self.commit(job, (incoming, to), fetched, progress).await;
        }
        if !fetched.download.have().is_full()
            && incoming.pushed_by.is_none()
            && incoming.options().record.is_empty()
            && to.earlier.is_some()
            && self.exchange.holders(job).is_empty()
        {
            // A repair does not wait for a source to appear. The repair of a standing transfer does, and so serves its
            // intact files.
            drop(fetched.download);
            self.abandon(&to.root, fetched.work).await?;
            return Err(LibraryError::NoSource(format!("a whole copy of {} {}", job.name, job.version)));
        }
        let old = (&to.root, Places::ReceivedFolder(to.location.clone()));
        fetched.download =
            self.reuse_shifted(job, old, fetched.download, self.metadata_sources(job, &bad_sources)).await?;
        let deferred = incoming.receipt.manifest.pieces_with(fetched.unfetched.deferred.iter().copied());
        let mut have = incoming.receipt.manifest.whole_pieces(fetched.download.have());
        for piece in deferred.iter() {
            have.remove(piece);
        }
        let partial = Arc::new(Partial {
            root: Arc::clone(&to.root),
            folder: fetched.work.clone(),
            title: incoming.title().clone(),
            manifest: Arc::clone(&incoming.receipt.manifest),
            authors: incoming.receipt.authors.clone(),
            attributes: incoming.receipt.attributes.clone(),
            in_place: fetched.unfetched.found.clone(),
            deferred,
            have: Mutex::new(have),
        });
        self.packages.add_partial(Arc::clone(&partial));
        let result = async {
            fetched.download = self.exchange.fetch_pieces(job, fetched.download, &partial, bad_sources).await?;
            // An offer that has joined the running job may be a repeat with other terms, options or modes.
            if let (Some(_), Some(pusher)) = (job.first_offer.get(), job.pusher())
                && let (_, Some(attributes)) = self.fetch_metadata(job, &incoming.receipt.manifest, &[pusher]).await?
            {
                incoming.set_attributes(attributes);
                incoming.pushed_by = Some(pusher);
                self.note_replaced(&mut incoming, &to);
            }
            self.commit(job, (incoming, to), fetched, progress).await
        };
        let result = result.await;
        self.packages.remove_partial(job.package);
        result
    }

    /// Notes in an ordinary transfer which standing ones it comes after, so that the node does not fetch those again.
    fn note_replaced(&self, incoming: &mut Incoming, to: &Destination) {
        let options = incoming.options();
        if options.record.is_empty() && incoming.attributes().pushed {
            let here = to.earlier.iter().chain(to.inner.values()).map(|received| received.options.version);
            let version = here.fold(self.records.state().table.latest_version_of(incoming.name()), u64::max);
            incoming.set_attributes(
                incoming.attributes().clone().with_options(TransferOptions { version, ..options.clone() }),
            );
        }
    }

    /// Gets the manifest and the attributes of the job's transfer. Also returns the peers that have sent a wrong manifest.
    async fn fetch_details(
        self: &Arc<Self>,
        job: &Arc<Job>,
        paused: Option<&Paused>,
    ) -> Result<(Incoming, BTreeSet<PeerId>), LibraryError> {
        let local = self.packages.find_local(job.package).ok().map(|(_, _, local)| local);
        let here = local.as_ref().and_then(|local| local.receipt().cloned());
        let own = self.own_snapshot(job)?;
        let known = paused.map(|it| &it.manifest).or(here.as_ref().map(|it| &it.manifest));
        let (manifest, bad_sources) = match known.or(own.as_ref().map(|snapshot| &snapshot.manifest)) {
            Some(manifest) => (Arc::clone(manifest), BTreeSet::new()),
            None => self.exchange.fetch_manifest(job).await?,
        };
        let (authors, attributes) = match (&job.pushed, paused, here) {
            _ if let Some(snapshot) = &own => {
                let attributes = snapshot.attributes.clone().into_pushed().with_options(snapshot.options.clone());
                (vec![Author::of_sender(self.cx.me)], Some(attributes))
            }
            _ if let Some(recorded) = job.recorded.get() => {
                (vec![Author::of_sender(recorded.sender)], recorded.description.attributes(&manifest, recorded.permits))
            }
            // The authors are saved with the download.
            (None, Some(paused), _) => (Vec::new(), self.resumed_attributes(job, paused).await?),
            (None, None, Some(here)) => (here.authors, here.attributes.map(Attributes::into_relayed)),
            _ => self.fetch_metadata(job, &manifest, &self.metadata_sources(job, &bad_sources)).await?,
        };
        if job.cancelled.is_cancelled() {
            return Err(LibraryError::Cancelled);
        }
        // Without them, private files would arrive readable for all.
        let mut attributes = attributes.ok_or_else(|| LibraryError::NoSource(format!("the modes of {}", job.name)))?;
        if attributes.options.is_none() && !attributes.pushed {
            if let Some(options) = job.options.get() {
                attributes = attributes.with_options(options.clone());
            } else if let Some(Content::Received(received, _)) = local.map(|local| local.content) {
                attributes = attributes
                    .with_options(TransferOptions { begun_ms: Some(received.begun_ms), ..received.options.clone() });
            }
        }
        let sender = job.subject.transfer().expect("the job is on a transfer").sender.clone();
        let title = Title::new(&job.name, &sender.version());
        let title = Some(title.map_err(|error| LibraryError::BadPackage(error.to_string()))?);
        let receipt = Receipt { manifest, title, authors, attributes: None };
        let mut incoming = Incoming { receipt, sender, pushed_by: job.pusher() };
        incoming.set_attributes(attributes);
        Ok((incoming, bad_sources))
    }

    /// Chooses the next step. `is_resumed` says that a download of the transfer is under way at `to`.
    async fn next_step(
        self: &Arc<Self>,
        job: &Arc<Job>,
        (incoming, to): (&Incoming, &Destination),
        progress: &SharedProgress,
        is_resumed: bool,
    ) -> Result<(Work, Unfetched), LibraryError> {
        let (receiver, job, progress) = (Arc::clone(self), Arc::clone(job), Arc::clone(progress));
        let (incoming, to) = (incoming.clone(), to.clone());
        self.cx
            .blocking(move || {
                let work = to.root.folder_for_title(&job.name, Some(&incoming.sender));
                let library = &to.root.library;
                let paused_bytes = if library.paused(&work)?.is_some() { library.tidy_paused(&work)? } else { 0 };
                // Only a local request may override the space check. A sender repeats for other machines, and must not
                // fill this disk by that.
                let space_check = SpaceCheck {
                    paused_bytes,
                    is_resumed,
                    may_insist: job.pushed.is_none() && job.recorded.get().is_none(),
                };
                lock(&progress).next_step((&receiver.without_hidden_copies(incoming, &to), &to), space_check, &job)
            })
            .await
    }

    /// Starts or resumes the download, and copies the pieces that exist locally. Completes `incoming` by what an earlier
    /// attempt has saved.
    async fn open_for_received(
        self: &Arc<Self>,
        job: &Arc<Job>,
        incoming: &mut Incoming,
        to: &Destination,
        unfetched: Unfetched,
    ) -> Result<Fetched, LibraryError> {
        let (receiver, job, known, to) = (Arc::clone(self), Arc::clone(job), incoming.clone(), to.clone());
        let open = move || {
            let root = &to.root;
            let (work, params) = root.reserve(DownloadParams {
                package: job.package,
                name: job.name.clone(),
                version: job.version.clone(),
                install: false,
                held_by: None,
                had_by: job.past_holders().into_iter().collect(),
                authors: known.receipt.authors.clone(),
                sender: Some(known.sender.clone()),
                pushed_by: known.pushed_by,
                withdrawn_s: None,
            })?;
            let opened = begin(&known, &to, &work, &unfetched);
            if opened.is_err() && root.library.paused(&work)?.is_none() {
                // Forget the download, or it would fail again at each start of the node.
                root.save_params(&work, None)?;
            }
            let mut download = opened?;
            download.set_attributes(known.attributes())?;
            copy_made(&mut download, &to)?;
            let donors = receiver.donors(root, &to.location.top);
            reuse::fill(&mut download, (root, &[Places::ReceivedFolder(to.location.clone())]), &donors, &job)?;
            job.note_holders(params.had_by.iter().copied());
            Ok((Fetched { download, work, unfetched }, params))
        };
        let (fetched, params) = self.cx.blocking(open).await?;
        incoming.receipt.authors = params.authors;
        incoming.pushed_by = params.pushed_by;
        Ok(fetched)
    }
}

/// Starts or resumes the download in the work folder `work`. Blocks.
fn begin(
    incoming: &Incoming,
    to: &Destination,
    work: &str,
    unfetched: &Unfetched,
) -> Result<DiskDownload, LibraryError> {
    let (root, manifest) = (&to.root, &incoming.receipt.manifest);
    if root.library.paused(work)?.is_some_and(|paused| paused != manifest.id()) {
        root.library.rebase(work, manifest)?;
    }
    match root.library.download_for_received(work, Arc::clone(manifest), (&to.location, unfetched)) {
        Err(TransactionError::Store(StoreError::Name(names))) => Err(LibraryError::BadPackage(format!(
            "the disk of {} cannot hold the name of {names}",
            root.path.display()
        ))),
        opened => Ok(opened?),
    }
}

/// Takes the version file and the link list from the received folder's record, as far as they are still the same. Blocks.
fn copy_made(download: &mut DiskDownload, to: &Destination) -> Result<(), LibraryError> {
    let manifest = Arc::clone(download.manifest());
    for (index, file) in manifest.files().iter().enumerate() {
        let bytes = to.earlier.as_ref().and_then(|earlier| earlier.made(file)).unwrap_or_default();
        for (extent, bytes) in manifest.extents_of(index).zip(bytes.chunks(PIECE_BYTES as usize)) {
            match download.write_extent(Instant::now(), Extent(extent), bytes) {
                Ok(_) | Err(TransactionError::Extent(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}
