//! The node's links: dialling, the greeting (handshake), and keeping exactly one link for each pair of nodes.
//!
//! A *link* is the connection that carries the control messages to a peer.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_proto::{
    mesh::{self, Control, Session, supersedes},
    views::Event,
};
use banyan_system::{activity::Activity, logging};
use banyan_transport::host::{self, ConnectionId, DialFailure, HostEvent, Multiaddr, Stream};

use super::{Core, circuits::Forwarding, spares::SPARES_SERVED_MAX};
use crate::{
    control::{self, FromLink, Hello, Outbox},
    data,
};

/// A link that breaks within this time of coming up counts as dropped by the peer.
const EARLY_CLOSE: Duration = Duration::from_secs(1);

/// A link in use.
#[derive(Debug)]
pub(crate) struct LinkHandle {
    connection: ConnectionId,
    session: Session,
    outbox: Outbox,
    /// The address at which this node dialled the peer, if it did.
    pub(super) dialled: Option<Multiaddr>,
    /// Whether the peer runs on this machine.
    pub(super) is_local: bool,
    /// Records when bytes arrive on the peer's data streams.
    pub(super) activity: Arc<Activity>,
    /// Set if the connection is a circuit.
    pub(super) forwarding: Option<Forwarding>,
}

impl LinkHandle {
    /// The instance number that identifies the peer's process.
    pub(super) const fn instance(&self) -> u64 {
        self.session.instance
    }

    /// Whether a new connection to `peer` replaces this one. Between the same two processes, a direct connection always
    /// beats a circuit.
    fn yields_to(&self, me: PeerId, peer: PeerId, new: Session, is_direct: bool) -> bool {
        if self.session.instance == new.instance && self.forwarding.is_none() != is_direct {
            return is_direct;
        }
        supersedes(me, peer, self.session, new)
    }
}

/// A connection that has completed the greeting.
#[derive(Debug)]
struct Setup {
    peer: PeerId,
    connection: ConnectionId,
    stream: Stream,
    dialer: bool,
    dial: Option<u64>,
    address: Multiaddr,
    hello: Hello,
    is_local: bool,
    /// This node's address as the peer observes it. `None` if the peer reported none, or reported an address of this machine.
    outer: Option<Multiaddr>,
}

/// The purpose of a dial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DialFor {
    Peer(PeerId),
    Bootstrap(usize),
    /// A join that a user of the node waits for.
    Join,
    /// An optional attempt at a direct link. Its failure is ignored.
    Optional(PeerId),
    /// A link over a circuit.
    Circuit(PeerId),
}

impl Core {
    pub(super) fn on_host_event(&mut self, event: HostEvent) {
        let now = Instant::now();
        match event {
            HostEvent::Listening { address } => {
                self.own_addresses.listen(address);
                self.advertise_addresses(now);
            }
            HostEvent::ListenClosed { address } => {
                self.own_addresses.unlisten(&address);
                self.advertise_addresses(now);
            }
            HostEvent::Link { peer, connection, stream, dialer, dial, address, reached } => {
                if reached.is_some_and(|own| self.own_addresses.used(&own)) {
                    self.advertise_addresses(now);
                }
                self.greet(peer, connection, stream, dialer, dial, address);
            }
            HostEvent::LinkClosed { peer, connection } => self.on_link_closed(peer, connection),
            HostEvent::Data { peer, stream } => self.read_opening(peer, stream),
            HostEvent::Streams { peer, stream } => self.on_incoming_session(peer, stream),
            HostEvent::Library { peer, stream } => self.on_library_stream(peer, stream),
            HostEvent::Topics { peer, stream } => self.on_topics_stream(peer, stream),
            HostEvent::Circuit { peer, stream } => self.on_circuit_stream(peer, stream),
            HostEvent::DialFailed { dial, reason, addresses, peer } => {
                let is_expected = matches!(self.dials.get(&dial), Some(DialFor::Optional(_) | DialFor::Circuit(_)));
                self.on_dial_failed(dial, &reason);
                if is_expected {
                    return;
                }
                if let Some(peer) = peer {
                    self.note_failed_dial(now, peer, &addresses, &reason);
                }
                if let (Some(peer), DialFailure::WrongPeer { found }) = (peer, reason) {
                    self.on_wrong_peer(peer, found, &addresses);
                }
            }
            HostEvent::Discovered { peer, addresses, heard } => {
                let addresses = addresses.iter().map(ToString::to_string).collect();
                self.mesh.handle_input(now, mesh::Input::Discovered { peer, addresses, is_multicast: true });
                self.unreached.heard(&peer, heard);
            }
            HostEvent::InterfacesChanged => self.advertise_addresses(now),
            HostEvent::Moved { peer, library } => self.on_moved(peer, library),
            HostEvent::Found { peer, addresses, .. } => self.on_discovered(peer, &addresses),
        }
    }

