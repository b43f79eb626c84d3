//! Topics and questions. Their schemas are the contract; these types may get new fields.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{View, peers::PeerName};

/// The content of a message, question or answer: one of the two fields is there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Payload {
    /// The content, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The content in Base64, if it is not.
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

/// A line of `GET /v1/topics`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Heard {
    /// A message, or the last value of a topic.
    Message {
        /// The topic.
        topic: String,
        /// `WRITER:EPOCH:NUMBER`.
        id: String,
        /// The content.
        #[serde(flatten)]
        content: Payload,
        /// Whether the writer made it the last value. With an empty payload it removes the value.
        retained: bool,
        /// Whether it comes as the topic's present value, and not in its writer's order. It may then have come before.
        last_value: bool,
        /// When it was written, by the writer's clock, in milliseconds since 1970.
        unix_ms: u64,
    },
    /// The last values, and the messages from the past, are complete.
    Synced {
        /// Nodes that may have more, but could not be reached.
        unreached: Vec<PeerName>,
    },
    /// Messages of a writer are missing for good.
    Gap {
        /// The node on which they were written.
        writer: PeerName,
        /// How many; null if that is unknown, and may be 0.
        count: Option<u64>,
        /// `expired`, `slow`, `writer_lost` or `full`.
        reason: String,
    },
    /// A writer is not read for now: it has too many readers, or this node too many writers.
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
    /// Why it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Time since the question was asked.
    pub elapsed_ms: f64,
    /// Lines that follow.
    pub remaining: usize,
}

/// A line of `GET /v1/questions/{name}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuestionView {
    /// For `POST /v1/answers/{id}`.
    pub id: u64,
    /// The id of the node that asks.
    pub from: String,
    /// The content.
    #[serde(flatten)]
    pub content: Payload,
    /// How much longer the asker waits.
    pub timeout_ms: u64,
}

/// The answer to `POST /v1/answers/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Replied {
    /// The question.
    pub id: u64,
}

/// `GET /v1/status/topics`: counters since the node's start, and what it holds now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicsView {
    /// Messages written here.
    pub written: u64,
    /// Messages received from other nodes.
    pub received: u64,
    /// Those of them that came from another node than their writer.
    pub recovered: u64,
    /// Gaps that listeners were told.
    pub gaps: u64,
    /// Messages in the gaps with a known count.
    pub missed: u64,
    /// Listeners, including sessions of MQTT.
    pub listeners: usize,
    /// Their filters.
    pub filters: usize,
    /// Memory of what waits for them.
    pub queued_bytes: usize,
    /// Other nodes that subscribe here.
    pub readers: usize,
    /// Other nodes at which this one subscribes.
    pub writers: usize,
    /// Messages in the own log.
    pub log_messages: usize,
    /// Their memory.
    pub log_bytes: usize,
    /// Memory of the copies of other writers' messages.
    pub copies_bytes: usize,
    /// Last values of topics that were written here, including removals.
    pub stored_values: usize,
    /// Last values of other topics.
    pub cached_values: usize,
    /// Questions asked here.
    pub asked: u64,
    /// Questions answered here.
    pub answered: u64,
    /// Programs that answer questions.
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
    Heard "banyan.heard/v1",
    AnswerView "banyan.answer/v1",
    QuestionView "banyan.question/v1",
    Replied "banyan.replied/v1",
    TopicsView "banyan.topics/v1",
}
