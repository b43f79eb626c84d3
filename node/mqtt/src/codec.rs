//! Encodes and decodes MQTT packets. Packets of all versions are represented as version 5.

use std::sync::Arc;

use banyan_topics::{Topic, TopicError};
use bytes::{Buf, Bytes, BytesMut};
use mqtt_proto::{
    Encodable, Error, Pid, Protocol, QoS, QosPid, v3,
    v5::{self, ConnectReasonCode, DisconnectReasonCode as Reason, ErrorV5, Packet, PublishProperties},
};

/// The first byte of a CONNECT packet, and of a SUBACK packet.
const CONNECT: u8 = 0x10;
const SUBACK: u8 = 0x90;
/// The id of the property Subscription Identifier.
const SUBSCRIPTION_ID: u8 = 0x0b;

/// The bit of the protocol level by which a bridge of mosquitto names itself.
const BRIDGE: u8 = 0x80;
/// The DUP flag in the first byte of a packet.
const DUP: u8 = 0x08;

/// What the input of a connection begins with.
#[derive(Debug)]
pub(crate) enum Input {
    Publish(Incoming),
    /// A CONNECT packet, and whether it is a bridge's.
    Connect(Box<v5::Connect>, bool),
    /// Any other packet.
    Packet(Box<Packet>),
    /// A PUBLISH of version 3 that is too large. Its `length` bytes are still to be taken off the input.
    Oversized {
        message: QosPid,
        length: usize,
    },
}

/// A PUBLISH from a client.
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) qos_pid: QosPid,
    pub(crate) dup: bool,
    pub(crate) retain: bool,
    /// `None` if the name is empty, as it is beside a known alias.
    pub(crate) topic: Option<Result<Topic, Box<TopicError>>>,
    pub(crate) payload: Bytes,
    pub(crate) properties: Option<Box<PublishProperties>>,
}

impl Incoming {
    /// Reads a valid PUBLISH without properties, as nearly all are. `mqtt-proto` takes longer for one than it takes to relay it.
    fn plain(first: u8, body: &[u8], version: Protocol) -> Option<Self> {
        let (length, rest) = body.split_first_chunk().filter(|_| first >> 4 == 3)?;
        let (name, mut rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
        let qos_pid = if first & 6 == 0 { QosPid::Level0 } else { message_of(first, body).ok()?? };
        rest = rest.get(2 * usize::from(qos_pid != QosPid::Level0)..)?;
        let payload = if version == Protocol::V500 { rest.strip_prefix(&[0])? } else { rest };
        let topic = Some(Ok(Topic::new(str::from_utf8(name).ok()?).ok()?));
        let payload = Box::<[u8]>::from(payload).into();
        Some(Self { qos_pid, dup: first & DUP != 0, retain: first & 1 != 0, topic, payload, properties: None })
    }
}

impl From<v5::Publish> for Incoming {
    fn from(v5::Publish { dup, retain, qos_pid, topic_name, payload, properties }: v5::Publish) -> Self {
        let topic = (!topic_name.is_empty()).then(|| Topic::new(&topic_name).map_err(Box::new));
        Self { qos_pid, dup, retain, topic, payload, properties: Some(Box::new(properties)) }
    }
}

/// Takes the next whole packet off `input`. While `version` is `None`, the packet must be a CONNECT.
pub(crate) fn next(input: &mut BytesMut, version: Option<Protocol>, bytes_max: usize) -> Result<Option<Input>, Reason> {
    if version.is_none() && input.first().is_some_and(|first| *first != CONNECT) {
        return Err(Reason::ProtocolError);
    }
    let Some(digits) = input.iter().skip(1).take(4).position(|byte| *byte < 0x80).map(|last| last + 1) else {
        return if input.len() > 4 { Err(Reason::MalformedPacket) } else { Ok(None) };
    };
    let length = 1 + digits + input[1..=digits].iter().rev().fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f));
    if length > bytes_max {
        let is_old_publish = input[0] >> 4 == 3 && version.is_some_and(|version| version != Protocol::V500);
        let message = if is_old_publish {
            message_of(input[0], &input[1 + digits..])?
        } else {
            return Err(Reason::PacketTooLarge);
        };
        return Ok(message.map(|message| Input::Oversized { message, length }));
    }
    let Some(bytes) = input.get_mut(..length) else { return Ok(None) };
    if let Some(publish) = version.and_then(|version| Incoming::plain(bytes[0], &bytes[1 + digits..], version)) {
        input.advance(length);
        return Ok(Some(Input::Publish(publish)));
    }
    let level = bytes.get(2 + digits).filter(|_| version.is_none()).map(|name| 3 + digits + usize::from(*name));
    let level = level.and_then(|at| bytes.get_mut(at)).filter(|level| matches!(**level ^ BRIDGE, 3 | 4));
    let is_bridge = level.map(|level| *level ^= BRIDGE).is_some();
    // Version 3.1 marks a repeated PUBREL, SUBSCRIBE or UNSUBSCRIBE.
    if version == Some(Protocol::V310) && matches!(bytes[0] >> 4, 6 | 8 | 10) {
        bytes[0] &= !DUP;
    }
    let bytes = &*bytes;
    let version = match version {
        Some(version) => version,
        None => Protocol::decode(bytes, &mut (1 + digits)).map_err(|_| Reason::ImplementationSpecificError)?,
    };
    let packet = if version == Protocol::V500 {
        Packet::decode(bytes).map_err(|error| match error {
            ErrorV5::InvalidPayloadFormat => Reason::PayloadFormatInvalid,
            ErrorV5::Common(Error::InvalidTopicName(_)) => Reason::TopicNameInvalid,
            ErrorV5::Common(Error::InvalidTopicFilter(_)) => Reason::TopicFilterInvalid,
            _ => Reason::MalformedPacket,
        })?
    } else {
        v3::Packet::decode(bytes).map_err(|_| Reason::MalformedPacket)?.and_then(upgrade)
    };
    input.advance(length);
    Ok(Some(match packet.ok_or(Reason::MalformedPacket)? {
        Packet::Connect(connect) => Input::Connect(Box::new(connect), is_bridge),
        Packet::Publish(publish) => Input::Publish(publish.into()),
        packet => Input::Packet(Box::new(packet)),
    }))
}

