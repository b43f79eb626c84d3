//! The public handle of a node.
//!
//! A *row* is one node's entry in the gossiped peer table. A *census* is a scatter-gather query for what gossip omits in a
//! large mesh.

use std::{
    collections::VecDeque,
    path::Path,
    sync::{Arc, OnceLock, Weak},
    time::{Duration, Instant},
};

use banyan_files::library::{Library, LibraryError};
use banyan_gossip::{PeerId, TrackName};
use banyan_proto::{
    mesh::Query,
    ms,
    streams::{OpenError, StreamConfig, StreamId},
    views::{
        self, Event, EventView, OffloadView, Peers, Status, Tracks, TreeView,
        checkup::Ping,
        repairs::Repairs,
        why::{PeerDetail, Why},
    },
};
use banyan_system::problems::Problems;
use futures::{Stream, stream};
use tokio::{
    sync::{broadcast, mpsc},
    time::{sleep, timeout},
};

use super::{admission::Admission, checkup::Machine};
use crate::{
    cameras::Cameras,
    core::{Answer, Call, CoreQueue, REPUBLISH_WAIT_MAX, diagnostics::Facts, gauges::Figures, readiness::Readiness},
    event_log::{EventLog, Since},
    meters::Meters,
    publisher::Publisher,
    resumable::Publishing,
    streams::{
        StreamHandle,
        session::{Incoming, OPEN_TIMEOUT, Session},
    },
    subscriber::Subscriber,
    topics::Hub,
    types::{NodeError, PublishOptions, SubscribeOptions},
    video::VideoStatus,
};

/// The timeout for a peer's response to a user's ping.
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest interval between checks of whether a track may be published again.
const REPUBLISH_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running node. Clones share it; when all are dropped, the node leaves the mesh.
///
/// [`Node::builder`] starts one. [`Node::publish`] and [`Node::subscribe`] open a track, and [`Node::wait`] waits for peers or
/// for a track. [`Node::status`], [`Node::peers`], [`Node::tracks`], [`Node::tree`] and [`Node::why`] return what the commands of
/// the same names print as JSON.
///
/// # Example
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use banyan_node::Node;
///
/// let node = Node::builder().mdns(false).listen("/ip4/127.0.0.1/tcp/0").start().await?;
/// println!("{} listens on {:?}", node.peer_id(), node.addresses().await?);
///
/// let clone = node.clone();
/// let status = tokio::spawn(async move { clone.status().await }).await??;
/// assert_eq!(status.peer_id, node.peer_id().to_string());
///
/// // Waits until the peers have been told, and the data directory is unlocked.
/// node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Node {
    me: PeerId,
    pub(super) core: CoreQueue,
    /// The event log. The reference is weak, so that event streams end when the node stops, even if handles remain.
    events: Weak<EventLog>,
    incoming: Arc<Incoming>,
    library: Library,
    admission: Admission,
    meters: Arc<Meters>,
    pub(crate) topics: Arc<Hub>,
    pub(crate) video: VideoStatus,
    cameras: Cameras,
    pub(super) machine: Arc<Machine>,
    /// Holds the error if the node could not deliver its remaining objects at shutdown.
    pub(crate) undelivered: Arc<OnceLock<NodeError>>,
}

impl Node {
    pub(crate) fn new(
        me: PeerId,
        requests: mpsc::Sender<Call>,
        events: Weak<EventLog>,
        incoming: Arc<Incoming>,
        (library, topics): (Library, Arc<Hub>),
        admission: Admission,
        meters: Arc<Meters>,
    ) -> Self {
        Self {
            me,
            core: CoreQueue(requests),
            events,
            incoming,
            library,
            admission,
            meters,
            video: VideoStatus::new(topics.problems.clone()),
            cameras: Cameras::new(topics.problems.clone()),
            machine: Arc::new(Machine::new(topics.data_dir.clone(), topics.problems.clone())),
            topics,
            undelivered: Arc::default(),
        }
    }

    /// A handle that does not keep the node in its mesh.
    pub(super) fn downgrade(&self) -> WeakNode {
        let (closed, _) = mpsc::channel(1);
        WeakNode { requests: self.core.0.downgrade(), rest: Self { core: CoreQueue(closed), ..self.clone() } }
    }

    /// The node's topics.
    pub const fn hub(&self) -> &Arc<Hub> {
        &self.topics
    }

    /// The node's list of problems.
    pub fn problems(&self) -> &Problems {
        &self.topics.problems
    }

    /// The node's permanent sources.
    pub const fn cameras(&self) -> &Cameras {
        &self.cameras
    }

    /// The node's video viewers and recordings.
    pub const fn video(&self) -> &VideoStatus {
        &self.video
    }

    /// This node's id.
    #[must_use]
    pub const fn peer_id(&self) -> PeerId {
        self.me
    }

