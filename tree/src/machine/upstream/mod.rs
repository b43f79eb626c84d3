//! The child's side of the tree. Only this folder changes the parent and the search for one.
//!
//! | file | question |
//! |---|---|
//! | [`search`] | what is the goal and the state of a search? |
//! | [`choose`], [`query`], [`exclusions`] | whom does it ask next? |
//! | [`seek`], [`answer`] | how does it ask, and what does it do with the answer? |
//! | [`repair`], [`backup`] | what happens when the parent fails, or sheds this node? |
//! | [`session`], [`lease`] | how does the session with a parent end, and is the origin alive? |
//! | [`moves`], [`withheld`] | when does a node with a parent look for another? |

mod answer;
pub(super) mod backup;
mod choose;
pub(super) mod exclusions;
mod lease;
pub(super) mod moves;
mod query;
mod repair;
pub(super) mod search;
mod seek;
mod session;
pub(super) mod withheld;

use std::collections::VecDeque;

use banyan_gossip::PeerId;

use self::{
    exclusions::Exclusions,
    search::{Goal, Opening, Phase, Search},
};
use crate::{MoveReason, RefuseReason, StuckReason};

/// The parent, the search for one, and the peers that are excluded.
#[derive(Debug, Default)]
pub(crate) struct Upstream {
    parent: Option<Parent>,
    /// The search for a (better) parent.
    search: Option<Search>,
    /// Peers not to be asked for now.
    pub(crate) exclusions: Exclusions,
    /// The lost parent; `None` once there is a new parent.
    lost: Option<PeerId>,
    /// The (peer, ticket) of the session with a parent that was abandoned because it was silent. The session is closed
    /// gracefully once another parent feeds this node. If the old parent was only slow, it then releases this node's
    /// claim.
    given_up: Option<(PeerId, u64)>,
    /// Depth when last attached.
    last_depth: Option<u8>,
    /// The (peer, request id) of each join request that has timed out, but whose response may still arrive.
    timed_out: VecDeque<(PeerId, u64)>,
    /// The number of searches that found no candidate; sets the backoff.
    failures: u32,
    /// The reason why there is no parent.
    stuck: Option<StuckReason>,
    /// The height and the tail of this node's subtree, as last sent to the parent.
    reported: (u8, Option<PeerId>),
}

/// The session with the parent.
#[derive(Debug)]
pub(crate) struct Parent {
    pub(crate) peer: PeerId,
    ticket: u64,
    /// Topmost ancestor first, the parent last.
    pub(crate) path: Vec<PeerId>,
    pub(crate) siblings: Vec<PeerId>,
    /// Whether the parent's last heartbeat said that the origin is alive.
    fresh: bool,
    /// Whether the parent's link is silent now.
    silent: bool,
    /// The peers that the parent named when it shed this node.
    shed: Option<Vec<PeerId>>,
}

impl Parent {
    fn grandparent(&self) -> Option<PeerId> {
        self.path.iter().rev().nth(1).copied()
    }
}

impl Upstream {
    // --- The parent --------------------------------------------------------------------------

    pub(crate) const fn parent(&self) -> Option<&Parent> {
        self.parent.as_ref()
    }

    pub(crate) const fn lost(&self) -> Option<PeerId> {
        self.lost
    }

    /// Whether the node has lost its parent, and has no new one yet.
    pub(crate) const fn is_orphan(&self) -> bool {
        self.parent.is_none() && self.lost.is_some()
    }

    /// Whether the session with a silent parent is still open.
    pub(crate) const fn has_given_up(&self) -> bool {
        self.given_up.is_some()
    }

    pub(crate) const fn last_depth(&self) -> Option<u8> {
        self.last_depth
    }

    /// The session with the parent, if that is `peer`.
    fn parent_mut(&mut self, peer: PeerId) -> Option<&mut Parent> {
        self.parent.as_mut().filter(|parent| parent.peer == peer)
    }

    fn is_session(&self, peer: PeerId, ticket: u64) -> bool {
        self.parent.as_ref().is_some_and(|parent| parent.peer == peer && parent.ticket == ticket)
    }

    // --- The search --------------------------------------------------------------------------

    pub(crate) const fn search(&self) -> Option<&Search> {
        self.search.as_ref()
    }

    pub(crate) fn goal(&self) -> Option<&Goal> {
        self.search().map(|search| &search.goal)
    }

    pub(crate) const fn is_searching(&self) -> bool {
        self.search.is_some()
    }

    pub(crate) fn is_searching_for(&self, reason: MoveReason) -> bool {
        self.goal().is_some_and(|goal| goal.reason == reason)
    }

    /// Whether a search with this goal is a *repair*: the parent is lost or about to be.
    pub(crate) const fn is_repair(&self, goal: &Goal) -> bool {
        self.is_orphan() || matches!(goal.reason, MoveReason::ParentSilent | MoveReason::ParentGone | MoveReason::Shed)
    }

    /// Whether the node seeks a parent because it has none, or is shed (told to find another parent).
    pub(crate) fn needs_new_parent(&self) -> bool {
        let seeks = self.goal().is_some_and(|goal| !goal.is_improvement());
        seeks && self.parent.as_ref().is_none_or(|parent| parent.shed.is_some())
    }

    /// Whether a search has run out of candidates since the node last got a parent.
    pub(crate) const fn has_failed(&self) -> bool {
        self.failures > 0
    }

    pub(crate) const fn stuck(&self) -> Option<StuckReason> {
        self.stuck
    }

    /// The peer that is being dialled, asked or opened.
    pub(crate) fn candidate(&self) -> Option<PeerId> {
        self.phase()?.peer()
    }

    pub(crate) fn phase(&self) -> Option<&Phase> {
        self.search().map(|search| &search.phase)
    }

    fn opening(&self) -> Option<&Opening> {
        match self.phase() {
            Some(Phase::Opening(opening)) => Some(opening),
            _ => None,
        }
    }

    fn opening_mut(&mut self) -> Option<&mut Opening> {
        match &mut self.search {
            Some(Search { phase: Phase::Opening(opening), .. }) => Some(opening),
            _ => None,
        }
    }

    /// The pending session, if its candidate is `peer`.
    fn opening_at(&mut self, peer: PeerId) -> Option<&mut Opening> {
        self.opening_mut().filter(|opening| opening.peer == peer)
    }

    fn is_opening(&self, peer: PeerId, ticket: u64) -> bool {
        self.opening().is_some_and(|opening| opening.peer == peer && opening.ticket == ticket)
    }

    /// Whether a search with this goal asks the backups, and may take the slots that are kept for repairs.
    const fn takes_repair_slots(&self, goal: &Goal) -> bool {
        self.is_repair(goal) && !goal.is_redirect()
    }

    /// Prevents two nodes from becoming each other's child. If each has asked the other, the node with the lower id
    /// refuses. A peer that has accepted this node counts as an ancestor.
    pub(crate) fn check_crossing(&self, me: PeerId, from: PeerId) -> Result<(), RefuseReason> {
        match self.phase() {
            Some(Phase::Asked { peer, .. }) if *peer == from && me < from => Err(RefuseReason::Crossing),
            Some(Phase::Opening(opening)) if opening.path.contains(&from) => Err(RefuseReason::Ancestor),
            _ => Ok(()),
        }
    }
}
