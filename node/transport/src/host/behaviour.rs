//! The swarm's behaviours: Banyan's streams, connection limits, identify, Kademlia, mDNS.

// The derived `NetworkBehaviour` passes on the events of `connection_limits`, which has none.
#![allow(unreachable_code)]

use std::{
    collections::{BTreeSet, VecDeque},
    net::IpAddr,
    task::{Context, Poll},
    time::Duration,
};

use libp2p::{
    Multiaddr, StreamProtocol,
    connection_limits::{self, ConnectionLimits},
    core::{Endpoint, transport::PortUse},
    identify,
    identity::Keypair,
    kad,
    multiaddr::Protocol,
    swarm::{
        ConnectionDenied, ConnectionId, DialFailure as SwarmDialFailure, ExpiredListenAddr, FromSwarm,
        NetworkBehaviour, NewListenAddr, NotifyHandler, ToSwarm,
    },
};

use super::{
    HostConfig, discovery,
    handler::{Bulk, Event, Handler, Kind, Protocols, Role, StreamRequest},
    ids::Libp2pId,
    revocation,
};

/// The combined behaviour of the swarm.
#[derive(NetworkBehaviour)]
pub(super) struct Behaviour {
    limits: connection_limits::Behaviour,
    pub(super) streams: Streams,
    identify: identify::Behaviour,
    pub(super) kad: kad::Behaviour<kad::store::MemoryStore>,
}

/// The interval between identify requests to a connected peer.
const IDENTIFY_INTERVAL: Duration = Duration::from_mins(10);
/// Maximum number of pending outgoing connections, including Kademlia's.
const PENDING_OUTGOING_MAX: u32 = 128;

impl Behaviour {
    pub(super) fn new(config: &HostConfig, identity: &Keypair) -> Self {
        let limits = ConnectionLimits::default()
            .with_max_established(Some(config.limits.connections))
            .with_max_established_per_peer(Some(config.limits.connections_per_peer))
            .with_max_pending_incoming(Some(config.limits.pending_incoming))
            .with_max_pending_outgoing(Some(PENDING_OUTGOING_MAX));
        let names = [
            (Kind::Control, "control/1"),
            (Kind::Bulk(Bulk::Data), "data/2"),
            (Kind::Bulk(Bulk::Streams), "streams/1"),
            (Kind::Bulk(Bulk::Library), "library/1"),
            (Kind::Bulk(Bulk::Topics), "topics/1"),
            (Kind::Bulk(Bulk::Circuit), "circuit/1"),
            (Kind::Bulk(Bulk::Admission), revocation::PROTOCOL),
        ];
        let protocols = Protocols(names.map(|(kind, name)| (kind, protocol(config, name))));
        let identify = identify::Config::new(identify_version(config), identity.public())
            .with_agent_version(concat!("banyan/", env!("CARGO_PKG_VERSION")).into())
            .with_interval(IDENTIFY_INTERVAL)
            .with_push_listen_addr_updates(true)
            .with_cache_size(0);
        Self {
            limits: connection_limits::Behaviour::new(limits),
            streams: Streams::new(protocols, config.limits.data_streams),
            identify: identify::Behaviour::new(identify),
            kad: discovery::kademlia(protocol(config, "kad/1"), identity.public().to_peer_id()),
        }
    }
}

/// The protocol version that nodes of this mesh report to identify.
pub(super) fn identify_version(config: &HostConfig) -> String {
    format!("/banyan/{}/1", config.mesh)
}

/// `/banyan/<mesh>/<name>`.
pub(super) fn protocol(config: &HostConfig, name: &str) -> StreamProtocol {
    StreamProtocol::try_from_owned(format!("/banyan/{}/{name}", config.mesh)).expect("it starts with a slash")
}

/// The first IP address in `address`, whatever surrounds it.
pub(super) fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    address.iter().find_map(|part| match part {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.to_canonical()),
        _ => None,
    })
}

/// The behaviour that opens and accepts Banyan's control and data streams on all connections.
#[derive(Debug)]
pub(super) struct Streams {
    protocols: Protocols,
    streams_max: usize,
    /// Pending outgoing connections that were dialled as links (the connections that carry control messages).
    links: BTreeSet<ConnectionId>,
    /// Addresses of this machine.
    own: BTreeSet<IpAddr>,
    queue: VecDeque<ToSwarm<(Libp2pId, ConnectionId, Event), StreamRequest>>,
}

impl Streams {
    fn new(protocols: Protocols, streams_max: usize) -> Self {
        Self { protocols, streams_max, links: BTreeSet::new(), own: BTreeSet::new(), queue: VecDeque::new() }
    }

    /// Marks a pending `connection` as a link, so that it opens the control stream.
    pub(super) fn expect_link(&mut self, connection: ConnectionId) {
        self.links.insert(connection);
    }

    /// Opens a data stream. If the connection is gone, `reply` is dropped.
    pub(super) fn open_data(&mut self, peer: Libp2pId, connection: ConnectionId, reply: StreamRequest) {
        let handler = NotifyHandler::One(connection);
        self.queue.push_back(ToSwarm::NotifyHandler { peer_id: peer, handler, event: reply });
    }

    /// Creates a connection's handler. `here` is the local address, if known.
    fn handler(&self, role: Role, here: Option<&Multiaddr>, remote: &Multiaddr) -> Handler {
        let same_machine = ip_of(remote).is_some_and(|remote| {
            remote.is_loopback() || self.own.contains(&remote) || here.and_then(ip_of) == Some(remote)
        });
        Handler::new(self.protocols.clone(), self.streams_max, role, same_machine)
    }
}

impl NetworkBehaviour for Streams {
    type ConnectionHandler = Handler;
    type ToSwarm = (Libp2pId, ConnectionId, Event);

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        _: Libp2pId,
        here: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<Handler, ConnectionDenied> {
        Ok(self.handler(Role::Listener, Some(here), remote))
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        _: Libp2pId,
        remote: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<Handler, ConnectionDenied> {
        let role = if self.links.remove(&connection) { Role::Link } else { Role::Other };
        Ok(self.handler(role, None, remote))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::DialFailure(SwarmDialFailure { connection_id, .. }) => {
                self.links.remove(&connection_id);
            }
            FromSwarm::NewListenAddr(NewListenAddr { addr, .. }) => self.own.extend(ip_of(addr)),
            FromSwarm::ExpiredListenAddr(ExpiredListenAddr { addr, .. }) => {
                if let Some(ip) = ip_of(addr) {
                    self.own.remove(&ip);
                }
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, peer: Libp2pId, connection: ConnectionId, event: Event) {
        self.queue.push_back(ToSwarm::GenerateEvent((peer, connection, event)));
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, StreamRequest>> {
        // No waker is needed: the swarm polls this behaviour again after every call that adds to the queue.
        self.queue.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}
