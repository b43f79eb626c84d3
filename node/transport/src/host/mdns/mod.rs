//! The sockets of multicast DNS; the protocol is in `banyan_proto::mdns`.
//!
//! Each interface has a socket and a task for IPv4 and for IPv6. A query must be sent on every interface. A link-local
//! address is usable only together with its interface, and two laptops on a cable have no other addresses.

mod addresses;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6},
    time::{Duration, Instant},
};

use banyan_proto::mdns::{self, Name, Offer, Output, PORT, READ_BYTES_MAX};
use banyan_system::{
    logging,
    platform::network::{bound_for_mdns, hear_joined_groups_only, share_port},
};
use libp2p::Multiaddr;
use socket2::{Domain, Socket, Type};
use tokio::{
    net::UdpSocket,
    sync::{mpsc, watch},
    time::{sleep, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    ids::Libp2pId,
    interfaces::{Interface, interfaces},
};

/// The multicast groups of mDNS.
const GROUP_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb);

/// Interval between scans for interfaces that have come, gone or changed.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// The capacity of the queue of discovered peers.
const FOUND_MAX: usize = 1024;
/// Pause after an error of a socket, as when the network is down.
const ERROR_PAUSE: Duration = Duration::from_secs(1);
/// Timeout for sending the mDNS goodbye packets.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(200);

/// A peer discovered by mDNS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) peer: Libp2pId,
    /// The peer's mDNS instance name.
    pub(super) instance: Name,
    /// The addresses to dial. Link-local ones include their interface.
    pub(super) addresses: Vec<Multiaddr>,
    /// How long the addresses are valid; zero if the peer says goodbye.
    pub(super) ttl: Duration,
}

/// The host's state, shared with the tasks of all interfaces.
#[derive(Debug, Clone, Default)]
struct Shared {
    listening: Vec<Multiaddr>,
    has_enough_peers: bool,
    /// The latest request to reconfirm an instance: its name, and the time of the request.
    to_reconfirm: Option<(Name, Instant)>,
}

/// The tasks of all interfaces.
#[derive(Debug)]
pub(super) struct Mdns {
    me: Libp2pId,
    /// The label of this node's mDNS instance, which is constant until the process ends.
    label: String,
    shared: watch::Sender<Shared>,
    /// Each task with its interface. The key is `(interface index, whether the socket is IPv6)`.
    tasks: BTreeMap<(u32, bool), (Interface, AbortOnDropHandle<()>)>,
    /// The sockets that could not be opened, as `(interface index, is IPv6)`. Kept so that each failure is logged once.
    failed: BTreeSet<(u32, bool)>,
    scan_at: Instant,
    found: mpsc::Receiver<Found>,
    found_sender: mpsc::Sender<Found>,
}

impl Mdns {
    pub(super) fn new(now: Instant, me: Libp2pId) -> Self {
        let (found_sender, found) = mpsc::channel(FOUND_MAX);
        // libp2p asks for at least 32 random characters in lower case.
        let label = std::iter::repeat_with(|| fastrand::digit(36)).take(32).collect();
        let shared = watch::Sender::default();
        Self { me, label, shared, tasks: BTreeMap::new(), failed: BTreeSet::new(), scan_at: now, found, found_sender }
    }

    /// Waits for the next discovered peer. Cancel-safe.
    pub(super) async fn found(&mut self) -> Option<Found> {
        self.found.recv().await
    }

    /// Sets the addresses that are offered to others.
    pub(super) fn listen(&self, addresses: Vec<Multiaddr>) {
        self.shared.send_modify(|shared| shared.listening = addresses);
    }

    /// Sets whether the host has enough peers, in which case it does not search for more.
    pub(super) fn set_has_enough_peers(&self, enough: bool) {
        self.shared.send_if_modified(|shared| std::mem::replace(&mut shared.has_enough_peers, enough) != enough);
    }

    /// Asks whether an instance is still there.
    pub(super) fn reconfirm(&self, now: Instant, instance: Name) {
        self.shared.send_modify(|shared| shared.to_reconfirm = Some((instance, now)));
    }

    /// Sends an mDNS goodbye on all interfaces, and stops their tasks.
    pub(super) async fn stop(self) {
        drop(self.shared);
        let tasks = self.tasks.into_values().map(|(_, task)| task);
        let _ = timeout(GOODBYE_TIMEOUT, futures::future::join_all(tasks)).await;
    }

    /// Starts and stops tasks as interfaces appear and disappear. Call about once a second.
    pub(super) fn on_tick(&mut self, now: Instant) {
        if now < self.scan_at {
            return;
        }
        self.scan_at = now + SCAN_INTERVAL;
        let interfaces = interfaces();
        let wanted = interfaces.iter().flat_map(|interface| {
            let has = |v6| interface.ips().any(|ip| ip.is_ipv6() == v6);
            [false, true].into_iter().filter(move |v6| has(*v6)).map(move |v6| ((interface.index, v6), interface))
        });
        let wanted: BTreeMap<_, _> = wanted.collect();
        self.tasks.retain(|key, (interface, task)| wanted.get(key) == Some(&&*interface) && !task.is_finished());
        self.failed.retain(|key| wanted.contains_key(key));
        for (key, interface) in wanted {
            if self.tasks.contains_key(&key) {
                continue;
            }
            match open(interface, key.1) {
                Ok((socket, group)) => {
                    self.failed.remove(&key);
                    let machine = mdns::Mdns::new(now, &self.label, fastrand::Rng::new());
                    let found_sender = self.found_sender.clone();
                    let task = Task { me: self.me, machine, socket, group, interface: interface.clone(), found_sender };
                    let task = banyan_system::spawn(task.run(self.shared.subscribe()));
                    self.tasks.insert(key, (interface.clone(), AbortOnDropHandle::new(task)));
                }
                Err(error) if self.failed.insert(key) => {
                    let family = if key.1 { "IPv6" } else { "IPv4" };
                    logging::info!("no multicast DNS over {family} on {}, retrying: {error}", interface.name);
                }
                Err(_) => {}
            }
        }
    }
}

