//! The channel between the library and the core: rows, links, events, and the streams that peers open.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use banyan_gossip::{LibraryDigest, PeerId};
use banyan_library::unstable::Position;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    net::{
        activity::Activity,
        core::Request,
        host::{Host, Multiaddr, OpenError, Stream},
        pace::SharedPace,
    },
    views::{Event, Peer},
};

/// Requests of the library that wait for the core.
const REQUESTS_MAX: usize = 64;
/// How long a link may take.
const LINK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the library may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A link that is up.
#[derive(Debug)]
pub(crate) struct LinkInfo {
    pub(crate) addresses: Vec<Multiaddr>,
    pub(crate) activity: Arc<Activity>,
    /// Set once a new stream to the peer would take a better way.
    pub(crate) moved: Arc<AtomicBool>,
}

/// Answers when the link is up; dropped if it cannot be had.
pub(crate) type LinkReply = oneshot::Sender<LinkInfo>;

/// What the table says of libraries.
#[derive(Debug)]
pub(crate) struct Rows {
    pub(crate) revision: u64,
    /// Of all live peers but this node.
    pub(crate) rows: Vec<PeerRow>,
}

/// What one row says.
#[derive(Debug)]
pub(crate) struct PeerRow {
    pub(crate) peer: PeerId,
    pub(crate) library: Option<LibraryDigest>,
    pub(crate) label: Option<String>,
}

/// What the library asks of the core.
#[derive(Debug)]
pub(crate) enum LibraryRequest {
    /// The rows, if they have changed since this revision of the table.
    Rows { since: Option<u64>, reply: oneshot::Sender<Option<Rows>> },
    /// A package is under way: look for full links, and tell where the peers are if there are several sites.
    Positions(oneshot::Sender<Option<BTreeMap<PeerId, Position>>>),
    /// The bytes of packages that each peer was sent since the last report.
    Served(BTreeMap<PeerId, u64>),
    /// What the own row says.
    Offer(Option<LibraryDigest>),
    /// An event for the node's user.
    Tell(Event),
    /// Holds the link to a peer.
    Link(PeerId, LinkReply),
    /// Lets it go.
    LetGo(PeerId),
}

/// A peer wants to ask.
#[derive(Debug)]
pub(crate) struct Asking {
    pub(crate) peer: PeerId,
    pub(crate) stream: Stream,
    pub(crate) activity: Arc<Activity>,
}

/// The core's end.
#[derive(Debug)]
pub(crate) struct Inbox {
    asking: mpsc::Sender<Asking>,
    stop: CancellationToken,
    tasks: TaskTracker,
    pace: SharedPace,
}

impl Inbox {
    pub(super) const fn new(
        asking: mpsc::Sender<Asking>,
        stop: CancellationToken,
        tasks: TaskTracker,
        pace: SharedPace,
    ) -> Self {
        Self { asking, stop, tasks, pace }
    }

    /// What live tracks say to it.
    pub(crate) fn pace(&self) -> SharedPace {
        self.pace.clone()
    }

    /// A peer has opened a stream. Too many at a time are dropped, and come again.
    pub(crate) fn enter(&self, asking: Asking) {
        let _ = self.asking.try_send(asking);
    }

    /// Ends everything; downloads are kept to go on with.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
        if timeout(STOP_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!("the library is slow to stop");
        }
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// The library's end.
#[derive(Debug, Clone)]
pub(crate) struct Port {
    requests: mpsc::Sender<LibraryRequest>,
    /// Weak, since the core runs for as long as somebody can ask it.
    node: mpsc::WeakSender<Request>,
    host: Host,
}

impl Port {
    /// The library's end, and what the core receives of it.
    pub(crate) fn new(host: Host, node: mpsc::WeakSender<Request>) -> (Self, mpsc::Receiver<LibraryRequest>) {
        let (requests, received) = mpsc::channel(REQUESTS_MAX);
        (Self { requests, node, host }, received)
    }

    /// Does nothing once the core has stopped.
    async fn send(&self, request: LibraryRequest) {
        let _ = self.requests.send(request).await;
    }

    /// The rows, if they have changed since.
    pub(super) async fn rows(&self, since: Option<u64>) -> Option<Rows> {
        let (reply, answer) = oneshot::channel();
        self.send(LibraryRequest::Rows { since, reply }).await;
        answer.await.ok().flatten()
    }

    /// See [`LibraryRequest::Positions`].
    pub(super) async fn positions(&self) -> Option<BTreeMap<PeerId, Position>> {
        let (reply, answer) = oneshot::channel();
        self.send(LibraryRequest::Positions(reply)).await;
        answer.await.ok().flatten()
    }

    /// See [`LibraryRequest::Served`].
    pub(super) async fn served(&self, served: BTreeMap<PeerId, u64>) {
        if !served.is_empty() {
            self.send(LibraryRequest::Served(served)).await;
        }
    }

    /// All peers that the node knows, also those that are gone.
    pub(super) async fn peers(&self) -> Option<Vec<Peer>> {
        let (reply, answer) = oneshot::channel();
        self.node.upgrade()?.send(Request::Peers(reply)).await.ok()?;
        Some(answer.await.ok()?.peers)
    }

    /// Says in the own row what this node offers.
    pub(super) async fn offer(&self, library: LibraryDigest) {
        self.send(LibraryRequest::Offer(Some(library))).await;
    }

    /// Sends an event to the node's user. The event is dropped if the request queue is full.
    pub(super) fn tell(&self, event: Event) {
        let _ = self.requests.try_send(LibraryRequest::Tell(event));
    }

    /// Holds the link to a peer, until it breaks or is let go.
    pub(super) async fn link(&self, peer: PeerId) -> Option<LinkInfo> {
        let (reply, answer) = oneshot::channel();
        self.send(LibraryRequest::Link(peer, reply)).await;
        timeout(LINK_TIMEOUT, answer).await.ok()?.ok()
    }

    pub(super) async fn let_go(&self, peer: PeerId) {
        self.send(LibraryRequest::LetGo(peer)).await;
    }

    pub(super) async fn open(&self, peer: PeerId, addresses: Vec<Multiaddr>) -> Result<Stream, OpenError> {
        self.host.open_library(peer, addresses).await
    }
}