/// The QoS and packet id of a PUBLISH, from its first byte and the beginning of its `body`; `None` until they have arrived.
fn message_of(first: u8, body: &[u8]) -> Result<Option<QosPid>, Reason> {
    let after_topic =
        body.split_first_chunk().and_then(|(length, rest)| rest.get(u16::from_be_bytes(*length).into()..));
    let Some(id) = after_topic.and_then(<[u8]>::first_chunk) else { return Ok(None) };
    match (first >> 1 & 3, Pid::try_from(u16::from_be_bytes(*id))) {
        (0, _) => Ok(Some(QosPid::Level0)),
        (1, Ok(id)) => Ok(Some(QosPid::Level1(id))),
        (2, Ok(id)) => Ok(Some(QosPid::Level2(id))),
        _ => Err(Reason::MalformedPacket),
    }
}

/// Converts a version 3 packet to version 5. Returns `None` for packets that only servers send.
fn upgrade(packet: v3::Packet) -> Option<Packet> {
    Some(match packet {
        v3::Packet::Connect(old) => Packet::Connect(v5::Connect {
            protocol: old.protocol,
            clean_start: old.clean_session,
            keep_alive: old.keep_alive,
            properties: v5::ConnectProperties {
                session_expiry_interval: (!old.clean_session).then_some(u32::MAX),
                ..Default::default()
            },
            client_id: old.client_id,
            last_will: old.last_will.map(|will| v5::LastWill {
                qos: will.qos,
                retain: will.retain,
                topic_name: will.topic_name,
                payload: will.message,
                properties: Default::default(),
            }),
            username: old.username,
            password: old.password,
        }),
        v3::Packet::Publish(v3::Publish { dup, retain, qos_pid, topic_name, payload }) => {
            Packet::Publish(v5::Publish { dup, retain, qos_pid, topic_name, payload, properties: Default::default() })
        }
        v3::Packet::Puback(pid) => v5::Puback::new_success(pid).into(),
        v3::Packet::Pubrec(pid) => v5::Pubrec::new_success(pid).into(),
        v3::Packet::Pubrel(pid) => v5::Pubrel::new_success(pid).into(),
        v3::Packet::Pubcomp(pid) => v5::Pubcomp::new_success(pid).into(),
        v3::Packet::Subscribe(old) => {
            let options = |max_qos: QoS| v5::SubscriptionOptions {
                max_qos,
                no_local: false,
                retain_as_published: false,
                retain_handling: v5::RetainHandling::SendAtSubscribe,
            };
            v5::Subscribe::new(old.pid, old.topics.into_iter().map(|(filter, qos)| (filter, options(qos))).collect())
                .into()
        }
        v3::Packet::Unsubscribe(old) => v5::Unsubscribe::new(old.pid, old.topics).into(),
        v3::Packet::Pingreq => Packet::Pingreq,
        v3::Packet::Disconnect => v5::Disconnect::new_normal().into(),
        v3::Packet::Connack(_) | v3::Packet::Suback(_) | v3::Packet::Unsuback(_) | v3::Packet::Pingresp => return None,
    })
}

