//! Pulses are heartbeats from a parent to its children. They say whether the origin is alive, and carry the track's [`Load`].
//!
//! Between nodes of this version a pulse is a *lease*: it is valid until the next pulse, or until the root path breaks.
//! Each link detects failures by itself. So a light track needs a pulse only when the pulse's content changes, and an
//! idle track costs nothing. Children on a heavy track, and children of version 0.1.0, get a pulse at every heartbeat
//! interval.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::Tree;
use crate::{Load, Message, source::OriginAge};

/// The content of a pulse: whether the origin is alive, and the load.
pub(super) type PulseContent = (bool, Option<Load>);

impl Tree {
    // --- The parent --------------------------------------------------------------------------

    /// Sends a pulse to each child that needs one.
    pub(super) fn pulse(&mut self, now: Instant) {
        self.send_pulses(now, true);
        let interval = Duration::from_millis(u64::from(self.config.settings.heartbeat_ms.max(1)));
        self.next_pulse = self.needs_heartbeat().then_some(now + interval);
    }

    /// Called after every step: sends the pulses whose content has changed, and starts or stops the periodic pulses.
    pub(super) fn update_pulses(&mut self, now: Instant) {
        if self.shape.is_light() {
            self.send_pulses(now, false);
        }
        self.next_pulse = self.needs_heartbeat().then(|| self.next_pulse.unwrap_or(now));
    }

    fn needs_heartbeat(&self) -> bool {
        self.children.values().any(|child| child.is_open() && !(child.leased && self.shape.is_light()))
    }

    fn send_pulses(&mut self, now: Instant, heartbeat: bool) {
        let (fresh, light) = (self.is_fresh(now), self.shape.is_light());
        let open = self.children.iter().filter(|(_, child)| child.is_open());
        let due = open.filter_map(|(peer, child)| {
            let told = (fresh, self.load_for(now, peer));
            let is_due = if child.leased && light { child.last_pulse != Some(told) } else { heartbeat };
            is_due.then_some(*peer)
        });
        due.collect::<Vec<_>>().into_iter().for_each(|peer| self.send_pulse(now, peer));
    }

    pub(super) fn send_pulse(&mut self, now: Instant, peer: PeerId) {
        let (fresh, load) = (self.is_fresh(now), self.load_for(now, &peer));
        self.children.entry(peer).and_modify(|child| child.last_pulse = Some((fresh, load)));
        self.send(peer, Message::Pulse { origin_age_ms: self.origin_age_ms(now), load });
    }

    pub(super) fn origin_age_ms(&self, now: Instant) -> u64 {
        if self.is_origin() || self.vouched {
            return 0;
        }
        let age = self.age.map_or(Duration::MAX, |age| age.at(now));
        u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
    }

    // --- The child ---------------------------------------------------------------------------

    pub(super) fn on_pulse(&mut self, now: Instant, from: PeerId, age: OriginAge) {
        let fresh = age.at(now) < self.config.origin_fresh;
        if let Some(parent) = self.upstream.parent.as_mut().filter(|parent| parent.peer == from) {
            parent.fresh = fresh;
            if self.vouched && !fresh {
                (self.vouched, self.age) = (false, Some(age));
            }
            self.age.get_or_insert(age).merge(now, age);
        } else if let Some(opening) = self.opening_mut().filter(|opening| opening.peer == from) {
            opening.fresh = fresh;
            opening.age.merge(now, age);
        }
    }

    /// Called after every step: keeps the origin's age at zero while the parent's pulse is valid.
    /// The age grows only afterwards.
    pub(super) fn update_lease(&mut self, now: Instant) {
        let leased = self.upstream.parent.as_ref().is_some_and(|parent| parent.settings.leases() && parent.fresh);
        let vouched = leased && self.is_attached();
        if std::mem::replace(&mut self.vouched, vouched) {
            self.age = Some(OriginAge::from_ms(now, 0));
        }
    }

    /// Whether the origin counts as alive: it was heard of recently, or the parent's still valid pulse says that it is.
    pub(super) fn is_fresh(&self, now: Instant) -> bool {
        self.is_origin() || self.vouched || self.age.is_some_and(|age| age.at(now) < self.config.origin_fresh)
    }
}
