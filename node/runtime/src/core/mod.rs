//! The core task: the node's event loop. It owns the [`Mesh`] state machine, feeds it the inputs of links, host and users, and
//! carries out its outputs.
//!
//! It never waits for a peer: control messages go into bounded queues, and objects bypass it (see [`super::data`]).
//! When a queue is full, a gossip message is dropped, since anti-entropy repairs the loss. If an essential message does
//! not fit, the link is closed.
//!
//! A *row* is one node's entry in the gossiped peer table. The *ring* is the ring buffer that holds a track's recent objects.
//! An *inquiry* is a scatter-gather query to all nodes. A *census* is a scatter-gather query for what gossip omits in a large
//! mesh.

mod addresses;
mod calls;
mod census;
mod change;
mod circuits;
pub(crate) mod diagnostics;
mod events;
pub(crate) mod forgetting;
pub mod gauges;
mod handover;
mod heartbeat;
mod holds;
mod inquiries;
mod keys;
mod lag;
mod links;
mod mismatches;
mod network_paths;
mod prefixes;
mod probes;
pub mod readiness;
mod repairs;
pub(crate) mod review;
mod roster;
mod saving;
mod sites;
mod spares;
mod subsystems;
mod successors;
pub(crate) mod tracks;
mod unreached;
mod user_events;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use banyan_gossip::{Keys, PeerId, TrackName};
use banyan_proto::{
    mesh::{self, Mesh, Query, inspect, repairs::RepairLog},
    relay::{
        TrackConfig,
        memory::{RINGS_BYTES_MAX, Shares},
    },
    views::{Event, Status},
};
use banyan_system::{logging, now_ms, pace::SharedPace, problems::Problems};
use banyan_transport::host::{Host, HostEvent, Multiaddr};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep_until,
};

use super::{
    control::{FromLink, Hello},
    delivery::{collection::ReceiptCollector, ledger::Ledger},
    event_log::EventLog,
    meters::Meters,
    state::{data_dir::DataDir, members, publications::Publications, saver::Saver, uplinks::Uplinks},
    types::NodeError,
};
use addresses::OwnAddresses;
pub(crate) use calls::{Call, CoreQueue};
pub(crate) use change::Members;
pub use change::check_tags;
use circuits::Circuits;
pub(crate) use forgetting::MemberState;
pub(crate) use heartbeat::Heartbeat;
use holds::Holds;
use links::LinkHandle;
use mismatches::Mismatches;
pub(crate) use probes::Answer;
use probes::Probes;
use roster::Roster;
pub(crate) use saving::AddressBookSaver;
use sites::OwnSite;
pub use sites::check_site;
use spares::Spares;
pub(crate) use subsystems::{SubsystemQueues, Subsystems};
use successors::Successors;
pub(super) use tracks::REPUBLISH_WAIT_MAX;
use tracks::{LocalTrack, Publication, Retained};
use unreached::Unreached;
use user_events::UserEvents;

/// The components that the core task starts with.
pub(crate) struct Parts {
    pub(crate) mesh: Mesh,
    pub(crate) host: Host,
    pub(crate) host_events: mpsc::Receiver<HostEvent>,
    pub(crate) requests: mpsc::Receiver<Call>,
    pub(crate) events: Arc<EventLog>,
    pub(crate) started: Instant,
    pub(crate) data_dir: Option<DataDir>,
    pub(crate) bootstraps: watch::Sender<Vec<Multiaddr>>,
    /// The number of bootstrap addresses that the user gave. The others come from an invitation.
    pub(crate) bootstraps_named: usize,
    /// The addresses that the user has told this node to advertise.
    pub(crate) advertise: Vec<Multiaddr>,
    /// The name of the site, if the user has given one.
    pub(crate) site: Option<String>,
    pub(crate) hello: Hello,
    pub(crate) track_config: TrackConfig,
    pub(crate) keys: Arc<dyn Keys>,
    pub(crate) subsystems: Subsystems,
    pub(crate) subsystem_queues: SubsystemQueues,
    /// The rate limit that live tracks impose on bulk transfers.
    pub(crate) bulk_pace: SharedPace,
    pub(crate) meters: Arc<Meters>,
    pub(crate) problems: Problems,
    pub(crate) heartbeat: Option<Heartbeat>,
    pub(crate) book_saver: Option<AddressBookSaver>,
    /// How long a peer may be dead before this node tells the mesh to forget it.
    pub(crate) forget_after: Option<Duration>,
    /// Receives the error if the node cannot deliver its remaining objects at shutdown.
    pub(crate) undelivered: Arc<OnceLock<NodeError>>,
}

