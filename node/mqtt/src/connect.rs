//! Handles CONNECT: authenticates the client, and creates or resumes its session.

use std::{sync::Arc, time::Duration};

use banyan_topics::{Draft, Now, PROPERTIES_BYTES_MAX, Topic, Topics};
use mqtt_proto::{
    Protocol,
    v5::{
        Connack, ConnackProperties, Connect, ConnectReasonCode as Code, DisconnectReasonCode as Reason, LastWill,
        PublishProperties,
    },
};

use crate::{
    ALIASES_MAX, CLIENT_ID_BYTES_MAX, ConnectionId, IN_FLIGHT_MAX, PACKET_BYTES_MAX, Server, codec,
    session::{Session, State},
};

/// Delay of the answer to a wrong password.
const WRONG_PASSWORD_DELAY: Duration = Duration::from_secs(1);

impl Server {
    pub(crate) fn on_connect(&mut self, topics: &mut Topics, now: Now, id: ConnectionId, connect: Connect) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.version = Some(connect.protocol);
        let is_local = connection.is_local;
        let admitted = self.authenticate(&connect, is_local).and_then(|()| check(&connect));
        let client: Arc<str> = match &*connect.client_id {
            // Generate an unused id: another client may have chosen one of this form.
            "" => (id..)
                .map(|n| format!("banyan-{n}"))
                .find(|name| !self.sessions.contains_key(&**name))
                .unwrap_or_default()
                .into(),
            name => name.into(),
        };
        let admitted =
            admitted.and_then(|will| Ok((will, self.open_session(topics, now, &client, connect.clean_start)?)));
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let (will, session_present) = match admitted {
            Ok(admitted) => admitted,
            Err(code) => {
                connection.send(Connack::new(false, code));
                let is_guess = code == Code::BadUserNameOrPassword;
                connection.state = if is_guess { State::Refused } else { State::Closing };
                connection.deadline = is_guess.then(|| now.at + WRONG_PASSWORD_DELAY);
                let why = match code {
                    Code::NotAuthorized => "it is on another machine, and no --mqtt-password is set".to_owned(),
                    Code::BadUserNameOrPassword => "its password is wrong or missing".to_owned(),
                    other => format!("{other:?}"),
                };
                let name: String = connect.client_id.chars().take(64).collect();
                return self.notice(format!("client {name:?} is refused: {why}"));
            }
        };
        let asked = &connect.properties;
        connection.state = State::Connected(Arc::clone(&client));
        connection.keep_alive =
            (connect.keep_alive > 0).then(|| Duration::from_millis(u64::from(connect.keep_alive) * 1500));
        connection.in_flight_max = asked.receive_max.unwrap_or(u16::MAX).min(IN_FLIGHT_MAX).into();
        connection.packet_bytes_max = asked.max_packet_size.map_or(usize::MAX, |bytes| bytes as usize);
        connection.aliases_max = asked.topic_alias_max.unwrap_or(0).min(ALIASES_MAX).into();
        let properties = ConnackProperties {
            receive_max: Some(IN_FLIGHT_MAX),
            max_packet_size: Some(PACKET_BYTES_MAX as u32),
            topic_alias_max: Some(ALIASES_MAX),
            shared_subscription_available: Some(false),
            assigned_client_id: connect.client_id.is_empty().then(|| Arc::clone(&client)),
            ..ConnackProperties::default()
        };
        let session_present = session_present && connect.protocol != Protocol::V310;
        connection.send(Connack { session_present, reason_code: Code::Success, properties });
        self.strangers.remove(&id);
        let session = self.sessions.entry(client).or_insert_with(|| Session::new(topics.add_listener()));
        (session.connection, session.away, session.will) = (Some(id), None, will);
        session.expiry_s = asked.session_expiry_interval.unwrap_or(0);
        session.in_flight.iter_mut().for_each(|delivery| delivery.sent = false);
        topics.set_away(session.listener, false);
    }

    fn authenticate(&self, connect: &Connect, is_local: bool) -> Result<(), Code> {
        match self.password {
            _ if is_local => Ok(()),
            None => Err(Code::NotAuthorized),
            // Hashes are compared in constant time.
            Some(known) if connect.password.as_ref().is_some_and(|given| blake3::hash(given) == known) => Ok(()),
            Some(_) => Err(Code::BadUserNameOrPassword),
        }
    }

    /// Disconnects any earlier connection of `client`, and makes room for its session. Returns whether the old session resumes.
    fn open_session(&mut self, topics: &mut Topics, now: Now, client: &str, clean: bool) -> Result<bool, Code> {
        self.handle_timeout(topics, now);
        if let Some(old) = self.sessions.get(client).and_then(|session| session.connection) {
            self.disconnect(topics, now, old, Some(Reason::SessionTakenOver));
        }
        match self.sessions.get(client) {
            // Do not resume a session that has lost messages: MQTT has no other way to report the loss.
            Some(session) if !clean && !topics.is_broken(session.listener) => return Ok(true),
            Some(_) => self.end_session(topics, now, client, Reason::SessionTakenOver),
            None => {}
        }
        if self.sessions.len() >= self.limits.sessions {
            let away = self.sessions.iter().filter_map(|(client, session)| Some((session.away?, client)));
            let oldest = Arc::clone(away.min().ok_or(Code::QuotaExceeded)?.1);
            self.end_session(topics, now, &oldest, Reason::QuotaExceeded);
        }
        Ok(false)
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
