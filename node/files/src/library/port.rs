//! The channel between the library and the node's core task, which owns the connections and the gossiped peer table.
//!
//! A *row* is one node's entry in that table. A *link* is the control connection to a peer. A *site* is a group of nodes with
//! a fast network between them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use banyan_gossip::{LibraryDigest, PeerId};
use banyan_library::{Names, Position};
use banyan_proto::views::{Event, Peer};
use banyan_system::{activity::Activity, logging, pace::SharedPace, problems::Problems};
use banyan_transport::{
    host::{Host, Multiaddr, OpenError, Stream},
    link::{LinkInfo, LinkReply},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::error::LibraryError;

/// Capacity of the queue of requests from the library to the core task.
const REQUESTS_MAX: usize = 64;
/// Timeout for establishing a link.
const LINK_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the answer to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the library may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The library's view of the peer table at one revision.
#[derive(Debug)]
pub struct Rows {
    /// The revision of the peer table.
    pub revision: u64,
    /// The rows of all live peers, excluding this node.
    pub rows: Vec<PeerRow>,
    /// The peers whose last rows have no library, also those that are dead or have left.
    pub without_library: Vec<PeerId>,
    /// The members that are gone for good.
    pub forgotten: Vec<PeerId>,
    /// This node's own label, tags and site.
    pub own: Names,
}

/// The fields of a peer's row that the library needs.
#[derive(Debug)]
pub struct PeerRow {
    /// The peer's id.
    pub peer: PeerId,
    /// The digest of its catalog, if it has a library.
    pub library: Option<LibraryDigest>,
    /// Its label.
    pub label: Option<String>,
    /// The name of its site.
    pub site: Option<String>,
    /// The digest of its transfer records, if it keeps them.
    pub records: Option<u64>,
}

/// A request from the library to the core task.
#[derive(Debug)]
pub enum LibraryRequest {
    /// Requests the peers' rows. The reply is `None` if the peer table is still at revision `since`.
    Rows {
        /// The revision that the library has seen.
        since: Option<u64>,
        /// The reply channel.
        reply: oneshot::Sender<Option<Rows>>,
    },
    /// Requests all known peers, including those that are dead or have left, but not the forgotten ones.
    Peers(oneshot::Sender<Vec<Peer>>),
    /// Requests the peers that were lately seen as two processes at once.
    Twins(oneshot::Sender<Vec<PeerId>>),
    /// Requests the peers' positions; the reply is `None` unless there are several sites. If `is_flowing` is set, also
    /// checks for saturated links. A check before data flows would find nothing, and would delay the next check.
    Positions {
        /// Whether pieces are being transferred.
        is_flowing: bool,
        /// The reply channel.
        reply: oneshot::Sender<Option<BTreeMap<PeerId, Position>>>,
    },
    /// Includes these peers in the next check for saturated links. The reply lists those whose paths have a queue.
    WatchPaths(Vec<PeerId>, oneshot::Sender<Vec<PeerId>>),
    /// Probes a linked peer. The reply is the time by which the round trip exceeds that of the idle path.
    QueueDelay(PeerId, oneshot::Sender<Duration>),
    /// Reports the package bytes sent to each peer since the last report.
    Served(BTreeMap<PeerId, u64>),
    /// Sets the library digest in this node's row.
    Offer(Option<LibraryDigest>),
    /// Sets the digest of the transfer records in this node's row.
    Records(u64),
    /// An event for the node's user.
    Emit(Event),
    /// Establishes the link to a peer, and keeps it open.
    Link(PeerId, LinkReply),
    /// Releases the link to a peer.
    ReleaseLink(PeerId),
}

/// An incoming stream on which a peer sends library requests.
#[derive(Debug)]
pub struct IncomingStream {
    /// The peer that has opened the stream.
    pub peer: PeerId,
    /// The stream.
    pub stream: Stream,
    /// When the peer was last heard on the link.
    pub activity: Arc<Activity>,
}

/// The core task's handle to the library.
#[derive(Debug)]
pub struct LibraryHandle {
    pub(super) incoming: mpsc::Sender<IncomingStream>,
    pub(super) stop: CancellationToken,
    pub(super) tasks: TaskTracker,
    pub(super) pace: SharedPace,
}

impl LibraryHandle {
    /// The rate limit that live tracks impose on the library.
    pub fn pace(&self) -> SharedPace {
        self.pace.clone()
    }

    /// Queues a stream that a peer has opened. If the queue is full, the stream is dropped and the peer retries.
    pub fn accept(&self, incoming: IncomingStream) {
        let _ = self.incoming.try_send(incoming);
    }

    /// Stops all tasks of the library. Partial downloads are kept, so that they can be resumed.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
        if timeout(STOP_TIMEOUT, self.tasks.wait()).await.is_err() {
            logging::warn!("the library is slow to stop");
        }
    }
}

