//! Keeps a tree narrow until there is evidence for more children.
//!
//! A star of thirty overloads most uplinks, and its backlog then competes with the moves that relieve it. A narrow tree that
//! could have been wider costs a few milliseconds. So a node admits few children, unless
//!
//! - the track has proved light;
//! - the driver [raises the limit](crate::directive::Directive::ProvenChildren): the uplink is known to carry more, or a follower has no place;
//! - none of its children is a good relay, so that a refused peer would find no better place below.
//!
//! The limit only admits children. It never sheds any.

use banyan_gossip::{PeerId, table::PeerTable, unstable::RowExtension};

use super::Tree;

/// Whether a copy through `peer` would cross a shared medium twice: the peer is on Wi-Fi or behind a tunnel.
pub(crate) fn is_unwired(peers: &PeerTable, peer: &PeerId) -> bool {
    peers.extension(peer).is_some_and(RowExtension::is_unwired)
}

impl Tree {
    /// The number of children that the uplink is known to carry.
    #[doc(hidden)]
    #[must_use]
    pub const fn proven_children(&self) -> u16 {
        self.proven
    }

    /// Whether the track may be heavy, and the uplink is not known to carry every child.
    pub(super) fn is_cautious(&self) -> bool {
        self.proven < u16::MAX && !self.shape.is_proved_light()
    }

    /// The limit for new children that follows from the lack of evidence.
    pub(super) fn cautious_max(&self) -> u16 {
        let has_relay = || self.children.values().any(|child| child.is_good_relay && child.shed.is_none());
        if self.is_cautious() && has_relay() { self.proven } else { u16::MAX }
    }
}
