//! Views of topics and questions. Only their JSON schemas are stable; the Rust types may get new fields.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{View, peers::PeerName};

/// The content of a message, request or answer. Exactly one of the two fields is present.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Payload {
    /// The content, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The content in Base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
}

/// The answer to `POST` and `DELETE /v1/topics/{topic}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Written {
    /// The topic.
    pub topic: String,
    /// The message's id: `WRITER:EPOCH:NUMBER`.
    pub id: String,
    /// The other nodes that have confirmed the message, if the request has waited for them.
    pub receipts: Vec<PeerName>,
}

/// The body of `POST /v1/topics`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchRequest {
    /// The messages, in the order in which they are written.
    pub messages: Vec<NewMessage>,
}

/// A message to write. Without a payload it is empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMessage {
    /// The topic.
    pub topic: String,
    /// The content as text.
    pub payload: Option<String>,
    /// The content in Base64, instead.
    pub payload_base64: Option<String>,
    /// Whether the message becomes the topic's retained message. An empty one removes that value.
    #[serde(default)]
    pub retain: bool,
}

/// The answer to `POST /v1/topics`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Batch {
    /// The acknowledgement of each message, in the order of the request.
    pub written: Vec<Written>,
}

/// An object of a track, as a server-sent event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObjectView {
    /// The object's number within its publication.
    pub id: u64,
    /// The content.
    #[serde(flatten)]
    pub content: Payload,
}

/// A line of `GET /v1/topics`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Heard {
    /// A message, or the retained message of a topic.
    Message {
        /// The topic.
        topic: String,
        /// `WRITER:EPOCH:NUMBER`.
        id: String,
        /// The content.
        #[serde(flatten)]
        content: Payload,
        /// Whether the writer stored the message as the topic's retained message. A retained empty message removes that
        /// value.
        retained: bool,
        /// Whether the message is delivered as the topic's current value, outside the order in which it was written.
        /// Such a message may be a duplicate.
        last_value: bool,
        /// The time at which the message was written, by the writer's clock, in milliseconds since 1970.
        unix_ms: u64,
    },
    /// All retained messages and all requested past messages have been delivered.
    Synced {
        /// Unreachable nodes, which may have further messages, and nodes that have lost values by a damaged file.
        unreached: Vec<PeerName>,
        /// Those of `unreached` for which no other node could answer. Unless this is empty, what was delivered is incomplete.
        missing: Vec<PeerName>,
    },
    /// Messages or retained messages of a writer are lost, or may be.
    Gap {
        /// The node that wrote the lost messages.
        writer: PeerName,
        /// The number of lost messages. Null if the number is unknown; in that case it is possible that none was lost.
        count: Option<u64>,
        /// `expired`, `slow`, `writer_lost`, `full` or `damaged`; with `once` also `unreachable`.
        reason: String,
        /// Whether the gap is only possible: nothing is known to be lost.
        #[serde(default)]
        doubt: bool,
    },
    /// A writer's messages are not received for now. Either the writer has too many readers, or this node subscribes to
    /// too many writers.
    Refused {
        /// The node.
        writer: PeerName,
    },
    /// The node shuts down; this is the last line.
    Shutdown,
}

/// A line of `POST /v1/questions/{name}`: the result at one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AnswerView {
    /// The node.
    pub node: PeerName,
    /// `answered`, `no_responder`, `failed`, `unreachable` or `timeout`.
    pub outcome: String,
    /// The answer, if there is one.
    #[serde(flatten)]
    pub content: Payload,
    /// The reason for the failure, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Time since the request was asked.
    pub elapsed_ms: f64,
    /// The number of result lines that are still to come.
    pub remaining: usize,
}

/// A line of `GET /v1/questions/{name}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuestionView {
    /// The request's id, to be used in `POST /v1/answers/{id}`.
    pub id: u64,
    /// The id of the node that asks.
    pub from: String,
    /// The content.
    #[serde(flatten)]
    pub content: Payload,
    /// Milliseconds left until the request times out.
    pub timeout_ms: u64,
}

/// The answer to `POST /v1/answers/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Replied {
    /// The request.
    pub id: u64,
}

/// `GET /v1/status/topics`: counters since the node's start, and what it holds now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicsView {
    /// Messages written here.
    pub written: u64,
    /// Messages received from other nodes.
    pub received: u64,
    /// Received messages that were supplied by a node other than their writer.
    pub recovered: u64,
    /// Gaps that were reported to listeners, without those that are only possible.
    pub gaps: u64,
    /// Lost messages, summed over the gaps whose size is known.
    pub missed: u64,
    /// Listeners, including sessions of MQTT.
    pub listeners: usize,
    /// The number of filters of all listeners.
    pub filters: usize,
    /// Memory used by the listeners' queues, in bytes.
    pub queued_bytes: usize,
    /// Other nodes that subscribe here.
    pub readers: usize,
    /// Other nodes that this node subscribes to.
    pub writers: usize,
    /// Messages in this node's own log.
    pub log_messages: usize,
    /// Memory used by the messages in this node's own log, in bytes.
    pub log_bytes: usize,
    /// Memory of the copies of other writers' messages.
    pub copies_bytes: usize,
    /// Retained messages of topics that were written here, including removals.
    pub stored_values: usize,
    /// Cached retained messages of topics that were written only on other nodes.
    pub cached_values: usize,
    /// Requests sent from here.
    pub asked: u64,
    /// Requests answered here.
    pub answered: u64,
    /// Programs that answer requests.
    pub responders: usize,
    /// Connected MQTT clients.
    pub mqtt_clients: usize,
}

macro_rules! schemas {
    ($($view:ident $name:literal,)*) => {$(
        impl View for $view {
            const SCHEMA: &'static str = $name;
        }
    )*};
}

schemas! {
    Written "banyan.written/v1",
    Batch "banyan.batch/v1",
    ObjectView "banyan.object/v1",
    Heard "banyan.heard/v1",
    AnswerView "banyan.answer/v1",
    QuestionView "banyan.question/v1",
    Replied "banyan.replied/v1",
    TopicsView "banyan.topics/v1",
}
