//! Failure detection as in SWIM: a peer with which a node has lost contact is first suspected, and then declared dead.

use std::time::{Duration, Instant};

use super::Gossip;
use crate::{
    PeerId, Presence, SuspicionConfig,
    io::{Applied, Event},
    message::{Message, OPS_MAX},
    op::{Claim, Op, SignedOp},
    table::Status,
};

/// Upper limit of the lateness score in `Health`.
const LATENESS_MAX: u32 = 8;

/// This node's local health, as in Lifeguard (<https://arxiv.org/abs/1707.00788>). If its timers run late, a node is also
/// late to process a suspect's proof of life. So it gives suspects more time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Health {
    /// The lateness score: 0 while this node's timers run on time.
    lateness: u32,
    recover_at: Instant,
}

impl Health {
    pub(super) const fn new(now: Instant) -> Self {
        Self { lateness: 0, recover_at: now }
    }

    /// Records a timer run. A `late` run raises the score by one; each `period` without a late run lowers it by one.
    pub(super) fn on_timer(&mut self, now: Instant, late: bool, period: Duration) {
        if late {
            self.lateness = (self.lateness + 1).min(LATENESS_MAX);
        } else if now >= self.recover_at {
            self.lateness = self.lateness.saturating_sub(1);
        } else {
            return;
        }
        self.recover_at = now + period;
    }
}

impl Gossip {
    /// Declares `peer` dead if its death certificate was put on hold because the link to the peer still worked.
    pub(super) fn apply_deferred_death(&mut self, now: Instant, peer: PeerId) {
        let before = self.table.status(&peer);
        self.table.confirm_death(now, peer);
        if before.is_some_and(Status::is_live) && self.table.status(&peer) == Some(Status::Dead) {
            self.suspicions.forget(&peer);
            let incarnation = self.table.entry(&peer).map_or(0, |entry| entry.row_version().0);
            self.event(Event::Died { peer, incarnation });
        }
    }

    /// Raises a suspicion of `peer` after contact was lost. No op (signed gossip update) is sent if enough nodes already accuse
    /// the peer.
    pub(super) fn raise_suspicion(&mut self, now: Instant, peer: PeerId) {
        if self.presence == Presence::Left {
            return;
        }
        let Some(incarnation) = self.table.live(&peer).map(|row| row.incarnation) else {
            return;
        };
        let claim = self.claim(peer, incarnation);
        self.publish(now, Op::Suspicion(claim));
    }

    pub(super) fn declare_dead(&mut self, now: Instant, peer: PeerId, incarnation: u64) {
        if self.table.live(&peer).is_some_and(|row| row.incarnation <= incarnation) {
            let claim = self.claim(peer, incarnation);
            self.publish(now, Op::Death(claim));
        }
    }

    fn claim(&mut self, suspect: PeerId, suspect_incarnation: u64) -> Claim {
        Claim { id: self.next_id(), suspect, suspect_incarnation }
    }

    /// Clears the suspicion of `peer`, which has proved to be alive. Returns whether the peer was suspected.
    pub(super) fn clear_suspicion(&mut self, now: Instant, peer: PeerId) -> bool {
        let cleared = self.suspicions.clear(now, &self.patience(), &peer);
        if cleared {
            self.table.set_suspect(now, peer, false);
            self.event(Event::Refuted { peer });
        }
        cleared
    }

    /// Sends `peer` the accusation against it, so that the peer can prove at once that it is alive.
    pub(super) fn send_accusation(&mut self, peer: PeerId) {
        if let Some(signed) = self.suspicions.accusation(&peer) {
            let message = Message::Ops(vec![signed.clone()]);
            self.send(peer, message);
        }
    }

    /// Sends `peer` the accusations of this node that are still open. The earlier links may have had no route to a suspect, who
    /// would then be declared dead without a chance to refute the accusation.
    pub(super) fn resend_own_accusations(&mut self, peer: PeerId) {
        let accusations: Vec<SignedOp> = self.suspicions.own_accusations().take(OPS_MAX).cloned().collect();
        if !accusations.is_empty() {
            self.send(peer, Message::Ops(accusations));
        }
    }

    /// The suspicion timeouts, scaled by this node's own lateness.
    fn patience(&self) -> SuspicionConfig {
        self.config.suspicion.slowed(1 + self.health.lateness)
    }

    pub(super) fn apply_suspicion(&mut self, now: Instant, claim: &Claim, signed: &SignedOp) -> Applied {
        let own = claim.id.author == self.me;
        let suspect = claim.suspect;
        let patience = self.patience();
        let accused = self.suspicions.accuse(now, &patience, claim, signed, own, &mut self.rng);
        if accused.raised && !own && self.push.is_linked(&suspect) {
            // This node's own link shows that the suspect is alive.
            self.suspicions.clear(now, &patience, &suspect);
            self.send_accusation(suspect);
        } else if accused.raised {
            self.table.set_suspect(now, suspect, true);
            self.event(Event::Suspected { peer: suspect, by: claim.id.author });
        }
        if !accused.news {
            return Applied::AlreadySeen;
        }
        self.queue_push(now, signed);
        Applied::Applied
    }

    pub(super) fn apply_death(&mut self, now: Instant, claim: &Claim, signed: &SignedOp) {
        let peer = claim.suspect;
        let before = self.table.status(&peer);
        let spare = self.push.is_linked(&peer);
        self.table.merge_death(now, signed.clone(), spare);
        match (before, self.table.status(&peer)) {
            (Some(Status::Alive | Status::Suspect), Some(Status::Dead)) => {
                self.suspicions.forget(&peer);
                self.event(Event::Died { peer, incarnation: claim.suspect_incarnation });
            }
            (Some(Status::Alive), Some(Status::Suspect)) => {
                self.event(Event::Suspected { peer, by: claim.id.author });
            }
            _ => {}
        }
        self.queue_push(now, signed);
    }
}
