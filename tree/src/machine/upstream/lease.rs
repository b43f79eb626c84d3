//! The origin's liveness as a child sees it. Each heartbeat is a lease; while it holds, the origin's age (the time since
//! it was last heard of) is zero.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use crate::{Context, Load, config::ORIGIN_TIMEOUT, machine::Tree, source::OriginAge};

impl Tree {
    pub(crate) fn origin_age_ms(&self, now: Instant) -> u64 {
        if self.is_origin() || self.has_lease {
            return 0;
        }
        let age = self.age.map_or(Duration::MAX, |age| age.at(now));
        u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
    }

    /// Takes the origin's age and the track's load from a heartbeat.
    pub(crate) fn on_heartbeat(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        from: PeerId,
        age: OriginAge,
        load: Option<Load>,
    ) {
        self.note_origin_age(now, from, age);
        // A parent that was given up as silent may still feed this node, and thus its children.
        let feeder = self.parent().or(self.upstream.given_up.map(|(peer, _)| peer));
        if feeder == Some(from) {
            self.on_load(now, cx, load.unwrap_or_default());
        } else if let Some(opening) = self.upstream.opening_at(from) {
            opening.load = load;
        }
    }

    fn note_origin_age(&mut self, now: Instant, from: PeerId, age: OriginAge) {
        let fresh = age.at(now) < ORIGIN_TIMEOUT;
        if let Some(parent) = self.upstream.parent_mut(from) {
            parent.fresh = fresh;
            if self.has_lease && !fresh {
                self.has_lease = false;
                self.age = Some(age);
            }
            self.age.get_or_insert(age).merge(now, age);
        } else if let Some(opening) = self.upstream.opening_at(from) {
            opening.fresh = fresh;
            opening.age.merge(now, age);
        }
    }

    /// Called after every step: keeps the origin's age at zero while the parent's heartbeat is valid.
    /// The age grows only afterwards.
    pub(crate) fn update_lease(&mut self, now: Instant) {
        let leased = self.upstream.parent.as_ref().is_some_and(|parent| parent.fresh);
        let has_lease = leased && self.is_attached();
        if std::mem::replace(&mut self.has_lease, has_lease) {
            self.age = Some(OriginAge::from_ms(now, 0));
        }
    }

    /// Whether the origin counts as alive: it was heard of recently, or the parent's still valid heartbeat says that it is.
    pub(crate) fn is_fresh(&self, now: Instant) -> bool {
        self.is_origin() || self.has_lease || self.age.is_some_and(|age| age.at(now) < ORIGIN_TIMEOUT)
    }
}
