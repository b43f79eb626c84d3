//! The libp2p host: connections, control and data streams, discovery. A *link* is the connection that carries the control
//! messages to a peer; data streams mostly get connections of their own.
//!
//! The only place that knows libp2p. Everything above sees [`PeerId`]s, [`Multiaddr`]s and negotiated [`Stream`]s. One
//! task owns the swarm; a [`Host`] sends it commands through a bounded channel, and the task sends [`HostEvent`]s
//! through a second one.

mod authenticator;
mod behaviour;
mod certificate;
mod circuit;
mod data;
mod dial;
mod dialing;
mod discovery;
mod handler;
mod ids;
mod interfaces;
mod listen;
mod low_water;
mod mdns;
mod moving;
mod neighbours;
mod network_paths;
mod outflow;
mod read_buffer;
mod rechecks;
pub mod redeem;
mod refused_peers;
mod resolve;
mod revocation;
mod shortlist;
mod stream;
mod swarm;
mod tcp;
mod tls;
mod transport;
mod yamux;

#[cfg(test)]
mod tests;

use std::{
    fmt,
    mem::DropGuard,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{MeshName, PeerId};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use libp2p::metrics::Registry;

pub use authenticator::{Authenticator, Refusals};
pub use circuit::{Circuit, forwarder_of};
pub use interfaces::is_this_machine;
pub use libp2p::{Multiaddr, multiaddr::Protocol, swarm::ConnectionId};
pub use low_water::lacking;
pub use network_paths::NetworkPaths;
pub use redeem::{RedeemError, is_admitted, redeem};
pub use refused_peers::RefusedPeer;
pub use resolve::resolve_all;
pub use resolve::{AddressError, DEFAULT_PORT, parse_address, parse_listen_address};
pub use stream::Stream;

use handler::{Bulk, StreamRequest};
use swarm::Driver;

/// The configuration of a host.
#[derive(Clone)]
pub struct HostConfig {
    /// The Ed25519 secret key of this peer.
    pub seed: [u8; 32],
    /// The mesh name. It is part of every protocol name, so nodes of other meshes share no protocol with this host.
    pub mesh: MeshName,
    /// Addresses to listen on: `/ip4/…/tcp/<port>` and `/ip4/…/udp/<port>/quic-v1`; port 0 lets
    /// the system choose. Empty: this host only dials.
    pub listen: Vec<Multiaddr>,
    /// Whether to find peers on the local network by mDNS.
    pub mdns: bool,
    /// Limits on connections and streams.
    pub limits: Limits,
    /// The admission keys.
    pub authenticator: Authenticator,
}

/// Omits the secret key.
impl fmt::Debug for HostConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostConfig")
            .field("mesh", &self.mesh)
            .field("listen", &self.listen)
            .field("mdns", &self.mdns)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

/// The limits of a host. The defaults suit a LAN node.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Maximum connections to one peer. The limit must allow a link, two data connections in each direction, a
    /// replacement for each data connection when it moves to a better network path, and seven parallel ones in each direction.
    pub connections_per_peer: u32,
    /// Maximum established connections in total. Each costs a file descriptor and about 100 KiB, plus at most 256 KiB
    /// of receive window per stream.
    pub connections: u32,
    /// Maximum number of incoming connections whose handshake is not finished.
    pub pending_incoming: u32,
    /// Maximum number of data streams on one connection, counted separately for each direction.
    pub data_streams: usize,
}

/// Default limit on a connection's data streams: one for each track that a node may receive, and some more for changes of
/// parent and for applications' own streams.
const DATA_STREAMS: usize = banyan_proto::mesh::TRACKS_MAX + 32;

impl Default for Limits {
    fn default() -> Self {
        Self { connections_per_peer: 26, connections: 1000, pending_incoming: 128, data_streams: DATA_STREAMS }
    }
}

/// Why a host could not start.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// None of the addresses could be listened on.
    #[error("cannot listen on {address}: {reason}")]
    Listen {
        /// The first address that failed.
        address: Multiaddr,
        /// The operating system's error.
        reason: String,
    },
    /// The transport could not be set up.
    #[error("cannot set up the transport: {0}")]
    Transport(String),
}

/// Why a dial led to no link.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialFailure {
    /// No address answered.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The address cannot be dialled by this host, or no name resolved.
    #[error("bad address: {0}")]
    BadAddress(String),
    /// Another peer than the expected one answered.
    #[error("{found} answered instead of the expected peer")]
    WrongPeer {
        /// The peer that answered.
        found: PeerId,
    },
    /// The remote is in another mesh, or has another mesh key.
    #[error("the remote node is not in this mesh, or has another mesh key")]
    NotThisMesh,
    /// The address leads to this host itself.
    #[error("the address leads to this node itself")]
    SelfDial,
    /// A limit of this host or of the remote forbids the connection.
    #[error("denied: {0}")]
    Denied(String),
    /// The remote answered, but the handshake failed: the remote is not a libp2p node, or has no Ed25519 key.
    #[error("handshake failed: {0}")]
    Handshake(String),
    /// The connection or the negotiation took too long.
    #[error("timed out")]
    TimedOut,
}

