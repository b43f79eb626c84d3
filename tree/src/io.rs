//! The inputs and outputs of a tree.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, table::PeerTable};

use crate::{Event, Load, Message, Rules, SlotPool};

/// The state of the node that a tree reads or changes.
pub struct Context<'a> {
    /// The peer table.
    pub peers: &'a PeerTable,
    /// The slots that all trees of the node share.
    pub slots: &'a mut SlotPool,
    /// The node's links.
    pub links: &'a dyn Links,
}

impl fmt::Debug for Context<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("slots", self.slots).finish_non_exhaustive()
    }
}

/// The control links of a node.
pub trait Links {
    /// Whether there is a link to this peer.
    fn linked(&self, peer: &PeerId) -> bool;
    /// Whether the link has been silent since an [`Input::Lost`]. Such a peer is not asked.
    fn silent(&self, _peer: &PeerId) -> bool {
        false
    }
    /// The time at which a linked peer was last heard, if known.
    fn last_heard(&self, _peer: &PeerId) -> Option<Instant> {
        None
    }
    /// The peers that feed this node on any track. They already hold a slot for this node, even if their rows (gossiped
    /// peer-table entries) show none free.
    fn feeders(&self) -> &[PeerId] {
        &[]
    }
    /// The number of peers that the node's trees have dialled in the second before `now`.
    fn recent_dials(&self, _now: Instant) -> u32 {
        0
    }
    /// The round-trip time of the link to `peer`, if known.
    fn rtt(&self, peer: &PeerId) -> Option<Duration>;
}

/// An input to a tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// This node publishes the track.
    Publish {
        /// The epoch (publication number); must be greater than that of any earlier publication.
        epoch: u64,
    },
    /// The publication is complete: children are still served and accepted.
    EndPublish,
    /// This node wants the track.
    Subscribe,
    /// Relay the track for as long as other nodes need this relay.
    /// Ignored if the node is in the track already. [`Input::Subscribe`] turns a volunteer into an ordinary member.
    Volunteer,
    /// This node no longer wants the track. The tree sends its children to other parents, then emits [`Output::Left`].
    Unsubscribe,
    /// The node's ring buffer can now serve the objects `oldest..next`. Pass this input at most 20 times a second.
    Ring {
        /// Oldest object id held.
        oldest: u64,
        /// The id of the next object; 0 if no object has been received yet.
        next: u64,
    },
    /// The data stream from a parent has delivered objects up to `next`. Needed only while a parent is [on
    /// trial](crate::Tree::on_trial). Pass this input at most 20 times a second.
    Delivered {
        /// The ticket (session id) of the stream.
        ticket: u64,
        /// The id of the newest object on this stream, plus one.
        next: u64,
    },
    /// A message came.
    Message {
        /// The peer at the other end of the link.
        from: PeerId,
        /// The message.
        message: Message,
    },
    /// A control link is up. It may replace an earlier link to the same process.
    LinkUp {
        /// The linked peer.
        peer: PeerId,
    },
    /// A control link is gone.
    LinkDown {
        /// The formerly linked peer.
        peer: PeerId,
    },
    /// An [`Output::Connect`] could not be carried out.
    ConnectFailed {
        /// The dialled peer.
        peer: PeerId,
    },
    /// The parent has been silent for a moment. `Heard`, `Lost` or `LinkDown` follows.
    Silent {
        /// The parent.
        peer: PeerId,
    },
    /// A peer has been silent for too long to be a parent, though its link is still up. `Heard` or `LinkDown` follows.
    Lost {
        /// The peer.
        peer: PeerId,
    },
    /// A peer that was silent, or lost, was heard again.
    Heard {
        /// The peer.
        peer: PeerId,
    },
    /// A child opened its data stream.
    ChildOpened {
        /// The child.
        peer: PeerId,
        /// The ticket that the child presents.
        ticket: u64,
    },
    /// A child's data stream is gone.
    ChildClosed {
        /// The child.
        peer: PeerId,
        /// The ticket of the session.
        ticket: u64,
    },
    /// The data stream from a parent works.
    ParentOpened {
        /// The parent.
        peer: PeerId,
        /// The ticket that the parent issued.
        ticket: u64,
    },
    /// The data stream from a parent broke or was refused.
    ParentClosed {
        /// The parent.
        peer: PeerId,
        /// The ticket that the parent issued for this stream.
        ticket: u64,
    },
    /// A peer has forged data of the track. It is dropped as a parent, and excluded for a long time.
    Forged {
        /// The peer.
        peer: PeerId,
    },
    /// Rows of the table changed.
    TableChanged,
    /// The capacity of the node's slots changed.
    CapacityChanged,
    /// The measured load of the track that this node publishes.
    Load(Load),
    /// The node's uplink has bandwidth for at most `children_max` children of this track. Surplus children are shed (told to find
    /// another parent) at once.
    Fit {
        /// The maximum number of children.
        children_max: u16,
        /// Bytes a second that the uplink carries, if that was measured.
        uplink: Option<u64>,
    },
    /// The link of a child is too slow for the track.
    SlowChild {
        /// The child.
        peer: PeerId,
    },
    /// Whether the followed publication is reliable. Only then does this node accept orphans (nodes that have lost their parent)
    /// beyond its child limit, or wait for a parent that can continue its stream without a gap.
    Reliable(bool),
    /// Only a part of the newest object has arrived. This holds until the next [`Input::Ring`].
    NewestIsPartial,
    /// The number of children that the uplink is known to carry. Without this input there is no such limit.
    ProvenChildren(u16),
    /// Sets which links count as much slower than the others. Their nodes stay leaves until the track's rate is known.
    SlowLinks {
        /// The speed below which a link is slow, in bytes a second.
        below: u64,
        /// Whether this node's link is slow.
        is_own: bool,
    },
    /// An estimate of how many nodes want the track.
    Demand {
        /// The number of linked peers that ask about the track.
        askers: usize,
        /// The number of linked peers.
        links: usize,
    },
    /// A linked peer has reported a new position in the track (an *offer*). If it had refused earlier, it may be asked again.
    Offer(PeerId),
    /// Free this node's slot at its parent, by moving to a peer that already feeds this node on another track.
    Vacate,
    /// Send this node's only child to the parent, if this node prefers to be a leaf.
    StepAside,
    /// End one extra leaf (a second child in a chain) that no longer fits. The uplink estimates behind it may have been wrong.
    ReviewExtraLeaves,
    /// New access rules. The tree drops children that may not follow the track, and leaves an origin that may not publish it.
    Rules(Arc<Rules>),
    /// The node shuts down. The tree sends its children to other parents, then emits [`Output::Left`].
    Leave,
}

