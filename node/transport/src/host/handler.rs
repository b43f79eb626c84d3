//! The libp2p connection handler, which opens and accepts one connection's control and data streams.

use std::{
    collections::VecDeque,
    convert::Infallible,
    future::{Ready, ready},
    sync::Arc,
    task::{Context, Poll},
};

use banyan_system::logging;
use libp2p::{
    StreamProtocol,
    core::upgrade::{InboundUpgrade, ReadyUpgrade, UpgradeInfo},
    swarm::{
        ConnectionHandler, ConnectionHandlerEvent, StreamUpgradeError, SubstreamProtocol,
        handler::{ConnectionEvent, DialUpgradeError, FullyNegotiatedInbound, FullyNegotiatedOutbound},
    },
};
use tokio::sync::oneshot;

use super::{DialFailure, OpenError, stream::Stream};

/// The protocol of a *bulk* stream, which is any of Banyan's streams except the control stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bulk {
    /// Objects of a track, from a parent to a child.
    Data,
    /// Applications' own message streams between two peers.
    Streams,
    /// Packages of a library.
    Library,
    /// Topics and requests.
    Topics,
    /// A connection between two nodes that a third forwards.
    Circuit,
    /// The proof of a current mesh key, after a key was removed.
    Admission,
}

impl Bulk {
    /// The class of connection that this protocol's streams use, as an index. File transfers are large and not urgent, so they
    /// have a connection of their own.
    pub(super) const fn class(self) -> usize {
        match self {
            Self::Data | Self::Streams => 0,
            Self::Library => 1,
            // No connection is dialled for this index: these streams use the control connection, or the one whose key is being
            // checked.
            Self::Topics | Self::Circuit | Self::Admission => 2,
        }
    }

    /// The number of values of [`Bulk::class`].
    pub(super) const CLASSES: usize = 3;
}

/// A request for a bulk stream: its protocol, and the channel for the result.
#[derive(Debug)]
pub(super) struct StreamRequest {
    pub(super) bulk: Bulk,
    pub(super) answer: oneshot::Sender<Result<Stream, OpenError>>,
}

impl StreamRequest {
    /// Sends the result. Returns whether the requester is still waiting.
    pub(super) fn send(self, result: Result<Stream, OpenError>) -> bool {
        self.answer.send(result).is_ok()
    }
}

/// The purpose of a connection, as far as this end knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Dialled as a link, the connection for a peer's control messages: opens the control stream.
    Link,
    /// Dialled for another reason: no control stream in either direction.
    Other,
    /// Incoming: accepts one control stream.
    Listener,
}

/// The protocols of a mesh: one id for each kind of stream.
#[derive(Debug, Clone)]
pub(super) struct Protocols(pub(super) [(Kind, StreamProtocol); 7]);

impl Protocols {
    fn id_of(&self, kind: Kind) -> StreamProtocol {
        self.0.iter().find(|(known, _)| *known == kind).expect("every kind has an id").1.clone()
    }
}

/// An event from a handler.
#[derive(Debug)]
pub(super) enum Event {
    /// The control stream was negotiated.
    Control { stream: Stream, dialer: bool },
    /// The control stream could not be opened.
    ControlFailed(DialFailure),
    /// The remote opened a bulk stream.
    Bulk(Bulk, Stream),
    /// The negotiation of an outbound bulk stream timed out.
    BulkTimedOut,
}

/// The streams of one connection.
///
/// The handler needs no keep-alive of its own. libp2p keeps a connection open while it has a negotiated [`Stream`], and
/// for the idle timeout after that.
#[derive(Debug)]
pub(super) struct Handler {
    protocols: Protocols,
    streams_max: usize,
    role: Role,
    /// Whether the remote runs on this machine, so that its traffic does not use the uplink.
    same_machine: bool,
    /// Whether the control stream is open or has been requested.
    has_control: bool,
    /// Counts inbound streams by its reference count: each data stream holds a clone. `outbound` does the same for
    /// outbound streams, including pending requests to open one.
    inbound: Arc<()>,
    outbound: Arc<()>,
    /// Pending events, at most 1 + 2 · `streams_max`. One may belong to the control stream. Every other event counts
    /// towards `inbound` or `outbound`.
    queue: VecDeque<ConnectionHandlerEvent<ReadyUpgrade<StreamProtocol>, Outbound, Event>>,
}

/// The purpose of an outbound stream.
#[derive(Debug)]
pub(super) enum Outbound {
    Control,
    Data { reply: StreamRequest, slot: Arc<()> },
}

impl Handler {
    pub(super) fn new(protocols: Protocols, streams_max: usize, role: Role, same_machine: bool) -> Self {
        let mut handler = Self {
            protocols,
            streams_max,
            role,
            same_machine,
            has_control: false,
            inbound: Arc::new(()),
            outbound: Arc::new(()),
            queue: VecDeque::new(),
        };
        if role == Role::Link {
            handler.has_control = true;
            handler.request(Kind::Control, Outbound::Control);
        }
        handler
    }

