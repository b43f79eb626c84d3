//! The order of candidates in a search: first the peers that others named, then peers drawn from the table.

use std::time::Instant;

use banyan_gossip::{PeerId, Role, Row, TrackEntry, unstable::backoff};

use super::{
    Tree,
    attempt::{Attempt, Phase},
    crowd::Restraint,
    sites,
};
use crate::{
    Context, Event, MoveReason, RefuseReason, Source, StuckReason,
    candidates::{self, Chain, Draw, Eligibility, Query},
};

/// The constraints of a search; see [`Query`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Constraints<'a> {
    pub(super) source: Source,
    pub(super) repair: bool,
    pub(super) deepest: u8,
    pub(super) avoid: Option<PeerId>,
    pub(super) allow_doubtful: bool,
    pub(super) linked_only: bool,
    pub(super) site: Option<&'a str>,
}

impl Constraints<'_> {
    /// Constraints that every attached peer with a slot meets.
    pub(super) const fn any(source: Source) -> Self {
        Self {
            source,
            repair: true,
            deepest: u8::MAX,
            avoid: None,
            allow_doubtful: true,
            linked_only: false,
            site: None,
        }
    }
}

/// Number of candidates drawn from the table at a time.
const DRAW_SIZE: usize = 8;
/// Number of suggested peers that a shed node asks before it draws candidates from the table.
const NAMED_TRIES: u32 = 3;
/// Maximum number of candidates asked for an optional move.
const MOVE_TRIES: u32 = 3;
/// After this many refusals, assume that no peer has the needed object, and accept a gap.
const BEHIND_MAX: u32 = 16;
/// After this many failed searches for a place where the whole subtree fits within the depth limit, the subtree's deepest
/// branches are detached. With the default backoff these searches take about a second.
const TOO_TALL_FAILURES: u32 = 3;

impl Tree {
    /// Whether the parent is lost or about to be. Such a search may take the slots that are kept for repairs.
    pub(super) fn is_repair(&self, reason: MoveReason) -> bool {
        let lost = self.upstream.parent.is_none() && self.upstream.lost.is_some();
        lost || matches!(reason, MoveReason::ParentSilent | MoveReason::ParentGone | MoveReason::Shed)
    }

    /// The lost parent, if the search should avoid it and its subtree. After one failed round, a lost parent that still
    /// responds is an ordinary candidate again: in a chain it may have the only free place.
    pub(super) fn avoided_parent(&self, cx: &Context<'_>) -> Option<PeerId> {
        let responds = |peer: &PeerId| cx.links.linked(peer) && !cx.links.silent(peer);
        self.upstream.lost.filter(|lost| self.upstream.failures == 0 || !responds(lost))
    }

    /// Asks the next candidate, or waits.
    pub(super) fn try_next_candidate(&mut self, now: Instant, cx: &mut Context<'_>) {
        loop {
            let Some(attempt) = self.upstream.attempt.as_ref() else {
                return;
            };
            if attempt.reason == MoveReason::Called {
                return self.follow_call(now, cx);
            }
            let only_better = attempt.is_optional();
            // A redirect names only a site's entry, and the free place may be far below that node.
            if attempt.burst
                >= if only_better && attempt.redirected_to.is_none() { MOVE_TRIES } else { self.config.burst }
            {
                let reason = attempt.last_failure.unwrap_or(StuckReason::Unreachable);
                return self.back_off(now, cx, reason);
            }
            let takes_no_gap = only_better || self.can_avoid_gap(now, attempt);
            let gives_in = attempt.behind >= BEHIND_MAX && !attempt.accepts_gap && !takes_no_gap;
            let restraint = self.restraint(now, cx);
            let confined = self.site_only_until(now, cx);
            let retry = confined.map(|until| until.min(now + sites::RETRY));
            let wait = restraint.map(|restraint| restraint.until).into_iter().chain(retry).min();
            let reason = match (self.pick(now, cx, restraint, confined.is_some()), wait) {
                (Ok(peer), _) if !gives_in => return self.connect_or_ask(now, cx, peer),
                (Ok(_), _) => StuckReason::Refused(RefuseReason::Behind),
                (Err(_), Some(until)) => return self.wait_for_more_peers(now, cx, until),
                (Err(reason), None) => reason,
            };
            let Some(attempt) = self.upstream.attempt.as_mut() else {
                return;
            };
            if attempt.behind == 0 || attempt.accepts_gap || takes_no_gap {
                return self.back_off(now, cx, reason);
            }
            // No peer holds the needed object: continue with a gap.
            attempt.accepts_gap = true;
            self.upstream.clear_behind_exclusions();
        }
    }

