//! The state of a connection and of a session. A session may outlive its connection.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_topics::{Draft, Filter, Handle, Message, Topic};
use bytes::BytesMut;
use mqtt_proto::{Protocol, v5::Packet};

use crate::{ConnectionId, codec};

#[derive(Debug)]
pub(crate) struct Connection {
    /// Whether the client runs on this machine, and so needs no password.
    pub(crate) is_local: bool,
    pub(crate) input: BytesMut,
    /// Unsent responses. Unsent messages are queued in the session instead.
    pub(crate) output: Vec<u8>,
    pub(crate) version: Option<Protocol>,
    pub(crate) state: State,
    /// When the connection times out unless data arrives; in [`State::Refused`], when the refusal is sent.
    pub(crate) deadline: Option<Instant>,
    /// The longest silence that the client is allowed.
    pub(crate) keep_alive: Option<Duration>,
    /// The client's limit on unacknowledged messages. The next two fields are its limits on packet size and topic aliases.
    pub(crate) in_flight_max: usize,
    pub(crate) packet_bytes_max: usize,
    pub(crate) aliases_max: usize,
    pub(crate) aliases_in: BTreeMap<u16, Topic>,
    pub(crate) aliases_out: BTreeMap<Topic, u16>,
    /// Encoded SUBACK packets, held back until the subscriptions have reached their writers.
    pub(crate) subacks: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum State {
    /// The server waits for CONNECT.
    New,
    /// The connection is bound to the session with this client id.
    Connected(Arc<str>),
    /// The password was wrong. The answer is delayed, which slows guessing.
    Refused,
    /// The connection closes once `output` is sent.
    Closing,
}

impl Connection {
    pub(crate) fn new(is_local: bool, deadline: Instant) -> Self {
        Self {
            is_local,
            input: BytesMut::new(),
            output: Vec::new(),
            version: None,
            state: State::New,
            deadline: Some(deadline),
            keep_alive: None,
            in_flight_max: 0,
            packet_bytes_max: usize::MAX,
            aliases_max: 0,
            aliases_in: BTreeMap::new(),
            aliases_out: BTreeMap::new(),
            subacks: Vec::new(),
        }
    }

    pub(crate) fn is_v5(&self) -> bool {
        self.version == Some(Protocol::V500)
    }

    pub(crate) fn send(&mut self, packet: impl Into<Packet>) {
        codec::write(&packet.into(), self.version.unwrap_or(Protocol::V311), &mut self.output);
    }
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) listener: Handle,
    pub(crate) connection: Option<ConnectionId>,
    /// Seconds for which the session outlives its connection; `u32::MAX` means forever.
    pub(crate) expiry_s: u32,
    /// When the client disconnected; `None` while it is connected.
    pub(crate) away: Option<Instant>,
    /// The will message, and its delay in seconds.
    pub(crate) will: Option<(Draft, u32)>,
    /// The subscriptions without wildcards. Those with wildcards are in `wild`.
    exact: BTreeMap<Filter, Subscription>,
    wild: BTreeMap<Filter, Subscription>,
    /// Packet ids of the client's QoS 2 messages that have been published and still await PUBREL.
    pub(crate) unreleased: BTreeSet<u16>,
    /// Messages to the client that are not acknowledged yet, oldest first; the last ones may be unsent.
    pub(crate) in_flight: VecDeque<Delivery>,
    pub(crate) last_packet_id: u16,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Subscription {
    pub(crate) handle: Handle,
    pub(crate) qos: u8,
    pub(crate) no_local: bool,
    pub(crate) retain_as_published: bool,
    pub(crate) id: Option<u32>,
}

/// A message on its way to a client.
#[derive(Debug)]
pub(crate) struct Delivery {
    /// `None` after PUBREC: only PUBREL and PUBCOMP are left.
    pub(crate) message: Option<Arc<Message>>,
    pub(crate) packet_id: u16,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) subscription_ids: Vec<u32>,
    /// Whether the packet was sent on the current connection. `dup` is whether it was ever sent.
    pub(crate) sent: bool,
    pub(crate) dup: bool,
}

impl Session {
    pub(crate) const fn new(listener: Handle) -> Self {
        Self {
            listener,
            connection: None,
            expiry_s: 0,
            away: None,
            will: None,
            exact: BTreeMap::new(),
            wild: BTreeMap::new(),
            unreleased: BTreeSet::new(),
            in_flight: VecDeque::new(),
            last_packet_id: 0,
        }
    }

    /// The subscription map for `filter`: the one with wildcards or the one without.
    pub(crate) fn subscriptions(&mut self, filter: &str) -> &mut BTreeMap<Filter, Subscription> {
        if filter.contains(['+', '#']) { &mut self.wild } else { &mut self.exact }
    }

    pub(crate) fn subscription_count(&self) -> usize {
        self.exact.len() + self.wild.len()
    }

    pub(crate) fn matching<'a>(&'a self, topic: &'a Topic) -> impl Iterator<Item = &'a Subscription> {
        let wild = self.wild.iter().filter(|(filter, _)| filter.matches(topic)).map(|(_, subscription)| subscription);
        self.exact.get(topic.as_str()).into_iter().chain(wild)
    }

    /// Returns `[when the will message is due, when the session expires]`.
    pub(crate) fn deadlines(&self) -> [Option<Instant>; 2] {
        let after = |seconds: u32| self.away?.checked_add(Duration::from_secs(seconds.into()));
        [
            self.will.as_ref().and_then(|(_, delay_s)| after(*delay_s)),
            after(self.expiry_s).filter(|_| self.expiry_s < u32::MAX),
        ]
    }
}
