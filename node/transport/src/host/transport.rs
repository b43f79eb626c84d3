//! The transport: our TLS and our Yamux over TCP or over a circuit (a connection relayed by a third node), and QUIC.
//!
//! [`Checked`] wraps all. It refuses an unexpected peer, this host itself, a peer without an Ed25519 key, and a peer
//! that is not [admitted](banyan_proto::admission). The checks are part of each address's handshake, so after a refusal a dial
//! continues with its other addresses. The handshake and the checks together take at most [`HANDSHAKE_TIMEOUT`].

use std::{
    future::Future,
    io,
    net::IpAddr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use banyan_gossip::{MeshName, PeerId};
use futures::future::{BoxFuture, FutureExt};
use libp2p::{
    Multiaddr, Transport as _,
    core::{
        muxing::StreamMuxerBox,
        transport::{Boxed, DialOpts, ListenerId, OrTransport, PortUse, TransportError, TransportEvent},
        upgrade::Version,
    },
    identity::Keypair,
    multiaddr::Protocol,
    quic,
};
use tokio::time::{Instant, timeout_at};

use super::{
    HostConfig, HostError,
    authenticator::{self, Authenticator},
    behaviour,
    circuit::Circuits,
    ids::{self, Libp2pId},
    outflow::Outflow,
    read_buffer::ReadBuffer,
    shortlist::Shortlist,
    tcp::Tcp,
    tls::Tls,
    yamux::Yamux,
};

/// Longest time from the first packet to an authenticated, multiplexed connection. Ends slow-loris
/// clients.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a dialled host that does not respond. It applies to the TCP connect, to the first byte after that, and
/// to a QUIC handshake. TCP retransmits a SYN only at 1, 3 and 7 s, so failing early and dialling again reaches a
/// recovered host sooner. A host that has answered gets [`HANDSHAKE_TIMEOUT`], since another dial would only add to its
/// load.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The timeout for the first byte on a circuit. Its far end first spends a second on dialling back.
const CIRCUIT_TIMEOUT: Duration = Duration::from_millis(3_500);

/// QUIC: the idle timeout. It exceeds the scheduling gaps of a busy machine (measured: 0.4 s). The control stream's
/// heartbeats detect failures sooner.
const QUIC_IDLE_MS: u32 = 1_000;
/// QUIC: the interval of keep-alive packets on an idle connection.
const QUIC_KEEP_ALIVE: Duration = Duration::from_millis(200);
/// QUIC: the receive windows of a stream and of a connection. The connection's window is much larger, so that bulk
/// streams cannot starve the control stream.
const QUIC_STREAM_BYTES: u32 = 256 * 1024;
const QUIC_CONNECTION_BYTES: u32 = 64 * 1024 * 1024;
/// QUIC: maximum number of streams that the remote may have open. Each takes memory even while it is unused, so there is not
/// one for every track that a node may have.
const QUIC_STREAMS_MAX: u32 = 2112;

/// Why a connection is refused during its handshake.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refused {
    #[error("another peer answered: {0}")]
    WrongPeer(PeerId),
    #[error("this host itself answered")]
    Myself,
    #[error("the remote has no Ed25519 key")]
    NotEd25519,
    #[error("the remote node belongs to another mesh, or has another mesh key")]
    NotAdmitted,
    #[error("an invited node was given the mesh key")]
    Granted,
    #[error("too many connections of that host have failed")]
    Ignored,
    #[error("timed out")]
    TimedOut,
    #[error("the remote speaks libp2p, but did not answer as a Banyan node in time")]
    NoNode,
}

/// Wraps an I/O error so that it stays visible as a `source`. The `Either`s of libp2p would skip it otherwise.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct SourceError(#[source] io::Error);

/// Builds the transport of a host.
pub(super) fn build(identity: &Keypair, config: &HostConfig, circuits: Circuits) -> Result<Boxed<Output>, HostError> {
    let (mesh, authenticator) = (config.mesh.clone(), config.authenticator.clone());
    let tls = tls(identity)?;
    let forwarded = circuits
        .map(|circuit, endpoint| ReadBuffer::new(circuit, endpoint.is_dialer().then_some(CIRCUIT_TIMEOUT)))
        .upgrade(Version::V1)
        .authenticate(tls.clone())
        .multiplex(Yamux)
        .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)));
    let inner = OrTransport::new(forwarded, Shortlist::new(direct(identity, tls))).map(|output, _| output.into_inner());
    let inner = inner.boxed();
    Ok(Checked { inner, me: identity.public().to_peer_id(), mesh, authenticator }.boxed())
}

/// Builds the authenticated transport, without the peer checks and the admission handshake.
pub(super) fn authenticated(identity: &Keypair) -> Result<Boxed<Output>, HostError> {
    Ok(direct(identity, tls(identity)?))
}

fn tls(identity: &Keypair) -> Result<Tls, HostError> {
    Tls::new(identity).map_err(|error| HostError::Transport(error.to_string()))
}