    /// Pauses the search until `until`, when more peers may be asked. Called when none of the peers allowed so far has a
    /// free slot. An optional search is ended instead, and tried again later.
    fn wait_for_more_peers(&mut self, now: Instant, cx: &Context<'_>, until: Instant) {
        match self.upstream.attempt.as_mut() {
            Some(attempt) if attempt.reason == MoveReason::Withheld => self.abandon_trial(now, cx),
            Some(attempt) if attempt.reason == MoveReason::MovedUp => {
                self.upstream.attempt = None;
                self.retry_move(now);
            }
            Some(attempt) => attempt.phase = Phase::Waiting { until },
            None => {}
        }
    }

    /// Backs off, or ends an optional search. Called when no candidate is left for now.
    fn back_off(&mut self, now: Instant, cx: &mut Context<'_>, reason: StuckReason) {
        let (first, longest) = (self.config.backoff.0, self.cap_if_urgent(self.config.backoff.1));
        let Some(attempt) = self.upstream.attempt.as_mut() else {
            return;
        };
        if attempt.reason == MoveReason::Withheld {
            return self.abandon_trial(now, cx);
        }
        if attempt.is_optional() {
            if let Some(parent) = self.upstream.parent.as_mut().filter(|_| attempt.redirected_to.is_some()) {
                parent.redirects.on_failed(attempt.behind > 0);
            }
            self.upstream.attempt = None;
            return;
        }
        let full = backoff((first, longest), self.upstream.failures);
        // Table changes end a wait early, so even a recent search may have failed many times.
        // Cap the wait by the search's age.
        let full = full.min(first + now.saturating_duration_since(attempt.started));
        // Jitter, so that nodes which failed together do not retry together.
        let wait = full / 2 + full.mul_f64(self.rng.f64()) / 2;
        attempt.phase = Phase::Waiting { until: now + wait };
        attempt.drawn.clear();
        self.want_volunteer(now, reason);
        self.upstream.failures = self.upstream.failures.saturating_add(1);
        if self.upstream.parent.is_none() && self.upstream.stuck != Some(reason) {
            self.upstream.stuck = Some(reason);
            self.event(Event::Stuck { reason });
        }
        if reason == StuckReason::DepthLimit
            && self.upstream.failures >= TOO_TALL_FAILURES
            && self.upstream.parent.is_none()
        {
            self.end_deepest_branches(cx);
        }
    }

    /// The next peer to ask. A `confined` search asks only peers of its own site.
    fn pick(
        &mut self,
        now: Instant,
        cx: &Context<'_>,
        restraint: Option<Restraint>,
        confined: bool,
    ) -> Result<PeerId, StuckReason> {
        let linked_only = restraint.is_some();
        let site = match &self.upstream.attempt {
            Some(Attempt { redirected_to: Some(peer), .. }) => cx.peers.site(peer),
            Some(Attempt { reason: MoveReason::MovedUp, .. }) => self.site_of_moves(cx),
            Some(Attempt { reason: MoveReason::Withheld, .. }) => self.site_of_trials(cx),
            _ => cx.peers.site(&self.me).filter(|_| confined),
        };
        // Each refusal suggests deeper peers. A shed node is in no hurry, so it follows only the first few suggestions.
        let astray = |attempt: &Attempt| attempt.reason == MoveReason::Shed && attempt.burst >= NAMED_TRIES;
        let astray = self.upstream.attempt.as_ref().is_some_and(astray);
        if let Some(peer) = if astray { None } else { self.next_hint(now, cx, linked_only, site) } {
            return Ok(peer);
        }
        while let Some(peer) = self.upstream.attempt.as_mut().and_then(|attempt| attempt.drawn.pop_front()) {
            if is_in(cx, site, &peer) && self.may_ask(now, cx, peer) {
                return Ok(peer);
            }
        }
        let mut draw = self.draw_by_site(now, cx, restraint, site);
        if draw.drawn.is_empty() {
            let own = self.recovered_parent(now, cx, &draw);
            let knock = match site {
                Some(_) => self.full_peer_in_site(now, cx).filter(|peer| !linked_only || cx.links.linked(peer)),
                None => self.origin_as_fallback(now, cx, &draw).filter(|_| !linked_only),
            };
            let peer = self.next_hint(now, cx, linked_only, site).or(own).or(knock);
            return peer.ok_or_else(|| self.stuck_reason(cx, &draw));
        }
        let peer = draw.drawn.remove(0);
        if let Some(attempt) = self.upstream.attempt.as_mut() {
            attempt.drawn = draw.drawn.into();
        }
        Ok(peer)
    }

