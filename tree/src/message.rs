//! The messages between the trees of two linked nodes.
//!
//! Messages between two nodes arrive in order; nothing is assumed of the order between different pairs.

use std::{collections::BTreeSet, fmt};

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

use crate::{DetachReason, Load, Source};

/// Longest root path.
pub const PATH_MAX: usize = 250;
/// Maximum number of backups that a parent names.
pub const BACKUPS_MAX: usize = 4;
/// Maximum number of peers that a refusal suggests.
pub const TRY_INSTEAD_MAX: usize = 3;

/// One message about one track.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// A request to a candidate to feed the sender.
    Join {
        /// The request id, chosen by the asker and echoed in the response.
        request: u64,
        /// The publication that the asker follows; a parent that follows an older one refuses.
        source: Option<Source>,
        /// Levels below the asker; 0 if it has no children.
        height: u8,
        /// First object id that the asker needs; `None` accepts any start.
        need: Option<u64>,
        /// Whether the asker has lost its parent, or is about to. If so, it may take a slot that is reserved for repairs.
        repair: bool,
        /// The asker's lost parent, if that is silent or no longer linked.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lost: Option<PeerId>,
    },
    /// The answer to a `Join`: a slot is reserved, and the data stream may be opened.
    Accept {
        /// The request id of the `Join`.
        request: u64,
        /// Identifies the reservation, and later the session.
        ticket: u64,
        /// The asker's root path: origin first, the sender last.
        path: Vec<PeerId>,
        /// The publication that the sender follows.
        source: Source,
        /// Time since the sender last heard of the origin, in milliseconds.
        origin_age_ms: u64,
        /// Other children of the sender.
        backups: Vec<PeerId>,
    },
    /// The negative answer to a `Join`.
    Refuse {
        /// The request id of the `Join`.
        request: u64,
        /// Why.
        reason: RefuseReason,
        /// Peers that may have room.
        try_instead: Vec<PeerId>,
    },
    /// A child's new root path.
    Path {
        /// Topmost ancestor first, the sender last. It begins at the origin unless the sender's
        /// fragment is detached.
        path: Vec<PeerId>,
        /// The publication that the sender follows.
        source: Source,
        /// Other children of the sender.
        backups: Vec<PeerId>,
    },
    /// A heartbeat to a child, valid until the next. On a light (low-rate) track it is sent only when its content changes.
    #[serde(rename = "Pulse")]
    Heartbeat {
        /// Time since the sender last heard of the origin, in milliseconds.
        origin_age_ms: u64,
        /// The track's load, once it is measured.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        load: Option<Load>,
    },
    /// The new height of the sender's subtree, sent to its parent.
    Height {
        /// The levels below the sender; 0 if it has no children.
        height: u8,
        /// The node below the sender at which a chain would continue; `None` if that is the sender itself, or unknown.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        last: Option<PeerId>,
    },
    /// The end of a session, sent by either side.
    Detach {
        /// Names the session.
        ticket: u64,
        /// Why.
        reason: DetachReason,
    },
    /// A notice to a child that it will be dropped soon, and must find another parent.
    Shed {
        /// Peers that may have room.
        try_instead: Vec<PeerId>,
    },
    /// A request to a child to move into another site. The child stays if it finds no place there.
    Redirect {
        /// The peer in that site that the child asks first.
        to: PeerId,
    },
    /// A request to a peer outside of the track to relay it, because every slot is taken.
    #[serde(rename = "Summon")]
    RelayRequest {
        /// The publication that the sender follows.
        source: Source,
    },
    /// The answer to a `RelayRequest`.
    #[serde(rename = "Summoned")]
    RelayResponse {
        /// The reason for a refusal. `None` if the peer relays the track; its row (gossiped peer-table entry) will show when it
        /// has a free slot.
        refused: Option<RelayRefusal>,
    },
}

