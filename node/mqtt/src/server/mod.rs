//! The inputs and outputs of a sans-IO MQTT server, and its connections.
//!
//! Most inputs first apply the changed *records*: retained messages in which the servers of a mesh tell each other where their
//! clients are. A *listener* is a session's delivery queue in [`Topics`].

mod clients;
mod failover;
mod migration;
mod shared;
mod status;
mod violations;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_topics::{Handle, Now, Topics};
use bytes::Buf;
use mqtt_proto::v5::{Connack, ConnectReasonCode, DisconnectReasonCode as Reason};

pub(crate) use self::migration::Unpacked;
use self::{
    clients::Waiting,
    failover::{Failover, Stall},
    migration::{Handover, Moves, Replicas},
    shared::Shared,
    status::Counters,
};
pub use self::{migration::UnreadableSessions, status::ClientStatus, violations::Violation};
use crate::{
    Access, CONNECT_BYTES_MAX, Disk, Limits,
    access::{Exemptions, Origin},
    codec::{self, Input},
    session::{Connection, ConnectionId, Session, State},
};

/// Time that a new connection has to send CONNECT.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of unsent responses at which the server stops reading from a connection, in bytes.
const BACKLOG_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of queued log notices, and of violations.
const REPORTS_MAX: usize = 1024;

/// The MQTT server of one node.
///
/// After any call, call [`Server::poll_woken`], [`Server::poll_watched`], [`Server::poll_warning`] and
/// [`Server::poll_info`] until they return `None`. Call
/// [`Server::poll_bytes`] for a connection in three cases: after it has received input, when it or its
/// [listener](Server::listener) is woken, and at its [deadline](Server::deadline).
#[derive(Debug)]
pub struct Server {
    limits: Limits,
    access: Access,
    disk: Disk,
    /// The highest [mark](Topics::value_mark) (a sequence number of disk writes) for which an acknowledgement has waited.
    awaited: u64,
    connections: BTreeMap<ConnectionId, Connection>,
    /// The connections that have no session and wait for none.
    unauthenticated: BTreeSet<ConnectionId>,
    waiting: BTreeMap<ConnectionId, Waiting>,
    /// The connections whose acknowledgements wait for the disk.
    unsaved: BTreeSet<ConnectionId>,
    /// The connections whose SUBACK waits for other nodes.
    awaiting_peers: BTreeSet<ConnectionId>,
    shared: Shared,
    failover: Option<Failover>,
    moves: Moves,
    handover: Handover,
    replicas: Replicas,
    /// Set while input is held after a stall.
    stall: Option<Stall>,
    counters: Counters,
    /// What has happened to which client, until the driver takes it.
    violations: BTreeSet<(Arc<str>, Violation)>,
    started: Instant,
    watched: VecDeque<(Handle, bool)>,
    sessions: BTreeMap<Arc<str>, Session>,
    /// The earliest time at which a will message may be due or a session may expire.
    timeout: Option<Instant>,
    last_id: ConnectionId,
    woken: BTreeSet<ConnectionId>,
    warnings: VecDeque<String>,
    infos: VecDeque<String>,
}

impl Server {
    /// Creates a server that stands alone until it [joins](Server::join) the others.
    #[must_use]
    pub fn new(access: Access, limits: Limits, now: Now) -> Self {
        Self {
            limits,
            access,
            disk: Disk { saved: u64::MAX, is_failing: false },
            awaited: 0,
            waiting: BTreeMap::new(),
            unsaved: BTreeSet::new(),
            awaiting_peers: BTreeSet::new(),
            shared: Shared::default(),
            failover: None,
            moves: Moves::default(),
            handover: Handover::default(),
            replicas: Replicas::default(),
            stall: None,
            counters: Counters::default(),
            violations: BTreeSet::new(),
            started: now.at,
            watched: VecDeque::new(),
            connections: BTreeMap::new(),
            unauthenticated: BTreeSet::new(),
            sessions: BTreeMap::new(),
            timeout: None,
            last_id: 0,
            woken: BTreeSet::new(),
            warnings: VecDeque::new(),
            infos: VecDeque::new(),
        }
    }

