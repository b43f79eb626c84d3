//! Fetching a package: drives the *planner* (the `Download` state machine) with network and disk events,
//! then puts the package in place.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::unstable::{CongestedSeeders, Surroundings, Swarm};
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval, sleep, sleep_until},
};

use super::{
    Kind, LibraryError, Shared, State,
    checking::unpacker,
    disk::{Disk, DiskDownload, Written},
    held::Partial,
    jobs::{HOLDING, Job},
    lock, reuse,
    root::{Local, Purpose, Root},
    source::{Attachment, Command, EVENT_QUEUE_MAX, SourceEvent},
};
use crate::{
    library::{
        attributes::Attributes,
        author::Author,
        catalog::Holding,
        download::{Config, Download, End, Input, Output, RequestId, SOURCES_MAX, Why},
        manifest::Manifest,
        piece::Piece,
        sentinel::Title,
        store::StoreError,
        transaction::{Report, TransactionError},
    },
    platform::files::free_bytes,
};

/// Maximum number of sources that a job uses at a time; each needs a link.
const SOURCES_ASKED_MAX: usize = 32;
/// The interval between searches for sources, and between progress reports.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// A pushed job that waits for permission to install fails if the pushing peer is disconnected for this long.
const PUSHER_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of queued events that are handled before the planner runs again.
const EVENT_BATCH_MAX: usize = 64;

impl Shared {
    /// Fetches the job's package and puts it in place, replacing any other version or the `damaged` copy.
    pub(super) async fn fetch(
        self: &Arc<Self>,
        job: &Arc<Job>,
        install: bool,
        damaged: Option<Local>,
    ) -> Result<(), LibraryError> {
        let (root, _, paused) = self.place_for(job).await?;
        // A damaged copy is repaired from local data if possible. The job does not wait for a source to appear.
        let needs_holder = damaged.is_some() && paused.is_none();
        let no_source = || LibraryError::NoSource(format!("a whole copy of {} {}", job.name, job.version));
        let (manifest, liars) = match paused.or_else(|| damaged.as_ref()?.manifest().cloned()) {
            Some(manifest) => (manifest, BTreeSet::new()),
            None if needs_holder && self.holders(job).is_empty() => return Err(no_source()),
            None => self.fetch_manifest(job).await?,
        };
        let title = Title::new(&job.name, &job.version).map_err(|error| LibraryError::BadPackage(error.to_string()))?;
        let receipt = damaged.as_ref().and_then(Local::receipt).filter(|receipt| !receipt.authors.is_empty());
        let (authors, attributes) = match receipt {
            Some(receipt) => (receipt.authors.clone(), receipt.attributes.clone()),
            None => self.fetch_metadata(job, &manifest, &self.metadata_sources(job, &liars)).await?,
        };
        let purpose = Purpose {
            package: job.package,
            name: title.name.clone(),
            version: title.version.clone(),
            install,
            held_by: job.pushed.as_ref().filter(|pushed| pushed.hold).map(|pushed| pushed.by),
            had_by: lock(&job.past_holders).iter().copied().collect(),
            authors,
        };
        let (folder, Purpose { had_by, authors, .. }, opened) =
            self.open_download(job, &root, purpose, (&manifest, attributes)).await?;
        lock(&job.past_holders).extend(had_by);
        let Some((opened, attributes)) = opened else {
            let result = self.put_in_place(job, &root, &folder, None, authors, install).await;
            self.refresh();
            return result;
        };
        if needs_holder && !opened.have().is_full() && self.holders(job).is_empty() {
            drop(opened);
            self.abandon(&root, folder).await?;
            return Err(no_source());
        }
        let partial = Arc::new(Partial {
            root: Arc::clone(&root),
            folder: folder.clone(),
            title,
            manifest,
            authors: authors.clone(),
            attributes,
            have: Mutex::new(opened.have().clone()),
        });
        lock(&self.state).partials.insert(job.package, Arc::clone(&partial));
        self.refresh();
        let result = async {
            let download = self.fetch_pieces(job, opened, &partial, liars).await?;
            self.wait_for_pusher(job).await?;
            self.put_in_place(job, &root, &folder, Some(download), authors, install).await
        };
        let result = result.await;
        lock(&self.state).partials.remove(&job.package);
        if job.cancelled.is_cancelled() && result.is_err() {
            self.abandon(&root, folder).await?;
        }
        self.refresh();
        result
    }