    fn request(&mut self, kind: Kind, request: Outbound) {
        let protocol = SubstreamProtocol::new(ReadyUpgrade::new(self.protocols.id_of(kind)), request);
        self.queue.push_back(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
    }

    fn notify_behaviour(&mut self, event: Event) {
        self.queue.push_back(ConnectionHandlerEvent::NotifyBehaviour(event));
    }

    fn has_room(&self, slots: &Arc<()>) -> bool {
        Arc::strong_count(slots) <= self.streams_max
    }

    fn on_inbound(&mut self, kind: Kind, stream: libp2p::Stream) {
        match kind {
            Kind::Control if self.role == Role::Listener && !self.has_control => {
                self.has_control = true;
                let stream = Stream::new(stream, Arc::new(()), self.same_machine, self.has_control);
                self.notify_behaviour(Event::Control { stream, dialer: false });
            }
            Kind::Bulk(bulk) if self.has_room(&self.inbound) => {
                let stream = Stream::new(stream, Arc::clone(&self.inbound), self.same_machine, self.has_control);
                self.notify_behaviour(Event::Bulk(bulk, stream));
            }
            Kind::Control => logging::debug!("a second control stream, or one from the listener, is reset"),
            Kind::Bulk(_) => logging::debug!("too many data streams: one is reset"),
        }
    }

    fn on_outbound(&mut self, request: Outbound, stream: libp2p::Stream) {
        match request {
            Outbound::Control => {
                let stream = Stream::new(stream, Arc::new(()), self.same_machine, self.has_control);
                self.notify_behaviour(Event::Control { stream, dialer: true });
            }
            Outbound::Data { reply, slot } => {
                let _ = reply.send(Ok(Stream::new(stream, slot, self.same_machine, self.has_control))); // the requester may have given up
            }
        }
    }

    fn on_failure(&mut self, request: Outbound, error: &StreamUpgradeError<Infallible>) {
        match request {
            Outbound::Control => self.notify_behaviour(Event::ControlFailed(match error {
                StreamUpgradeError::NegotiationFailed => DialFailure::NotThisMesh,
                StreamUpgradeError::Timeout => DialFailure::TimedOut,
                StreamUpgradeError::Io(error) => DialFailure::Denied(format!("the remote closed the stream: {error}")),
                StreamUpgradeError::Apply(never) => match *never {},
            })),
            Outbound::Data { reply, .. } => {
                if matches!(error, StreamUpgradeError::Timeout) {
                    self.notify_behaviour(Event::BulkTimedOut);
                }
                let _ = reply.send(Err(match error {
                    StreamUpgradeError::NegotiationFailed => OpenError::Unsupported,
                    StreamUpgradeError::Timeout => OpenError::TimedOut,
                    StreamUpgradeError::Io(_) => OpenError::Closed,
                    StreamUpgradeError::Apply(never) => match *never {},
                }));
            }
        }
    }
}

impl ConnectionHandler for Handler {
    type FromBehaviour = StreamRequest;
    type ToBehaviour = Event;
    type InboundProtocol = Protocols;
    type OutboundProtocol = ReadyUpgrade<StreamProtocol>;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = Outbound;

    fn listen_protocol(&self) -> SubstreamProtocol<Protocols> {
        SubstreamProtocol::new(self.protocols.clone(), ())
    }

    /// Handles the behaviour's request for a data stream.
    fn on_behaviour_event(&mut self, reply: StreamRequest) {
        if self.has_room(&self.outbound) {
            let slot = Arc::clone(&self.outbound);
            self.request(Kind::Bulk(reply.bulk), Outbound::Data { reply, slot });
        } else {
            let _ = reply.send(Err(OpenError::TooMany));
        }
    }

    fn poll(
        &mut self,
        _: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<ReadyUpgrade<StreamProtocol>, Outbound, Event>> {
        // No waker is needed: the connection polls this handler again after every call that adds to the queue.
        self.queue.pop_front().map_or(Poll::Pending, Poll::Ready)
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, Protocols, ReadyUpgrade<StreamProtocol>, (), Outbound>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound { protocol: (kind, stream), .. }) => {
                self.on_inbound(kind, stream);
            }
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound { protocol, info }) => {
                self.on_outbound(info, protocol);
            }
            ConnectionEvent::DialUpgradeError(DialUpgradeError { info, error }) => self.on_failure(info, &error),
            _ => {}
        }
    }
}

/// Which of our protocols a stream speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Control,
    Bulk(Bulk),
}

impl UpgradeInfo for Protocols {
    type Info = StreamProtocol;
    type InfoIter = [StreamProtocol; 7];

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.clone().map(|(_, id)| id)
    }
}

impl InboundUpgrade<libp2p::Stream> for Protocols {
    type Output = (Kind, libp2p::Stream);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_inbound(self, stream: libp2p::Stream, protocol: StreamProtocol) -> Self::Future {
        let (kind, _) = self.0.into_iter().find(|(_, id)| *id == protocol).expect("only these ids are offered");
        ready(Ok((kind, stream)))
    }
}
