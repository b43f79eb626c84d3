//! What a server tells of itself: the list of its clients, and the topics below `$SYS/broker/`.
//!
//! These topics describe one node, so they are made for each subscriber and never enter the mesh.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use banyan_topics::{Draft, Message, Now, Topic, Topics};
use mqtt_proto::Protocol;

use crate::{
    ConnectionId, Server,
    session::{DeliveryKind, State},
};

/// The interval at which subscribers get the topics of `$SYS`.
const INTERVAL: Duration = Duration::from_secs(10);

/// One session of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientStatus {
    /// The client id.
    pub id: Arc<str>,
    /// The user name that the client has given, while it is connected.
    pub user: Option<Arc<str>>,
    /// While the client is connected: its address, its transport, and its version of MQTT.
    pub connection: Option<(SocketAddr, &'static str, &'static str)>,
    /// The time since the client connected or disconnected.
    pub since: Duration,
    /// A number that the session keeps when it moves, and that other sessions of the client do not have.
    pub serial: u64,
    /// Whether the session outlives its connection.
    pub is_persistent: bool,
    /// The number of subscriptions.
    pub subscriptions: usize,
    /// Messages that wait, or are not acknowledged yet.
    pub queued: usize,
}

/// Counters since the server's start.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) bytes_received: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) packets_received: u64,
    pub(crate) received: u64,
    pub(crate) sent: u64,
    /// Messages that were refused, or were too late for QoS 0.
    pub(crate) dropped: u64,
    pub(crate) clients_max: usize,
}

impl Server {
    /// All sessions, in the order of their ids, and then those that this server keeps for a lost node.
    pub fn sessions<'a>(&'a self, topics: &'a Topics, now: Now) -> impl Iterator<Item = ClientStatus> {
        self.sessions.values().chain(self.replicas.standbys()).map(move |session| {
            let connection = session.connection.and_then(|id| self.connections.get(&id));
            let version = |version| match version {
                Some(Protocol::V310) => "3.1",
                Some(Protocol::V500) => "5",
                _ => "3.1.1",
            };
            ClientStatus {
                id: Arc::clone(&session.client),
                user: connection.and_then(|connection| connection.login.user.clone()),
                connection: connection.map(|open| (open.origin.address, open.origin.transport, version(open.version))),
                since: session.earlier_absence + now.at.saturating_duration_since(session.since),
                serial: session.serial,
                is_persistent: session.expiry_s > 0,
                subscriptions: session.subscription_count(),
                queued: topics.queued(session.listener) + session.in_flight.len(),
            }
        })
    }

    /// Queues the topics of `$SYS` for the client of a connection, if they are due.
    pub(crate) fn report_status(&mut self, topics: &Topics, now: Now, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Some((_, is_first)) = connection.status_due.take_if(|(at, _)| *at <= now.at) else { return };
        let State::Connected(client) = connection.state.clone() else { return };
        let Some(session) = self.sessions.get(&client).filter(|session| session.reads_status()) else { return };
        connection.status_due = Some((now.at + INTERVAL, false));
        // A client that has not taken the last report gets no further one.
        if session.in_flight.back().is_some_and(|last| !last.sent) && !is_first {
            return;
        }
        let values = self.status(topics, now);
        let Some(session) = self.sessions.get_mut(&client) else { return };
        for (name, value) in values {
            let topic = Topic::new(&format!("$SYS/broker/{name}")).expect("the names are topics");
            let message = Message::unlogged(Draft { qos: 0, ..Draft::new(topic, value.into()) });
            session.enqueue(Arc::new(message), if is_first { DeliveryKind::First } else { DeliveryKind::Live });
        }
    }

    fn status(&self, topics: &Topics, now: Now) -> Vec<(&'static str, String)> {
        let (counters, stats, connected) = (&self.counters, topics.stats(), self.clients());
        let uptime = now.at.saturating_duration_since(self.started).as_secs();
        let sizes = [
            ("clients/connected", connected),
            ("clients/active", connected),
            ("clients/disconnected", self.sessions.len() - connected),
            ("clients/total", self.sessions.len()),
            ("clients/maximum", counters.clients_max),
            ("subscriptions/count", self.sessions.values().map(|session| session.subscription_count()).sum()),
            ("retained messages/count", stats.stored_values + stats.cached_values),
        ];
        let counts = [
            ("bytes/received", counters.bytes_received),
            ("bytes/sent", counters.bytes_sent),
            ("messages/received", counters.packets_received),
            ("messages/sent", counters.sent),
            ("publish/messages/received", counters.received),
            ("publish/messages/sent", counters.sent),
            ("publish/messages/dropped", counters.dropped),
        ];
        let texts = [
            ("version", format!("banyan version {}", env!("CARGO_PKG_VERSION"))),
            ("uptime", format!("{uptime} seconds")),
        ];
        let numbers = sizes.map(|(name, size)| (name, size as u64)).into_iter().chain(counts);
        texts.into_iter().chain(numbers.map(|(name, number)| (name, number.to_string()))).collect()
    }
}
