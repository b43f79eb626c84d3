//! The choice of the publication to follow.

use std::{sync::Arc, time::Instant};

use banyan_gossip::PeerId;

use super::{
    Part, Tree,
    calls::{Calls, Regrouping},
    sites::Sites,
    upstream::Upstream,
    volunteer::Summons,
};
use crate::{Context, DetachReason, Event, MoveReason, Right, Rules, Source, candidates, source::OriginAge};

impl Tree {
    /// Follows the newest publication whose origin is live and may publish. The current publication is kept while its
    /// pulses (heartbeats) still arrive, even if the table says that its origin is dead.
    pub(super) fn follow_source(&mut self, now: Instant, cx: &mut Context<'_>) {
        let counts = |origin: &PeerId| *origin != self.me && self.allows(cx, Right::Publish, origin);
        let Some(best) = candidates::greatest_source(cx.peers, &self.track, counts) else {
            return;
        };
        let follow = self.source.is_none_or(|current| {
            let gone = || !candidates::is_published(cx.peers, &self.track, current) && !self.is_fresh(now);
            best > current || (best < current && gone())
        });
        if follow {
            self.adopt_source(now, cx, best, false);
        }
    }

    pub(super) fn adopt_source(&mut self, now: Instant, cx: &mut Context<'_>, source: Source, keep_attempt: bool) {
        let first = self.source.is_none();
        self.abandon_source(cx, keep_attempt);
        self.source = Some(source);
        self.event(Event::OriginChanged { origin: source.origin, epoch: source.epoch });
        if !keep_attempt {
            self.seek(now, cx, if first { MoveReason::Joined } else { MoveReason::OriginChanged });
        }
    }

    /// Ends all sessions of the current publication, and resets its state.
    pub(super) fn abandon_source(&mut self, cx: &mut Context<'_>, keep_attempt: bool) {
        self.end_all_children(cx, DetachReason::OriginChanged);
        if !keep_attempt {
            self.cancel_attempt(cx);
        }
        if let Some(parent) = self.upstream.parent.take() {
            self.close_parent(cx, &parent, DetachReason::OriginChanged);
            self.event(Event::Detached { parent: parent.peer, reason: DetachReason::OriginChanged });
        }
        self.close_given_up(None);
        let attempt = self.upstream.attempt.take();
        self.upstream = Upstream { attempt, ..Default::default() };
        self.backups.list.clear();
        self.summons = Summons::default();
        self.calls = Calls::of_new_publication(self.shape.lenders_of_forks().is_some());
        (self.shape.load.stripes, self.sites, self.regrouping) = (None, Sites::default(), Regrouping::default());
        self.fit.forget_publication();
        self.ring = None;
        (self.age, self.vouched) = (None, false);
    }

    /// Whether there are publications, but the rules forbid all of them.
    pub(super) fn is_source_forbidden(&self, cx: &Context<'_>) -> bool {
        let offered = |counts: &dyn Fn(&PeerId) -> bool| {
            candidates::greatest_source(cx.peers, &self.track, |origin| *origin != self.me && counts(origin)).is_some()
        };
        offered(&|_| true) && !offered(&|origin| self.allows(cx, Right::Publish, origin))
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
            if self.upstream.attempt.is_none() {
                self.seek(now, cx, MoveReason::OriginChanged);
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
        self.part = Part::Origin { ended: false };
        self.shape.is_origin = true;
        self.age = Some(OriginAge::from_ms(now, 0));
    }
}
