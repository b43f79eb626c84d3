//! Heartbeats (*pulses*) from a parent to its children. They say whether the origin is alive, and carry the track's load.
//!
//! A pulse is a *lease*: it is valid until the next pulse, or until the root path breaks. Each link detects failures by
//! itself. So a light (low-rate) track needs a pulse only when the pulse's content changes, and an idle track costs nothing.
//! Children on a heavy track get a pulse at every heartbeat interval.

use std::time::Instant;

use banyan_gossip::PeerId;

use crate::{Message, machine::Tree};

impl Tree {
    /// Sends a pulse to each child that needs one.
    pub(crate) fn pulse(&mut self, now: Instant) {
        self.send_pulses(now);
        self.children.next_pulse = if self.needs_heartbeat() { Some(now + self.config.heartbeat) } else { None };
    }

    pub(crate) fn on_pulse_timeout(&mut self, now: Instant) {
        if self.children.next_pulse.is_some_and(|at| at <= now) {
            self.pulse(now);
        }
    }

    /// Called after every step: sends the pulses whose content has changed, and starts or stops the periodic pulses.
    pub(crate) fn update_pulses(&mut self, now: Instant) {
        if self.shape.is_light() {
            self.send_pulses(now);
        }
        if self.needs_heartbeat() {
            self.children.next_pulse.get_or_insert(now);
        } else {
            self.children.next_pulse = None;
        }
    }

    fn needs_heartbeat(&self) -> bool {
        !self.shape.is_light() && self.children.open().next().is_some()
    }

    fn send_pulses(&mut self, now: Instant) {
        let fresh = self.is_fresh(now);
        let mut due = Vec::new();
        for (peer, child) in self.children.all.iter().filter(|(_, child)| child.is_open()) {
            if !self.shape.is_light() || child.last_pulse != Some((fresh, self.load_for(now, peer))) {
                due.push(*peer);
            }
        }
        for peer in due {
            self.send_pulse(now, peer);
        }
    }

    pub(super) fn send_pulse(&mut self, now: Instant, peer: PeerId) {
        let fresh = self.is_fresh(now);
        let load = self.load_for(now, &peer);
        self.children.all.entry(peer).and_modify(|child| child.last_pulse = Some((fresh, load)));
        self.send(peer, Message::Pulse { origin_age_ms: self.origin_age_ms(now), load });
    }
}
