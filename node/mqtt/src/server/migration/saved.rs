//! The file in which persistent sessions outlive a restart.
//!
//! After its first line the file is a sequence of CBOR records (RFC 8742). Each session is a record. So is each queued message,
//! which is stored once however many sessions wait for it, and so is the node's log. A record has its own hash, and begins with a
//! mark by which the reader finds the next record behind damage. So damage costs only the sessions that it touches.

use std::{sync::Arc, time::Duration};

use banyan_topics::{Now, Packer, SharedMessages, Topics, Unpacker};
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

use super::Unpacked;
use crate::{Server, legacy, record};

const HEADER: &[u8] = b"banyan-sessions 3\n";
/// The beginning of each record: the tag of self-described CBOR (RFC 8949, 3.4.6), and the head of an array of two items.
/// It cannot occur in UTF-8.
const MARK: &[u8] = &[0xd9, 0xd9, 0xf7, 0x82];

/// The error for a file of sessions that cannot be read, or only in part. The sessions that are whole have been restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is damaged, or a newer version of Banyan has written it; {restored} sessions are restored")]
pub struct UnreadableSessions {
    restored: usize,
}

/// The contents of a record. In the file a record is the [`MARK`] and two byte strings: this, and its BLAKE3 hash.
#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    /// The time of day of the stop, in microseconds.
    saved_us: u64,
    /// The number of sessions in the file. It shows a file that is cut off between two records.
    sessions: usize,
    item: Item,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Item {
    /// A session, packed as for another node, but with indexes in place of its messages.
    Session {
        client: String,
        #[serde(rename = "parcel")]
        snapshot: ByteBuf,
    },
    Message {
        index: u64,
        message: ByteBuf,
    },
    /// The message log of one run of this node, for the sessions of nodes that are down too.
    Log(ByteBuf),
}

impl Server {
    /// Returns the file with the sessions of `clients`, or no bytes if there is nothing to save.
    pub(crate) fn save(&mut self, topics: &mut Topics, now: Now, clients: &[Arc<str>]) -> Vec<u8> {
        let sessions = self.sessions.len();
        let mut file = HEADER.to_vec();
        let mut packer = Packer::with_messages_apart();
        for client in clients {
            let backlogs = self.take_backlogs(topics, now, client, topics.me().0);
            let Some(session) = self.sessions.get(client) else { continue };
            session.pack(topics, now, topics.me().0, &backlogs, &mut packer);
            let (snapshot, messages) = packer.take_snapshot();
            let own = Item::Session { client: session.client.to_string(), snapshot: snapshot.into() };
            let messages =
                messages.into_iter().map(|(index, message)| Item::Message { index, message: message.into() });
            for item in std::iter::once(own).chain(messages) {
                Entry { saved_us: now.unix_us, sessions, item }.append_to(&mut file);
            }
        }
        // A node that is off may have sessions of which this one has never heard.
        if self.failover.is_some() {
            for log in topics.pack_logs() {
                Entry { saved_us: now.unix_us, sessions, item: Item::Log(log.into()) }.append_to(&mut file);
            }
        }
        if file.len() == HEADER.len() { Vec::new() } else { file }
    }

    /// Continues the sessions that [`Server::suspend`] has returned. The same bytes must never be restored twice: their
    /// messages would be delivered again.
    ///
    /// # Errors
    /// [`UnreadableSessions`].
    pub fn restore(&mut self, topics: &mut Topics, now: Now, saved: &[u8]) -> Result<(), UnreadableSessions> {
        let is_whole = if let Some(records) = saved.strip_prefix(HEADER) {
            self.restore_records(topics, now, records)
        } else {
            saved.is_empty() || legacy::restore_sessions(self, topics, now, saved).is_some()
        };
        // Only now, so that a session that ends leaves the backlogs of its groups to the other members.
        for client in self.sessions.keys().cloned().collect::<Vec<_>>() {
            self.review_session(topics, now, &record::topic(&client));
            self.expire(topics, now, &client);
            self.write_group_replicas_of(topics, now, &client);
        }
        if is_whole { Ok(()) } else { Err(UnreadableSessions { restored: self.sessions.len() }) }
    }

    /// Returns whether all records could be read.
    fn restore_records(&mut self, topics: &mut Topics, now: Now, mut records: &[u8]) -> bool {
        let mut is_whole = true;
        let mut first = None;
        let mut messages = SharedMessages::default();
        let mut snapshots = Vec::new();
        while !records.is_empty() {
            let Some(entry) = Entry::take_from(&mut records) else {
                is_whole = false;
                continue;
            };
            // Behind damage the reader may meet a record inside a client's payload. No client knows the time of the stop.
            if entry.saved_us != first.get_or_insert((entry.saved_us, entry.sessions)).0 {
                continue;
            }
            match entry.item {
                Item::Session { client, snapshot } => snapshots.push((Arc::<str>::from(client), snapshot)),
                Item::Message { index, message } => {
                    topics.unpack_apart(now, age(now, entry.saved_us), index, &message, &mut messages);
                }
                Item::Log(log) => is_whole &= topics.unpack_log(now, age(now, entry.saved_us), &log).is_some(),
            }
        }
        let Some((saved_us, count)) = first else { return is_whole };
        is_whole &= snapshots.len() == count;
        let age = age(now, saved_us);
        for (client, bytes) in snapshots {
            let mut snapshot = Unpacker::with_messages(&bytes, age, messages);
            if let Some(unpacked) = Unpacked::read(topics, now, (&client, topics.me().0), age, &mut snapshot) {
                self.resume_saved(topics, now, unpacked, age);
            } else {
                self.warn(format!("the saved session of client {client:?} is damaged, and is dropped"));
                is_whole = false;
            }
            messages = snapshot.into_messages();
        }
        is_whole
    }

    pub(crate) fn resume_saved(&mut self, topics: &mut Topics, now: Now, unpacked: Unpacked, age: Duration) {
        let client = Arc::clone(&unpacked.session.client);
        if self.adopt(topics, now, unpacked, age).is_none() {
            self.warn(format!("the session of client {client:?} is dropped: a limit or a rule forbids it now"));
        }
    }
}

impl Entry {
    fn append_to(&self, file: &mut Vec<u8>) {
        let mut contents = Vec::new();
        ciborium::into_writer(self, &mut contents).expect("a vector takes all bytes");
        file.extend_from_slice(MARK);
        let hash = blake3::hash(&contents);
        for bytes in [&contents[..], hash.as_bytes()] {
            ciborium::into_writer(Bytes::new(bytes), &mut *file).expect("a vector takes all bytes");
        }
    }

    /// Takes the first record from `records`, which is not empty. If that record is damaged, skips to the next mark.
    fn take_from(records: &mut &[u8]) -> Option<Self> {
        if let Some((entry, rest)) = Self::read(records) {
            *records = rest;
            return Some(entry);
        }
        let rest = &records[1..];
        *records = &rest[rest.windows(MARK.len()).position(|bytes| bytes == MARK).unwrap_or(rest.len())..];
        None
    }

    fn read(records: &[u8]) -> Option<(Self, &[u8])> {
        let mut rest = records.strip_prefix(MARK)?;
        let contents: ByteBuf = ciborium::from_reader(&mut rest).ok()?;
        let hash: ByteBuf = ciborium::from_reader(&mut rest).ok()?;
        if blake3::hash(&contents) != hash[..] {
            return None;
        }
        Some((ciborium::from_reader(&contents[..]).ok()?, rest))
    }
}

const fn age(now: Now, saved_us: u64) -> Duration {
    Duration::from_micros(now.unix_us.saturating_sub(saved_us))
}
