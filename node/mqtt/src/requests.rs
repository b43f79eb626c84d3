//! The packets of a connected client.

use banyan_topics::{Draft, Filter, Now, Topic, TopicError, Topics};
use mqtt_proto::{
    Protocol, QosPid,
    v5::{
        self, DisconnectReasonCode as Reason, Packet, PubackReasonCode, PubcompReasonCode, PublishProperties,
        PubrecReasonCode, PubrelReasonCode, RetainHandling, SubscribeReasonCode as Granted, UnsubscribeReasonCode,
    },
};

use crate::{
    ALIASES_MAX, ConnectionId, IN_FLIGHT_MAX, Server, codec,
    session::{Connection, Session, Subscription},
};

/// The server state needed to handle one packet.
struct Request<'a> {
    topics: &'a mut Topics,
    now: Now,
    connection: &'a mut Connection,
    session: &'a mut Session,
    /// The reason if the request was refused, for the node's log.
    refusal: Option<String>,
}

impl Server {
    /// Handles a packet from a connected client. An error closes the connection.
    pub(crate) fn on_packet(
        &mut self,
        topics: &mut Topics,
        now: Now,
        id: ConnectionId,
        client: &str,
        packet: Packet,
    ) -> Result<(), Reason> {
        let (Some(connection), Some(session)) = (self.connections.get_mut(&id), self.sessions.get_mut(client)) else {
            return Err(Reason::UnspecifiedError);
        };
        let mut request = Request { topics, now, connection, session, refusal: None };
        let handled = match packet {
            Packet::Publish(publish) => request.publish(publish),
            Packet::Subscribe(subscribe) => request.subscribe(&subscribe, self.limits.subscriptions),
            Packet::Disconnect(disconnect) => {
                request.leave(&disconnect)?;
                self.disconnect(topics, now, id, None);
                return Ok(());
            }
            other => request.answer(other),
        };
        if let Some(refusal) = request.refusal {
            self.notice(format!("client {client:?} is refused: {refusal}"));
        }
        handled
    }
}

