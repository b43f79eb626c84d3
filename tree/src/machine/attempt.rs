//! One search for a parent: choose a candidate, connect, send a join, open the stream; on failure try the next candidate.
//!
//! One request is outstanding at a time. The former parent, if it is still there, is given up only
//! when the stream of the new one works.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::{Tree, upstream::NotAsked};
use crate::{
    Context, DetachReason, LinkSettings, Load, Message, MoveReason, Output, Source, StuckReason, source::OriginAge,
};

/// A search for a parent.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) reason: MoveReason,
    pub(super) phase: Phase,
    pub(super) started: Instant,
    pub(super) tries: u32,
    /// Tries since the last wait.
    pub(super) burst: u32,
    /// Peers to ask first: backups, and peers that others named.
    pub(super) hints: VecDeque<PeerId>,
    /// Peers to ask next, drawn from the table.
    pub(super) drawn: VecDeque<PeerId>,
    /// Greatest depth that the new parent may have.
    pub(super) deepest: u8,
    /// The number of candidates that no longer held the needed object.
    pub(super) behind: u32,
    /// No peer holds the needed object: any start will do, and the gap is reported.
    pub(super) accepts_gap: bool,
    /// The reason why the last candidate failed.
    pub(super) last_failure: Option<StuckReason>,
    /// The subtree height that was sent to the current candidate.
    pub(super) reported_height: u8,
    /// The random time from which peers without a link may be dialled.
    pub(super) dials_from: Option<Instant>,
    /// The entry of this node's site, as a far peer has named it.
    pub(super) referral: Option<PeerId>,
}

