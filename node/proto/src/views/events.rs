//! The events of a node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::View;

/// One event of `GET /v1/events`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventView {
    /// The event's sequence number on this node. It increases by 1 with each event.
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
    /// A peer that was suspected of being gone has shown that it is alive.
    PeerRefuted {
        /// The peer.
        peer_id: String,
    },
    /// A peer is gone, and did not announce that it was leaving.
    PeerLost {
        /// The peer.
        peer_id: String,
    },
    /// A peer announced that it is leaving the mesh.
    PeerLeft {
        /// The peer.
        peer_id: String,
    },
    /// A peer violates the protocol. Repeated from time to time while the violation lasts.
    Misbehaved {
        /// The peer.
        peer_id: String,
        /// The violation: `forged_op` (a gossip message that its author did not sign) or `op_flood` (the peer sent far
        /// more gossip messages than its share).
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
        /// The reason why the link went down.
        reason: String,
    },
    /// This node has attached to its first parent on a track, or to a new one.
    ParentChanged {
        /// The track.
        track: String,
        /// The former parent, if there was one.
        from: Option<String>,
        /// The new parent.
        to: String,
        /// Distance from the origin.
        depth: u8,
        /// The reason for the change: `joined`, `parent_lost`, `parent_silent`, `moved_up`, `shed`, …
        reason: String,
        /// The number of candidate parents that were asked.
        tries: u32,
        /// Milliseconds from the decision to look for a parent until the stream from the new parent was open.
        took_ms: f64,
    },
    /// This node has lost its parent on a track, and looks for another.
    ParentLost {
        /// The track.
        track: String,
        /// The former parent.
        peer_id: String,
        /// The reason why the parent was lost.
        reason: String,
    },
    /// A peer forwarded or promised objects that the origin has not signed. It is avoided as a parent for ten minutes.
    PeerLied {
        /// The track.
        track: String,
        /// The peer.
        peer_id: String,
    },
    /// Objects arrive again after the parent was lost.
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
        /// The reason why no parent was found. The node keeps trying.
        reason: String,
    },
    /// A child was asked to find another parent.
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
        /// The number of children that were redirected.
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
        /// The publishing rate, in bytes per second.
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
        /// The reason why the child is gone.
        reason: String,
    },
    /// A publication of the track has begun: the first one, one by another origin, or a restart.
    OriginChanged {
        /// The track.
        track: String,
        /// The origin.
        origin: String,
        /// The epoch: the number of this publication of the track.
        epoch: u64,
    },
    /// Objects are missing: no reachable node still holds them.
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
        /// The reason for the failure.
        reason: String,
    },
    /// A library job has started, made progress or ended.
    LibraryJob {
        /// The job.
        id: u64,
        /// The kind of job, as in `banyan.job/v1`.
        kind: String,
        /// The name of the job's package.
        name: String,
        /// The job's state, as in `banyan.job/v1`.
        state: String,
        /// The job's current phase, as in `banyan.job/v1`.
        phase: String,
        /// Bytes done.
        bytes: u64,
        /// The job's total size in bytes; 0 while unknown.
        bytes_total: u64,
    },
    /// The packages offered by this node or by a peer have changed.
    LibraryChanged {
        /// Packages in the whole mesh, each counted once.
        packages: u64,
    },
    /// A user event that was broadcast to the mesh. A node reports each one only once.
    User {
        /// The event's id, which is unique in the mesh.
        id: String,
        /// The sender.
        from: String,
        /// The event's name.
        name: String,
        /// The event's payload.
        payload: String,
    },
    /// Events are missing at this position. The reader was too slow, the requested events have been evicted, or user events
    /// were sent while this node was disconnected.
    Missed {
        /// The number of missing events. It is an upper bound if the reader requested the events since a given time.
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