    /// Takes the next suggested peer that is worth a request. A repair prefers linked peers, since a dial takes longer
    /// than several requests. A shed node keeps the given order, since its parent has planned one place for each child.
    fn next_hint(&mut self, now: Instant, cx: &Context<'_>, linked_only: bool, site: Option<&str>) -> Option<PeerId> {
        let reason = self.upstream.attempt.as_ref()?.reason;
        let hurry = self.is_repair(reason) && reason != MoveReason::Shed;
        loop {
            let hints = &mut self.upstream.attempt.as_mut()?.hints;
            let first = |linked: bool| {
                hints.iter().position(|peer| is_in(cx, site, peer) && (!linked || cx.links.linked(peer)))
            };
            let index = first(hurry || linked_only).or_else(|| first(linked_only))?;
            let peer = hints.remove(index)?;
            if self.may_ask(now, cx, peer) {
                return Some(peer);
            }
        }
    }

    /// A near peer to ask although the table shows no free slot in the site.
    fn full_peer_in_site(&self, now: Instant, cx: &Context<'_>) -> Option<PeerId> {
        let attempt = self.upstream.attempt.as_ref().filter(|attempt| !attempt.is_optional() || self.is_merging())?;
        let mut peers = attempt.referral.into_iter().chain(self.near_without_room(now, cx));
        peers.find(|peer| self.may_ask(now, cx, *peer))
    }

    /// The former parent, if it was dropped as silent and now responds again.
    /// It may look full, because its row still counts this node's slot.
    fn recovered_parent(&self, now: Instant, cx: &Context<'_>, draw: &Draw) -> Option<PeerId> {
        let (peer, _) = self.upstream.given_up?;
        (draw.origin_live && self.eligibility(now, cx, peer) == Eligibility::Open).then_some(peer)
    }

    /// The origin, as a last resort when every slot is taken and this node can relay.
    /// The origin may give this node the slot of a leaf that cannot relay, or suggest peers that have such a leaf.
    fn origin_as_fallback(&self, now: Instant, cx: &Context<'_>, draw: &Draw) -> Option<PeerId> {
        let feeds = cx.slots.capacity() > 0 || !self.children.is_empty();
        let only_better = self.upstream.attempt.as_ref()?.reason == MoveReason::MovedUp;
        let origin = self.source?.origin;
        let open = origin != self.me && self.eligibility(now, cx, origin) == Eligibility::Open;
        let all_full = draw.attached && !(draw.skipped_excluded || draw.too_deep || draw.below);
        (feeds && open && !only_better && draw.origin_live && all_full).then_some(origin)
    }

    /// Draws candidates from `site`. If that is `None`, a node with a site tries its own site, then the origin's, then all.
    fn draw_by_site(
        &mut self,
        now: Instant,
        cx: &Context<'_>,
        restraint: Option<Restraint>,
        site: Option<&str>,
    ) -> Draw {
        if site.is_some() || !self.has_site(cx) {
            return self.draw(now, cx, restraint, site);
        }
        let near = self.draw(now, cx, restraint, cx.peers.site(&self.me));
        if !near.drawn.is_empty() {
            return near;
        }
        // In a large mesh, each node that accepted a far member's offer would become another entry of the site.
        // So until this node may dial, the only far offer that it accepts is the origin's.
        let restraint = restraint.map(|restraint| Restraint { deepest: 0, ..restraint });
        let beside_origin = self.source.and_then(|source| cx.peers.site(&source.origin));
        let first = self.draw(now, cx, restraint, beside_origin);
        if first.drawn.is_empty() { self.draw(now, cx, restraint, None) } else { first }
    }

