//! Parent selection: first the peers that others have suggested, then peers [drawn](crate::candidates) from the table.
//!
//! [`Tree::next_step`] decides what a search does next, and [`Tree::pick`] whom it asks.

use std::time::Instant;

use banyan_gossip::{PeerId, backoff};

use super::{
    Upstream,
    search::{Phase, Scope},
};
use crate::{
    Context, Event, StuckReason,
    candidates::{self, Constraints, Draw, Eligibility},
    config::{JOIN_TIMEOUT, SEARCH_BACKOFF, TRIES_BEFORE_BACKOFF},
    machine::Tree,
};

/// The next step of a search.
#[derive(Debug, Clone, Copy)]
enum Next {
    Ask(PeerId),
    /// Ask no peer before this time, at which the scope widens or an overdue answer times out.
    Wait(Instant),
    /// No candidate is left for now.
    BackOff(StuckReason),
    /// No peer holds the needed object, so the search goes on and accepts a gap.
    AcceptGap,
}

/// Number of candidates drawn from the table at a time.
const DRAW_SIZE: usize = 8;
/// Number of suggested peers that a shed (told to find another parent) node asks before it draws candidates from the table.
const NAMED_TRIES: u32 = 3;
/// Maximum number of candidates asked for an optional move.
const MOVE_TRIES: u32 = 3;
/// After this many refusals, assume that no peer has the needed object, and accept a gap.
const BEHIND_MAX: u32 = 16;
/// After this many failed searches for a place where the whole subtree fits within the depth limit, the subtree's deepest
/// branches are detached. With the default backoff these searches take about a second.
const TOO_TALL_FAILURES: u32 = 3;

impl Tree {
    /// Asks the next candidate, or waits.
    pub(super) fn try_next_candidate(&mut self, now: Instant, cx: &mut Context<'_>) {
        while let Some(next) = self.next_step(now, cx) {
            match next {
                Next::Ask(peer) => return self.connect_or_ask(now, cx, peer),
                Next::Wait(until) => return self.wait_for_more_peers(now, cx, until),
                Next::BackOff(reason) => return self.back_off(now, cx, reason),
                Next::AcceptGap => self.upstream.accept_gap(),
            }
        }
    }

    /// The next step of the running search; `None` if there is no search.
    fn next_step(&mut self, now: Instant, cx: &Context<'_>) -> Option<Next> {
        let search = self.upstream.search()?;
        let goal = &search.goal;
        // A redirect names only a site's entry, and the free place may be far below that node.
        let tries_max = if goal.must_move || goal.is_redirect() { TRIES_BEFORE_BACKOFF } else { MOVE_TRIES };
        if search.burst >= tries_max {
            return Some(Next::BackOff(search.last_failure.unwrap_or(StuckReason::Unreachable)));
        }
        let may_need_gap = search.behind > 0 && goal.must_move && !goal.may_skip && !self.can_avoid_gap(now, search);
        let needs_gap = may_need_gap && search.behind >= BEHIND_MAX;
        let scope = self.scope(now, cx);
        Some(match (self.pick(now, cx, scope), scope.widens_at) {
            (Ok(_), _) if needs_gap => self.wait_or_accept_gap(now, cx)?,
            (Ok(peer), _) => Next::Ask(peer),
            (Err(_), Some(at)) => Next::Wait(at),
            (Err(_), None) if may_need_gap => self.wait_or_accept_gap(now, cx)?,
            (Err(reason), None) => Next::BackOff(reason),
        })
    }

    /// A linked peer that has missed the short timeout of a repair may only be busy, and hold the needed object. Before
    /// objects are given up, that peer gets as much time as for an ordinary join.
    fn wait_or_accept_gap(&mut self, now: Instant, cx: &Context<'_>) -> Option<Next> {
        let is_answer_due = self.upstream.timed_out.iter().any(|(peer, _)| cx.links.linked(peer));
        let gap_at = *self.upstream.search.as_mut()?.gap_at.get_or_insert(now + JOIN_TIMEOUT);
        Some(if is_answer_due && now < gap_at { Next::Wait(gap_at) } else { Next::AcceptGap })
    }