/// Why a node does not become a volunteer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RelayRefusal {
    /// The peer relays only tracks that it follows.
    #[error("relays only what it follows")]
    Never,
    /// The peer is in the track already, and may be asked like any member.
    #[error("is in the track already")]
    Inside,
    /// The peer has too few free slots to be of use.
    #[error("too few free slots")]
    Full,
    /// The peer has reached its limit of tracks relayed as a volunteer, or its row has no room for another track.
    #[error("relays too many tracks")]
    TooManyTracks,
    /// The sender has asked too often.
    #[error("asked too often")]
    TooOften,
    /// The peer knows no such publication.
    #[error("knows no such publication")]
    NoOrigin,
    /// The peer does not know the sender as a live member.
    #[error("does not know the asker")]
    Stranger,
    /// The peer is leaving the mesh.
    #[error("leaving")]
    Leaving,
    /// The peer's rules forbid it: the origin may not publish the track, or the sender or the peer may not follow it.
    #[error("its rules forbid it")]
    Forbidden,
}

/// Why a parent does not take a child.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefuseReason {
    /// The peer is not in the track.
    NotHere,
    /// The peer follows an older publication.
    OldSource,
    /// The peer is not attached to a live origin itself, or lags far behind an asker that can stay where it is.
    Detached,
    /// The peer has no free slot for this kind of request.
    Full,
    /// The asker's subtree would reach below the depth limit.
    TooDeep,
    /// The asker is an ancestor of the peer.
    Ancestor,
    /// The peer's ring buffer no longer holds the object that the asker needs.
    Behind,
    /// Both nodes have asked each other at the same time, and the peer is moving below the asker.
    Crossing,
    /// The peer is leaving the track.
    Leaving,
    /// The peer's rules forbid the asker to follow the track.
    Forbidden,
}

impl fmt::Display for RefuseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotHere => "not in the track",
            Self::OldSource => "follows an older publication",
            Self::Detached => "not attached to the origin, or far behind",
            Self::Full => "no free slot",
            Self::TooDeep => "depth limit",
            Self::Ancestor => "would be a loop",
            Self::Behind => "no longer holds the needed objects",
            Self::Crossing => "moving itself",
            Self::Leaving => "leaving",
            Self::Forbidden => "its rules do not let this node follow the track",
        })
    }
}

impl Message {
    /// Whether the message is within the limits that decoding does not enforce. An honest peer sends no other.
    pub(crate) fn is_well_formed(&self, from: &PeerId) -> bool {
        match self {
            Self::Accept { path, source, backups, .. } => {
                is_valid_path(path, from) && path[0] == source.origin && backups.len() <= BACKUPS_MAX
            }
            Self::Path { path, backups, .. } => is_valid_path(path, from) && backups.len() <= BACKUPS_MAX,
            Self::Refuse { try_instead, .. } | Self::Shed { try_instead } => try_instead.len() <= TRY_INSTEAD_MAX,
            Self::Join { .. }
            | Self::Heartbeat { .. }
            | Self::Height { .. }
            | Self::Detach { .. }
            | Self::Redirect { .. }
            | Self::RelayRequest { .. }
            | Self::RelayResponse { .. } => true,
        }
    }

    /// The response to this message from a node that is not in the track; `None` if the message needs no response.
    #[must_use]
    pub fn response_outside_track(&self) -> Option<Self> {
        match self {
            Self::Join { request, .. } => {
                Some(Self::Refuse { request: *request, reason: RefuseReason::NotHere, try_instead: Vec::new() })
            }
            Self::Accept { ticket, .. } => Some(Self::Detach { ticket: *ticket, reason: DetachReason::Cancelled }),
            _ => None,
        }
    }
}

/// Whether a root path is bounded, ends at its sender, and names no peer twice.
fn is_valid_path(path: &[PeerId], from: &PeerId) -> bool {
    path.len() <= PATH_MAX && path.last() == Some(from) && path.iter().collect::<BTreeSet<_>>().len() == path.len()
}
