//! The choice of the publication to follow.

use std::{sync::Arc, time::Instant};

use banyan_gossip::PeerId;

use super::{LocalRole, Tree, upstream::search::Goal, volunteer::Recruiting};
use crate::{Context, DetachReason, Event, MoveReason, Right, Rules, Source, candidates, source::OriginAge};

impl Tree {
    /// Follows the newest publication whose origin is live and may publish. The current publication is kept while its
    /// heartbeats still arrive, even if the table says that its origin is dead.
    pub(super) fn follow_source(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some(best) =
            candidates::greatest_source(cx.peers, &self.track, |origin| self.may_follow_origin(cx, origin))
        else {
            return;
        };
        let follows = match self.source {
            None => true,
            Some(current) if best < current => {
                !candidates::is_published(cx.peers, &self.track, current) && !self.is_fresh(now)
            }
            Some(current) => best > current,
        };
        if follows {
            self.adopt_source(now, cx, best, false);
        }
    }

    fn may_follow_origin(&self, cx: &Context<'_>, origin: &PeerId) -> bool {
        *origin != self.me && self.allows(cx, Right::Publish, origin)
    }

    pub(super) fn adopt_source(&mut self, now: Instant, cx: &mut Context<'_>, source: Source, keep_search: bool) {
        let first = self.source.is_none();
        self.abandon_source(cx, keep_search);
        self.source = Some(source);
        self.event(Event::OriginChanged { origin: source.origin, epoch: source.epoch });
        if !keep_search {
            let reason = if first { MoveReason::Joined } else { MoveReason::OriginChanged };
            self.seek(now, cx, Goal::needed(reason));
        }
    }

    /// Ends all sessions of the current publication, and resets its state.
    pub(super) fn abandon_source(&mut self, cx: &mut Context<'_>, keep_search: bool) {
        self.end_all_children(cx, DetachReason::OriginChanged);
        if !keep_search {
            self.cancel_search(cx);
        }
        self.reset_upstream(cx);
        self.recruiting = Recruiting::default();
        self.sites.forget_publication();
        self.fit.forget_publication();
        self.ring = None;
        self.age = None;
        self.has_lease = false;
    }

    /// Whether there are publications, but the rules forbid all of them.
    pub(super) fn is_source_forbidden(&self, cx: &Context<'_>) -> bool {
        candidates::greatest_source(cx.peers, &self.track, |origin| *origin != self.me).is_some()
            && candidates::greatest_source(cx.peers, &self.track, |origin| self.may_follow_origin(cx, origin)).is_none()
    }

    /// Applies new rules, and ends the sessions that they forbid.
    pub(super) fn on_rules(&mut self, now: Instant, cx: &mut Context<'_>, rules: Arc<Rules>) {
        self.config.rules = rules;
        for child in self.children.peers().filter(|child| !self.allows(cx, Right::Subscribe, child)).collect::<Vec<_>>()
        {
            self.end_child(cx, child, DetachReason::Forbidden, true);
        }
        let other = self.source.filter(|source| source.origin != self.me);
        if other.is_some_and(|source| !self.allows(cx, Right::Publish, &source.origin)) {
            self.abandon_source(cx, false);
            self.source = None;
            self.scan_table(now, cx);
            if !self.upstream.is_searching() {
                self.seek(now, cx, Goal::needed(MoveReason::OriginChanged));
            }
        }
    }

    /// Makes this node the origin of the track.
    pub(super) fn on_publish(&mut self, now: Instant, cx: &mut Context<'_>, epoch: u64) {
        let source = Source { epoch, origin: self.me };
        if !(self.is_origin() && self.source == Some(source)) {
            self.abandon_source(cx, false);
            self.source = Some(source);
            self.event(Event::OriginChanged { origin: self.me, epoch });
        }
        self.leaving = None;
        self.volunteer = false;
        self.role = LocalRole::Origin { ended: false };
        self.age = Some(OriginAge::from_ms(now, 0));
    }
}
