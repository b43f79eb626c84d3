//! A reference to a peer, used inside other views.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A peer's id and display name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct PeerName {
    /// The peer's id.
    pub peer_id: String,
    /// The peer's display name.
    pub label: Option<String>,
}
