//! The *shape* (fan-out) that a track's rate and the uplinks force on its tree. A track is *light* if its rate is too low to load
//! a link, and otherwise *heavy*. It is *unpaced* if it is published at full speed, and otherwise *paced*.
//!
//! | an uplink carries | the tree is | test |
//! |---|---|---|
//! | any number of children | as flat as the slots allow | [`Shape::is_light`] |
//! | several children | as flat as the uplinks allow | none of these |
//! | one child, or the track is unpaced | *tight*: free places are rare | [`Shape::is_tight`] |
//! | one child, also of an unpaced track | a *chain* | [`Shape::is_chain`] |

use banyan_gossip::{PeerId, table::PeerTable};

use crate::{ChildLimit, Load};

/// The facts from which the shape of a tree follows.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Shape {
    /// The track's rate and the limits that follow from it, as the parent reports them or the origin measures them.
    pub(crate) load: Load,
    /// This node's measured uplink, in bytes a second.
    pub(crate) uplink: Option<u64>,
    /// Whether the followed publication is reliable.
    pub(crate) is_reliable: bool,
}

impl Shape {
    // --- The track ---------------------------------------------------------------------------

    /// Whether the track's rate is unknown, or too low to load a link.
    pub(crate) const fn is_light(&self) -> bool {
        self.load.is_light()
    }

    /// Whether the track is published at full speed, so that it takes all the bandwidth of a link.
    pub(crate) const fn is_unpaced(&self) -> bool {
        self.load.is_unpaced()
    }

    /// Whether the track is paced and heavy, so that a node behind a full link can lag by seconds.
    pub(crate) const fn can_lag(&self) -> bool {
        !self.is_light() && !self.is_unpaced()
    }

    /// Whether the track must not have gaps. An unpaced track is always reliable.
    pub(crate) const fn is_lossless(&self) -> bool {
        self.is_reliable || self.is_unpaced()
    }

    // --- The tree ----------------------------------------------------------------------------

    /// Whether the track takes most of the upload bandwidth of this node's ancestors.
    pub(crate) fn is_tight(&self) -> bool {
        self.load.tight_uplink().is_some() || self.is_unpaced()
    }

    /// Whether a node may feed only one child, so that the tree must be a chain.
    pub(crate) fn is_chain(&self) -> bool {
        match self.load.child_limit {
            Some(ChildLimit::Everywhere(most)) => most == 1,
            _ => self.best_uplink().is_some_and(|uplink| self.load.fitting_into(uplink) <= 1),
        }
    }

    /// Whether this node has not measured its uplink, and the origin wants a chain for a paced track. The node then does not wait
    /// for its own uplink to fill, which would happen only after all nodes above it have shed a child.
    pub(crate) fn is_told_to_chain(&self) -> bool {
        self.load.full && self.uplink.is_none() && self.is_chain()
    }

    // --- The nodes ---------------------------------------------------------------------------

    /// The fastest uplink that was measured at this node or its ancestors, in bytes a second.
    pub(crate) fn best_uplink(&self) -> Option<u64> {
        self.uplink.max(self.load.uplink)
    }

    /// Whether `peer` prefers to be a leaf, and the track is heavy enough for that to matter.
    pub(crate) fn prefers_leaf(&self, peers: &PeerTable, peer: &PeerId) -> bool {
        !self.is_light() && peers.live(peer).is_some_and(|row| row.prefers_leaf)
    }

    /// Whether orphans (nodes that have lost their parent) are accepted beyond the child limit. On a live track a gap costs less
    /// than a surplus child, which would delay this node's whole subtree.
    pub(crate) fn is_tight_and_reliable(&self) -> bool {
        self.is_tight() && self.is_lossless()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rising_rate_makes_a_tree_heavy_then_a_chain() {
        for (rate, expected) in
            [(1_000, [true, false, false]), (100_000, [false, false, false]), (600_000, [false, true, true])]
        {
            let load = Load { rate, uplink: Some(1_000_000), ..Load::default() };
            let shape = Shape { load, ..Shape::default() };
            assert_eq!([shape.is_light(), shape.is_tight(), shape.is_chain()], expected, "{rate}");
        }
    }
}
