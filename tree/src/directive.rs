//! The successor of [`Input`](crate::Input), which is released and cannot grow.

use banyan_gossip::PeerId;

/// An input from the parts of a node that see all of its tracks, links and sites. A plain tree needs none of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Directive {
    /// Whether the followed publication is reliable. Only then does this node rescue orphans, or wait for a place without
    /// a gap.
    Reliable(bool),
    /// Only a part of the newest object has arrived. This holds until the next [`Input::Ring`](crate::Input::Ring).
    NewestIsPartial,
    /// The number of children that the uplink is known to carry. Without this directive there is no such limit.
    ProvenChildren(u16),
    /// Which links are much slower than the others. Their nodes are leaves until the track's rate shows what they carry.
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
    /// A linked peer has made a new offer. If the peer had refused earlier, it may be asked again.
    Offer(PeerId),
    /// Free this node's slot at its parent, by moving to a peer that already feeds this node on another track.
    Vacate,
    /// Send this node's only child to the parent, if this node prefers to be a leaf.
    StepAside,
    /// End one spur that no longer fits. The estimates on which a spur rests may have been too low or too high.
    ReviewSpurs,
    /// The path to a far child is too slow for the track, and a link between sites is the cause. The child may relay
    /// again, and is sent to another site.
    NarrowPath {
        /// The child.
        child: PeerId,
        /// Whether any other site that this site feeds will do, because the order of the sites has failed.
        any_order: bool,
    },
}

/// The result of a [`Directive`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// The tree has nothing to do for now.
    None,
    /// The tree has acted.
    Acted,
    /// The tree has acted, and a child is about to move.
    ChildMoves,
}