    /// This node's status, with its problems.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn status(&self) -> Result<Status, NodeError> {
        let status = self.readiness().await?.status;
        let problem_list = self.problems().list();
        Ok(Status {
            problems: problem_list.iter().filter(|it| it.is_error()).map(|it| it.text.clone()).collect(),
            problem_list,
            cameras: self.cameras.states(),
            viewers: self.video.viewers(),
            recorders: self.video.recorders(),
            key: self.admission.summary(),
            ..status
        })
    }

    /// Whether the node is ready, and which peers it has lost.
    pub async fn readiness(&self) -> Result<Readiness, NodeError> {
        self.core.call(|core| core.readiness()).await
    }

    /// All known peers, excluding this node. A dead peer stays for a day.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn peers(&self) -> Result<Peers, NodeError> {
        self.census(Query::Slots).await?;
        self.core.call(|core| core.peer_list()).await
    }

    /// The peers in the local peer table, without a census.
    pub async fn known_peers(&self) -> Option<Vec<views::Peer>> {
        Some(self.core.call(|core| core.peers()).await.ok()?.peers)
    }

    /// All tracks of the mesh. If the gossiped rows omit some tracks, all nodes are queried, which takes at most 1.5 s.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn tracks(&self) -> Result<Tracks, NodeError> {
        self.census(Query::Tracks).await?;
        self.known_tracks().await
    }

    /// The tracks that this node knows without asking: its own, and those that rows list.
    pub async fn known_tracks(&self) -> Result<Tracks, NodeError> {
        self.core.call(|core| core.track_views()).await
    }

    /// Collects from all nodes what the gossiped rows omit about `query`.
    pub(super) async fn census(&self, query: Query) -> Result<(), NodeError> {
        self.core.ask(|core, reply| core.take_census(Some(query), reply)).await
    }

    /// As [`Node::census`], for a track or a peer that a user has named.
    async fn census_of_name(&self, name: String) -> Result<(), NodeError> {
        self.core.ask(move |core, reply| core.take_census(core.query_of(&name), reply)).await
    }

    /// The tree of a track. If the gossiped rows omit some members, all nodes are queried, which takes at most 1.5 s.
    ///
    /// # Errors
    /// [`NodeError::UnknownTrack`] if no peer publishes or follows it; [`NodeError::Shutdown`].
    pub async fn tree(&self, track: &TrackName) -> Result<TreeView, NodeError> {
        self.census(Query::Track(track.clone())).await?;
        let track = track.clone();
        self.core.call(|core| core.tree_view(track)).await?
    }

    /// The amount of `track` that each node forwards. At the origin this covers the whole tree, elsewhere this node's
    /// subtree.
    ///
    /// # Errors
    /// [`NodeError::UnknownTrack`] if no peer publishes or follows it; [`NodeError::Shutdown`].
    pub async fn offload(&self, track: &TrackName) -> Result<OffloadView, NodeError> {
        self.census(Query::Track(track.clone())).await?;
        let track = track.clone();
        self.core.call(|core| core.offload_view(track)).await?
    }

    /// The sites and the links between them: of the whole mesh, or of one track.
    pub async fn sites(&self, track: Option<&TrackName>) -> Result<banyan_proto::views::sites::Sites, NodeError> {
        if let Some(track) = track {
            self.census(Query::Track(track.clone())).await?;
        }
        let track = track.cloned();
        self.core.call(move |core| core.site_views(track.as_ref())).await
    }

    /// The current values of the gauges in the metrics.
    pub async fn figures(&self) -> Result<Figures, NodeError> {
        self.core.call(|core| core.figures()).await
    }

    /// The node's counters.
    pub fn meters(&self) -> &Meters {
        &self.meters
    }

    /// The node's future events.
    #[must_use]
    pub fn events(&self) -> EventStream {
        self.events_since(Since::Now)
    }

    /// The kept events from `since` on, followed by future events.
    #[must_use]
    pub fn events_since(&self, since: Since) -> EventStream {
        let now = Instant::now();
        let log = self.events.upgrade().unwrap_or_else(|| Arc::new(EventLog::new(now)));
        let (past, events) = log.since(now, since);
        EventStream { past, events, last: None }
    }

    /// Explains the state of a track or a peer. `what` is a track, or a peer's id, part of an id, or label. Prefix it
    /// with `track:` or `peer:` if it could be both.
    ///
    /// # Errors
    /// [`NodeError::UnknownName`], [`NodeError::UnknownPeer`], [`NodeError::AmbiguousPeer`],
    /// [`NodeError::Shutdown`].
    pub async fn why(&self, what: &str) -> Result<Why, NodeError> {
        self.census_of_name(what.to_owned()).await?;
        let what = what.to_owned();
        self.core.call(move |core| core.why(&what)).await?
    }

    /// The details of a peer, given by id, part of an id, or label.
    ///
    /// # Errors
    /// [`NodeError::UnknownPeer`], [`NodeError::AmbiguousPeer`], [`NodeError::Shutdown`].
    pub async fn peer_detail(&self, peer: &str) -> Result<PeerDetail, NodeError> {
        self.census_of_name(format!("peer:{peer}")).await?;
        let peer = peer.to_owned();
        self.core.call(move |core| core.peer_detail(&peer)).await?
    }

    /// Measures one round trip to a peer, given by id, part of an id, or label. Dials the peer if there is no link.
    ///
    /// # Errors
    /// [`NodeError::UnknownPeer`], [`NodeError::AmbiguousPeer`], [`NodeError::NoAnswer`] after 5 s or sooner,
    /// [`NodeError::Shutdown`].
    pub async fn ping(&self, peer: &str) -> Result<Ping, NodeError> {
        let answer = self.probe(peer, false).await?;
        Ok(Ping {
            peer: answer.peer,
            connect_ms: answer.connect.map(ms),
            rtt_ms: ms(answer.rtt),
            clock_ahead_ms: answer.clock_ahead_ms,
            version: answer.version,
        })
    }

    pub(crate) async fn probe(&self, peer: &str, reach: bool) -> Result<Answer, NodeError> {
        let name = peer.to_owned();
        let asked = self.core.ask(move |core, reply| core.ping(&name, reach, reply));
        timeout(PING_TIMEOUT, asked).await.unwrap_or_else(|_| Ok(Err(NodeError::NoAnswer(peer.to_owned()))))?
    }

    pub(crate) async fn facts(&self) -> Result<Facts, NodeError> {
        self.core.call(|core| core.facts()).await
    }

    /// This node's recent repairs: how it found new parents.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn repairs(&self) -> Result<Repairs, NodeError> {
        self.core.call(|core| core.repair_views()).await
    }

    /// Starts publishing a track from object id 0 of a new epoch. The call first waits up to 2 s for two things: this
    /// node's previous publication must reach its subscribers, and any peer that may already publish the track must
    /// answer a query.
    ///
    /// # Errors
    /// [`NodeError::AlreadyPublished`], [`NodeError::TooManyTracks`], [`NodeError::Shutdown`]. [`NodeError::Conflict`] if
    /// another node still publishes the track after 2 s.
    pub async fn publish(&self, track: TrackName, options: PublishOptions) -> Result<Publisher, NodeError> {
        self.publish_as(track, Publishing { terms: options.terms(), ..Publishing::default() }).await
    }

    /// Publishes a track in any of the ways that [`Publishing`] describes.
    pub async fn publish_as(&self, track: TrackName, publishing: Publishing) -> Result<Publisher, NodeError> {
        let deadline = Instant::now() + REPUBLISH_WAIT_MAX;
        // The wait is usually one hop of gossip. A subscriber that comes during it gets the previous publication instead.
        let mut pause = Duration::from_millis(1);
        while !self.may_publish(track.clone()).await? && Instant::now() < deadline {
            sleep(pause).await;
            pause = REPUBLISH_POLL_INTERVAL.min(2 * pause);
        }
        self.core.call(|core| core.publish(track, publishing)).await?
    }

    async fn may_publish(&self, track: TrackName) -> Result<bool, NodeError> {
        self.core.call(move |core| core.may_publish(&track)).await
    }

    /// Waits until at least `receivers` nodes have a subscriber of the track, and then publishes it as [`Node::publish`] does.
    /// The node then records the track's receivers for [`Publisher::deliver`]. Cancel-safe: put a timeout around it.
    ///
    /// # Errors
    /// As [`Node::publish`].
    pub async fn publish_to(
        &self,
        track: TrackName,
        options: PublishOptions,
        receivers: usize,
    ) -> Result<Publisher, NodeError> {
        let waiting = self.wait_for_receivers(&track, receivers).await?;
        Ok(self.publish(track, options).await?.observe(waiting))
    }

    /// Subscribes to a track, which need not be published yet.
    ///
    /// # Errors
    /// [`NodeError::TooManyTracks`], [`NodeError::Shutdown`].
    pub async fn subscribe(&self, track: TrackName, options: SubscribeOptions) -> Result<Subscriber, NodeError> {
        self.core.call(move |core| core.subscribe(track, options.from)).await?
    }

    /// The library of this node; `None` if it has shared no folder yet: see [`Node::share`].
    #[must_use]
    pub fn library(&self) -> Option<Library> {
        self.library.is_used().then(|| self.library.clone())
    }

    /// The library, to send something: that needs no shared folder.
    pub fn sender(&self) -> Library {
        self.library.clone()
    }

    /// Shares a folder from now on, and starts the library if this is the first folder.
    ///
    /// # Errors
    /// [`LibraryError::BadRoot`], [`LibraryError::Unavailable`].
    pub async fn share(&self, folder: &Path) -> Result<Library, LibraryError> {
        self.library.add_root(folder).await?;
        Ok(self.library.clone())
    }

    /// This node's keys and invitations.
    #[must_use]
    pub const fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Another peer of the mesh, to open streams to.
    #[must_use]
    pub fn peer(&self, id: PeerId) -> Peer {
        Peer { node: self.clone(), id }
    }

    /// Waits for the next stream that a peer opens. Skips streams that this node has already opened or accepted. Cancel-safe.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn accept_stream(&self) -> Result<StreamHandle, NodeError> {
        self.incoming.accept().await
    }

    pub(crate) async fn session(&self, peer: PeerId) -> Result<Arc<Session>, OpenError> {
        let asked = self.core.ask(move |core, reply| core.on_session_request(peer, reply));
        timeout(OPEN_TIMEOUT, asked).await.ok().and_then(Result::ok).unwrap_or(Err(OpenError::NotConnected))
    }

    /// Waits until the node has left the mesh, for whatever reason. Cancel-safe.
    pub async fn closed(&self) {
        self.core.0.closed().await;
    }

    /// Leaves the mesh: delivers the published objects, notifies the peers, moves the children to other parents, closes
    /// everything and unlocks the data directory. That takes at most 3 s. Waiting for readers of topics can add up to
    /// 3 s. Waiting for receivers that are still getting a publication, or for a peer that copies kept objects, can add up
    /// to 20 s.
    pub async fn shutdown(&self) {
        let _ = self.core.ask(|core, reply| core.shut_down(reply)).await;
    }

    /// Like [`Node::shutdown`], but also reports whether all published objects were delivered. The result is available
    /// even if the node had already left.
    ///
    /// # Errors
    /// [`NodeError::NotHandedOver`]. The node has left all the same.
    pub async fn leave(&self) -> Result<(), NodeError> {
        self.shutdown().await;
        self.undelivered.get().cloned().map_or(Ok(()), Err)
    }
}

