//! The connections and sessions of one port.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_topics::{Handle, Now, Topics};
use mqtt_proto::v5::{Connack, ConnectReasonCode, Disconnect, DisconnectReasonCode as Reason, Packet};

use crate::{
    CONNECT_BYTES_MAX, PACKET_BYTES_MAX, codec,
    session::{Connection, Session, State},
};

/// Time that a new connection has to send CONNECT.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of unsent responses at which the server stops reading from a connection, in bytes.
const BACKLOG_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of queued log notices.
const NOTICES_MAX: usize = 16;

/// Identifies a connection. Ids are not reused.
pub type ConnectionId = u64;

/// The limits of one MQTT port. Only tests change the defaults.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum number of sessions, connected or not. At the limit, the session that has been disconnected longest is evicted.
    pub sessions: usize,
    /// Maximum number of connections without a session. At the limit, the oldest is closed.
    pub strangers: usize,
    /// Maximum number of subscriptions per session.
    pub subscriptions: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { sessions: 4096, strangers: 512, subscriptions: 8192 }
    }
}

/// The MQTT server of one node.
///
/// After any call, call [`Server::poll_woken`] and [`Server::poll_notice`] until they return `None`. Call
/// [`Server::poll_bytes`] for a connection in three cases: after it has received input, when it or its
/// [listener](Server::listener) is woken, and at its [deadline](Server::deadline).
#[derive(Debug)]
pub struct Server {
    pub(crate) limits: Limits,
    pub(crate) password: Option<blake3::Hash>,
    pub(crate) connections: BTreeMap<ConnectionId, Connection>,
    pub(crate) strangers: BTreeSet<ConnectionId>,
    pub(crate) sessions: BTreeMap<Arc<str>, Session>,
    /// The earliest time at which a will message may be due or a session may expire.
    timeout: Option<Instant>,
    last_id: ConnectionId,
    woken: BTreeSet<ConnectionId>,
    notices: VecDeque<String>,
}

impl Server {
    /// Creates a server. Clients on other machines need the `password`; if it is `None`, they are refused.
    #[must_use]
    pub fn new(password: Option<&str>, limits: Limits) -> Self {
        Self {
            limits,
            password: password.map(|password| blake3::hash(password.as_bytes())),
            connections: BTreeMap::new(),
            strangers: BTreeSet::new(),
            sessions: BTreeMap::new(),
            timeout: None,
            last_id: 0,
            woken: BTreeSet::new(),
            notices: VecDeque::new(),
        }
    }

    /// Registers a new connection, and returns its id. `is_local` says whether the client runs on this machine.
    pub fn accept(&mut self, now: Now, is_local: bool) -> ConnectionId {
        if self.strangers.len() >= self.limits.strangers
            && let Some(oldest) = self.strangers.pop_first()
        {
            self.connections.remove(&oldest);
            self.woken.insert(oldest);
        }
        self.last_id += 1;
        self.connections.insert(self.last_id, Connection::new(is_local, now.at + CONNECT_TIMEOUT));
        self.strangers.insert(self.last_id);
        self.last_id
    }

    /// Handles bytes received from a client.
    pub fn handle_bytes(&mut self, topics: &mut Topics, now: Now, id: ConnectionId, mut bytes: &[u8]) {
        while let Some(connection) = self.connections.get_mut(&id) {
            let (client, bytes_max) = match &connection.state {
                State::New => (None, CONNECT_BYTES_MAX),
                State::Connected(client) => (Some(Arc::clone(client)), PACKET_BYTES_MAX),
                State::Refused | State::Closing => return,
            };
            // Any bytes reset the keep-alive timer, because a large packet on a slow link takes long to arrive.
            if client.is_some() {
                connection.deadline = connection.keep_alive.map(|silence| now.at + silence);
            }
            connection.input.extend_from_slice(std::mem::take(&mut bytes));
            let handled = match (codec::next(&mut connection.input, connection.version, bytes_max), client) {
                (Ok(None), _) => {
                    if connection.input.is_empty() {
                        connection.input = bytes::BytesMut::new();
                    }
                    return;
                }
                (Ok(Some(Packet::Connect(connect))), None) => {
                    self.on_connect(topics, now, id, connect);
                    Ok(())
                }
                (Ok(Some(packet)), Some(client)) => self.on_packet(topics, now, id, &client, packet),
                (Err(Reason::ImplementationSpecificError), None) => {
                    connection.send(Connack::new(false, ConnectReasonCode::UnsupportedProtocolVersion));
                    Err(Reason::ProtocolError)
                }
                (Ok(Some(_)), None) => Err(Reason::ProtocolError),
                (Err(reason), _) => Err(reason),
            };
            if let Err(reason) = handled {
                self.disconnect(topics, now, id, Some(reason));
            }
        }
    }

    /// Whether to read from a connection; `false` while too many responses to its client are unsent.
    #[must_use]
    pub fn wants_bytes(&self, id: ConnectionId) -> bool {
        let has_room = |connection: &Connection| connection.output.len() + connection.subacks.len() < BACKLOG_BYTES_MAX;
        self.connections.get(&id).is_some_and(has_room)
    }

