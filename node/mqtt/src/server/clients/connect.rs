//! Handles CONNECT: authenticates the client, and creates or resumes its session.
//!
//! The client's [`record`], a retained message that all servers have, says which node has the session. The CONNACK waits while
//! that is fetched, and for a read barrier that makes sure that the records are current. The connection then *claims* the client
//! id by writing the record.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_topics::{Draft, Now, PROPERTIES_BYTES_MAX, Topic, Topics};
use mqtt_proto::{
    Protocol,
    v5::{
        Connack, ConnackProperties, Connect, ConnectReasonCode as Code, DisconnectReasonCode as Reason, LastWill,
        PublishProperties,
    },
};

use crate::{
    ALIASES_MAX, CLIENT_ID_BYTES_MAX, ConnectionId, IN_FLIGHT_MAX, Server,
    access::Login,
    codec,
    record::{self, Record},
    server::{Violation, violations::TRANSIT},
    session::{Connection, Session, State, visits},
};

/// Delay of the answer to a wrong password.
const WRONG_PASSWORD_DELAY: Duration = Duration::from_secs(1);
/// Longest wait for the other servers to confirm a session.
const BARRIER_WAIT: Duration = Duration::from_secs(2);
/// Longest wait for the record of a session that has just been given to another node.
const RECORD_WAIT: Duration = Duration::from_secs(1);

/// A CONNECT packet that is accepted, and not answered yet.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) client: Arc<str>,
    connect: Connect,
    will: Option<(Draft, u32)>,
    /// The node that was last asked for the session.
    asked: Option<PeerId>,
    /// When the first node has failed to give it.
    missed: Option<Instant>,
    /// When the other servers were asked to confirm the session.
    barrier: Option<Instant>,
}

