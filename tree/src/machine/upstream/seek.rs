//! One search for a parent: choose a candidate, connect, send a join, open the stream; on failure try the next candidate.
//!
//! One request is pending at a time.
//! If the former parent still feeds this node, it is released only when the stream from the new parent works.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::{
    exclusions::ExclusionReason,
    search::{Goal, HINTS_MAX, Opening, Phase, Search, TIMED_OUT_MAX},
};
use crate::{
    Context, DetachReason, Message, Output, StuckReason,
    config::{CONNECT_TIMEOUT, JOIN_TIMEOUT, REFUSAL_EXCLUSION, REPAIR_JOIN_TIMEOUT},
    machine::{LocalRole, Tree},
};

/// Timeout for a link during a repair, or while many nodes may be dialling the same peer.
const REPAIR_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Join timeout of a shed (told to find another parent) node on a heavy (high-rate) track. It is longer than in a repair: a node
/// that times out asks another peer, and takes the place that was planned for a different node.
const SHED_ANSWER_TIMEOUT: Duration = Duration::from_millis(300);
/// Longest wait of an urgent search; see [`Tree::cap_if_urgent`].
const URGENT_WAIT: Duration = Duration::from_millis(500);
/// The round-trip time assumed for a link without a measurement.
const RTT_ASSUMED: Duration = Duration::from_millis(100);

impl Tree {
    // --- Begin and end -----------------------------------------------------------------------

    /// Starts a search for a parent, or continues the running search with a new goal.
    pub(crate) fn seek(&mut self, now: Instant, cx: &mut Context<'_>, mut goal: Goal) {
        if !self.may_seek() {
            return;
        }
        if self.upstream.takes_repair_slots(&goal) {
            goal.ask_first.extend(self.ranked_backups(cx));
        }
        goal.ask_first.truncate(HINTS_MAX);
        self.large_mesh.reset_dial_delay();
        let Some(search) = self.upstream.search.as_mut() else {
            self.upstream.search = Some(Search::new(now, goal));
            // An answer to an earlier search says nothing about the object that is needed now.
            self.upstream.timed_out.clear();
            self.sites.forget_referral();
            return self.try_next_candidate(now, cx);
        };
        search.change_goal(now, goal);
        match &mut search.phase {
            Phase::Waiting { .. } => self.try_next_candidate(now, cx),
            Phase::Asked { until, .. } => *until = (*until).min(now + REPAIR_JOIN_TIMEOUT + RTT_ASSUMED),
            Phase::Opening(opening) if opening.trial.is_some() => self.adopt_parent(now, cx),
            Phase::Connecting { .. } | Phase::Opening(_) => {}
        }
    }

    /// Whether this node wants a parent.
    pub(crate) fn may_seek(&self) -> bool {
        self.role == LocalRole::Member && self.leaving.is_none()
    }

