//! `GET /v1/repairs`: how this node found other parents.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{View, peers::PeerName};

/// The last repairs of this node, the oldest first; at most 1,000.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Repairs {
    /// The number of repairs since the node started, including those that are no longer listed.
    pub total: u64,
    /// The most recent repairs.
    pub repairs: Vec<Repair>,
}

impl View for Repairs {
    const SCHEMA: &'static str = "banyan.repairs/v1";
}

/// One repair: this node's search for a new parent after it lost its parent, or was about to lose it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Repair {
    /// The repair's sequence number on this node. It increases by 1 with each repair.
    pub id: u64,
    /// The track.
    pub track: String,
    /// The time at which the node noticed that it needed a parent, in milliseconds since it started.
    pub at_ms: u64,
    /// The time `at_ms` as Unix time in milliseconds, by this machine's clock.
    pub unix_ms: u64,
    /// The cause of the repair: `link_down`, `silent`, `stream_closed`, `leaving`, `shed`, `parent_silent`, `parent_gone`, …
    pub cause: String,
    /// How the loss was detected: `connection`, `silence`, `stream`, `parent` (the parent announced it), `table`,
    /// `path`, `seals` or `origin`.
    pub detected_by: String,
    /// How long the former parent had been silent when the loss was noticed, in milliseconds, if known. An upper bound
    /// on the detection time.
    pub silent_ms: Option<f64>,
    /// `seeking`, `attached` (no object has come yet), `repaired` (objects flow again) or `given_up` (the
    /// track is not wanted any more).
    pub state: String,
    /// The former parent.
    pub from: Option<PeerName>,
    /// The new parent, once one is found.
    pub to: Option<PeerName>,
    /// The distance from the origin under the new parent.
    pub depth: Option<u8>,
    /// The number of candidate parents that were asked.
    pub tries: Option<u32>,
    /// Milliseconds from noticing the loss until the stream from the new parent was open.
    pub attach_ms: Option<f64>,
    /// Milliseconds from the last object before the loss to the first after it.
    pub gap_ms: Option<f64>,
    /// The backlog that the new parent sent as soon as its stream opened, in objects.
    pub replayed: Option<u64>,
    /// Objects that no node held any more.
    pub missing: u64,
}
