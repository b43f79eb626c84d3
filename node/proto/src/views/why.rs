//! `GET /v1/why/{what}` and `GET /v1/peers/{peer}`: explanations of this node's state.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Event, EventView, View, peers::PeerName};

/// An explanation of a peer's state, or of this node's place in a track.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Why {
    /// The explanation for a track.
    Track(WhyTrack),
    /// The explanation for a peer.
    Peer(PeerDetail),
}

impl View for Why {
    const SCHEMA: &'static str = "banyan.why/v1";
}

/// An explanation of why this node has its current parent on a track, or none.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct WhyTrack {
    /// The track.
    pub track: String,
    /// This node's role, as in [`TrackHere`](super::TrackHere). Missing if the node is not in the track's tree.
    pub role: Option<String>,
    /// This node's state, as in [`TrackHere`](super::TrackHere). `idle` if the node is not in the track's tree.
    pub state: String,
    /// The track's publisher, if known.
    pub origin: Option<PeerName>,
    /// This node's parent.
    pub parent: Option<PeerName>,
    /// Distance from the origin.
    pub depth: Option<u8>,
    /// The ancestors, topmost first.
    pub root_path: Vec<PeerName>,
    /// Always empty: a node gets the whole track from its parent.
    pub lenders: Vec<PeerName>,
    /// The peers chosen in advance to replace the parent if it is lost.
    pub backups: Vec<PeerName>,
    /// This node's children.
    pub children: Vec<PeerName>,
    /// The capacity of this node's uplink in bytes per second. Missing until it is measured.
    pub uplink_bytes_per_s: Option<u64>,
    /// The rate that each child needs, in bytes per second. 0 while unknown, or if the track is published at full speed.
    pub needs_bytes_per_s: u64,
    /// The most children that this node's uplink allows on this track. Missing if there is no limit.
    pub children_max: Option<u16>,
    /// The running search for a parent or for a better parent, if any.
    pub search: Option<Search>,
    /// The peers in the track's tree as candidate parents, best first; at most 64.
    pub candidates: Vec<Candidate>,
    /// The total number of candidates, including those that are not listed.
    pub candidates_total: usize,
    /// The latest changes of this node's place in the tree, oldest first; at most 16.
    pub moves: Vec<Past>,
}

/// A search for a parent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Search {
    /// The reason for the search, as in [`Event::ParentChanged`].
    pub reason: String,
    /// Milliseconds since the search began.
    pub since_ms: f64,
    /// The number of candidate parents asked so far.
    pub tries: u32,
    /// The search is waiting for: `candidates` (nobody can be asked now), `link`, `answer`, `stream`, or `trial` (a
    /// sign of life from the silent parent).
    pub waits_for: String,
    /// The peer that is being waited for.
    pub peer: Option<PeerName>,
    /// Milliseconds until the wait times out.
    pub left_ms: f64,
    /// The reason why the attempt to attach to the last candidate failed.
    pub last_failure: Option<String>,
    /// The peer that was asked to relay the track, because all slots are taken.
    pub volunteer: Option<PeerName>,
}

/// A peer in the track's tree, rated as a possible parent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Candidate {
    /// The peer.
    pub peer: PeerName,
    /// `parent`, `open`, `doubtful`, `refused`, `unreachable`, `lost`, `unusable`, `unwilling`, `lied`, `silent`,
    /// `full`, `too_deep`, `not_attached`, `other_publication` or `below`.
    pub verdict: String,
    /// The verdict as a sentence, with the reason for any refusal.
    pub reason: String,
    /// Milliseconds until the peer may be asked again.
    pub left_ms: Option<f64>,
    /// Distance from the origin.
    pub depth: Option<u8>,
    /// Slots that a child could get.
    pub free: u16,
    /// Whether this node has a link to the peer.
    pub linked: bool,
    /// Round-trip time of the link, in milliseconds.
    pub rtt_ms: Option<f64>,
    /// The peer's weight in the random choice: free · ¼^depth, less if its link is slow.
    pub weight: f64,
    /// Whether the peer was chosen in advance to replace the parent if that is lost.
    pub backup: bool,
}