/// Why no data stream could be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The peer could not be dialled and has no link.
    #[error("cannot reach the peer: {0}")]
    Dial(#[from] DialFailure),
    /// The connection closed meanwhile.
    #[error("the connection closed")]
    Closed,
    /// The peer speaks no data protocol of this mesh.
    #[error("the peer does not speak the data protocol")]
    Unsupported,
    /// No answer in time.
    #[error("timed out")]
    TimedOut,
    /// The limit of open and opening streams is reached.
    #[error("too many streams")]
    TooMany,
    /// The host has stopped.
    #[error("the host has stopped")]
    Stopped,
}

/// An event from a host.
#[derive(Debug)]
pub enum HostEvent {
    /// The host listens on a new address. It is never a wildcard, nor the address of an outgoing connection.
    Listening {
        /// The address, without `/p2p/…`.
        address: Multiaddr,
    },
    /// An address is no longer listened on.
    ListenClosed {
        /// The address, as it was reported earlier.
        address: Multiaddr,
    },
    /// A link is established: its control stream was negotiated.
    Link {
        /// The remote peer, authenticated.
        peer: PeerId,
        /// The connection.
        connection: ConnectionId,
        /// The control stream.
        stream: Stream,
        /// Whether this host dialled.
        dialer: bool,
        /// For an outgoing link, the number that was passed to [`Host::try_dial`].
        dial: Option<u64>,
        /// The remote's address. For an incoming connection, its port is meaningless.
        address: Multiaddr,
        /// The local address that the remote dialled, for an incoming connection.
        reached: Option<Multiaddr>,
    },
    /// The connection of a link is gone.
    LinkClosed {
        /// The remote peer.
        peer: PeerId,
        /// The connection.
        connection: ConnectionId,
    },
    /// A peer opened a data stream.
    Data {
        /// The remote peer, authenticated.
        peer: PeerId,
        /// The stream.
        stream: Stream,
    },
    /// A peer opened the stream that carries its typed streams.
    Streams {
        /// The remote peer, authenticated.
        peer: PeerId,
        /// The stream.
        stream: Stream,
    },
    /// A peer opened a stream to ask for packages.
    Library {
        /// The remote peer, authenticated.
        peer: PeerId,
        /// The stream.
        stream: Stream,
    },
    /// A peer opened a stream to read topics or to send requests.
    Topics {
        /// The remote peer, authenticated.
        peer: PeerId,
        /// The stream.
        stream: Stream,
    },
    /// A peer opened a stream to ask for a circuit, or to deliver one.
    Circuit {
        /// The remote peer, authenticated.
        peer: PeerId,
        /// The stream.
        stream: Stream,
    },
    /// A [`Host::try_dial`] led to no link.
    DialFailed {
        /// The dial's number.
        dial: u64,
        /// The peer that was requested.
        peer: Option<PeerId>,
        /// The addresses that were requested.
        addresses: Vec<Multiaddr>,
        /// The reason for the failure.
        reason: DialFailure,
    },
    /// mDNS found a peer. It may be of another mesh: dial to find out.
    Discovered {
        /// The peer.
        peer: PeerId,
        /// The peer's addresses, without `/p2p/…`.
        addresses: Vec<Multiaddr>,
        /// The time at which the peer was last heard.
        heard: Instant,
    },
    /// Kademlia found a provider. `addresses` is empty if none is known.
    Found {
        /// The key that was looked up.
        key: [u8; 32],
        /// The provider.
        peer: PeerId,
        /// The peer's addresses, without `/p2p/…`.
        addresses: Vec<Multiaddr>,
    },
    /// The interfaces of this machine, or their ranking, have changed.
    InterfacesChanged,
    /// New streams to a peer use a better network path than the streams that are already open.
    Moved {
        /// The peer.
        peer: PeerId,
        /// `true` if the better path is for the library's streams, `false` if it is for the streams of tracks.
        library: bool,
    },
}

/// Work that a [`Host`] has the swarm task do.
type Command = Box<dyn FnOnce(&mut Driver) + Send>;

/// The capacity of the swarm task's command queue.
const COMMANDS_MAX: usize = 256;
/// The capacity of the event channel.
const EVENTS_MAX: usize = 256;
/// The timeout of [`Host::open_data`].
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);

