//! The state of a search for a parent. There is one kind of search, and its [`Goal`] says what it is for.
//!
//! | the node | `reason` | `must_move` | `ask_first` | limit |
//! |---|---|---|---|---|
//! | is new | `Joined` | yes | | |
//! | is an orphan | `ParentLost` and others | yes | its backups | |
//! | suspects its parent | `ParentSilent`, `ParentGone` | yes, until the suspicion ends | its backups | |
//! | is shed | `Shed` | yes | the peers that its parent names | |
//! | sees a better place | `MovedUp` | no | | `deepest` |
//! | frees its slot, or merges two entries of a site | `MovedUp` | no | its other parents, or none | |
//! | tests a parent that sends nothing | `Withheld` | no | | |
//! | is redirected | `Shed` | no | a site's entry | `within_site_of` |

use std::{collections::VecDeque, time::Instant};

use banyan_gossip::PeerId;

use crate::{Load, MoveReason, Source, StuckReason, source::OriginAge};

/// The purpose of a search.
#[derive(Debug)]
pub(crate) struct Goal {
    /// The reason that events and views show.
    pub(crate) reason: MoveReason,
    /// Whether the search goes on until it has a parent. Otherwise the node may stay where it is.
    pub(crate) must_move: bool,
    /// Peers to ask before the table is read. Backups, and the suggestions of peers that refuse, are added.
    pub(crate) ask_first: VecDeque<PeerId>,
    /// Greatest depth that the new parent may have.
    pub(crate) deepest: u8,
    /// A peer of the site that the new parent must be in.
    pub(crate) within_site_of: Option<PeerId>,
    /// Whether the stream may start at any object. The gap is reported.
    pub(crate) may_skip: bool,
}

impl Goal {
    /// Any parent that continues the stream without a gap.
    pub(crate) const fn needed(reason: MoveReason) -> Self {
        Self {
            reason,
            must_move: true,
            ask_first: VecDeque::new(),
            deepest: u8::MAX,
            within_site_of: None,
            may_skip: false,
        }
    }

    /// As [`Goal::needed`], but the node stays with its parent if it finds no other at once.
    pub(crate) fn optional(reason: MoveReason) -> Self {
        Self { must_move: false, ..Self::needed(reason) }
    }

    /// This goal, with `peers` to ask first.
    pub(crate) fn asking(self, peers: impl IntoIterator<Item = PeerId>) -> Self {
        Self { ask_first: peers.into_iter().collect(), ..self }
    }

    /// Whether the node itself wants a better place than it has.
    pub(crate) fn is_improvement(&self) -> bool {
        self.reason == MoveReason::MovedUp
    }

    /// Whether the search looks for a second parent, to test a parent that delivers nothing.
    pub(crate) fn is_trial(&self) -> bool {
        self.reason == MoveReason::Withheld
    }

    /// Whether the parent has sent the node away, and feeds it meanwhile.
    pub(crate) fn is_sent_away(&self) -> bool {
        self.reason == MoveReason::Shed
    }

    /// Whether the parent has sent the node to another site, and lets it stay if that site has no place.
    pub(crate) const fn is_redirect(&self) -> bool {
        self.within_site_of.is_some()
    }
}

/// A running search for a parent.
#[derive(Debug)]
pub(crate) struct Search {
    pub(crate) goal: Goal,
    pub(crate) phase: Phase,
    pub(crate) started: Instant,
    /// The number of join requests sent.
    pub(crate) tries: u32,
    /// The reason why the last candidate failed.
    pub(crate) last_failure: Option<StuckReason>,
    /// Whether a candidate refused as full.
    /// Such a candidate holds the needed object; otherwise it would have refused as `Behind`.
    pub(crate) has_met_holder: bool,
    /// The number of refusals by candidates that did not hold the needed object.
    pub(super) behind: u32,
    /// Set once only a gap remains possible: the end of the wait for overdue answers.
    pub(super) gap_at: Option<Instant>,
    /// The number of candidates asked since the last backoff.
    pub(super) burst: u32,
    /// Peers to ask next, drawn from the table.
    pub(super) drawn: VecDeque<PeerId>,
    /// Candidates whose dial has timed out. Their links may still come up.
    pub(super) slow_dials: VecDeque<PeerId>,
    /// The subtree height that was sent to the current candidate.
    pub(super) reported_height: u8,
}

