//! The child's side of a join: handles the candidate's answer and adopts the new parent.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::{
    Tree,
    attempt::{Attempt, HINTS_MAX, Opening, Phase},
    redirect::Redirects,
    sites,
    upstream::{NotAsked, Parent},
    volunteer::Summons,
};
use crate::{Context, DetachReason, Event, MoveReason, Output, RefuseReason, Right, Source, StuckReason};

/// Whether a response matches a pending request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expected {
    Now,
    /// The request has timed out, but its answer is still used.
    Late,
    Not,
}

/// How long a peer is excluded after a refusal with a short-lived cause. For example, the peer is moving below this node,
/// does not know this node's tags yet, will soon have a leaf to replace, or is in a subtree under repair.
pub(super) const SHORT_EXCLUSION: Duration = Duration::from_millis(500);

impl Tree {
    pub(super) fn on_refuse(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        from: PeerId,
        request: u64,
        reason: RefuseReason,
        try_instead: Vec<PeerId>,
    ) {
        let origin = self.source.map(|source| source.origin);
        let is_near = |peer: &&PeerId| cx.peers.is_near(&self.me, peer) && self.parent() != Some(**peer);
        let referral = try_instead.first().filter(|_| cx.peers.is_far(&self.me, &from)).filter(is_near).copied();
        let is_entry = self.upstream.attempt.as_ref().is_some_and(|attempt| attempt.referral == Some(from));
        let period = match reason {
            // The site's entry has only just been accepted by its parent, and will be attached in a moment.
            RefuseReason::Detached if is_entry => sites::RETRY,
            RefuseReason::Full if referral.is_some() => SHORT_EXCLUSION,
            RefuseReason::Crossing | RefuseReason::Forbidden | RefuseReason::Detached => SHORT_EXCLUSION,
            // The origin may soon have a leaf as a child, and this node could then take the leaf's slot.
            RefuseReason::Full if Some(from) == origin && !self.children.is_empty() => SHORT_EXCLUSION,
            _ => self.cap_if_urgent(self.config.refused_for),
        };
        let expected = self.match_request(from, request);
        if expected != Expected::Not {
            self.upstream.exclude_until_row_changes(now, cx.peers, from, period, NotAsked::Refused(reason));
        }
        let Some(attempt) = self.upstream.attempt.as_mut().filter(|_| expected == Expected::Now) else {
            return;
        };
        attempt.last_failure = Some(match reason {
            // The rows do not show yet that the peer is full.
            RefuseReason::Full => StuckReason::AllFull,
            reason => StuckReason::Refused(reason),
        });
        attempt.referral = referral.or(attempt.referral);
        attempt.behind += u32::from(reason == RefuseReason::Behind);
        attempt.has_met_holder |= reason == RefuseReason::Full;
        for peer in try_instead.into_iter().rev() {
            attempt.hints.push_front(peer);
        }
        attempt.hints.truncate(HINTS_MAX);
        attempt.phase = Phase::Waiting { until: now };
        self.try_next_candidate(now, cx);
    }

    pub(super) fn on_accept(&mut self, now: Instant, cx: &mut Context<'_>, request: u64, opening: Opening) {
        let expected = self.match_request(opening.peer, request);
        if expected == Expected::Not || self.parent() == Some(opening.peer) {
            return self.decline(cx, &opening, DetachReason::Cancelled);
        }
        let fits = opening.path.len() + usize::from(self.height_after_move()) <= usize::from(self.config.max_depth);
        let refused = match self.source {
            _ if opening.path.contains(&self.me) => Some(DetachReason::Loop),
            _ if !fits => Some(DetachReason::TooDeep),
            _ if !self.allows(cx, Right::Publish, &opening.source.origin) => Some(DetachReason::Forbidden),
            Some(source) if opening.source < source => Some(DetachReason::OriginChanged),
            _ => None,
        };
        if let Some(reason) = refused {
            self.decline(cx, &opening, reason);
            let why = NotAsked::Unusable(reason);
            self.upstream.exclude_until_row_changes(now, cx.peers, opening.peer, self.config.refused_for, why);
            if expected == Expected::Now {
                self.resume_search(now, cx);
            }
            return;
        }
        if self.source != Some(opening.source) {
            self.adopt_source(now, cx, opening.source, true);
        }
        let Source { epoch, origin } = opening.source;
        let (parent, ticket, settings) = (opening.peer, opening.ticket, opening.settings);
        let depth = u8::try_from(opening.path.len()).unwrap_or(u8::MAX);
        if let Some(attempt) = self.upstream.attempt.as_mut() {
            attempt.phase = Phase::Opening(Box::new(opening));
            self.push(Output::Open { parent, ticket, epoch, origin, depth, settings });
        }
    }

