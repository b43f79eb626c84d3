//! Multicast DNS (RFC 6762) with service discovery (RFC 6763), for one interface and one IP version.
//!
//! A node is an instance of libp2p's service `_p2p._udp.local`, and its TXT record lists its addresses
//! (<https://github.com/libp2p/specs/blob/master/discovery/mdns.md>). The `responder` offers this node's instance, and the
//! `browser` finds the others.
//!
//! Three rules limit the traffic among many hosts. A new node announces itself first, and queries only if too few peers
//! connect. A query lists the instances that its sender knows, and these do not respond. One host's query replaces the same
//! query of all other hosts. So a stable network carries about one answer per node and TTL.

mod browser;
mod packet;
mod responder;

#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use browser::Browser;
pub use packet::{Message, Name, READ_BYTES_MAX, SEND_BYTES_MAX};
use responder::Responder;

/// The UDP port of multicast DNS.
pub const PORT: u16 = 5353;
const SERVICE: &str = "_p2p._udp.local";

/// TTL of this node's records on a network with few instances, in seconds. Records are refreshed at 80 % of their TTL. So
/// after two networks are joined, their nodes find each other within this time.
const TTL_FEW_S: u32 = 60;
/// TTL of this node's records on a network with at least [`MANY_INSTANCES`] instances, in seconds (RFC 6762, 10).
const TTL_MANY_S: u32 = 120;
const MANY_INSTANCES: usize = 16;

/// The contents of this node's records. List the best entries first: those that do not fit one packet are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Offer {
    /// The strings of the TXT record. If there are none, this node publishes no records.
    pub texts: Vec<String>,
    /// The port of the SRV record.
    pub port: u16,
    /// The A and AAAA records.
    pub ips: Vec<IpAddr>,
}

/// An action for the owner of the socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send this packet to the group.
    Multicast(Vec<u8>),
    /// Send this packet to one asker.
    Unicast(SocketAddr, Vec<u8>),
    /// An instance was discovered. It may be this node's own.
    Found {
        /// The instance's name.
        instance: Name,
        /// The strings of the instance's TXT records.
        texts: Vec<String>,
        /// The lifetime of the strings; zero if the instance says goodbye.
        ttl: Duration,
        /// The sender of the packet: the instance's host, or a reflector.
        from: IpAddr,
    },
}

/// The state machine. After each call, take its outputs and sleep until [`Mdns::poll_timeout`].
#[derive(Debug)]
pub struct Mdns {
    responder: Responder,
    browser: Browser,
    outputs: VecDeque<Output>,
}

impl Mdns {
    /// Creates the state machine. `label` names the instance and its host, and must have 1 to 63 letters and digits. It
    /// must be random enough to be unique, because there is no probing for name conflicts (RFC 6762, 8.1).
    #[must_use]
    pub fn new(now: Instant, label: &str, mut rng: fastrand::Rng) -> Self {
        Self { responder: Responder::new(label, rng.fork()), browser: Browser::new(now, rng), outputs: VecDeque::new() }
    }

    /// Sets this node's records, and announces them if they have changed.
    pub fn set_offer(&mut self, now: Instant, offer: &Offer) {
        self.responder.set_offer(now, offer, &mut self.outputs);
    }

    /// Sets whether this node has enough peers. If so, it only refreshes its cache, and does not search.
    pub const fn set_has_enough_peers(&mut self, has_enough: bool) {
        self.browser.has_enough_peers = has_enough;
    }

    /// Asks whether an instance that could not be reached is still there (RFC 6762, 10.4).
    pub fn reconfirm(&mut self, instance: &Name) {
        self.browser.reconfirm(instance, &mut self.outputs);
    }

    /// Handles a packet from the local link.
    pub fn handle_packet(&mut self, now: Instant, from: SocketAddr, bytes: &[u8]) {
        let Some(message) = Message::decode(bytes) else { return };
        match (message.is_response, from.port() == PORT) {
            (true, true) => {
                self.responder.on_response(&message);
                self.browser.on_response(now, from.ip(), &message, &mut self.outputs);
                self.responder.ttl_s = if self.browser.instances() < MANY_INSTANCES { TTL_FEW_S } else { TTL_MANY_S };
            }
            // RFC 6762, 6: responses from other ports must be ignored.
            (true, false) => {}
            (false, true) => {
                self.responder.on_query(now, from, &message, &mut self.outputs);
                self.browser.on_query(now, &message);
            }
            (false, false) => self.responder.on_one_shot_query(now, from, &message, &mut self.outputs),
        }
    }

    /// Sends the questions and answers that are due.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.responder.on_timeout(now, &mut self.outputs);
        self.browser.on_timeout(now, &mut self.outputs);
    }

    /// The time for the next [`Mdns::handle_timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let browser = self.browser.deadline();
        self.responder.deadline().map_or(browser, |responder| responder.min(browser))
    }

    /// The next action.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }
}

/// A random wait within a range of milliseconds.
fn jitter(rng: &mut fastrand::Rng, range_ms: std::ops::RangeInclusive<u64>) -> Duration {
    Duration::from_millis(rng.u64(range_ms))
}