    /// The peers to ask for the authors of the job's package: the pushing peer, or else all holders that are not in `liars`.
    fn metadata_sources(&self, job: &Job, liars: &BTreeSet<PeerId>) -> Vec<PeerId> {
        let mut holders: Vec<PeerId> = self.holders(job).difference(liars).copied().collect();
        fastrand::shuffle(&mut holders);
        job.pushed.as_ref().map_or(holders, |pushed| vec![pushed.by])
    }

    /// Reserves a folder, starts or resumes the download there, and copies the pieces that exist locally. Returns the
    /// folder, the saved download parameters, and the download with its attributes. The download is `None` if an
    /// earlier attempt has already been committed.
    async fn open_download(
        self: &Arc<Self>,
        job: &Arc<Job>,
        root: &Arc<Root>,
        purpose: Purpose,
        (manifest, attributes): (&Arc<Manifest>, Option<Attributes>),
    ) -> Result<(String, Purpose, Option<(DiskDownload, Option<Attributes>)>), LibraryError> {
        job.set_phase("running", "checking");
        let (shared, job, root, manifest) = (Arc::clone(self), Arc::clone(job), Arc::clone(root), Arc::clone(manifest));
        self.blocking(move || {
            let (folder, purpose) = root.reserve(purpose)?;
            let opened = begin(&root, &folder, &manifest);
            if opened.is_err() && root.library.paused(&folder)?.is_none() {
                // Forget the download, or it would fail again at each start of the node.
                root.save_purpose(&folder, None)?;
            }
            let Some(mut download) = opened? else { return Ok((folder, purpose, None)) };
            let attributes = match attributes {
                Some(attributes) => download.set_attributes(&attributes).map(|()| Some(attributes))?,
                None => download.attributes()?,
            };
            let keep_going = || !job.cancel.is_cancelled() && !shared.stop.is_cancelled();
            reuse::fill(&mut download, (&root, &folder), &shared.donors(&root, &folder), &job, &keep_going)?;
            Ok((folder, purpose, Some((download, attributes))))
        })
        .await
    }

    async fn abandon(&self, root: &Arc<Root>, folder: String) -> Result<(), LibraryError> {
        let abandon = move |root: &Root| {
            root.save_purpose(&folder, None)?;
            Ok(root.library.abandon(&folder)?)
        };
        root.operate(self, abandon).await
    }

    /// Removes the partial download that a finished job has left behind.
    pub(super) async fn discard(&self, job: &Job) -> Result<(), LibraryError> {
        if lock(&self.state).jobs.on_package(job.package).is_some() {
            return Err(LibraryError::Busy(format!("another job is fetching {}", job.name)));
        }
        let (root, folder, paused) = self.place_for(job).await?;
        if paused.is_some() { self.abandon(&root, folder).await } else { Ok(()) }
    }

    /// Returns the root and the folder for the job's package, and the manifest of its paused download there, if any.
    async fn place_for(&self, job: &Job) -> Result<(Arc<Root>, String, Option<Arc<Manifest>>), LibraryError> {
        let mut roots: Vec<Arc<Root>> = lock(&self.state).roots().filter(|root| !root.is_outbox).cloned().collect();
        if roots.is_empty() && !self.stop.is_cancelled() {
            return Err(lock(&self.state).no_root());
        }
        let first = roots.first().cloned();
        roots.retain(|root| !root.is_read_only());
        if let Some(root) = first.filter(|_| roots.is_empty()) {
            let reason = root.library.read_only().unwrap_or_default();
            let text = format!("no shared folder can be written; {}: {reason}", root.path.display());
            return Err(LibraryError::BadRoot(text));
        }
        let (name, package) = (job.name.clone(), job.package);
        self.blocking(move || {
            // Prefer the root with a paused download or another version of the package; otherwise use the first root.
            let mut best = None;
            for root in &roots {
                let folder = root.folder_for_title(&name);
                let paused = root.library.paused(&folder)?;
                if let Some(bytes) = paused
                    && let Ok(manifest) = Manifest::decode(&bytes)
                    && manifest.id() == package
                {
                    return Ok((Arc::clone(root), folder, Some(Arc::new(manifest))));
                }
                if best.is_none() && root.library.owned(&folder)?.is_some() {
                    best = Some(Arc::clone(root));
                }
            }
            let root = best.or_else(|| roots.first().cloned()).ok_or(LibraryError::Unavailable)?;
            let folder = root.folder_for_title(&name);
            Ok((root, folder, None))
        })
        .await
    }

