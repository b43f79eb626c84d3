//! The network interfaces of this machine, and its routes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

use banyan_system::platform::network::is_bridge_member;
use if_addrs::{IfAddr, IfOperStatus, get_if_addrs};

use super::{
    Multiaddr,
    resolve::{AddressParts, Name},
};

/// Maximum number of interfaces considered; a machine with many containers has hundreds.
pub(super) const INTERFACES_MAX: usize = 64;

/// An interface that is up and not the loopback one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) name: String,
    pub(super) index: u32,
    pub(super) subnets: Vec<Subnet>,
}

impl Interface {
    /// This machine's addresses on the interface.
    pub(super) fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.subnets.iter().map(|subnet| subnet.ip)
    }

    /// Whether an address is reached over this interface without a router.
    pub(super) fn is_on_link(&self, ip: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| subnet.contains(ip))
    }
}

/// An address with the length of its network prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Subnet {
    pub(super) ip: IpAddr,
    pub(super) prefix_bits: u8,
}

impl Subnet {
    pub(super) fn contains(self, other: IpAddr) -> bool {
        let common_bits = match (self.ip, other) {
            (IpAddr::V4(ip), IpAddr::V4(other)) => (ip.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(ip), IpAddr::V6(other)) => (ip.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        common_bits >= u32::from(self.prefix_bits)
    }
}

/// Whether `ip` is in `fe80::/10`, and so is valid on one interface only.
pub(super) const fn is_link_local_v6(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

/// The interfaces over which other machines can be reached, ordered by index. Ports of a bridge or a bond are
/// omitted, since the bridge or bond represents them.
pub(super) fn interfaces() -> Vec<Interface> {
    let mut found: BTreeMap<u32, Interface> = BTreeMap::new();
    for interface in get_if_addrs().unwrap_or_default() {
        let down = matches!(interface.oper_status, IfOperStatus::Down | IfOperStatus::LowerLayerDown);
        let Some(index) = interface.index.filter(|_| !interface.is_loopback() && !down) else { continue };
        // Skip bridge ports before applying the limit: each container has one, with a link-local address.
        if !found.contains_key(&index) && is_bridge_member(&interface.name) {
            continue;
        }
        if found.len() < INTERFACES_MAX || found.contains_key(&index) {
            let prefix_bits = match &interface.addr {
                IfAddr::V4(address) => address.prefixlen,
                IfAddr::V6(address) => address.prefixlen,
            };
            let subnet = Subnet { ip: interface.ip(), prefix_bits };
            let new = || Interface { name: interface.name, index, subnets: Vec::new() };
            found.entry(index).or_insert_with(new).subnets.push(subnet);
        }
    }
    found.into_values().collect()
}

/// The indexes of the interfaces that are switched off or have no carrier. Unix reports their state as unknown, so
/// [`interfaces`] lists them there.
pub(super) fn indexes_down() -> BTreeSet<u32> {
    let down = get_if_addrs().unwrap_or_default().into_iter().filter(|interface| !interface.is_oper_up());
    down.filter_map(|interface| interface.index).collect()
}

/// The index of the interface `zone`, which is a name or a number.
pub(super) fn index_of(zone: &str) -> Option<u32> {
    let named = || get_if_addrs().ok()?.into_iter().find(|interface| interface.name == zone)?.index;
    zone.parse().ok().or_else(named)
}

/// The names of the interfaces with an IPv6 link-local address. A link-local address without a zone is tried on each of
/// these interfaces.
pub(super) fn link_zones() -> Vec<String> {
    let interfaces = interfaces().into_iter().filter(|interface| interface.ips().any(is_link_local_v6));
    interfaces.map(|interface| interface.name).collect()
}

/// The local address that the system would use to reach `to`. Connecting a UDP socket sends nothing.
pub(super) fn source_for(to: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).ok()?;
    socket.connect(SocketAddr::new(to, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The local addresses of the default routes of IPv4 and IPv6.
pub(super) fn default_sources() -> Vec<IpAddr> {
    let anywhere = [Ipv4Addr::new(192, 0, 2, 1).into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()];
    anywhere.into_iter().filter_map(source_for).collect()
}

/// Whether an address leads to this machine.
pub fn is_this_machine(address: &Multiaddr) -> bool {
    let Ok(AddressParts { host: Name::Ip(ip), .. }) = AddressParts::of(address) else { return false };
    let ip = ip.to_canonical();
    let is_listed = || get_if_addrs().unwrap_or_default().iter().any(|interface| interface.ip() == ip);
    ip.is_loopback() || is_listed()
}