    /// Cancels the search, and releases a slot that a candidate has reserved.
    pub(crate) fn cancel_search(&mut self, cx: &Context<'_>) {
        self.upstream.timed_out.clear();
        if let Some(Search { phase: Phase::Opening(opening), .. }) = self.upstream.search.take() {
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

    /// Caps a search's `wait` if the track takes most of an uplink. The tree may then have only one free place, and
    /// finding it is urgent: meanwhile the parent's uplink is overloaded, or this node's claim on a reliable track is
    /// running out.
    pub(super) fn cap_if_urgent(&self, wait: Duration) -> Duration {
        let is_urgent = self.shape.is_tight() && (self.parent().is_some() || self.upstream.lost.is_some());
        if is_urgent { wait.min(URGENT_WAIT) } else { wait }
    }

    // --- Connect, ask ------------------------------------------------------------------------

    pub(super) fn connect_or_ask(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        let Some(goal) = self.upstream.goal() else { return };
        let mut timeout = CONNECT_TIMEOUT;
        if (self.upstream.is_repair(goal) || self.is_in_large_mesh(cx)) && !self.has_one_place(goal) {
            timeout = timeout.min(REPAIR_CONNECT_TIMEOUT);
        }
        let Some(search) = self.upstream.search.as_mut() else { return };
        search.burst += 1;
        if cx.links.linked(&peer) {
            return self.ask(now, cx, peer);
        }
        search.phase = Phase::Connecting { peer, until: now + timeout };
        self.large_mesh.on_dial(now);
        self.push(Output::Connect { peer });
    }

    /// Sends a join request to `peer`, and starts its timeout.
    pub(super) fn ask(&mut self, now: Instant, cx: &Context<'_>, peer: PeerId) {
        let request = self.rng.u64(1..);
        let Some(goal) = self.upstream.goal() else { return };
        let until = now + self.answer_timeout(cx, goal, &peer);
        let repair = self.upstream.takes_repair_slots(goal);
        let need = match self.ring {
            Some((_, next)) if next > 0 && !goal.may_skip => Some(next - u64::from(self.is_newest_partial)),
            _ => None,
        };
        let height = self.height();
        let lost = self.upstream.lost.filter(|lost| cx.links.silent(lost) || !cx.links.linked(lost));
        self.upstream.timed_out.retain(|(asked, _)| *asked != peer);
        if let Some(search) = self.upstream.search.as_mut() {
            search.tries += 1;
            search.reported_height = height;
            search.phase = Phase::Asked { peer, request, until };
        }
        // A new request ends the former session at that peer.
        self.close_given_up(Some(peer));
        self.send(peer, Message::Join { request, source: self.source, height, need, repair, lost });
    }

    fn answer_timeout(&self, cx: &Context<'_>, goal: &Goal, peer: &PeerId) -> Duration {
        let rtt = cx.links.rtt(peer).unwrap_or(RTT_ASSUMED);
        if self.has_one_place(goal) {
            JOIN_TIMEOUT
        } else if goal.is_sent_away() && !self.shape.is_light() {
            SHED_ANSWER_TIMEOUT + rtt
        } else if self.upstream.is_repair(goal) {
            REPAIR_JOIN_TIMEOUT + rtt
        } else {
            JOIN_TIMEOUT
        }
    }

    /// Whether this node is sent to its place in a chain. It waits for that peer: every other place is meant for another node.
    fn has_one_place(&self, goal: &Goal) -> bool {
        goal.is_sent_away() && self.shape.is_chain()
    }

    /// Resends the pending join request after a new link to `peer` has replaced the old one. The deadline is unchanged.
    pub(crate) fn resend_join(&mut self, now: Instant, cx: &Context<'_>, peer: PeerId) {
        let deadline = match self.upstream.phase() {
            Some(Phase::Asked { peer: asked, until, .. }) if *asked == peer => *until,
            _ => return,
        };
        self.ask(now, cx, peer);
        if let Some(Search { phase: Phase::Asked { until, .. }, .. }) = &mut self.upstream.search {
            *until = deadline;
        }
    }

    /// Gives up the current candidate, and tries the next.
    pub(super) fn fail_candidate(&mut self, now: Instant, cx: &mut Context<'_>) {
        let period = self.cap_if_urgent(REFUSAL_EXCLUSION);
        let Some(search) = self.upstream.search.as_mut() else { return };
        let phase = std::mem::replace(&mut search.phase, Phase::Waiting { until: now });
        if let Some(peer) = phase.peer() {
            search.last_failure = Some(StuckReason::Unreachable);
            self.upstream.exclusions.exclude(now, peer, period, ExclusionReason::Unreachable);
        }
        match phase {
            Phase::Waiting { .. } => {}
            Phase::Connecting { peer, .. } => search.note_slow_dial(peer),
            Phase::Asked { peer, request, .. } => {
                self.upstream.timed_out.push_back((peer, request));
                if self.upstream.timed_out.len() > TIMED_OUT_MAX {
                    self.upstream.timed_out.pop_front();
                }
            }
            Phase::Opening(opening) => {
                if let Some(named) = &opening.shed {
                    search.goal.ask_first = named.clone().into();
                }
                self.cancel_pending_session(cx, &opening);
            }
        }
        self.try_next_candidate(now, cx);
    }

    /// Continues the search if it has waited for this link.
    pub(crate) fn on_link_up(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        self.upstream.exclusions.forget_failure(&peer);
        match self.upstream.phase() {
            Some(Phase::Connecting { peer: wanted, .. }) if *wanted == peer => self.ask(now, cx, peer),
            Some(Phase::Waiting { .. }) if cx.peers.live(&peer).is_some() => self.wake_search(now, cx),
            _ => self.use_slow_dial(now, cx, peer),
        }
    }

    /// Asks `peer` next if its dial has timed out, and its link has now come up. On a full uplink every dial outlasts the
    /// timeout, and the search would dial one peer after the other without asking any.
    fn use_slow_dial(&mut self, now: Instant, cx: &Context<'_>, peer: PeerId) {
        let Some(search) = self.upstream.search() else { return };
        if !search.slow_dials.contains(&peer) || !self.may_ask(now, cx, peer) {
            return;
        }
        let Some(search) = self.upstream.search.as_mut() else { return };
        search.slow_dials.retain(|slow| *slow != peer);
        if let Phase::Connecting { peer: dialled, .. } = search.phase {
            search.note_slow_dial(dialled);
            return self.ask(now, cx, peer);
        }
        search.ask_next(&[peer]);
    }

    pub(crate) fn on_connect_failed(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        match self.upstream.phase() {
            Some(Phase::Connecting { peer: wanted, .. }) if *wanted == peer => self.fail_candidate(now, cx),
            _ => {}
        }
    }

    pub(crate) fn on_search_timeout(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some(search) = self.upstream.search() else { return };
        if now < search.phase.deadline() {
            return;
        }
        match &search.phase {
            Phase::Waiting { .. } => self.scan_table(now, cx),
            Phase::Opening(opening) if opening.trial.is_some() && search.goal.is_trial() => {
                self.conclude_trial(now, cx)
            }
            // The silent parent has neither responded nor been declared lost, so the candidate on trial takes over.
            Phase::Opening(opening) if opening.trial.is_some() => self.adopt_parent(now, cx),
            _ => self.fail_candidate(now, cx),
        }
    }

    /// Resumes a waiting search.
    pub(crate) fn wake_search(&mut self, now: Instant, cx: &mut Context<'_>) {
        if let Some(Search { phase: Phase::Waiting { .. }, burst, .. }) = &mut self.upstream.search {
            *burst = 0;
            self.try_next_candidate(now, cx);
        }
    }
}
