//! One search for a parent: choose a candidate, connect, send a join, open the stream; on failure try the next candidate.
//!
//! One request is pending at a time.
//! If the former parent still feeds this node, it is released only when the stream from the new parent works.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::{Tree, upstream::NotAsked};
use crate::{
    Context, DetachReason, LinkSettings, Load, Message, MoveReason, Output, RefuseReason, Source, StuckReason,
    source::OriginAge,
};

/// A search for a parent.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(super) reason: MoveReason,
    pub(super) phase: Phase,
    pub(super) started: Instant,
    pub(super) tries: u32,
    /// The number of candidates asked since the last backoff.
    pub(super) burst: u32,
    /// Peers to ask first: backups, and peers that other nodes have suggested.
    pub(super) hints: VecDeque<PeerId>,
    /// Peers to ask next, drawn from the table.
    pub(super) drawn: VecDeque<PeerId>,
    /// Candidates whose dial has timed out. Their links may still come up.
    pub(super) slow_dials: VecDeque<PeerId>,
    /// Greatest depth that the new parent may have.
    pub(super) deepest: u8,
    /// The number of candidates that no longer held the needed object.
    pub(super) behind: u32,
    /// Whether a candidate refused as full.
    /// Such a candidate holds the needed object; otherwise it would have refused as `Behind`.
    pub(super) has_met_holder: bool,
    /// Whether the stream may start at any object, because no peer holds the needed one. The gap is reported.
    pub(super) accepts_gap: bool,
    /// The reason why the last candidate failed.
    pub(super) last_failure: Option<StuckReason>,
    /// The subtree height that was sent to the current candidate.
    pub(super) reported_height: u8,
    /// The earliest time at which unlinked peers may be dialled; drawn at random.
    pub(super) dials_from: Option<Instant>,
    /// The entry of this node's site, if a far peer has referred this node to it.
    pub(super) referral: Option<PeerId>,
    /// After a [redirect](super::redirect): a peer of the site that the new parent must be in.
    pub(super) redirected_to: Option<PeerId>,
}

impl Attempt {
    /// Whether the search is optional: the node can stay with its current parent.
    pub(super) const fn is_optional(&self) -> bool {
        matches!(self.reason, MoveReason::MovedUp | MoveReason::Withheld) || self.redirected_to.is_some()
    }

    fn note_slow_dial(&mut self, peer: PeerId) {
        self.slow_dials.push_front(peer);
        self.slow_dials.truncate(TIMED_OUT_MAX);
    }
}

/// The phase of a search.
#[derive(Debug)]
pub(super) enum Phase {
    /// No candidate is available; the search waits.
    Waiting { until: Instant },
    /// A link to the candidate is being set up.
    Connecting { peer: PeerId, until: Instant },
    /// The join request is sent, and its response is pending.
    Asked { peer: PeerId, request: u64, until: Instant },
    /// The candidate has reserved a slot. Its data stream is being opened, or is on trial.
    Opening(Box<Opening>),
}

/// The pending session with a candidate that has accepted.
#[derive(Debug)]
pub(super) struct Opening {
    pub(super) peer: PeerId,
    pub(super) ticket: u64,
    pub(super) path: Vec<PeerId>,
    pub(super) source: Source,
    pub(super) age: OriginAge,
    pub(super) siblings: Vec<PeerId>,
    pub(super) settings: LinkSettings,
    pub(super) deadline: Instant,
    /// Start of the trial, while the former parent may still recover. Both feed this node, and duplicates are dropped.
    pub(super) trial: Option<Instant>,
    /// If the trial tests a parent that delivers nothing: the id of the next object when the trial began.
    pub(super) known: u64,
    /// Whether the candidate on trial has delivered the object `known`.
    pub(super) has_delivered: bool,
    /// The peers named in a `Shed` that came before the stream opened.
    pub(super) shed: Option<Vec<PeerId>>,
    /// The track's load, if a pulse (heartbeat) reported it before the stream opened.
    pub(super) load: Option<Load>,
    /// Whether the candidate's last pulse said that the origin is alive.
    pub(super) fresh: bool,
}

