//! One direction of a link between two sites: a FIFO queue that control and data share.
//!
//! TCP keeps such a queue short and shares it about equally. Here a packet that finds the queue full waits in front of
//! it, in the order of self-clocked fair queueing (Golestani, 1994), and holds up its sender meanwhile.

use std::collections::BTreeMap;

use crate::{
    conn::{ConnId, Packet},
    queue::{MS, Nanos},
    uplink::{TURN_BYTES, time_of, wire_bytes},
};

/// Queueing delay of an overloaded trunk, with the packet that was admitted last.
const QUEUE_MAX: Nanos = 30 * MS;
/// A queue this short always admits a packet, so that a slow trunk is never idle.
const QUEUE_MIN: Nanos = 10 * MS;

/// A packet between two sites.
#[derive(Debug)]
pub(crate) struct Crossing {
    pub(crate) conn: ConnId,
    /// The side of the connection that receives it.
    pub(crate) to: usize,
    pub(crate) packet: Packet,
    pub(crate) size: usize,
    /// Trunks that have admitted it, and the time that it spends in them.
    pub(crate) hops: usize,
    pub(crate) time: Nanos,
}

/// What one direction of a connection has between two sites.
#[derive(Debug, Default)]
pub(crate) struct Passage {
    /// Bytes that wait for admission.
    pub(crate) waiting: usize,
    /// The finish tag of the last packet, in the first and the second trunk of the way.
    pub(crate) tags: [u64; 2],
    /// When the last packet leaves the last trunk.
    pub(crate) last: Nanos,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Trunk {
    /// Bytes a second.
    rate: u64,
    delay: Nanos,
    /// When the queue is empty.
    free: Nanos,
    /// Packets in front of the queue, by finish tag and order of arrival.
    waiting: BTreeMap<(u64, u64), Crossing>,
    arrivals: u64,
    /// The finish tag of the packet that was admitted last.
    tag: u64,
    /// Whether an event for the next admission is scheduled.
    pub(crate) scheduled: bool,
    /// Bytes admitted, with headers.
    pub(crate) bytes: u64,
}

impl Trunk {
    pub(crate) const fn new(rate: u64, delay: Nanos) -> Self {
        Self { rate, delay, free: 0, waiting: BTreeMap::new(), arrivals: 0, tag: 0, scheduled: false, bytes: 0 }
    }

    /// Puts a packet in front of the queue. `tag` is that of its connection's last packet, and becomes its own.
    pub(crate) fn push(&mut self, crossing: Crossing, tag: &mut u64) {
        *tag = self.tag.max(*tag) + wire_bytes(crossing.size) as u64;
        self.arrivals += 1;
        self.waiting.insert((*tag, self.arrivals), crossing);
    }

    /// When the queue has room for the next packet, if one waits.
    pub(crate) fn next_admission(&self) -> Option<Nanos> {
        let room = QUEUE_MAX.saturating_sub(time_of(TURN_BYTES, self.rate)).max(QUEUE_MIN);
        (!self.waiting.is_empty()).then(|| self.free.saturating_sub(room))
    }

    /// Admits the next packet if the queue has room.
    pub(crate) fn admit(&mut self, now: Nanos) -> Option<Crossing> {
        self.next_admission().filter(|at| *at <= now)?;
        let ((tag, _), mut crossing) = self.waiting.pop_first()?;
        let bytes = wire_bytes(crossing.size);
        self.tag = tag;
        self.bytes += bytes as u64;
        self.free = self.free.max(now) + time_of(bytes, self.rate);
        crossing.hops += 1;
        crossing.time += self.latency(now);
        Some(crossing)
    }

    /// Time until the end of the queue is at the other site.
    pub(crate) const fn latency(&self, now: Nanos) -> Nanos {
        self.free.saturating_sub(now) + self.delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::SECOND;

    #[test]
    fn an_overloaded_trunk_is_full_fair_and_has_a_short_queue() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20 {
            let rate = rng.u64(2_500_000..12_500_000);
            let sizes: Vec<usize> = (0..rng.usize(1..8)).map(|_| rng.usize(1_448..=TURN_BYTES)).collect();
            let (mut trunk, mut tags) = (Trunk::new(rate, 0), vec![0; sizes.len()]);
            let mut send = |trunk: &mut Trunk, slot: usize| {
                let conn = ConnId { slot: slot as u32, generation: 0 };
                let crossing = Crossing { conn, to: 0, packet: Packet::Fin, size: sizes[slot], hops: 0, time: 0 };
                trunk.push(crossing, &mut tags[slot]);
            };
            (0..sizes.len()).for_each(|slot| send(&mut trunk, slot));
            let (mut now, mut shares) = (0, vec![0.0; sizes.len()]);
            while now < 5 * SECOND {
                now = trunk.next_admission().expect("every sender has a packet").max(now);
                let crossing = trunk.admit(now).expect("it is time");
                assert!(now == 0 || (23 * MS..=31 * MS).contains(&crossing.time), "{} ns", crossing.time);
                let slot = crossing.conn.slot as usize;
                shares[slot] += wire_bytes(crossing.size) as f64 * sizes.len() as f64 / (5 * rate) as f64;
                send(&mut trunk, slot);
            }
            assert!(shares.iter().all(|share| (0.97..1.03).contains(share)), "{shares:?}");
        }
    }
}