    async fn fetch_pieces(
        self: &Arc<Self>,
        job: &Arc<Job>,
        download: DiskDownload,
        partial: &Arc<Partial>,
        liars: BTreeSet<PeerId>,
    ) -> Result<DiskDownload, LibraryError> {
        job.set_phase("running", "fetching");
        let manifest = Arc::clone(download.manifest());
        let (now, have) = (Instant::now(), download.have().clone());
        let mut planner = Download::new(manifest.piece_sizes(), have, Config::default(), fastrand::Rng::new(), now);
        planner.set_own_id(self.me);
        liars.into_iter().for_each(|source| planner.handle_input(now, Input::Misbehaved { source }));
        let (disk, mut written) = Disk::start(self, download, Arc::clone(partial));
        let (events, mut inbox) = mpsc::channel(EVENT_QUEUE_MAX);
        let mut fetch = Fetch {
            shared: Arc::clone(self),
            job: Arc::clone(job),
            manifest,
            planner,
            disk,
            events,
            sources: BTreeMap::new(),
            left_out: BTreeSet::new(),
            congested: CongestedSeeders::default(),
            pieces: BTreeMap::new(),
        };
        let gone =
            || LibraryError::BadRoot(format!("{} was removed, replaced or emptied", partial.root.path.display()));
        let outcome = partial.root.closed_token.run_until_cancelled(fetch.run(&mut inbox, &mut written)).await;
        let outcome = outcome.unwrap_or_else(|| Err(gone()));
        // Drop the receivers, so that no sender blocks on a full queue.
        drop((inbox, written));
        let peers: Vec<PeerId> = fetch.sources.keys().copied().collect();
        for peer in peers {
            fetch.detach(&peer, Command::Detach(job.id));
        }
        let download = fetch.disk.finish().await;
        outcome?;
        download
    }

