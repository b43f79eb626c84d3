//! How far the members of a track are behind its origin.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{View, peers::PeerName};

/// `GET /v1/tracks/{track}/lag`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Lag {
    /// The track.
    pub track: String,
    /// The epoch: the number of this publication of the track.
    pub epoch: u64,
    /// Whether the publication is known to be reliable.
    pub is_reliable: bool,
    /// Whether the publisher spends most of its time waiting for links or subscribers.
    pub publisher_waits: bool,
    /// Whether this node knows that the publisher has gone before the publication's end. Lag is then measured against the last
    /// object that came.
    pub publisher_is_gone: bool,
    /// All nodes in the tree, sorted by label. Includes the origin.
    pub members: Vec<MemberLag>,
    /// The durable subscribers, including those that are offline. Only the publisher's node knows them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub followers: Vec<FollowerLag>,
}

/// The lag of a durable subscriber.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct FollowerLag {
    /// The durable subscriber's name.
    pub name: String,
    /// The published objects that the durable subscriber was missing at its last report.
    pub behind_objects: u64,
    /// For how many seconds it has made no progress, if it is away or has stalled.
    pub away_s: Option<u64>,
}

impl View for Lag {
    const SCHEMA: &'static str = "banyan.lag/v1";
}

impl Lag {
    /// The member with this id.
    #[must_use]
    pub fn of(&self, peer_id: &str) -> Option<&MemberLag> {
        self.members.iter().find(|member| member.peer_id == peer_id)
    }

    /// The members that hold up the publisher.
    pub fn holders(&self) -> impl Iterator<Item = &MemberLag> {
        self.members.iter().filter(|member| member.holds_up)
    }
}

/// The lag of one node. A node with several subscribers reports the one that is furthest behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct MemberLag {
    /// The node's id.
    pub peer_id: String,
    /// The node's label.
    pub label: Option<String>,
    /// How the node copes with the track.
    pub state: LagState,
    /// The state as a sentence. Missing if the state is `current` or `unknown`.
    pub reason: Option<String>,
    /// The published objects that have not arrived at the node, or that a subscriber there has not consumed.
    pub behind_objects: Option<u64>,
    /// The age of the oldest of those objects, in milliseconds. Behind a slow link it is an estimate.
    pub behind_ms: Option<u64>,
    /// The number of the node's subscribers, if the node reports it.
    pub subscribers: Option<u64>,
    /// Whether the publisher of a reliable track waits for this node.
    pub holds_up: bool,
}

/// How a node copes with a track.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LagState {
    /// The node has no persistent problem.
    Current,
    /// A subscriber reads more slowly than objects are published.
    Slow,
    /// A subscriber has consumed nothing for 3 s, although objects wait.
    Stalled,
    /// A subscriber has stalled for so long that it was disconnected.
    CutOff,
    /// Objects arrive at the node 3 s or more after they were published.
    Late,
    /// Nothing has arrived at the node for 3 s, although objects were published.
    Starved,
    /// The node or a subscriber there has missed objects within the last 20 s.
    Losing,
    /// The node is considered alive, but does not respond.
    Silent,
    /// The node has not begun to receive the publication, or its version does not report lag.
    #[serde(other)]
    Unknown,
}

impl MemberLag {
    /// A member of which only the name is known.
    #[must_use]
    pub fn unknown(name: PeerName) -> Self {
        Self {
            peer_id: name.peer_id,
            label: name.label,
            state: LagState::Unknown,
            reason: None,
            behind_objects: None,
            behind_ms: None,
            subscribers: None,
            holds_up: false,
        }
    }

    pub(crate) fn set_state(&mut self, state: LagState, reason: &str) {
        self.state = state;
        self.reason = Some(reason.to_owned());
    }

    /// The label, or else the id.
    #[must_use]
    pub fn name(&self) -> &str {
        self.label.as_deref().unwrap_or(&self.peer_id)
    }

    /// The lag in objects and in time, such as "12 objects, 40 ms behind". `None` if the lag is zero or unknown.
    #[must_use]
    pub fn distance(&self) -> Option<String> {
        let objects = match self.behind_objects? {
            0 => return None,
            1 => "1 object".to_owned(),
            objects => format!("{objects} objects"),
        };
        let ms = self.behind_ms?;
        let time = if ms < 1_000 { format!("{ms} ms") } else { format!("{:.1} s", ms as f64 / 1e3) };
        Some(format!("{objects}, {time} behind"))
    }

    /// The reason and the distance in one phrase. `None` if neither is known.
    #[must_use]
    pub fn summary(&self) -> Option<String> {
        match (&self.reason, self.distance()) {
            (Some(reason), Some(distance)) => Some(format!("{reason}; {distance}")),
            (Some(reason), None) => Some(reason.clone()),
            (None, Some(distance)) => Some(distance),
            (None, None) => self.behind_objects.map(|_| "up to date".to_owned()),
        }
    }

    /// A sentence that names the member and its lag on `track`.
    #[must_use]
    pub fn sentence(&self, track: &str) -> String {
        let relation = if self.holds_up { "holds up" } else { "on" };
        format!("{} {relation} {track}: {}", self.name(), self.summary().as_deref().unwrap_or("unknown"))
    }
}