impl Request<'_> {
    fn publish(&mut self, publish: v5::Publish) -> Result<(), Reason> {
        let topic = self.resolve_alias(&publish)?;
        if publish.properties.subscription_id.is_some() || !codec::is_plain(&publish.properties) {
            return Err(Reason::ProtocolError);
        }
        if let QosPid::Level2(pid) = publish.qos_pid {
            if self.session.unreleased.contains(&pid.value()) {
                self.connection.send(v5::Pubrec::new_success(pid));
                return Ok(());
            }
            if self.connection.is_v5() && self.session.unreleased.len() >= IN_FLIGHT_MAX.into() {
                return Err(Reason::ReceiveMaximumExceeded);
            }
        }
        let expiry_s = publish.properties.message_expiry_interval;
        let properties = PublishProperties { topic_alias: None, message_expiry_interval: None, ..publish.properties };
        let draft = Draft {
            retain: publish.retain,
            qos: publish.qos_pid.qos() as u8,
            expiry_s,
            properties: codec::pack(&properties),
            client: Some(self.session.listener),
            ..Draft::new(topic, publish.payload)
        };
        let error = self.topics.put(self.now, draft).err();
        self.refusal = error.as_ref().map(ToString::to_string);
        let (puback, pubrec) = match error {
            None => (PubackReasonCode::Success, PubrecReasonCode::Success),
            Some(TopicError::Forbidden { .. }) => (PubackReasonCode::NotAuthorized, PubrecReasonCode::NotAuthorized),
            Some(TopicError::TooLarge) => return Err(Reason::PacketTooLarge),
            Some(TopicError::Shutdown) => return Err(Reason::ServerShuttingDown),
            Some(_) => (PubackReasonCode::QuotaExceeded, PubrecReasonCode::QuotaExceeded),
        };
        match publish.qos_pid {
            QosPid::Level0 => {}
            // Version 3 has no negative acknowledgement, so disconnect rather than acknowledge a refused message.
            _ if self.refusal.is_some() && !self.connection.is_v5() => return Err(Reason::QuotaExceeded),
            QosPid::Level1(pid) => self.connection.send(v5::Puback::new(pid, puback)),
            QosPid::Level2(pid) => {
                self.session.unreleased.extend(self.refusal.is_none().then_some(pid.value()));
                self.connection.send(v5::Pubrec::new(pid, pubrec));
            }
        }
        Ok(())
    }

    fn resolve_alias(&mut self, publish: &v5::Publish) -> Result<Topic, Reason> {
        let aliases = &mut self.connection.aliases_in;
        match publish.properties.topic_alias {
            Some(alias) if !(1..=ALIASES_MAX).contains(&alias) => Err(Reason::TopicAliasInvalid),
            Some(alias) if publish.topic_name.is_empty() => aliases.get(&alias).cloned().ok_or(Reason::ProtocolError),
            alias => {
                let topic = Topic::new(&publish.topic_name).map_err(|_| Reason::TopicNameInvalid)?;
                aliases.extend(alias.map(|alias| (alias, topic.clone())));
                Ok(topic)
            }
        }
    }

    fn subscribe(&mut self, subscribe: &v5::Subscribe, subscriptions_max: usize) -> Result<(), Reason> {
        let id = subscribe.properties.subscription_id.map(|id| id.value());
        if id == Some(0) {
            return Err(Reason::ProtocolError);
        }
        let mut codes = Vec::new();
        for (filter, options) in &subscribe.topics {
            let added = if filter.is_shared() {
                Err((Granted::SharedSubscriptionNotSupported, "shared subscriptions are not supported".to_owned()))
            } else {
                self.add(filter, *options, id, subscriptions_max).map_err(|error| match error {
                    TopicError::InvalidName { .. } => (Granted::TopicFilterInvalid, error.to_string()),
                    TopicError::Forbidden { .. } => (Granted::NotAuthorized, error.to_string()),
                    _ => (Granted::QuotaExceeded, error.to_string()),
                })
            };
            codes.push(match added {
                Ok(()) => [Granted::GrantedQoS0, Granted::GrantedQoS1, Granted::GrantedQoS2][options.max_qos as usize],
                Err((code, why)) => {
                    self.refusal = Some(why);
                    code
                }
            });
        }
        let suback = v5::Suback::new(subscribe.pid, codes).into();
        codec::write(&suback, self.connection.version.unwrap_or(Protocol::V311), &mut self.connection.subacks);
        Ok(())
    }

    fn add(
        &mut self,
        filter: &str,
        options: v5::SubscriptionOptions,
        id: Option<u32>,
        max: usize,
    ) -> Result<(), TopicError> {
        let (filter, qos) = (Filter::new(filter)?, options.max_qos as u8);
        let handle = match self.session.subscriptions(filter.as_str()).get(&filter).map(|old| old.handle) {
            Some(handle) => {
                let values = options.retain_handling == RetainHandling::SendAtSubscribe;
                self.topics.resubscribe(self.now, handle, qos > 0, values);
                handle
            }
            None if self.session.subscription_count() >= max => return Err(TopicError::Full("filters of one client")),
            None => {
                let asked = banyan_topics::Subscription {
                    values: options.retain_handling != RetainHandling::DoNotSend,
                    synced: false,
                    reliable: qos > 0,
                    ..banyan_topics::Subscription::new(vec![filter.clone()])
                };
                self.topics.subscribe(self.now, self.session.listener, asked)?
            }
        };
        let (no_local, retain_as_published) = (options.no_local, options.retain_as_published);
        let subscription = Subscription { handle, qos, no_local, retain_as_published, id };
        self.session.subscriptions(filter.as_str()).insert(filter, subscription);
        Ok(())
    }

    fn leave(&mut self, disconnect: &v5::Disconnect) -> Result<(), Reason> {
        match disconnect.properties.session_expiry_interval {
            Some(1..) if self.session.expiry_s == 0 => return Err(Reason::ProtocolError),
            Some(seconds) => self.session.expiry_s = seconds,
            None => {}
        }
        if disconnect.reason_code == Reason::NormalDisconnect {
            self.session.will = None;
        }
        Ok(())
    }

    /// Handles acknowledgements, and the requests that cannot be refused.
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
            Packet::Unsubscribe(unsubscribe) => {
                let codes = unsubscribe.topics.iter().map(|filter| {
                    let old = self.session.subscriptions(filter).remove(&**filter);
                    old.map_or(UnsubscribeReasonCode::NoSubscriptionExisted, |old| {
                        self.topics.unsubscribe(self.now, old.handle);
                        UnsubscribeReasonCode::Success
                    })
                });
                let codes = codes.collect();
                self.connection.send(v5::Unsuback::new(unsubscribe.pid, codes));
            }
            Packet::Pingreq => self.connection.send(Packet::Pingresp),
            _ => return Err(Reason::ProtocolError),
        }
        Ok(())
    }
}
