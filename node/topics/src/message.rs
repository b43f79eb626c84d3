//! A message and its id.

use std::fmt;

use banyan_gossip::PeerId;
use bytes::Bytes;

use crate::{Handle, Micros, RecordState, SECOND, Topic, Will};

/// Two clocks agree if they differ by at most this many microseconds.
pub const SKEW_US_MAX: u64 = 1_000_000;

/// Memory of a message excluding its topic, payload and properties, but including its entry in a log or the value store.
const OVERHEAD_BYTES: usize = 320;

/// One epoch (process run) of one writer. Its messages are numbered from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    pub(crate) writer: PeerId,
    pub(crate) epoch: u64,
}

/// The id of a message, unique in the mesh. The ids of one writer ascend. As text: `WRITER:EPOCH:NUMBER`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct MessageId {
    /// The node on which the message was written.
    pub writer: PeerId,
    /// The incarnation with which that node was started.
    pub epoch: u64,
    /// The sequence number within the epoch, from 0, shared by all topics.
    pub number: u64,
}

impl MessageId {
    pub(crate) const fn source(&self) -> Source {
        Source { writer: self.writer, epoch: self.epoch }
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.writer, self.epoch, self.number)
    }
}

/// A message to be written, before it has an id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Draft {
    /// The topic to write to.
    pub topic: Topic,
    /// The content.
    pub payload: Bytes,
    /// Whether the message becomes the topic's retained value. An empty payload then removes the value.
    pub retain: bool,
    /// Whether readers acknowledge the message.
    pub receipt: bool,
    /// The highest MQTT quality of service with which the message is delivered.
    pub qos: u8,
    /// Seconds after which the message is no longer delivered.
    pub expiry_s: Option<u32>,
    /// Encoded MQTT 5 properties; only the MQTT server reads them.
    pub properties: Bytes,
    /// The listener of the writing client, for MQTT's No Local option. Not sent to other nodes.
    pub client: Option<Handle>,
}

impl Draft {
    /// A plain message.
    #[must_use]
    pub const fn new(topic: Topic, payload: Bytes) -> Self {
        let properties = Bytes::new();
        Self { topic, payload, retain: false, receipt: false, qos: 2, expiry_s: None, properties, client: None }
    }

    /// A retained message of QoS 0, as nodes write them for each other below [`RECORDS`](crate::RECORDS).
    #[must_use]
    pub fn record(topic: Topic, payload: Bytes) -> Self {
        Self { retain: true, qos: 0, ..Self::new(topic, payload) }
    }
}

/// A message of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub(crate) id: MessageId,
    pub(crate) draft: Draft,
    /// The writer's wall clock in microseconds.
    /// For a retained value, it is raised if necessary to exceed that of the replaced value.
    pub(crate) stamp: u64,
    /// When the message was written, on this node's clock. For a peer's message this is too late by the transit time.
    pub(crate) written: Micros,
    /// How far the stamp was behind this node's wall clock at `written`. Set only when it is saved or loaded.
    pub(crate) lag: Micros,
    /// The connection whose end the message announces, if it is a will.
    pub(crate) will: Option<Box<Will>>,
}

impl Message {
    /// Wraps a draft that is handed to one client, and is in no log.
    #[must_use]
    pub fn unlogged(draft: Draft) -> Self {
        let id = MessageId { writer: PeerId::default(), epoch: 0, number: 0 };
        Self { id, draft, stamp: 0, written: crate::TIME_MAX, lag: 0, will: None }
    }

    /// The id.
    #[must_use]
    pub const fn id(&self) -> MessageId {
        self.id
    }

    /// The topic.
    #[must_use]
    pub const fn topic(&self) -> &Topic {
        &self.draft.topic
    }

    /// The content.
    #[must_use]
    pub const fn payload(&self) -> &Bytes {
        &self.draft.payload
    }

    /// Whether the writer made this message the topic's retained value. If the payload is empty, the message removes the value.
    #[must_use]
    pub const fn is_retained(&self) -> bool {
        self.draft.retain
    }

    /// When the message was written, by the writer's clock, in microseconds since 1970.
    #[must_use]
    pub const fn unix_us(&self) -> u64 {
        self.stamp
    }

    /// The draft from which the message was written.
    #[must_use]
    pub const fn draft(&self) -> &Draft {
        &self.draft
    }

    /// The connection whose will this message is, or retracts.
    #[must_use]
    pub fn will(&self) -> Option<&Will> {
        self.will.as_deref()
    }

    /// Whether the message is the will of an MQTT client, or retracts one.
    #[must_use]
    pub const fn is_will(&self) -> bool {
        self.will.is_some()
    }

    /// Whether `other` is this message, the same will as another node has published it, or its repetition by a retraction.
    pub(crate) fn is_duplicate_of(&self, other: &Self) -> bool {
        let repeats = match (&self.will, &other.will) {
            (Some(will), _) | (_, Some(will)) if will.is_retraction() => true,
            (Some(one), Some(other)) => one.record == other.record && one.claim == other.claim,
            _ => false,
        };
        self.id == other.id || (repeats && self.draft.payload == other.draft.payload)
    }

    /// Whether this may be the record (the brokers' shared state of a client) that says that a connection has ended. It must not
    /// overtake the will: a node that has the record no longer publishes the will itself.
    pub(crate) fn is_closing_record(&self) -> bool {
        self.topic().is_record() && RecordState::of(self.stamp) != RecordState::Open
    }

    /// The memory that the message takes, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        OVERHEAD_BYTES + self.draft.topic.as_str().len() + self.draft.payload.len() + self.draft.properties.len()
    }

    pub(crate) fn is_expired(&self, now: Micros) -> bool {
        // An interval of 0 means "now or never", which needs some time too.
        self.draft.expiry_s.is_some_and(|seconds| now - self.written > Micros::from(seconds.max(1)) * SECOND)
    }

    /// Whether this retained value is a removal or has expired, so that its topic has no value.
    pub(crate) fn is_void(&self, now: Micros) -> bool {
        self.draft.payload.is_empty() || self.is_expired(now)
    }

    /// The sort key for conflicts between retained values: the greater rank wins.
    pub(crate) const fn rank(&self) -> (u64, MessageId) {
        (self.stamp, self.id)
    }
}
