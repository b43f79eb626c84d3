//! Publishes the retained messages of mosquitto's [database] on a node's MQTT port. Unlike the API, MQTT 5 carries their
//! expiry, their properties and payloads above 1 MiB, and it acknowledges a retained message when that is on disk.

pub(crate) mod database;

use std::{
    collections::BTreeMap,
    io::{self, BufReader, ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

/// Longest wait for the node.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of messages that await their acknowledgements.
const WINDOW: usize = 128;
/// Largest packet from the node, in bytes.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// The first bytes of packets.
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH_RETAINED: u8 = 0x31;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const DISCONNECT: u8 = 0xe0;
/// The identifiers of properties.
const MESSAGE_EXPIRY: u8 = 0x02;
const MAXIMUM_PACKET_SIZE: u8 = 0x27;

const TOO_LARGE: &str = "it exceeds a limit of the node, such as mqtt-max-message, or the disk is full";

/// A retained message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Retained<'a> {
    pub(crate) topic: &'a str,
    payload: &'a [u8],
    qos: u8,
    /// The seconds that it has left.
    expiry_s: Option<u32>,
    /// Its other properties, as in a packet.
    properties: &'a [u8],
}

/// Publishes `messages` at `address`. Returns the topics of those that are refused, each with the reason.
pub(crate) fn publish<'a>(address: SocketAddr, messages: &[Retained<'a>]) -> io::Result<Vec<(&'a str, &'static str)>> {
    let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.set_nodelay(true)?;
    let mut link = BufReader::new(stream);
    // Version 5, a clean start, no keep-alive, no properties, and an id that the node chooses.
    link.get_mut().write_all(&packet(CONNECT, b"\0\x04MQTT\x05\x02\0\0\0\0\0"))?;
    let packet_bytes_max = match receive(&mut link)? {
        (CONNACK, body) if body.get(1) == Some(&0) => maximum_packet_size(&body).unwrap_or(usize::MAX),
        (CONNACK, _) => {
            return Err(io::Error::new(ErrorKind::PermissionDenied, "the port refuses a client without a password"));
        }
        _ => return Err(unexpected()),
    };
    let mut refused = Vec::new();
    for batch in messages.chunks(WINDOW) {
        let mut awaited = BTreeMap::new();
        for (message, id) in batch.iter().zip(1_u16..) {
            let bytes = message.encode(id);
            if bytes.len() > packet_bytes_max {
                refused.push((message.topic, TOO_LARGE));
            } else {
                link.get_mut().write_all(&bytes)?;
                awaited.insert(id.to_be_bytes(), message.topic);
            }
        }
        while !awaited.is_empty() {
            let (kind, body) = receive(&mut link)?;
            let (id, rest) = body.split_first_chunk::<2>().ok_or_else(unexpected)?;
            match (kind, rest.first().copied().and_then(refusal)) {
                (PUBREC, None) if awaited.contains_key(id) => link.get_mut().write_all(&packet(PUBREL, id))?,
                (PUBACK | PUBREC | PUBCOMP, why) => {
                    let topic = awaited.remove(id).ok_or_else(unexpected)?;
                    refused.extend(why.map(|why| (topic, why)));
                }
                _ => return Err(unexpected()),
            }
        }
    }
    link.get_mut().write_all(&packet(DISCONNECT, &[]))?;
    Ok(refused)
}

impl Retained<'_> {
    /// The PUBLISH packet. QoS 0 becomes 1, or nothing would show a refusal.
    fn encode(&self, id: u16) -> Vec<u8> {
        let mut properties = self.properties.to_vec();
        if let Some(seconds) = self.expiry_s {
            properties.push(MESSAGE_EXPIRY);
            properties.extend(seconds.to_be_bytes());
        }
        let mut body = [&(self.topic.len() as u16).to_be_bytes(), self.topic.as_bytes(), &id.to_be_bytes()].concat();
        put_with_length(&properties, &mut body);
        body.extend_from_slice(self.payload);
        packet(PUBLISH_RETAINED | self.qos.max(1) << 1, &body)
    }
}

/// What the reason code of an acknowledgement means, unless it is a success.
const fn refusal(code: u8) -> Option<&'static str> {
    match code {
        ..0x80 => None,
        0x87 => Some("an ACL or an access rule forbids it"),
        0x90 => Some("its topic is not valid"),
        0x97 => Some(TOO_LARGE),
        _ => Some("it is refused"),
    }
}

/// Finds the limit in the body of a node's CONNACK, behind the properties that a node may send before it.
fn maximum_packet_size(connack: &[u8]) -> Option<usize> {
    let last_of_length = 2 + connack.get(2..)?.iter().position(|byte| *byte < 0x80)?;
    let mut rest = &connack[last_of_length + 1..];
    loop {
        let size = match *rest.split_off_first()? {
            MAXIMUM_PACKET_SIZE => return Some(u32::from_be_bytes(*rest.first_chunk()?) as usize),
            0x24 | 0x25 | 0x28..=0x2a => 1,
            0x13 | 0x21 | 0x22 => 2,
            0x11 => 4,
            0x12 => 2 + usize::from(u16::from_be_bytes(*rest.first_chunk()?)),
            _ => return None,
        };
        rest = rest.get(size..)?;
    }
}

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![first];
    put_with_length(body, &mut packet);
    packet
}

fn put_with_length(bytes: &[u8], out: &mut Vec<u8>) {
    let mut length = bytes.len();
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
    out.extend_from_slice(bytes);
}

/// Reads a packet, and returns its first byte and its body.
fn receive(link: &mut impl Read) -> io::Result<(u8, Vec<u8>)> {
    let mut next = || {
        let mut byte = [0];
        link.read_exact(&mut byte).map(|()| byte[0])
    };
    let (first, mut length) = (next()?, 0);
    for shift in [0, 7, 14] {
        let digit = next()?;
        length |= usize::from(digit & 0x7f) << shift;
        if digit < 0x80 && length <= ANSWER_BYTES_MAX {
            let mut body = vec![0; length];
            link.read_exact(&mut body)?;
            return Ok((first, body));
        }
    }
    Err(unexpected())
}

fn unexpected() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the port has ended the exchange, or does not speak MQTT 5")
}
