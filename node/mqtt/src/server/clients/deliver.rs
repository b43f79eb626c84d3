//! Sends messages to a client, with flow control. They come from the session's *listener*, its queue in the topics. A *group* is
//! a shared subscription.

use std::{collections::BTreeSet, sync::Arc};

use banyan_topics::{Filter, Item, Message, Now, Topic, Topics};
use mqtt_proto::{Pid, Protocol, v5};

use crate::{
    ConnectionId, Server, codec,
    server::{Violation, shared, violations::TRANSIT},
    session::{Connection, Delivery, DeliveryKind, DropReason, Session, State, Subscription},
};

/// No further QoS 1 or 2 message is sent while this many bytes are unacknowledged.
const IN_FLIGHT_BYTES_MAX: usize = 512 * 1024;

impl Server {
    /// Appends responses and messages to `out`.
    pub(crate) fn deliver(
        &mut self,
        topics: &mut Topics,
        now: Now,
        id: ConnectionId,
        out: &mut Vec<u8>,
        enough: usize,
    ) {
        let are_subscriptions_stored = self.store_subscriptions(topics, now, id);
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let State::Connected(client) = connection.state.clone() else { return };
        let Some(session) = self.sessions.get_mut(&client) else { return };
        connection.acknowledge(session, self.disk);
        if connection.acks.len() > 0 {
            self.unsaved.insert(id);
        }
        out.extend(std::mem::take(&mut connection.output));
        if !connection.subacks.is_empty() {
            if self.shared.is_joining(topics, now, session) {
                self.awaiting_peers.insert(id);
                return;
            }
            if topics.is_holding(session.listener) || !are_subscriptions_stored {
                return;
            }
            out.extend(std::mem::take(&mut connection.subacks));
        }
        let loss = Violation::take_loss(topics, session.listener, session.expiry_s > 0);
        let duplicate_age = session.duplicate_age(now);
        let connected = now.at.saturating_duration_since(session.since) + TRANSIT;
        let mut may_repeat = false;
        let mut drops = BTreeSet::new();
        // Deliveries are sent in order, so the sent ones are at the front of the queue.
        let mut sent = session.in_flight.iter().take_while(|delivery| delivery.sent).count();
        let mut bytes: usize = session.in_flight.iter().take(sent).map(Delivery::bytes).sum();
        while out.len() < enough {
            if sent == session.in_flight.len() {
                let Some((item, is_first)) = topics.poll_delivery(now, session.listener) else { break };
                let (kind, message) = match item {
                    Item::Message(message) => (self.limits.kind_of(topics, &message), message),
                    Item::Value(message) => {
                        (if is_first { DeliveryKind::First } else { DeliveryKind::Correction }, message)
                    }
                    _ => continue,
                };
                if kind == DeliveryKind::Live && !message.is_retained() && topics.age(&message) > connected {
                    // A log may bring it only now, but QoS 0 is not kept for a client that is away.
                    session.enqueue(message, DeliveryKind::Late);
                } else if !session.enqueue(message, kind) && kind == DeliveryKind::Late {
                    self.counters.dropped += 1;
                    drops.insert(DropReason::TooLate);
                }
                continue;
            }
            let delivery = &mut session.in_flight[sent];
            if delivery.qos > 0 && (sent >= connection.in_flight_max || bytes >= IN_FLIGHT_BYTES_MAX) {
                break;
            }
            let is_written = delivery.write(connection, topics, out);
            if is_written {
                self.counters.sent += 1;
            } else {
                self.counters.dropped += 1;
                drops.insert(DropReason::TooLarge);
            }
            if is_written && delivery.qos > 0 {
                if let (Some(duplicate_age), Some(message)) = (duplicate_age, &delivery.message) {
                    // Any broker sends a retained value again.
                    may_repeat |= !delivery.retain && topics.age(message) >= duplicate_age;
                }
                delivery.sent = true;
                delivery.dup = true;
                sent += 1;
                bytes += delivery.bytes();
            } else {
                session.in_flight.remove(sent);
            }
        }
        drops.retain(|reason| connection.logged_drops.insert(*reason));
        let who = if drops.is_empty() { String::new() } else { connection.describe(&client) };
        for reason in drops {
            let which = match reason {
                DropReason::TooLate => "of QoS 0 that are older than --mqtt-qos0-age",
                DropReason::TooLarge => "above the Maximum Packet Size that it has asked for",
            };
            self.warn(format!("{who} misses messages {which}"));
        }
        for violation in loss.into_iter().chain(may_repeat.then_some(Violation::MaybeRepeated)) {
            self.report(&client, violation);
        }
    }
}

