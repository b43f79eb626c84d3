//! Sites: site 0 is the hub, and every other site hangs on it by a full-duplex trunk.

use std::collections::BTreeMap;

use super::{Event, World};
use crate::{
    queue::Nanos,
    trunk::{Crossing, Trunk},
    uplink::wire_bytes,
};

impl World {
    /// Adds a site whose trunk carries so many bytes a second from the hub and to the hub, with a one-way delay. Returns
    /// the number of the site.
    pub fn add_site(&mut self, [down, up]: [u64; 2], delay: Nanos) -> usize {
        self.trunks.extend([Trunk::new(down, delay), Trunk::new(up, delay)]);
        self.trunks.len() / 2
    }

    /// Puts a host into a site. Call it before the host starts.
    pub fn place(&mut self, host: u32, site: usize) {
        assert!(site <= self.trunks.len() / 2, "there is no site {site}");
        self.hosts[host as usize].site = site;
    }

    /// Bytes that each trunk has carried from the hub and to the hub, with headers; that of site 1 first.
    #[must_use]
    pub fn trunk_bytes(&self) -> Vec<[u64; 2]> {
        self.trunks.chunks(2).map(|both| [both[0].bytes, both[1].bytes]).collect()
    }

    /// Bytes that have gone from one site to another since the last call, by the kind of traffic.
    pub fn take_crossed(&mut self) -> BTreeMap<&'static str, usize> {
        std::mem::take(&mut self.crossed)
    }

    /// The trunks between two hosts, in order.
    pub(super) fn route(&self, from: u32, to: u32) -> impl Iterator<Item = usize> + use<> {
        let [from, to] = [from, to].map(|host| self.hosts[host as usize].site);
        let up = (from != to && from > 0).then(|| 2 * from - 1);
        let down = (from != to && to > 0).then(|| 2 * to - 2);
        up.into_iter().chain(down)
    }

    /// The time that a small packet would now spend in the trunks between two hosts.
    pub(super) fn trunk_latency(&self, from: u32, to: u32) -> Nanos {
        self.route(from, to).map(|trunk| self.trunks[trunk].latency(self.now)).sum()
    }

    /// Hands a packet to the next trunk of its route, or to the receiver's site.
    ///
    /// A packet is offered to its second trunk as soon as the first has admitted it, and spends the time of both
    /// afterwards: a sender learns of a full trunk at once, and needs no congestion window.
    pub(super) fn cross(&mut self, crossing: Crossing) {
        let (id, to) = (crossing.conn, crossing.to);
        let Some(ends) = self.conns.get(id).map(|conn| conn.ends) else {
            return;
        };
        let next = self.route(ends[1 - to], ends[to]).nth(crossing.hops);
        let passage = &mut self.conns.get_mut(id).expect("it was there just now").pipes[to].passage;
        if let Some(trunk) = next {
            self.trunks[trunk].push(crossing, &mut passage.tags[trunk % 2]);
            if !self.trunks[trunk].scheduled {
                self.schedule_admission(trunk);
            }
        } else {
            *self.crossed.entry(crossing.packet.kind()).or_default() += wire_bytes(crossing.size);
            passage.waiting -= crossing.size;
            passage.last = passage.last.max(self.now + crossing.time);
            self.queue.push(passage.last, Event::Crossed(crossing));
            self.want_turn(id, to);
        }
    }

    pub(super) fn on_admission(&mut self, trunk: usize) {
        while let Some(crossing) = self.trunks[trunk].admit(self.now) {
            self.cross(crossing);
        }
        self.schedule_admission(trunk);
    }

    fn schedule_admission(&mut self, trunk: usize) {
        let next = self.trunks[trunk].next_admission();
        self.trunks[trunk].scheduled = next.is_some();
        if let Some(at) = next {
            self.queue.push(at.max(self.now), Event::Admit(trunk));
        }
    }
}
