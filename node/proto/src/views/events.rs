//! The events of a node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::View;

/// One event of `GET /v1/events`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventView {
    /// Position in this node's sequence of events, +1 each.
    pub seq: u64,
    /// Milliseconds since the node started.
    pub at_ms: u64,
    /// The event.
    #[serde(flatten)]
    pub event: Event,
}

impl View for EventView {
    const SCHEMA: &'static str = "banyan.event/v1";
}

/// A kind of event, with its details.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// A peer became known.
    PeerJoined {
        /// The peer.
        peer_id: String,
        /// The peer's display name.
        label: Option<String>,
    },
    /// A peer is suspected of being gone.
    PeerSuspected {
        /// The peer.
        peer_id: String,
    },
    /// A suspected peer is there after all.
    PeerRefuted {
        /// The peer.
        peer_id: String,
    },
    /// A peer is gone without a goodbye.
    PeerLost {
        /// The peer.
        peer_id: String,
    },
    /// A peer said goodbye.
    PeerLeft {
        /// The peer.
        peer_id: String,
    },
    /// A peer violates the protocol. Repeated from time to time while the violation lasts.
    Misbehaved {
        /// The peer.
        peer_id: String,
        /// The violation: `forged_op` (an op that its author did not sign) or `op_flood` (far more ops than its share).
        reason: String,
    },
    /// A link to a peer is up.
    LinkUp {
        /// The peer.
        peer_id: String,
    },
    /// A link to a peer is gone.
    LinkDown {
        /// The peer.
        peer_id: String,
        /// Why.
        reason: String,
    },
    /// This node has a parent (again) on a track.
    ParentChanged {
        /// The track.
        track: String,
        /// The former parent, if there was one.
        from: Option<String>,
        /// The parent.
        to: String,
        /// Distance from the origin.
        depth: u8,
        /// Why: `joined`, `parent_lost`, `parent_silent`, `moved_up`, `shed`, …
        reason: String,
        /// Candidates asked.
        tries: u32,
        /// Milliseconds from the decision to the open stream.
        took_ms: f64,
    },
    /// This node has lost its parent on a track, and looks for another.
    ParentLost {
        /// The track.
        track: String,
        /// The former parent.
        peer_id: String,
        /// Why.
        reason: String,
    },
    /// A peer forwarded or promised objects that the origin has not signed. It is avoided as a parent for ten minutes.
    PeerLied {
        /// The track.
        track: String,
        /// The peer.
        peer_id: String,
    },
    /// The stream goes on after the parent was lost.
    Repaired {
        /// The track.
        track: String,
        /// Why the repair was needed.
        reason: String,
        /// Milliseconds from the last object before the loss to the first after it.
        gap_ms: f64,
        /// Milliseconds from noticing the loss to the open stream from the new parent.
        attach_ms: f64,
    },
    /// This node has no parent on a track.
    Stuck {
        /// The track.
        track: String,
        /// Why no parent was found; it goes on trying.
        reason: String,
    },
    /// A child was told to go elsewhere.
    ChildShed {
        /// The track.
        track: String,
        /// The child.
        peer_id: String,
        /// The parents suggested to the child, best first.
        to: Vec<String>,
        /// The reason: `uplink_full`, `capacity_lowered`, or `makes_room` (a node that can relay takes the place of
        /// this leaf).
        reason: String,
    },
    /// This node's uplink is full. The children that fit stay, and the others were redirected to them.
    UplinkFull {
        /// The uplink's capacity, in bytes per second.
        bytes_per_s: u64,
        /// How many were sent away.
        moved: usize,
    },
    /// A child's link is too slow for the track. The child relays to nobody for a minute.
    SlowChild {
        /// The track.
        track: String,
        /// The child.
        peer_id: String,
    },
    /// The mesh cannot deliver a track that this node publishes to every subscriber.
    TooMuch {
        /// The track.
        track: String,
        /// Bytes a second that are published.
        bytes_per_s: u64,
        /// The rate that would reach every subscriber, in bytes per second.
        fits_bytes_per_s: u64,
    },
    /// A child was accepted.
    ChildJoined {
        /// The track.
        track: String,
        /// The child.
        peer_id: String,
    },
    /// A child is gone.
    ChildLeft {
        /// The track.
        track: String,
        /// The child.
        peer_id: String,
        /// Why.
        reason: String,
    },
    /// The track is published by somebody (else), or anew.
    OriginChanged {
        /// The track.
        track: String,
        /// The origin.
        origin: String,
        /// Its publishing epoch.
        epoch: u64,
    },
    /// Objects are missing: no ring in reach holds them any more.
    Gap {
        /// The track.
        track: String,
        /// First missing object id.
        from: u64,
        /// First id after the missing ones.
        to: u64,
    },
    /// A bootstrap address cannot be reached; it is tried again.
    BootstrapFailed {
        /// The address.
        address: String,
        /// Why.
        reason: String,
    },
    /// A job of the library has begun, gone on or ended.
    LibraryJob {
        /// The job.
        id: u64,
        /// As in the job's view.
        kind: String,
        /// The title's name.
        name: String,
        /// As in the job's view.
        state: String,
        /// As in the job's view.
        phase: String,
        /// Bytes done.
        bytes: u64,
        /// Bytes in all; 0 while unknown.
        bytes_total: u64,
    },
    /// The packages offered by this node or by a peer have changed.
    LibraryChanged {
        /// Packages in the whole mesh, each counted once.
        packages: u64,
    },
    /// A user event that was broadcast to the mesh. A node reports each one only once.
    User {
        /// Names the event in the whole mesh.
        id: String,
        /// The sender.
        from: String,
        /// The event's name.
        name: String,
        /// The event's payload.
        payload: String,
    },
    /// Events are missing here: the reader was too slow or asked for some that are not kept any more, or user events were sent
    /// while this node was away.
    Missed {
        /// How many; at most, where the reader asked for a time.
        events: u64,
    },
}