    /// Appends packets for a client to `out`, until `out` has `enough` bytes. Returns `false` if the connection must be closed
    /// after sending them.
    pub fn poll_bytes(
        &mut self,
        topics: &mut Topics,
        now: Now,
        id: ConnectionId,
        out: &mut Vec<u8>,
        enough: usize,
    ) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        if connection.deadline.is_some_and(|deadline| deadline <= now.at) {
            self.disconnect(topics, now, id, Some(Reason::KeepAliveTimeout));
        } else if connection.state == State::Refused {
            return true;
        } else if let Err(client) = self.deliver(topics, now, id, out, enough) {
            self.notice(format!("client {client:?} has lost messages of QoS 1 or 2, so its session is ended"));
            self.end_session(topics, now, &client, Reason::QuotaExceeded);
        }
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        if connection.state == State::Closing {
            out.append(&mut connection.output);
        }
        connection.state != State::Closing
    }

    /// The listener of a connection's session.
    #[must_use]
    pub fn listener(&self, id: ConnectionId) -> Option<Handle> {
        let State::Connected(client) = &self.connections.get(&id)?.state else { return None };
        Some(self.sessions.get(client)?.listener)
    }

    /// When a connection must be polled at the latest.
    #[must_use]
    pub fn deadline(&self, id: ConnectionId) -> Option<Instant> {
        self.connections.get(&id)?.deadline
    }

    /// Handles a connection that either end has closed.
    pub fn handle_closed(&mut self, topics: &mut Topics, now: Now, id: ConnectionId) {
        self.disconnect(topics, now, id, None);
        self.connections.remove(&id);
        self.strangers.remove(&id);
    }

    /// Ends a connection, and tells a client of version 5 the reason.
    pub(crate) fn disconnect(&mut self, topics: &mut Topics, now: Now, id: ConnectionId, reason: Option<Reason>) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        self.woken.insert(id);
        (connection.deadline, connection.input) = (None, bytes::BytesMut::new());
        let State::Connected(client) = std::mem::replace(&mut connection.state, State::Closing) else { return };
        self.strangers.insert(id);
        if let Some(reason) = reason {
            connection.send(Disconnect::new(reason));
            if !matches!(reason, Reason::ServerShuttingDown | Reason::QuotaExceeded) {
                self.notice(format!("client {client:?} is disconnected: {reason:?}"));
            }
        }
        let Some(session) = self.sessions.get_mut(&client) else { return };
        (session.connection, session.away) = (None, Some(now.at));
        topics.set_away(session.listener, true);
        self.expire(topics, now, &client);
    }

    /// For a disconnected `client`: publishes its will if that is due, and removes its session if that has expired.
    fn expire(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let Some(session) = self.sessions.get_mut(client) else { return };
        let [will, expiry] = session.deadlines();
        if expiry.is_some_and(|at| at <= now.at) {
            return self.end_session(topics, now, client, Reason::AdministrativeAction);
        }
        if will.is_some_and(|at| at <= now.at) {
            self.publish_will(topics, now, client);
        }
        let later = [will, expiry].into_iter().flatten().filter(|at| *at > now.at);
        self.timeout = later.chain(self.timeout).min();
    }

    fn publish_will(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let will = self.sessions.get_mut(client).and_then(|session| session.will.take());
        if let Some(Err(error)) = will.map(|(draft, _)| topics.put(now, draft)) {
            self.notice(format!("the will of client {client:?} is not published: {error}"));
        }
    }

    /// Removes the session of `client`, closes its connection with `reason`, and publishes its will message.
    pub(crate) fn end_session(&mut self, topics: &mut Topics, now: Now, client: &str, reason: Reason) {
        if let Some(id) = self.sessions.get(client).and_then(|session| session.connection) {
            self.disconnect(topics, now, id, Some(reason));
        }
        self.publish_will(topics, now, client);
        if let Some(session) = self.sessions.remove(client) {
            topics.remove_listener(now, session.listener);
        }
    }

    /// When [`Server::handle_timeout`] is due.
    #[must_use]
    pub const fn poll_timeout(&self) -> Option<Instant> {
        self.timeout
    }

    /// Publishes delayed wills, and removes expired sessions.
    pub fn handle_timeout(&mut self, topics: &mut Topics, now: Now) {
        if self.timeout.take_if(|at| *at <= now.at).is_some() {
            let away = self.sessions.iter().filter(|(_, session)| session.away.is_some());
            for client in away.map(|(client, _)| Arc::clone(client)).collect::<Vec<_>>() {
                self.expire(topics, now, &client);
            }
        }
    }

    /// Ends all sessions and connections.
    pub fn shut_down(&mut self, topics: &mut Topics, now: Now) {
        for client in self.sessions.keys().cloned().collect::<Vec<_>>() {
            self.end_session(topics, now, &client, Reason::ServerShuttingDown);
        }
        self.strangers.clone().into_iter().for_each(|id| self.disconnect(topics, now, id, None));
    }

    /// Connected clients.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.connections.len() - self.strangers.len()
    }

    /// The next connection that must be polled although it has received no input.
    pub fn poll_woken(&mut self) -> Option<ConnectionId> {
        self.woken.pop_first()
    }

    /// The next line for the node's log, such as a refusal that MQTT may be unable to report to the client.
    pub fn poll_notice(&mut self) -> Option<String> {
        self.notices.pop_front()
    }

    pub(crate) fn notice(&mut self, text: String) {
        if self.notices.len() < NOTICES_MAX {
            self.notices.push_back(text);
        }
    }
}
