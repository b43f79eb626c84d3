//! The child's side of a join: handles the candidate's answer and adopts the new parent.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::{
    Parent, Upstream,
    exclusions::{ExclusionReason, SHORT_EXCLUSION},
    search::{Opening, Phase, Search},
};
use crate::{
    Context, DetachReason, Event, MoveReason, Output, RefuseReason, Right, Source, StuckReason,
    config::{OPEN_TIMEOUT, REFUSAL_EXCLUSION},
    machine::{Tree, sites, volunteer::Recruiting},
};

/// Whether a response matches a pending request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expected {
    Now,
    /// The request has timed out, but its answer is still used.
    Late,
    Not,
}

impl Upstream {
    /// Checks whether a response belongs to the pending request, or to one that has timed out.
    fn match_request(&mut self, from: PeerId, request: u64) -> Expected {
        let late = self.timed_out.iter().position(|late| *late == (from, request));
        if let Some(index) = late {
            self.timed_out.remove(index);
        }
        match self.phase() {
            None | Some(Phase::Opening(_)) => Expected::Not,
            Some(Phase::Asked { peer, request: asked, .. }) if *peer == from && *asked == request => Expected::Now,
            Some(_) if late.is_some() => Expected::Late,
            Some(_) => Expected::Not,
        }
    }
}

impl Tree {
    /// Excludes the peer that has refused, and asks the next: first the peers that it suggests.
    pub(crate) fn on_refuse(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        from: PeerId,
        request: u64,
        reason: RefuseReason,
        try_instead: Vec<PeerId>,
    ) {
        let expected = self.upstream.match_request(from, request);
        if expected == Expected::Not {
            return;
        }
        let referral = self.referral_in(cx, &from, &try_instead);
        let period = self.exclusion_after(&from, reason, referral.is_some());
        self.upstream.exclusions.exclude_until_row_changes(
            now,
            cx.peers,
            from,
            period,
            ExclusionReason::Refused(reason),
        );
        let Some(search) = self.upstream.search.as_mut() else { return };
        // A late answer also tells whether the peer holds the needed object.
        match reason {
            RefuseReason::Full => search.has_met_holder = true,
            RefuseReason::Behind => search.behind += 1,
            _ => {}
        }
        if expected == Expected::Late {
            if search.gap_at.is_some() {
                self.wake_search(now, cx);
            }
            return;
        }
        search.last_failure = Some(match reason {
            // The rows do not show yet that the peer is full.
            RefuseReason::Full => StuckReason::AllFull,
            _ => StuckReason::Refused(reason),
        });
        search.ask_next(&try_instead);
        if let Some(entry) = referral {
            self.sites.follow_referral(entry);
        }
        self.resume_search(now, cx);
    }

    /// How long `peer` is not asked again after a refusal, unless its row (gossiped peer-table entry) changes.
    fn exclusion_after(&self, peer: &PeerId, reason: RefuseReason, is_referral: bool) -> Duration {
        let is_origin = self.source.is_some_and(|source| source.origin == *peer);
        match reason {
            // The site's entry has only just been accepted by its parent, and will be attached in a moment.
            RefuseReason::Detached if self.sites.is_referred_to(peer) => sites::RETRY,
            RefuseReason::Full if is_referral => SHORT_EXCLUSION,
            RefuseReason::Crossing | RefuseReason::Forbidden | RefuseReason::Detached => SHORT_EXCLUSION,
            // The origin may soon have a leaf as a child, and this node could then take the leaf's slot.
            RefuseReason::Full if is_origin && !self.children.is_empty() => SHORT_EXCLUSION,
            _ => self.cap_if_urgent(REFUSAL_EXCLUSION),
        }
    }

