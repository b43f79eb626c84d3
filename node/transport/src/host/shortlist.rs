//! A transport that reports a bounded number of each listener's addresses.
//!
//! A wildcard listener has every address of the machine, and a Kubernetes node may have one for each service. The swarm,
//! identify, mDNS and gossip all work on the reported addresses, some of them for each change. The listener still accepts
//! connections at the others.

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    pin::Pin,
    task::{Context, Poll},
};

use banyan_gossip::sort;
use libp2p::{
    Multiaddr, Transport,
    core::transport::{DialOpts, ListenerId, TransportError, TransportEvent},
};

use super::{interfaces::is_link_local_v6, network_paths::NetworkPaths, resolve::ip_of};

/// Maximum number of reported addresses of one listener. Those of four listeners fit into the 4 KiB of an identify
/// message.
const REPORTED_MAX: usize = 32;
/// Maximum number of reported addresses of one interface, if a listener has more than [`REPORTED_MAX`].
const PER_INTERFACE_MAX: usize = 4;

/// The addresses of one listener, in the order of their arrival.
#[derive(Debug)]
struct Addresses {
    listener: ListenerId,
    all: Vec<Multiaddr>,
    reported: Vec<Multiaddr>,
    has_changed: bool,
}

/// The transport `T`, with a shortlist of its listeners' addresses.
pub(super) struct Shortlist<T: Transport> {
    inner: T,
    listeners: Vec<Addresses>,
    /// The changes of the shortlists that the swarm has not taken yet.
    changes: VecDeque<Change>,
}

#[derive(Debug)]
enum Change {
    Added(ListenerId, Multiaddr),
    Removed(ListenerId, Multiaddr),
}

impl<T: Transport> Shortlist<T> {
    pub(super) fn new(inner: T) -> Self {
        Self { inner, listeners: Vec::new(), changes: VecDeque::new() }
    }

    fn addresses_to_change(&mut self, listener: ListenerId) -> &mut Vec<Multiaddr> {
        let index = self.listeners.iter().position(|known| known.listener == listener).unwrap_or(self.listeners.len());
        if index == self.listeners.len() {
            self.listeners.push(Addresses { listener, all: Vec::new(), reported: Vec::new(), has_changed: true });
        }
        self.listeners[index].has_changed = true;
        &mut self.listeners[index].all
    }

    /// Chooses the shortlist of each listener whose addresses have changed, and queues the differences.
    fn choose(&mut self) {
        for Addresses { listener, all, reported, has_changed } in &mut self.listeners {
            if !std::mem::take(has_changed) {
                continue;
            }
            let chosen = if all.len() <= REPORTED_MAX {
                all.clone()
            } else {
                best(all, &NetworkPaths::read().ips_by_interface())
            };
            let added = chosen.iter().filter(|address| !reported.contains(address));
            self.changes.extend(added.map(|address| Change::Added(*listener, address.clone())));
            let removed = reported.iter().filter(|address| !chosen.contains(address));
            self.changes.extend(removed.map(|address| Change::Removed(*listener, address.clone())));
            *reported = chosen;
        }
    }
}

/// The best of `all`. `interfaces` lists the addresses of each interface; both levels are ordered best first. Each
/// interface gets its first address reported before any gets a second, and link-local addresses come last.
fn best(all: &[Multiaddr], interfaces: &[Vec<IpAddr>]) -> Vec<Multiaddr> {
    let by_ip: BTreeMap<IpAddr, &Multiaddr> = all.iter().filter_map(|at| Some((ip_of(at)?, at))).collect();
    let mut ranked = Vec::new();
    for (interface, ips) in interfaces.iter().enumerate() {
        let listened = ips.iter().filter_map(|ip| by_ip.get_key_value(ip));
        for (place, (ip, address)) in listened.take(PER_INTERFACE_MAX).enumerate() {
            ranked.push((is_link_local_v6(*ip), place, interface, *address));
        }
    }
    sort::ascending(&mut ranked);
    let loopback = all.iter().find(|address| ip_of(address).is_some_and(|ip| ip.is_loopback()));
    loopback.into_iter().chain(ranked.into_iter().map(|(.., address)| address)).take(REPORTED_MAX).cloned().collect()
}

impl<T: Transport + Unpin> Transport for Shortlist<T> {
    type Output = T::Output;
    type Error = T::Error;
    type ListenerUpgrade = T::ListenerUpgrade;
    type Dial = T::Dial;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<T::Error>> {
        self.inner.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<T::Dial, TransportError<T::Error>> {
        self.inner.dial(address, options)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<TransportEvent<T::ListenerUpgrade, T::Error>> {
        // All changes that are ready are taken first, so that hundreds of them cost one choice.
        while let Poll::Ready(event) = Pin::new(&mut self.inner).poll(cx) {
            match event {
                TransportEvent::NewAddress { listener_id, listen_addr } => {
                    self.addresses_to_change(listener_id).push(listen_addr);
                }
                TransportEvent::AddressExpired { listener_id, listen_addr } => {
                    self.addresses_to_change(listener_id).retain(|address| *address != listen_addr);
                }
                TransportEvent::ListenerClosed { listener_id: closed, .. } => {
                    self.listeners.retain(|known| known.listener != closed);
                    self.changes.retain(|(Change::Added(of, _) | Change::Removed(of, _))| *of != closed);
                    return Poll::Ready(event);
                }
                TransportEvent::Incoming { .. } | TransportEvent::ListenerError { .. } => return Poll::Ready(event),
            }
        }
        self.choose();
        match self.changes.pop_front() {
            Some(Change::Added(listener_id, listen_addr)) => {
                Poll::Ready(TransportEvent::NewAddress { listener_id, listen_addr })
            }
            Some(Change::Removed(listener_id, listen_addr)) => {
                Poll::Ready(TransportEvent::AddressExpired { listener_id, listen_addr })
            }
            None => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use libp2p::multiaddr::Protocol;

    use super::*;

    fn tcp(ip: IpAddr) -> Multiaddr {
        Multiaddr::from(ip).with(Protocol::Tcp(1))
    }

    fn listening(interfaces: &[Vec<IpAddr>]) -> Vec<Multiaddr> {
        interfaces.iter().flatten().copied().chain([IpAddr::from([127, 0, 0, 1])]).map(tcp).collect()
    }

    #[test]
    fn hundreds_of_addresses_on_one_interface_do_not_hide_another_interface() {
        let services = (0..800u16).map(|nth| IpAddr::from([10, 43, (nth / 200) as u8, (nth % 200) as u8]));
        let card = IpAddr::from([192, 168, 1, 7]);
        let interfaces = [services.collect(), vec![card]];
        let chosen = best(&listening(&interfaces), &interfaces);
        assert_eq!(chosen.len(), PER_INTERFACE_MAX + 2);
        assert!(chosen.contains(&tcp(card)) && chosen.contains(&tcp([127, 0, 0, 1].into())));
    }

    #[test]
    fn the_link_local_addresses_of_many_containers_come_last_and_are_bounded() {
        let mut interfaces: Vec<_> = (1..64).map(|nth| vec![IpAddr::from([0xfe80, 0, 0, 0, 0, 0, 0, nth])]).collect();
        let routable = IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, 7]);
        interfaces.push(vec![routable]);
        let chosen = best(&listening(&interfaces), &interfaces);
        assert_eq!(chosen.len(), REPORTED_MAX);
        assert!(chosen.contains(&tcp(routable)));
    }
}