/// The capacity of the queue of messages from links. A full queue blocks the link readers, and so slows the peers.
const INBOX_MESSAGES: usize = 1024;
/// The time that each queue gets in one turn of the loop, unless the timers have taken longer.
const BURST_TIME: Duration = Duration::from_millis(5);
/// Maximum number of requests taken from the library's and the topics' queue in one turn of the loop.
const REQUESTS_MAX: usize = 16;
/// The interval of the periodic work on tracks while any track is active.
const TRACK_TICK: Duration = Duration::from_millis(50);
/// The interval of the periodic work while all tracks are idle, instead of [`TRACK_TICK`]. An idle node has few other
/// reasons to wake up.
const QUIET_TICK: Duration = Duration::from_millis(200);
/// Time allowed for the links to flush their queues after [`Mesh`] has reported that the node has left.
const FLUSH_AT_SHUTDOWN: Duration = Duration::from_millis(300);

/// The state of the core task.
pub(crate) struct Core {
    mesh: Mesh,
    host: Host,
    data_dir: Option<DataDir>,
    /// The bootstrap addresses. The task in [`super::seeds`] watches them for changes.
    bootstraps: watch::Sender<Vec<Multiaddr>>,
    bootstraps_named: usize,
    hello: Hello,
    pub(crate) track_config: TrackConfig,
    keys: Arc<dyn Keys>,
    started: Instant,
    meters: Arc<Meters>,
    problems: Problems,
    /// The start time of the current turn of the loop.
    turn_start: Instant,
    links: BTreeMap<PeerId, LinkHandle>,
    /// The purpose of each pending dial, by its number.
    dials: BTreeMap<u64, links::DialFor>,
    next_dial: u64,
    circuits: Circuits,
    /// The users waiting for a join, by dial number.
    joining: BTreeMap<u64, oneshot::Sender<Result<PeerId, NodeError>>>,
    own_addresses: OwnAddresses,
    successors: Successors,
    site: OwnSite,
    paths_reviewed: Instant,
    tracks: BTreeMap<TrackName, LocalTrack>,
    watchers: prefixes::Watchers,
    /// The memory that each track's ring may use.
    shares: Shares,
    /// The further memory that each track may use for kept publications.
    history_share: usize,
    next_tick: Option<Instant>,
    /// The track with which the next tick begins, if the last one had no time for it.
    next_visit: Option<TrackName>,
    traffic_sampled: Instant,
    /// The number of tracks in the last sample of the traffic.
    sampled_tracks: usize,
    spares: Spares,
    /// Counts the children's streams whose opening message is pending: each such stream holds one clone.
    pending_openings: Arc<()>,
    subsystems: Subsystems,
    holds: Holds,
    /// The rate limit that live tracks impose on bulk transfers.
    bulk_pace: SharedPace,
    events: Arc<EventLog>,
    repairs: RepairLog,
    /// How long each closing link had been silent.
    silences: BTreeMap<PeerId, Duration>,
    probes: Probes,
    /// The pending censuses, each with the channel that signals its completion.
    pending_censuses: Vec<(Query, oneshot::Sender<()>)>,
    /// This node's pending inquiries, by id.
    inquiries: BTreeMap<u64, inquiries::Purpose>,
    yielded: inquiries::Yielded,
    lag: lag::LagInquiries,
    ledger: Arc<Ledger>,
    retained: Retained,
    publications: Publications,
    followers: tracks::named_subscribers::Followers,
    user_events: UserEvents,
    mismatches: Mismatches,
    unreached: Unreached,
    roster: Roster,
    members_saver: Saver,
    forgotten_saver: Saver,
    forget_after: Option<Duration>,
    evidence: review::Evidence,
    heartbeat: Option<Heartbeat>,
    book_saver: Option<AddressBookSaver>,
    uplinks: Uplinks,
    inbox: mpsc::Sender<FromLink>,
    /// The queue in which the node's other tasks report. Users have another, so that neither can crowd the other out.
    tasks: CoreQueue,
    /// The handle with which publishers and the handover ask the mesh for receipts.
    receipt_collector: ReceiptCollector,
    /// The callers that wait for the shutdown to finish.
    shutdown: Vec<oneshot::Sender<()>>,
    /// Whether the shutdown has begun.
    stopping: bool,
    /// Whether a stopping node is waiting only for peers (heirs) to take over its kept objects.
    awaits_only_heirs: bool,
    undelivered: Arc<OnceLock<NodeError>>,
    /// Whether the node has left the mesh, which ends the loop.
    left: bool,
}

