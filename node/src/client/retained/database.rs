//! The retained messages in mosquitto's file `mosquitto.db`, in the formats 5 and 6 (mosquitto 1.6 and later).
//!
//! After a header, the file is a sequence of chunks, each with a type and a length. One type stores a message under an id, and
//! another marks an id as retained. Messages without that mark wait in the queues of sessions.

use std::{collections::BTreeMap, fmt};

use super::Retained;

const MAGIC: &[u8] = b"\x00\xb5\x00mosquitto db";
const MESSAGE_CHUNK: u32 = 2;
const RETAIN_CHUNK: u32 = 4;

/// Why a file cannot be read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Unreadable {
    Foreign,
    Version(u32),
    Damaged,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Foreign => write!(f, "it is not a database of mosquitto"),
            Self::Version(version) => write!(f, "it has format {version}, and only 5 and 6 are read"),
            Self::Damaged => write!(f, "it is truncated or damaged"),
        }
    }
}

/// The retained messages in `file` that have not expired at the time `unix_s`, without those of `$SYS`.
pub(crate) fn read(file: &[u8], unix_s: u64) -> Result<Vec<Retained<'_>>, Unreadable> {
    let mut rest = file.strip_prefix(MAGIC).ok_or(Unreadable::Foreign)?;
    let (_checksum, version) = number(&mut rest).zip(number(&mut rest)).ok_or(Unreadable::Damaged)?;
    if !(5..=6).contains(&version) {
        return Err(Unreadable::Version(version));
    }
    let mut messages = retained_in(rest, unix_s).ok_or(Unreadable::Damaged)?;
    messages.retain(|message| message.expiry_s != Some(0) && !message.topic.starts_with("$SYS/"));
    Ok(messages)
}

fn retained_in(mut chunks: &[u8], unix_s: u64) -> Option<Vec<Retained<'_>>> {
    let (mut stored, mut retained) = (BTreeMap::new(), Vec::new());
    while !chunks.is_empty() {
        let (kind, length) = (number(&mut chunks)?, number(&mut chunks)?);
        let mut chunk = chunks.split_off(..length as usize)?;
        match kind {
            MESSAGE_CHUNK => _ = stored.insert(array::<8>(&mut chunk)?, chunk),
            RETAIN_CHUNK => retained.push(array::<8>(&mut chunk)?),
            _ => {}
        }
    }
    // Like mosquitto, this skips a mark without a message.
    retained.iter().filter_map(|id| stored.remove(id)).map(|chunk| message(chunk, unix_s)).collect()
}

/// Reads a chunk with a message, after its id.
fn message(mut chunk: &[u8], unix_s: u64) -> Option<Retained<'_>> {
    let input = &mut chunk;
    // Only this number has the byte order of the machine.
    let expires_s = u64::from_ne_bytes(array(input)?);
    let payload_bytes = number(input)? as usize;
    let mut short = || array(input).map(|bytes| usize::from(u16::from_be_bytes(bytes)));
    let [_packet_id, client_bytes, user_bytes, topic_bytes, _port] = [short()?, short()?, short()?, short()?, short()?];
    let [qos, _retain] = array(input)?;
    input.split_off(..client_bytes + user_bytes)?;
    let topic = str::from_utf8(input.split_off(..topic_bytes)?).ok()?;
    let payload = input.split_off(..payload_bytes)?;
    // The properties are as in a packet, after their length.
    let properties = match input.iter().position(|byte| *byte < 0x80) {
        Some(last_of_length) => &input[last_of_length + 1..],
        None => &[],
    };
    let expiry_s = (expires_s > 0).then(|| u32::try_from(expires_s.saturating_sub(unix_s)).unwrap_or(u32::MAX));
    (qos <= 2).then_some(Retained { topic, payload, qos, expiry_s, properties })
}

fn array<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

fn number(input: &mut &[u8]) -> Option<u32> {
    array(input).map(u32::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file with one retained message, which expires at the time 100.
    fn file(version: u8) -> Vec<u8> {
        let id = [7; 8];
        let sizes = [0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 4, 0, 0, 1, 1];
        let message = [&id[..], &100_u64.to_ne_bytes(), &sizes, b"clampon", &[2, 1, 1]].concat();
        let head = |kind, length: usize| [0, 0, 0, kind, 0, 0, 0, length as u8];
        [MAGIC, &head(0, version.into()), &head(2, message.len()), &message, &head(4, 8), &id].concat()
    }

    #[test]
    fn a_message_is_read_until_it_expires() {
        let file = file(6);
        let lamp = Retained { topic: "lamp", payload: b"on", qos: 1, expiry_s: Some(60), properties: &[1, 1] };
        assert_eq!((read(&file, 40), read(&file, 100)), (Ok(vec![lamp]), Ok(Vec::new())));
    }

    #[test]
    fn other_and_damaged_files_are_refused_without_a_panic() {
        assert_eq!(
            (read(b"listener 1883", 0), read(&file(4), 0)),
            (Err(Unreadable::Foreign), Err(Unreadable::Version(4)))
        );
        let whole = file(6);
        assert_eq!(read(&whole[..whole.len() - 1], 0), Err(Unreadable::Damaged));
        for at in 0..whole.len() {
            assert!(read(&whole[..at], 0).unwrap_or_default().is_empty());
            let mut changed = whole.clone();
            changed[at] = 0xff;
            assert!(read(&changed, 0).unwrap_or_default().len() <= 1);
        }
    }
}