    /// Opens the data stream from the peer that has accepted, if its place suits this node.
    pub(crate) fn on_accept(&mut self, now: Instant, cx: &mut Context<'_>, request: u64, opening: Opening) {
        let expected = self.upstream.match_request(opening.peer, request);
        if expected == Expected::Not || self.parent() == Some(opening.peer) {
            return self.decline(cx, &opening, DetachReason::Cancelled);
        }
        if let Err(reason) = self.check_place(cx, &opening) {
            self.decline(cx, &opening, reason);
            let why = ExclusionReason::Unusable(reason);
            self.upstream.exclusions.exclude_until_row_changes(now, cx.peers, opening.peer, REFUSAL_EXCLUSION, why);
            if expected == Expected::Now {
                self.resume_search(now, cx);
            }
            return;
        }
        if self.source != Some(opening.source) {
            self.adopt_source(now, cx, opening.source, true);
        }
        let Source { epoch, origin } = opening.source;
        let Opening { peer: parent, ticket, .. } = opening;
        let depth = u8::try_from(opening.path.len()).unwrap_or(u8::MAX);
        if let Some(search) = self.upstream.search.as_mut() {
            search.phase = Phase::Opening(Box::new(opening));
            self.push(Output::Open { parent, ticket, epoch, origin, depth });
        }
    }

    /// Checks the place that a candidate has reserved. The rows by which it was chosen may have been outdated.
    fn check_place(&self, cx: &Context<'_>, opening: &Opening) -> Result<(), DetachReason> {
        if opening.path.contains(&self.me) {
            return Err(DetachReason::Loop);
        }
        let misses_goal = self.upstream.goal().is_some_and(|goal| opening.path.len() > usize::from(goal.deepest) + 1);
        if misses_goal || !self.fits_below(opening) {
            return Err(DetachReason::TooDeep);
        }
        if !self.allows(cx, Right::Publish, &opening.source.origin) {
            return Err(DetachReason::Forbidden);
        }
        if Some(opening.source) < self.source {
            return Err(DetachReason::OriginChanged);
        }
        Ok(())
    }

    /// Whether this node's subtree stays within the depth limit below the candidate.
    fn fits_below(&self, opening: &Opening) -> bool {
        opening.path.len() + usize::from(self.height()) <= usize::from(self.config.max_depth)
    }

    /// Continues the search after an unusable response.
    fn resume_search(&mut self, now: Instant, cx: &mut Context<'_>) {
        if let Some(search) = self.upstream.search.as_mut() {
            search.phase = Phase::Waiting { until: now };
            self.try_next_candidate(now, cx);
        }
    }

    pub(crate) fn on_parent_opened(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId, ticket: u64) {
        if !self.upstream.is_opening(peer, ticket) {
            return;
        }
        let has_parent = self.upstream.parent.is_some();
        if has_parent && self.upstream.is_searching_for(MoveReason::Withheld) {
            self.begin_trial(now);
        } else if has_parent && self.upstream.is_searching_for(MoveReason::ParentSilent) {
            // The old parent may only be busy. Within moments it either responds again or counts as lost.
            if let Some(opening) = self.upstream.opening_mut() {
                opening.trial = Some(now);
                opening.deadline = now + OPEN_TIMEOUT;
            }
        } else {
            self.adopt_parent(now, cx);
        }
    }

    /// Makes the candidate whose stream is open the parent, and closes the session with the former parent.
    pub(super) fn adopt_parent(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some(opening) = self.upstream.opening() else { return };
        if !self.fits_below(opening) {
            return self.fail_candidate(now, cx);
        }
        let Some(Search { phase: Phase::Opening(opening), goal, started, tries, reported_height, .. }) =
            self.upstream.search.take()
        else {
            return;
        };
        let peer = opening.peer;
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
            fresh: opening.fresh,
            silent: false,
            shed: None,
        });
        self.upstream.last_depth = Some(depth);
        self.upstream.reported = (reported_height, None);
        self.upstream.lost = None;
        self.upstream.stuck = None;
        self.upstream.failures = 0;
        self.upstream.timed_out.clear();
        self.recruiting = Recruiting::default();
        self.sites.forget_parent();
        self.pauses.restart(now);
        if goal.is_redirect() {
            self.pauses.postpone_trials(now);
        }
        self.on_moved(now, goal.reason);
        self.event(Event::Attached {
            parent: peer,
            from: former,
            depth,
            reason: goal.reason,
            tries,
            took: opening.trial.unwrap_or(now).saturating_duration_since(started),
        });
        if let Some(load) = opening.load {
            self.on_load(now, cx, load);
        }
        if let Some(try_instead) = opening.shed {
            self.on_shed(now, cx, peer, try_instead);
        }
    }
}
