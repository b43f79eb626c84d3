//! Connection migration, make-before-break: moves data connections to a better [network path](super::network_paths) when
//! one appears.
//!
//! The better address is dialled while the old connection stays in use. Once the peer has accepted the new connection,
//! new streams use it. The users of the old connection are told to reopen their streams. The old connection closes
//! after its last stream.

use std::time::{Duration, Instant};

use banyan_gossip::{Backoff, PeerId};
use banyan_system::logging;
use libp2p::{Multiaddr, swarm::ConnectionId};

use super::{HostEvent, dial::Purpose, handler::Bulk, network_paths::NetworkPaths, swarm::Driver};

/// Initial and maximum backoff before the same better addresses are dialled again.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(60));
/// The interval at which a machine with several interfaces rereads them. Routes and link states can change while the
/// addresses stay the same.
const INTERFACE_SCAN_INTERVAL: Duration = Duration::from_secs(3);

/// The backoff state for moving one connection to better addresses.
#[derive(Debug)]
pub(super) struct Attempts {
    better: Vec<Multiaddr>,
    next: Instant,
    backoff: Backoff,
}

/// A connection that is to replace a data connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Replacement {
    pub(super) peer: PeerId,
    pub(super) class: usize,
    pub(super) from: ConnectionId,
}

impl Driver {
    /// Reads the interfaces again if that is due.
    pub(super) fn read_paths_if_due(&mut self, now: Instant) {
        if self.network_paths.has_choice()
            && now.saturating_duration_since(self.paths_read_at) >= INTERFACE_SCAN_INTERVAL
        {
            self.read_paths(now);
        }
    }

    pub(super) fn read_paths(&mut self, now: Instant) {
        let network_paths = NetworkPaths::read();
        self.paths_read_at = now;
        if network_paths != self.network_paths {
            self.network_paths = network_paths;
            self.outbox.push_back(HostEvent::InterfacesChanged);
        }
    }

    /// Dials those `addresses` of `peer` that offer a better network path than its current data connections.
    pub(super) fn seek_better_path(&mut self, now: Instant, peer: PeerId, addresses: &[Multiaddr]) {
        for class in 0..Bulk::CLASSES {
            let Some(connection) = self.data[class].open(&peer) else { continue };
            let Some(used) = self.remotes.get(&connection) else { continue };
            let better = self.network_paths.better(addresses, used);
            let mut backoff = match self.moves.get(&connection).filter(|attempts| attempts.better == better) {
                _ if better.is_empty() => continue,
                Some(attempts) if now < attempts.next => continue,
                Some(attempts) => attempts.backoff,
                None => Backoff::new(BACKOFF),
            };
            let next = now + backoff.wait();
            backoff.fail();
            self.moves.insert(connection, Attempts { better: better.clone(), next, backoff });
            if let Some(id) = self.dials.start(Purpose::Move(Replacement { peer, class, from: connection })) {
                self.on_resolved(id, &better, None);
            }
        }
    }

    /// Switches new streams to the replacement connection `to`. Called when the peer's identify message arrives on it.
    /// The handshake alone does not prove acceptance: a peer at its connection limit closes right after the handshake.
    pub(super) fn on_replacement_accepted(&mut self, to: ConnectionId) {
        let Some(Replacement { peer, class, from }) = self.replacements.remove(&to) else { return };
        if self.data[class].open(&peer) != Some(from) {
            self.swarm.close_connection(to);
            return;
        }
        let address = |connection| self.remotes.get(&connection).map(ToString::to_string);
        logging::info!(%peer, from = address(from), to = address(to), "moving data to a better network path");
        self.data[class].connected(Instant::now(), peer, to);
        self.outbox.push_back(HostEvent::Moved { peer, library: class == Bulk::Library.class() });
    }
}
