//! The driver of the topics state machine: pub/sub and requests (`Question` in the code) on a real network and disk.
//!
//! The state machine is behind one lock. Programs and stream tasks take that lock directly, so no message passes through the
//! core task. The core only supplies rows and links (`core/subsystems/topics.rs`).
//!
//! A *row* is one node's entry in the gossiped peer table. A writer's *epoch* is one run of its node.

mod checksummed;
mod handles;
mod logs;
mod names;
mod problems;
mod questions;
mod stall;
mod store;
mod streams;
mod writers;

use std::{
    any::Any,
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, OnceLock, Weak, atomic::AtomicU64},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use banyan_gossip::{
    LocalPeer, PeerId,
    table::{PeerTable, Status},
};
use banyan_proto::mesh;
use banyan_system::{lock, logging, problems::Problems, spawn_blocking};
use banyan_topics::{Config, Handle, Now, Output, PeerRow, Presence, StreamId, Tags, Topics, journal::Loaded};
use banyan_transport::{host::Host, link::LinkReply};
use futures::future::BoxFuture;
use tokio::{
    sync::{Notify, mpsc, watch},
    time::{sleep, sleep_until, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub use banyan_library::Target;
pub(crate) use problems::WRITER_ABSENT;

pub use self::stall::StallDetector;
pub use self::{
    handles::{ListenOptions, Listener, Marks, PutOptions, Receipts},
    questions::{Answers, AskOptions, Responder},
};
use self::{
    names::{Directory, Names},
    store::{Lack, Saved, Store},
};
use super::types::BuildError;

/// Capacity of the queue of requests to the core task.
const REQUESTS_MAX: usize = 64;
/// How long a leaving node waits for its readers to confirm the end of its log.
const HANDOVER: Duration = Duration::from_secs(3);
/// The interval between checks of whether the readers have confirmed.
const HANDOVER_POLL: Duration = Duration::from_millis(10);
/// The timer task calls the state machine at least this often. A pause of twice this time is a stall.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// A request from a topics task to the core task.
#[derive(Debug)]
pub(crate) enum TopicsRequest {
    /// Keeps the link to a peer open for a stream.
    Link(StreamId, LinkReply),
    /// Releases the link of a stream that has ended.
    LetGo(StreamId),
    /// Sets the advert (the encoded topics information) in this node's row.
    Advert(Vec<u8>),
}

/// A node's topics state machine and its tasks, shared by all users of topics.
#[derive(Debug)]
pub struct Hub {
    state: Mutex<State>,
    host: Host,
    requests: mpsc::Sender<TopicsRequest>,
    /// `timer` wakes the task that handles timeouts and adverts; the others wake the tasks that save last values and writers.
    timer: Notify,
    unsaved: Notify,
    unsaved_writers: Notify,
    unsaved_epoch: Notify,
    /// The highest [`Topics::value_mark`] for which an acknowledgement has waited.
    awaited: AtomicU64,
    /// The outcome of the last save; `None` without a data directory.
    saved: Option<watch::Receiver<Saved>>,
    /// The [`Topics::epoch_mark`] up to which no writer needs to wait for the file of writers.
    noted: watch::Sender<u64>,
    /// Kept for spawning tasks, because handles may be dropped outside the runtime.
    runtime: tokio::runtime::Handle,
    tasks: TaskTracker,
    /// Cancelled when the node has left.
    pub(crate) stopped: CancellationToken,
    /// What could not be written when the node stopped, as text for the user.
    pub lost_at_stop: OnceLock<String>,
    /// The node's data directory.
    pub data_dir: Option<std::path::PathBuf>,
    /// Whether the node remembers peers from an earlier run.
    pub has_had_peers: bool,
    /// The node's list of problems.
    pub problems: Problems,
    /// The node's MQTT servers, whose type this crate does not know. The API finds them here, and they find each other.
    pub servers: Mutex<Vec<Weak<dyn Any + Send + Sync>>>,
}

#[derive(Debug)]
struct State {
    topics: Topics,
    names: Directory,
    wakers: BTreeMap<Handle, Arc<Notify>>,
    streams: BTreeMap<StreamId, CancellationToken>,
    advert: Option<Vec<u8>>,
    /// The deadline until which the timer task sleeps.
    timer: Instant,
    stalls: StallDetector,
}

fn now() -> Now {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now { at: Instant::now(), unix_us: u64::try_from(since.as_micros()).unwrap_or(u64::MAX) }
}

/// The settings of a node's topics.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The configuration of the state machine.
    pub config: Config,
    /// How often last values are written; `None` to write each one before it is acknowledged.
    pub save_interval: Option<Duration>,
}

/// The files of topics, read before the node starts.
#[derive(Debug, Default)]
pub(crate) struct Stored {
    values: Option<(Store, Loaded)>,
    logs: Option<Vec<u8>>,
    writers: Option<Vec<u8>>,
    /// Whether the node's file of writers existed once, and is now missing or damaged.
    has_lost_writers: bool,
}

impl Stored {
    pub(crate) fn load(data_dir: Option<&Path>) -> Result<Self, BuildError> {
        let Some(data_dir) = data_dir else { return Ok(Self::default()) };
        let (store, loaded) = Store::open(data_dir)?;
        let (writers, has_lost_writers) = match writers::FILE.read(data_dir) {
            Ok(Some(body)) => (Some(body), false),
            // A node that stores values also writes this file, so values without it show a loss.
            Ok(None) => (None, !loaded.values.is_empty()),
            Err(_) => (None, true),
        };
        Ok(Self { values: Some((store, loaded)), logs: logs::read(data_dir), writers, has_lost_writers })
    }
}

impl Hub {
    pub(crate) fn start(
        me: LocalPeer,
        (stored, Settings { config, save_interval }): (Stored, Settings),
        mesh: &mesh::Config,
        host: Host,
        problems: Problems,
    ) -> (Arc<Self>, mpsc::Receiver<TopicsRequest>) {
        let (mut store, loaded) = stored.values.unzip();
        let Loaded { values, logged, .. } = loaded.unwrap_or_default();
        let copies_age = config.log_age.saturating_mul(2);
        let mut topics = Topics::new(me.peer, me.incarnation, config, values, now());
        topics.restore_wal(now(), logged);
        topics.set_rules(Arc::clone(&mesh.tree.rules));
        topics.set_epoch_save_interval(save_interval.unwrap_or_default());
        let has_had_peers = mesh.address_book.contacts().next().is_some();
        if has_had_peers || mesh.bootstraps > 0 {
            topics.expect_peers(mesh.address_book.contacts().map(|(peer, _)| peer).collect());
        }
        topics.set_peers(now(), &mesh.tags, std::iter::empty());
        let data_dir = store.as_ref().and_then(|store| store.path.parent()).map(Path::to_owned);
        if let (Some(data_dir), Some(body)) = (&data_dir, &stored.logs) {
            logs::restore(&mut topics, now(), copies_age, data_dir, body);
        }
        let noted = stored.writers.and_then(|body| writers::restore(&mut topics, now(), &mesh.mesh, &body));
        let (names, values_bytes) = noted.unzip();
        let has_lost_values = match store.as_mut().and_then(|store| store.lack(values_bytes, save_interval)) {
            Some(lack) => topics.note_damaged_values(now(), lack == Lack::Certain),
            None => stored.has_lost_writers && topics.note_damaged_values(now(), false),
        };
        let ((requests, received), (save, saved)) = (
            mpsc::channel(REQUESTS_MAX),
            watch::channel(Saved { mark: if save_interval.is_some() { u64::MAX } else { 0 }, error: None }),
        );
        let mut state = State {
            topics,
            names: names.unwrap_or_default(),
            wakers: BTreeMap::new(),
            streams: BTreeMap::new(),
            advert: None,
            timer: Instant::now(),
            stalls: StallDetector::new(now()),
        };
        if has_lost_values && !state.topics.has_lost_values() {
            logging::info!(
                "this node may have lost retained messages, or its list of writers; listeners are warned of this \
                 for a day"
            );
        }
        // Rewriting `values` destroys the evidence of a loss, and changes the length that the file of writers records.
        if let Some(data_dir) = &data_dir
            && (has_lost_values || values_bytes > Some(0))
        {
            writers::save_first(&mut state, now(), &mesh.mesh, data_dir);
        }
        let hub = Arc::new(Self {
            state: Mutex::new(state),
            host,
            requests,
            timer: Notify::new(),
            unsaved: Notify::new(),
            unsaved_writers: Notify::new(),
            unsaved_epoch: Notify::new(),
            awaited: AtomicU64::new(0),
            saved: store.is_some().then_some(saved),
            noted: watch::Sender::new(0),
            runtime: tokio::runtime::Handle::current(),
            tasks: TaskTracker::new(),
            stopped: CancellationToken::new(),
            lost_at_stop: OnceLock::new(),
            problems,
            data_dir,
            has_had_peers,
            servers: Mutex::default(),
        });
        hub.spawn(Arc::clone(&hub).run_timer());
        hub.spawn(problems::keep_listed(Arc::clone(&hub)));
        if let Some(store) = store {
            hub.tasks.spawn(store.run(Arc::clone(&hub), save, save_interval));
        }
        if let Some(data_dir) = hub.data_dir.clone() {
            hub.tasks.spawn(writers::keep_saved(Arc::clone(&hub), data_dir, mesh.mesh.clone(), save_interval));
        }
        (hub, received)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task: BoxFuture<'static, ()> = Box::pin(task);
        self.tasks.spawn_on(self.stopped.clone().run_until_cancelled_owned(task), &self.runtime);
    }

    /// Runs `call` on the locked state machine, then carries out the machine's outputs.
    pub fn with<T>(self: &Arc<Self>, call: impl FnOnce(&mut Topics, Now) -> T) -> T {
        self.with_state(|state, now| call(&mut state.topics, now))
    }

    fn with_state<T>(self: &Arc<Self>, call: impl FnOnce(&mut State, Now) -> T) -> T {
        // The parts before and after are not generic, so that they are compiled once and not for each caller.
        let (mut state, now) = self.lock_state();
        let result = call(&mut state, now);
        self.carry_out(state);
        result
    }

    fn lock_state(&self) -> (MutexGuard<'_, State>, Now) {
        let mut state = lock(&self.state);
        let now = now();
        // Check before the call, which may be a request that was queued during the stall.
        if state.stalls.stall_start(now, 2 * TICK_INTERVAL).is_some() {
            state.topics.note_stall(now);
        }
        (state, now)
    }

    /// Carries out the machine's outputs, and unlocks it.
    fn carry_out(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let mut opened = Vec::new();
        while let Some(output) = state.topics.poll_output() {
            match output {
                Output::Wake(handle) => state.wakers.get(&handle).into_iter().for_each(|waker| waker.notify_one()),
                Output::Open(stream) => opened.push((stream, state.add_stream(stream))),
                Output::Close(stream) => {
                    state.wakers.remove(&stream.handle);
                    state.streams.remove(&stream).into_iter().for_each(|closed| closed.cancel());
                }
                Output::Advert(advert) => {
                    state.advert = Some(advert);
                    self.timer.notify_one();
                }
            }
        }
        if let Some(due) = state.topics.poll_timeout()
            && due < state.timer
        {
            state.timer = due;
            self.timer.notify_one();
        }
        if state.topics.has_unsaved() {
            self.unsaved.notify_one();
        }
        if state.has_unsaved_writers() {
            self.unsaved_writers.notify_one();
        }
        if state.topics.has_unsaved_epoch() {
            self.unsaved_epoch.notify_one();
        }
        // Unlock before spawning: a runtime that is shutting down drops a new task at once.
        drop(state);
        for (stream, end) in opened {
            self.spawn(streams::open(Arc::clone(self), stream, end));
        }
    }

    /// Whether the machine woke from sleep less than `time` ago.
    pub(crate) fn has_woken_within(self: &Arc<Self>, time: Duration) -> bool {
        self.with_state(|state, _| state.stalls.has_woken_within(time))
    }

    /// Passes the peer table and this node's `tags` to the state machine.
    pub(crate) fn set_peers(self: &Arc<Self>, tags: &Tags, table: &PeerTable) {
        let rows = table.iter().map(|(status, row)| PeerRow {
            peer: row.peer,
            presence: match status {
                Status::Alive | Status::Suspect => Presence::Live,
                Status::Dead => Presence::Dead,
                Status::Left => Presence::Left,
            },
            tags: &row.tags,
            advert: if row.topics.is_empty() { None } else { Some(&row.topics) },
        });
        self.with_state(|state, now| {
            state.topics.set_peers(now, tags, rows);
            state.names.update(&state.topics, table);
        });
    }

    /// The last label and tags of a writer or responder, also if its row has gone.
    pub fn names(&self, peer: &PeerId) -> Names {
        lock(&self.state).names.get(peer)
    }

    /// Registers `waker` to be notified when `handle` is woken; `None` unregisters it. The caller must poll afterwards.
    pub fn set_waker(&self, handle: Handle, waker: Option<&Arc<Notify>>) {
        let wakers = &mut lock(&self.state).wakers;
        match waker {
            Some(waker) => drop(wakers.insert(handle, Arc::clone(waker))),
            None => drop(wakers.remove(&handle)),
        }
    }

    /// Unregisters `waker` from `handle`, unless another waker has replaced it.
    pub fn unset_waker(&self, handle: Handle, waker: &Arc<Notify>) {
        let wakers = &mut lock(&self.state).wakers;
        if wakers.get(&handle).is_some_and(|set| Arc::ptr_eq(set, waker)) {
            wakers.remove(&handle);
        }
    }

    async fn run_timer(self: Arc<Self>) {
        loop {
            let (advert, due) = self.with_state(|state, now| {
                state.topics.handle_timeout(now);
                let next_tick = now.at + TICK_INTERVAL;
                state.timer = state.topics.poll_timeout().map_or(next_tick, |due| due.min(next_tick));
                (state.advert.take(), state.timer)
            });
            if let Some(advert) = advert {
                let _ = self.requests.send(TopicsRequest::Advert(advert)).await;
            }
            tokio::select! {
                () = self.timer.notified() => {}
                () = sleep_until(due.into()) => {}
            }
        }
    }

    /// Stops accepting messages. Returns whether [`Hub::hand_over`] has anything to wait for.
    pub fn leave(self: &Arc<Self>) -> bool {
        self.with(|topics, now| {
            topics.leave(now);
            !topics.is_handed_over()
        })
    }

    /// Waits until the readers have the whole log, or for 3 s.
    pub(crate) async fn hand_over(self: &Arc<Self>) {
        let confirmed = async {
            while !self.with(|topics, _| topics.is_handed_over()) {
                sleep(HANDOVER_POLL).await;
            }
        };
        if timeout(HANDOVER, confirmed).await.is_err() {
            logging::warn!(
                "a listener's node has not confirmed the last messages; it will get them from other nodes, or see a \
                 gap"
            );
        }
    }

    /// Ends all tasks; the last values and the log are on disk afterwards.
    pub async fn stop(&self) {
        self.stopped.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        let Some(data_dir) = self.data_dir.clone() else { return };
        let body = logs::pack(&lock(&self.state).topics, now());
        if let Some(body) = body {
            let _ = spawn_blocking(move || logs::save(&data_dir, &body)).await;
        }
    }
}

impl State {
    const fn has_unsaved_writers(&self) -> bool {
        self.topics.has_unsaved_writers() || self.names.is_unsaved
    }

    fn add_stream(&mut self, stream: StreamId) -> streams::End {
        let end = streams::End::default();
        self.wakers.insert(stream.handle, Arc::clone(&end.wake));
        self.streams.insert(stream, end.closed.clone());
        end
    }
}
