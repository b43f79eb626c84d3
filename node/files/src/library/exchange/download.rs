//! The IO loop of a download: drives the *planner* (the [`Download`] state machine) with network and disk events.
//!
//! As in BitTorrent, a *seeder* has the whole package. In a push, the targets instead form a *ring*, in which each fetches
//! from its neighbours. A *site* is a group of nodes with a fast network between them; its nodes share what crosses a slow
//! link.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, sort};
use banyan_library::{
    CongestedSeeders, Swarm, Topology,
    download::{Bottleneck, Download, End, Input, Output, RequestId, SOURCES_MAX, WINDOW_BYTES},
    manifest::Manifest,
    piece::Piece,
};
use banyan_system::logging;
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval, sleep_until},
};

use super::{
    Exchange,
    client::{Attachment, Command, EVENT_QUEUE_MAX, SourceEvent},
    cut_through::CutThrough,
    disk::{Disk, DiskDownload, Received},
};
use crate::library::{
    error::LibraryError,
    jobs::{Job, Phase},
    packages::Partial,
};

/// Maximum number of sources that a job uses at a time; each needs a link.
const SOURCES_ASKED_MAX: usize = 32;
/// The interval between searches for sources, and between progress reports.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of queued events that are handled before the planner runs again.
const EVENT_BATCH_MAX: usize = 64;

impl Exchange {
    /// Fetches the pieces that `download` lacks, from any holders but the `bad_sources`, which have sent a wrong manifest.
    pub(crate) async fn fetch_pieces(
        self: &Arc<Self>,
        job: &Arc<Job>,
        download: DiskDownload,
        partial: &Arc<Partial>,
        bad_sources: BTreeSet<PeerId>,
    ) -> Result<DiskDownload, LibraryError> {
        job.set_running(Phase::Fetching);
        let manifest = Arc::clone(download.manifest());
        let (now, have) = (Instant::now(), download.have().clone());
        let mut planner = Download::new(manifest.piece_sizes(), have, WINDOW_BYTES, fastrand::Rng::new(), now);
        planner.set_own_id(self.cx.me);
        bad_sources.into_iter().for_each(|source| planner.handle_input(now, Input::Misbehaved { source }));
        let is_alone = job.pushed.as_ref().is_some_and(|pushed| pushed.peers.is_empty());
        let disk = Disk::new(download, Arc::clone(partial), !is_alone);
        let (events, mut inbox) = mpsc::channel(EVENT_QUEUE_MAX);
        let cut_through = Arc::new(CutThrough::new(Arc::clone(&manifest), self.news.clone()));
        self.set_cut_through(job.package, Some(Arc::clone(&cut_through)));
        let mut fetch = Fetch {
            exchange: Arc::clone(self),
            job: Arc::clone(job),
            manifest,
            planner,
            disk,
            events,
            sources: BTreeMap::new(),
            left_out: BTreeSet::new(),
            congested: CongestedSeeders::default(),
            pieces: BTreeMap::new(),
            cut_through,
        };
        let gone =
            || LibraryError::BadRoot(format!("{} was removed, replaced or emptied", partial.root.path.display()));
        let outcome = partial.root.closed_token.run_until_cancelled(fetch.run(&mut inbox)).await;
        let outcome = outcome.unwrap_or_else(|| Err(gone()));
        // Drop the receiver, so that no sender blocks on a full queue.
        drop(inbox);
        fetch.cut_through.set_in_ring(false);
        self.set_cut_through(job.package, None);
        let peers: Vec<PeerId> = fetch.sources.keys().copied().collect();
        for peer in peers {
            fetch.detach(&peer, Command::Detach(job.id));
        }
        let download = fetch.disk.finish().await;
        outcome?;
        download
    }
}

/// The state of a running download.
struct Fetch {
    exchange: Arc<Exchange>,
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
    pieces: BTreeMap<(PeerId, RequestId, Piece), Received>,
    cut_through: Arc<CutThrough>,
}

