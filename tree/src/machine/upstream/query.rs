//! Builds the query for candidate parents from the peer table and this node's own state: its children, parent and exclusions.

use std::time::Instant;

use banyan_gossip::{PeerId, Role};

use super::Upstream;
use crate::{
    Context,
    candidates::{self, Constraints, Eligibility, PathState, Query},
    machine::Tree,
};

impl Upstream {
    /// The lost parent, if the search should avoid it and its subtree. After one failed round, a lost parent that still
    /// responds is an ordinary candidate again: in a chain it may have the only free place.
    pub(crate) fn avoided_parent(&self, cx: &Context<'_>) -> Option<PeerId> {
        let lost = self.lost?;
        let responds = cx.links.linked(&lost) && !cx.links.silent(&lost);
        if self.has_failed() && responds { None } else { Some(lost) }
    }
}

impl Tree {
    /// Calls `ask` with a query of the table for candidates.
    pub(crate) fn with_query<T>(
        &self,
        now: Instant,
        cx: &Context<'_>,
        constraints: Constraints<'_>,
        ask: impl FnOnce(&Query<'_>) -> T,
    ) -> T {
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
            prefers_measured: !self.is_proved_light(),
            eligibility: &|row| self.eligibility(now, cx, row.peer),
        })
    }

    pub(crate) fn eligibility(&self, now: Instant, cx: &Context<'_>, peer: PeerId) -> Eligibility {
        if self.children.contains(&peer) {
            Eligibility::Below
        } else if self.parent() == Some(peer)
            || self.upstream.exclusions.of(now, cx.peers, &peer).is_some()
            || cx.links.silent(&peer)
        {
            Eligibility::Excluded
        } else {
            Eligibility::Open
        }
    }

    /// Whether a suggested peer is worth a request. The suggestion may be outdated.
    pub(crate) fn may_ask(&self, now: Instant, cx: &Context<'_>, peer: PeerId) -> bool {
        let Some((source, goal)) = self.source.zip(self.upstream.goal()) else {
            return false;
        };
        let is_avoided = self.upstream.avoided_parent(cx) == Some(peer);
        if peer == self.me || self.eligibility(now, cx, peer) != Eligibility::Open || is_avoided {
            return false;
        }
        let Some(row) = cx.peers.live(&peer) else {
            return cx.links.linked(&peer);
        };
        // A peer whose row does not list the track may have joined since.
        let entry = row.tracks.get(&self.track);
        let is_full_origin = entry.is_some_and(|entry| entry.role != Role::Member && entry.free == 0 && row.free == 0);
        if row.capacity == 0 || is_full_origin && !cx.links.feeders().contains(&peer) {
            return false;
        }
        let depth = entry.and_then(|entry| entry.depth).unwrap_or(0);
        self.with_query(now, cx, Constraints::any(source), |query| {
            depth <= goal.deepest
                && query.has_room_below(depth)
                && candidates::path_state(query, peer) != PathState::Below
        })
    }
}
