//! Site locality in the search for a parent: a node asks its own site first, and a move adds no hop between sites.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, sort};

use super::{IN_SITE_TIMEOUT, RETRY, has_site};
use crate::{
    Context, ExclusionReason,
    candidates::{self, Constraints, PathState},
    machine::{
        Tree,
        upstream::search::{Goal, Scope, Search},
    },
};

/// How long an orphan (a node that has lost its parent) searches only in its own site. Its claim (unacknowledged objects) is kept
/// for only 1.5 s.
const IN_SITE_REPAIR_TIMEOUT: Duration = Duration::from_millis(600);

impl Tree {
    /// Limits the search to one site, if its goal demands that, or while this node's own site may still have a place.
    pub(crate) fn narrow_to_site<'a>(&self, now: Instant, cx: &Context<'a>, scope: &mut Scope<'a>) {
        let Some(search) = self.upstream.search() else { return };
        if let Some(peer) = &search.goal.within_site_of {
            scope.site = cx.peers.site(peer);
        } else if search.goal.is_improvement() {
            scope.site = self.site_of_moves(cx);
        } else if search.goal.is_trial() {
            scope.site = self.site_of_trials(cx);
        } else if let Some(until) = self.own_site_only_until(now, cx, search) {
            scope.site = cx.peers.site(&self.me);
            let retry = until.min(now + RETRY);
            scope.widens_at = Some(scope.widens_at.map_or(retry, |at| at.min(retry)));
        }
    }

    /// The parts of `scope` in the order in which a node with a site draws from them: its own site, the origin's, then all.
    pub(crate) fn nearest_first<'a>(&self, cx: &Context<'a>, scope: Scope<'a>) -> Vec<Scope<'a>> {
        if scope.site.is_some() || !self.has_site(cx) {
            return vec![scope];
        }
        let mut far = scope;
        // In a large mesh, each node that accepted a far member's offer would become another entry of the site.
        // So until this node may dial, the only far offer that it accepts is the origin's.
        if scope.linked_only {
            far.deepest = 0;
        }
        let beside_origin = self.source.and_then(|source| cx.peers.site(&source.origin));
        vec![Scope { site: cx.peers.site(&self.me), ..scope }, Scope { site: beside_origin, ..far }, far]
    }

    /// A near peer to ask although the table shows no free slot in the site. Peers without a near child come first, since
    /// they will drop a far child to make room. The other peers will suggest their children.
    pub(crate) fn full_peer_in_site(&self, now: Instant, cx: &Context<'_>) -> Option<PeerId> {
        let goal = self.upstream.goal()?;
        if !goal.must_move && !self.sites.is_merging() {
            return None;
        }
        let parents: Vec<PeerId> = self.attached_near(cx.peers, &self.me).filter_map(|(_, of)| of.parent).collect();
        let mut feeders = self.near_feeders(now, cx, goal);
        sort::by_key(&mut feeders, |peer| parents.contains(peer));
        self.sites.referred_to.into_iter().chain(feeders).find(|peer| self.may_ask(now, cx, *peer))
    }

    /// The entry of this node's site, if a refusal refers to it: a far peer suggests a near one first.
    pub(crate) fn referral_in(&self, cx: &Context<'_>, from: &PeerId, try_instead: &[PeerId]) -> Option<PeerId> {
        let first = *try_instead.first()?;
        let is_referral =
            cx.peers.is_far(&self.me, from) && cx.peers.is_near(&self.me, &first) && self.parent() != Some(first);
        if is_referral { Some(first) } else { None }
    }

    /// The site that the new parent of an optional move must be in, if any.
    /// Such a move never adds a hop between sites, and never shifts such a hop to another link.
    pub(crate) fn site_of_moves<'a>(&self, cx: &Context<'a>) -> Option<&'a str> {
        // A node that is alone in its site would otherwise move back onto the link of the origin's site.
        if !self.has_site(cx) && !self.source.is_some_and(|source| has_site(cx.peers, &source.origin)) {
            return None;
        }
        match self.parent() {
            Some(parent) if !self.sites.is_merging() => cx.peers.site(&parent),
            _ => cx.peers.site(&self.me),
        }
    }

    /// The site that the second parent must be in, if any. Behind a full link a whole site lags. A far parent would then win the
    /// trial, and add a copy to that link. So the first trials of a pause stay in the site of the near parent.
    fn site_of_trials<'a>(&self, cx: &Context<'a>) -> Option<&'a str> {
        let is_inside = self.parent().is_some_and(|parent| cx.peers.is_near(&self.me, &parent));
        let may_lag = self.shape.load.uplink.is_some() && self.pauses.is_early();
        if is_inside && may_lag { cx.peers.site(&self.me) } else { None }
    }

    /// The time until which a search that must move asks near peers only; `None` if it may leave the site now.
    fn own_site_only_until(&self, now: Instant, cx: &Context<'_>, search: &Search) -> Option<Instant> {
        let is_orphan = self.upstream.is_repair(&search.goal) && !search.goal.is_sent_away();
        let until = search.started + if is_orphan { IN_SITE_REPAIR_TIMEOUT } else { IN_SITE_TIMEOUT };
        if !self.has_site(cx) || now >= until {
            return None;
        }
        let is_referred = self.sites.referred_to.is_some_and(|peer| !self.is_unreachable(now, cx, &peer));
        if is_referred || !self.near_feeders(now, cx, &search.goal).is_empty() { Some(until) } else { None }
    }

    fn is_unreachable(&self, now: Instant, cx: &Context<'_>, peer: &PeerId) -> bool {
        let why = self.upstream.exclusions.of(now, cx.peers, peer);
        cx.links.silent(peer) || why.is_some_and(|(why, _)| !matches!(why, ExclusionReason::Refused(_)))
    }

    /// The near peers that can relay and have an intact path to the origin, whether or not they have a free slot.
    fn near_feeders(&self, now: Instant, cx: &Context<'_>, goal: &Goal) -> Vec<PeerId> {
        let Some(source) = self.source else { return Vec::new() };
        let former = self.parent().or(self.upstream.avoided_parent(cx));
        let is_failing = goal.must_move && !goal.is_sent_away();
        let constraints = Constraints { avoid: if is_failing { former } else { None }, ..Constraints::any(source) };
        self.with_query(now, cx, constraints, |query| {
            let feeders = self.attached_near(cx.peers, &self.me).filter(|(row, entry)| self.can_feed(row, entry));
            let others = feeders.map(|(row, _)| row.peer).filter(|peer| Some(*peer) != former);
            others
                .filter(|peer| {
                    !self.is_unreachable(now, cx, peer) && candidates::path_state(query, *peer) == PathState::Clean
                })
                .collect()
        })
    }
}