/// A [`Node`] for the node's own tasks, which must not keep it from leaving when all other handles are dropped.
#[derive(Debug)]
pub(super) struct WeakNode {
    requests: mpsc::WeakSender<Call>,
    rest: Node,
}

impl WeakNode {
    pub(super) fn upgrade(&self) -> Option<Node> {
        Some(Node { core: CoreQueue(self.requests.upgrade()?), ..self.rest.clone() })
    }
}

/// Another peer of the mesh.
#[derive(Debug, Clone)]
pub struct Peer {
    node: Node,
    id: PeerId,
}

impl Peer {
    /// The peer's id.
    #[must_use]
    pub const fn id(&self) -> PeerId {
        self.id
    }

    /// Opens a stream to this peer. If the stream is already open, returns it with its original configuration, and logs a
    /// warning if `config` differs. The peer opens the same id or calls [`Node::accept_stream`]; until then, sent data is
    /// queued at the peer.
    ///
    /// Connects if need be. Waits if a previous stream with this id is still closing. Takes at most 10 s in all.
    ///
    /// # Errors
    /// [`OpenError::TooMany`]; [`OpenError::NotConnected`] if the peer is unknown, cannot be reached, or is
    /// this node itself; [`OpenError::Closing`] if the previous stream does not close.
    pub async fn open_stream(&self, id: StreamId, config: StreamConfig) -> Result<StreamHandle, OpenError> {
        self.node.session(self.id).await?.open(id, config).await
    }
}