impl Server {
    pub(crate) fn on_connect(&mut self, topics: &mut Topics, now: Now, id: ConnectionId, mut connect: Connect) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.version = Some(connect.protocol);
        connection.login = Login { user: connect.username.take(), password: connect.password.take() };
        let client: Arc<str> = match &*connect.client_id {
            // Unique in the mesh, since all nodes share the ids.
            "" => format!("banyan-{}", &record::hash(&format!("{:?} {id}", topics.me()))[..16]).into(),
            name => name.into(),
        };
        let admitted = self.access.admit(&connection.login, connection.origin);
        let will = match admitted.and_then(|_| check(&connect).map_err(|code| (code, ""))) {
            Ok(_) if self.waiting.len() >= self.limits.sessions => {
                return self.refuse(now, id, &client, (Code::ServerBusy, ""));
            }
            Ok(will) => will,
            Err(refusal) => return self.refuse(now, id, &connect.client_id, refusal),
        };
        connection.state = State::Waiting;
        connection.deadline = None;
        self.unauthenticated.remove(&id);
        let is_behind = self.waiting.values().any(|earlier| earlier.client == client);
        self.waiting.insert(id, Waiting { client, connect, will, asked: None, missed: None, barrier: None });
        if !is_behind {
            self.try_admit(topics, now, id);
        }
    }

    pub(crate) fn refuse(&mut self, now: Now, id: ConnectionId, client: &str, (code, why): (Code, &str)) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.send(Connack::new(false, code));
        let is_wrong_password = code == Code::BadUserNameOrPassword;
        connection.state = if is_wrong_password { State::Refused } else { State::Closing };
        connection.deadline = is_wrong_password.then(|| now.at + WRONG_PASSWORD_DELAY);
        let why = if why.is_empty() { format!("{code:?}") } else { why.to_owned() };
        let text = format!("{} is refused: {why}", connection.describe(client));
        self.unauthenticated.insert(id);
        self.warn(text);
    }

    /// Admits the waiting connections that need wait no longer, and reads what they have sent meanwhile.
    pub(crate) fn review_waiting(&mut self, topics: &mut Topics, now: Now) {
        let all: Vec<_> = self.waiting.iter().map(|(id, waiting)| (*id, Arc::clone(&waiting.client))).collect();
        // The connections of one client are answered in their order.
        let mut held = BTreeSet::new();
        for (id, client) in all {
            if held.contains(&client) || !self.try_admit(topics, now, id) {
                held.insert(client);
                continue;
            }
            self.read_held(topics, now, id);
        }
    }

    /// Answers the CONNECT of a waiting connection, unless it must wait longer. Returns whether it is answered.
    fn try_admit(&mut self, topics: &mut Topics, now: Now, id: ConnectionId) -> bool {
        let Some(client) = self.waiting.get(&id).map(|waiting| Arc::clone(&waiting.client)) else { return false };
        if !topics.is_caught_up() || self.stall.is_some() {
            return false;
        }
        if self.awaits_session(topics, now, id, &client) || self.awaits_barrier(topics, now, id) {
            return false;
        }
        let Some((waiting, connection)) = self.waiting.remove(&id).zip(self.connections.get(&id)) else { return false };
        // The passwords may have changed while it waited.
        let user = match self.access.admit(&connection.login, connection.origin) {
            Ok(user) => user,
            Err(refusal) => {
                self.refuse(now, id, &client, refusal);
                return true;
            }
        };
        let is_clean = waiting.connect.clean_start || !self.transfer_session(&client, &user);
        match self.open_session(topics, now, &client, is_clean) {
            Ok(is_resumed) => {
                // The will that has come with a session is dropped only for one on the same topic, or by its delay.
                if let Some((former, 0)) = self.sessions.get(&client).and_then(|session| session.will.as_ref())
                    && waiting.will.as_ref().is_none_or(|(will, _)| will.topic != former.topic)
                {
                    self.publish_will(topics, now, &client);
                }
                if let Some(session) = self.sessions.get_mut(&client) {
                    session.set_user(topics, &self.access, user);
                }
                self.admit(topics, now, id, waiting, is_resumed);
            }
            Err(code) => self.refuse(now, id, &client, (code, "")),
        }
        true
    }

    /// Whether a connection must wait for its session to come from another node.
    fn awaits_session(&mut self, topics: &mut Topics, now: Now, id: ConnectionId, client: &Arc<str>) -> bool {
        if self.has_session(client) {
            return self.moves.is_fetching(client);
        }
        let holder = self.holder_of(topics, client);
        let Some(waiting) = self.waiting.get_mut(&id) else { return false };
        let is_unclaimed = self.moves.is_unclaimed(client);
        if waiting.connect.clean_start {
            return false;
        }
        if holder.is_none() && !is_unclaimed {
            // This node may have had the session before a crash.
            if self.adopt_replica(topics, now, &record::topic(client)).is_some() {
                self.claim_moved(topics, now, client, true);
            }
            return false;
        }
        if let Some(holder) = holder
            && waiting.asked != Some(holder)
            && topics.brokers().any(|node| node == holder)
        {
            waiting.asked = Some(holder);
            self.fetch(topics, now, client, holder);
            return self.has_session(client);
        }
        let has_third_node = topics.brokers().any(|node| Some(node) != holder && node != topics.me().0);
        if is_unclaimed || (waiting.asked.is_some() && has_third_node) {
            let until = *waiting.missed.get_or_insert(now.at) + RECORD_WAIT;
            if now.at < until {
                self.set_timeout(until);
                return true;
            }
        }
        if self.adopt_replica(topics, now, &record::topic(client)).is_some() {
            self.claim_moved(topics, now, client, true);
        } else if !self.replicas.has_expired(topics, &record::topic(client)) {
            self.warn(format!("the session of client {client:?} has not come from its node; it gets a new one"));
            self.report(client, Violation::MaybeLost);
        }
        false
    }

    /// Whether a connection that would resume a session must wait for the other servers to confirm that it is the client's last.
    fn awaits_barrier(&mut self, topics: &mut Topics, now: Now, id: ConnectionId) -> bool {
        let Some(waiting) = self.waiting.get_mut(&id) else { return false };
        if waiting.connect.clean_start || self.sessions.get(&waiting.client).is_none_or(|session| session.expiry_s == 0)
        {
            return false;
        }
        let called = *waiting.barrier.get_or_insert_with(|| topics.start_barrier(now));
        let until = called + BARRIER_WAIT;
        let waits = now.at < until && topics.is_barrier_pending(called);
        if waits {
            self.set_timeout(until);
        }
        waits
    }

    /// Binds a connection to its session, and claims the client id.
    fn admit(&mut self, topics: &mut Topics, now: Now, id: ConnectionId, waiting: Waiting, is_resumed: bool) {
        let Waiting { client, connect, will, barrier, .. } = waiting;
        let (Some(connection), Some(session)) = (self.connections.get_mut(&id), self.sessions.get_mut(&client)) else {
            return;
        };
        connection.state = State::Connected(Arc::clone(&client));
        connection.apply_limits(now, &connect);
        connection.status_due = session.reads_status().then_some((now.at, false));
        let expiry_s = connect.properties.session_expiry_interval.unwrap_or(0);
        let properties = ConnackProperties {
            receive_max: Some(IN_FLIGHT_MAX),
            max_packet_size: Some(self.limits.packet_bytes() as u32),
            topic_alias_max: Some(ALIASES_MAX),
            session_expiry_interval: (expiry_s > self.limits.expiry_s).then_some(self.limits.expiry_s),
            assigned_client_id: connect.client_id.is_empty().then(|| Arc::clone(&client)),
            ..ConnackProperties::default()
        };
        let session_present = is_resumed && connect.protocol != Protocol::V310;
        connection.send(Connack { session_present, reason_code: Code::Success, properties });
        let forbidden =
            will.as_ref().map(|(will, _)| will.topic.clone()).filter(|topic| !session.rights.may_write(topic));
        session.connection = Some(id);
        session.since = now.at;
        session.will = will;
        session.birth = None;
        session.earlier_absence = Duration::ZERO;
        session.has_moved = false;
        session.expiry_s = expiry_s.min(self.limits.expiry_s);
        connection.is_unconfirmed =
            session.is_outdated || barrier.is_some_and(|called| !topics.have_all_confirmed(called));
        if std::mem::take(&mut session.is_outdated) {
            session.duplicates_before = Some((now.at + TRANSIT, Duration::ZERO));
        }
        for delivery in &mut session.in_flight {
            delivery.sent = false;
        }
        topics.set_away(session.listener, false);
        // Nothing can be repeated between sessions of which none lasts.
        let last = session.record.as_ref().and_then(|record| Record::decode(topics.value(record)?));
        let is_persistent = session.expiry_s > 0 || last.is_some_and(|last| last.is_persistent);
        let claimed = session.claim(topics, now, now.unix_us);
        if let Some(record) = &session.record {
            topics.set_present(record, true);
            // After the claim, which ends the session on another node before the visit (the trace of this connection) could make
            // it look forked.
            if is_persistent {
                visits::write(topics, now, record);
            }
            session.learn_visits(topics);
        }
        let has_replica = session.record.is_some() && session.expiry_s > 0;
        let who = connection.describe(&client);
        let transport = connection.origin.transport;
        self.info(format!(
            "{who} has connected by {transport}{}",
            if is_resumed { ", and resumes its session" } else { "" }
        ));
        if has_replica {
            self.schedule_replicas(now);
        }
        if let Some(topic) = forbidden {
            self.warn(format!("{who} may not write {:?}, the topic of its will", topic.as_str()));
        }
        if let Err(error) = claimed {
            self.warn(format!("other nodes are not informed of {who}, so it has no failover: {error}"));
        }
        self.counters.clients_max = self.counters.clients_max.max(self.clients());
        // The rights may have changed, or another user may have taken the session over.
        self.withhold(topics, now, &client);
        self.review_groups_of(topics, now, &client);
    }

    /// Disconnects any earlier connection of `client`, and sees that it has a session. Returns whether the old session resumes.
    fn open_session(&mut self, topics: &mut Topics, now: Now, client: &Arc<str>, clean: bool) -> Result<bool, Code> {
        if let Some(old) = self.sessions.get(client).and_then(|session| session.connection) {
            self.disconnect(topics, now, old, Some(Reason::SessionTakenOver));
        }
        self.expire(topics, now, client);
        match self.sessions.get(client) {
            Some(_) if !clean => {
                self.review_violations(topics, client);
                return Ok(true);
            }
            Some(_) => self.end_session(topics, now, client, Reason::SessionTakenOver),
            None => {}
        }
        self.make_room(topics, now)?;
        self.insert_session(client, Session::new(Arc::clone(client), topics.add_listener(), now.at));
        Ok(false)
    }

    pub(crate) fn insert_session(&mut self, client: &Arc<str>, mut session: Session) {
        if let Some(failover) = &mut self.failover {
            session.record = Some(failover.add_client(client));
        }
        self.sessions.insert(Arc::clone(client), session);
    }
}

