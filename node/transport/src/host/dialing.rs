//! The dialling part of the swarm task: *links* (connections for control messages), and connections for data streams.

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::PeerId;
use banyan_system::logging;
use libp2p::{
    Multiaddr,
    swarm::{
        ConnectionId, DialError,
        dial_opts::{DialOpts, PeerCondition},
    },
};
use tokio::sync::oneshot;

use super::{
    DialFailure, HostEvent,
    data::Decision,
    dial::{self, DialId, Purpose},
    handler::StreamRequest,
    ids, resolve,
    swarm::Driver,
};

const TOO_MANY_DIALS: &str = "too many dials are under way";

impl Driver {
    pub(super) fn dial_link(&mut self, dial: u64, peer: Option<PeerId>, addresses: Vec<Multiaddr>) {
        if peer.is_some_and(|peer| ids::to_libp2p(&peer) == *self.swarm.local_peer_id()) {
            self.outbox.push_back(HostEvent::DialFailed { dial, peer, addresses, reason: DialFailure::SelfDial });
            return;
        }
        if let Some(id) = self.start_link_dial(dial, peer, &addresses) {
            self.resolve(id, addresses);
        }
    }

    /// Registers the dial of a link. If too many dials are pending, reports its failure instead.
    pub(super) fn start_link_dial(
        &mut self,
        dial: u64,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
    ) -> Option<DialId> {
        let id = self.dials.start(Purpose::Link { dial, peer, addresses: addresses.to_vec() });
        if id.is_none() {
            let reason = DialFailure::Denied(TOO_MANY_DIALS.into());
            self.outbox.push_back(HostEvent::DialFailed { dial, peer, addresses: addresses.to_vec(), reason });
        }
        id
    }

    pub(super) fn identify(&mut self, address: Multiaddr, reply: oneshot::Sender<Result<PeerId, DialFailure>>) {
        self.own.forget(&address);
        // If too many dials are pending, `reply` is dropped, which the caller treats as a failure.
        if let Some(id) = self.dials.start(Purpose::Identify(reply)) {
            self.resolve(id, vec![address]);
        }
    }

    pub(super) fn dial_parallel(
        &mut self,
        peer: PeerId,
        addresses: Vec<Multiaddr>,
        reply: oneshot::Sender<ConnectionId>,
    ) {
        if let Some(id) = self.dials.start(Purpose::Parallel(peer, reply)) {
            self.resolve(id, addresses);
        }
    }

    pub(super) fn resolve(&mut self, id: DialId, addresses: Vec<Multiaddr>) {
        self.lookups.spawn(async move {
            let (resolved, reason) = resolve::resolve(addresses).await;
            (id, resolved, reason)
        });
    }

    pub(super) fn on_resolved(&mut self, id: DialId, resolved: &[Multiaddr], reason: Option<String>) {
        let Some(dial) = self.dials.get_mut(id) else { return };
        if let Some(reason) = reason {
            dial.record_failure(DialFailure::BadAddress(reason));
        }
        let peer = dial.peer().map(|peer| ids::to_libp2p(&peer));
        // Add the addresses from mDNS. The addresses that the peer gossips may omit one on a network that only the peer and
        // this host share.
        let heard = peer.iter().flat_map(|peer| self.discovery.neighbours.addresses(peer));
        let heard = heard.filter(|at| !resolved.contains(at) && !matches!(dial.purpose, Purpose::Move(_)));
        let all: Vec<Multiaddr> = resolved.iter().chain(heard).cloned().collect();
        match self.own.plan(Instant::now(), peer, &all) {
            Ok(attempts) => dial.attempts = attempts,
            // Keep the resolver's error, which is more informative.
            Err(_) if resolved.is_empty() && dial.failure.is_some() => {}
            Err(failure) => dial.record_failure(failure),
        }
        if matches!(dial.purpose, Purpose::Data { .. } | Purpose::Move(_) | Purpose::Parallel(..)) {
            let choice = dial.attempts.iter_mut().filter(|attempt| attempt.addresses.len() > 1);
            choice.for_each(|attempt| self.network_paths.sort(&mut attempt.addresses));
            dial.give_head_start(Instant::now());
        }
        self.dial_next(id);
    }

    /// Starts the next attempt after a failure, unless another attempt is still pending.
    pub(super) fn next_attempt(&mut self, id: DialId) {
        if !self.dials.is_connecting(id) {
            self.dials.get_mut(id).into_iter().for_each(|dial| dial.head_start = None);
            self.dial_next(id);
        }
    }

