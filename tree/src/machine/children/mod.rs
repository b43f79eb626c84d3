//! The parent's side of the tree. Only this folder changes the [`Children`].
//!
//! | file | question |
//! |---|---|
//! | [`admission`] | is this join accepted? |
//! | [`rank`] | which child is worth least? |
//! | [`hints`] | whom should a refused peer ask? |
//! | [`sessions`] | how does a child's session open and end? |
//! | [`layout`] | where do the children go that no longer fit? |
//! | [`chain`] | and where, if only one fits? |
//! | [`path`] | how do the children learn their root path? |
//! | [`heartbeats`] | what are the children told about the origin? |

mod admission;
mod chain;
mod heartbeats;
mod hints;
mod layout;
mod path;
mod rank;
mod sessions;

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::PeerId;

use crate::{Load, ShedReason, Source};

/// A peer's request to become a child; see [`Message::Join`](crate::Message::Join).
#[derive(Debug, Clone, Copy)]
pub(crate) struct Join {
    pub(crate) peer: PeerId,
    pub(crate) request: u64,
    pub(crate) source: Option<Source>,
    pub(crate) height: u8,
    pub(crate) need: Option<u64>,
    pub(crate) repair: bool,
    pub(crate) lost: Option<PeerId>,
}

/// The children of this node, and the slots that are reserved for children.
#[derive(Debug, Default)]
pub(crate) struct Children {
    all: BTreeMap<PeerId, Child>,
    /// The lost parent named in the latest orphan's join request. Cleared when that parent itself sends a join request.
    reported_lost: Option<PeerId>,
    /// Time at which this node last refused an unattached peer for lack of a slot.
    refused_full_at: Option<Instant>,
    /// Time of the next heartbeat.
    next_heartbeat: Option<Instant>,
    /// The publication and the root path that the children were last told.
    told_path: Option<(Source, Vec<PeerId>)>,
}

/// One child, or a slot reserved for one.
#[derive(Debug)]
struct Child {
    /// Identifies the session.
    ticket: u64,
    /// The height of the child's subtree.
    height: u8,
    /// The [tail](chain) of the child's subtree, unless that is the child itself.
    tail: Option<PeerId>,
    stage: Stage,
    shed: Option<Shed>,
    /// Whether the child has a lower priority, as last sent in [`Output::Defer`](crate::Output::Defer).
    deferred: bool,
    /// The child that this child replaces, and that is shed (told to find another parent) once this child is fed.
    instead_of: Option<PeerId>,
    /// Whether the child was rescued beyond the limit. If so, some child is shed once this one is fed.
    is_surplus: bool,
    /// Whether the child can relay, and is neither on Wi-Fi nor behind a tunnel.
    is_good_relay: bool,
    /// The parent that this child had lost before it joined this node.
    lost: Option<PeerId>,
    /// The content of the last heartbeat sent to the child: whether the origin is alive, and the load.
    last_heartbeat: Option<(bool, Option<Load>)>,
}

/// The stage of a child's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// A slot is reserved until this time.
    Reserved { until: Instant },
    /// The data stream is open.
    Open,
}

/// The state of a child that has to find another parent.
#[derive(Debug, Clone, Copy)]
struct Shed {
    /// Time at which the child is dropped.
    until: Instant,
    why: ShedReason,
}

impl Child {
    fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    const fn stays(&self) -> bool {
        self.shed.is_none()
    }

    fn is_shed_for(&self, why: ShedReason) -> bool {
        self.shed.is_some_and(|shed| shed.why == why)
    }

    /// Whether the child is shed, and gets only the bandwidth that its siblings leave.
    fn yields_bandwidth(&self) -> bool {
        self.is_shed_for(ShedReason::Link) || self.is_shed_for(ShedReason::Newcomer)
    }

    fn deadline(&self) -> Option<Instant> {
        let reserved = match self.stage {
            Stage::Reserved { until } => Some(until),
            Stage::Open => None,
        };
        reserved.into_iter().chain(self.shed.map(|shed| shed.until)).min()
    }
}