/// Opens a socket that joins the multicast group on `interface`. Also returns the group's address.
fn open(interface: &Interface, v6: bool) -> io::Result<(UdpSocket, SocketAddr)> {
    let socket = Socket::new(if v6 { Domain::IPV6 } else { Domain::IPV4 }, Type::DGRAM, None)?;
    // The port is shared with other mDNS software on this machine.
    share_port(&socket)?;
    let group = if v6 {
        let group = SocketAddrV6::new(GROUP_V6, PORT, 0, interface.index).into();
        socket.set_only_v6(true)?;
        socket.bind(&bound_for_mdns(group).into())?;
        socket.join_multicast_v6(&GROUP_V6, interface.index)?;
        socket.set_multicast_if_v6(interface.index)?;
        socket.set_multicast_hops_v6(255)?;
        socket.set_unicast_hops_v6(255)?;
        group
    } else {
        let own = interface.ips().find_map(|ip| match ip {
            IpAddr::V4(ip) => Some(ip),
            IpAddr::V6(_) => None,
        });
        let (own, group) = (own.ok_or(io::ErrorKind::AddrNotAvailable)?, (GROUP_V4, PORT).into());
        socket.bind(&bound_for_mdns(group).into())?;
        hear_joined_groups_only(&socket)?;
        socket.join_multicast_v4(&GROUP_V4, &own)?;
        socket.set_multicast_if_v4(&own)?;
        socket.set_multicast_ttl_v4(255)?;
        socket.set_ttl_v4(255)?;
        group
    };
    socket.set_nonblocking(true)?;
    Ok((UdpSocket::from_std(socket.into())?, group))
}

/// The mDNS task for one interface and one IP version.
struct Task {
    me: Libp2pId,
    machine: mdns::Mdns,
    socket: UdpSocket,
    group: SocketAddr,
    interface: Interface,
    found_sender: mpsc::Sender<Found>,
}

impl Task {
    async fn run(mut self, mut shared: watch::Receiver<Shared>) {
        let (mut buffer, mut reconfirmed) = (vec![0; READ_BYTES_MAX], Instant::now());
        shared.mark_changed();
        loop {
            tokio::select! {
                () = sleep_until(self.machine.poll_timeout().into()) => self.machine.handle_timeout(Instant::now()),
                received = self.socket.recv_from(&mut buffer) => match received {
                    Ok((length, from)) => self.machine.handle_packet(Instant::now(), from, &buffer[..length]),
                    // Windows reports here that the sender of a one-shot query has closed its port.
                    Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
                    Err(error) => {
                        logging::debug!(interface = self.interface.name, %error, "cannot receive multicast DNS");
                        sleep(ERROR_PAUSE).await;
                    }
                },
                changed = shared.changed() => {
                    if changed.is_err() {
                        self.machine.set_offer(Instant::now(), &Offer::default());
                        return self.handle_outputs().await;
                    }
                    let state = shared.borrow_and_update();
                    self.machine.set_offer(Instant::now(), &addresses::offer(&self.me, &state.listening, &self.interface));
                    self.machine.set_has_enough_peers(state.has_enough_peers);
                    if let Some((instance, at)) = state.to_reconfirm.as_ref().filter(|(_, at)| *at > reconfirmed) {
                        reconfirmed = *at;
                        self.machine.reconfirm(instance);
                    }
                }
            }
            self.handle_outputs().await;
        }
    }

    async fn handle_outputs(&mut self) {
        while let Some(output) = self.machine.poll_output() {
            match output {
                Output::Multicast(packet) => self.send(&packet, self.group).await,
                // RFC 6762, 5.5: a forged sender must not make this host send to other networks.
                Output::Unicast(to, packet) if self.interface.is_on_link(to.ip()) => self.send(&packet, to).await,
                Output::Unicast(..) => {}
                Output::Found { instance, texts, ttl, from } => {
                    let heard = addresses::parse_record(&texts, from, &self.interface);
                    if let Some((peer, addresses)) = heard.filter(|(peer, _)| *peer != self.me) {
                        // If the queue is full, the peer is discovered again at the next refresh.
                        let _ = self.found_sender.try_send(Found { peer, instance, addresses, ttl });
                    }
                }
            }
        }
    }

    async fn send(&self, packet: &[u8], to: SocketAddr) {
        if let Err(error) = self.socket.send_to(packet, to).await {
            logging::debug!(interface = self.interface.name, %error, "cannot send multicast DNS");
        }
    }
}