    pub(super) fn on_discovered(&mut self, peer: PeerId, addresses: &[Multiaddr]) {
        let addresses = addresses.iter().map(ToString::to_string).collect();
        self.mesh.handle_input(Instant::now(), mesh::Input::Discovered { peer, addresses, is_multicast: false });
    }

    fn note_failed_dial(&mut self, now: Instant, peer: PeerId, addresses: &[Multiaddr], reason: &DialFailure) {
        if is_no_response(reason) && !self.links.contains_key(&peer) {
            let addresses = addresses.iter().map(ToString::to_string).collect();
            self.unreached.failed(now, peer, addresses, reason.to_string());
        } else {
            self.unreached.forget(&peer);
        }
    }

    pub(super) fn advertise_addresses(&mut self, now: Instant) {
        let network_paths = host::NetworkPaths::read();
        let addresses = self.own_addresses.advertised(&network_paths.likeliest(), &network_paths.dormant());
        let first = addresses.first().and_then(|first| first.parse().ok());
        self.site.subnet = first.as_ref().and_then(|first| network_paths.subnet_of(first));
        if let Some(network) = first.as_ref().and_then(|first| network_paths.network_of(first))
            && self.uplinks.enter(network)
        {
            self.mesh.recall_uplink(now, self.uplinks.here());
        }
        self.mesh.set_interface(now, first.and_then(|first| network_paths.card_of(&first)).unwrap_or_default());
        self.declare_site(now);
        self.mesh.handle_input(now, mesh::Input::Addresses(addresses));
    }

    // --- Dialling ----------------------------------------------------------------------------

    pub(super) fn dial_peer(&mut self, peer: PeerId, addresses: &[String]) {
        let addresses: Vec<Multiaddr> = addresses.iter().filter_map(|address| address.parse().ok()).collect();
        self.dial(DialFor::Peer(peer), Some(peer), addresses);
    }

    pub(super) fn dial_bootstrap(&mut self, index: usize) {
        let addresses = self.bootstraps.borrow().get(index).cloned().into_iter().collect();
        self.dial(DialFor::Bootstrap(index), None, addresses);
    }

    pub(super) fn dial(&mut self, purpose: DialFor, peer: Option<PeerId>, addresses: Vec<Multiaddr>) {
        let dial = self.register_dial(purpose);
        self.try_dial(dial, peer, addresses);
    }

    /// Records the `purpose` of a new dial, and returns the dial's number.
    pub(super) fn register_dial(&mut self, purpose: DialFor) -> u64 {
        let dial = self.next_dial;
        self.next_dial += 1;
        self.dials.insert(dial, purpose);
        dial
    }

    pub(super) fn try_dial(&mut self, dial: u64, peer: Option<PeerId>, addresses: Vec<Multiaddr>) {
        if addresses.is_empty() || !self.host.try_dial(dial, peer, addresses) {
            self.on_dial_failed(dial, &DialFailure::Denied("too many dials at once".to_owned()));
        }
    }

    fn on_dial_failed(&mut self, dial: u64, reason: &DialFailure) {
        let now = Instant::now();
        match self.dials.remove(&dial) {
            Some(DialFor::Peer(peer)) => {
                logging::debug!(%peer, %reason, "dial failed");
                if !self.links.contains_key(&peer) && !self.seek_circuit(peer, reason) {
                    self.fail_link_requests(peer);
                }
                // A peer that shares no key with this node is no longer a member, unless it refutes that through other nodes.
                let unreachable = is_no_response(reason) || *reason == DialFailure::NotThisMesh;
                self.mesh.handle_input(now, mesh::Input::DialFailed { peer, unreachable });
            }
            Some(DialFor::Optional(peer)) => logging::debug!(%peer, %reason, "no direct link"),
            Some(DialFor::Circuit(peer)) => {
                logging::debug!(%peer, %reason, "no link over the circuit");
                self.on_round_failed(peer);
            }
            Some(DialFor::Bootstrap(index)) => {
                let address = self.bootstraps.borrow().get(index).map(ToString::to_string).unwrap_or_default();
                // A DNS name that all nodes share, such as a headless service's, will later resolve to other nodes too.
                let shared = *reason == DialFailure::SelfDial && address.starts_with("/dns");
                let to_self = *reason == DialFailure::SelfDial && !shared;
                self.mesh.handle_input(now, mesh::Input::BootstrapFailed { index, to_self });
                if shared || to_self {
                    if self.bootstraps.borrow().len() == 1 {
                        self.subsystems.note_own_bootstrap();
                    }
                    return self.on_bootstrap_reached();
                }
                self.evidence.bootstrap_failure = Some((address.clone(), reason.clone()));
                self.emit(Event::BootstrapFailed { address, reason: reason.to_string() });
            }
            Some(DialFor::Join) => self.on_join_failed(dial, &reason.to_string()),
            None => {}
        }
    }

