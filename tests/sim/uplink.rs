//! Links that have a rate: what does not fit waits where its sender sees it.

use std::{collections::VecDeque, time::Duration};

use banyan_proto::relay::SendBufferLimit;

use crate::{
    conn::{ConnId, Packet},
    queue::{MS, Nanos, SECOND},
};

/// Bytes that a connection sends before it is another one's turn.
pub(crate) const TURN_BYTES: usize = 16 * 1024;
/// Most bytes of one connection that wait for their turn. At its allowance a data stream takes nothing until half is sent.
const UNSENT_BYTES: usize = 128 * 1024;
/// Messages that wait for their turn; a sender that has more gives the link up.
const UNSENT_MAX: usize = 1024;
/// How long a packet waits in front of a downlink at most.
const DOWNLINK_QUEUE: Nanos = 50 * MS;

/// What one host, or several on one medium, send through.
#[derive(Debug)]
pub(crate) struct Uplink {
    /// Bytes a second.
    pub(crate) rate: u64,
    /// When it has sent everything, and what stations get through it.
    free: Nanos,
    /// Connections that have something to send and wait for their turn, with the side that it goes to.
    turns: VecDeque<(ConnId, usize)>,
    /// Whose turn it is, and how many bytes go in it.
    sending: Option<(ConnId, usize, usize)>,
}

impl Uplink {
    pub(crate) const fn new(rate: u64) -> Self {
        Self { rate, free: 0, turns: VecDeque::new(), sending: None }
    }

    /// The turn on a wire: a millisecond of its rate, and at least one Ethernet frame.
    pub(crate) fn short_turn_bytes(&self) -> usize {
        (self.rate as usize / 1000).clamp(1514, TURN_BYTES)
    }

    pub(crate) fn wait(&mut self, conn: ConnId, to: usize) {
        self.turns.push_back((conn, to));
    }

    /// The next connection, if none is sending.
    pub(crate) fn next(&mut self) -> Option<(ConnId, usize)> {
        if self.sending.is_some() { None } else { self.turns.pop_front() }
    }

    /// A connection sends so many bytes. Returns when they are sent.
    pub(crate) fn send(&mut self, now: Nanos, conn: ConnId, to: usize, bytes: usize) -> Nanos {
        self.sending = Some((conn, to, bytes));
        self.free = self.free.max(now) + time_of(bytes, self.rate);
        self.free
    }

    /// A packet for a station comes to the access point at `at`. Returns when the station has it.
    pub(crate) fn pass(&mut self, at: Nanos, size: usize) -> Nanos {
        self.free = self.free.max(at) + time_of(wire_bytes(size), self.rate);
        self.free
    }

    /// What was being sent is sent.
    pub(crate) const fn finish(&mut self) -> Option<(ConnId, usize, usize)> {
        self.sending.take()
    }
}

/// What a host receives through.
#[derive(Debug)]
pub(crate) struct Downlink {
    /// Bytes a second.
    pub(crate) rate: u64,
    /// When it has passed on everything.
    pub(crate) free: Nanos,
}

impl Downlink {
    /// When a packet that comes at `at` is through.
    pub(crate) fn pass(&mut self, at: Nanos, size: usize) -> Nanos {
        self.free = self.free.max(at) + time_of(wire_bytes(size), self.rate);
        self.free
    }

    /// Bytes that a connection may have under way: more would be lost in front of the downlink. `latency` is that of
    /// the trunks on the way.
    pub(crate) fn window(&self, latency: Nanos) -> usize {
        TURN_BYTES + (u128::from(self.rate) * u128::from(DOWNLINK_QUEUE + latency) / u128::from(SECOND)) as usize
    }
}

/// What one direction of a connection has taken and not sent yet.
#[derive(Debug)]
pub(crate) struct Unsent {
    packets: VecDeque<(Packet, usize)>,
    bytes: usize,
    /// What has been sent of the first packet, headers included.
    gone: usize,
    /// It waits for its turn, or has it.
    has_turn: bool,
    allowance: SendBufferLimit,
    /// The time since which a data stream waits for room.
    full_since: Option<Nanos>,
}

impl Default for Unsent {
    fn default() -> Self {
        let allowance = SendBufferLimit::new(UNSENT_BYTES);
        Self { packets: VecDeque::new(), bytes: 0, gone: 0, has_turn: false, allowance, full_since: None }
    }
}

impl Unsent {
    /// Adds a packet. Says whether there was room for it.
    pub(crate) fn push(&mut self, packet: Packet, size: usize) -> bool {
        let room = self.packets.len() < UNSENT_MAX || matches!(packet, Packet::Fin);
        if room {
            self.bytes += size;
            self.packets.push_back((packet, size));
        }
        room
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    /// Whether a data stream may add to it.
    pub(crate) fn takes_more(&mut self, now: Nanos) -> bool {
        let allowed = self.allowance.bytes();
        if let Some(since) = self.full_since.take_if(|_| self.bytes < allowed / 2) {
            self.allowance.on_full(Duration::from_nanos(now - since));
        } else if self.bytes >= allowed {
            self.full_since.get_or_insert(now);
        }
        self.full_since.is_none()
    }

    /// Whether it has something to send and does not wait for its turn yet; from now on it does.
    pub(crate) fn wants_turn(&mut self) -> bool {
        !self.packets.is_empty() && !std::mem::replace(&mut self.has_turn, true)
    }

    /// Bytes that go in the next turn, up to `bytes_max`. Small messages that wait go together, as in a stream of TCP.
    pub(crate) fn turn(&self, bytes_max: usize) -> usize {
        let mut bytes = 0;
        for (_, size) in &self.packets {
            bytes += wire_bytes(*size);
            if bytes - self.gone >= bytes_max {
                return bytes_max;
            }
        }
        bytes - self.gone
    }

    /// So many bytes were sent. Returns the packets that are complete with them, and whether a data stream that had to wait
    /// may go on.
    pub(crate) fn pass(&mut self, now: Nanos, bytes: usize) -> (Vec<(Packet, usize)>, bool) {
        self.has_turn = false;
        self.gone += bytes;
        let mut done = Vec::new();
        while let Some(&(_, size)) = self.packets.front().filter(|(_, size)| wire_bytes(*size) <= self.gone) {
            self.gone -= wire_bytes(size);
            self.bytes -= size;
            done.extend(self.packets.pop_front());
        }
        (done, self.full_since.is_some() && self.takes_more(now))
    }
}

/// Bytes on the wire, with the headers of Ethernet, IP and TCP.
pub(crate) const fn wire_bytes(size: usize) -> usize {
    size + 66 * (size / 1448 + 1)
}

pub(crate) const fn time_of(bytes: usize, rate: u64) -> Nanos {
    (bytes as u128 * SECOND as u128 / rate as u128) as Nanos
}