/// Maximum number of suggested peers that a search keeps.
pub(super) const HINTS_MAX: usize = 16;
/// Maximum number of timed-out requests whose answers are still used, and of timed-out dials whose links are.
const TIMED_OUT_MAX: usize = 4;
/// Timeout for a link during a repair, or while a crowd may be dialling the same peer.
const REPAIR_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Join timeout of a shed node on a heavy track. It is longer than in a repair: a node that times out asks another peer, and
/// takes the place that was planned for a different node.
const SHED_ANSWER_TIMEOUT: Duration = Duration::from_millis(300);
/// Longest wait of an urgent search; see [`Tree::cap_if_urgent`].
const URGENT_WAIT: Duration = Duration::from_millis(500);
/// The round-trip time assumed for a link without a measurement.
const RTT_ASSUMED: Duration = Duration::from_millis(100);

impl Phase {
    pub(super) fn deadline(&self) -> Instant {
        match self {
            Self::Waiting { until } | Self::Connecting { until, .. } | Self::Asked { until, .. } => *until,
            Self::Opening(opening) => opening.deadline,
        }
    }

    /// The current candidate.
    pub(super) fn peer(&self) -> Option<PeerId> {
        match self {
            Self::Waiting { .. } => None,
            Self::Connecting { peer, .. } | Self::Asked { peer, .. } => Some(*peer),
            Self::Opening(opening) => Some(opening.peer),
        }
    }
}

impl Tree {
    // --- Begin and end -----------------------------------------------------------------------

    /// Starts a search for a parent, or continues the running search with a new `reason`.
    pub(super) fn seek(&mut self, now: Instant, cx: &mut Context<'_>, reason: MoveReason) {
        self.seek_among(now, cx, reason, Vec::new());
    }

    /// As [`Tree::seek`], but asks `hints` first.
    pub(super) fn seek_among(&mut self, now: Instant, cx: &mut Context<'_>, reason: MoveReason, hints: Vec<PeerId>) {
        self.begin_attempt(now, cx, reason, u8::MAX, hints);
    }

    pub(super) fn begin_attempt(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        reason: MoveReason,
        deepest: u8,
        mut hints: Vec<PeerId>,
    ) {
        if !self.may_seek() {
            return;
        }
        if self.is_repair(reason) {
            hints.extend(self.ranked_backups(cx));
        }
        hints.truncate(HINTS_MAX);
        let Some(attempt) = self.upstream.attempt.as_mut() else {
            self.upstream.attempt = Some(self.new_attempt(now, reason, deepest, hints));
            return self.try_next_candidate(now, cx);
        };
        // If a silent parent is then lost, the search keeps its start time: the beginning of the silence.
        if attempt.reason != MoveReason::ParentSilent {
            attempt.started = now;
        }
        (attempt.reason, attempt.deepest, attempt.hints) = (reason, deepest, hints.into());
        attempt.drawn.clear();
        attempt.slow_dials.clear();
        (attempt.burst, attempt.dials_from, attempt.redirected_to) = (0, None, None);
        match &mut attempt.phase {
            Phase::Waiting { .. } => self.try_next_candidate(now, cx),
            Phase::Asked { until, .. } => *until = (*until).min(now + self.config.repair_timeout + RTT_ASSUMED),
            Phase::Opening(opening) if opening.trial.is_some() => self.adopt_parent(now, cx),
            Phase::Connecting { .. } | Phase::Opening(_) => {}
        }
    }

    pub(super) fn new_attempt(&self, now: Instant, reason: MoveReason, deepest: u8, hints: Vec<PeerId>) -> Attempt {
        Attempt {
            reason,
            phase: Phase::Waiting { until: now },
            started: now,
            tries: 0,
            burst: 0,
            hints: hints.into(),
            drawn: VecDeque::new(),
            slow_dials: VecDeque::new(),
            deepest,
            behind: 0,
            has_met_holder: false,
            accepts_gap: reason == MoveReason::MovedUp && self.must_merge(),
            last_failure: None,
            reported_height: 0,
            dials_from: None,
            referral: None,
            redirected_to: None,
        }
    }

    /// Cancels the search, and releases a slot that a candidate has reserved.
    pub(super) fn cancel_attempt(&mut self, cx: &Context<'_>) {
        self.upstream.timed_out.clear();
        if let Some(Attempt { phase: Phase::Opening(opening), .. }) = self.upstream.attempt.take() {
            self.cancel_pending_session(cx, &opening);
        }
    }

    fn cancel_pending_session(&mut self, cx: &Context<'_>, opening: &Opening) {
        // The current parent was silent only briefly, and still feeds this node. So release the trial session's claim.
        if opening.trial.is_some() && self.upstream.parent.is_some() {
            return self.release_session(opening.peer, opening.ticket);
        }
        self.push(Output::Close { parent: opening.peer, ticket: opening.ticket, owed: true });
        self.decline(cx, opening, DetachReason::Cancelled);
    }

