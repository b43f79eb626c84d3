//! Packets under way: sent, held while the network is split, delivered; and the end of connections.

use super::{Event, World};
use crate::{
    conn::{Conn, ConnId, Packet, Pipe, Use},
    host::Arrival,
    queue::{MS, Nanos},
    trunk::Crossing,
};

/// Packets that wait for a partition to heal; a sender that has more gives the link up.
const HELD_MAX: usize = 1024;

/// Bytes that a data stream takes before the sender has to wait for the receiver.
const WINDOW_BYTES: usize = 512 * 1024;

/// Batches that wait for the network to heal; fewer than a connection loses.
const BATCHES_HELD_MAX: usize = 512;

impl World {
    /// Sends a packet to side `to` of a connection. Says whether there was room for it.
    pub(crate) fn transmit(&mut self, id: ConnId, to: usize, packet: Packet, size: usize) -> bool {
        let Some(conn) = self.conns.get(id) else {
            return true;
        };
        let (from_host, to_host) = (conn.ends[1 - to], conn.ends[to]);
        self.charge_send(from_host, to_host, conn.what == Use::Link, &packet, size);
        let (now, ready) = (self.now, self.ready_at(from_host));
        if self.hosts[from_host as usize].uplink.is_some() {
            return self.queue_up(id, to, packet, size);
        }
        let pipe = &mut self.conns.get_mut(id).expect("it was there just now").pipes[to];
        if !pipe.held.is_empty() || !self.net.reaches(from_host, to_host) {
            if pipe.held.is_empty() {
                pipe.held_since = now;
            }
            let room = pipe.held.len() < HELD_MAX || matches!(packet, Packet::Fin);
            if room {
                pipe.in_flight += size;
                pipe.held.push_back((packet, size));
            }
            return room;
        }
        // Headers of Ethernet, IP and TCP.
        let wire = (size + 66) as u64 * self.net.weather.ns_per_byte;
        let host = &mut self.hosts[from_host as usize];
        host.egress_free = host.egress_free.max(ready) + wire;
        let sent = host.egress_free;
        self.depart(id, to, packet, size, sent);
        true
    }

    /// A packet has left its sender, or will then.
    pub(super) fn depart(&mut self, id: ConnId, to: usize, packet: Packet, size: usize, sent: Nanos) {
        let Some(conn) = self.conns.get_mut(id) else {
            return;
        };
        let [one, other] = conn.ends.map(|host| self.hosts[host as usize].site);
        conn.pipes[to].in_flight += size;
        if one == other {
            return self.last_hop(id, to, packet, size, sent);
        }
        conn.pipes[to].passage.waiting += size;
        self.cross(Crossing { conn: id, to, packet, size, hops: 0, time: sent.saturating_sub(self.now) });
    }

    /// A packet is in the site of its receiver, or will be at `sent`.
    pub(super) fn last_hop(&mut self, id: ConnId, to: usize, packet: Packet, size: usize, sent: Nanos) {
        let Some(conn) = self.conns.get_mut(id) else {
            return;
        };
        let (from_host, to_host) = (conn.ends[1 - to], conn.ends[to]);
        let at = sent + self.net.transit(from_host, to_host);
        let receiver = &mut self.hosts[to_host as usize];
        let at = match (receiver.uplink, &mut receiver.downlink) {
            (Some(medium), _) if receiver.is_station => self.uplinks[medium].pass(at, size),
            (_, Some(downlink)) => downlink.pass(at, size),
            (_, None) => at,
        };
        let pipe = &mut conn.pipes[to];
        pipe.last = pipe.last.max(at);
        self.queue.push(pipe.last, Event::Deliver { conn: id, side: to, packet, size });
    }

    /// Whether a data stream takes more for side `to` now; if not, its sender is told when it does.
    pub(crate) fn takes_more(&mut self, id: ConnId, to: usize) -> bool {
        let Some(conn) = self.conns.get_mut(id) else {
            return false;
        };
        let pipe = &mut conn.pipes[to];
        match self.hosts[conn.ends[1 - to] as usize].uplink {
            Some(_) => pipe.unsent.takes_more(self.now),
            None => pipe.in_flight < WINDOW_BYTES && pipe.held.len() < BATCHES_HELD_MAX,
        }
    }