/// Runs a node until it has left the mesh.
pub(crate) async fn run(parts: Parts) {
    let Parts { mesh, mut host_events, mut requests, mut subsystem_queues, started, data_dir, problems, .. } = parts;
    let (inbox, mut from_links) = mpsc::channel(INBOX_MESSAGES);
    let (tasks, mut from_tasks) = mpsc::channel(INBOX_MESSAGES);
    let (receipt_collector, mut rounds) = mpsc::channel(INBOX_MESSAGES);
    let user_events = UserEvents::load(data_dir.as_ref());
    let publications = Publications::load(data_dir.as_ref());
    let followers = tracks::named_subscribers::Followers::load(data_dir.as_ref(), &problems);
    let uplinks = Uplinks::load(data_dir.as_ref());
    let (saved, members_saver) = members::open_members(data_dir.as_ref(), &mesh.config().mesh);
    let (verdicts, forgotten_saver) = members::open_forgotten(data_dir.as_ref(), &mesh.config().mesh);
    let mut core = Core {
        mesh,
        host: parts.host,
        data_dir,
        bootstraps: parts.bootstraps,
        bootstraps_named: parts.bootstraps_named,
        hello: parts.hello,
        track_config: parts.track_config,
        keys: parts.keys,
        started,
        meters: parts.meters,
        problems,
        turn_start: Instant::now(),
        links: BTreeMap::new(),
        dials: BTreeMap::new(),
        next_dial: 0,
        circuits: Circuits::default(),
        joining: BTreeMap::new(),
        own_addresses: OwnAddresses::new(parts.advertise),
        successors: Successors::default(),
        site: OwnSite::new(parts.site),
        paths_reviewed: started,
        tracks: BTreeMap::new(),
        watchers: BTreeMap::new(),
        shares: Shares::default(),
        history_share: RINGS_BYTES_MAX,
        next_tick: None,
        next_visit: None,
        traffic_sampled: started,
        sampled_tracks: 0,
        spares: Spares::default(),
        pending_openings: Arc::new(()),
        subsystems: parts.subsystems,
        holds: Holds::default(),
        bulk_pace: parts.bulk_pace,
        heartbeat: parts.heartbeat,
        book_saver: parts.book_saver,
        uplinks,
        events: parts.events,
        repairs: RepairLog::new(started),
        silences: BTreeMap::new(),
        probes: Probes::default(),
        pending_censuses: Vec::new(),
        inquiries: BTreeMap::new(),
        yielded: inquiries::Yielded::default(),
        lag: lag::LagInquiries::default(),
        ledger: Arc::default(),
        retained: Retained::default(),
        publications,
        followers,
        user_events,
        mismatches: Mismatches::default(),
        unreached: Unreached::default(),
        roster: Roster::restore(started, now_ms(), &saved),
        members_saver,
        forgotten_saver,
        forget_after: parts.forget_after,
        evidence: review::Evidence::restore(now_ms(), &saved),
        inbox,
        tasks: CoreQueue(tasks),
        receipt_collector: ReceiptCollector(receipt_collector),
        shutdown: Vec::new(),
        stopping: false,
        awaits_only_heirs: false,
        undelivered: parts.undelivered,
        left: false,
    };
    if let Some(epoch) = core.publications.register().greatest_epoch() {
        core.mesh.recall_epoch(epoch);
    }
    for verdict in core.mesh.merge_forgotten(verdicts).iter().filter(|verdict| !verdict.has_returned) {
        core.roster.forget(&verdict.peer);
    }
    core.share_forgotten();
    if crate::legacy::had_joined(&saved, &core.mesh.config().address_book) {
        core.note_joined();
    }
    core.save_members(true);
    core.declare_site(Instant::now());
    let (mut requests_open, mut burst_time) = (true, BURST_TIME);
    loop {
        core.apply_outputs();
        core.meters.on_turn(core.turn_start.elapsed());
        if core.left {
            break;
        }
        let timer = core.deadline();
        // Inputs before timers: a node that was starved of CPU reads its peers' messages before timing the peers out.
        // Messages before host events: a peer's last messages are handled before the closing of its link.
        tokio::select! {
            biased;
            Some(message) = from_links.recv() => {
                core.turn_start = Instant::now();
                core.on_link_message(message);
            }
            Some(event) = host_events.recv() => {
                core.turn_start = Instant::now();
                core.on_host_event(event);
            }
            Some(call) = from_tasks.recv() => {
                core.turn_start = Instant::now();
                call(&mut core);
            }
            Some(round) = rounds.recv() => {
                core.turn_start = Instant::now();
                core.collection(round);
            }
            request = requests.recv(), if requests_open => {
                core.turn_start = Instant::now();
                match request {
                    Some(call) => call(&mut core),
                    None => {
                        // All handles of the node have been dropped.
                        requests_open = false;
                        core.stop();
                    }
                }
            }
            Some(input) = subsystem_queues.recv() => {
                core.turn_start = Instant::now();
                core.on_subsystem_input(input);
            }
            () = sleep_until(timer.into()) => core.turn_start = Instant::now(),
        }
        let burst_end = Instant::now() + burst_time;
        while let Ok(message) = from_links.try_recv() {
            core.on_link_message(message);
            if Instant::now() >= burst_end {
                break;
            }
        }
        core.drain(&mut host_events, burst_time, Core::on_host_event);
        core.drain(&mut from_tasks, burst_time, |core, call| call(core));
        core.drain(&mut rounds, burst_time, Core::collection);
        core.drain(&mut requests, burst_time, |core, call| call(core));
        core.poll_subsystem_queues(&mut subsystem_queues);
        let timers_start = Instant::now();
        core.on_time();
        // With thousands of tracks on a busy machine, timers are due in every turn. If they left the queues less time than they
        // take, the answers in those queues would time out, and each timeout would add to the timers' work.
        burst_time = BURST_TIME.max(timers_start.elapsed());
    }
    drop(subsystem_queues);
    core.finish().await;
}