    /// Registers a new connection, and returns its id. `is_owner` says whether the client is the node's owner.
    pub fn accept(&mut self, now: Now, is_owner: bool) -> ConnectionId {
        let origin = Origin { address: ([0; 4], 0).into(), transport: "TCP", is_owner, exemptions: Exemptions::NONE };
        if self.unauthenticated.len() >= self.limits.unauthenticated
            && let Some(oldest) = self.unauthenticated.pop_first()
        {
            self.connections.remove(&oldest);
            self.woken.insert(oldest);
        }
        self.last_id += 1;
        self.connections.insert(self.last_id, Connection::new(origin, now.at, now.at + CONNECT_TIMEOUT));
        self.unauthenticated.insert(self.last_id);
        self.last_id
    }

    /// Sets the origin of a connection, once its handshakes have shown the transport.
    pub fn set_origin(&mut self, id: ConnectionId, origin: Origin) {
        self.connections.entry(id).and_modify(|connection| connection.origin = origin);
    }

    /// Handles bytes received from a client.
    pub fn handle_bytes(&mut self, topics: &mut Topics, now: Now, id: ConnectionId, mut bytes: &[u8]) {
        self.review_records(topics, now);
        self.counters.bytes_received += bytes.len() as u64;
        while let Some(connection) = self.connections.get_mut(&id) {
            let (client, bytes_max) = match &connection.state {
                State::New => (None, CONNECT_BYTES_MAX),
                State::Waiting => return connection.input.extend_from_slice(bytes),
                State::Connected(client) => (Some(Arc::clone(client)), self.limits.packet_bytes()),
                State::Refused | State::Closing => return,
            };
            // Any bytes reset the keep-alive timer, because a large packet on a slow link takes long to arrive.
            if client.is_some() && !bytes.is_empty() {
                connection.deadline = connection.keep_alive.map(|silence| now.at + silence);
                connection.heard = now.at;
            }
            if client.is_some() && Stall::holds_input(self.stall) {
                return connection.input.extend_from_slice(bytes);
            }
            if !bytes.is_empty() || connection.skipping > 0 {
                connection.input.extend_from_slice(std::mem::take(&mut bytes));
                let skipped = connection.skipping.min(connection.input.len());
                connection.input.advance(skipped);
                connection.skipping -= skipped;
            }
            let handled = match (codec::next(&mut connection.input, connection.version, bytes_max), client) {
                (Ok(None), _) => {
                    if connection.input.is_empty() {
                        connection.input = bytes::BytesMut::new();
                    }
                    return;
                }
                (Ok(Some(Input::Connect(connect, is_bridge))), None) => {
                    connection.is_bridge = is_bridge;
                    self.on_connect(topics, now, id, *connect);
                    Ok(())
                }
                (Ok(Some(Input::Publish(publish))), Some(client)) => self.on_publish(topics, now, id, &client, publish),
                (Ok(Some(Input::Packet(packet))), Some(client)) => self.on_packet(topics, now, id, &client, *packet),
                (Ok(Some(Input::Oversized { message, length })), Some(client)) => {
                    connection.skipping = length;
                    self.on_oversized(id, &client, message);
                    Ok(())
                }
                (Err(Reason::ImplementationSpecificError), None) => {
                    connection.send(Connack::new(false, ConnectReasonCode::UnsupportedProtocolVersion));
                    Err(Reason::ProtocolError)
                }
                (Ok(Some(_)), _) => Err(Reason::ProtocolError),
                (Err(reason), _) => Err(reason),
            };
            if let Err(reason) = handled {
                self.disconnect(topics, now, id, Some(reason));
            }
        }
    }

    /// Handles what a connection has received while it had to wait, and then its end if the client has closed it.
    pub(crate) fn read_held(&mut self, topics: &mut Topics, now: Now, id: ConnectionId) {
        self.woken.insert(id);
        self.handle_bytes(topics, now, id, &[]);
        if self.connections.get(&id).is_some_and(|connection| connection.is_hung_up) {
            self.handle_closed(topics, now, id);
        }
    }