impl Attempt {
    /// Whether the search is optional: the node can stay with its current parent.
    pub(super) const fn is_optional(&self) -> bool {
        matches!(self.reason, MoveReason::MovedUp | MoveReason::Withheld)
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
    /// A slot is reserved, the data stream is being opened, or on trial.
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
    /// The next object at the start of a trial beside an idle parent, and whether the candidate has delivered that
    /// object.
    pub(super) known: u64,
    pub(super) has_delivered: bool,
    /// The peers named in a `Shed` that came before the stream opened.
    pub(super) shed: Option<Vec<PeerId>>,
    /// The load from a pulse that came before the stream opened.
    pub(super) load: Option<Load>,
    /// Whether the candidate's last pulse said that the origin is alive.
    pub(super) fresh: bool,
}

/// Maximum number of suggested peers that a search keeps.
pub(super) const HINTS_MAX: usize = 16;
/// Most timed-out requests whose answers are still used.
const LATE_MAX: usize = 4;
/// Timeout for a link during a repair, or while a crowd may be dialling the same peer.
const CONNECT_IN_REPAIR: Duration = Duration::from_millis(500);
/// Timeout for the answer to a shed node in a chain. It is longer than in a repair: a node that asks elsewhere takes
/// another node's place.
const ANSWER_IN_CHAIN: Duration = Duration::from_millis(300);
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
            self.upstream.attempt = Some(Attempt {
                reason,
                phase: Phase::Waiting { until: now },
                started: now,
                tries: 0,
                burst: 0,
                hints: hints.into(),
                drawn: VecDeque::new(),
                deepest,
                behind: 0,
                accepts_gap: false,
                last_failure: None,
                reported_height: 0,
                dials_from: None,
                referral: None,
            });
            return self.next_try(now, cx);
        };
        // If a silent parent is then lost, the search counts from the silence.
        if attempt.reason != MoveReason::ParentSilent {
            attempt.started = now;
        }
        (attempt.reason, attempt.deepest, attempt.hints) = (reason, deepest, hints.into());
        attempt.drawn.clear();
        (attempt.burst, attempt.dials_from) = (0, None);
        match &mut attempt.phase {
            Phase::Waiting { .. } => self.next_try(now, cx),
            Phase::Asked { until, .. } => *until = (*until).min(now + self.config.repair_timeout + RTT_ASSUMED),
            Phase::Opening(opening) if opening.trial.is_some() => self.adopt_parent(now, cx),
            Phase::Connecting { .. } | Phase::Opening(_) => {}
        }
    }

    /// Cancels the search, and releases a slot that a candidate has reserved.
    pub(super) fn cancel_attempt(&mut self, cx: &Context<'_>) {
        self.upstream.timed_out.clear();
        if let Some(Attempt { phase: Phase::Opening(opening), .. }) = self.upstream.attempt.take() {
            self.release_opening(cx, &opening);
        }
    }

    fn release_opening(&mut self, cx: &Context<'_>, opening: &Opening) {
        // The parent that was silent for a moment feeds this node as before.
        if opening.trial.is_some() && self.upstream.parent.is_some() {
            return self.release_session(opening.peer, opening.ticket);
        }
        self.push(Output::Close { parent: opening.peer, ticket: opening.ticket, owed: true });
        self.decline(cx, opening, DetachReason::Cancelled);
    }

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

    // --- Connect, ask ------------------------------------------------------------------------

    pub(super) fn approach(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        let Some(reason) = self.upstream.attempt.as_ref().map(|attempt| attempt.reason) else {
            return;
        };
        let hurry = if self.is_repair(reason) || self.is_in_crowd(cx) { CONNECT_IN_REPAIR } else { Duration::MAX };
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

    pub(super) fn ask(&mut self, now: Instant, cx: &Context<'_>, peer: PeerId) {
        let height = self.height();
        let need = self.ring.map(|(_, next)| next).filter(|next| *next > 0);
        let (source, request) = (self.source, self.rng.u64(1..));
        let Some(reason) = self.upstream.attempt.as_ref().map(|attempt| attempt.reason) else {
            return;
        };
        let repair = self.is_repair(reason);
        let rtt = cx.links.rtt(&peer).unwrap_or(RTT_ASSUMED);
        let patience = match reason {
            MoveReason::Shed if self.load.takes_all() => ANSWER_IN_CHAIN + rtt,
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
        // A new request ends the former session at that peer.
        self.close_given_up(Some(peer));
        let lost = self.upstream.lost.filter(|lost| cx.links.silent(lost) || !cx.links.linked(lost));
        self.send(peer, Message::Join { request, source, height, need, repair, lost });
    }

    /// Repeats the request when a new link replaces the one that carried it. The deadline stays.
    pub(super) fn ask_again(&mut self, now: Instant, cx: &Context<'_>, peer: PeerId) {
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
            if self.upstream.timed_out.len() > LATE_MAX {
                self.upstream.timed_out.pop_front();
            }
        }
        if let Some(peer) = phase.peer() {
            attempt.last_failure = Some(StuckReason::Unreachable);
            self.upstream.exclude(now, peer, self.cap_if_urgent(self.config.refused_for), NotAsked::Unreachable);
        }
        if let Phase::Opening(opening) = phase {
            self.release_opening(cx, &opening);
        }
        self.next_try(now, cx);
    }

    pub(super) fn on_connect_failed(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        match self.upstream.attempt.as_ref().map(|attempt| &attempt.phase) {
            Some(Phase::Connecting { peer: wanted, .. }) if *wanted == peer => self.fail_candidate(now, cx),
            _ => {}
        }
    }

    pub(super) fn on_attempt_timeout(&mut self, now: Instant, cx: &mut Context<'_>) {
        let doubts = self.doubts();
        match self.upstream.attempt.as_mut() {
            Some(attempt) if attempt.phase.deadline() <= now => match attempt.phase {
                Phase::Waiting { .. } => self.scan_table(now, cx),
                Phase::Opening(ref opening) if opening.trial.is_some() && doubts => self.conclude_trial(now, cx),
                // The silent parent was neither heard nor lost: the candidate on trial takes over.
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
            self.next_try(now, cx);
        }
    }
}