impl Core {
    /// Handles the inputs that wait in `queue`, for about `time` at most.
    fn drain<T>(&mut self, queue: &mut mpsc::Receiver<T>, time: Duration, handle: fn(&mut Self, T)) {
        let mut end = None;
        while !self.left
            && let Ok(input) = queue.try_recv()
        {
            self.apply_outputs();
            handle(self, input);
            let now = Instant::now();
            if now >= *end.get_or_insert(now + time) {
                break;
            }
        }
    }

    fn deadline(&self) -> Instant {
        let far = Instant::now() + Duration::from_hours(1);
        let beat = self.heartbeat.as_ref().map(Heartbeat::next_beat);
        let book = self.book_saver.as_ref().map(AddressBookSaver::next_save);
        let timers =
            [self.mesh.poll_timeout(), self.next_tick, self.subsystems_due(), beat, book, self.user_events.deadline];
        timers.into_iter().flatten().min().unwrap_or(far)
    }

    /// Handles all timers that are due.
    fn on_time(&mut self) {
        let now = Instant::now();
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if is_due(self.mesh.poll_timeout()) || is_due(self.next_tick) {
            self.note_activity(now);
        }
        if let bytes @ 1.. = self.bulk_pace.take_moved() {
            self.mesh.note_package_traffic(now, bytes);
        }
        if is_due(self.mesh.poll_timeout()) {
            self.mesh.handle_timeout(now);
        }
        if is_due(self.next_tick) {
            self.maintain_tracks(now);
        }
        self.review_paths(now);
        if let Some(heartbeat) = &mut self.heartbeat {
            heartbeat.beat_if_due(now);
        }
        self.maintain_subsystems(now);
        if self.book_saver.as_ref().is_some_and(|saver| saver.next_save() <= now) {
            self.save_book(now);
        }
        if is_due(self.user_events.deadline) {
            self.report_missed_events();
        }
    }

