//! Heartbeats from a parent to its children. They say whether the origin is alive, and carry the track's load.
//!
//! A heartbeat is a *lease*: it is valid until the next heartbeat, or until the root path breaks. Each link detects failures by
//! itself. So a light (low-rate) track needs a heartbeat only when the heartbeat's content changes, and an idle track costs
//! nothing. Children on a heavy track get a heartbeat at every heartbeat interval.

use std::time::Instant;

use banyan_gossip::PeerId;

use crate::{Message, machine::Tree};

impl Tree {
    /// Sends a heartbeat to each child that needs one.
    pub(crate) fn send_heartbeat_round(&mut self, now: Instant) {
        self.send_heartbeats(now);
        self.children.next_heartbeat = if self.needs_heartbeat() { Some(now + self.config.heartbeat) } else { None };
    }

    pub(crate) fn on_heartbeat_timeout(&mut self, now: Instant) {
        if self.children.next_heartbeat.is_some_and(|at| at <= now) {
            self.send_heartbeat_round(now);
        }
    }

    /// Called after every step: sends the heartbeats whose content has changed, and starts or stops the periodic heartbeats.
    pub(crate) fn update_heartbeats(&mut self, now: Instant) {
        if self.shape.is_light() {
            self.send_heartbeats(now);
        }
        if self.needs_heartbeat() {
            self.children.next_heartbeat.get_or_insert(now);
        } else {
            self.children.next_heartbeat = None;
        }
    }

    fn needs_heartbeat(&self) -> bool {
        !self.shape.is_light() && self.children.open().next().is_some()
    }

    fn send_heartbeats(&mut self, now: Instant) {
        let fresh = self.is_fresh(now);
        let mut due = Vec::new();
        for (peer, child) in self.children.all.iter().filter(|(_, child)| child.is_open()) {
            if !self.shape.is_light() || child.last_heartbeat != Some((fresh, self.load_for(now, peer))) {
                due.push(*peer);
            }
        }
        for peer in due {
            self.send_heartbeat(now, peer);
        }
    }

    pub(super) fn send_heartbeat(&mut self, now: Instant, peer: PeerId) {
        let fresh = self.is_fresh(now);
        let load = self.load_for(now, &peer);
        self.children.all.entry(peer).and_modify(|child| child.last_heartbeat = Some((fresh, load)));
        self.send(peer, Message::Heartbeat { origin_age_ms: self.origin_age_ms(now), load });
    }
}
