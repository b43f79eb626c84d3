//! Handles the packets of a connected client: PUBLISH, SUBSCRIBE, UNSUBSCRIBE, DISCONNECT and acknowledgements.

use std::{sync::Arc, time::Duration};

use banyan_topics::{Draft, Filter, Now, RECORDS, Topic, TopicError, Topics};
use mqtt_proto::{
    Protocol, QosPid,
    v5::{
        self, DisconnectReasonCode as Reason, Packet, PubcompReasonCode, PublishProperties, PubrelReasonCode,
        RetainHandling, SubscribeReasonCode as Granted, UnsubscribeReasonCode,
    },
};

use crate::{
    ALIASES_MAX, ConnectionId, IN_FLIGHT_MAX, Limits, Server,
    codec::{self, Incoming},
    server::{Violation, shared},
    session::{Connection, Session, Subscription, acks::Verdict},
};

/// Largest birth message (one that a client publishes on the topic of its own will) that is kept to be published again, in bytes.
const BIRTH_BYTES_MAX: usize = 16 * 1024;

/// The server state needed to handle one packet.
struct Request<'a> {
    topics: &'a mut Topics,
    now: Now,
    limits: &'a Limits,
    connection: &'a mut Connection,
    session: &'a mut Session,
}

impl Server {
    fn request<'a>(
        &'a mut self,
        topics: &'a mut Topics,
        now: Now,
        id: ConnectionId,
        client: &str,
    ) -> Result<Request<'a>, Reason> {
        let (connection, session) =
            self.connections.get_mut(&id).zip(self.sessions.get_mut(client)).ok_or(Reason::UnspecifiedError)?;
        Ok(Request { topics, now, limits: &self.limits, connection, session })
    }

    /// Handles a message from a connected client. An error closes the connection.
    pub(crate) fn on_publish(
        &mut self,
        topics: &mut Topics,
        now: Now,
        id: ConnectionId,
        client: &str,
        publish: Incoming,
    ) -> Result<(), Reason> {
        self.counters.packets_received += 1;
        if self.handover.is_winding_down
            && let QosPid::Level2(pid) = publish.qos_pid
            && self.sessions.get(client).is_some_and(|session| !session.unreleased.contains(&pid.value()))
        {
            // A later message may use the alias that this one sets.
            let alias = publish.properties.and_then(|properties| properties.topic_alias);
            return self.request(topics, now, id, client)?.resolve_alias(publish.topic, alias).map(drop);
        }
        self.counters.received += 1;
        let mut request = self.request(topics, now, id, client)?;
        // Only QoS 2 leaves state in the session. A sensor would otherwise have every server write its replica each second.
        request.session.edits += u64::from(matches!(publish.qos_pid, QosPid::Level2(_)));
        let may_repeat = publish.dup
            && request.connection.is_unconfirmed
            && matches!(publish.qos_pid, QosPid::Level2(pid) if !request.session.unreleased.contains(&pid.value()));
        let refusal = request.publish(publish)?;
        let mark = request.connection.acks.newest_mark();
        self.awaited = self.awaited.max(mark);
        match refusal {
            Some(refusal) => self.on_refused(id, client, &refusal),
            None if may_repeat => self.report(client, Violation::MaybeRepublished),
            None => {}
        }
        Ok(())
    }

    /// Handles any other packet from a connected client. An error closes the connection.
    pub(crate) fn on_packet(
        &mut self,
        topics: &mut Topics,
        now: Now,
        id: ConnectionId,
        client: &Arc<str>,
        packet: Packet,
    ) -> Result<(), Reason> {
        self.counters.packets_received += 1;
        if let Some(session) = self.sessions.get_mut(client) {
            session.edits += u64::from(!matches!(packet, Packet::Pingreq));
        }
        match packet {
            Packet::Subscribe(subscribe) => self.subscribe(topics, now, id, client, &subscribe),
            Packet::Unsubscribe(unsubscribe) => self.unsubscribe(topics, now, id, client, &unsubscribe),
            Packet::Disconnect(disconnect) => {
                self.request(topics, now, id, client)?.leave(&disconnect)?;
                self.disconnect(topics, now, id, None);
                Ok(())
            }
            Packet::Pingreq => {
                self.connections.entry(id).and_modify(|connection| connection.send_in_turn(Packet::Pingresp));
                Ok(())
            }
            other => self.request(topics, now, id, client)?.answer(other),
        }
    }

    /// Handles a message of version 3 that is too large to be read. Closing the connection would only bring it again.
    pub(crate) fn on_oversized(&mut self, id: ConnectionId, client: &str, message: QosPid) {
        self.connections.entry(id).and_modify(|connection| connection.acks.push(message, Verdict::NoRoom));
        self.on_refused(id, client, &too_large(&self.limits));
    }

    fn on_refused(&mut self, id: ConnectionId, client: &str, why: &str) {
        self.counters.dropped += 1;
        if let Some(who) = self.connections.get(&id).map(|connection| connection.describe(client)) {
            self.warn(format!("a message of {who} is refused: {why}"));
        }
    }

    fn subscribe(
        &mut self,
        topics: &mut Topics,
        now: Now,
        id: ConnectionId,
        client: &Arc<str>,
        subscribe: &v5::Subscribe,
    ) -> Result<(), Reason> {
        let identifier = subscribe.properties.subscription_id.map(|id| id.value());
        if identifier == Some(0) {
            return Err(Reason::ProtocolError);
        }
        let mut codes = Vec::new();
        for (filter, options) in &subscribe.topics {
            self.make_room_for_filters(topics, now, 1);
            let mut request = self.request(topics, now, id, client)?;
            let asked = Subscription {
                handle: 0,
                qos: options.max_qos as u8,
                no_local: options.no_local || request.connection.is_bridge,
                retain_as_published: options.retain_as_published || request.connection.is_bridge,
                id: identifier,
            };
            let added = match shared::split(filter) {
                Some(_) if options.no_local => return Err(Reason::ProtocolError),
                // Such a member would draw a part of the group's messages to this node, where nobody may read them.
                Some(inner) if !request.session.rights.may_read_some(inner) => {
                    Err(TopicError::Forbidden { action: "read", name: filter.to_string() })
                }
                Some(_) if !request.session.shared.contains_key(&**filter) && request.is_full() => Err(FULL),
                Some(_) => self.join_group(topics, now, client, (filter, asked), Duration::ZERO, None),
                None => request.add(filter, asked, options.retain_handling),
            };
            codes.push(match &added {
                Ok(()) => [Granted::GrantedQoS0, Granted::GrantedQoS1, Granted::GrantedQoS2][options.max_qos as usize],
                Err(TopicError::InvalidName { .. }) => Granted::TopicFilterInvalid,
                Err(TopicError::Forbidden { .. }) => Granted::NotAuthorized,
                Err(_) => Granted::QuotaExceeded,
            });
            if let Err(error) = added {
                let who = self.request(topics, now, id, client)?.connection.describe(client);
                self.warn(format!("a filter of {who} is refused: {error}"));
            }
        }
        let connection = self.request(topics, now, id, client)?.connection;
        let suback = v5::Suback::new(subscribe.pid, codes).into();
        codec::write(&suback, connection.version.unwrap_or(Protocol::V311), &mut connection.subacks);
        Ok(())
    }

    fn unsubscribe(
        &mut self,
        topics: &mut Topics,
        now: Now,
        id: ConnectionId,
        client: &str,
        unsubscribe: &v5::Unsubscribe,
    ) -> Result<(), Reason> {
        let mut codes = Vec::new();
        for filter in &unsubscribe.topics {
            let session = self.request(topics, now, id, client)?.session;
            if let Some(old) = session.subscriptions(filter).remove(&**filter) {
                topics.unsubscribe(now, old.handle);
                codes.push(UnsubscribeReasonCode::Success);
            } else if session.shared.remove(&**filter).is_some() {
                self.leave_group(topics, now, client, filter);
                codes.push(UnsubscribeReasonCode::Success);
            } else {
                codes.push(UnsubscribeReasonCode::NoSubscriptionExisted);
            }
        }
        self.request(topics, now, id, client)?.connection.send_in_turn(v5::Unsuback::new(unsubscribe.pid, codes));
        Ok(())
    }
}