/// Builds the transports that use sockets.
fn direct(identity: &Keypair, tls: Tls) -> Boxed<Output> {
    let tcp = Tcp::new()
        .map_err(SourceError)
        .map(|socket, endpoint| ReadBuffer::new(Outflow::new(socket), endpoint.is_dialer().then_some(DIAL_TIMEOUT)))
        .upgrade(Version::V1)
        .authenticate(tls)
        .multiplex(Yamux)
        .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)));

    let mut config = quic::Config::new(identity);
    config.handshake_timeout = HANDSHAKE_TIMEOUT;
    config.max_idle_timeout = QUIC_IDLE_MS;
    config.keep_alive_interval = QUIC_KEEP_ALIVE;
    config.max_stream_data = QUIC_STREAM_BYTES;
    config.max_connection_data = QUIC_CONNECTION_BYTES;
    config.max_concurrent_stream_limit = QUIC_STREAMS_MAX;
    let quic = quic::tokio::Transport::new(config)
        .map_err(|error| match error {
            quic::Error::HandshakeTimedOut => SourceError(io::ErrorKind::TimedOut.into()),
            // libp2p reports the idle timeout only in the error's text.
            error if error.to_string().ends_with("timed out") => SourceError(io::ErrorKind::TimedOut.into()),
            error => SourceError(io::Error::other(error)),
        })
        .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)));

    OrTransport::new(tcp, quic).map(|output, _| output.into_inner()).boxed()
}

/// A transport that checks each connection's peer id and runs the admission handshake.
struct Checked {
    inner: Boxed<Output>,
    me: Libp2pId,
    mesh: MeshName,
    authenticator: Authenticator,
}

/// The remote peer, and the connection.
pub(super) type Output = (Libp2pId, StreamMuxerBox);

/// The direction of a connection.
#[derive(Debug, Clone, Copy)]
enum Direction {
    /// An outgoing connection, with the expected peer if known.
    Dialled(Option<Libp2pId>),
    /// An incoming connection, with the remote IP address if it has one.
    Accepted(Option<IpAddr>),
}

impl Checked {
    fn check<F>(&self, connecting: F, way: Direction, limit: Duration) -> BoxFuture<'static, io::Result<Output>>
    where
        F: Future<Output = io::Result<Output>> + Send + 'static,
    {
        let (me, mesh, authenticator) = (self.me, self.mesh.clone(), self.authenticator.clone());
        let mine = ids::from_libp2p(&me).expect("this host has an Ed25519 key");
        let own_authenticator = authenticator.clone();
        let checked = async move {
            let deadline = Instant::now() + limit;
            let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, Refused::TimedOut);
            let (found, mut muxer) = timeout_at(deadline, connecting).await.map_err(timed_out)??;
            let Some(peer) = ids::from_libp2p(&found) else { return Err(io::Error::other(Refused::NotEd25519)) };
            if found == me {
                return Err(io::Error::other(Refused::Myself));
            }
            let admission = async {
                match way {
                    Direction::Dialled(Some(expected)) if expected != found => {
                        Err(io::Error::other(Refused::WrongPeer(peer)))
                    }
                    Direction::Dialled(_) => {
                        authenticator.dial(&mut muxer, authenticator::binding(&mesh, mine, peer)).await
                    }
                    Direction::Accepted(_) => {
                        authenticator.listen(&mut muxer, authenticator::binding(&mesh, peer, mine)).await
                    }
                }
            };
            // The remote has completed TLS, so a timeout here is not caused by a firewall or a dead host.
            timeout_at(deadline, admission).await.map_err(|_| io::Error::other(Refused::NoNode))??;
            Ok((found, muxer))
        };
        async move {
            let checked = checked.await;
            if let Direction::Accepted(Some(host)) = way {
                own_authenticator.record_outcome(host, checked.is_ok());
            }
            checked
        }
        .boxed()
    }

    /// Starts the handshake of an incoming connection, unless too many connections from the same host have failed.
    fn accept<F>(&self, connecting: F, from: &Multiaddr) -> BoxFuture<'static, io::Result<Output>>
    where
        F: Future<Output = io::Result<Output>> + Send + 'static,
    {
        let host = behaviour::ip_of(from);
        match self.authenticator.allows_incoming(host) {
            true => self.check(connecting, Direction::Accepted(host), HANDSHAKE_TIMEOUT),
            false => std::future::ready(Err(io::Error::other(Refused::Ignored))).boxed(),
        }
    }
}

impl libp2p::Transport for Checked {
    type Output = Output;
    type Error = io::Error;
    type ListenerUpgrade = BoxFuture<'static, io::Result<Output>>;
    type Dial = BoxFuture<'static, io::Result<Output>>;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        self.inner.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, mut options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        // Never dial TCP from the listening port: two nodes that dial each other at once would get a simultaneous open
        // with two dialers, and neither handshake would finish.
        let is_tcp = address.iter().any(|part| matches!(part, Protocol::Tcp(_)));
        if is_tcp {
            options.port_use = PortUse::New;
        }
        let expected = match address.iter().last() {
            Some(Protocol::P2p(peer)) => Some(peer),
            _ => None,
        };
        let is_quic = address.iter().any(|part| part == Protocol::QuicV1);
        let connecting = self.inner.dial(address, options)?;
        Ok(self.check(connecting, Direction::Dialled(expected), if is_quic { DIAL_TIMEOUT } else { HANDSHAKE_TIMEOUT }))
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut self.inner).poll(cx).map(|event| match event {
            TransportEvent::Incoming { listener_id, upgrade, local_addr, send_back_addr } => TransportEvent::Incoming {
                listener_id,
                upgrade: self.accept(upgrade, &send_back_addr),
                local_addr,
                send_back_addr,
            },
            other => other.map_upgrade(|_| unreachable!("only incoming connections have an upgrade")),
        })
    }
}