/// A handle of the swarm task. When all handles are dropped, the host stops.
#[derive(Debug, Clone)]
pub struct Host {
    commands: mpsc::Sender<Command>,
    stop: mpsc::Sender<oneshot::Sender<()>>,
    me: PeerId,
    metrics: Arc<Registry>,
}

/// Starts a host on the current tokio runtime.
///
/// The caller must keep reading the returned events. While 512 events are queued, the host pauses: it reads no
/// commands, accepts no connections and negotiates no streams. No event is lost. So the task that reads the events must
/// not await [`Host::open_data`]. When the receiver is dropped, the host stops.
///
/// If a port is taken and `next_ports` is above 0, all addresses try that many next ports, and then any free port.
///
/// # Errors
/// [`HostError::Listen`] if addresses were given and none can be listened on.
pub fn start(config: HostConfig, next_ports: u16) -> Result<(Host, mpsc::Receiver<HostEvent>), HostError> {
    let (commands, commands_in) = mpsc::channel(COMMANDS_MAX);
    let (stop, stop_in) = mpsc::channel(1);
    let (events, events_out) = mpsc::channel(EVENTS_MAX);
    let mut metrics = Registry::default();
    let (driver, me) = Driver::new(&config, next_ports, events, &mut metrics)?;
    banyan_system::spawn(driver.run(commands_in, stop_in));
    Ok((Host { commands, stop, me, metrics: Arc::new(metrics) }, events_out))
}

impl Host {
    /// This host's own id.
    #[must_use]
    pub fn peer_id(&self) -> PeerId {
        self.me
    }

    /// The swarm's metrics, named `libp2p_…`.
    pub fn metrics(&self) -> Arc<Registry> {
        Arc::clone(&self.metrics)
    }

    /// Dials a link. The result is exactly one event with the number `dial`: [`HostEvent::Link`] (with `dialer` set) or
    /// [`HostEvent::DialFailed`].
    ///
    /// At most 16 addresses are used. They may contain `/p2p/…` and DNS names, which are resolved for each dial. TCP is
    /// tried before QUIC. The addresses are dialled in parallel if `peer` is known, otherwise in turn. Returns `false`
    /// if the command queue is full; no event follows then.
    #[must_use]
    pub fn try_dial(&self, dial: u64, peer: Option<PeerId>, addresses: Vec<Multiaddr>) -> bool {
        self.try_send(move |driver| driver.dial_link(dial, peer, addresses))
    }

    /// Returns the id of the mesh node that answers at `address`. Makes no link, because a second link to a peer would
    /// replace the first. Must not be awaited by the task that reads the events.
    pub async fn identify(&self, address: Multiaddr) -> Result<PeerId, DialFailure> {
        let (reply, answer) = oneshot::channel();
        // If the command cannot be sent, `reply` is dropped, and the wait below fails.
        let _ = self.commands.send(Box::new(move |driver| driver.identify(address, reply))).await;
        answer.await.unwrap_or_else(|_| Err(DialFailure::Denied("the host is busy, or has stopped".into())))
    }