impl Search {
    pub(super) const fn new(now: Instant, goal: Goal) -> Self {
        Self {
            goal,
            phase: Phase::Waiting { until: now },
            started: now,
            tries: 0,
            last_failure: None,
            has_met_holder: false,
            behind: 0,
            gap_at: None,
            burst: 0,
            drawn: VecDeque::new(),
            slow_dials: VecDeque::new(),
            reported_height: 0,
        }
    }

    /// Continues with another goal. A pending request stays, and so does the decision whether to accept a gap.
    pub(super) fn change_goal(&mut self, now: Instant, goal: Goal) {
        // If a silent parent is then lost, the search keeps its start time: the beginning of the silence.
        if self.goal.reason != MoveReason::ParentSilent {
            self.started = now;
        }
        self.goal = Goal { may_skip: self.goal.may_skip, ..goal };
        self.drawn.clear();
        self.slow_dials.clear();
        self.burst = 0;
    }

    /// Puts `peers` before all other candidates.
    pub(super) fn ask_next(&mut self, peers: &[PeerId]) {
        for peer in peers.iter().rev() {
            self.goal.ask_first.push_front(*peer);
        }
        self.goal.ask_first.truncate(HINTS_MAX);
    }

    pub(super) fn note_slow_dial(&mut self, peer: PeerId) {
        self.slow_dials.push_front(peer);
        self.slow_dials.truncate(TIMED_OUT_MAX);
    }
}

/// The peers that a search may ask now.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scope<'a> {
    /// Whether peers without a link are left out.
    pub(crate) linked_only: bool,
    /// Greatest depth of a peer that is drawn from the table.
    pub(crate) deepest: u8,
    /// If set, peers of other sites are left out.
    pub(crate) site: Option<&'a str>,
    /// The time at which the search looks again, because its scope may be wider then.
    pub(crate) widens_at: Option<Instant>,
}

impl Scope<'_> {
    /// All peers.
    pub(super) const ALL: Self = Self { linked_only: false, deepest: u8::MAX, site: None, widens_at: None };
}

/// The phase of a search.
#[derive(Debug)]
pub(crate) enum Phase {
    /// No candidate is available; the search waits.
    Waiting { until: Instant },
    /// A link to the candidate is being set up.
    Connecting { peer: PeerId, until: Instant },
    /// The join request is sent, and its response is pending.
    Asked { peer: PeerId, request: u64, until: Instant },
    /// The candidate has reserved a slot. Its data stream is being opened, or is on trial (compared with the present parent).
    Opening(Box<Opening>),
}

/// The pending session with a candidate that has accepted.
#[derive(Debug)]
pub(crate) struct Opening {
    pub(crate) peer: PeerId,
    pub(crate) ticket: u64,
    pub(crate) path: Vec<PeerId>,
    pub(crate) source: Source,
    pub(crate) age: OriginAge,
    pub(crate) siblings: Vec<PeerId>,
    pub(crate) deadline: Instant,
    /// Start of the trial, while the former parent may still recover. Both feed this node, and duplicates are dropped.
    pub(crate) trial: Option<Instant>,
    /// If the trial tests a parent that delivers nothing: the id of the next object when the trial began.
    pub(crate) known: u64,
    /// Whether the candidate on trial has delivered the object `known`.
    pub(crate) has_delivered: bool,
    /// The peers named in a `Shed` that came before the stream opened.
    pub(crate) shed: Option<Vec<PeerId>>,
    /// The track's load, if a heartbeat reported it before the stream opened.
    pub(crate) load: Option<Load>,
    /// Whether the candidate's last heartbeat said that the origin is alive.
    pub(crate) fresh: bool,
}

impl Phase {
    pub(crate) fn deadline(&self) -> Instant {
        match self {
            Self::Waiting { until } | Self::Connecting { until, .. } | Self::Asked { until, .. } => *until,
            Self::Opening(opening) => opening.deadline,
        }
    }

    /// The current candidate.
    pub(crate) fn peer(&self) -> Option<PeerId> {
        match self {
            Self::Waiting { .. } => None,
            Self::Connecting { peer, .. } | Self::Asked { peer, .. } => Some(*peer),
            Self::Opening(opening) => Some(opening.peer),
        }
    }
}

/// Maximum number of suggested peers that a search keeps.
pub(super) const HINTS_MAX: usize = 16;
/// Maximum number of timed-out requests whose late answers are still used, and of timed-out dials whose late links are used.
pub(super) const TIMED_OUT_MAX: usize = 4;
