//! A message and its id.

use std::fmt;

use banyan_gossip::PeerId;
use bytes::Bytes;

use crate::{Handle, Micros, SECOND, Topic};

/// Memory of a message beside its topic, payload and properties, with its entry in a log or among the last values.
const OVERHEAD_BYTES: usize = 320;

/// One run of one writer. Its messages are numbered from 0.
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
    /// Counts the messages of that start, over all topics, from 0.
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

/// What a writer hands in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Draft {
    /// Where it goes.
    pub topic: Topic,
    /// The content.
    pub payload: Bytes,
    /// Whether it becomes the topic's last value. An empty payload then removes the value.
    pub retain: bool,
    /// Whether readers acknowledge it.
    pub receipt: bool,
    /// The highest MQTT quality of service with which it is delivered.
    pub qos: u8,
    /// Seconds after which it is no longer delivered.
    pub expiry_s: Option<u32>,
    /// MQTT 5 properties in their encoding; only the MQTT server reads them.
    pub properties: Bytes,
    /// The listener of the client that wrote it, for MQTT's option No Local. It stays on the writer's node.
    pub client: Option<Handle>,
}

impl Draft {
    /// A plain message.
    #[must_use]
    pub const fn new(topic: Topic, payload: Bytes) -> Self {
        let properties = Bytes::new();
        Self { topic, payload, retain: false, receipt: false, qos: 2, expiry_s: None, properties, client: None }
    }
}

/// A message of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub(crate) id: MessageId,
    pub(crate) draft: Draft,
    /// The writer's time of day in microseconds; for a last value raised above that of the value that it replaces.
    pub(crate) stamp: u64,
    /// When it was written, on this node's clock. For a message of a peer that is later than the truth by the time in transit.
    pub(crate) born: Micros,
}

impl Message {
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

    /// Whether the writer made it the topic's last value. With an empty payload it removes that value.
    #[must_use]
    pub const fn is_retained(&self) -> bool {
        self.draft.retain
    }

    /// When it was written, by the writer's clock, in microseconds since 1970.
    #[must_use]
    pub const fn unix_us(&self) -> u64 {
        self.stamp
    }

    /// Everything that the writer handed in.
    #[doc(hidden)]
    #[must_use]
    pub const fn draft(&self) -> &Draft {
        &self.draft
    }

    pub(crate) fn weight(&self) -> usize {
        OVERHEAD_BYTES + self.draft.topic.as_str().len() + self.draft.payload.len() + self.draft.properties.len()
    }

    pub(crate) fn is_expired(&self, now: Micros) -> bool {
        self.draft.expiry_s.is_some_and(|seconds| now - self.born > Micros::from(seconds) * SECOND)
    }

    /// Whether a topic with this last value has no value.
    pub(crate) fn is_void(&self, now: Micros) -> bool {
        self.draft.payload.is_empty() || self.is_expired(now)
    }

    /// Of two last values the one with the greater rank wins.
    pub(crate) const fn rank(&self) -> (u64, MessageId) {
        (self.stamp, self.id)
    }
}