/// A past event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Past {
    /// Milliseconds since the event.
    pub ago_ms: f64,
    /// The event.
    #[serde(flatten)]
    pub event: Event,
}

/// This node's knowledge of a peer, and its relation to that peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PeerDetail {
    /// The peer's id.
    pub peer_id: String,
    /// The peer's display name.
    pub label: Option<String>,
    /// Whether the peer is this node itself.
    pub me: bool,
    /// `alive`, `suspect`, `dead` or `left`.
    pub state: String,
    /// The incarnation number, which grows at each restart of the peer.
    pub incarnation: u64,
    /// The version of the peer's row, which grows with each change.
    pub version: u64,
    /// The addresses on which the peer listens.
    pub addresses: Vec<String>,
    /// The peer's tags.
    pub tags: std::collections::BTreeMap<String, String>,
    /// The number of slots that the peer offers. A slot is capacity to relay to one other node.
    pub capacity: u16,
    /// Slots still free.
    pub slots_free: u16,
    /// Whether the peer relays tracks that it does not subscribe to: `never`, `when-asked` or `always`.
    pub relay: String,
    /// The uplink's capacity in bytes per second. Missing until it is measured.
    pub uplink_bytes_per_s: Option<u64>,
    /// The current suspicion that the peer is gone, if any.
    pub suspicion: Option<Suspicion>,
    /// The link to the peer, if there is one.
    pub link: Option<LinkDetail>,
    /// The reason why there is no link to the peer. Missing if there is a link.
    pub no_link: Option<NoLink>,
    /// The peer's role and position in each of its tracks.
    pub tracks: Vec<PeerTrack>,
    /// The latest events that concern the peer, oldest first; at most 16.
    pub events: Vec<EventView>,
}

impl View for PeerDetail {
    const SCHEMA: &'static str = "banyan.peer_detail/v1";
}

/// A peer is suspected of being gone.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Suspicion {
    /// The nodes known to have lost touch with the peer.
    pub by: Vec<PeerName>,
    /// Milliseconds since the suspicion began.
    pub since_ms: f64,
    /// Milliseconds left for the peer to refute the suspicion.
    pub left_ms: f64,
}

/// A link to a peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LinkDetail {
    /// Whether the link was dialled by this node rather than by the peer.
    pub dialled: bool,
    /// Milliseconds since the link came up.
    pub since_ms: f64,
    /// Milliseconds since anything was last received on the link.
    pub silent_ms: f64,
    /// Round-trip time in milliseconds.
    pub rtt_ms: Option<f64>,
    /// The uses of the link: `parent TRACK`, `child TRACK`, `backup TRACK`, `streams`, `circuits` (this node forwards
    /// links of the peer). Empty for one of the random links that keep the mesh connected. A link that another peer
    /// forwards also has `through PEER`.
    pub uses: Vec<String>,
}

/// Why there is no link to a peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NoLink {
    /// `self`, `dialling`, `gone`, `failed`, `no_address` or `not_needed`.
    pub reason: String,
    /// Failed dials in a row.
    pub failures: u32,
    /// Milliseconds until the peer may be dialled again.
    pub retry_ms: Option<f64>,
    /// The error of the last dial, if it failed.
    pub cause: Option<String>,
}

/// A peer's role and position in a track.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PeerTrack {
    /// The track.
    pub track: String,
    /// `origin`, `relay`, `leaf` or `volunteer`.
    pub role: String,
    /// Distance from the origin.
    pub depth: Option<u8>,
    /// The peer's parent.
    pub parent: Option<PeerName>,
    /// The number of the peer's children.
    pub children: u16,
    /// Slots that another child could get.
    pub free: u16,
    /// The peer's relation to this node: `parent`, `child` or `backup`.
    pub to_me: Option<String>,
}