/// Converts a packet to version 3. Returns `None` if version 3 has no such packet, and for a SUBACK.
fn downgrade(packet: &Packet) -> Option<v3::Packet> {
    use v3::ConnectReturnCode as Return;
    Some(match packet {
        Packet::Connack(new) => {
            let code = match new.reason_code {
                ConnectReasonCode::Success => Return::Accepted,
                ConnectReasonCode::UnsupportedProtocolVersion => Return::UnacceptableProtocolVersion,
                ConnectReasonCode::ClientIdentifierNotValid => Return::IdentifierRejected,
                ConnectReasonCode::BadUserNameOrPassword => Return::BadUserNameOrPassword,
                ConnectReasonCode::NotAuthorized => Return::NotAuthorized,
                ConnectReasonCode::QuotaExceeded | ConnectReasonCode::ServerBusy => Return::ServerUnavailable,
                _ => return None,
            };
            v3::Packet::Connack(v3::Connack { session_present: new.session_present, code })
        }
        Packet::Puback(new) => v3::Packet::Puback(new.pid),
        Packet::Pubrec(new) => v3::Packet::Pubrec(new.pid),
        Packet::Pubrel(new) => v3::Packet::Pubrel(new.pid),
        Packet::Pubcomp(new) => v3::Packet::Pubcomp(new.pid),
        Packet::Unsuback(new) => v3::Packet::Unsuback(new.pid),
        Packet::Pingresp => v3::Packet::Pingresp,
        _ => return None,
    })
}

/// Appends any packet but a PUBLISH.
pub(crate) fn write(packet: &Packet, version: Protocol, out: &mut Vec<u8>) {
    if let (Packet::Suback(suback), false) = (packet, version == Protocol::V500) {
        // Encoded by hand, because `mqtt-proto` writes the version 3 failure code as 3 instead of 0x80.
        out.push(SUBACK);
        put_length(2 + suback.topics.len(), out);
        out.extend(suback.pid.value().to_be_bytes());
        return out.extend(suback.topics.iter().map(|code| (*code as u8).min(0x80)));
    }
    let bytes =
        if version == Protocol::V500 { Some(packet.encode()) } else { downgrade(packet).map(|old| old.encode()) };
    // Encoding fails only beyond 256 MiB.
    if let Some(Ok(bytes)) = bytes {
        out.extend_from_slice(bytes.as_ref());
    }
}

/// Encodes the properties that are forwarded with a message; empty if there are none.
pub(crate) fn pack(properties: &PublishProperties) -> Bytes {
    let mut bytes = Vec::new();
    if *properties == PublishProperties::default() || properties.encode(&mut bytes).is_err() {
        return Bytes::new();
    }
    bytes.into()
}

/// Decodes the properties of a message from any node. Returns empty properties if a client would reject them.
pub(crate) fn unpack(bytes: &[u8]) -> PublishProperties {
    let read = PublishProperties::decode(bytes, &mut 0, v5::PacketType::Publish).ok().filter(is_plain);
    PublishProperties { topic_alias: None, subscription_id: None, ..read.unwrap_or_default() }
}