    /// Fails all requests that wait for a link to `peer`, unless one has come up.
    pub(super) fn fail_link_requests(&mut self, peer: PeerId) {
        if !self.links.contains_key(&peer) {
            self.on_link_lost(&peer);
            self.on_probe_dial_failed(peer);
        }
    }

    // --- Greeting ----------------------------------------------------------------------------

    fn greet(
        &self,
        peer: PeerId,
        connection: ConnectionId,
        mut stream: Stream,
        dialer: bool,
        dial: Option<u64>,
        address: Multiaddr,
    ) {
        let (hello, tasks, host) = (self.hello.clone(), self.tasks.clone(), self.host.clone());
        let (observed, replaced) = (Some(address.to_string()), self.mismatches.replaced_instance(&peer));
        let forgotten = self.mesh.forgotten().digest();
        let own = Hello { incarnation: self.mesh.incarnation(), observed, replaced, forgotten, ..hello };
        banyan_system::spawn(async move {
            match control::greet(&mut stream, &own).await {
                Ok(hello) => {
                    let is_local = host::is_this_machine(&address);
                    let outer = hello.observed.as_ref().and_then(|seen| seen.parse().ok());
                    let outer = outer.filter(|seen| !host::is_this_machine(seen));
                    let setup = Setup { peer, connection, stream, dialer, dial, address, hello, is_local, outer };
                    tasks.post(|core| core.on_greeted(setup)).await;
                }
                Err(error) => {
                    host.close_link(connection);
                    tasks.post(move |core| core.on_not_greeted(dial, &error)).await;
                }
            }
        });
    }

    fn on_not_greeted(&mut self, dial: Option<u64>, error: &control::GreetError) {
        self.mismatches.not_greeted(Instant::now(), error);
        if let Some(dial) = dial {
            self.on_dial_failed(dial, &DialFailure::Handshake(error.to_string()));
        }
    }

    /// Makes a connection that has completed the greeting the link to its peer, unless the existing link takes precedence.
    fn on_greeted(&mut self, setup: Setup) {
        let Setup { peer, connection, stream, dialer, dial, address, hello, is_local, outer } = setup;
        self.mismatches.greeted(Instant::now(), peer, hello.instance);
        if hello.replaced == Some(self.hello.instance) {
            self.on_duplicate_identity();
        }
        self.unreached.forget(&peer);
        self.successors.forget(&peer);
        let session = Session { instance: hello.instance, incarnation: hello.incarnation, dialer };
        let purpose = dial.and_then(|dial| self.dials.remove(&dial));
        let bootstrap = match purpose {
            Some(DialFor::Bootstrap(index)) => Some(index),
            _ => None,
        };
        let now = Instant::now();
        if bootstrap.is_some() {
            self.evidence.bootstrap_failure = None;
            self.on_bootstrap_reached();
        }
        if let Some(waiting) = dial.and_then(|dial| self.joining.remove(&dial)) {
            let _ = waiting.send(Ok(peer));
        }
        if outer.is_some_and(|seen| self.own_addresses.observe(now, &seen, !dialer)) {
            self.advertise_addresses(now);
            self.ask_for_dial_back(peer);
        }
        let forwarder = host::forwarder_of(&address);
        self.end_search(&peer, if bootstrap.is_some() { Some(peer) } else { forwarder });
        let mut activity = Arc::default();
        if let Some(old) = self.links.get(&peer) {
            if !old.yields_to(self.mesh.me(), peer, session, forwarder.is_none()) {
                self.host.close_link(connection);
                if bootstrap.is_some() {
                    let dialer = old.session.dialer;
                    self.mesh.handle_input(now, mesh::Input::LinkUp { peer, dialer, bootstrap });
                }
                return;
            }
            let reborn = old.session.instance != session.instance;
            if !reborn {
                // The peer has not restarted, so its data streams continue.
                activity = Arc::clone(&old.activity);
            }
            self.links.remove(&peer);
            if reborn {
                self.on_link_lost(&peer);
                self.mesh.handle_input(now, mesh::Input::LinkDown { peer });
            }
        }
        let outbox =
            control::run(stream, peer, connection, self.host.clone(), self.inbox.clone(), Arc::clone(&self.meters));
        let link = LinkHandle {
            connection,
            session,
            outbox,
            dialled: (dialer && forwarder.is_none()).then_some(address),
            is_local,
            activity,
            forwarding: forwarder.map(|forwarder| self.begin_forwarding(peer, forwarder)),
        };
        self.links.insert(peer, link);
        self.mesh.handle_input(now, mesh::Input::LinkUp { peer, dialer, bootstrap });
        self.offer_verdicts(peer, hello.forgotten);
        self.subsystems_link_up(peer);
        self.on_probe_link_up(peer);
        if self.mesh.table().live_len() > self.mesh.config().gossip.table_rows_max / 2 {
            self.host.add_known(peer, self.addresses_of(&peer));
        }
    }

