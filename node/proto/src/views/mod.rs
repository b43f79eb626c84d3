//! Views: the JSON types that describe a node, shared by the server, the command line and the library API.
//!
//! On the wire each view travels inside an [`Envelope`]: `{"schema":"banyan.<thing>/v1","data":…}`.

pub mod checkup;
pub mod control;
pub mod delivery;
mod events;
pub mod forgetting;
mod health;
pub mod keys;
pub mod lag;
pub mod library;
pub mod log;
pub mod open;
pub mod peers;
pub mod problems;
pub mod repairs;
pub mod reports;
pub mod schemas;
pub mod sending;
pub mod sites;
mod status;
pub mod topics;
pub mod transfers;
pub mod uploads;
pub mod why;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use events::{Event, EventView};
pub use health::Health;
pub use status::{LinkSpeed, Recorder, Status, UplinkSource};

pub(crate) use crate::ms;

/// A view with the name of its schema.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Envelope<T> {
    /// `banyan.<thing>/v1`.
    pub schema: String,
    /// The view.
    pub data: T,
}

/// A type that is shown under a schema name.
pub trait View: Serialize {
    /// `banyan.<thing>/v1`.
    const SCHEMA: &'static str;

    /// The view with its schema name.
    fn enveloped(self) -> Envelope<Self>
    where
        Self: Sized,
    {
        Envelope { schema: Self::SCHEMA.to_owned(), data: self }
    }
}

/// `GET /v1/peers`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Peers {
    /// All known peers except this node, sorted by id. A dead peer stays for a day.
    pub peers: Vec<Peer>,
    /// Live peers that this node cannot connect to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<Unreachable>,
}

impl View for Peers {
    const SCHEMA: &'static str = "banyan.peers/v1";
}

/// A peer that this node cannot dial, although it announces itself on the local network or other nodes see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unreachable {
    /// The peer's id.
    pub peer_id: String,
    /// The peer's display name, if its row is known.
    pub label: Option<String>,
    /// The addresses that were dialled.
    pub addresses: Vec<String>,
    /// The result of the last dial.
    pub reason: String,
    /// Seconds since the first dial that failed.
    pub since_s: u64,
}

/// One known peer.
// The data directory's file `members` stores this view of each dead peer, so a new field must be optional.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Peer {
    /// The peer's id.
    pub peer_id: String,
    /// The peer's display name.
    pub label: Option<String>,
    /// The peer's tags.
    pub tags: BTreeMap<String, String>,
    /// `alive`, `suspect`, `dead` or `left`.
    pub state: String,
    /// The addresses on which the peer listens.
    pub addresses: Vec<String>,
    /// The number of slots that the peer offers. A slot is capacity to relay to one other node.
    pub capacity: u16,
    /// Slots still free.
    pub slots_free: u16,
    /// Whether this node has a link to the peer.
    pub linked: bool,
    /// Round-trip time of the link, in milliseconds.
    pub rtt_ms: Option<f64>,
    /// Seconds since this node saw the peer join, die or leave. Missing if the peer was gone when this node learned of it.
    pub since_s: Option<u64>,
    /// The version of the peer's binary. Missing if the peer is gone.
    pub version: Option<String>,
}

/// `GET /v1/tracks`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Tracks {
    /// Every track that any known peer publishes or follows, by name.
    pub tracks: Vec<Track>,
}

impl View for Tracks {
    const SCHEMA: &'static str = "banyan.tracks/v1";
}

/// One track as this node sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Track {
    /// The track's name.
    pub track: String,
    /// The peer that publishes the track, if known.
    pub origin: Option<String>,
    /// The epoch: the number of this publication of the track.
    pub epoch: u64,
    /// `live`, `ended` or `waiting` (no origin known).
    pub state: String,
    /// The number of peers that subscribe to the track. The origin and nodes that only relay are not counted.
    pub members: usize,
    /// This node's state in the track. Missing if it does not publish, subscribe to or relay the track.
    pub here: Option<TrackHere>,
}

/// This node's role, state and counters in a track.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrackHere {
    /// The role: `origin`, `relay`, `leaf`, or `volunteer` (relays the track without subscribing to it).
    pub role: String,
    /// `origin`, `attached`, `seeking` or `stalled`, with the reason where there is one.
    pub state: String,
    /// This node's parent.
    pub parent: Option<String>,
    /// Distance from the origin.
    pub depth: Option<u8>,
    /// This node's children.
    pub children: Vec<String>,
    /// `live` or `reliable`; unknown until something was received.
    pub mode: Option<String>,
    /// `signed` if no relay can change the objects unnoticed, else `none`; unknown until something was received.
    pub integrity: Option<String>,
    /// Oldest object id in the ring buffer.
    pub ring_oldest: u64,
    /// The id of the next object that the ring buffer expects.
    pub ring_next: u64,
    /// Bytes in the ring buffer, including chunk headers.
    pub ring_bytes: u64,
    /// Objects received or published since the start.
    pub objects: u64,
    /// Payload bytes received or published since the start.
    pub bytes: u64,
    /// Objects sent to children since the start. An object counts once for each child that it was sent to.
    pub sent_objects: u64,
    /// Payload bytes sent to children since the start, summed over all children.
    pub sent_bytes: u64,
    /// Duplicate objects that were received and dropped.
    pub duplicates: u64,
    /// Objects reported as missing.
    pub missing: u64,
    /// Local subscribers.
    pub subscribers: usize,
    /// The rate that each child needs in bytes per second, as announced by the origin. 0 while unknown, or if the track is
    /// published at full speed.
    pub needs_bytes_per_s: u64,
    /// The most children that this node's uplink allows on this track. Missing if there is no limit.
    pub children_max: Option<u16>,
}