impl Event {
    /// The word that names this kind of event, as in its JSON.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::PeerJoined { .. } => "peer_joined",
            Self::PeerSuspected { .. } => "peer_suspected",
            Self::PeerRefuted { .. } => "peer_refuted",
            Self::PeerLost { .. } => "peer_lost",
            Self::PeerLeft { .. } => "peer_left",
            Self::Misbehaved { .. } => "misbehaved",
            Self::LinkUp { .. } => "link_up",
            Self::LinkDown { .. } => "link_down",
            Self::ParentChanged { .. } => "parent_changed",
            Self::ParentLost { .. } => "parent_lost",
            Self::PeerLied { .. } => "peer_lied",
            Self::Repaired { .. } => "repaired",
            Self::Stuck { .. } => "stuck",
            Self::ChildShed { .. } => "child_shed",
            Self::UplinkFull { .. } => "uplink_full",
            Self::SlowChild { .. } => "slow_child",
            Self::TooMuch { .. } => "too_much",
            Self::ChildJoined { .. } => "child_joined",
            Self::ChildLeft { .. } => "child_left",
            Self::OriginChanged { .. } => "origin_changed",
            Self::Gap { .. } => "gap",
            Self::BootstrapFailed { .. } => "bootstrap_failed",
            Self::LibraryJob { .. } => "library_job",
            Self::LibraryChanged { .. } => "library_changed",
            Self::User { .. } => "user",
            Self::Missed { .. } => "missed",
        }
    }

    /// Whether the event concerns `peer`.
    #[must_use]
    pub fn mentions(&self, peer: &str) -> bool {
        match self {
            Self::PeerJoined { peer_id, .. }
            | Self::PeerSuspected { peer_id }
            | Self::PeerRefuted { peer_id }
            | Self::PeerLost { peer_id }
            | Self::PeerLeft { peer_id }
            | Self::LinkUp { peer_id }
            | Self::Misbehaved { peer_id, .. }
            | Self::LinkDown { peer_id, .. }
            | Self::ParentLost { peer_id, .. }
            | Self::PeerLied { peer_id, .. }
            | Self::SlowChild { peer_id, .. }
            | Self::ChildJoined { peer_id, .. }
            | Self::ChildLeft { peer_id, .. } => peer_id == peer,
            Self::ParentChanged { from, to, .. } => to == peer || from.as_deref() == Some(peer),
            Self::ChildShed { peer_id, to, .. } => peer_id == peer || to.iter().any(|named| named == peer),
            Self::OriginChanged { origin, .. } => origin == peer,
            _ => false,
        }
    }
}
