//! Key revocation: closes the connections that a removed key has admitted. [`Rechecks`] decides which, and when.
//!
//! A peer proves a current key on a stream of the open connection, by the first two messages of the admission handshake. So the
//! other streams of a peer that has a current key are not disturbed.

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::{MeshName, PeerId};
use banyan_proto::admission::{ANSWER_BYTES, Dialing};
use banyan_system::logging;
use libp2p::{
    Multiaddr,
    swarm::{ConnectionId, dial_opts::DialOpts},
};
use tokio::{
    sync::{oneshot, watch},
    task::JoinSet,
    time::timeout,
};

use super::{
    HostConfig, Stream,
    authenticator::{self, Authenticator},
    handler::{Bulk, StreamRequest},
    rechecks::{Action, PROOF_TIMEOUT, Rechecks},
    swarm::Driver,
};

/// The name of the stream, within the mesh.
pub(super) const PROTOCOL: &str = "admission/1";

/// A peer's unverified answer to a request for a proof, with the state that verifies it. `None` if none has arrived.
type Answer = Option<(Dialing, [u8; ANSWER_BYTES])>;

/// The swarm task's state for removals of keys.
#[derive(Debug)]
pub(super) struct Revocation {
    authenticator: Authenticator,
    me: PeerId,
    mesh: MeshName,
    /// The established connections.
    open: BTreeMap<ConnectionId, PeerId>,
    pub(super) rechecks: Rechecks,
    pub(super) removals: watch::Receiver<()>,
    /// The running exchanges, each with a timeout and counted as a stream of its connection. Those that this host has begun
    /// give an answer.
    pub(super) exchanges: JoinSet<Option<(ConnectionId, Answer)>>,
}

impl Revocation {
    pub(super) fn new(config: &HostConfig, me: PeerId) -> Self {
        Self {
            authenticator: config.authenticator.clone(),
            me,
            mesh: config.mesh.clone(),
            open: BTreeMap::new(),
            rechecks: Rechecks::default(),
            removals: config.authenticator.removals(),
            exchanges: JoinSet::new(),
        }
    }

    pub(super) fn on_established(&mut self, connection: ConnectionId, peer: PeerId) {
        self.open.insert(connection, peer);
        self.rechecks.handle_established(Instant::now(), connection, peer);
    }

    pub(super) fn on_closed(&mut self, connection: ConnectionId) {
        self.open.remove(&connection);
        self.rechecks.handle_closed(connection);
    }

    pub(super) fn on_removal(&mut self) {
        // Building a dial is the only way to take the next connection id.
        let boundary = DialOpts::from(Multiaddr::empty()).connection_id();
        let open = self.open.iter().map(|(connection, peer)| (*connection, *peer));
        self.rechecks.handle_removal(Instant::now(), boundary, open);
    }

    /// Proves a key to `peer`, which has opened `stream` to ask for that.
    pub(super) fn on_request(&mut self, peer: PeerId, mut stream: Stream) {
        let (authenticator, binding) = (self.authenticator.clone(), authenticator::binding(&self.mesh, peer, self.me));
        self.exchanges.spawn(async move {
            // After a failure the peer asks again, or closes the connection.
            let _ = timeout(PROOF_TIMEOUT, authenticator.prove_key(&mut stream, binding)).await;
            None
        });
    }

    /// Verifies an answer. Its task does not do that, because another key may be removed before the result is handled.
    pub(super) fn on_answer(&mut self, connection: ConnectionId, answer: Answer) {
        let is_proved =
            answer.is_some_and(|(dialing, answer)| dialing.answered(&answer, &self.authenticator.keyring()).is_ok());
        self.rechecks.handle_outcome(Instant::now(), connection, is_proved);
    }

    /// Starts to ask for a proof. Returns the request for the stream, which is to be opened on `connection`.
    fn ask(&mut self, connection: ConnectionId, peer: PeerId) -> StreamRequest {
        let (answer, opened) = oneshot::channel();
        let (authenticator, binding) = (self.authenticator.clone(), authenticator::binding(&self.mesh, self.me, peer));
        let exchange = async move {
            let mut stream: Stream = opened.await.ok().and_then(Result::ok)?;
            authenticator.request_proof(&mut stream, binding).await.ok()
        };
        self.exchanges.spawn(async move { Some((connection, timeout(PROOF_TIMEOUT, exchange).await.unwrap_or(None))) });
        StreamRequest { bulk: Bulk::Admission, answer }
    }
}

impl Driver {
    /// Asks and closes as [`Rechecks`] says.
    pub(super) fn on_rechecks_due(&mut self) {
        for (connection, peer, action) in self.revocation.rechecks.poll(Instant::now()) {
            match action {
                Action::Ask => {
                    let reply = self.revocation.ask(connection, peer);
                    self.open_on(peer, connection, reply);
                }
                Action::Close => {
                    logging::warn!(%peer, "a connection is closed: the peer has not proved a current mesh key");
                    self.swarm.close_connection(connection);
                }
            }
        }
    }
}