impl Children {
    // --- All children ------------------------------------------------------------------------

    /// The number of children, with those that are shed or only reserved.
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// All children, in the order of their ids.
    pub(crate) fn peers(&self) -> impl Iterator<Item = PeerId> {
        self.all.keys().copied()
    }

    /// The children whose data streams are open, with their tickets.
    pub(crate) fn open(&self) -> impl Iterator<Item = (PeerId, u64)> {
        self.all.iter().filter(|(_, child)| child.is_open()).map(|(peer, child)| (*peer, child.ticket))
    }

    /// The number of children that are not shed, reservations included.
    pub(crate) fn staying(&self) -> u16 {
        u16::try_from(self.all.values().filter(|child| child.stays()).count()).unwrap_or(u16::MAX)
    }

    /// The number of tree levels below this node.
    pub(crate) fn height(&self) -> u8 {
        self.all.values().map(|child| child.height.saturating_add(1)).max().unwrap_or(0)
    }

    /// Whether a child that is not shed can relay, and is wired.
    pub(crate) fn has_good_relay(&self) -> bool {
        self.all.values().any(|child| child.is_good_relay && child.stays())
    }

    /// Whether a former child of `lost` has sent a join request, or is fed by this node.
    pub(crate) fn has_met_orphan_of(&self, lost: &PeerId) -> bool {
        self.reported_lost == Some(*lost) || self.all.values().any(|child| child.is_open() && child.lost == Some(*lost))
    }

    /// Whether an unattached peer was refused for lack of a slot since `then`.
    pub(crate) fn turned_away_since(&self, then: Instant) -> bool {
        self.refused_full_at.is_some_and(|at| at >= then)
    }

    /// The time of the next heartbeat, or at which a reservation or a shed child expires.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.all.values().filter_map(Child::deadline).chain(self.next_heartbeat).min()
    }

    // --- One child ---------------------------------------------------------------------------

    pub(crate) fn contains(&self, peer: &PeerId) -> bool {
        self.all.contains_key(peer)
    }

    pub(crate) fn is_open(&self, peer: &PeerId) -> bool {
        self.all.get(peer).is_some_and(Child::is_open)
    }

    /// Whether `peer` is a child that is not shed.
    pub(crate) fn stays(&self, peer: &PeerId) -> bool {
        self.all.get(peer).is_some_and(Child::stays)
    }

    pub(crate) fn is_deferred(&self, peer: &PeerId) -> bool {
        self.all.get(peer).is_some_and(|child| child.deferred)
    }

    pub(crate) fn has_session(&self, peer: &PeerId, ticket: u64) -> bool {
        self.all.get(peer).is_some_and(|child| child.ticket == ticket)
    }

    // --- Changes that send no message --------------------------------------------------------

    /// Records the height of a child's subtree, and its tail.
    pub(crate) fn set_height(&mut self, peer: &PeerId, height: u8, tail: Option<PeerId>) {
        if let Some(child) = self.all.get_mut(peer) {
            child.height = height;
            child.tail = tail;
        }
    }

    /// Cancels the shedding of all low-priority (deferred) children. Returns whether there were any.
    pub(crate) fn keep_deferred(&mut self) -> bool {
        let mut any = false;
        for child in self.all.values_mut().filter(|child| child.yields_bandwidth()) {
            child.shed = None;
            any = true;
        }
        any
    }

    /// Cancels the shedding of up to `count` children that were shed for the reason `why`.
    pub(crate) fn keep_shed_for(&mut self, why: ShedReason, count: usize) {
        for child in self.all.values_mut().filter(|child| child.is_shed_for(why)).take(count) {
            child.shed = None;
        }
    }

    /// The children that pass a test.
    fn select(&self, test: impl Fn(&Child) -> bool) -> Vec<PeerId> {
        self.all.iter().filter(|(_, child)| test(child)).map(|(peer, _)| *peer).collect()
    }
}
