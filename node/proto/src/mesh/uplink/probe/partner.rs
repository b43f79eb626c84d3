//! The responder (*partner*) of a bandwidth probe. A node serves several packet trains at once only if together they leave room
//! on its link.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::{
    message::{ProbeMessage, Request},
    train::{MESSAGE_BYTES_MAX, TRAIN_BYTES_MAX},
};

/// If a train has sent nothing for this long, its `End` message is assumed lost.
const LEASE: Duration = Duration::from_secs(1);
/// A train counts as taking the whole link until it is this old. Before that, its rate says nothing.
const RATE_KNOWN_AFTER: Duration = Duration::from_millis(50);
/// Maximum number of trains that a node serves at once.
const LEASES_MAX: usize = 8;

/// A train that this node serves.
#[derive(Debug, Clone, Copy)]
struct Lease {
    id: u32,
    began: Instant,
    until: Instant,
    /// The padding so far.
    bytes: u64,
}

impl Lease {
    /// The bytes a second that the train takes.
    fn rate(&self, now: Instant) -> u64 {
        let age = now.saturating_duration_since(self.began);
        if age < RATE_KNOWN_AFTER { u64::MAX } else { (self.bytes as f64 / age.as_secs_f64()) as u64 }
    }
}

/// Serves the trains of peers, one per peer.
#[derive(Debug, Default)]
pub(super) struct Responder(BTreeMap<PeerId, Lease>);

impl Responder {
    /// The bytes a second that all trains take.
    pub(super) fn load(&self, now: Instant) -> u64 {
        self.0.values().filter(|lease| now < lease.until).map(|lease| lease.rate(now)).fold(0, u64::saturating_add)
    }

    /// Whether another train may begin on a link that is known to carry `known` bytes a second.
    pub(super) fn has_room(&self, now: Instant, known: u64) -> bool {
        self.load(now) <= known / 2 && self.0.values().filter(|lease| now < lease.until).count() < LEASES_MAX
    }

    /// Whether `prober` has begun the train `id`.
    pub(super) fn serves(&self, prober: PeerId, id: u32) -> bool {
        self.0.get(&prober).is_some_and(|lease| lease.id == id)
    }

    /// Answers a request of the train `id`.
    pub(super) fn respond(&mut self, now: Instant, prober: PeerId, id: u32, request: &Request) -> ProbeMessage {
        let (began, before) =
            self.0.get(&prober).filter(|lease| lease.id == id).map_or((now, 0), |lease| (lease.began, lease.bytes));
        let bytes = before + u64::from(request.wanted) + request.padding.len() as u64;
        if u64::from(request.wanted) > MESSAGE_BYTES_MAX || bytes > TRAIN_BYTES_MAX {
            return ProbeMessage::Busy(id);
        }
        self.0.retain(|_, lease| now < lease.until);
        self.0.insert(prober, Lease { id, began, until: now + LEASE, bytes });
        ProbeMessage::Response(id, vec![0; request.wanted as usize])
    }

    pub(super) fn on_end(&mut self, prober: PeerId, id: u32) {
        if self.serves(prober, id) {
            self.0.remove(&prober);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::uplink::tests::peer;

    fn request(wanted: u32) -> Request {
        Request { wanted, padding: Vec::new() }
    }

    #[test]
    fn a_train_gets_a_bounded_number_of_bytes() {
        let (mut responder, now) = (Responder::default(), Instant::now());
        assert_eq!(responder.respond(now, peer(1), 7, &request(u32::MAX)), ProbeMessage::Busy(7));
        let mut respond = || responder.respond(now, peer(1), 7, &request(MESSAGE_BYTES_MAX as u32));
        let served = (0..1_000).filter(|_| respond() != ProbeMessage::Busy(7)).count();
        assert_eq!(served as u64 * MESSAGE_BYTES_MAX, TRAIN_BYTES_MAX);
    }

    #[test]
    fn slow_trains_share_a_partner_and_one_of_unknown_speed_does_not() {
        let (mut responder, now) = (Responder::default(), Instant::now());
        responder.respond(now, peer(1), 1, &request(3_000));
        assert!(!responder.has_room(now, 100_000));
        let later = now + LEASE / 10;
        assert_eq!([100_000, 50_000].map(|known| responder.has_room(later, known)), [true, false]);
        assert!(responder.has_room(now + LEASE, 0));
        responder.on_end(peer(1), 1);
        assert_eq!(responder.load(later), 0);
    }
}
