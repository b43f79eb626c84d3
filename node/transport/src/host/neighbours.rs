//! The peers discovered by mDNS, and the schedule for reporting them to be dialled.
//!
//! A peer without a connection is reported again every [`REPORT_INTERVAL`], because its first dial may have failed.
//! When its records expire the reports stop, but the peer is not considered dead.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_proto::mdns::Name;
use libp2p::Multiaddr;

use super::{
    DialFailure, HostEvent,
    ids::{self, Libp2pId},
    mdns::Found,
    resolve::ADDRESSES_MAX,
};

/// Maximum number of peers remembered, at about 400 bytes each.
const PEERS_MAX: usize = 4096;
/// Interval between reports of the peers without a connection.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of *foreign* peers (those of other meshes or programs) in each report. Dialling one wastes a handshake at
/// both ends.
const FOREIGN_PER_REPORT: usize = 2;
/// The approximate number of hosts that dial a newly announced peer at once. Other hosts learn of the peer by gossip.
const NEWCOMER_DIALERS: usize = 8;
/// Minimum interval between two mDNS queries that reconfirm an unreachable peer.
const RECONFIRM_GAP: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Neighbour {
    instance: Name,
    heard: Instant,
    /// Each address, and when it expires.
    addresses: BTreeMap<Multiaddr, Instant>,
    /// Whether the peer answered a dial, but belongs to another mesh or program.
    is_foreign: bool,
}

/// The peers discovered by mDNS.
#[derive(Debug)]
pub(super) struct Neighbours {
    peers: BTreeMap<Libp2pId, Neighbour>,
    links: usize,
    report_at: Instant,
    reconfirm_at: Instant,
}

impl Neighbours {
    pub(super) fn new(now: Instant) -> Self {
        Self { peers: BTreeMap::new(), links: 0, report_at: now + REPORT_INTERVAL, reconfirm_at: now }
    }

    pub(super) const fn set_links(&mut self, links: usize) {
        self.links = links;
    }

    /// Records a peer that mDNS has discovered. Returns the event to report, if one is due now.
    pub(super) fn on_heard(&mut self, now: Instant, found: Found) -> Option<HostEvent> {
        let Found { peer, instance, addresses, ttl } = found;
        if ttl.is_zero() {
            // Ignore a goodbye from an earlier process of the same peer.
            if self.peers.get(&peer).is_some_and(|known| known.instance == instance) {
                self.peers.remove(&peer);
            }
            return None;
        }
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&peer) {
            return None;
        }
        let should_dial = self.links == 0 || fastrand::usize(..=self.peers.len()) < NEWCOMER_DIALERS;
        let new = || Neighbour { instance: Name::default(), heard: now, addresses: BTreeMap::new(), is_foreign: false };
        let neighbour = self.peers.entry(peer).or_insert_with(new);
        neighbour.heard = now;
        let mut is_news = false;
        for address in addresses {
            is_news |= neighbour.addresses.insert(address, now + ttl).is_none();
            if neighbour.addresses.len() > ADDRESSES_MAX {
                let oldest = neighbour.addresses.iter().min_by_key(|(_, until)| **until)?.0.clone();
                neighbour.addresses.remove(&oldest);
            }
        }
        neighbour.instance = instance;
        report(&peer, neighbour).filter(|_| is_news && should_dial)
    }

    /// To be called about every second. Returns the reports that are due.
    pub(super) fn on_tick(&mut self, now: Instant, is_connected: impl Fn(&Libp2pId) -> bool) -> Vec<HostEvent> {
        self.peers.retain(|peer, neighbour| {
            neighbour.addresses.retain(|_, until| *until > now);
            neighbour.is_foreign &= !is_connected(peer);
            !neighbour.addresses.is_empty()
        });
        if now < self.report_at {
            return Vec::new();
        }
        self.report_at = now + REPORT_INTERVAL;
        let unconnected = self.peers.iter().filter(|(peer, _)| !is_connected(peer));
        let (foreign, others): (Vec<_>, Vec<_>) = unconnected.partition(|(_, neighbour)| neighbour.is_foreign);
        let due = others.into_iter().chain(fastrand::choose_multiple(foreign, FOREIGN_PER_REPORT));
        due.filter_map(|(peer, neighbour)| report(peer, neighbour)).collect()
    }

    /// Records a failed dial. Returns the peer's instance name if mDNS should query it. A response would show that the
    /// peer is alive, and that the network blocks connections to it.
    pub(super) fn on_dial_failed(&mut self, now: Instant, peer: &Libp2pId, failure: &DialFailure) -> Option<Name> {
        let neighbour = self.peers.get_mut(peer)?;
        neighbour.is_foreign = matches!(failure, DialFailure::NotThisMesh | DialFailure::Handshake(_));
        if !matches!(failure, DialFailure::Unreachable(_) | DialFailure::TimedOut) || now < self.reconfirm_at {
            return None;
        }
        self.reconfirm_at = now + RECONFIRM_GAP;
        Some(neighbour.instance.clone())
    }

    /// The addresses that mDNS has found for `peer`.
    pub(super) fn addresses(&self, peer: &Libp2pId) -> impl Iterator<Item = &Multiaddr> {
        self.peers.get(peer).into_iter().flat_map(|neighbour| neighbour.addresses.keys())
    }
}