    /// Dials the next addresses, or ends the dial.
    fn dial_next(&mut self, id: DialId) {
        loop {
            let is_connecting = self.dials.is_connecting(id);
            let Some(dial) = self.dials.get_mut(id) else { return };
            let Some(attempt) = dial.attempts.pop_front() else {
                if !is_connecting {
                    self.end_dial(id);
                }
                return;
            };
            let knows_peer = attempt.peer.is_some();
            let options = match (attempt.peer, attempt.addresses) {
                (Some(peer), addresses) => {
                    DialOpts::peer_id(peer).addresses(addresses).condition(PeerCondition::Always).build()
                }
                (None, mut addresses) => match addresses.pop() {
                    Some(address) => DialOpts::unknown_peer_id().address(address).build(),
                    None => continue,
                },
            };
            let connection = options.connection_id();
            if matches!(dial.purpose, Purpose::Link { .. }) {
                self.swarm.behaviour_mut().streams.expect_link(connection);
            }
            match self.swarm.dial(options) {
                Ok(()) => return self.dials.attach(id, connection),
                Err(error) => self.note_failure(id, &error, knows_peer),
            }
        }
    }

    pub(super) fn note_failure(&mut self, id: DialId, error: &DialError, knows_peer: bool) {
        let (failure, own) = dial::classify(error, knows_peer);
        for address in &own {
            self.own.learn(Instant::now(), address);
        }
        if let Some(dial) = self.dials.get_mut(id) {
            dial.record_failure(failure);
        }
    }

    fn end_dial(&mut self, id: DialId) {
        let Some(dial) = self.dials.finish(id) else { return };
        let reason = dial.failure.unwrap_or_else(|| DialFailure::BadAddress("no address is known".into()));
        match dial.purpose {
            Purpose::Link { dial, peer, addresses } => {
                logging::debug!(?peer, ?addresses, "no link: {reason}");
                if let Some(peer) = &peer {
                    self.discovery.on_dial_failed(Instant::now(), &ids::to_libp2p(peer), &reason);
                }
                self.outbox.push_back(HostEvent::DialFailed { dial, peer, addresses, reason });
            }
            Purpose::Move(replacement) => {
                logging::debug!(peer = %replacement.peer, "a better network path does not work: {reason}")
            }
            Purpose::Parallel(peer, _) => logging::debug!(%peer, "no parallel connection: {reason}"),
            Purpose::Identify(reply) => drop(reply.send(Err(reason))),
            Purpose::Data { peer, class } => self.on_data_dial_failed(peer, class, &reason),
        }
    }

    /// Opens the streams that have waited for a data connection on the peer's link instead, or fails them if it has none.
    fn on_data_dial_failed(&mut self, peer: PeerId, class: usize, failure: &DialFailure) {
        let link = self.link_of(&peer);
        for reply in self.data[class].failed(Instant::now(), peer, link, failure) {
            if let Some(link) = link {
                self.open_on(peer, link, reply);
            }
        }
    }

    pub(super) fn open_data(&mut self, peer: PeerId, addresses: Vec<Multiaddr>, reply: StreamRequest) {
        let link = self.link_of(&peer);
        let class = reply.bulk.class();
        match self.data[class].request(Instant::now(), peer, !addresses.is_empty(), link, reply) {
            Decision::Open(connection, reply) => {
                self.open_on(peer, connection, reply);
                if addresses.len() > 1 {
                    self.seek_better_path(Instant::now(), peer, &addresses);
                }
            }
            Decision::Done => {}
            Decision::Dial => match self.dials.start(Purpose::Data { peer, class }) {
                Some(id) => self.resolve(id, addresses),
                None => self.on_data_dial_failed(peer, class, &DialFailure::Denied(TOO_MANY_DIALS.into())),
            },
        }
    }

    pub(super) fn open_on(&mut self, peer: PeerId, connection: ConnectionId, reply: StreamRequest) {
        self.swarm.behaviour_mut().streams.open_data(ids::to_libp2p(&peer), connection, reply);
    }

    pub(super) fn on_data_overdue(&mut self) {
        let now = Instant::now();
        self.dials.overdue(now).into_iter().for_each(|id| self.dial_next(id));
        let links = &self.links;
        let overdue = self.data.iter_mut().flat_map(|data| data.overdue(now, |peer| newest_link(links, peer)));
        for (peer, link, replies) in overdue.collect::<Vec<_>>() {
            for reply in replies {
                self.open_on(peer, link, reply);
            }
        }
    }

    fn link_of(&self, peer: &PeerId) -> Option<ConnectionId> {
        newest_link(&self.links, peer)
    }

    /// Records `failure` for the dial that waits for `connection`, if any, and starts its next attempt.
    pub(super) fn fail_link(&mut self, connection: ConnectionId, failure: DialFailure) {
        let Some(id) = self.dials.detach(connection) else { return };
        if let Some(dial) = self.dials.get_mut(id) {
            dial.record_failure(failure);
        }
        self.next_attempt(id);
    }
}

fn newest_link(links: &BTreeMap<ConnectionId, PeerId>, peer: &PeerId) -> Option<ConnectionId> {
    links.iter().rev().find(|(_, other)| *other == peer).map(|(connection, _)| *connection)
}
