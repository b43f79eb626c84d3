//! The transport of *circuits*: relayed connections, in which a stream through a third node replaces the socket.
//!
//! A circuit gets the same TLS, admission and Yamux as a TCP connection, so its forwarder can neither read nor change what it
//! carries. The node's main task sets circuits up (see `banyan_runtime::circuit`), and hands them to the host.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
};

use banyan_gossip::PeerId;
use banyan_system::{activity::Activity, lock};
use futures::{
    future::{Ready, ok},
    io::{AsyncRead, AsyncWrite},
};
use libp2p::{
    Multiaddr, Transport,
    core::transport::{DialOpts, ListenerId, TransportError, TransportEvent},
    multiaddr::Protocol,
};

use super::{Host, OpenError, Stream, dial::Attempt, handler::Bulk, ids, swarm::Driver};

/// One end of a circuit.
#[derive(Debug)]
pub struct Circuit {
    /// The node that passes the bytes on.
    pub forwarder: PeerId,
    /// The stream to the forwarder.
    pub stream: Stream,
    /// When the forwarder was last heard. Data on the circuit counts, since its pings may queue behind that data.
    pub activity: Arc<Activity>,
}

impl Circuit {
    /// The remote address of the circuit's connection: `/p2p/<forwarder>/p2p-circuit`.
    fn address(&self) -> Multiaddr {
        [Protocol::P2p(ids::to_libp2p(&self.forwarder)), Protocol::P2pCircuit].into_iter().collect()
    }
}

/// The forwarder of a connection with this remote address; `None` for a direct connection.
pub fn forwarder_of(address: &Multiaddr) -> Option<PeerId> {
    let mut parts = address.iter();
    match (parts.next()?, parts.next()?) {
        (Protocol::P2p(forwarder), Protocol::P2pCircuit) => ids::from_libp2p(&forwarder),
        _ => None,
    }
}

impl AsyncRead for Circuit {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let length = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if length > 0 {
            self.activity.note();
        }
        Poll::Ready(Ok(length))
    }
}

impl AsyncWrite for Circuit {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // Not every stream takes all parts at once, and the first may be empty.
        let first = parts.iter().position(|part| !part.is_empty()).unwrap_or(parts.len());
        let length = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, &parts[first..]))?;
        // A socket sends without a flush, but a stream gathers small writes. An error here shows in the next call too.
        let _ = Pin::new(&mut self.stream).poll_flush(cx);
        Poll::Ready(Ok(length))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

/// The transport. Its clones share the circuits on their way from the swarm task into the swarm.
#[derive(Debug, Clone, Default)]
pub(super) struct Circuits(Arc<Mutex<Handover>>);

#[derive(Debug, Default)]
struct Handover {
    /// The circuit of the dial that is being started.
    outgoing: Option<Circuit>,
    /// The swarm takes these at its next poll.
    incoming: VecDeque<Circuit>,
}

impl Transport for Circuits {
    type Output = Circuit;
    type Error = io::Error;
    type ListenerUpgrade = Ready<io::Result<Circuit>>;
    type Dial = Ready<io::Result<Circuit>>;

    fn listen_on(&mut self, _: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        Err(TransportError::MultiaddrNotSupported(address))
    }

    fn remove_listener(&mut self, _: ListenerId) -> bool {
        false
    }

    fn dial(&mut self, address: Multiaddr, _: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        let forwarder = forwarder_of(&address);
        match lock(&self.0).outgoing.take_if(|circuit| Some(circuit.forwarder) == forwarder) {
            Some(circuit) => Ok(ok(circuit)),
            None => Err(TransportError::MultiaddrNotSupported(address)),
        }
    }

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        // No waker is needed: the swarm task polls the swarm again after every command.
        let Some(circuit) = lock(&self.0).incoming.pop_front() else { return Poll::Pending };
        Poll::Ready(TransportEvent::Incoming {
            listener_id: ListenerId::next(),
            local_addr: Protocol::P2pCircuit.into(),
            send_back_addr: circuit.address(),
            upgrade: ok(circuit),
        })
    }
}

impl Host {
    /// Opens a stream for a circuit, on the control connection to `peer`.
    pub async fn open_circuit(&self, peer: PeerId) -> Result<Stream, OpenError> {
        self.open(peer, Vec::new(), Bulk::Circuit).await
    }

    /// Like [`Host::try_dial`], over a circuit to `peer`.
    #[must_use]
    pub fn try_dial_circuit(&self, dial: u64, peer: PeerId, circuit: Circuit) -> bool {
        self.try_send(move |driver| driver.dial_circuit(dial, peer, circuit))
    }

    /// Treats `circuit` as an incoming connection. Drops it if the command queue is full.
    pub fn accept_circuit(&self, circuit: Circuit) {
        self.try_send(move |driver| lock(&driver.circuits.0).incoming.push_back(circuit));
    }
}

impl Driver {
    /// Makes a link (a control connection) to `peer` over `circuit`, as the dial with the number `dial`.
    fn dial_circuit(&mut self, dial: u64, peer: PeerId, circuit: Circuit) {
        let addresses = vec![circuit.address()];
        let Some(id) = self.start_link_dial(dial, Some(peer), &addresses) else { return };
        if let Some(started) = self.dials.get_mut(id) {
            started.attempts.push_back(Attempt { peer: Some(ids::to_libp2p(&peer)), addresses });
        }
        lock(&self.circuits.0).outgoing = Some(circuit);
        self.next_attempt(id);
        // The swarm may have refused the dial without asking the transport.
        lock(&self.circuits.0).outgoing = None;
    }
}
