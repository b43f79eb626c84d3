//! The receivers of a publication, and how much each has received.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The outcome of a publication at its receivers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivery {
    /// Every node that was seen with a subscriber of the publication.
    pub receivers: Vec<Receiver>,
}

impl Delivery {
    /// Whether every receiver has confirmed all objects.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.receivers.iter().all(|receiver| receiver.state == ReceiverState::Complete)
    }
}

/// A node with a subscriber. A node with several subscribers reports the one that is furthest behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Receiver {
    /// The node's id.
    pub peer_id: String,
    /// The node's label.
    pub label: Option<String>,
    /// The outcome.
    pub state: ReceiverState,
    /// The number of consecutive objects that the node has confirmed, counted from the first object.
    pub objects: u64,
    /// Whether the node lacks objects only because a subscriber came after the publication had begun.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub late: bool,
}

/// The outcome of a publication at one receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReceiverState {
    /// The node's subscribers have consumed every object.
    Complete,
    /// A subscriber joined late, missed objects, failed or ended early.
    Incomplete,
    /// A subscriber is not done, and makes no progress.
    Stalled,
    /// The node is considered alive, but does not respond.
    Silent,
    /// The node is dead, or has left the mesh.
    Gone,
}

impl Receiver {
    /// The label, or else the id.
    #[must_use]
    pub fn name(&self) -> &str {
        self.label.as_deref().unwrap_or(&self.peer_id)
    }
}

/// Formats the state as a phrase that follows the receiver's name, such as "has stalled".
impl fmt::Display for ReceiverState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Complete => "has all",
            Self::Incomplete => "lacks a part",
            Self::Stalled => "has stalled",
            Self::Silent => "does not answer",
            Self::Gone => "is gone",
        })
    }
}
