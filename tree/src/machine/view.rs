//! The getters and the invariants of a tree.

use std::{collections::BTreeSet, time::Instant};

use banyan_gossip::{PeerId, Role, TrackEntry, TrackName};

use super::{LocalRole, Tree};
use crate::{Context, Load, Source, State, message::PATH_MAX};

impl Tree {
    pub(super) fn current_state(&self, now: Instant) -> State {
        match self.role {
            LocalRole::Idle => State::Idle,
            LocalRole::Origin { .. } => State::Origin,
            LocalRole::Member if self.parent().is_none() => State::Seeking { reason: self.upstream.stuck() },
            LocalRole::Member if self.is_fresh(now) => State::Attached,
            LocalRole::Member => State::Stalled,
        }
    }

    pub(super) fn current_entry(&self, now: Instant, cx: &Context<'_>) -> Option<TrackEntry> {
        let role = match self.role {
            LocalRole::Idle => return None,
            LocalRole::Origin { ended: false } => Role::Origin,
            LocalRole::Origin { ended: true } => Role::Ended,
            LocalRole::Member => Role::Member,
        };
        let depth = match self.role {
            LocalRole::Origin { .. } => Some(0),
            // Nodes in a cut-off subtree keep their depths until the origin counts as silent, so that a quick repair
            // causes no gossip. Meanwhile they refuse joins.
            _ if self.parent().is_some() && self.is_fresh(now) => self.upstream.last_depth(),
            _ => None,
        };
        let open = self.children.open().count();
        let free = if self.leaving.is_some() { 0 } else { self.free_slots(cx) };
        Some(TrackEntry {
            role,
            origin: self.source.map(|source| source.origin),
            epoch: self.source.map_or(0, |source| source.epoch),
            depth,
            parent: self.parent(),
            children: u16::try_from(open).unwrap_or(u16::MAX),
            free,
            volunteer: self.volunteer,
        })
    }

    /// This node's entry for the track, to be published in its row (gossiped peer-table entry); `None` if the node is not in the
    /// track.
    #[must_use]
    pub fn entry(&self) -> Option<TrackEntry> {
        self.shown.clone()
    }

    /// The track.
    #[must_use]
    pub const fn track(&self) -> &TrackName {
        &self.track
    }

    /// The peer that feeds this node.
    #[must_use]
    pub fn parent(&self) -> Option<PeerId> {
        self.upstream.parent().map(|parent| parent.peer)
    }

    /// Distance from the origin; `None` while not attached to a live origin.
    #[must_use]
    pub fn depth(&self) -> Option<u8> {
        self.shown.as_ref()?.depth
    }

    /// This node's ancestors, topmost first. The list begins at the origin unless the node's subtree is cut off from it.
    /// It is empty at the origin, and at a node without a parent.
    #[must_use]
    pub fn root_path(&self) -> &[PeerId] {
        self.upstream.parent().map_or(&[], |parent| &parent.path)
    }

    /// The children whose data streams are open, with their tickets.
    pub fn children(&self) -> impl Iterator<Item = (PeerId, u64)> {
        self.children.open()
    }

    /// Whether `peer` is among the [`children`](Self::children).
    #[must_use]
    pub fn has_child(&self, peer: &PeerId) -> bool {
        self.children.is_open(peer)
    }

    /// Slots that this tree holds: its children and its reservations.
    #[must_use]
    pub fn slots_held(&self) -> usize {
        self.children.len()
    }

    /// Parents chosen in advance.
    #[must_use]
    pub fn backups(&self) -> &[PeerId] {
        self.backups.list()
    }

    /// The publication that is followed.
    #[must_use]
    pub const fn source(&self) -> Option<Source> {
        self.source
    }

    /// The state of this node in the track.
    #[must_use]
    pub const fn state(&self) -> State {
        self.state
    }

    /// Whether this node only relays the track, without a subscriber of its own.
    #[must_use]
    pub const fn is_volunteer(&self) -> bool {
        self.volunteer
    }