impl Connection {
    /// Takes the keep-alive and the limits that the client asks for.
    fn apply_limits(&mut self, now: Now, connect: &Connect) {
        if connect.keep_alive > 0 {
            let silence = Duration::from_millis(u64::from(connect.keep_alive) * 1500);
            self.keep_alive = Some(silence);
            self.deadline = Some(now.at + silence);
        }
        let asked = &connect.properties;
        self.in_flight_max = asked.receive_max.unwrap_or(u16::MAX).min(IN_FLIGHT_MAX).into();
        self.packet_bytes_max = asked.max_packet_size.map_or(usize::MAX, |bytes| bytes as usize);
        self.aliases_max = asked.topic_alias_max.unwrap_or(0).min(ALIASES_MAX).into();
    }
}

/// Validates a CONNECT packet, and returns its will message with the will's delay in seconds.
fn check(connect: &Connect) -> Result<Option<(Draft, u32)>, Code> {
    let (asked, name) = (&connect.properties, &connect.client_id);
    let needs_name = connect.protocol != Protocol::V500 && !connect.clean_start;
    if name.len() > CLIENT_ID_BYTES_MAX || name.contains('\0') || (name.is_empty() && needs_name) {
        return Err(Code::ClientIdentifierNotValid);
    }
    if asked.auth_method.is_some() {
        return Err(Code::BadAuthMethod);
    }
    if asked.receive_max == Some(0) || asked.max_packet_size == Some(0) {
        return Err(Code::ProtocolError);
    }
    connect.last_will.clone().map(will).transpose()
}

fn will(will: LastWill) -> Result<(Draft, u32), Code> {
    let topic = Topic::new(&will.topic_name).map_err(|_| Code::TopicNameInvalid)?;
    let given = will.properties;
    let properties = PublishProperties {
        payload_is_utf8: given.payload_is_utf8,
        response_topic: given.response_topic,
        correlation_data: given.correlation_data,
        user_properties: given.user_properties,
        content_type: given.content_type,
        ..PublishProperties::default()
    };
    let draft = Draft {
        retain: will.retain,
        qos: will.qos as u8,
        expiry_s: given.message_expiry_interval,
        properties: codec::pack(&properties),
        ..Draft::new(topic, will.payload)
    };
    match (codec::is_plain(&properties), draft.properties.len() <= PROPERTIES_BYTES_MAX) {
        (false, _) => Err(Code::MalformedPacket),
        (true, false) => Err(Code::PacketTooLarge),
        (true, true) => Ok((draft, given.delay_interval.unwrap_or(0))),
    }
}
