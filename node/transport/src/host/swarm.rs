//! The task that owns the libp2p swarm: commands in, events out. A *link* is a connection with a control stream.
//!
//! The task never blocks on the reader of its events. It queues the events. While [`OUTBOX_MAX`] are pending, the task
//! neither reads commands nor polls the swarm. Established connections run in their own tasks, and continue meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::pending,
    num::NonZeroU8,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_system::{logging, repeats::Repeats};
use futures::StreamExt;
use libp2p::{
    Multiaddr, Swarm,
    core::{ConnectedPoint, transport::ListenerId},
    identify,
    identity::Keypair,
    metrics::{Metrics, Recorder, Registry},
    swarm::{self, ConnectionId, SwarmEvent},
};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep_until, timeout},
};

use super::{
    Command, DialFailure, HostConfig, HostError, HostEvent,
    authenticator::{Authenticator, Refusals},
    behaviour::{self, Behaviour, BehaviourEvent},
    circuit::Circuits,
    data::DataConnections,
    dial::{DialId, Dials, OwnAddresses, Purpose},
    discovery::Discovery,
    handler::{Bulk, Event},
    ids::{self, Libp2pId},
    listen,
    mdns::Mdns,
    moving::{Attempts, Replacement},
    network_paths::NetworkPaths,
    resolve,
    revocation::Revocation,
    transport,
};

/// Maximum number of queued events, in addition to those in the channel.
const OUTBOX_MAX: usize = 256;
/// An unused connection is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of one peer's addresses that are dialled concurrently.
const DIAL_CONCURRENCY: NonZeroU8 = NonZeroU8::new(8).expect("not zero");
/// Maximum number of one connection's inbound streams that are negotiating their protocol.
const NEGOTIATING_MAX: usize = 64;
/// A shutdown waits this long for connections to close.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(1500);
/// Minimum interval between warnings about refused connections.
const REFUSAL_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The interval of periodic housekeeping.
const TICK: Duration = Duration::from_secs(1);

/// The swarm, with this host's additional state.
pub(super) struct Driver {
    pub(super) swarm: Swarm<Behaviour>,
    listeners: Vec<ListenerId>,
    events: mpsc::Sender<HostEvent>,
    pub(super) outbox: VecDeque<HostEvent>,
    pub(super) dials: Dials,
    pub(super) lookups: JoinSet<(DialId, Vec<Multiaddr>, Option<String>)>,
    pub(super) own: OwnAddresses,
    pub(super) circuits: Circuits,
    /// The data connections, indexed by [`Bulk::class`].
    pub(super) data: [DataConnections; Bulk::CLASSES],
    /// Connections with a control stream.
    pub(super) links: BTreeMap<ConnectionId, PeerId>,
    /// Connections that carry data streams and no control stream.
    data_connections: BTreeMap<ConnectionId, PeerId>,
    /// Connections that were dialled for [`Purpose::Identify`] and are established. Each is closed when the peer's
    /// identify message arrives.
    identified: BTreeSet<ConnectionId>,
    /// The remote address of each connection. For an outgoing connection, this is the dialled address.
    pub(super) remotes: BTreeMap<ConnectionId, Multiaddr>,
    pub(super) network_paths: NetworkPaths,
    /// When the interfaces in `network_paths` were last read.
    pub(super) paths_read_at: Instant,
    /// The backoff state of each data connection for which a better network path was dialled.
    pub(super) moves: BTreeMap<ConnectionId, Attempts>,
    /// Replacement connections on a better network path. Each stays here until the peer has accepted it.
    pub(super) replacements: BTreeMap<ConnectionId, Replacement>,
    /// The local address of each incoming connection.
    reached: BTreeMap<ConnectionId, Multiaddr>,
    pub(super) discovery: Discovery,
    /// The count of incoming connections whose handshake failed or timed out.
    failed_incoming: u64,
    accept_failures: Repeats,
    authenticator: Authenticator,
    pub(super) revocation: Revocation,
    /// The time of the last warning about refused connections, and the refusal counts at that time.
    last_refusal_warning: (Option<Instant>, Refusals),
    metrics: Metrics,
}