    // --- Messages ----------------------------------------------------------------------------

    pub(super) fn on_link_message(&mut self, from: FromLink) {
        let current = self.links.get(&from.peer).is_some_and(|link| link.connection == from.connection);
        match from.message {
            // Messages that arrive on a superseded connection are still valid.
            Some(Control::Kept { track, message }) => self.on_history_message(from.peer, &track, message),
            Some(Control::Forgotten(verdicts)) => self.take_verdicts(Some(from.peer), verdicts),
            Some(Control::Census { id, query }) => self.on_census(from.peer, id, query),
            Some(message) if self.links.contains_key(&from.peer) => {
                match &message {
                    Control::Probe(probe) => self.on_probe(from.peer, probe.clone()),
                    Control::Probed(probed) => self.on_probed(from.peer, probed.clone()),
                    Control::History(ages) => self.compare_history(ages),
                    Control::Tree { track, message: banyan_tree::Message::Join { .. }, .. } => {
                        self.sample_before_join(track)
                    }
                    _ => {}
                }
                self.mesh.handle_input(Instant::now(), mesh::Input::Message { from: from.peer, message });
                self.readmit(from.peer);
            }
            None if current => self.on_link_closed(from.peer, from.connection),
            _ => {}
        }
    }

    pub(super) fn send(&mut self, to: PeerId, message: &Control) {
        let Some(link) = self.links.get(&to) else {
            return;
        };
        if !link.outbox.try_send(message) && !message.is_expendable() {
            logging::debug!(peer = %to, "the peer does not keep up with control messages; closing its link");
            self.close_link(&to, "too slow for control messages");
            self.mesh.handle_input(Instant::now(), mesh::Input::LinkDown { peer: to });
        }
    }

    /// Closes the link by dropping its outbox: the queued messages are written, then the connection is closed.
    pub(super) fn close_link(&mut self, peer: &PeerId, reason: &str) {
        self.note_silence(peer);
        if self.links.remove(peer).is_some() {
            logging::debug!(%peer, reason, "closing link");
            self.subsystems.on_link_down(peer);
            self.release_closed_link(peer);
            self.mesh.handle_input(Instant::now(), mesh::Input::LinkDown { peer: *peer });
        }
    }

    fn on_link_closed(&mut self, peer: PeerId, connection: ConnectionId) {
        if self.links.get(&peer).is_some_and(|link| link.connection == connection) {
            self.note_silence(&peer);
            let at_once = |link: &mesh::Link| !link.graceful && link.since.elapsed() < EARLY_CLOSE;
            if self.mismatches.link_ended(Instant::now(), &peer, self.mesh.links().link(&peer).is_some_and(at_once)) {
                self.on_duplicate_identity();
            }
            self.links.remove(&peer);
            self.on_link_lost(&peer);
            self.mesh.handle_input(Instant::now(), mesh::Input::LinkDown { peer });
        }
    }

    /// Tells the users of the link to `peer` that it has broken or could not be established.
    fn on_link_lost(&mut self, peer: &PeerId) {
        self.subsystems.on_link_down(peer);
        self.release_lost_link(peer);
    }

    /// Tells the mesh which peers have sent data since the last call.
    pub(super) fn note_activity(&mut self, now: Instant) {
        let heard = self.links.iter().filter_map(|(peer, link)| Some((*peer, link.activity.take()?)));
        for (peer, (at, times)) in heard.collect::<Vec<_>>() {
            self.mesh.handle_input(now, mesh::Input::Heard { peer, at, times });
        }
    }

    fn read_opening(&self, peer: PeerId, mut stream: Stream) {
        if !self.links.contains_key(&peer) {
            return;
        }
        let (tasks, pending_openings) = (self.tasks.clone(), Arc::clone(&self.pending_openings));
        let patient = Arc::strong_count(&pending_openings) <= SPARES_SERVED_MAX;
        banyan_system::spawn(async move {
            let opening = data::read_opening(&mut stream, patient).await;
            drop(pending_openings);
            match opening {
                Ok(opening) => tasks.post(move |core| core.on_child_opening(peer, stream, opening)).await,
                Err(error) => logging::debug!(%peer, %error, "refused a data stream"),
            }
        });
    }
}

/// Whether the dial got no response at all, as opposed to a refusal or a response from the wrong peer.
const fn is_no_response(reason: &DialFailure) -> bool {
    matches!(reason, DialFailure::Unreachable(_) | DialFailure::TimedOut)
}
