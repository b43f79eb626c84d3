//! Why a request is refused.

use crate::{PAYLOAD_BYTES_MAX, PROPERTIES_BYTES_MAX};

/// Why a request about topics or questions failed. Unless the variant says otherwise, nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicError {
    /// The text is not a valid topic or filter.
    #[error("{name:?} is not a valid {kind}: {rule}")]
    InvalidName {
        /// `topic` or `filter`.
        kind: &'static str,
        /// The first characters of the invalid text.
        name: String,
        /// The rule that the text violates.
        rule: &'static str,
    },
    /// The payload or its properties are too large.
    #[error("a payload has at most {PAYLOAD_BYTES_MAX} bytes, and its properties at most {PROPERTIES_BYTES_MAX}")]
    TooLarge,
    /// This node's access rules forbid the request.
    #[error("the rules of this node do not allow it to {action} {name:?}")]
    Forbidden {
        /// `write`, `read`, `ask` or `answer`.
        action: &'static str,
        /// The topic, or the name of the question.
        name: String,
    },
    /// A limit of this node is reached.
    #[error("this node has reached its limit of {0}")]
    Full(&'static str),
    /// The request needs streams to too many nodes.
    #[error("{nodes} nodes match, but topics and requests reach at most {limit}; use a track for more")]
    TooManyNodes {
        /// The number of nodes that the request addresses.
        nodes: usize,
        /// The limit.
        limit: usize,
    },
    /// The question was answered already, or its asker no longer waits.
    #[error("nobody is waiting for this reply: the request was answered, or has timed out")]
    UnknownQuestion,
    /// No known node matches the targets of a question.
    #[error("no node matches {0}")]
    NoTarget(String),
    /// The message was published, but its retained value is not on disk.
    #[error("the message was sent, but its value could not be stored: {0}")]
    NotSaved(String),
    /// The node is leaving the mesh, or has left.
    #[error("the node has shut down")]
    Shutdown,
}