    /// Opens a data stream on the peer's data connection, which is dialled if necessary. If the dial takes more than 1 s,
    /// the link's connection is used. A data connection closes 10 s after its last stream ends, or when the peer's last
    /// link closes.
    ///
    /// Takes at most 15 s. Must not be awaited by the task that reads the events.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub async fn open_data(&self, peer: PeerId, addresses: Vec<Multiaddr>) -> Result<Stream, OpenError> {
        self.open(peer, addresses, Bulk::Data).await
    }

    /// Opens the stream that carries typed streams, as [`Host::open_data`] opens a data stream.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub async fn open_streams(&self, peer: PeerId, addresses: Vec<Multiaddr>) -> Result<Stream, OpenError> {
        self.open(peer, addresses, Bulk::Streams).await
    }

    /// Opens a stream to ask for packages, as [`Host::open_data`] opens a data stream.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub async fn open_library(&self, peer: PeerId, addresses: Vec<Multiaddr>) -> Result<Stream, OpenError> {
        self.open(peer, addresses, Bulk::Library).await
    }

    /// Opens a stream of the library on a new connection, which nothing else uses. That connection closes when the returned
    /// guard is dropped. `None` if the peer cannot be dialled, or refuses.
    pub async fn open_parallel(&self, peer: PeerId, addresses: Vec<Multiaddr>) -> Option<(Stream, impl Send + use<>)> {
        let (reply, dialled) = oneshot::channel();
        self.commands.send(Box::new(move |driver| driver.dial_parallel(peer, addresses, reply))).await.ok()?;
        let (connection, (answer, opened)) = (dialled.await.ok()?, oneshot::channel());
        let guard = DropGuard::new(self.clone(), move |host| _ = host.close_link(connection));
        let request = StreamRequest { bulk: Bulk::Library, answer };
        self.commands.send(Box::new(move |driver| driver.open_on(peer, connection, request))).await.ok()?;
        Some((opened.await.ok()?.ok()?, guard))
    }

    /// Opens a stream for topics on the link's connection. A separate connection would be wasteful: a node may read
    /// from hundreds of peers, mostly only a few bytes.
    pub async fn open_topics(&self, peer: PeerId) -> Result<Stream, OpenError> {
        self.open(peer, Vec::new(), Bulk::Topics).await
    }

    async fn open(&self, peer: PeerId, addresses: Vec<Multiaddr>, bulk: Bulk) -> Result<Stream, OpenError> {
        let open = async {
            match self.try_open(peer, addresses.clone(), bulk).await {
                // The idle data connection was just closing. Retry, which dials a new one.
                Err(OpenError::Closed) => self.try_open(peer, addresses, bulk).await,
                other => other,
            }
        };
        timeout(OPEN_TIMEOUT, open).await.unwrap_or(Err(OpenError::TimedOut))
    }

    async fn try_open(&self, peer: PeerId, addresses: Vec<Multiaddr>, bulk: Bulk) -> Result<Stream, OpenError> {
        let (reply, answer) = oneshot::channel();
        let reply = StreamRequest { bulk, answer: reply };
        let open: Command = Box::new(move |driver| driver.open_data(peer, addresses, reply));
        self.commands.send(open).await.map_err(|_| OpenError::Stopped)?;
        // A dropped reply means that the connection closed or the host stopped. If the host stopped, the retry reports that.
        answer.await.unwrap_or(Err(OpenError::Closed))
    }

    /// Replaces the data connections to `peer` if one of its `addresses` offers a better network path; see
    /// [`HostEvent::Moved`]. Does nothing while the command queue is full.
    pub fn seek_better_path(&self, peer: PeerId, addresses: Vec<Multiaddr>) {
        self.try_send(move |driver| driver.seek_better_path(Instant::now(), peer, &addresses));
    }

    /// Closes one connection, within 1 s. Returns `false` if the command queue is full.
    pub fn close_link(&self, connection: ConnectionId) -> bool {
        self.try_send(move |driver| _ = driver.swarm.close_connection(connection))
    }

    /// Closes all connections of a peer. Returns `false` if the command queue is full.
    pub fn disconnect(&self, peer: PeerId) -> bool {
        self.try_send(move |driver| _ = driver.swarm.disconnect_peer_id(ids::to_libp2p(&peer)))
    }

    /// Announces through Kademlia that this host provides `key`. Returns `false` if the command queue is full.
    pub fn provide(&self, key: [u8; 32]) -> bool {
        self.try_send(move |driver| driver.discovery.provide(Instant::now(), &mut driver.swarm, key))
    }

    /// Undoes [`Host::provide`]. Other nodes forget the record within 30 min. Returns `false` if the command queue is full.
    pub fn stop_providing(&self, key: [u8; 32]) -> bool {
        self.try_send(move |driver| driver.swarm.behaviour_mut().kad.stop_providing(&key.to_vec().into()))
    }

    /// Looks for providers of `key`. Any number of [`HostEvent::Found`] events follow within 10 s. Returns `false` if the
    /// command queue is full.
    pub fn find_providers(&self, key: [u8; 32]) -> bool {
        self.try_send(move |driver| driver.discovery.find_providers(Instant::now(), &mut driver.swarm, key))
    }

    /// Adds a peer to Kademlia's routing table, and from then on also adds every peer that connects. Meant for meshes too large
    /// for gossip to tell every node of every other. Returns `false` if the command queue is full.
    pub fn add_known(&self, peer: PeerId, addresses: Vec<Multiaddr>) -> bool {
        self.try_send(move |driver| {
            driver.discovery.mark_large_mesh();
            driver.discovery.add_known(ids::to_libp2p(&peer), addresses);
        })
    }

    /// Queues `command` for the swarm task. Returns `false` if the queue is full.
    fn try_send(&self, command: impl FnOnce(&mut Driver) + Send + 'static) -> bool {
        self.commands.try_send(Box::new(command)).is_ok()
    }

    /// Closes all connections and stops; takes at most 1.5 s. The events need not be read meanwhile.
    pub async fn shutdown(&self) {
        let (done, stopped) = oneshot::channel();
        if self.stop.send(done).await.is_ok() {
            let _ = stopped.await;
        }
    }
}