    /// Tells the candidate of `opening` that this node will not use the reserved slot.
    pub(super) fn decline(&mut self, cx: &Context<'_>, opening: &Opening, reason: DetachReason) {
        if cx.links.linked(&opening.peer) {
            self.send(opening.peer, Message::Detach { ticket: opening.ticket, reason });
        }
    }

    pub(super) fn opening(&self) -> Option<&Opening> {
        match self.upstream.attempt.as_ref().map(|attempt| &attempt.phase) {
            Some(Phase::Opening(opening)) => Some(opening),
            _ => None,
        }
    }

    pub(super) fn opening_mut(&mut self) -> Option<&mut Opening> {
        match self.upstream.attempt.as_mut().map(|attempt| &mut attempt.phase) {
            Some(Phase::Opening(opening)) => Some(opening),
            _ => None,
        }
    }

    pub(super) fn is_opening(&self, peer: PeerId, ticket: u64) -> bool {
        match self.upstream.attempt.as_ref().map(|attempt| &attempt.phase) {
            Some(Phase::Opening(opening)) => opening.peer == peer && opening.ticket == ticket,
            _ => false,
        }
    }

    /// Prevents two nodes from becoming each other's child. If each has asked the other, the node with the lower id
    /// refuses. A peer that has accepted this node counts as an ancestor.
    pub(crate) fn check_crossing(&self, from: PeerId) -> Result<(), RefuseReason> {
        match self.upstream.attempt.as_ref().map(|attempt| &attempt.phase) {
            Some(Phase::Asked { peer, .. }) if *peer == from && self.me < from => Err(RefuseReason::Crossing),
            Some(Phase::Opening(opening)) if opening.path.contains(&from) => Err(RefuseReason::Ancestor),
            _ => Ok(()),
        }
    }

    /// Caps a search's `wait` if the track takes most of an uplink. The tree may then have only one free place, and
    /// finding it is urgent: meanwhile the parent's uplink is overloaded, or this node's claim on a reliable track is
    /// running out.
    pub(super) fn cap_if_urgent(&self, wait: Duration) -> Duration {
        let is_urgent = self.shape.is_tight() && (self.parent().is_some() || self.upstream.lost.is_some());
        if is_urgent { wait.min(URGENT_WAIT) } else { wait }
    }

    // --- Connect, ask ------------------------------------------------------------------------

    pub(super) fn connect_or_ask(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        let Some(reason) = self.upstream.attempt.as_ref().map(|attempt| attempt.reason) else {
            return;
        };
        let hurry = if self.is_repair(reason) || self.is_in_crowd(cx) { REPAIR_CONNECT_TIMEOUT } else { Duration::MAX };
        let Some(attempt) = self.upstream.attempt.as_mut() else {
            return;
        };
        attempt.burst += 1;
        if cx.links.linked(&peer) {
            return self.ask(now, cx, peer);
        }
        attempt.phase = Phase::Connecting { peer, until: now + self.config.connect_timeout.min(hurry) };
        self.push(Output::Connect { peer });
    }

    /// Sends a join request to `peer`, and starts its timeout.
    pub(super) fn ask(&mut self, now: Instant, cx: &Context<'_>, peer: PeerId) {
        let height = self.height_after_move();
        let need = self.ring.map(|(_, next)| next).filter(|next| *next > 0);
        let (source, request) = (self.source, self.rng.u64(1..));
        let Some(reason) = self.upstream.attempt.as_ref().map(|attempt| attempt.reason) else {
            return;
        };
        let repair = self.is_repair(reason);
        let rtt = cx.links.rtt(&peer).unwrap_or(RTT_ASSUMED);
        let patience = match reason {
            MoveReason::Shed if !self.shape.is_light() => SHED_ANSWER_TIMEOUT + rtt,
            _ if repair => self.config.repair_timeout + rtt,
            _ => self.config.join_timeout,
        };
        self.upstream.timed_out.retain(|(asked, _)| *asked != peer);
        let Some(attempt) = self.upstream.attempt.as_mut() else {
            return;
        };
        attempt.tries += 1;
        attempt.reported_height = height;
        attempt.phase = Phase::Asked { peer, request, until: now + patience };
        let need = if attempt.accepts_gap { None } else { need };
        let repair = repair && attempt.redirected_to.is_none();
        // A new request ends the former session at that peer.
        self.close_given_up(Some(peer));
        let lost = self.upstream.lost.filter(|lost| cx.links.silent(lost) || !cx.links.linked(lost));
        self.send(peer, Message::Join { request, source, height, need, repair, lost });
    }