/// An action for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a message over the link to a peer.
    Send {
        /// The recipient.
        to: PeerId,
        /// The message.
        message: Message,
    },
    /// Get a link to a peer; answer with `LinkUp` or `ConnectFailed`.
    Connect {
        /// The peer to dial.
        peer: PeerId,
    },
    /// Open the data stream from a parent; answer with `ParentOpened` or `ParentClosed`. A stream
    /// from a former parent stays open until its `Close`.
    Open {
        /// The parent.
        parent: PeerId,
        /// The ticket to present to the parent.
        ticket: u64,
        /// The epoch of the publication.
        epoch: u64,
        /// The publisher.
        origin: PeerId,
        /// The depth that this node will have as a child of this parent.
        depth: u8,
    },
    /// Close the data stream from a parent. No input is expected in response.
    Close {
        /// The parent.
        parent: PeerId,
        /// The ticket of the session.
        ticket: u64,
        /// Whether the parent must keep this node's claim (its unacknowledged objects). If `true`, just drop the stream.
        /// If `false`, release the claim on the stream, but not at once, because a new parent may have dropped older
        /// objects. First wait until local readers have consumed the objects that the new parent had when its stream
        /// opened.
        owed: bool,
    },
    /// Feed a child.
    Serve {
        /// The child.
        child: PeerId,
        /// The ticket of the session.
        ticket: u64,
    },
    /// Lower a child's priority, so that it gets only spare bandwidth, or restore its priority.
    Defer {
        /// The child.
        child: PeerId,
        /// The ticket of the session.
        ticket: u64,
        /// Whether the child has the lower priority.
        deferred: bool,
    },
    /// Refuse the stream that a child opened.
    Reject {
        /// The child.
        child: PeerId,
        /// The ticket that the child presented.
        ticket: u64,
    },
    /// Stop feeding a child and close its stream. No input is expected in response.
    Drop {
        /// The child.
        child: PeerId,
        /// The ticket of the session.
        ticket: u64,
    },
    /// The value of [`Tree::entry`](crate::Tree::entry) has changed.
    RowChanged,
    /// An event for logs and views.
    Event(Event),
    /// This node has left the track. No further output follows.
    Left,
}