    /// Whether to read from a connection; `false` while too many responses to its client are unsent.
    #[must_use]
    pub fn wants_bytes(&self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get(&id) else { return false };
        let is_held = connection.state == State::Waiting || self.stall.is_some();
        let unread = if is_held { connection.input.len() } else { 0 };
        connection.output.len() + connection.subacks.len() + 4 * connection.acks.len() + unread < BACKLOG_BYTES_MAX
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
        self.review_records(topics, now);
        self.report_status(topics, now, id);
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        let before = out.len();
        if connection.deadline.is_some_and(|deadline| deadline <= now.at) {
            self.disconnect(topics, now, id, Some(Reason::KeepAliveTimeout));
        } else if connection.state == State::Refused {
            return true;
        } else if out.len() < enough {
            self.deliver(topics, now, id, out, enough);
        }
        self.counters.bytes_sent += (out.len() - before) as u64;
        // The client may have room for more messages of its groups now.
        for name in self.session(id).iter().flat_map(|session| session.shared.keys().cloned()).collect::<Vec<_>>() {
            self.dispatch(topics, now, &name);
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
        Some(self.session(id)?.listener)
    }

    fn session(&self, id: ConnectionId) -> Option<&Session> {
        let State::Connected(client) = &self.connections.get(&id)?.state else { return None };
        self.sessions.get(client)
    }

    /// When a connection must be polled at the latest.
    #[must_use]
    pub fn deadline(&self, id: ConnectionId) -> Option<Instant> {
        let connection = self.connections.get(&id)?;
        connection.deadline.into_iter().chain(connection.status_due.map(|(at, _)| at)).min()
    }

    /// Handles a connection that either end has closed.
    pub fn handle_closed(&mut self, topics: &mut Topics, now: Now, id: ConnectionId) {
        self.review_records(topics, now);
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.is_hung_up = match connection.state {
                State::Waiting => !connection.input.is_empty(),
                State::Connected(_) => Stall::holds_input(self.stall),
                _ => false,
            };
            if connection.is_hung_up {
                return;
            }
        }
        self.disconnect(topics, now, id, None);
        self.connections.remove(&id);
        self.unsaved.remove(&id);
        self.awaiting_peers.remove(&id);
        self.unauthenticated.remove(&id);
    }

    /// Handles a wake-up of a handle from [`Server::poll_watched`].
    pub fn handle_woken(&mut self, topics: &mut Topics, now: Now) {
        self.review_records(topics, now);
        self.review_stall(topics, now);
        self.review_moves(topics, now);
        self.review_waiting(topics, now);
        self.review_handover(topics, now);
        self.review_draining(topics, now);
        self.review_groups(topics, now);
    }

    /// The [mark](Topics::value_mark) up to which the disk must be synced at once, because acknowledgements wait for
    /// [`Server::handle_saved`].
    #[must_use]
    pub const fn awaited_mark(&self) -> u64 {
        self.awaited
    }

    /// Handles the outcome of a save of retained values.
    pub fn handle_saved(&mut self, disk: Disk) {
        self.disk = disk;
        self.woken.append(&mut self.unsaved);
    }

    /// When [`Server::handle_timeout`] is due.
    #[must_use]
    pub const fn poll_timeout(&self) -> Option<Instant> {
        self.timeout
    }

    pub(crate) fn set_timeout(&mut self, at: Instant) {
        self.timeout = Some(self.timeout.map_or(at, |set| set.min(at)));
    }

    /// Publishes the wills that are due, removes expired sessions, and replicates the persistent ones.
    pub fn handle_timeout(&mut self, topics: &mut Topics, now: Now) {
        if self.timeout.take_if(|at| *at <= now.at).is_some() {
            self.handle_woken(topics, now);
            let away = self.sessions.iter().filter(|(_, session)| session.deadlines() != [None; 2]);
            for client in away.map(|(client, _)| Arc::clone(client)).collect::<Vec<_>>() {
                self.expire(topics, now, &client);
            }
            self.close_orphans(topics, now);
            self.review_replicas(topics, now);
        }
    }

    /// Connected clients.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.connections.len() - self.unauthenticated.len() - self.waiting.len()
    }

    /// The next connection that must be polled although it has received no input.
    pub fn poll_woken(&mut self) -> Option<ConnectionId> {
        self.woken.pop_first()
    }

    /// The next handle of the topics to watch (`true`), or to watch no longer. Call [`Server::handle_woken`] when a watched
    /// handle is woken, and once after beginning to watch it.
    pub fn poll_watched(&mut self) -> Option<(Handle, bool)> {
        self.watched.pop_front()
    }

    /// The next warning for the node's log, such as a refusal that MQTT may be unable to report to the client.
    pub fn poll_warning(&mut self) -> Option<String> {
        self.warnings.pop_front()
    }

    /// The next line for the node's log about a client that has come or gone.
    pub fn poll_info(&mut self) -> Option<String> {
        self.infos.pop_front()
    }

    pub(crate) fn warn(&mut self, text: String) {
        if self.warnings.len() < REPORTS_MAX {
            self.warnings.push_back(text);
        }
    }

    pub(crate) fn info(&mut self, text: String) {
        if self.infos.len() < REPORTS_MAX {
            self.infos.push_back(text);
        }
    }
}