impl Driver {
    /// Creates the swarm, opens its listeners (see [`listen::open`]) and registers its metrics in `registry`.
    pub(super) fn new(
        config: &HostConfig,
        next_ports: u16,
        events: mpsc::Sender<HostEvent>,
        registry: &mut Registry,
    ) -> Result<(Self, PeerId), HostError> {
        let mut seed = config.seed;
        let identity =
            Keypair::ed25519_from_bytes(&mut seed).map_err(|error| HostError::Transport(error.to_string()))?;
        let swarm_config = swarm::Config::with_tokio_executor()
            .with_idle_connection_timeout(IDLE_TIMEOUT)
            .with_dial_concurrency_factor(DIAL_CONCURRENCY)
            .with_max_negotiating_inbound_streams(NEGOTIATING_MAX);
        let behaviour = Behaviour::new(config, &identity);
        let me = identity.public().to_peer_id();
        let circuits = Circuits::default();
        let mut swarm = Swarm::new(transport::build(&identity, config, circuits.clone())?, behaviour, me, swarm_config);

        let listeners = listen::open(&mut swarm, &config.listen, next_ports)?;
        let version = behaviour::identify_version(config);
        let now = Instant::now();
        let mdns = config.mdns.then(|| Mdns::new(now, me));
        let discovery = Discovery::new(now, mdns, version, behaviour::protocol(config, "kad/1"));
        let me = ids::from_libp2p(&me).expect("the key was made from an Ed25519 seed");
        let driver = Self {
            swarm,
            listeners,
            events,
            outbox: VecDeque::new(),
            dials: Dials::default(),
            lookups: JoinSet::new(),
            own: OwnAddresses::default(),
            circuits,
            data: Default::default(),
            links: BTreeMap::new(),
            data_connections: BTreeMap::new(),
            identified: BTreeSet::new(),
            remotes: BTreeMap::new(),
            network_paths: NetworkPaths::read(),
            paths_read_at: now,
            moves: BTreeMap::new(),
            replacements: BTreeMap::new(),
            reached: BTreeMap::new(),
            discovery,
            failed_incoming: 0,
            accept_failures: Repeats::default(),
            authenticator: config.authenticator.clone(),
            revocation: Revocation::new(config, me),
            last_refusal_warning: Default::default(),
            metrics: Metrics::new(registry),
        };
        Ok((driver, me))
    }

    /// Runs until shutdown, or until the event receiver or the last handle is dropped.
    pub(super) async fn run(
        mut self,
        mut commands: mpsc::Receiver<Command>,
        mut stop: mpsc::Receiver<oneshot::Sender<()>>,
    ) {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let events = self.events.clone();
        let done = loop {
            let room = self.outbox.len() < OUTBOX_MAX;
            let deadline = self.data.iter().filter_map(DataConnections::deadline).chain(self.dials.deadline()).min();
            tokio::select! {
                permit = events.reserve(), if !self.outbox.is_empty() => match permit {
                    Ok(permit) => permit.send(self.outbox.pop_front().expect("not empty: checked above")),
                    Err(_) => break None,
                },
                () = events.closed() => break None,
                done = stop.recv() => break done,
                command = commands.recv(), if room => match command {
                    Some(command) => command(&mut self),
                    None => break None,
                },
                event = self.swarm.select_next_some(), if room => self.on_swarm_event(event),
                found = self.discovery.next_found(), if room => {
                    let event = self.discovery.neighbours.on_heard(Instant::now(), found);
                    self.outbox.extend(event);
                }
                Some(lookup) = self.lookups.join_next(), if room => {
                    if let Ok((id, addresses, reason)) = lookup {
                        self.on_resolved(id, &addresses, reason);
                    }
                }
                () = sleep_until_some(deadline), if room => self.on_data_overdue(),
                // These three queue no event, and a full outbox must not keep a revoked peer connected.
                Ok(()) = self.revocation.removals.changed() => self.revocation.on_removal(),
                () = sleep_until_some(self.revocation.rechecks.deadline()) => self.on_rechecks_due(),
                Some(exchange) = self.revocation.exchanges.join_next() => {
                    if let Ok(Some((connection, answer))) = exchange {
                        self.revocation.on_answer(connection, answer);
                    }
                }
                _ = tick.tick(), if room => {
                    self.warn_of_refusals();
                    self.read_paths_if_due(Instant::now());
                    let events = self.discovery.on_tick(Instant::now(), &mut self.swarm);
                    self.outbox.extend(events);
                }
            }
        };
        self.shut_down().await;
        if let Some(done) = done {
            let _ = done.send(());
        }
    }

    /// Logs, at most once a minute, that connections were refused. Nodes dial all their neighbours, so refusals of neighbours
    /// alone are not logged.
    fn warn_of_refusals(&mut self) {
        let neighbours = &self.discovery.neighbours;
        self.authenticator.note_neighbours(|peer| neighbours.addresses(&ids::to_libp2p(peer)).next().is_some());
        let (now, refusals) = (Instant::now(), self.authenticator.refusals());
        let (told, before) = self.last_refusal_warning;
        if refusals == before || told.is_some_and(|told| now < told + REFUSAL_WARNING_INTERVAL) {
            return;
        }
        self.last_refusal_warning = (Some(now), refusals);
        let refused = refusals.refused - before.refused;
        let ignored = refusals.ignored - before.ignored;
        if refused == 0 {
            logging::warn!(ignored, "connections were dropped, because too many handshakes of their host have failed");
        } else if self.authenticator.refused_peers().iter().any(|it| !it.is_neighbour) {
            logging::info!(refused, ignored, "connections with nodes of another mesh, or without this mesh's key");
        }
    }

