//! Opening the listeners: at the configured addresses, or at the first port that is free for all of them.

use std::{
    io,
    net::{IpAddr, Shutdown, SocketAddr},
};

use banyan_gossip::sort;
use banyan_system::{logging, platform::network::reuse_closed_port};
use libp2p::{Multiaddr, Swarm, core::transport::ListenerId, multiaddr::Protocol};
use socket2::{Domain, Socket, Type};

use super::{
    HostError,
    behaviour::Behaviour,
    resolve::{AddressParts, Name},
};

/// Opens the listeners. If a port is taken, all addresses try the next port, up to `next_ports` times, and then any free
/// port. If `next_ports` is 0, an address that cannot be listened on is skipped.
pub(super) fn open(
    swarm: &mut Swarm<Behaviour>,
    addresses: &[Multiaddr],
    next_ports: u16,
) -> Result<Vec<ListenerId>, HostError> {
    for offset in 0..if next_ports > 0 { next_ports + 1 } else { 0 } {
        let there = addresses.iter().map(|address| with_port(address, |port| port.saturating_add(offset)));
        if let Some(listeners) = listen_on_all(swarm, &there.collect::<Vec<_>>()) {
            return Ok(listeners);
        }
    }
    let any = addresses.iter().map(|address| with_port(address, |port| if next_ports > 0 { 0 } else { port }));
    listen_where_possible(swarm, any.collect())
}

fn with_port(address: &Multiaddr, change: impl Fn(u16) -> u16) -> Multiaddr {
    let part = |part| match part {
        Protocol::Tcp(port) => Protocol::Tcp(change(port)),
        Protocol::Udp(port) => Protocol::Udp(change(port)),
        other => other,
    };
    address.iter().map(part).collect()
}

/// Opens all listeners. `None` if a port is taken. Address families that this machine lacks are skipped.
fn listen_on_all(swarm: &mut Swarm<Behaviour>, addresses: &[Multiaddr]) -> Option<Vec<ListenerId>> {
    let mut usable = Vec::new();
    for address in addresses {
        match test_bind(address) {
            Ok(()) => usable.push(address),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return None,
            Err(error) => logging::debug!(%address, %error, "not listened on"),
        }
    }
    // Nodes that start simultaneously all find the port free. Bind UDP first to break the tie: only one node can bind a
    // UDP port, whereas libp2p's TCP sockets can share a port.
    sort::by_key(&mut usable, |address| address.iter().any(|part| matches!(part, Protocol::Tcp(_))));
    let mut listeners = Vec::new();
    for address in usable {
        match listen(swarm, address) {
            Ok(listener) => listeners.push(listener),
            Err(_) => {
                for listener in listeners {
                    swarm.remove_listener(listener);
                }
                return None;
            }
        }
    }
    (!listeners.is_empty()).then_some(listeners)
}

/// Opens a listener on each address that allows it. Fails only if all addresses fail.
fn listen_where_possible(
    swarm: &mut Swarm<Behaviour>,
    addresses: Vec<Multiaddr>,
) -> Result<Vec<ListenerId>, HostError> {
    let (mut listeners, mut failure) = (Vec::new(), None);
    for address in addresses {
        match listen(swarm, &address) {
            Ok(listener) => listeners.push(listener),
            Err(reason) => {
                if is_wildcard_without_ipv6(&address) {
                    logging::info!("not listening on {address}: this system has no IPv6");
                } else {
                    logging::warn!("cannot listen on {address}: {reason}");
                }
                failure = failure.or(Some(HostError::Listen { address, reason }));
            }
        }
    }
    match failure {
        Some(failure) if listeners.is_empty() => Err(failure),
        _ => Ok(listeners),
    }
}

/// Whether `address` means all IPv6 addresses of a system that has no IPv6. Settings for many machines name both families.
fn is_wildcard_without_ipv6(address: &Multiaddr) -> bool {
    let is_wildcard = matches!(address.iter().next(), Some(Protocol::Ip6(ip)) if ip.is_unspecified());
    is_wildcard && Socket::new(Domain::IPV6, Type::STREAM, None).is_err()
}

/// Starts one listener. libp2p sets `SO_REUSEPORT`, so two processes could share a TCP port and each get random
/// connections. To prevent that, a fixed port is first tested with an exclusive bind.
fn listen(swarm: &mut Swarm<Behaviour>, address: &Multiaddr) -> Result<ListenerId, String> {
    let parts = AddressParts::of(address)?;
    if !parts.quic && parts.port > 0 {
        test_bind(address).map_err(|error| error.to_string())?;
    }
    match swarm.listen_on(address.clone()) {
        Ok(listener) => Ok(listener),
        Err(libp2p::TransportError::MultiaddrNotSupported(_)) => Err("no kind of address to listen on".into()),
        Err(libp2p::TransportError::Other(error)) => Err(error.to_string()),
    }
}

/// Tests whether the port of `address` can be bound exclusively. An IPv6 address is bound for IPv6 only.
fn test_bind(address: &Multiaddr) -> io::Result<()> {
    let Ok(AddressParts { host: Name::Ip(ip), quic, port, .. }) = AddressParts::of(address) else { return Ok(()) };
    let address = SocketAddr::new(ip, port);
    let socket = Socket::new(Domain::for_address(address), if quic { Type::DGRAM } else { Type::STREAM }, None)?;
    if matches!(ip, IpAddr::V6(_)) {
        socket.set_only_v6(true)?;
    }
    if quic {
        return socket.bind(&address.into());
    }
    test_listen(&socket, address)
}

/// Tests whether `socket` can listen at `address`, and leaves the port free.
fn test_listen(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    reuse_closed_port(socket)?;
    socket.bind(&address.into())?;
    socket.listen(1)?;
    // Closing is not enough: a process that another thread is starting holds a copy of the socket for a moment. Not every
    // system can shut a listener down.
    let _ = socket.shutdown(Shutdown::Read);
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_tested_port_is_free_even_while_a_copy_of_the_socket_exists() {
        let address = banyan_testkit::reserve_socket();
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        test_listen(&socket, address).expect("the port is free");
        std::net::TcpListener::bind(address).expect("it still is");
    }
}
