//! Checking that multicast works both ways on each interface, as mDNS needs.
//!
//! A query is sent on each interface. If the query is looped back, multicast works on this machine. A response from
//! another machine shows that the network passes multicast both ways.

use std::{
    collections::BTreeSet,
    io,
    mem::MaybeUninit,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
    time::{Duration, Instant},
};

use banyan_system::platform::network::{bound_for_mdns, share_port};
use if_addrs::{IfAddr, Ifv4Addr};
use socket2::{Domain, Protocol, Socket, Type};

use crate::views::checkup::{Finding, Level};

/// The multicast group of mDNS.
const GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);
const PORT: u16 = 5353;

/// How long to listen for responses: nodes respond within 120 ms, but at most once a second.
const LISTEN_TIME: Duration = Duration::from_millis(1_200);

/// The read timeout of each interface's socket; the sockets are polled in turn.
const LISTEN_SLICE: Duration = Duration::from_millis(20);

/// The mDNS query for `_p2p._udp.local` that libp2p sends: id 0, no flags, one question of type PTR, class IN.
const QUESTION: &[u8] = b"\0\0\0\0\0\x01\0\0\0\0\0\0\x04_p2p\x04_udp\x05local\0\0\x0c\0\x01";

/// Maximum number of interfaces to check.
const INTERFACES_MAX: usize = 16;

pub(super) fn findings() -> Vec<Finding> {
    let interfaces = match if_addrs::get_if_addrs() {
        Ok(interfaces) => interfaces,
        Err(error) => {
            let next = "start the nodes with --bootstrap, which needs no multicast";
            return vec![Finding::new("multicast", Level::Skipped, format!("no interface can be read: {error}"), next)];
        }
    };
    let has_ipv6 = interfaces.iter().any(|interface| interface.ip().is_ipv6() && !interface.is_loopback());
    let mut own = Vec::new();
    for interface in interfaces {
        if let IfAddr::V4(address) = interface.addr
            && !address.ip.is_loopback()
            && own.len() < INTERFACES_MAX
        {
            own.push((interface.name, address));
        }
    }
    if own.is_empty() {
        if has_ipv6 {
            let seen = "no interface has an IPv4 address, and multicast over IPv6 is not checked";
            return vec![Finding::new("multicast", Level::Skipped, seen, "see whether `banyan peers` lists others")];
        }
        let next = "connect a network; on one machine alone start the nodes with --bootstrap";
        return vec![Finding::new("multicast", Level::Warn, "no interface has an IPv4 address", next)];
    }
    let asking: Vec<_> = own.into_iter().map(|(name, address)| (name, send_query(address.ip), address)).collect();
    let heard = listen(asking.iter().filter_map(|(_, socket, _)| socket.as_ref().ok()));
    asking.iter().map(|(name, socket, address)| finding(name, socket.as_ref().err(), address, &heard)).collect()
}

fn finding(name: &str, error: Option<&io::Error>, address: &Ifv4Addr, heard: &BTreeSet<Ipv4Addr>) -> Finding {
    let bootstrap = "start the nodes with --bootstrap HOST:PORT, which needs no multicast";
    if let Some(error) = error {
        let seen = format!("{name} ({}): nothing can be sent to {GROUP}: {error}", address.ip);
        return Finding::new("multicast", Level::Warn, seen, bootstrap);
    }
    let subnet = |ip: Ipv4Addr| u32::from(ip) & u32::from(address.netmask);
    let others = heard.iter().filter(|ip| **ip != address.ip && subnet(**ip) == subnet(address.ip)).count();
    if others > 0 {
        let machines = if others == 1 { "another machine".to_owned() } else { format!("{others} other machines") };
        return Finding::ok("multicast", format!("{name} ({}): works both ways, {machines} heard", address.ip));
    }
    let seen = format!("{name} ({}): sends{}; no other machine was heard", address.ip, {
        if heard.contains(&address.ip) { " and hears itself" } else { ", but does not even hear itself" }
    });
    let level = if heard.contains(&address.ip) { Level::Skipped } else { Level::Warn };
    Finding::new(
        "multicast",
        level,
        seen,
        format!("start a node on another machine and check again; otherwise {bootstrap}"),
    )
}

/// Sends the mDNS query on `interface`, and returns the socket that receives the responses.
fn send_query(interface: Ipv4Addr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    share_port(&socket)?;
    socket.bind(&bound_for_mdns((GROUP, PORT).into()).into())?;
    socket.join_multicast_v4(&GROUP, &interface)?;
    socket.set_multicast_if_v4(&interface)?;
    socket.set_multicast_loop_v4(true)?;
    socket.set_read_timeout(Some(LISTEN_SLICE))?;
    socket.send_to(QUESTION, &SocketAddrV4::new(GROUP, PORT).into())?;
    Ok(socket)
}

/// Returns the IPv4 source addresses of all datagrams that arrive on `sockets` within `LISTEN_TIME`.
fn listen<'a>(sockets: impl Iterator<Item = &'a Socket>) -> BTreeSet<Ipv4Addr> {
    let sockets: Vec<&Socket> = sockets.collect();
    let mut heard = BTreeSet::new();
    let end = Instant::now() + LISTEN_TIME;
    let mut buffer = [MaybeUninit::uninit(); 9_000];
    while Instant::now() < end && !sockets.is_empty() {
        for socket in &sockets {
            if let Ok((_, from)) = socket.recv_from(&mut buffer) {
                heard.extend(from.as_socket().and_then(|from| match from.ip() {
                    IpAddr::V4(ip) => Some(ip),
                    IpAddr::V6(_) => None,
                }));
            }
        }
    }
    heard
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hearing_a_machine_of_the_same_network_shows_both_ways() {
        let address = |ip: [u8; 4]| Ifv4Addr {
            ip: ip.into(),
            netmask: [255, 255, 255, 0].into(),
            prefixlen: 24,
            broadcast: None,
        };
        let own = address([10, 0, 0, 1]);
        let heard = |ips: &[[u8; 4]]| ips.iter().map(|ip| Ipv4Addr::from(*ip)).collect::<BTreeSet<_>>();
        let level = |ips: &[[u8; 4]]| finding("eth0", None, &own, &heard(ips)).level;
        assert_eq!(level(&[[10, 0, 0, 1], [10, 0, 0, 2]]), Level::Ok);
        assert_eq!(level(&[[10, 0, 0, 1], [10, 0, 1, 2]]), Level::Skipped, "that is another network");
        assert_eq!(level(&[]), Level::Warn);
    }
}
