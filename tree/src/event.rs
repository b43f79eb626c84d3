//! The events and states of a tree, for logs and views.

use std::{fmt, time::Duration};

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

use crate::RefuseReason;

/// An event in a tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// This node has a new parent.
    Attached {
        /// The parent.
        parent: PeerId,
        /// The former parent, if this node was attached to it until now.
        from: Option<PeerId>,
        /// Distance from the origin.
        depth: u8,
        /// Why a parent was sought.
        reason: MoveReason,
        /// The number of candidates asked.
        tries: u32,
        /// The time from the start of the search to the open stream.
        took: Duration,
    },
    /// This node has lost its parent.
    Detached {
        /// The former parent.
        parent: PeerId,
        /// Why.
        reason: DetachReason,
    },
    /// A child opened its stream.
    ChildJoined {
        /// The child.
        child: PeerId,
    },
    /// A child is gone.
    ChildLeft {
        /// The child.
        child: PeerId,
        /// Why.
        reason: DetachReason,
    },
    /// A child was told to find another parent.
    ChildShed {
        /// The child.
        child: PeerId,
        /// The peers that the child was told to ask, in order.
        to: Vec<PeerId>,
        /// Why.
        reason: ShedReason,
    },
    /// This node has no working parent. Reported once for each change of the reason.
    Stuck {
        /// Why.
        reason: StuckReason,
    },
    /// The tree follows another publication.
    OriginChanged {
        /// The origin.
        origin: PeerId,
        /// The epoch of the publication.
        epoch: u64,
    },
}

/// Why a node looks for a parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveReason {
    /// The node has had no parent yet.
    Joined,
    /// The link or the data stream of the parent broke, or the parent ended the session.
    ParentLost,
    /// The parent was silent for a moment.
    ParentSilent,
    /// The peer table says that the parent is gone.
    ParentGone,
    /// A place nearer to the origin is free.
    MovedUp,
    /// The parent asked this node to find another parent (*shed* it).
    Shed,
    /// The track was published anew.
    OriginChanged,
    /// The parent delivered nothing. It is replaced if another peer delivers objects meanwhile.
    Withheld,
    /// The node's subtree has been cut off from the origin for a long time.
    Stalled,
    /// The node found itself in its own root path.
    Loop,
    /// The node's depth exceeded the limit.
    TooDeep,
}

impl fmt::Display for MoveReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Joined => "joined",
            Self::ParentLost => "parent_lost",
            Self::ParentSilent => "parent_silent",
            Self::ParentGone => "parent_gone",
            Self::MovedUp => "moved_up",
            Self::Shed => "shed",
            Self::OriginChanged => "origin_changed",
            Self::Withheld => "withheld",
            Self::Stalled => "stalled",
            Self::Loop => "loop",
            Self::TooDeep => "too_deep",
        })
    }
}

/// Why a child was *shed*: told to find another parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShedReason {
    /// The node's capacity was lowered. The slot pool tracks children that are shed for this reason.
    Capacity,
    /// The node's uplink has no bandwidth for the child.
    Link,
    /// The child cannot relay, and its slot goes to a peer that can.
    Newcomer,
    /// The node leaves the track.
    Leaving,
}

impl fmt::Display for ShedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Capacity => "capacity_lowered",
            Self::Link => "uplink_full",
            Self::Newcomer => "makes_room",
            Self::Leaving => "leaving",
        })
    }
}

/// Why a session of parent and child ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DetachReason {
    /// The link between the two broke.
    LinkDown,
    /// The parent was silent for too long.
    Silent,
    /// The parent withheld objects that another peer delivered. Used only by the child, and never sent.
    #[serde(skip)]
    Withheld,
    /// The data stream broke or was refused.
    StreamClosed,
    /// The parent forwarded objects that the origin has not published.
    Forged,
    /// The child has another parent. Never sent in a message: a child announces its move on the data stream.
    Moved,
    /// The child does not need the slot that was reserved for it.
    Cancelled,
    /// The child or the parent leaves the track.
    Leaving,
    /// The origin stopped publishing.
    OriginLeft,
    /// Parent and child follow different publications of the track.
    OriginChanged,
    /// The parent lowered its capacity, or needs the slot for a peer that can relay.
    Shed,
    /// The child sent a new join request.
    Superseded,
    /// The child is in its own root path.
    Loop,
    /// The child's subtree reaches below the depth limit.
    TooDeep,
    /// The sender's rules forbid the child to follow the track, or the origin to publish it.
    Forbidden,
}

impl fmt::Display for DetachReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LinkDown => "link_down",
            Self::Silent => "silent",
            Self::Withheld => "withheld",
            Self::StreamClosed => "stream_closed",
            Self::Forged => "forged",
            Self::Moved => "moved",
            Self::Cancelled => "cancelled",
            Self::Leaving => "leaving",
            Self::OriginLeft => "origin_left",
            Self::OriginChanged => "origin_changed",
            Self::Shed => "shed",
            Self::Superseded => "superseded",
            Self::Loop => "loop",
            Self::TooDeep => "too_deep",
            Self::Forbidden => "forbidden",
        })
    }
}

/// Why a node has no working parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StuckReason {
    /// No live peer publishes the track.
    NoOrigin,
    /// No other node is known to be attached to the origin.
    NobodyAttached,
    /// Every slot is taken, or the uplinks carry no further child.
    AllFull,
    /// Only peers at the depth limit have free slots.
    DepthLimit,
    /// Only this node's descendants have free slots.
    OnlyDescendants,
    /// All peers with free slots have refused. Holds the reason that the last one gave.
    Refused(RefuseReason),
    /// No peer with a free slot can be reached.
    Unreachable,
    /// The node has a parent, but the origin has not been heard of for a while.
    OriginSilent,
    /// This node's rules forbid the track's publisher.
    OriginForbidden,
}

impl fmt::Display for StuckReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoOrigin => f.write_str("no live peer publishes the track"),
            Self::NobodyAttached => f.write_str("nobody known is attached to the origin"),
            Self::AllFull => f.write_str("every slot is taken, or the uplinks of the relays carry no further child"),
            Self::DepthLimit => f.write_str("only peers at the depth limit have free slots"),
            Self::OnlyDescendants => f.write_str("only peers below this node have free slots"),
            Self::Refused(reason) => write!(f, "every candidate refused; the last one: {reason}"),
            Self::Unreachable => f.write_str("no candidate can be reached"),
            Self::OriginSilent => f.write_str("the origin has not been heard of for a while"),
            Self::OriginForbidden => f.write_str("who publishes the track may not, by this node's rules"),
        }
    }
}

/// The state of a node in a tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The node is not in the track.
    Idle,
    /// The node publishes the track.
    Origin,
    /// The node is fed, and the origin is alive.
    Attached,
    /// The node has no parent.
    Seeking {
        /// Why the node has no parent; `None` before the first search has ended.
        reason: Option<StuckReason>,
    },
    /// The node has a parent, but the origin has not been heard of for a while.
    Stalled,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Idle => f.write_str("idle"),
            Self::Origin => f.write_str("origin"),
            Self::Attached => f.write_str("attached"),
            Self::Seeking { reason: None } => f.write_str("seeking"),
            Self::Seeking { reason: Some(reason) } => write!(f, "seeking: {reason}"),
            Self::Stalled => f.write_str("stalled"),
        }
    }
}