/// `GET /v1/tracks/{track}/tree`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TreeView {
    /// The track.
    pub track: String,
    /// The peer that publishes the track, if known.
    pub origin: Option<String>,
    /// The epoch: the number of this publication of the track.
    pub epoch: u64,
    /// All nodes in the tree according to this node's peer table, sorted by depth. Includes the origin.
    pub nodes: Vec<TreeNode>,
}

impl View for TreeView {
    const SCHEMA: &'static str = "banyan.tree/v1";
}

/// A peer's place in a tree.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TreeNode {
    /// The peer's id.
    pub peer_id: String,
    /// The peer's display name.
    pub label: Option<String>,
    /// The role: `origin`, `relay`, `leaf`, or `volunteer` (relays the track without subscribing to it).
    pub role: String,
    /// The node's parent.
    pub parent: Option<String>,
    /// Distance from the origin, in hops. Missing while the node is not attached.
    pub depth: Option<u8>,
    /// The number of the node's children on this track.
    pub children: u16,
    /// The number of slots that the node offers over all tracks.
    pub capacity: u16,
    /// Whether the node has a path to the origin through its parents.
    pub attached: bool,
    /// The uplink's capacity in bytes per second. Missing until it is measured.
    pub uplink_bytes_per_s: Option<u64>,
}

/// `GET /v1/tracks/{track}/offload`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OffloadView {
    /// The track.
    pub track: String,
    /// The peer that publishes the track, if known.
    pub origin: Option<String>,
    /// Whether this node is the origin. Other nodes get reports only from their own subtrees.
    pub whole: bool,
    /// The percentage of all children whose parent is not the origin. Missing while there are no children.
    pub intended_percent: Option<f64>,
    /// The percentage of all forwarded bytes that peers other than the origin sent. Missing if nothing was forwarded,
    /// or if `whole` is false.
    pub measured_percent: Option<f64>,
    /// The forwarded objects reported so far, each counted once for every child that got it.
    pub objects: u64,
    /// The forwarded payload bytes reported so far, summed over all children.
    pub bytes: u64,
    /// All nodes in the tree, sorted by depth.
    pub peers: Vec<OffloadPeer>,
}

impl View for OffloadView {
    const SCHEMA: &'static str = "banyan.offload/v1";
}

/// The forwarding done by one peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OffloadPeer {
    /// The peer's id.
    pub peer_id: String,
    /// The peer's display name.
    pub label: Option<String>,
    /// The role: `origin`, `relay`, `leaf`, or `volunteer` (relays the track without subscribing to it).
    pub role: String,
    /// The number of the peer's children.
    pub children: u16,
    /// The objects that the peer reports as sent to children, summed over its restarts.
    pub objects: u64,
    /// The payload bytes that the peer reports as sent to children, summed over its restarts.
    pub bytes: u64,
    /// The amounts sent to each current child since the peer started.
    pub to: Vec<OffloadChild>,
}

/// The amounts sent to one child.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OffloadChild {
    /// The child's peer id.
    pub peer_id: String,
    /// Objects sent to the child.
    pub objects: u64,
    /// Payload bytes sent to the child.
    pub bytes: u64,
}

/// The response to a publish request, sent when the publication has finished.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Published {
    /// The track.
    pub track: String,
    /// The epoch: the number of this publication of the track.
    pub epoch: u64,
    /// Objects published.
    pub objects: u64,
    /// Payload bytes published.
    pub bytes: u64,
    /// The publication's receivers, if the request asked for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receivers: Option<Vec<delivery::Receiver>>,
    /// Whether the publication has only paused: nothing is missing, and subscribers wait for the next one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

impl View for Published {
    const SCHEMA: &'static str = "banyan.published/v1";
}

/// The body of every error response from the server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{message}")]
pub struct ErrorView {
    /// A stable error code: `invalid_name`, `not_found`, `conflict`, …
    pub code: String,
    /// A human-readable message of one line.
    pub message: String,
    /// The suggested remedy.
    pub hint: Option<String>,
    /// Further details of the error, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub details: BTreeMap<String, String>,
}

impl View for ErrorView {
    const SCHEMA: &'static str = "banyan.error/v1";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_of_an_event_is_the_one_in_its_json() {
        let peer_id = String::from("x");
        for event in
            [Event::PeerLost { peer_id: peer_id.clone() }, Event::LinkUp { peer_id }, Event::Missed { events: 2 }]
        {
            let json =
                serde_json::to_value(EventView { seq: 1, at_ms: 2, event: event.clone() }).expect("it serialises");
            assert_eq!(json["event"], event.kind());
            assert_eq!(json["seq"], 1);
        }
    }

    #[test]
    fn views_travel_under_their_schema() {
        let view = Published { track: "a".to_owned(), epoch: 1, objects: 2, bytes: 3, receivers: None, paused: false };
        let json = serde_json::to_value(view.enveloped()).expect("it serialises");
        assert_eq!(json["schema"], "banyan.published/v1");
        assert_eq!(json["data"]["objects"], 2);
    }
}