    pub(super) fn deliver(&mut self, id: ConnId, side: usize, packet: Packet, size: usize) {
        let Some(conn) = self.conns.get_mut(id) else {
            return;
        };
        // With costs, an ACK wakes the sender only if it waits for room.
        let wakes = !self.costs || conn.pipes[side].in_flight >= WINDOW_BYTES;
        conn.pipes[side].in_flight = conn.pipes[side].in_flight.saturating_sub(size);
        let (host, other, life) = (conn.ends[side], conn.ends[1 - side], conn.lives[side]);
        let (open, other_open, other_life) = (conn.open[side], conn.open[1 - side], conn.lives[1 - side]);
        let data = conn.what != Use::Link;
        if data && !self.costs && self.hosts[host as usize].stalled_until > self.now {
            conn.pipes[side].unread += size;
        }
        self.note(5, u64::from(host) << 32 | u64::from(other), size as u64);
        let rated = self.hosts[other as usize].uplink.is_some();
        if rated {
            self.want_turn(id, side);
        } else if data && other_open && wakes && matches!(packet, Packet::Frames(_)) {
            let at = self.now + self.net.base_latency(host, other);
            let arrival = Arrival::Writable(id);
            self.queue.push(at, Event::Arrive { host: other, life: other_life, arrival });
        }
        let fin = matches!(packet, Packet::Fin);
        if open {
            if fin && let Some(conn) = self.conns.get_mut(id) {
                conn.open[side] = false;
            }
            self.arrive(host, life, Arrival::Packet { conn: id, other, link: !data, packet, size });
        } else if !fin && other_open && self.hosts[host as usize].powered {
            // Nobody listens here any more: the system says so.
            self.transmit(id, 1 - side, Packet::Fin, 0);
        }
        self.bury_conn(id);
    }

    /// Forgets a connection that is closed at both ends.
    pub(crate) fn bury_conn(&mut self, id: ConnId) {
        if self.conns.get(id).is_some_and(|conn| conn.open == [false; 2]) {
            self.conns.remove(id);
        }
    }

    /// Closes this host's end; the other end hears of it after what was sent before.
    pub(crate) fn close_end(&mut self, id: ConnId, host: u32) {
        self.shut_end(id, host, true);
    }

    /// Closes this host's end; the other end hears of it only if it is told.
    pub(super) fn shut_end(&mut self, id: ConnId, host: u32, tell: bool) {
        let Some(conn) = self.conns.get_mut(id) else {
            return;
        };
        let side = conn.side(host);
        if std::mem::replace(&mut conn.open[side], false) && tell {
            self.transmit(id, 1 - side, Packet::Fin, 0);
        }
        self.bury_conn(id);
    }

    /// Whether anything between two hosts waits for the network to heal, or for TCP to try again.
    pub(crate) fn is_held(&self, a: u32, b: u32) -> bool {
        self.conns.of(a).filter_map(|id| self.conns.get(id)).any(|conn| {
            conn.ends[1 - conn.side(a)] == b
                && conn.pipes.iter().any(|pipe| !pipe.held.is_empty() || pipe.last > self.now + 100 * MS)
        })
    }

    /// The network is whole again: what was held goes on, as late as TCP happens to try again.
    pub fn heal(&mut self) {
        self.net.heal();
        self.flush_held();
    }

    /// Sends what was held wherever the way is free again.
    pub fn flush_held(&mut self) {
        let holds = |(id, conn): (ConnId, &Conn)| conn.pipes.iter().any(Pipe::holds).then_some(id);
        for id in self.conns.iter().filter_map(holds).collect::<Vec<_>>() {
            for side in 0..2 {
                self.flush_pipe(id, side);
            }
        }
    }

    fn flush_pipe(&mut self, id: ConnId, side: usize) {
        let Some(conn) = self.conns.get_mut(id) else {
            return;
        };
        let (from, to) = (conn.ends[1 - side], conn.ends[side]);
        let pipe = &mut conn.pipes[side];
        if pipe.held.is_empty() {
            return self.want_turn(id, side);
        }
        if !self.net.reaches(from, to) {
            return;
        }
        let outage = self.now - pipe.held_since;
        let retry = self.now + self.seeds.u64(..=outage.min(4_000 * MS) / 2);
        pipe.last = pipe.last.max(retry);
        let held = std::mem::take(&mut pipe.held);
        pipe.in_flight -= held.iter().map(|(_, size)| size).sum::<usize>();
        for (packet, size) in held {
            self.transmit(id, side, packet, size);
        }
    }
}
