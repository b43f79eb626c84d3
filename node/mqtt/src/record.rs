//! The *record* of a client: where its session is, and which will it has. All MQTT servers of a mesh have all records.
//!
//! Records are retained messages, so the one with the greatest timestamp (*stamp*) wins. A connection *claims* its client id with
//! a new stamp. Each later [`RecordState`](banyan_topics::RecordState) of that connection is stamped just above its claim, and so
//! loses to the claim of a later connection.

use std::sync::Arc;

use banyan_gossip::PeerId;
use banyan_topics::{Draft, Message, Now, Packer, RECORDS, Topic, TopicError, Topics, Unpacker, Will};
use bytes::Bytes;

use crate::access::User;

/// The version of the format, and its first number. Fields may be added at the end.
const VERSION: u64 = 2;

/// The contents of a record. The record of a session that has ended is empty.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    /// The node that has the session, and its epoch (the number of its process run).
    pub(crate) holder: (PeerId, u64),
    /// Whether the client is connected, or its will is still to be published.
    pub(crate) is_open: bool,
    /// Whether the session outlives its connection.
    pub(crate) is_persistent: bool,
    /// The will, and its delay in seconds.
    pub(crate) will: Option<(Draft, u32)>,
    /// The client id and the user whose rights the will needs. A stored record may lack them; see [`legacy`](crate::legacy).
    pub(crate) author: Option<(Arc<str>, User)>,
}

/// The beginning of the topics of all records of clients.
pub(crate) fn prefix() -> String {
    format!("{RECORDS}clients/")
}

/// A level of a topic that stands for `name`, which may be too long for a topic or have any characters.
pub(crate) fn hash(name: &str) -> String {
    blake3::hash(name.as_bytes()).to_hex()[..32].to_owned()
}

pub(crate) fn topic(client: &str) -> Topic {
    Topic::new(&(prefix() + &hash(client))).expect("it has letters and digits")
}

/// The first 64 bits of a node's id, which are as good as random.
pub(crate) fn short_id(node: &PeerId) -> u64 {
    node.key_bytes().first_chunk().map_or(0, |word| u64::from_le_bytes(*word))
}

/// The stamp of the retained value of `topic`; 0 if there is none.
pub(crate) fn stamp(topics: &Topics, topic: &Topic) -> u64 {
    topics.value(topic).map_or(0, |value| value.unix_us())
}

/// Writes a record, or with `None` its removal.
pub(crate) fn write(
    topics: &mut Topics,
    now: Now,
    topic: &Topic,
    record: Option<&Record>,
    stamp: u64,
) -> Result<(), TopicError> {
    let payload = record.map(Record::encode).unwrap_or_default();
    topics.put_at(now, Draft::record(topic.clone(), payload), stamp).map(drop)
}

/// Publishes `draft` as the `will` of a connection. A retained will ranks just above that connection's last write, not at the
/// present time: the client may have come back since, on a node that is cut off.
pub(crate) fn publish_will(topics: &mut Topics, now: Now, draft: Draft, will: Will) -> Result<(), TopicError> {
    let rank =
        if draft.retain { will.kind.stamp_above(will.claim.max(stamp(topics, &draft.topic))) } else { now.unix_us };
    topics.put_will(now, draft, rank, will).map(drop)
}

impl Record {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Packer::default();
        out.number(VERSION).bytes(self.holder.0.key_bytes()).number(self.holder.1);
        out.number(self.is_open).number(self.is_persistent).number(self.will.is_some());
        if let Some((will, delay_s)) = &self.will {
            out.bytes(will.topic.as_str())
                .bytes(&will.payload)
                .bytes(&will.properties)
                .number(will.retain)
                .number(will.qos);
            out.number(will.expiry_s.map_or(0, |seconds| u64::from(seconds) + 1)).number(*delay_s);
            if let Some((client, user)) = &self.author {
                user.pack(out.bytes(&**client));
            }
        }
        out.finish().into()
    }

    /// Like [`Record::decode`], but without a will that the record's writer may not publish: wills are not signed.
    pub(crate) fn read(topics: &Topics, message: &Message) -> Option<Self> {
        let mut record = Self::decode(message)?;
        record.will.take_if(|(will, _)| will.topic.is_record() || !topics.may_write(message.id().writer, &will.topic));
        Some(record)
    }

    /// Reads a record. Returns `None` for a removal, and for anything that this version cannot read.
    pub(crate) fn decode(message: &Message) -> Option<Self> {
        let mut input = Unpacker::new(message.payload(), Default::default());
        input.number().filter(|version: &u64| *version == VERSION)?;
        let holder = (PeerId::from_key_bytes(input.bytes()?.try_into().ok()?), input.number()?);
        let mut record =
            Self { holder, is_open: input.flag()?, is_persistent: input.flag()?, will: None, author: None };
        if input.flag()? {
            let plain = Draft::new(input.text()?.parse().ok()?, Bytes::copy_from_slice(input.bytes()?));
            let will = Draft {
                properties: Bytes::copy_from_slice(input.bytes()?),
                retain: input.flag()?,
                qos: input.number::<u8>()?.min(2),
                expiry_s: input.number::<u64>()?.checked_sub(1).map(u32::try_from).transpose().ok()?,
                ..plain
            };
            record.will = Some((will, input.number()?));
            if !input.is_empty() {
                record.author = Some((input.text()?.into(), User::unpack(&mut input).unwrap_or(User::Unknown)));
            }
        }
        Some(record)
    }
}
