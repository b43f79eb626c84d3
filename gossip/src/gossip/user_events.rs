//! User events: one-time broadcasts from a user to the whole mesh.
//!
//! Events are not stored in the table. A node forwards an event when it first receives it, and keeps it for
//! [`RETENTION`]. The node resends the event with each table comparison, in case the peer has missed it. A node that has
//! just started keeps only its own events. Other nodes' events may be old, and would circulate for as long as new nodes
//! join.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::{Gossip, push::id_hash, rates::Rates};
use crate::{
    Message, PeerId,
    io::{Applied, Output},
    op::{Op, Reason, SignedOp, UserEvent, UserEventError},
    recent::Recent,
};

/// Time for which an event is kept for peers that may have missed it.
const RETENTION: Duration = Duration::from_secs(30);
/// Maximum number of events kept, each of at most about 1 KiB. Beyond it the oldest is dropped.
const KEPT_MAX: usize = 64;
/// Rate limit for this node's own events: (per second, burst). Half of what other nodes accept from one author.
const OWN_RATE: (u32, u32) = (4, 32);
/// Rate limit for the events accepted from one author: (per second, burst).
const AUTHOR_RATE: (u32, u32) = (8, 64);

/// The recent user events and their rate limits.
#[derive(Debug)]
pub(super) struct UserEvents {
    started: Instant,
    seen: Recent,
    kept: VecDeque<(Instant, SignedOp)>,
    rates: Rates,
    own_rate: Rates,
}

impl UserEvents {
    /// Creates the state without events. `salt` must be secret.
    pub(super) fn new(now: Instant, salt: u64) -> Self {
        Self {
            started: now,
            seen: Recent::default(),
            kept: VecDeque::new(),
            rates: Rates::new(salt),
            own_rate: Rates::new(salt),
        }
    }

    fn expire(&mut self, now: Instant) {
        while self.kept.pop_front_if(|(at, _)| now.saturating_duration_since(*at) >= RETENTION).is_some() {}
    }

    fn keep(&mut self, now: Instant, signed: SignedOp) {
        self.expire(now);
        if self.kept.len() == KEPT_MAX {
            self.kept.pop_front();
        }
        self.kept.push_back((now, signed));
    }
}

impl Gossip {
    /// Broadcasts a user event: every node in reach, including this one, emits an [`Output::UserEvent`].
    ///
    /// Delivery is not guaranteed, and a miss is not reported. A node that was cut off gets the event only from a neighbour
    /// that still keeps it. Nodes keep the last 64 events for 30 s; in their own first 30 s, only those that they have sent
    /// themselves.
    ///
    /// # Errors
    /// [`UserEventError`] if the event is invalid or exceeds the rate limit. Nothing is sent then.
    pub fn tell(&mut self, now: Instant, name: String, payload: String) -> Result<UserEvent, UserEventError> {
        UserEvent::check(&name, &payload)?;
        if !self.user_events.own_rate.take(now, &self.me, OWN_RATE) {
            return Err(UserEventError::TooMany);
        }
        let event = UserEvent { id: self.next_id(), name, payload };
        let signed = SignedOp::sign(Op::UserEvent(event.clone()), &self.config.mesh, &*self.keys);
        self.user_events.seen.insert(id_hash(self.salt, &event.id));
        self.deliver_event(now, &event, signed);
        self.push_if_due(now);
        Ok(event)
    }

    /// Verifies and delivers a received event, unless it is a duplicate or exceeds its author's rate.
    pub(super) fn apply_user_event(&mut self, now: Instant, event: &UserEvent, signed: &SignedOp) -> Applied {
        let id_hash = id_hash(self.salt, &event.id);
        if event.id.author == self.me || self.user_events.seen.contains(id_hash) {
            return Applied::AlreadySeen;
        }
        if !self.user_events.rates.allow(now, &event.id.author, AUTHOR_RATE) {
            return Applied::Rejected(Reason::RateLimited);
        }
        if !signed.is_signed_by(&event.id.author, &self.config.mesh, &*self.keys) {
            return Applied::Rejected(Reason::BadSignature);
        }
        self.user_events.rates.take(now, &event.id.author, AUTHOR_RATE);
        self.user_events.seen.insert(id_hash);
        self.deliver_event(now, event, signed.clone());
        Applied::Applied
    }

    fn deliver_event(&mut self, now: Instant, event: &UserEvent, signed: SignedOp) {
        self.outputs.push_back(Output::UserEvent(event.clone()));
        self.queue_push(now, &signed);
        let young = now.saturating_duration_since(self.user_events.started) < RETENTION;
        if event.id.author == self.me || !young {
            self.user_events.keep(now, signed);
        }
    }

    /// Resends the recent events to `peer`, which may have missed them.
    pub(super) fn resend_events(&mut self, now: Instant, peer: PeerId) {
        self.user_events.expire(now);
        if !self.user_events.kept.is_empty() {
            let ops = self.user_events.kept.iter().map(|(_, signed)| signed.clone()).collect();
            self.send(peer, Message::Ops(ops));
        }
    }
}