fn report(peer: &Libp2pId, neighbour: &Neighbour) -> Option<HostEvent> {
    let addresses = neighbour.addresses.keys().cloned().collect();
    Some(HostEvent::Discovered { peer: ids::from_libp2p(peer)?, addresses, heard: neighbour.heard })
}

#[cfg(test)]
mod tests {
    use banyan_gossip::PeerId;

    use super::*;

    fn peer(number: usize) -> Libp2pId {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&number.to_be_bytes());
        ids::to_libp2p(&PeerId::from_key_bytes(key))
    }

    fn found(number: usize, port: usize) -> Found {
        let addresses = vec![format!("/ip4/192.0.2.1/tcp/{port}").parse().expect("an address")];
        Found { peer: peer(number), instance: Name::default(), addresses, ttl: Duration::from_secs(60 + port as u64) }
    }

    #[test]
    fn what_is_found_is_bounded_in_peers_and_addresses() {
        let now = Instant::now();
        let mut neighbours = Neighbours::new(now);
        let mut is_reported = |number, port| neighbours.on_heard(now, found(number, port)).is_some();
        assert!((1..=ADDRESSES_MAX).all(|port| is_reported(0, port)));
        assert!(!is_reported(0, 1), "it is known");
        assert!(is_reported(0, ADDRESSES_MAX + 1), "the oldest makes room");
        assert!((1..PEERS_MAX).all(|number| is_reported(number, 1)));
        assert!(!is_reported(PEERS_MAX, 1));
        assert_eq!((neighbours.peers.len(), neighbours.addresses(&peer(0)).count()), (PEERS_MAX, ADDRESSES_MAX));
    }

    #[test]
    fn a_crowd_dials_neither_every_newcomer_nor_every_stranger() {
        let now = Instant::now();
        let mut neighbours = Neighbours::new(now);
        neighbours.set_links(1);
        let at_once: Vec<usize> =
            (0..200).filter(|number| neighbours.on_heard(now, found(*number, 1)).is_some()).collect();
        assert!(at_once.starts_with(&[0, 1, 2, 3]) && at_once.len() < 100, "{at_once:?}");
        assert_eq!(neighbours.on_tick(now + REPORT_INTERVAL, |_| false).len(), 200);
        (1..200).for_each(|number| drop(neighbours.on_dial_failed(now, &peer(number), &DialFailure::NotThisMesh)));
        assert_eq!(neighbours.on_tick(now + 2 * REPORT_INTERVAL, |_| false).len(), 1 + FOREIGN_PER_REPORT);
    }

    #[test]
    fn a_silent_peer_is_asked_for_and_one_that_says_goodbye_is_forgotten() {
        let now = Instant::now();
        let mut neighbours = Neighbours::new(now);
        neighbours.on_heard(now, found(0, 1));
        let mut is_asked = |at| neighbours.on_dial_failed(at, &peer(0), &DialFailure::TimedOut).is_some();
        assert_eq!([is_asked(now), is_asked(now), is_asked(now + RECONFIRM_GAP)], [true, false, true]);
        neighbours.on_heard(now, Found { ttl: Duration::ZERO, ..found(0, 1) });
        assert!(neighbours.on_tick(now + REPORT_INTERVAL, |_| false).is_empty());
    }
}