    /// If the job is a push with `hold` set, waits until the pushing peer allows the installation.
    async fn wait_for_pusher(&self, job: &Job) -> Result<(), LibraryError> {
        let Some(pushed) = job.pushed.as_ref().filter(|pushed| pushed.hold) else { return Ok(()) };
        job.set_phase("waiting", HOLDING);
        loop {
            tokio::select! {
                () = pushed.proceed.cancelled() => return Ok(()),
                () = job.cancelled.cancelled() => return Err(LibraryError::Cancelled),
                () = self.stop.cancelled() => return Err(LibraryError::Unavailable),
                () = sleep(TICK_INTERVAL) => {}
            }
            if lock(&pushed.last_heard).elapsed() > PUSHER_TIMEOUT {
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
        job.set_phase("running", if install { "unpacking" } else { "committing" });
        let (job, folder) = (Arc::clone(job), folder.to_owned());
        let holders = |state: &State| -> Vec<PeerId> {
            let all = state.merged.holders(job.package).filter(|(_, holding)| *holding > Holding::Partial);
            all.map(|(peer, _)| peer).collect()
        };
        let sources = holders(&lock(&self.state));
        root.operate(self, move |root| {
            let installed = root.library.installed(&folder)?;
            let before = root.packages().get(&folder).cloned();
            if let Some(before) = before.as_ref().filter(|_| authors.is_empty() && job.kind == Kind::Update) {
                authors = before.authors().to_vec();
            }
            let report = match download {
                // An existing installation is updated together with the package.
                Some(download) => {
                    let unpacker = (install || installed.is_some()).then(unpacker);
                    download.commit_reporting(&job.name, authors, unpacker, &job.cancel)?
                }
                None if install && installed != Some(job.package) => {
                    root.library.install_reporting(&folder, job.package, unpacker(), &job.cancel)?
                }
                None => Report::default(),
            };
            root.save_purpose(&folder, None)?;
            if let Err(error) = root.save_sources(&folder, job.package, sources) {
                tracing::warn!(name = job.name, %error, "will not know later where a package has come from");
            }
            job.note_outcome(before.and_then(|before| replacement_note(&job, &before)), &report);
            root.record_arrival(&folder, job.package)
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
fn begin(root: &Root, folder: &str, manifest: &Arc<Manifest>) -> Result<Option<DiskDownload>, LibraryError> {
    if root.library.paused(folder)?.is_none() {
        check_room(root, manifest)?;
    }
    match root.library.download(folder, Arc::clone(manifest)) {
        // The paused download is of another version, which is no longer wanted.
        Err(TransactionError::OtherDownload { .. }) => {
            root.library.rebase(folder, manifest)?;
            Ok(Some(root.library.download(folder, Arc::clone(manifest))?))
        }
        Err(TransactionError::InPlace(_)) => Ok(None),
        Err(TransactionError::Store(StoreError::Name(path))) => {
            root.library.abandon(folder)?;
            let name = path.rsplit_once("/new/").map_or(&*path, |(_, name)| name);
            let disk = root.path.display();
            Err(LibraryError::BadPackage(format!("the disk of {disk} cannot hold the name of {name}")))
        }
        opened => Ok(Some(opened?)),
    }
}

/// Fails if the disk seems too small for the package. Sparse files may need less space, so the user can override the
/// check by requesting the same package again.
fn check_room(root: &Root, manifest: &Manifest) -> Result<(), LibraryError> {
    let Some(free) = free_bytes(&root.path).ok().filter(|free| *free < manifest.bytes()) else { return Ok(()) };
    if lock(&root.too_large).replace(manifest.id()) == Some(manifest.id()) {
        return Ok(());
    }
    let [needed, free] = [manifest.bytes(), free].map(|bytes| bytes.div_ceil(1_000_000));
    Err(LibraryError::DiskFull(format!("it needs {needed} MB, and {} has {free} MB of room", root.path.display())))
}

/// The state of a running download.
struct Fetch {
    shared: Arc<Shared>,
    job: Arc<Job>,
    manifest: Arc<Manifest>,
    planner: Download,
    disk: Disk,
    events: mpsc::Sender<(PeerId, SourceEvent)>,
    sources: BTreeMap<PeerId, mpsc::Sender<Command>>,
    /// The sources that misbehaved; they are not used again.
    left_out: BTreeSet<PeerId>,
    congested: CongestedSeeders,
    /// Received pieces that wait for the planner to store or discard them.
    pieces: BTreeMap<(PeerId, RequestId, Piece), Vec<u8>>,
}

impl Fetch {
    async fn run(
        &mut self,
        inbox: &mut mpsc::Receiver<(PeerId, SourceEvent)>,
        written: &mut mpsc::Receiver<Written>,
    ) -> Result<(), LibraryError> {
        let mut look = interval(TICK_INTERVAL);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut now = Instant::now();
        loop {
            self.carry_out(now);
            if self.planner.is_complete() {
                self.report_progress();
                return Ok(());
            }
            let due = self.planner.poll_timeout().unwrap_or_else(|| Instant::now() + Duration::from_secs(3600));
            tokio::select! {
                biased;
                () = self.job.cancelled.cancelled() => return Err(LibraryError::Cancelled),
                () = self.shared.stop.cancelled() => return Err(LibraryError::Unavailable),
                Some(first) = written.recv() => {
                    now = Instant::now();
                    let mut next = Some(first);
                    while let Some(done) = next {
                        self.on_written(now, done)?;
                        next = written.try_recv().ok();
                    }
                }
                () = sleep_until(due.into()) => {
                    now = Instant::now();
                    self.planner.handle_timeout(now);
                }
                Some((peer, event)) = inbox.recv() => {
                    now = Instant::now();
                    self.on_event(now, peer, event);
                    for _ in 0..EVENT_BATCH_MAX {
                        let Ok((peer, event)) = inbox.try_recv() else { break };
                        self.on_event(now, peer, event);
                    }
                }
                _ = look.tick() => {
                    let around = self.surroundings().await;
                    now = Instant::now();
                    self.look_for_sources(now, around.as_ref());
                    self.planner.set_surroundings(now, around);
                    self.report_progress();
                    if self.planner.explain() == Why::NoSource {
                        self.shared.check_unchanged(&self.job)?;
                    }
                }
            }
        }
    }

    /// The peers that offer the package, except for those that are left out.
    fn swarm(&self) -> Swarm {
        let mut swarm = Swarm::default();
        let state = lock(&self.shared.state);
        for (peer, holding) in state.merged.holders(self.job.package).filter(|(peer, _)| !self.left_out.contains(peer))
        {
            if holding > Holding::Partial { &mut swarm.seeders } else { &mut swarm.fetchers }.insert(peer);
        }
        swarm
    }

    /// Asks the core where the peers are. `None` if no narrow link is known.
    async fn surroundings(&mut self) -> Option<Surroundings> {
        let (me, pusher) = (self.shared.me, self.job.pushed.as_ref().map(|pushed| pushed.by));
        let (swarm, port) = (self.swarm(), &self.shared.port);
        // A pushing peer divides the pieces among its near targets itself.
        if pusher.is_none() {
            self.congested.update(&swarm, &port.watch_paths(CongestedSeeders::candidates(&swarm)).await);
        }
        let positions = port.positions(self.planner.in_flight_bytes() > 0).await;
        self.congested.put_outside(me, &swarm, positions.map(|peers| Surroundings { me, peers, pusher }))
    }

    fn report_progress(&self) {
        let labels = |peer: &str| lock(&self.shared.state).labels.get(peer).cloned();
        self.job.set_fetch_progress(self.planner.progress(), self.planner.explain(), labels);
    }

    /// Carries out the planner's pending outputs.
    fn carry_out(&mut self, now: Instant) {
        while let Some(output) = self.planner.poll_output(now) {
            match output {
                Output::Request { source, request, pieces } => {
                    if !self.send_command(source, Command::Pieces(self.job.id, request, pieces)) {
                        let end = End::Busy(Duration::ZERO);
                        self.planner.handle_input(now, Input::Ended { source, request, end });
                    }
                }
                Output::Cancel { source, request, piece } => {
                    // If the cancellation cannot be queued, the only harm is that an unneeded piece arrives.
                    self.send_command(source, Command::Cancel(self.job.id, request, piece));
                }
                Output::Store { source, request, piece } => match self.pieces.remove(&(source, request, piece)) {
                    Some(bytes) => self.disk.write(source, piece, bytes),
                    None => self.planner.handle_input(now, Input::Corrupt { source, piece }),
                },
                Output::Discard { source, request, piece } => {
                    let bytes = self.pieces.remove(&(source, request, piece));
                    self.shared.buffers.give(bytes.unwrap_or_default());
                }
                Output::Quarantine { source, fault } => {
                    tracing::warn!(job = self.job.id, peer = %source, %fault, "left out a source");
                    self.left_out.insert(source);
                    self.detach(&source, Command::LeaveOut(self.job.id));
                }
                Output::Complete => {}
            }
        }
    }

    /// Queues `command` for `source`. Returns whether it was queued.
    fn send_command(&self, source: PeerId, command: Command) -> bool {
        let taken = self.sources.get(&source).is_some_and(|commands| commands.try_send(command).is_ok());
        if !taken {
            tracing::debug!(peer = %source, "a source takes no more requests");
        }
        taken
    }

    fn on_written(&mut self, now: Instant, written: Written) -> Result<(), LibraryError> {
        match written {
            Written::Input(input) => self.planner.handle_input(now, input),
            Written::Failed(error) => return Err(error),
        }
        Ok(())
    }

    fn on_event(&mut self, now: Instant, source: PeerId, event: SourceEvent) {
        if !self.sources.contains_key(&source) {
            return;
        }
        match event {
            SourceEvent::Up(have) => self.planner.handle_input(now, Input::SourceUp { source, have }),
            SourceEvent::Has(ranges) => {
                for (first, end) in ranges {
                    self.planner.handle_input(now, Input::SourceHas { source, pieces: first..end });
                }
            }
            // The source may just be committing its own download.
            // It is attached again if it still advertises the package.
            SourceEvent::Down => {
                self.planner.handle_input(now, Input::SourceDown { source });
                self.detach(&source, Command::Detach(self.job.id));
            }
            SourceEvent::Block { request, piece, bytes, whole } => {
                let is_whole = whole.is_some();
                if let Some(whole) = whole {
                    self.pieces.insert((source, request, piece), whole);
                }
                self.planner.handle_input(now, Input::Received { source, request, piece, bytes });
                // Drop a complete piece that the planner neither stores nor discards.
                if is_whole {
                    self.carry_out(now);
                    self.pieces.remove(&(source, request, piece));
                }
            }
            SourceEvent::Ended(request, end) => self.planner.handle_input(now, Input::Ended { source, request, end }),
            // A fetch pushes nothing, so it ignores push states.
            SourceEvent::Push(_) => {}
            SourceEvent::Misbehaved(reason) => {
                tracing::debug!(peer = %source, reason, "a source broke the protocol");
                self.planner.handle_input(now, Input::Misbehaved { source });
            }
        }
    }

    /// Chooses the peers to fetch from. Current sources are kept, unless the selection by site prefers other peers.
    fn choose_sources(&self, around: Option<&Surroundings>) -> BTreeSet<PeerId> {
        let mut holders: Vec<PeerId> = self.shared.holders(&self.job).difference(&self.left_out).copied().collect();
        fastrand::shuffle(&mut holders);
        holders.sort_by_key(|peer| !self.sources.contains_key(peer));
        let room = SOURCES_ASKED_MAX.min(SOURCES_MAX - self.left_out.len().min(SOURCES_MAX));
        let Some(around) = around else { return holders.into_iter().take(room).collect() };
        let whole = self.swarm().seeders;
        around.choose(&holders, |peer| whole.contains(peer), room)
    }

    fn look_for_sources(&mut self, now: Instant, around: Option<&Surroundings>) {
        self.leave_out_misstated(now);
        // Carry out the planner's quarantine outputs before choosing sources.
        self.carry_out(now);
        let holders = self.choose_sources(around);
        let gone: Vec<PeerId> = self.sources.keys().filter(|peer| !holders.contains(peer)).copied().collect();
        for peer in gone {
            self.detach(&peer, Command::Detach(self.job.id));
            self.planner.handle_input(now, Input::SourceDown { source: peer });
        }
        let new: Vec<PeerId> = holders.into_iter().filter(|peer| !self.sources.contains_key(peer)).collect();
        for peer in new {
            let commands = self.shared.source(peer);
            let attach = Command::Attach(self.job.id, Attachment::new(Arc::clone(&self.manifest), self.events.clone()));
            if commands.try_send(attach).is_ok() {
                self.sources.insert(peer, commands);
            }
        }
    }

    /// Excludes from this download the sources that advertise the package with a size that differs from the manifest's.
    fn leave_out_misstated(&mut self, now: Instant) {
        let liars: Vec<PeerId> = lock(&self.shared.state).merged.misstating(&self.manifest).collect();
        for source in liars {
            if self.left_out.insert(source) {
                tracing::warn!(job = self.job.id, peer = %source, "a source offers a package with a wrong size");
                self.planner.handle_input(now, Input::Misbehaved { source });
            }
        }
    }

    fn detach(&mut self, peer: &PeerId, command: Command) {
        self.pieces.retain(|(source, ..), _| source != peer);
        if let Some(commands) = self.sources.remove(peer) {
            let _ = commands.try_send(command);
        }
    }
}
