//! The answers of `GET /v1/status` and `GET /v1/peers`: [`Status`] and [`Peers`], with the fields that were added later.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Peer, Peers, Status, Unreachable, View};

/// `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Status")]
pub struct StatusReport {
    /// The node.
    #[serde(flatten)]
    pub status: Status,
    /// How many of the live peers are suspected of being gone.
    #[serde(default)]
    pub peers_suspect: usize,
    /// The number of peers that were declared dead within the last day, and have not come back.
    #[serde(default)]
    pub peers_lost: usize,
    /// What is wrong, in words: the node is leaving, is cut off from its mesh, or gets nothing of a track that it follows.
    #[serde(default)]
    pub problems: Vec<String>,
}

impl View for StatusReport {
    const SCHEMA: &'static str = Status::SCHEMA;
}

/// `GET /v1/peers`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Peers")]
pub struct PeerList {
    /// All known peers except this node, sorted by id. A dead peer stays for a day.
    pub peers: Vec<ListedPeer>,
    /// Live peers that this node cannot connect to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<Unreachable>,
}

impl View for PeerList {
    const SCHEMA: &'static str = Peers::SCHEMA;
}

/// One known peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Peer")]
pub struct ListedPeer {
    /// The peer.
    #[serde(flatten)]
    pub peer: Peer,
    /// Seconds since this node saw the peer join, die or leave. Missing if the peer was gone when this node learned of it.
    #[serde(default)]
    pub since_s: Option<u64>,
    /// The version of the peer's program. Missing if the peer is gone, or is too old to tell its version.
    #[serde(default)]
    pub version: Option<String>,
}