    /// Resends the pending join request after a new link to `peer` has replaced the old one. The deadline is unchanged.
    pub(super) fn resend_join(&mut self, now: Instant, cx: &Context<'_>, peer: PeerId) {
        let deadline = match self.upstream.attempt.as_ref().map(|attempt| &attempt.phase) {
            Some(Phase::Asked { peer: asked, until, .. }) if *asked == peer => *until,
            _ => return,
        };
        self.ask(now, cx, peer);
        if let Some(Attempt { phase: Phase::Asked { until, .. }, .. }) = &mut self.upstream.attempt {
            *until = deadline;
        }
    }

    /// Gives up the current candidate, and tries the next.
    pub(super) fn fail_candidate(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some(attempt) = self.upstream.attempt.as_mut() else {
            return;
        };
        let phase = std::mem::replace(&mut attempt.phase, Phase::Waiting { until: now });
        if let Phase::Opening(opening) = &phase
            && let Some(named) = &opening.shed
        {
            attempt.hints = named.clone().into();
        }
        if let Phase::Asked { peer, request, .. } = phase {
            self.upstream.timed_out.push_back((peer, request));
            if self.upstream.timed_out.len() > TIMED_OUT_MAX {
                self.upstream.timed_out.pop_front();
            }
        }
        if let Phase::Connecting { peer, .. } = phase {
            attempt.note_slow_dial(peer);
        }
        if let Some(peer) = phase.peer() {
            attempt.last_failure = Some(StuckReason::Unreachable);
            self.upstream.exclude(now, peer, self.cap_if_urgent(self.config.refused_for), NotAsked::Unreachable);
        }
        if let Phase::Opening(opening) = phase {
            self.cancel_pending_session(cx, &opening);
        }
        self.try_next_candidate(now, cx);
    }

    /// Asks `peer` next if its dial has timed out, and its link has now come up. On a full uplink every dial outlasts the
    /// timeout, and the search would dial one peer after the other without asking any.
    pub(super) fn use_slow_dial(&mut self, now: Instant, cx: &Context<'_>, peer: PeerId) {
        let is_slow = |attempt: &Attempt| attempt.reason != MoveReason::Called && attempt.slow_dials.contains(&peer);
        let is_wanted = self.upstream.attempt.as_ref().is_some_and(is_slow) && self.may_ask(now, cx, peer);
        let Some(attempt) = self.upstream.attempt.as_mut().filter(|_| is_wanted) else { return };
        attempt.slow_dials.retain(|slow| *slow != peer);
        if let Phase::Connecting { peer: dialled, .. } = attempt.phase {
            attempt.note_slow_dial(dialled);
            return self.ask(now, cx, peer);
        }
        attempt.hints.push_front(peer);
        attempt.hints.truncate(HINTS_MAX);
    }

    pub(super) fn on_connect_failed(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        match self.upstream.attempt.as_ref().map(|attempt| &attempt.phase) {
            Some(Phase::Connecting { peer: wanted, .. }) if *wanted == peer => self.fail_candidate(now, cx),
            _ => {}
        }
    }

    pub(super) fn on_attempt_timeout(&mut self, now: Instant, cx: &mut Context<'_>) {
        let doubts = self.is_testing_parent();
        match self.upstream.attempt.as_mut() {
            Some(attempt) if attempt.phase.deadline() <= now => match attempt.phase {
                Phase::Waiting { .. } => self.scan_table(now, cx),
                Phase::Opening(ref opening) if opening.trial.is_some() && doubts => self.conclude_trial(now, cx),
                // The silent parent has neither responded nor been declared lost, so the candidate on trial takes over.
                Phase::Opening(ref opening) if opening.trial.is_some() => self.adopt_parent(now, cx),
                _ => self.fail_candidate(now, cx),
            },
            _ => {}
        }
    }

    /// Resumes a waiting search.
    pub(super) fn wake_attempt(&mut self, now: Instant, cx: &mut Context<'_>) {
        if let Some(attempt) = self.upstream.attempt.as_mut().filter(|a| matches!(a.phase, Phase::Waiting { .. })) {
            attempt.burst = 0;
            self.try_next_candidate(now, cx);
        }
    }
}