    /// Checks whether a response belongs to the pending request, or to one that has timed out.
    fn match_request(&mut self, from: PeerId, request: u64) -> Expected {
        let late = self.upstream.timed_out.iter().position(|late| *late == (from, request));
        if let Some(index) = late {
            self.upstream.timed_out.remove(index);
        }
        match self.upstream.attempt.as_ref().map(|attempt| &attempt.phase) {
            None | Some(Phase::Opening(_)) => Expected::Not,
            Some(Phase::Asked { peer, request: asked, .. }) if *peer == from && *asked == request => Expected::Now,
            Some(_) if late.is_some() => Expected::Late,
            Some(_) => Expected::Not,
        }
    }

    /// Continues the search after an unusable response.
    fn resume_search(&mut self, now: Instant, cx: &mut Context<'_>) {
        if let Some(attempt) = self.upstream.attempt.as_mut() {
            attempt.phase = Phase::Waiting { until: now };
            self.try_next_candidate(now, cx);
        }
    }

    pub(super) fn on_parent_opened(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId, ticket: u64) {
        if !self.is_opening(peer, ticket) {
            return;
        }
        let silent = self.upstream.attempt.as_ref().is_some_and(|attempt| attempt.reason == MoveReason::ParentSilent)
            && self.upstream.parent.is_some();
        if self.is_testing_parent() && self.upstream.parent.is_some() {
            return self.begin_trial(now);
        }
        let deadline = now + self.config.open_timeout;
        match self.opening_mut() {
            // The old parent may only be busy. Within moments it either responds again or counts as lost.
            Some(opening) if silent => {
                (opening.trial, opening.deadline) = (Some(now), deadline);
            }
            _ => self.adopt_parent(now, cx),
        }
    }

    /// Makes the candidate whose stream is open the parent, and closes the session with the former parent.
    pub(super) fn adopt_parent(&mut self, now: Instant, cx: &mut Context<'_>) {
        let height = self.height_after_move();
        let Some(attempt) = self.upstream.attempt.take() else {
            return;
        };
        let Phase::Opening(opening) = attempt.phase else {
            self.upstream.attempt = Some(attempt);
            return;
        };
        let peer = opening.peer;
        let fits = opening.path.len() + usize::from(height) <= usize::from(self.config.max_depth);
        if !fits {
            self.upstream.attempt = Some(Attempt { phase: Phase::Opening(opening), ..attempt });
            return self.fail_candidate(now, cx);
        }
        let former = self.parent();
        self.release_parent();
        // The new parent may have been a child before.
        self.end_child(cx, peer, DetachReason::Superseded, false);
        let depth = u8::try_from(opening.path.len()).unwrap_or(u8::MAX);
        self.age.get_or_insert(opening.age).merge(now, opening.age);
        self.upstream.parent = Some(Parent {
            peer,
            ticket: opening.ticket,
            path: opening.path,
            siblings: opening.siblings,
            settings: opening.settings,
            fresh: opening.fresh,
            silent: false,
            shed: None,
            redirects: Redirects::default(),
        });
        self.upstream.last_depth = Some(depth);
        self.upstream.reported_height = attempt.reported_height;
        (self.upstream.lost, self.upstream.stuck, self.upstream.failures) = (None, None, 0);
        self.upstream.timed_out.clear();
        self.summons = Summons::default();
        self.restart_pause(now);
        if attempt.redirected_to.is_some() {
            self.expect_pause(now);
        }
        self.on_moved(now, attempt.reason);
        self.event(Event::Attached {
            parent: peer,
            from: former,
            depth,
            reason: attempt.reason,
            tries: attempt.tries,
            took: opening.trial.unwrap_or(now).saturating_duration_since(attempt.started),
        });
        if let Some(load) = opening.load {
            self.on_load(now, cx, load);
        }
        self.continue_calls(now, cx);
        if let Some(try_instead) = opening.shed {
            self.on_shed(now, cx, peer, try_instead);
        }
    }
}
