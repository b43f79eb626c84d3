//! Pulses are heartbeats from a parent to its children. They say whether the origin is alive, and carry the track's load.
//!
//! Between nodes of this version a pulse is a *lease*: it is valid until the next pulse, or until the root path breaks.
//! Each link detects failures by itself. So a light track needs a pulse only when the pulse's content changes, and an
//! idle track costs nothing. Children on a heavy track, and children of version 0.1.0, get a pulse at every heartbeat
//! interval.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use crate::{Message, machine::Tree};

impl Tree {
    /// Sends a pulse to each child that needs one.
    pub(crate) fn pulse(&mut self, now: Instant) {
        self.send_pulses(now, true);
        let interval = Duration::from_millis(u64::from(self.config.settings.heartbeat_ms.max(1)));
        self.children.next_pulse = if self.needs_heartbeat() { Some(now + interval) } else { None };
    }

    pub(crate) fn on_pulse_timeout(&mut self, now: Instant) {
        if self.children.next_pulse.is_some_and(|at| at <= now) {
            self.pulse(now);
        }
    }

    /// Called after every step: sends the pulses whose content has changed, and starts or stops the periodic pulses.
    pub(crate) fn update_pulses(&mut self, now: Instant) {
        if self.shape.is_light() {
            self.send_pulses(now, false);
        }
        if self.needs_heartbeat() {
            self.children.next_pulse.get_or_insert(now);
        } else {
            self.children.next_pulse = None;
        }
    }

    fn needs_heartbeat(&self) -> bool {
        self.children.all.values().any(|child| child.is_open() && !(child.leased && self.shape.is_light()))
    }

    fn send_pulses(&mut self, now: Instant, is_heartbeat: bool) {
        let fresh = self.is_fresh(now);
        let mut due = Vec::new();
        for (peer, child) in self.children.all.iter().filter(|(_, child)| child.is_open()) {
            let is_due = if child.leased && self.shape.is_light() {
                child.last_pulse != Some((fresh, self.load_for(now, peer)))
            } else {
                is_heartbeat
            };
            if is_due {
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