impl Fetch {
    async fn run(&mut self, inbox: &mut mpsc::Receiver<(PeerId, SourceEvent)>) -> Result<(), LibraryError> {
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut now, mut is_first_tick) = (Instant::now(), true);
        loop {
            self.carry_out(now);
            if self.planner.is_complete() {
                self.report_progress();
                return Ok(());
            }
            let due = self.planner.poll_timeout().unwrap_or_else(|| Instant::now() + Duration::from_hours(1));
            tokio::select! {
                biased;
                error = self.job.interrupted() => return Err(error),
                results = self.disk.results() => {
                    now = Instant::now();
                    for input in results? {
                        if let Input::Stored { piece, .. } = input {
                            self.cut_through.on_stored(piece);
                        }
                        self.planner.handle_input(now, input);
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
                _ = tick.tick() => {
                    let swarm = self.swarm();
                    let around = self.surroundings(&swarm).await;
                    now = Instant::now();
                    self.update_topology(now, around.as_ref());
                    self.update_sources(now, &swarm, around.as_ref());
                    // Do not report the job as waiting while sources that were only just asked have yet to answer.
                    if !std::mem::take(&mut is_first_tick) || self.sources.is_empty() {
                        self.report_progress();
                    }
                    if self.planner.explain() == Bottleneck::NoSource {
                        self.exchange.check_unchanged(&self.job)?;
                        self.check_sender()?;
                    }
                }
            }
        }
    }

    /// Fails if the package is a transfer whose sender was quarantined. Its file has changed without a new date, and no
    /// other source will turn up.
    fn check_sender(&self) -> Result<(), LibraryError> {
        let is_left_out = self.job.pushed.as_ref().is_some_and(|pushed| self.left_out.contains(&pushed.by));
        if is_left_out && self.job.is_transfer() {
            return Err(LibraryError::Changed(format!("{} has changed while it was being sent", self.job.name)));
        }
        Ok(())
    }

    /// The peers that offer the package, except for those that are left out.
    fn swarm(&self) -> Swarm {
        let mut swarm = self.exchange.packages.swarm(self.job.package);
        swarm.seeders.retain(|peer| !self.left_out.contains(peer));
        swarm.fetchers.retain(|peer| !self.left_out.contains(peer));
        swarm
    }

    /// Asks the core where the peers are. `None` if no slow link between sites is known.
    async fn surroundings(&mut self, swarm: &Swarm) -> Option<Topology> {
        let (me, pusher) = (self.exchange.cx.me, self.job.pushed.as_ref().map(|pushed| pushed.by));
        let port = &self.exchange.cx.port;
        // A pushing peer divides the pieces among its near targets itself.
        if pusher.is_none() {
            self.congested.update(swarm, &port.watch_paths(CongestedSeeders::candidates(swarm)).await);
        }
        // A ring saturates every link, so its nodes would mistake each other's queues for slow links. So only the pushing
        // node looks for those.
        let positions = port.positions(self.planner.in_flight_bytes() > 0 && !self.cut_through.is_in_ring()).await;
        self.congested.put_outside(me, swarm, positions.map(|peers| Topology { me, peers, pusher }))
    }

    /// Tells the planner whether this node is in the ring of a push, or else divides the pieces within its site.
    fn update_topology(&mut self, now: Instant, around: Option<&Topology>) {
        let ring = match (&self.job.pushed, around) {
            (Some(pushed), Some(around)) => around.ring(&pushed.peers),
            (Some(pushed), None) => Some(pushed.peers.clone()),
            (None, _) => None,
        };
        match ring {
            Some(members) if !members.is_empty() => {
                self.planner.join_ring(members);
                self.planner.set_topology(now, None);
            }
            _ => self.planner.set_topology(now, around.cloned()),
        }
    }

    fn report_progress(&self) {
        let labels = |peer: &PeerId| self.exchange.packages.label(peer);
        self.job.set_fetch_progress(self.planner.progress(), self.planner.explain(), labels);
    }

    /// Carries out the planner's pending outputs.
    fn carry_out(&mut self, now: Instant) {
        while let Some(output) = self.planner.poll_output(now) {
            match output {
                Output::Request { source, request, pieces } => {
                    self.cut_through.on_requested(source, pieces.clone());
                    if !self.send_command(source, Command::Pieces(self.job.id, request, pieces)) {
                        let end = End::Busy(Duration::ZERO);
                        self.planner.handle_input(now, Input::Ended { source, request, end });
                    }
                }
                Output::Cancel { source, request, piece } => {
                    self.cut_through.end(source, |other| other == piece);
                    // If the cancellation cannot be queued, the only harm is that an unneeded piece arrives.
                    self.send_command(source, Command::Cancel(self.job.id, request, piece));
                }
                Output::Store { source, request, piece } => match self.pieces.remove(&(source, request, piece)) {
                    Some(received) => self.disk.store(source, piece, received),
                    None => self.planner.handle_input(now, Input::Corrupt { source, piece }),
                },
                Output::Discard { source, request, piece } => drop(self.pieces.remove(&(source, request, piece))),
                Output::Quarantine { source, fault } => {
                    logging::warn!(job = self.job.id, peer = %source, %fault, "dropped a source");
                    self.left_out.insert(source);
                    self.detach(&source, Command::LeaveOut(self.job.id));
                }
                Output::Complete => {}
            }
        }
        // Drop the complete pieces that the planner neither stores nor discards.
        self.pieces.clear();
    }

    /// Queues `command` for `source`. Returns whether it was queued.
    fn send_command(&self, source: PeerId, command: Command) -> bool {
        let taken = self.sources.get(&source).is_some_and(|commands| commands.try_send(command).is_ok());
        if !taken {
            logging::debug!(peer = %source, "a source takes no more requests");
        }
        taken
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
                // Its complete pieces go to the disk first.
                self.carry_out(now);
                self.detach(&source, Command::Detach(self.job.id));
            }
            SourceEvent::Block { request, piece, bytes, whole } => {
                self.exchange.cx.pace.note_moved(bytes.into());
                if let Some(whole) = whole {
                    self.pieces.insert((source, request, piece), whole);
                }
                self.planner.handle_input(now, Input::Received { source, request, piece, bytes });
            }
            SourceEvent::Ended(request, end) => self.planner.handle_input(now, Input::Ended { source, request, end }),
            // A fetch pushes nothing, so it ignores push states.
            SourceEvent::Push(_) => {}
            SourceEvent::Misbehaved(reason) => {
                logging::debug!(peer = %source, reason, "a source broke the protocol");
                self.planner.handle_input(now, Input::Misbehaved { source });
            }
        }
    }

    /// Chooses the peers to fetch from. Current sources are kept, unless the ring or the selection by site prefers others.
    fn choose_sources(&mut self, now: Instant, swarm: &Swarm, around: Option<&Topology>) -> BTreeSet<PeerId> {
        let mut holders: Vec<PeerId> = self.exchange.holders(&self.job).difference(&self.left_out).copied().collect();
        let followed = self.planner.ring_sources(now);
        self.cut_through.set_in_ring(followed.is_some());
        if let (Some(followed), Some(pushed)) = (followed, &self.job.pushed) {
            // Whoever has the package without being in the ring helps as in any download.
            let offered_by = self.job.offered_by();
            let helps = |peer: &PeerId| {
                around.is_none_or(|around| around.is_near(peer))
                    && !pushed.peers.contains(peer)
                    && (swarm.seeders.contains(peer) || offered_by.contains(peer))
            };
            let is_needed = |peer: &PeerId| *peer == pushed.by || followed.contains(peer);
            holders.retain(|peer| is_needed(peer) || helps(peer));
            sort::by_key(&mut holders, |peer| (!is_needed(peer), !self.sources.contains_key(peer)));
            return holders.into_iter().take(SOURCES_ASKED_MAX.max(followed.len() + 1)).collect();
        }
        fastrand::shuffle(&mut holders);
        sort::by_key(&mut holders, |peer| !self.sources.contains_key(peer));
        let room = SOURCES_ASKED_MAX.min(SOURCES_MAX - self.left_out.len().min(SOURCES_MAX));
        let Some(around) = around else { return holders.into_iter().take(room).collect() };
        around.choose(&holders, |peer| swarm.seeders.contains(peer), room)
    }

    fn update_sources(&mut self, now: Instant, swarm: &Swarm, around: Option<&Topology>) {
        self.leave_out_misstated(now);
        // Carry out the planner's quarantine outputs before choosing sources.
        self.carry_out(now);
        let holders = self.choose_sources(now, swarm, around);
        let gone: Vec<PeerId> = self.sources.keys().filter(|peer| !holders.contains(peer)).copied().collect();
        for peer in gone {
            self.detach(&peer, Command::Detach(self.job.id));
            self.planner.handle_input(now, Input::SourceDown { source: peer });
        }
        let new: Vec<PeerId> = holders.into_iter().filter(|peer| !self.sources.contains_key(peer)).collect();
        for peer in new {
            let commands = self.exchange.source(peer);
            let attachment = Attachment {
                manifest: Arc::clone(&self.manifest),
                events: self.events.clone(),
                offer: None,
                cut_through: Some(Arc::clone(&self.cut_through)),
            };
            if commands.try_send(Command::Attach(self.job.id, attachment)).is_ok() {
                self.sources.insert(peer, commands);
            }
        }
    }

    /// Excludes from this download the sources that advertise the package with a size that differs from the manifest's.
    fn leave_out_misstated(&mut self, now: Instant) {
        for source in self.exchange.packages.misstating(&self.manifest) {
            if self.left_out.insert(source) {
                logging::warn!(job = self.job.id, peer = %source, "a source offers a package with a wrong size");
                self.planner.handle_input(now, Input::Misbehaved { source });
            }
        }
    }

    fn detach(&mut self, peer: &PeerId, command: Command) {
        self.pieces.retain(|(source, ..), _| source != peer);
        self.cut_through.end(*peer, |_| true);
        if let Some(commands) = self.sources.remove(peer) {
            let _ = commands.try_send(command);
        }
    }
}