    fn draw(&mut self, now: Instant, cx: &Context<'_>, restraint: Option<Restraint>, site: Option<&str>) -> Draw {
        let (Some(source), Some(attempt)) = (self.source, self.upstream.attempt.as_ref()) else {
            return Draw::default();
        };
        let (only_better, is_shed) = (attempt.reason == MoveReason::MovedUp, attempt.reason == MoveReason::Shed);
        // If uplinks carry only one child, or the search stays in one site, most free places are below the shedding parent.
        let goes_down = is_shed && (self.shape.is_tight() || site.is_some());
        let constraints = Constraints {
            source,
            repair: self.is_repair(attempt.reason),
            deepest: attempt.deepest.min(restraint.map_or(u8::MAX, |restraint| restraint.deepest)),
            avoid: if only_better || goes_down { None } else { self.parent().or(self.avoided_parent(cx)) },
            allow_doubtful: !only_better && site.is_none(),
            linked_only: restraint.is_some(),
            site,
        };
        let mut rng = self.rng.fork();
        let draw = self.with_query(now, cx, constraints, |query| candidates::draw(query, DRAW_SIZE, &mut rng));
        // Without a live origin no candidate is of use.
        if draw.origin_live { draw } else { Draw::default() }
    }

    pub(super) fn with_query<T>(
        &self,
        now: Instant,
        cx: &Context<'_>,
        constraints: Constraints<'_>,
        ask: impl FnOnce(&Query<'_>) -> T,
    ) -> T {
        let eligibility = |row: &Row| self.eligibility(now, cx, row.peer);
        ask(&Query {
            me: self.me,
            track: &self.track,
            config: &self.config,
            peers: cx.peers,
            links: cx.links,
            height: self.height(),
            source: constraints.source,
            deepest: constraints.deepest,
            repair: constraints.repair,
            avoid: constraints.avoid,
            allow_doubtful: constraints.allow_doubtful,
            linked_only: constraints.linked_only,
            site: constraints.site,
            eligibility: &eligibility,
        })
    }

    pub(super) fn eligibility(&self, now: Instant, cx: &Context<'_>, peer: PeerId) -> Eligibility {
        if self.children.contains(&peer) {
            Eligibility::Below
        } else if self.parent() == Some(peer)
            || self.upstream.is_excluded(now, cx.peers, &peer)
            || cx.links.silent(&peer)
        {
            Eligibility::Excluded
        } else {
            Eligibility::Open
        }
    }

    /// Whether a suggested peer is worth a request. The suggestion may be outdated.
    pub(super) fn may_ask(&self, now: Instant, cx: &Context<'_>, peer: PeerId) -> bool {
        let Some((source, attempt)) = self.source.zip(self.upstream.attempt.as_ref()) else {
            return false;
        };
        let is_avoided = self.avoided_parent(cx) == Some(peer);
        if peer == self.me || self.eligibility(now, cx, peer) != Eligibility::Open || is_avoided {
            return false;
        }
        let Some(row) = cx.peers.live(&peer) else {
            return cx.links.linked(&peer);
        };
        // A peer whose row does not list the track may have joined since.
        let entry = row.tracks.get(&self.track);
        let depth = entry.and_then(|entry| entry.depth).unwrap_or(0);
        let fits = usize::from(depth) + 1 + usize::from(self.height()) <= usize::from(self.config.max_depth);
        let feeds = cx.links.feeders().contains(&peer);
        let takes = |entry: &TrackEntry| entry.role == Role::Member || entry.free > 0 || row.free > 0 || feeds;
        let hosts = row.capacity > 0 && entry.is_none_or(takes);
        let chain = self.with_query(now, cx, Constraints::any(source), |query| candidates::chain(query, peer));
        fits && hosts && depth <= attempt.deepest && chain != Chain::Below
    }

    fn stuck_reason(&self, cx: &Context<'_>, draw: &Draw) -> StuckReason {
        let attempt = self.upstream.attempt.as_ref();
        if !draw.origin_live && self.is_source_forbidden(cx) {
            StuckReason::OriginForbidden
        } else if !draw.origin_live {
            StuckReason::NoOrigin
        } else if !draw.attached {
            StuckReason::NobodyAttached
        } else if draw.skipped_excluded {
            attempt.and_then(|attempt| attempt.last_failure).unwrap_or(StuckReason::Unreachable)
        } else if draw.too_deep {
            StuckReason::DepthLimit
        } else if draw.below {
            StuckReason::OnlyDescendants
        } else {
            StuckReason::AllFull
        }
    }
}

/// Whether `peer` is in `site`. Always `true` if `site` is `None`.
fn is_in(cx: &Context<'_>, site: Option<&str>, peer: &PeerId) -> bool {
    site.is_none_or(|site| cx.peers.site(peer) == Some(site))
}