/// A stream of a node's events.
#[derive(Debug)]
pub struct EventStream {
    past: VecDeque<EventView>,
    events: broadcast::Receiver<EventView>,
    last: Option<EventView>,
}

impl EventStream {
    /// All events until the node has shut down, as a stream.
    pub fn into_stream(self) -> impl Stream<Item = EventView> + Send {
        stream::unfold(self, async |mut events| events.next().await.map(|event| (event, events)))
    }

    /// The next event; `None` when the node has shut down. A slow reader gets
    /// [`Missed`](Event::Missed), with the sequence number of the preceding event.
    pub async fn next(&mut self) -> Option<EventView> {
        if let Some(event) = self.next_past() {
            return Some(event);
        }
        match self.events.recv().await {
            Ok(event) => {
                self.last = Some(event.clone());
                Some(event)
            }
            Err(broadcast::error::RecvError::Lagged(events)) => {
                let (seq, at_ms) = self.last.as_ref().map_or((0, 0), |last| (last.seq, last.at_ms));
                Some(EventView { seq, at_ms, event: Event::Missed { events } })
            }
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }

    /// The next event from before this stream was created; `None` after the last such event.
    pub fn next_past(&mut self) -> Option<EventView> {
        self.last = Some(self.past.pop_front()?);
        self.last.clone()
    }
}