    /// Shuts the node down, and signals `reply` when that is complete.
    pub(crate) fn shut_down(&mut self, reply: oneshot::Sender<()>) {
        self.shutdown.push(reply);
        self.stop();
    }

    /// Carries out all pending outputs of the mesh.
    fn apply_outputs(&mut self) {
        self.apply_mesh_outputs();
        while self.handle_finished_inquiry() {
            self.apply_mesh_outputs();
        }
    }

    fn apply_mesh_outputs(&mut self) {
        while let Some(output) = self.mesh.poll_output() {
            match output {
                mesh::Output::Send { to, message } => self.send(to, &message),
                mesh::Output::Dial { peer, addresses } => self.dial_peer(peer, &addresses),
                mesh::Output::DialBootstrap(index) => self.dial_bootstrap(index),
                mesh::Output::CloseLink { peer, reason } => self.close_link(&peer, reason),
                mesh::Output::PersistIncarnation(incarnation) => self.store_incarnation(incarnation),
                mesh::Output::StreamsWanted { peer } => self.on_streams_wanted(peer),
                mesh::Output::Open { track, parent, ticket, epoch, origin, terms, age, depth } => {
                    self.note_origin(&track, origin);
                    self.open_pull(track, parent, ticket, Publication { epoch, origin, terms, depth }, age);
                }
                mesh::Output::Close { track, parent, ticket, owed } => self.close_pull(&track, parent, ticket, owed),
                mesh::Output::Serve { track, child, ticket } => self.serve(track, child, ticket),
                mesh::Output::Defer { track, child, ticket, deferred } => {
                    self.defer_child(&track, child, ticket, deferred);
                }
                mesh::Output::Drop { track, child, ticket } => self.drop_child(&track, child, ticket),
                mesh::Output::Event(event) => self.on_mesh_event(event),
                mesh::Output::Left => self.left = true,
            }
        }
        if let Some(accuser) = self.mesh.take_accuser() {
            self.try_direct_link(accuser);
        }
        self.pass_found_tracks();
        self.reply_to_finished_censuses();
        self.silences.clear();
    }

    fn store_incarnation(&self, incarnation: u64) {
        if let Some(dir) = &self.data_dir
            && let Err(error) = dir.store_incarnation(incarnation)
        {
            // Not fatal: the next start uses the greater of the stored incarnation and the clock.
            logging::warn!(%error, "cannot store the node's restart counter (the file `incarnation`); is the disk full?");
        }
    }

    fn status(&self) -> Status {
        Status { uptime_s: self.started.elapsed().as_secs(), ..inspect::status(&self.mesh) }
    }

    fn emit(&self, event: Event) {
        self.log(&event);
        self.meters.on_event(&event);
        self.events.push(Instant::now(), event);
    }

    async fn finish(mut self) {
        self.close_tracks();
        self.watchers.clear();
        // A task that waits for a link would delay the stop of its subsystem.
        self.holds.clear();
        self.subsystems.stop().await;
        self.save_book_at_shutdown().await;
        self.followers.save_at_shutdown().await;
        self.save_members(false);
        tokio::join!(self.user_events.saver.close(), self.members_saver.close(), self.forgotten_saver.close());
        self.links.clear();
        tokio::time::sleep(FLUSH_AT_SHUTDOWN).await;
        self.subsystems.close();
        self.host.shutdown().await;
        // Release the data directory before replying, since a restart may follow at once.
        self.data_dir = None;
        for reply in self.shutdown.drain(..) {
            let _ = reply.send(());
        }
    }
}
