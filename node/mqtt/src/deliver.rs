//! Sends messages to a client, with flow control.

use std::sync::Arc;

use banyan_topics::{Item, Message, Now, Topics};
use mqtt_proto::{Pid, Protocol, v5};

use crate::{
    ConnectionId, Server, codec,
    session::{Connection, Delivery, Session, State},
};

/// No further QoS 1 or 2 message is sent while this many bytes are unacknowledged.
const IN_FLIGHT_BYTES_MAX: usize = 512 * 1024;

impl Server {
    /// Appends responses and messages to `out`. Fails with the client's id if its session has lost messages and must end.
    pub(crate) fn deliver(
        &mut self,
        topics: &mut Topics,
        now: Now,
        id: ConnectionId,
        out: &mut Vec<u8>,
        enough: usize,
    ) -> Result<(), Arc<str>> {
        let Some(connection) = self.connections.get_mut(&id).filter(|_| out.len() < enough) else { return Ok(()) };
        let State::Connected(client) = connection.state.clone() else { return Ok(()) };
        let Some(session) = self.sessions.get_mut(&client) else { return Ok(()) };
        out.extend(std::mem::take(&mut connection.output));
        if !topics.is_holding(session.listener) {
            out.extend(std::mem::take(&mut connection.subacks));
        }
        // Deliveries are sent in order, so the sent ones are at the front of the queue.
        let mut sent = session.in_flight.iter().take_while(|delivery| delivery.sent).count();
        let mut bytes: usize = session.in_flight.iter().take(sent).map(Delivery::bytes).sum();
        while out.len() < enough {
            if sent == session.in_flight.len() {
                match topics.poll_item(now, session.listener) {
                    Some(Item::Message(message)) => session.enqueue(message, false),
                    Some(Item::Value(message)) => session.enqueue(message, true),
                    Some(Item::Gap(_)) if topics.is_broken(session.listener) => return Err(client),
                    Some(_) => {}
                    None => break,
                }
                continue;
            }
            let delivery = &mut session.in_flight[sent];
            if delivery.qos > 0 && (sent >= connection.in_flight_max || bytes >= IN_FLIGHT_BYTES_MAX) {
                break;
            }
            if delivery.write(connection, topics, out) && delivery.qos > 0 {
                (delivery.sent, delivery.dup) = (true, true);
                (sent, bytes) = (sent + 1, bytes + delivery.bytes());
            } else {
                session.in_flight.remove(sent);
            }
        }
        Ok(())
    }
}

impl Session {
    /// Queues `message` for the client once, however many of its subscriptions match.
    fn enqueue(&mut self, message: Arc<Message>, is_value: bool) {
        let is_own = !is_value && message.draft().client == Some(self.listener);
        let (mut qos, mut retain, mut subscription_ids) = (None, is_value && !message.payload().is_empty(), Vec::new());
        for subscription in self.matching(message.topic()).filter(|subscription| !(is_own && subscription.no_local)) {
            qos = qos.max(Some(subscription.qos.min(message.draft().qos)));
            retain |= subscription.retain_as_published && message.is_retained();
            subscription_ids.extend(subscription.id);
        }
        let Some(qos) = qos else { return };
        subscription_ids.sort_unstable();
        subscription_ids.dedup();
        let packet_id = if qos > 0 { self.next_packet_id() } else { 0 };
        let message = Some(message);
        self.in_flight.push_back(Delivery {
            message,
            packet_id,
            qos,
            retain,
            subscription_ids,
            sent: false,
            dup: false,
        });
    }

    fn next_packet_id(&mut self) -> u16 {
        loop {
            self.last_packet_id = self.last_packet_id % u16::MAX + 1;
            if self.in_flight.iter().all(|delivery| delivery.packet_id != self.last_packet_id) {
                return self.last_packet_id;
            }
        }
    }
}

impl Delivery {
    fn bytes(&self) -> usize {
        self.message.as_ref().map_or(0, |message| message.payload().len() + message.draft().properties.len())
    }

    /// Appends the PUBLISH packet, or a PUBREL if only the release is outstanding. Returns `false` if the packet exceeds the
    /// client's maximum packet size.
    fn write(&self, connection: &mut Connection, topics: &Topics, out: &mut Vec<u8>) -> bool {
        let Some(message) = &self.message else {
            let release = v5::Pubrel::new_success(Pid::try_from(self.packet_id).unwrap_or_default());
            codec::write(&release.into(), connection.version.unwrap_or(Protocol::V311), out);
            return true;
        };
        let (topic, aliases) = (message.topic(), &connection.aliases_out);
        let known = aliases.get(topic).copied();
        let new = (known.is_none() && aliases.len() < connection.aliases_max).then(|| aliases.len() as u16 + 1);
        let properties = connection.is_v5().then(|| v5::PublishProperties {
            message_expiry_interval: message
                .draft()
                .expiry_s
                .map(|seconds| seconds.saturating_sub(topics.age_s(message))),
            topic_alias: known.or(new),
            ..codec::unpack(&message.draft().properties)
        });
        let publish = codec::Publish {
            dup: self.dup,
            retain: self.retain,
            qos: self.qos,
            packet_id: self.packet_id,
            topic: if known.is_some() { "" } else { topic.as_str() },
            properties: properties.map(|properties| (properties, &self.subscription_ids[..])),
            payload: message.payload(),
        };
        let is_written = publish.write(connection.packet_bytes_max, out);
        connection.aliases_out.extend(new.filter(|_| is_written).map(|alias| (topic.clone(), alias)));
        is_written
    }
}