    async fn shut_down(&mut self) {
        self.discovery.stop().await;
        for listener in std::mem::take(&mut self.listeners) {
            self.swarm.remove_listener(listener);
        }
        for peer in self.swarm.connected_peers().copied().collect::<Vec<_>>() {
            let _ = self.swarm.disconnect_peer_id(peer);
        }
        let closed = async {
            while self.swarm.connected_peers().next().is_some() || self.swarm.listeners().next().is_some() {
                let event = self.swarm.select_next_some().await;
                self.on_swarm_event(event);
                while let Some(event) = self.outbox.pop_front() {
                    let _ = self.events.try_send(event); // the receiver may have stopped reading
                }
            }
        };
        let _ = timeout(SHUTDOWN_TIMEOUT, closed).await;
    }

    fn on_swarm_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        // Do not record external address candidates or identify details: remote peers would choose the metrics' labels.
        match &event {
            SwarmEvent::NewExternalAddrCandidate { .. } | SwarmEvent::NewExternalAddrOfPeer { .. } => {}
            SwarmEvent::Behaviour(BehaviourEvent::Kad(event)) => self.metrics.record(event),
            event => self.metrics.record(event),
        }
        match event {
            SwarmEvent::Behaviour(BehaviourEvent::Streams((peer, connection, event))) => {
                self.on_stream_event(&peer, connection, event);
            }
            SwarmEvent::Behaviour(BehaviourEvent::Identify(event)) => {
                // Close only after the identify message. Before it, the remote may still be in the handshake and count a
                // refusal.
                if let identify::Event::Received { connection_id, .. } = &event {
                    if self.identified.remove(connection_id) {
                        self.swarm.close_connection(*connection_id);
                    }
                    self.on_replacement_accepted(*connection_id);
                }
                self.discovery.on_identify(event, &self.remotes);
            }
            SwarmEvent::Behaviour(BehaviourEvent::Kad(event)) => {
                let events = self.discovery.on_kad(event, &mut self.swarm);
                self.outbox.extend(events);
            }
            SwarmEvent::NewListenAddr { address, .. } => {
                self.read_paths(Instant::now());
                self.own.listen(address.clone());
                self.discovery.set_listening(&self.own.listening);
                if resolve::dialable(&address).is_ok() {
                    self.outbox.push_back(HostEvent::Listening { address });
                }
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => self.on_listen_closed(address),
            SwarmEvent::ListenerClosed { addresses, reason, .. } => {
                if let Err(error) = reason {
                    logging::warn!("a listener failed: {error}");
                }
                for address in addresses {
                    self.on_listen_closed(address);
                }
            }
            SwarmEvent::ListenerError { error, .. } => self.accept_failures.warn_of_accept("a peer", &error),
            SwarmEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                self.on_established(&peer_id, connection_id, &endpoint);
            }
            SwarmEvent::ConnectionClosed { peer_id, connection_id, cause, .. } => {
                let cause = cause.map(|cause| cause.to_string());
                self.on_closed(&peer_id, connection_id, cause);
            }
            SwarmEvent::OutgoingConnectionError { connection_id, error, .. } => {
                if let Some(id) = self.dials.detach(connection_id) {
                    let knows_peer = self.dials.get_mut(id).is_some_and(|dial| dial.peer().is_some());
                    self.note_failure(id, &error, knows_peer);
                    self.next_attempt(id);
                }
            }
            SwarmEvent::IncomingConnectionError { send_back_addr, error, .. } => {
                self.failed_incoming += 1;
                let count = self.failed_incoming;
                logging::debug!(count, from = %send_back_addr, "an incoming connection failed: {error}");
            }
            _ => {}
        }
    }

    fn on_listen_closed(&mut self, address: Multiaddr) {
        self.read_paths(Instant::now());
        let was_listening = self.own.unlisten(&address);
        self.discovery.set_listening(&self.own.listening);
        if was_listening && resolve::dialable(&address).is_ok() {
            self.outbox.push_back(HostEvent::ListenClosed { address });
        }
    }

    fn on_established(&mut self, peer: &Libp2pId, connection: ConnectionId, endpoint: &ConnectedPoint) {
        self.remotes.insert(connection, resolve::bare(endpoint.get_remote_address()));
        if let ConnectedPoint::Listener { local_addr, .. } = endpoint {
            self.reached.insert(connection, local_addr.clone());
        }
        if let Some(peer) = ids::from_libp2p(peer) {
            self.revocation.on_established(connection, peer);
        }
        let Some((id, dial)) = self.dials.waiting_for(connection) else { return };
        // A link's dial stays pending until its control stream is negotiated.
        if matches!(dial.purpose, Purpose::Link { .. }) {
            return;
        }
        match self.dials.finish(id).map(|dial| dial.purpose) {
            Some(Purpose::Identify(reply)) => {
                self.identified.insert(connection);
                if let Some(peer) = ids::from_libp2p(peer) {
                    let _ = reply.send(Ok(peer));
                }
            }
            Some(Purpose::Move(replacement)) => {
                self.data_connections.insert(connection, replacement.peer);
                self.replacements.insert(connection, replacement);
            }
            Some(Purpose::Data { peer: wanted, class }) => {
                debug_assert_eq!(ids::from_libp2p(peer), Some(wanted), "the swarm checks the peer of a dial");
                self.data_connections.insert(connection, wanted);
                for reply in self.data[class].connected(Instant::now(), wanted, connection) {
                    self.open_on(wanted, connection, reply);
                }
            }
            Some(Purpose::Parallel(peer, reply)) => {
                self.data_connections.insert(connection, peer);
                // If nobody waits for it any more, it closes as an idle connection.
                let _ = reply.send(connection);
            }
            Some(Purpose::Link { .. }) | None => {}
        }
    }

    fn on_stream_event(&mut self, peer: &Libp2pId, connection: ConnectionId, event: Event) {
        let Some(peer) = ids::from_libp2p(peer) else {
            self.swarm.close_connection(connection); // unreachable: the transport refuses other keys
            return;
        };
        match event {
            Event::Control { stream, dialer } => {
                let finished = self.dials.detach(connection).and_then(|id| self.dials.finish(id));
                let dial = finished.and_then(|finished| match finished.purpose {
                    Purpose::Link { dial, .. } => Some(dial),
                    Purpose::Data { .. } | Purpose::Move(_) | Purpose::Parallel(..) | Purpose::Identify(_) => None,
                });
                self.links.insert(connection, peer);
                self.discovery.on_links(self.links.len());
                let address = self.remotes.get(&connection).cloned().unwrap_or_else(Multiaddr::empty);
                let reached = self.reached.remove(&connection);
                self.outbox.push_back(HostEvent::Link { peer, connection, stream, dialer, dial, address, reached });
            }
            Event::ControlFailed(failure) => {
                self.swarm.close_connection(connection);
                self.fail_link(connection, failure);
            }
            Event::Bulk(bulk, stream) => {
                let event = match bulk {
                    Bulk::Admission => return self.revocation.on_request(peer, stream),
                    Bulk::Data => HostEvent::Data { peer, stream },
                    Bulk::Streams => HostEvent::Streams { peer, stream },
                    Bulk::Library => HostEvent::Library { peer, stream },
                    Bulk::Topics => HostEvent::Topics { peer, stream },
                    Bulk::Circuit => HostEvent::Circuit { peer, stream },
                };
                if !self.links.contains_key(&connection) {
                    self.data_connections.insert(connection, peer);
                }
                self.outbox.push_back(event);
            }
            // Assume that the connection is dead: a working connection would have negotiated the stream within the timeout.
            Event::BulkTimedOut if self.data_connections.contains_key(&connection) => {
                self.swarm.close_connection(connection);
            }
            Event::BulkTimedOut => {}
        }
    }

    fn on_closed(&mut self, peer: &Libp2pId, connection: ConnectionId, cause: Option<String>) {
        self.remotes.remove(&connection);
        self.revocation.on_closed(connection);
        self.moves.remove(&connection);
        self.replacements.remove(&connection);
        self.identified.remove(&connection);
        self.reached.remove(&connection);
        let Some(peer) = ids::from_libp2p(peer) else { return };
        self.data.iter_mut().for_each(|data| data.closed(Instant::now(), peer, connection));
        self.data_connections.remove(&connection);
        if self.links.remove(&connection).is_some() {
            self.discovery.on_links(self.links.len());
            self.outbox.push_back(HostEvent::LinkClosed { peer, connection });
            if !self.links.values().any(|other| *other == peer) {
                self.close_data_connections(peer);
            }
        }
        let cause = cause.unwrap_or_else(|| "the connection was closed".into());
        self.fail_link(connection, DialFailure::Denied(format!("closed before the link was up: {cause}")));
    }

    /// Closes the data connections to `peer` when its link ends. After a network failure, new streams on those connections
    /// would hang until TCP's next retransmission, which can be long after the peer is back.
    fn close_data_connections(&mut self, peer: PeerId) {
        self.data.iter_mut().for_each(|data| data.forget(&peer));
        for (connection, _) in self.data_connections.iter().filter(|(_, other)| **other == peer) {
            self.swarm.close_connection(*connection);
        }
    }
}

/// Sleeps until `deadline`, or for ever if there is none.
async fn sleep_until_some(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline.into()).await,
        None => pending().await,
    }
}
