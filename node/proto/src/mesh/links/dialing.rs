//! Dialling the links that are needed, and releasing idle ones.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::{State, Tree};

use crate::mesh::{Control, Mesh};

/// Idle time after which this node proposes to the peer to close an unused link.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between scans for idle links.
pub(in crate::mesh) const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(2_500);
/// The idle timeout is divided by this while a node has more than twice as many unused links as it may keep.
const CROWDED_IDLE_DIVISOR: u32 = 6;

impl Mesh {
    /// Dials `peer` for the tree of `track`, unless it is linked or already being dialled.
    pub(in crate::mesh) fn connect(&mut self, now: Instant, track: &TrackName, peer: PeerId) {
        if self.links.link(&peer).is_some() || peer == self.me {
            return;
        }
        if self.connector.is_dialling(&peer) {
            self.wanted_links.insert(peer);
        } else if let Some(dial) = self.connector.dial_now(now, self.gossip.table(), peer) {
            self.wanted_links.insert(peer);
            self.links.note_dial(now);
            self.outputs.push_back(dial);
        } else {
            self.tree_input(now, track, banyan_tree::Input::ConnectFailed { peer });
        }
    }

    /// Dials `peer` for a probe, a survey or a query. The link is released like any other once it is surplus.
    pub(in crate::mesh) fn dial_briefly(&mut self, now: Instant, peer: PeerId) {
        if !self.connector.is_dialling(&peer)
            && let Some(dial) = self.connector.dial_now(now, self.gossip.table(), peer)
        {
            self.outputs.push_back(dial);
        }
    }

    /// Whether the link to `peer`, which is being dialled, justifies a relayed connection (a circuit). It does if the local user
    /// holds the link, or if a tree has asked for it while some tree has no parent. A tree with a parent only looks for a backup
    /// or a better place.
    #[must_use]
    pub fn needs_link(&self, peer: &PeerId) -> bool {
        self.held.contains(peer) || (self.wanted_links.contains(peer) && self.trees.values().any(is_unfed))
    }

    /// Takes the peer that has last suspected this node. It may have failed to dial this node, and need a link.
    pub const fn take_accuser(&mut self) -> Option<PeerId> {
        self.gossip.take_accuser()
    }

    pub(in crate::mesh) fn reconcile(&mut self, now: Instant) {
        // In a large mesh, links that trees use still count as random links. If each were replaced by a new random link, all
        // nodes would end up linked to each other.
        let in_use = if self.budget.is_sparse() { BTreeSet::new() } else { self.links_in_use() };
        let random = self.links.iter().filter(|(peer, _)| !in_use.contains(peer)).count();
        self.outputs.extend(self.connector.reconcile(now, self.gossip.table(), &self.links, random));
    }

    /// Proposes to close surplus idle links; otherwise a bootstrap node would keep a link to every peer. With many links the
    /// timeout is shorter: each link costs both ends a ping a second, and adds one more copy of each broadcast.
    pub(in crate::mesh) fn release_idle_links(&mut self, now: Instant) {
        self.next_idle_check = now + IDLE_CHECK_INTERVAL;
        let in_use = self.links_in_use();
        for peer in &in_use {
            if let Some(link) = self.links.link_mut(peer) {
                link.used = now;
            }
        }
        let random = self.links.iter().filter(|(peer, _)| !in_use.contains(peer)).count();
        let wanted = self.config.max_links;
        let surplus = random.saturating_sub(2 * wanted.max(1));
        // If random links are switched off, peers depend on their link to the bootstrap node.
        let crowded = wanted > 0 && random > 4 * wanted;
        let patience = if crowded { IDLE_TIMEOUT / CROWDED_IDLE_DIVISOR } else { IDLE_TIMEOUT };
        let idle = self.links.iter().filter(|(_, link)| now.saturating_duration_since(link.used) >= patience);
        let release = idle.filter(|(peer, _)| !in_use.contains(peer)).take(surplus);
        for peer in release.map(|(peer, _)| *peer).collect::<Vec<_>>() {
            self.send(peer, Control::Release);
        }
    }

    /// The peers whose links are used by a tree or held by the local user.
    pub(in crate::mesh) fn links_in_use(&self) -> BTreeSet<PeerId> {
        self.trees.values().flat_map(Tree::link_peers).chain(self.held.iter().copied()).collect()
    }
}

/// Whether `tree` seeks a parent, or has stalled.
fn is_unfed(tree: &Tree) -> bool {
    matches!(tree.state(), State::Seeking { .. } | State::Stalled)
}
