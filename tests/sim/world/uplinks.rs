//! Hosts whose links have a rate.

use banyan_proto::mesh::uplink::NetworkInterface;

use super::{Event, World};
use crate::{
    conn::{ConnId, Packet},
    host::Arrival,
    uplink::{Downlink, TURN_BYTES, Uplink},
};

/// A connection with so many bytes in front of a full trunk sends no more.
const BEFORE_TRUNK_BYTES: usize = 2 * TURN_BYTES;
/// The receive window of a stream: a process that stands still takes so many bytes.
const UNREAD_BYTES: usize = 256 * 1024;

impl World {
    /// Gives the link of a host a rate, in bytes a second up and down, or changes it. Its card then reports no speed. Hosts without
    /// a rate have a card of 1 Gbit/s, and whatever they send is on its way at once.
    pub fn set_rate(&mut self, host: u32, up: u64, down: u64) {
        let uplink = match self.hosts[host as usize].uplink {
            Some(uplink) => uplink,
            None => {
                self.with_mesh(host, |mesh, now| mesh.set_interface(now, NetworkInterface::default()));
                if self.options.probes {
                    self.with_mesh(host, |mesh, now| mesh.enable_probes(now));
                }
                self.add_uplink(up)
            }
        };
        self.uplinks[uplink].rate = up;
        let place = &mut self.hosts[host as usize];
        place.uplink = Some(uplink);
        match &mut place.downlink {
            Some(downlink) => downlink.rate = down,
            None => place.downlink = Some(Downlink { rate: down, free: 0 }),
        }
    }

    /// Makes hosts stations of one medium: one packet at a time is sent by one of them, or to one by their access point.
    pub fn share_medium(&mut self, hosts: impl IntoIterator<Item = u32>, rate: u64) {
        let uplink = self.add_uplink(rate);
        for host in hosts {
            let place = &mut self.hosts[host as usize];
            (place.uplink, place.is_station) = (Some(uplink), true);
            self.with_mesh(host, |mesh, now| {
                mesh.set_interface(now, NetworkInterface { is_unwired: true, ..NetworkInterface::default() })
            });
        }
    }

    fn add_uplink(&mut self, rate: u64) -> usize {
        self.uplinks.push(Uplink::new(rate));
        self.uplinks.len() - 1
    }

    /// Bytes a second that the uplink of a host carries, if that has a rate.
    #[must_use]
    pub fn uplink_rate(&self, host: u32) -> Option<u64> {
        self.hosts[host as usize].uplink.map(|uplink| self.uplinks[uplink].rate)
    }

    /// A packet waits for its turn. Says whether there was room for it.
    pub(super) fn queue_up(&mut self, id: ConnId, to: usize, packet: Packet, size: usize) -> bool {
        let room = self.conns.get_mut(id).is_none_or(|conn| conn.pipes[to].unsent.push(packet, size));
        self.want_turn(id, to);
        room
    }

    /// A direction of a connection that has something to send, and may, waits for its turn.
    pub(super) fn want_turn(&mut self, id: ConnId, to: usize) {
        let Some([from_host, to_host]) = self.conns.get(id).map(|conn| [conn.ends[1 - to], conn.ends[to]]) else {
            return;
        };
        let latency = self.trunk_latency(from_host, to_host);
        let (from, receiver) = (&self.hosts[from_host as usize], &self.hosts[to_host as usize]);
        let window = receiver.downlink.as_ref().map_or(usize::MAX, |downlink| downlink.window(latency));
        let pipe = &mut self.conns.get_mut(id).expect("it was there just now").pipes[to];
        let has_room =
            pipe.in_flight < window && pipe.passage.waiting < BEFORE_TRUNK_BYTES && pipe.unread < UNREAD_BYTES;
        let may = from.powered && has_room && self.net.reaches(from_host, to_host);
        if let Some(uplink) = from.uplink.filter(|_| may && pipe.unsent.wants_turn()) {
            self.uplinks[uplink].wait(id, to);
            self.next_turn(uplink);
        }
    }

    /// A process that stood still has read what came meanwhile, so its senders go on.
    pub(super) fn open_windows(&mut self, host: u32) {
        for id in self.conns.of(host).collect::<Vec<_>>() {
            let Some(conn) = self.conns.get_mut(id) else { continue };
            let side = conn.side(host);
            if std::mem::take(&mut conn.pipes[side].unread) >= UNREAD_BYTES {
                self.want_turn(id, side);
            }
        }
    }

    fn next_turn(&mut self, uplink: usize) {
        let bytes_max = if self.sends_pieces { self.uplinks[uplink].short_turn_bytes() } else { TURN_BYTES };
        while let Some((id, to)) = self.uplinks[uplink].next() {
            if let Some(conn) = self.conns.get(id) {
                let sent = self.uplinks[uplink].send(self.now, id, to, conn.pipes[to].unsent.turn(bytes_max));
                self.queue.push(sent, Event::Sent(uplink));
            }
        }
    }

    pub(super) fn on_sent(&mut self, uplink: usize) {
        let Some((id, to, bytes)) = self.uplinks[uplink].finish() else {
            return;
        };
        if let Some(conn) = self.conns.get_mut(id) {
            let (host, life) = (conn.ends[1 - to], conn.lives[1 - to]);
            let (done, goes_on) = conn.pipes[to].unsent.pass(self.now, bytes);
            for (packet, size) in done {
                self.depart(id, to, packet, size, self.now);
            }
            if goes_on {
                self.queue.push(self.now, Event::Arrive { host, life, arrival: Arrival::Writable(id) });
            }
            self.want_turn(id, to);
        }
        self.next_turn(uplink);
    }
}