    /// The peers that the search may ask now. In a small mesh of one site these are all.
    fn scope<'a>(&mut self, now: Instant, cx: &Context<'a>) -> Scope<'a> {
        let mut scope = Scope::ALL;
        self.narrow_to_links(now, cx, &mut scope);
        self.narrow_to_site(now, cx, &mut scope);
        scope
    }

    // --- Whom to ask -------------------------------------------------------------------------

    /// The next peer to ask, or the reason why there is none.
    fn pick(&mut self, now: Instant, cx: &Context<'_>, scope: Scope<'_>) -> Result<PeerId, StuckReason> {
        if self.upstream.follows_hints()
            && let Some(peer) = self.next_hint(now, cx, scope)
        {
            return Ok(peer);
        }
        if let Some(peer) = self.next_drawn(now, cx, scope) {
            return Ok(peer);
        }
        let draw = self.draw_nearest(now, cx, scope);
        if let Some((first, rest)) = draw.drawn.split_first() {
            if let Some(search) = self.upstream.search.as_mut() {
                search.drawn = rest.iter().copied().collect();
            }
            return Ok(*first);
        }
        self.last_resort(now, cx, scope, &draw).ok_or_else(|| self.stuck_reason(cx, &draw))
    }

    /// Takes the next suggested peer that is worth a request. A repair prefers linked peers, since a dial takes longer
    /// than several requests. A shed node keeps the given order, since its parent has planned one place for each child.
    fn next_hint(&mut self, now: Instant, cx: &Context<'_>, scope: Scope<'_>) -> Option<PeerId> {
        let goal = self.upstream.goal()?;
        let prefers_linked = self.upstream.is_repair(goal) && !goal.is_sent_away();
        loop {
            let hints = &mut self.upstream.search.as_mut()?.goal.ask_first;
            let mut index = None;
            if prefers_linked || scope.linked_only {
                index = hints.iter().position(|peer| is_in(cx, scope.site, peer) && cx.links.linked(peer));
            }
            if index.is_none() && !scope.linked_only {
                index = hints.iter().position(|peer| is_in(cx, scope.site, peer));
            }
            let peer = hints.remove(index?)?;
            if self.may_ask(now, cx, peer) {
                return Some(peer);
            }
        }
    }

    /// Takes the next peer of the last draw that is still worth a request.
    fn next_drawn(&mut self, now: Instant, cx: &Context<'_>, scope: Scope<'_>) -> Option<PeerId> {
        loop {
            let peer = self.upstream.search.as_mut()?.drawn.pop_front()?;
            if is_in(cx, scope.site, &peer) && self.may_ask(now, cx, peer) {
                return Some(peer);
            }
        }
    }

    /// Draws candidates from the table: from the nearest part of `scope` that has any.
    fn draw_nearest(&mut self, now: Instant, cx: &Context<'_>, scope: Scope<'_>) -> Draw {
        let mut draw = Draw::default();
        for part in self.nearest_first(cx, scope) {
            let Some(constraints) = self.constraints(cx, part) else { break };
            let mut rng = self.rng.fork();
            draw = self.with_query(now, cx, constraints, |query| candidates::draw(query, DRAW_SIZE, &mut rng));
            // Without a live origin no candidate is of use.
            if !draw.origin_live {
                draw = Draw::default();
            }
            if !draw.drawn.is_empty() {
                break;
            }
        }
        draw
    }

    /// The constraints of a draw; `None` if no publication is known.
    fn constraints<'a>(&self, cx: &Context<'_>, scope: Scope<'a>) -> Option<Constraints<'a>> {
        let goal = self.upstream.goal()?;
        // If uplinks carry only one child, or the search stays in one site, most free places are below the shedding parent.
        let goes_down = goal.is_sent_away() && (self.shape.is_tight() || scope.site.is_some());
        Some(Constraints {
            source: self.source?,
            repair: self.upstream.is_repair(goal),
            deepest: goal.deepest.min(scope.deepest),
            avoid: if goal.is_improvement() || goes_down {
                None
            } else {
                self.parent().or(self.upstream.avoided_parent(cx))
            },
            allow_doubtful: !goal.is_improvement() && scope.site.is_none(),
            linked_only: scope.linked_only,
            site: scope.site,
        })
    }

    /// A peer to ask although the table shows no free slot.
    fn last_resort(&mut self, now: Instant, cx: &Context<'_>, scope: Scope<'_>, draw: &Draw) -> Option<PeerId> {
        if let Some(peer) = self.next_hint(now, cx, scope) {
            return Some(peer);
        }
        if let Some(peer) = self.recovered_parent(now, cx, draw) {
            return Some(peer);
        }
        if scope.site.is_some() {
            return self.full_peer_in_site(now, cx).filter(|peer| !scope.linked_only || cx.links.linked(peer));
        }
        if scope.linked_only { None } else { self.origin_as_fallback(now, cx, draw) }
    }

    /// The former parent, if it was dropped as silent and now responds again.
    /// It may look full, because its row (gossiped peer-table entry) still counts this node's slot.
    fn recovered_parent(&self, now: Instant, cx: &Context<'_>, draw: &Draw) -> Option<PeerId> {
        let (peer, _) = self.upstream.given_up?;
        if draw.origin_live && self.eligibility(now, cx, peer) == Eligibility::Open { Some(peer) } else { None }
    }

    /// The origin, as a last resort when every slot is taken and this node can relay.
    /// The origin may give this node the slot of a leaf that cannot relay, or suggest peers that have such a leaf.
    fn origin_as_fallback(&self, now: Instant, cx: &Context<'_>, draw: &Draw) -> Option<PeerId> {
        let feeds = cx.slots.capacity() > 0 || !self.children.is_empty();
        let only_better = self.upstream.goal()?.is_improvement();
        let origin = self.source?.origin;
        let open = origin != self.me && self.eligibility(now, cx, origin) == Eligibility::Open;
        let all_full = draw.attached && !(draw.skipped_excluded || draw.too_deep || draw.below);
        if feeds && open && !only_better && draw.origin_live && all_full { Some(origin) } else { None }
    }

    fn stuck_reason(&self, cx: &Context<'_>, draw: &Draw) -> StuckReason {
        let search = self.upstream.search();
        if !draw.origin_live && self.is_source_forbidden(cx) {
            StuckReason::OriginForbidden
        } else if !draw.origin_live {
            StuckReason::NoOrigin
        } else if !draw.attached {
            StuckReason::NobodyAttached
        } else if draw.skipped_excluded {
            search.and_then(|search| search.last_failure).unwrap_or(StuckReason::Unreachable)
        } else if draw.too_deep {
            StuckReason::DepthLimit
        } else if draw.below {
            StuckReason::OnlyDescendants
        } else {
            StuckReason::AllFull
        }
    }

    // --- Nobody to ask -----------------------------------------------------------------------

    /// Pauses the search until `until`. A search that the node began by itself is ended instead, and tried again later.
    fn wait_for_more_peers(&mut self, now: Instant, cx: &Context<'_>, until: Instant) {
        let Some(search) = self.upstream.search.as_mut() else { return };
        if search.goal.is_trial() {
            self.abandon_trial(now, cx);
        } else if search.goal.is_improvement() {
            self.upstream.search = None;
            self.retry_move(now);
        } else {
            search.phase = Phase::Waiting { until };
        }
    }

    /// Backs off, or ends an optional search.
    fn back_off(&mut self, now: Instant, cx: &mut Context<'_>, reason: StuckReason) {
        let first = SEARCH_BACKOFF.0;
        let longest = self.cap_if_urgent(SEARCH_BACKOFF.1);
        let Some(search) = self.upstream.search.as_mut() else { return };
        if search.goal.is_trial() {
            return self.abandon_trial(now, cx);
        }
        if !search.goal.must_move {
            if search.goal.is_redirect() {
                self.sites.on_redirect_failed(search.behind > 0);
            }
            self.upstream.search = None;
            return;
        }
        // Table changes end a wait early, so even a recent search may have failed many times.
        // Cap the wait by the search's age.
        let age = now.saturating_duration_since(search.started);
        let full = backoff((first, longest), self.upstream.failures).min(first + age);
        // Jitter, so that nodes which failed together do not retry together.
        let wait = full / 2 + full.mul_f64(self.rng.f64()) / 2;
        search.phase = Phase::Waiting { until: now + wait };
        search.drawn.clear();
        self.want_volunteer(now, reason);
        self.upstream.failures = self.upstream.failures.saturating_add(1);
        if self.upstream.parent.is_some() {
            return;
        }
        if self.upstream.stuck != Some(reason) {
            self.upstream.stuck = Some(reason);
            self.event(Event::Stuck { reason });
        }
        if reason == StuckReason::DepthLimit && self.upstream.failures >= TOO_TALL_FAILURES {
            self.end_deepest_branches(cx);
        }
    }
}

impl Upstream {
    /// Whether suggestions come before the table. Each refusal suggests deeper peers. A shed node is in no hurry, so it
    /// follows only the first few suggestions.
    fn follows_hints(&self) -> bool {
        self.search().is_some_and(|search| !search.goal.is_sent_away() || search.burst < NAMED_TRIES)
    }

    fn accept_gap(&mut self) {
        if let Some(search) = self.search.as_mut() {
            search.goal.may_skip = true;
        }
        self.exclusions.forget_all_behind();
    }
}

/// Whether `peer` is in `site`. Always `true` if `site` is `None`.
fn is_in(cx: &Context<'_>, site: Option<&str>, peer: &PeerId) -> bool {
    site.is_none_or(|site| cx.peers.site(peer) == Some(site))
}