impl Session {
    /// Queues `message` for the client once, however many of its subscriptions match. Returns whether it is queued.
    pub(crate) fn enqueue(&mut self, message: Arc<Message>, kind: DeliveryKind) -> bool {
        if !self.rights.may_read(message.topic()) {
            return false;
        }
        if let Some(name) = self.group_for(message.topic()) {
            return self.enqueue_shared(message, &name, kind);
        }
        let is_own =
            matches!(kind, DeliveryKind::Live | DeliveryKind::Late) && message.draft().client == Some(self.listener);
        let matching = self.matching(message.topic()).filter(|subscription| !(is_own && subscription.no_local));
        let Some(delivery) = Delivery::new(&message, kind, matching) else { return false };
        self.push(Delivery { message: Some(message), ..delivery });
        true
    }

    /// The group for which a message on `topic` waits in the session's own queue, if no other subscription wants it. Such a
    /// message is one that no other member may read, or comes from a [stored](crate::legacy) session.
    fn group_for(&self, topic: &Topic) -> Option<Arc<str>> {
        if self.shared.is_empty() || self.matching(topic).next().is_some() {
            return None;
        }
        for name in self.shared.keys() {
            if Filter::new(shared::split(name)?).ok()?.matches(topic) {
                return Some(Arc::clone(name));
            }
        }
        None
    }

    /// Queues a message that has been assigned to this member of the group `name`. Returns whether it is queued.
    pub(crate) fn enqueue_shared(&mut self, message: Arc<Message>, name: &Arc<str>, kind: DeliveryKind) -> bool {
        let Some(delivery) = Delivery::new(&message, kind, self.shared.get(name).into_iter()) else { return false };
        self.push(Delivery { message: Some(message), group: Some(Arc::clone(name)), ..delivery });
        true
    }

    fn push(&mut self, delivery: Delivery) {
        let packet_id = if delivery.qos > 0 { self.next_packet_id() } else { 0 };
        self.in_flight.push_back(Delivery { packet_id, ..delivery });
        self.edits += 1;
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
    /// Whether this is a message of QoS 2 that was sent and not acknowledged.
    pub(crate) const fn may_have_arrived(&self) -> bool {
        self.message.is_some() && self.qos == 2 && self.dup
    }

    /// The terms on which `subscriptions` get `message`, without the message and its packet id; `None` if they do not get it.
    fn new<'a>(
        message: &Message,
        kind: DeliveryKind,
        subscriptions: impl Iterator<Item = &'a Subscription>,
    ) -> Option<Self> {
        let qos_max = message.draft().qos.min(if kind == DeliveryKind::Correction { 1 } else { 2 });
        let mut qos = None;
        let mut retain = kind == DeliveryKind::First;
        let mut subscription_ids = Vec::new();
        for subscription in subscriptions {
            qos = qos.max(Some(subscription.qos.min(qos_max)));
            retain |= subscription.retain_as_published && message.is_retained();
            subscription_ids.extend(subscription.id);
        }
        let qos = qos.filter(|qos| *qos > 0 || kind != DeliveryKind::Late)?;
        subscription_ids.sort_unstable();
        subscription_ids.dedup();
        Some(Self { message: None, packet_id: 0, qos, retain, subscription_ids, group: None, sent: false, dup: false })
    }

    pub(crate) fn bytes(&self) -> usize {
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
        if is_written && let Some(alias) = new {
            connection.aliases_out.insert(topic.clone(), alias);
        }
        is_written
    }
}