/// Whether the strings in `properties` are free of characters that make clients disconnect.
pub(crate) fn is_plain(properties: &PublishProperties) -> bool {
    let pairs = properties.user_properties.iter().flat_map(|property| [&property.name, &property.value]);
    let texts = pairs.chain(&properties.content_type).map(Arc::as_ref);
    texts.chain(properties.response_topic.as_deref()).all(banyan_topics::is_plain_text)
}

/// A PUBLISH to a client. Encoded by hand: `mqtt-proto` supports only one subscription identifier, and copies the payload.
#[derive(Debug)]
pub(crate) struct Publish<'a> {
    pub(crate) dup: bool,
    pub(crate) retain: bool,
    pub(crate) qos: u8,
    pub(crate) packet_id: u16,
    pub(crate) topic: &'a str,
    /// For version 5: (the properties, the identifiers of the matching subscriptions).
    pub(crate) properties: Option<(PublishProperties, &'a [u32])>,
    pub(crate) payload: &'a [u8],
}

impl Publish<'_> {
    /// Appends the packet, unless it is larger than `bytes_max`.
    pub(crate) fn write(&self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let mut block = Vec::new();
        if let Some((properties, ids)) = &self.properties {
            let packed = pack(properties);
            let mut body = packed[packed.iter().position(|byte| *byte < 0x80).map_or(0, |last| last + 1)..].to_vec();
            for id in *ids {
                body.push(SUBSCRIPTION_ID);
                put_length(*id as usize, &mut body);
            }
            put_length(body.len(), &mut block);
            block.extend(body);
        }
        let id = &self.packet_id.to_be_bytes()[..if self.qos > 0 { 2 } else { 0 }];
        let parts = [&(self.topic.len() as u16).to_be_bytes()[..], self.topic.as_bytes(), id, &block, self.payload];
        let (at, length) = (out.len(), parts.iter().map(|part| part.len()).sum());
        out.push(0x30 | u8::from(self.dup) << 3 | self.qos << 1 | u8::from(self.retain));
        put_length(length, out);
        if out.len() - at + length > bytes_max {
            out.truncate(at);
            return false;
        }
        parts.iter().filter(|part| !part.is_empty()).for_each(|part| out.extend_from_slice(part));
        true
    }
}

fn put_length(mut length: usize, out: &mut Vec<u8>) {
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The library's reading of a PUBLISH.
    fn decoded(packet: &[u8], version: Protocol) -> Option<Incoming> {
        let packet = match version {
            Protocol::V500 => Packet::decode(packet).ok()?,
            _ => v3::Packet::decode(packet).ok()?.and_then(upgrade),
        };
        if let Packet::Publish(publish) = packet? { Some(publish.into()) } else { None }
    }

    #[test]
    fn the_short_way_reads_a_publish_as_the_library_does() {
        for seed in banyan_testkit::fresh_seeds(1) {
            let (mut rng, mut accepted) = (fastrand::Rng::with_seed(seed), 0);
            let pieces = [&b"a"[..], b"b", b"/", b"$", b"#", b"+", b"\0", b"\x01", b"\xff", "ä".as_bytes()];
            for _ in 0..50_000 {
                let mut text = |most| {
                    (0..rng.usize(..=most))
                        .flat_map(|_| pieces[rng.usize(..pieces.len())])
                        .copied()
                        .collect::<Vec<u8>>()
                };
                let (name, head, payload) = (text(3), text(2), text(4));
                let body = [&[0, name.len() as u8][..], &name, &head, &[0][..rng.usize(..2)], &payload].concat();
                let (first, version) =
                    (0x30 | rng.u8(..16), [Protocol::V310, Protocol::V311, Protocol::V500][rng.usize(..3)]);
                let Some(short) = Incoming::plain(first, &body, version) else { continue };
                let packet = [&[first, body.len() as u8][..], &body].concat();
                let long = decoded(&packet, version)
                    .unwrap_or_else(|| panic!("seed {seed}: {packet:?} is invalid in {version:?}"));
                assert_eq!(*long.properties.clone().unwrap_or_default(), PublishProperties::default(), "seed {seed}");
                assert_eq!(format!("{short:?}"), format!("{:?}", Incoming { properties: None, ..long }), "seed {seed}");
                accepted += 1;
            }
            assert!(accepted > 1000, "seed {seed}: only {accepted} packets took the short way");
        }
    }
}
