//! Ranks this machine's addresses by how likely viewers are to reach them.

use std::net::{IpAddr, SocketAddr};

use banyan_gossip::sort;
use banyan_system::platform::{Medium, network};

/// The name prefixes of the interfaces of containers and virtual machines, in lower case. Only this machine reaches their
/// networks.
const HOST_ONLY: [&str; 11] =
    ["docker", "br-", "virbr", "veth", "vmnet", "vboxnet", "lxc", "lxd", "podman", "cni", "bridge1"];

/// The greatest [`rank`] of an address in a network that may have viewers.
const NETWORK_RANK_MAX: u8 = 2;

/// Whether this machine has a link to a network other than a VPN or that of its own containers.
pub(super) fn has_network() -> bool {
    let routed = network::default_interfaces();
    if_addrs::get_if_addrs().unwrap_or_default().iter().any(|interface| {
        interface.is_oper_up() && rank(interface.ip(), Some(&interface.name), &routed).0 <= NETWORK_RANK_MAX
    })
}

/// Removes the addresses of interfaces without a link. An interface keeps its address when its cable is pulled.
pub(super) fn retain_connected(addresses: &mut Vec<SocketAddr>) {
    for interface in if_addrs::get_if_addrs().unwrap_or_default() {
        if !interface.is_oper_up() && !interface.is_loopback() {
            addresses.retain(|address| address.ip() != interface.ip());
        }
    }
}

/// Sorts `addresses`, the one that viewers most likely reach first.
pub(super) fn sort(addresses: &mut [SocketAddr]) {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let routed = network::default_interfaces();
    sort::by_cached_key(addresses, |address| {
        let interface = interfaces.iter().find(|interface| interface.ip() == address.ip());
        rank(address.ip(), interface.map(|interface| interface.name.as_str()), &routed)
    });
}

/// A lower rank is more likely to be reachable. An address without an interface was named by the operator. `routed` have a
/// default route.
fn rank(ip: IpAddr, interface: Option<&str>, routed: &[String]) -> (u8, IpAddr) {
    let rank = match interface {
        _ if ip.is_loopback() => 5,
        None => 0,
        // A VPN often has the default route, but the viewers are not in it.
        Some(name) if network::medium(name) == Medium::Tunnel => 3,
        Some(name) if routed.iter().any(|routed| routed == name) => 1,
        Some(name) if HOST_ONLY.iter().any(|prefix| name.to_lowercase().starts_with(prefix)) => 4,
        Some(_) if matches!(ip, IpAddr::V4(ip) if ip.is_link_local()) => 4,
        Some(_) => 2,
    };
    (rank, ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_route_goes_first_and_networks_of_containers_last() {
        let ranks = [
            ("192.168.7.10", "wlan7"),
            ("fd00::1", "wlan7"),
            ("10.0.0.5", "eth7"),
            ("10.0.0.1", "docker7"),
            ("172.17.0.1", "vEthernet (WSL)"),
            ("127.0.0.1", "lo"),
        ]
        .map(|(ip, name)| rank(ip.parse().expect("an address"), Some(name), &["wlan7".to_owned()]));
        assert!(ranks.is_sorted(), "{ranks:?}");
    }
}