impl Drop for LibraryHandle {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// The library's handle to the core task.
#[derive(Debug, Clone)]
pub struct Port {
    requests: mpsc::Sender<LibraryRequest>,
    host: Host,
    problems: Problems,
}

impl Port {
    /// Returns the port, and the receiver from which the core task reads the port's requests.
    pub fn new(host: Host, problems: Problems) -> (Self, mpsc::Receiver<LibraryRequest>) {
        let (requests, received) = mpsc::channel(REQUESTS_MAX);
        (Self { requests, host, problems }, received)
    }

    /// The node's list of problems.
    pub const fn problems(&self) -> &Problems {
        &self.problems
    }

    /// Sends `request` to the core task. Does nothing once that task has stopped.
    pub(crate) async fn send(&self, request: LibraryRequest) {
        let _ = self.requests.send(request).await;
    }

    /// Sends a request with a reply channel, and waits for the reply. `None` if the core task has stopped.
    async fn request<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> LibraryRequest) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.send(request(reply)).await;
        answer.await.ok()
    }

    /// The peers' rows; `None` if the peer table is still at revision `since`.
    pub(crate) async fn rows(&self, since: Option<u64>) -> Option<Rows> {
        self.request(|reply| LibraryRequest::Rows { since, reply }).await?
    }

    /// The peers' rows as they are now. Fails if the node has stopped.
    pub(crate) async fn current_rows(&self) -> Result<Rows, LibraryError> {
        self.rows(None).await.ok_or(LibraryError::Unavailable)
    }

    /// The peers' positions, if there are several sites. See [`LibraryRequest::Positions`].
    pub(crate) async fn positions(&self, is_flowing: bool) -> Option<BTreeMap<PeerId, Position>> {
        self.request(|reply| LibraryRequest::Positions { is_flowing, reply }).await?
    }

    /// Returns the `peers` whose paths have a queue. See [`LibraryRequest::WatchPaths`].
    pub(crate) async fn watch_paths(&self, peers: Vec<PeerId>) -> Vec<PeerId> {
        self.request(|reply| LibraryRequest::WatchPaths(peers, reply)).await.unwrap_or_default()
    }

    /// See [`LibraryRequest::QueueDelay`]. `None` if the peer does not answer in time.
    pub(crate) async fn queue_delay(&self, peer: PeerId) -> Option<Duration> {
        timeout(PROBE_TIMEOUT, self.request(|reply| LibraryRequest::QueueDelay(peer, reply))).await.ok()?
    }

    /// All peers that the node knows, including those that are dead or have left.
    pub(crate) async fn peers(&self) -> Option<Vec<Peer>> {
        self.request(LibraryRequest::Peers).await
    }

    /// The peers whose identity two machines have, because a data directory was copied.
    pub(crate) async fn twins(&self) -> Vec<PeerId> {
        self.request(LibraryRequest::Twins).await.unwrap_or_default()
    }

    /// Sends an event to the node's user. The event is dropped if the request queue is full.
    pub(crate) fn emit(&self, event: Event) {
        let _ = self.requests.try_send(LibraryRequest::Emit(event));
    }

    /// Establishes the link to `peer`, and holds it until it breaks or is released. `None` on failure or timeout.
    pub(crate) async fn link(&self, peer: PeerId) -> Option<LinkInfo> {
        let (reply, answer) = oneshot::channel();
        self.send(LibraryRequest::Link(peer, reply)).await;
        timeout(LINK_TIMEOUT, answer).await.ok()?.ok()
    }

    pub(crate) async fn open(&self, peer: PeerId, addresses: Vec<Multiaddr>) -> Result<Stream, OpenError> {
        self.host.open_library(peer, addresses).await
    }

    /// See [`Host::open_parallel`].
    pub(crate) async fn open_parallel(&self, peer: PeerId, addresses: Vec<Multiaddr>) -> Option<(Stream, impl Send)> {
        self.host.open_parallel(peer, addresses).await
    }
}
