//! Manages the sessions that carry typed streams, one for each peer.
//!
//! A session requires a link, and ends when the link closes. The peer with the smaller id opens the session; the other
//! peer requests it over the link. So two peers never open competing sessions.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_proto::streams::OpenError;
use banyan_system::logging;
use banyan_transport::host::Stream;
use tokio::{sync::oneshot, task::AbortHandle, time::timeout};

use crate::{
    core::{Core, holds::Holder},
    streams::{
        session::{Incoming, OPEN_TIMEOUT, Session},
        task::{self, SessionId},
    },
};

/// The reply channel of a request for a session.
pub(crate) type SessionReply = oneshot::Sender<Result<Arc<Session>, OpenError>>;

/// The interval between checks for links that no session needs any more.
const TICK: Duration = Duration::from_secs(5);

/// The sessions of the node.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    peers: BTreeMap<PeerId, PeerStreams>,
    incoming: Arc<Incoming>,
    /// The number of the next session that this node opens.
    next_number: u64,
    pub(super) next_tick: Option<Instant>,
}

impl Sessions {
    pub(super) fn new(incoming: Arc<Incoming>) -> Self {
        Self { incoming, ..Self::default() }
    }

    /// Whether the session with `peer` is in use, or waited for.
    pub(super) fn is_needed(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(PeerStreams::is_needed)
    }

    /// Ends the session with `peer`, whose link has closed or could not be established.
    pub(super) fn on_link_down(&mut self, peer: &PeerId) {
        self.peers.remove(peer);
    }

    pub(super) fn close(&mut self) {
        self.peers.clear();
        self.incoming.close();
    }
}

#[derive(Debug, Default)]
struct PeerStreams {
    live: Option<RunningSession>,
    opening: Option<AbortHandle>,
    waiting: Vec<SessionReply>,
    /// A session that arrived before the link to its peer was up.
    parked: Option<(SessionId, Stream)>,
    /// The id of the latest session that the peer opened.
    last: SessionId,
    /// Whether the peer has requested a new session. The request may arrive before this node notices that the old session
    /// broke.
    peer_requested: bool,
}

#[derive(Debug)]
struct RunningSession {
    id: SessionId,
    session: Arc<Session>,
    task: AbortHandle,
}

impl Drop for PeerStreams {
    fn drop(&mut self) {
        if let Some(opening) = &self.opening {
            opening.abort();
        }
        self.fail_requests();
        self.end_session();
    }
}

impl PeerStreams {
    fn fail_requests(&mut self) {
        for reply in self.waiting.drain(..) {
            let _ = reply.send(Err(OpenError::NotConnected));
        }
    }

    fn end_session(&mut self) {
        if let Some(live) = self.live.take() {
            live.task.abort();
            live.session.disconnect();
        }
    }

    fn is_needed(&self) -> bool {
        !self.waiting.is_empty() || self.live.as_ref().is_some_and(|live| live.session.in_use())
    }
}

impl Core {
    /// Replies with the session to `peer`, establishing the link and the session first if needed.
    pub(crate) fn on_session_request(&mut self, peer: PeerId, reply: SessionReply) {
        if let Some(live) = self.subsystems.sessions.peers.get(&peer).and_then(|streams| streams.live.as_ref()) {
            let _ = reply.send(Ok(Arc::clone(&live.session)));
            return;
        }
        if !self.hold_link(peer, Holder::Streams) {
            let _ = reply.send(Err(OpenError::NotConnected));
            return;
        }
        self.peer_streams(peer).waiting.push(reply);
        self.start_session(peer);
    }

    fn peer_streams(&mut self, peer: PeerId) -> &mut PeerStreams {
        self.subsystems.sessions.next_tick.get_or_insert(Instant::now() + TICK);
        self.subsystems.sessions.peers.entry(peer).or_default()
    }

    /// Opens a session if this node has the smaller id; otherwise asks `peer` to open it.
    fn start_session(&mut self, peer: PeerId) {
        if !self.links.contains_key(&peer) {
            return;
        }
        if peer < self.mesh.me() {
            self.mesh.ask_for_streams(peer);
            return;
        }
        let streams = self.peer_streams(peer);
        if streams.live.is_some() || streams.opening.is_some() {
            return;
        }
        let addresses = self.addresses_of(&peer);
        let (host, tasks) = (self.host.clone(), self.tasks.clone());
        let id = (self.mesh.incarnation(), self.subsystems.sessions.next_number);
        self.subsystems.sessions.next_number += 1;
        let opening = banyan_system::spawn(async move {
            let open = async {
                let mut stream = host.open_streams(peer, addresses).await.map_err(|error| error.to_string())?;
                task::write_opening(&mut stream, id).await.map_err(|error| error.to_string())?;
                Ok(stream)
            };
            let stream = timeout(OPEN_TIMEOUT, open).await.unwrap_or_else(|_| Err("timed out".to_owned()));
            tasks.post(move |core| core.on_session_opened(peer, id, stream)).await;
        });
        self.peer_streams(peer).opening = Some(opening.abort_handle());
    }