    /// Whether this node is leaving the track.
    #[must_use]
    pub const fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// The number of messages dropped because no honest peer sends them.
    #[must_use]
    pub const fn malformed(&self) -> u64 {
        self.malformed
    }

    /// The peers whose links this tree uses: parent, children, backups, and the current candidate.
    #[must_use]
    pub fn link_peers(&self) -> BTreeSet<PeerId> {
        let asked = self.upstream.candidate();
        let upstream = self.parent().into_iter().chain(asked).chain(self.recruiting.asked);
        upstream.chain(self.children.peers()).chain(self.backups().iter().copied()).collect()
    }

    /// The track's rate and the limits that follow from it, as the origin reports them.
    #[must_use]
    pub const fn load(&self) -> Load {
        self.shape.load
    }

    /// Whether this node has refused an unattached peer for lack of a slot since `then`.
    #[must_use]
    pub fn turned_away_since(&self, then: Instant) -> bool {
        self.children.turned_away_since(then)
    }

    /// The number of children that are not shed, reservations included.
    #[must_use]
    pub fn staying(&self) -> u16 {
        self.children.staying()
    }

    /// Whether the link of a child was found to be too slow for the track.
    #[must_use]
    pub fn is_slow(&self, now: Instant, child: &PeerId) -> bool {
        self.fit.is_slow(now, child)
    }

    /// Whether `child` is shed (told to find another parent), and gets only the bandwidth that the other children leave.
    #[must_use]
    pub fn is_deferred(&self, child: &PeerId) -> bool {
        self.children.is_deferred(child)
    }

    /// The number of children that the uplink is known to carry.
    #[must_use]
    pub const fn proven_children(&self) -> u16 {
        self.fit.proven()
    }

    /// The number of tree levels below this node. A child with only a reservation counts too, with its subtree.
    #[must_use]
    pub fn height(&self) -> u8 {
        self.children.height()
    }

    /// Whether a former child of `lost` has sent this node a join request, or is fed by this node.
    #[must_use]
    pub fn has_met_orphan_of(&self, lost: &PeerId) -> bool {
        self.children.has_met_orphan_of(lost)
    }

    /// The parent that this node has lost; `None` once the node has a new parent.
    #[must_use]
    pub const fn lost_parent(&self) -> Option<PeerId> {
        self.upstream.lost()
    }

    /// Checks the invariants that must hold after every step.
    ///
    /// # Panics
    /// If an invariant is violated. The message names it.
    pub fn assert_invariants(&self) {
        assert!(!self.children.contains(&self.me), "a node is not its own child");
        assert!(!self.root_path().contains(&self.me), "a node does not stand in its own root path");
        assert!(self.root_path().len() <= PATH_MAX, "a root path is bounded");
        if let Some(parent) = self.upstream.parent() {
            assert_eq!(parent.path.last(), Some(&parent.peer), "a root path ends at the parent");
            assert!(!self.children.contains(&parent.peer), "the parent is not a child");
            assert_eq!(self.role, LocalRole::Member, "only members have parents");
            assert!(!self.upstream.has_given_up(), "another parent was parted from");
            assert!(parent.path.len() <= usize::from(self.config.max_depth) || !self.is_attached(), "depth is limited");
        }
        if self.upstream.is_searching() {
            assert_eq!(self.role, LocalRole::Member, "only members look for parents");
            assert!(self.leaving.is_none(), "who leaves looks for no parent");
        }
        if self.role == LocalRole::Member && self.leaving.is_none() && self.parent().is_none() {
            assert!(self.upstream.is_searching(), "a member without a parent looks for one");
        }
        assert!(self.backups().len() <= crate::BACKUPS_MAX, "backups are bounded");
        assert!(!self.backups().contains(&self.me), "a node is not its own backup");
        if self.volunteer {
            assert_ne!(self.role, LocalRole::Origin { ended: false }, "who publishes is no volunteer");
            assert!(self.recruiting.at.is_none(), "a volunteer recruits no other");
        }
        if self.left {
            assert!(self.children.is_empty() && self.parent().is_none(), "who has left holds nothing");
            assert!(!self.upstream.has_given_up(), "nor anybody");
        }
    }
}