const FULL: TopicError = TopicError::Full("filters of one client");

fn too_large(limits: &Limits) -> String {
    format!("it has more than the {} bytes of --mqtt-max-message", limits.payload_bytes)
}

impl Request<'_> {
    /// Returns the reason if the message is refused, for the node's log.
    fn publish(&mut self, mut publish: Incoming) -> Result<Option<String>, Reason> {
        let alias = publish.properties.as_ref().and_then(|properties| properties.topic_alias);
        let topic = self.resolve_alias(publish.topic.take(), alias)?;
        let Incoming { qos_pid: message, retain, .. } = publish;
        if publish.properties.as_ref().is_some_and(|given| given.subscription_id.is_some() || !codec::is_plain(given)) {
            return Err(Reason::ProtocolError);
        }
        let is_repeated = matches!(message, QosPid::Level2(pid) if !self.session.unreleased.insert(pid.value()));
        if self.connection.is_v5() && self.session.unreleased.len() > IN_FLIGHT_MAX.into() {
            self.session.forget_exchange(message);
            return Err(Reason::ReceiveMaximumExceeded);
        }
        let is_stored =
            retain || (message != QosPid::Level0 && topic.as_ref().is_ok_and(|topic| self.topics.is_durable(topic)));
        let written = match topic {
            _ if is_repeated => Ok(()),
            Ok(topic) if !self.session.rights.may_write(&topic) => {
                Err((Verdict::Forbidden, format!("it may not write {:?}", topic.as_str())))
            }
            Ok(_) if publish.payload.len() > self.limits.payload_bytes => {
                Err((Verdict::NoRoom, too_large(self.limits)))
            }
            topic => match topic.and_then(|topic| self.write(topic, publish)) {
                Ok(()) => Ok(()),
                Err(TopicError::Shutdown) => {
                    self.session.forget_exchange(message);
                    return Err(Reason::ServerShuttingDown);
                }
                Err(error @ TopicError::Forbidden { .. }) => Err((Verdict::Forbidden, error.to_string())),
                Err(error @ TopicError::InvalidName { .. }) => Err((Verdict::Invalid, error.to_string())),
                Err(error) => Err((Verdict::NoRoom, error.to_string())),
            },
        };
        // Version 3 has no negative acknowledgement. It gets a plain one: otherwise the message would come again for ever, and
        // block all that follow it.
        let (verdict, refusal) = match written {
            Ok(()) => (Verdict::Accepted(if is_stored { self.topics.value_mark() } else { 0 }), None),
            Err((verdict, why)) => (verdict, Some(why)),
        };
        self.connection.acks.push(message, verdict);
        Ok(refusal)
    }

    fn write(&mut self, topic: Topic, publish: Incoming) -> Result<(), TopicError> {
        let expiry_s = publish.properties.as_ref().and_then(|given| given.message_expiry_interval);
        let properties = publish.properties.map(|given| {
            codec::pack(&PublishProperties { topic_alias: None, message_expiry_interval: None, ..*given })
        });
        let draft = Draft {
            retain: publish.retain,
            qos: publish.qos_pid.qos() as u8,
            expiry_s,
            properties: properties.unwrap_or_default(),
            client: Some(self.session.listener),
            ..Draft::new(topic, publish.payload)
        };
        let unretained = draft.retain.then(|| Draft { retain: false, ..draft.clone() });
        let written = if self.session.will.as_ref().is_some_and(|(will, _)| will.topic == draft.topic) {
            // An event of QoS 2 must not come twice; a retained value may.
            let is_kept =
                (draft.retain || draft.qos < 2) && draft.payload.len() + draft.properties.len() <= BIRTH_BYTES_MAX;
            self.session.birth = is_kept.then(|| draft.clone());
            self.session.publish_birth(self.topics, self.now, draft)
        } else {
            self.topics.put(self.now, draft).map(drop)
        };
        // A value for which there is no room still reaches those who listen now.
        if let (Err(TopicError::Full(_)), Some(draft)) = (&written, unretained) {
            self.topics.put(self.now, draft)?;
        }
        written
    }

    /// The topic of a message. The inner error refuses only the message; the outer one closes the connection.
    fn resolve_alias(
        &mut self,
        named: Option<Result<Topic, Box<TopicError>>>,
        alias: Option<u16>,
    ) -> Result<Result<Topic, TopicError>, Reason> {
        let (is_v5, aliases) = (self.connection.is_v5(), &mut self.connection.aliases_in);
        match (named, alias) {
            (Some(named), None) => Ok(named.map_err(|error| *error)),
            (_, Some(alias)) if !(1..=ALIASES_MAX).contains(&alias) => Err(Reason::TopicAliasInvalid),
            (None, Some(alias)) => aliases.get(&alias).cloned().map(Ok).ok_or(Reason::ProtocolError),
            (Some(Ok(topic)), Some(alias)) => {
                aliases.insert(alias, topic.clone());
                Ok(Ok(topic))
            }
            (None, None) if !is_v5 => Ok(Topic::new("")),
            _ => Err(Reason::TopicNameInvalid),
        }
    }

    fn is_full(&self) -> bool {
        self.session.subscription_count() >= self.limits.subscriptions
    }

    fn add(&mut self, filter: &str, asked: Subscription, values: RetainHandling) -> Result<(), TopicError> {
        let (filter, reliable) = (Filter::new(filter)?, asked.qos > 0);
        if filter.as_str().starts_with(RECORDS) {
            return Err(TopicError::Forbidden { action: "read", name: filter.to_string() });
        }
        let handle = match self.session.subscriptions(filter.as_str()).get(&filter).map(|old| old.handle) {
            Some(handle) => {
                self.topics.resubscribe(self.now, handle, reliable, values == RetainHandling::SendAtSubscribe);
                handle
            }
            None if self.is_full() => return Err(FULL),
            None => {
                let asked = banyan_topics::Subscription {
                    values: values != RetainHandling::DoNotSend,
                    synced: false,
                    reliable,
                    ..banyan_topics::Subscription::new(vec![filter.clone()])
                };
                self.topics.subscribe(self.now, self.session.listener, asked)?
            }
        };
        if filter.as_str().starts_with("$SYS/") {
            self.connection.status_due = Some((self.now.at, true));
        }
        let old = self.session.subscriptions(filter.as_str()).insert(filter, Subscription { handle, ..asked });
        self.session.has_new_subscription |= old.is_none_or(|old| old.qos != asked.qos);
        Ok(())
    }

    fn leave(&mut self, disconnect: &v5::Disconnect) -> Result<(), Reason> {
        match disconnect.properties.session_expiry_interval {
            Some(1..) if self.session.expiry_s == 0 => return Err(Reason::ProtocolError),
            Some(seconds) => self.session.expiry_s = seconds.min(self.limits.expiry_s),
            None => {}
        }
        if disconnect.reason_code == Reason::NormalDisconnect {
            self.session.will = None;
        }
        Ok(())
    }

    /// Handles acknowledgements.
    fn answer(&mut self, packet: Packet) -> Result<(), Reason> {
        let in_flight = &mut self.session.in_flight;
        let mut finish = |id: u16, qos: u8, is_released: bool| {
            let at = in_flight.iter().position(|sent| sent.packet_id == id && sent.qos == qos && sent.dup);
            at.filter(|at| in_flight[*at].message.is_none() == is_released).and_then(|at| in_flight.remove(at));
        };
        match packet {
            Packet::Puback(ack) => finish(ack.pid.value(), 1, false),
            Packet::Pubcomp(ack) => finish(ack.pid.value(), 2, true),
            Packet::Pubrec(ack) if ack.reason_code as u8 >= 0x80 => finish(ack.pid.value(), 2, false),
            Packet::Pubrec(ack) => {
                let sent =
                    in_flight.iter_mut().find(|sent| sent.packet_id == ack.pid.value() && sent.qos == 2 && sent.dup);
                let code = sent.map_or(PubrelReasonCode::PacketIdentifierNotFound, |sent| {
                    sent.message = None;
                    PubrelReasonCode::Success
                });
                self.connection.send(v5::Pubrel::new(ack.pid, code));
            }
            Packet::Pubrel(release) => {
                let is_known = self.session.unreleased.remove(&release.pid.value());
                let code =
                    if is_known { PubcompReasonCode::Success } else { PubcompReasonCode::PacketIdentifierNotFound };
                self.connection.send(v5::Pubcomp::new(release.pid, code));
            }
            _ => return Err(Reason::ProtocolError),
        }
        Ok(())
    }
}
