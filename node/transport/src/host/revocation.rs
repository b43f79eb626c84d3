//! Ending the connections that a removed key has admitted. [`Rechecks`] decides which, and when.
//!
//! A peer proves a current key on a stream of the open connection, by the first two messages of the admission handshake. So
//! the other streams of a member are not disturbed. An older node does not know that stream, and is dialled instead.

use std::{collections::BTreeMap, io, time::Instant};

use banyan_gossip::{MeshName, PeerId};
use banyan_proto::admission::{ANSWER_BYTES, Dialing};
use banyan_system::logging;
use libp2p::{
    Multiaddr, StreamProtocol, identify,
    swarm::{ConnectionId, dial_opts::DialOpts},
};
use tokio::{
    sync::{oneshot, watch},
    task::JoinSet,
    time::timeout,
};

use super::{
    HostConfig, OpenError, Stream, behaviour,
    dial::Purpose,
    door::{self, Door},
    handler::{Bulk, Reply},
    rechecks::{Action, Outcome, PROOF_TIMEOUT, Rechecks},
    resolve,
    swarm::Driver,
};

/// The name of the stream, within the mesh.
pub(super) const PROTOCOL: &str = "admission/1";

/// A peer's unverified answer to a request for a proof, with the state that verifies it.
type Answer = Result<(Dialing, [u8; ANSWER_BYTES]), Outcome>;

/// The swarm task's state for removals of keys.
#[derive(Debug)]
pub(super) struct Revocation {
    door: Door,
    me: PeerId,
    mesh: MeshName,
    protocol: StreamProtocol,
    open: BTreeMap<ConnectionId, Open>,
    pub(super) rechecks: Rechecks,
    pub(super) removals: watch::Receiver<()>,
    /// The running exchanges, each with a timeout and counted as a stream of its connection. Those that this host has begun
    /// give an answer.
    pub(super) exchanges: JoinSet<Option<(ConnectionId, Answer)>>,
}

/// An established connection.
#[derive(Debug)]
struct Open {
    peer: PeerId,
    /// Where to dial the peer if it is an older node: the dialled address of the connection, and its listen addresses.
    dialled: Option<Multiaddr>,
    listening: Vec<Multiaddr>,
}

impl Revocation {
    pub(super) fn new(config: &HostConfig, me: PeerId) -> Self {
        Self {
            door: config.door.clone(),
            me,
            mesh: config.mesh.clone(),
            protocol: behaviour::protocol(config, PROTOCOL),
            open: BTreeMap::new(),
            rechecks: Rechecks::default(),
            removals: config.door.removals(),
            exchanges: JoinSet::new(),
        }
    }

    pub(super) fn on_established(&mut self, connection: ConnectionId, peer: PeerId, dialled: Option<Multiaddr>) {
        self.open.insert(connection, Open { peer, dialled, listening: Vec::new() });
        self.rechecks.handle_established(Instant::now(), connection, peer);
    }

    pub(super) fn on_closed(&mut self, connection: ConnectionId) {
        self.open.remove(&connection);
        self.rechecks.handle_closed(connection);
    }

    /// Notes the listen addresses of an older node. `remote` is the remote address of the connection.
    pub(super) fn on_identify(&mut self, connection: ConnectionId, remote: Option<&Multiaddr>, info: &identify::Info) {
        if !info.protocols.contains(&self.protocol)
            && let Some(open) = self.open.get_mut(&connection)
        {
            let is_local = remote.is_some_and(resolve::is_loopback);
            let usable = info.listen_addrs.iter().filter(|address| is_local || !resolve::is_loopback(address));
            open.listening = usable.take(resolve::ADDRESSES_MAX).cloned().collect();
        }
    }

    pub(super) fn on_removal(&mut self) {
        // Building a dial is the only way to take the next connection id.
        let boundary = DialOpts::from(Multiaddr::empty()).connection_id();
        let open = self.open.iter().map(|(connection, open)| (*connection, open.peer));
        self.rechecks.handle_removal(Instant::now(), boundary, open);
    }

    /// Proves a key to `peer`, which has opened `stream` to ask for that.
    pub(super) fn on_request(&mut self, peer: PeerId, mut stream: Stream) {
        let (door, binding) = (self.door.clone(), door::binding(&self.mesh, peer, self.me));
        self.exchanges.spawn(async move {
            // After a failure the peer asks again, or closes the connection.
            let _ = timeout(PROOF_TIMEOUT, door.prove_key(&mut stream, binding)).await;
            None
        });
    }

    /// Verifies an answer. Its task does not do that, because another key may be removed before the result is handled.
    pub(super) fn on_answer(&mut self, connection: ConnectionId, answer: Answer) {
        let outcome = match answer {
            Ok((dialing, answer)) if dialing.answered(&answer, &self.door.keyring()).is_ok() => Outcome::Proved,
            Ok(_) => Outcome::Failed,
            Err(outcome) => outcome,
        };
        self.rechecks.handle_outcome(Instant::now(), connection, outcome);
    }

    /// Starts to ask for a proof. Returns the request for the stream, which is to be opened on `connection`.
    fn ask(&mut self, connection: ConnectionId, peer: PeerId) -> Reply {
        let (answer, opened) = oneshot::channel();
        let (door, binding) = (self.door.clone(), door::binding(&self.mesh, self.me, peer));
        let exchange = async move {
            match opened.await {
                Ok(Ok(mut stream)) => {
                    door.request_proof(&mut stream, binding).await.map_err(|_: io::Error| Outcome::Failed)
                }
                Ok(Err(OpenError::Unsupported)) => Err(Outcome::Unsupported),
                Ok(Err(_)) | Err(_) => Err(Outcome::Failed),
            }
        };
        self.exchanges.spawn(async move {
            Some((connection, timeout(PROOF_TIMEOUT, exchange).await.unwrap_or(Err(Outcome::Failed))))
        });
        Reply { bulk: Bulk::Admission, answer }
    }

    /// The addresses at which the older node `peer` may be dialled.
    fn addresses(&self, peer: PeerId) -> Vec<Multiaddr> {
        let connections = || self.open.values().filter(|open| open.peer == peer);
        let dialled = connections().flat_map(|open| &open.dialled);
        let mut addresses = Vec::new();
        for address in dialled.chain(connections().flat_map(|open| &open.listening)) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }
}

impl Driver {
    /// Asks, dials and closes as [`Rechecks`] says.
    pub(super) fn on_rechecks_due(&mut self) {
        for (connection, peer, action) in self.revocation.rechecks.poll(Instant::now()) {
            match action {
                Action::Ask => {
                    let reply = self.revocation.ask(connection, peer);
                    self.open_on(peer, connection, reply);
                }
                Action::Dial => {
                    if !self.dials.is_rechecking(peer)
                        && let Some(id) = self.dials.start(Purpose::Recheck(peer))
                    {
                        self.resolve(id, self.revocation.addresses(peer));
                    }
                }
                Action::Close => {
                    logging::warn!(%peer, "a connection is closed: the peer has not proved a current mesh key");
                    self.swarm.close_connection(connection);
                }
            }
        }
    }
}