    fn on_session_opened(&mut self, peer: PeerId, id: SessionId, stream: Result<Stream, String>) {
        let streams = self.peer_streams(peer);
        streams.opening = None;
        match stream {
            Ok(stream) => self.run_session(peer, id, stream),
            Err(reason) => {
                logging::debug!(%peer, reason, "cannot open streams");
                streams.fail_requests();
            }
        }
    }

    /// Handles a request for a session from `peer`, which must have the greater id.
    pub(in crate::core) fn on_streams_wanted(&mut self, peer: PeerId) {
        if self.mesh.me() < peer {
            self.peer_streams(peer).peer_requested = true;
            self.start_session(peer);
        }
    }

    /// Reads the session id from `stream`, which `peer` has opened to carry its typed streams.
    pub(in crate::core) fn on_incoming_session(&self, peer: PeerId, mut stream: Stream) {
        if self.mesh.me() < peer {
            logging::debug!(%peer, "refused streams: it is this end that opens them");
            return;
        }
        let tasks = self.tasks.clone();
        banyan_system::spawn(async move {
            match task::read_opening(&mut stream).await {
                Ok(id) => tasks.post(move |core| core.on_session_accepted(peer, id, stream)).await,
                Err(error) => logging::debug!(%peer, %error, "refused streams"),
            }
        });
    }

    /// Runs the session that `peer` has opened, or stores it until the link is up. Ignores an outdated session.
    fn on_session_accepted(&mut self, peer: PeerId, id: SessionId, stream: Stream) {
        let linked = self.links.contains_key(&peer);
        let streams = self.peer_streams(peer);
        if id <= streams.last {
            return;
        }
        streams.last = id;
        if linked {
            self.run_session(peer, id, stream);
        } else {
            streams.parked = Some((id, stream));
        }
    }

    fn run_session(&mut self, peer: PeerId, id: SessionId, stream: Stream) {
        let Some(link) = self.links.get(&peer) else {
            self.peer_streams(peer).fail_requests();
            return;
        };
        let (activity, tasks) = (Arc::clone(&link.activity), self.tasks.clone());
        let session = Session::new(peer, Arc::clone(&self.subsystems.sessions.incoming));
        let carried = Arc::clone(&session);
        let task = banyan_system::spawn(async move {
            let reason = task::run(&carried, stream, &activity).await.to_string();
            carried.disconnect();
            tasks.post(move |core| core.on_session_ended(peer, id, &reason)).await;
        });
        let streams = self.peer_streams(peer);
        streams.end_session();
        for reply in streams.waiting.drain(..) {
            let _ = reply.send(Ok(Arc::clone(&session)));
        }
        streams.peer_requested = false;
        streams.live = Some(RunningSession { id, session, task: task.abort_handle() });
    }

    fn on_session_ended(&mut self, peer: PeerId, id: SessionId, reason: &str) {
        let Some(streams) = self.subsystems.sessions.peers.get_mut(&peer) else { return };
        if streams.live.take_if(|live| live.id == id).is_some() {
            logging::debug!(%peer, reason, "streams ended");
            if streams.peer_requested || !streams.waiting.is_empty() {
                self.start_session(peer);
            }
        }
    }

    // --- Links ---------------------------------------------------------------------------------

    pub(super) fn on_streams_link_up(&mut self, peer: PeerId) {
        let Some(streams) = self.subsystems.sessions.peers.get_mut(&peer) else { return };
        let waits = !streams.waiting.is_empty();
        if let Some((id, stream)) = streams.parked.take() {
            self.run_session(peer, id, stream);
        } else if waits {
            self.start_session(peer);
        }
    }

    /// Holds the links of the sessions that are in use, and releases the others.
    pub(super) fn maintain_sessions(&mut self, now: Instant) {
        for streams in self.subsystems.sessions.peers.values_mut() {
            streams.waiting.retain(|reply| !reply.is_closed());
        }
        let needed = self.subsystems.sessions.peers.iter().map(|(peer, streams)| (*peer, streams.is_needed()));
        for (peer, needed) in needed.collect::<Vec<_>>() {
            if needed {
                self.hold_link(peer, Holder::Streams);
            } else {
                self.release_link(&peer, Holder::Streams);
            }
        }
        // Forget the peers that have no link and no remaining user.
        let links = &self.links;
        self.subsystems.sessions.peers.retain(|peer, streams| links.contains_key(peer) || streams.is_needed());
        self.subsystems.sessions.next_tick = (!self.subsystems.sessions.peers.is_empty()).then(|| now + TICK);
    }
}
