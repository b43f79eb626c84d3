//! Ranking the network paths to a peer with several addresses, and finding the subnet that names a node's site (its local
//! network).
//!
//! A path is ranked by the local interface that it leaves through. Wired ranks before wireless, and wireless before a
//! tunnel. Ties go to the faster interface, then to the interface with the default route. Each node advertises its
//! addresses in this order, so the peer's order breaks any remaining tie.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use banyan_gossip::sort;
use banyan_proto::mesh::uplink::NetworkInterface;
use banyan_system::platform::{
    Medium,
    network::{is_card, medium, speed_mbit},
};

use super::{
    Multiaddr,
    interfaces::{Interface, default_sources, indexes_down, interfaces, source_for},
    resolve::{AddressParts, ip_of},
};

/// The quality of an interface. Smaller values are better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Quality {
    medium: Medium,
    /// The speed in Mbit/s. Only a physical card has one, since virtual interfaces report arbitrary speeds.
    speed_mbit: Reverse<Option<u64>>,
    lacks_default_route: bool,
}

/// The interfaces of this machine at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkPaths {
    /// The interfaces, best first.
    interfaces: Vec<(Quality, Interface)>,
    /// The indexes of the interfaces that other machines are likely to reach: those of the default route, and physical cards.
    likely: Vec<u32>,
    /// The indexes of the interfaces that are switched off or have no carrier.
    down: BTreeSet<u32>,
}

impl NetworkPaths {
    /// Reads the interfaces from the system.
    pub fn read() -> Self {
        let defaults = default_sources();
        let judge = |interface: Interface| {
            let quality = Quality {
                medium: medium(&interface.name),
                speed_mbit: Reverse(speed_mbit(&interface.name)),
                lacks_default_route: !interface.ips().any(|ip| defaults.contains(&ip)),
            };
            (quality, interface)
        };
        Self { down: indexes_down(), ..Self::of(interfaces().into_iter().map(judge).collect(), is_card) }
    }

    fn of(mut interfaces: Vec<(Quality, Interface)>, is_card: impl Fn(&str) -> bool) -> Self {
        // Bridges and virtual machines' cards report no speed, but must not rank lower for that. So if the speed of a
        // relevant wired interface is unknown, ignore all speeds.
        let is_unknown = |(quality, interface): &(Quality, Interface)| {
            quality.medium == Medium::Wired
                && quality.speed_mbit.0.is_none()
                && (!quality.lacks_default_route || is_card(&interface.name))
        };
        if interfaces.iter().any(is_unknown) {
            interfaces.iter_mut().for_each(|(quality, _)| quality.speed_mbit = Reverse(None));
        }
        sort::by_key(&mut interfaces, |(quality, _)| *quality);
        let likely = interfaces.iter().filter(|(quality, it)| !quality.lacks_default_route || is_card(&it.name));
        Self { likely: likely.map(|(_, interface)| interface.index).collect(), interfaces, down: BTreeSet::new() }
    }

    /// Whether the machine has more than one interface.
    pub(super) const fn has_choice(&self) -> bool {
        self.interfaces.len() > 1
    }

    /// The addresses of this machine that others are likeliest to reach, best first. Bridges to containers and the like
    /// are not among them.
    pub fn likeliest(&self) -> Vec<IpAddr> {
        let defaults = default_sources();
        let likely = self.interfaces.iter().filter(|(_, interface)| self.likely.contains(&interface.index));
        likely.flat_map(|(_, interface)| ranked_ips(interface, &defaults)).collect()
    }

    /// The addresses of each interface. The interfaces that others are likely to reach come first.
    pub(super) fn ips_by_interface(&self) -> Vec<Vec<IpAddr>> {
        let defaults = default_sources();
        let mut interfaces: Vec<&Interface> = self.interfaces.iter().map(|(_, interface)| interface).collect();
        sort::by_key(&mut interfaces, |it| (!self.likely.contains(&it.index), self.down.contains(&it.index)));
        interfaces.into_iter().map(|interface| ranked_ips(interface, &defaults)).collect()
    }

    /// The addresses of virtual interfaces that are down, such as a bridge without containers. A card or the interface of a
    /// default route is not among them: its carrier may be back before gossip could spread the change.
    pub fn dormant(&self) -> BTreeSet<IpAddr> {
        let interfaces = self.interfaces.iter().map(|(_, interface)| interface);
        let dormant = interfaces.filter(|it| self.down.contains(&it.index) && !self.likely.contains(&it.index));
        dormant.flat_map(Interface::ips).collect()
    }

    /// Whether `ip` belongs to an interface.
    pub fn has_address(&self, ip: IpAddr) -> bool {
        self.interface_with(ip).is_some()
    }

    /// Whether `ip` belongs to an interface that is switched on and has a carrier.
    pub fn has_carrier(&self, ip: IpAddr) -> bool {
        self.interfaces.iter().any(|(_, it)| !self.down.contains(&it.index) && it.ips().any(|own| own == ip))
    }

    /// The subnet used as the site of a node whose first advertised address is `address`, such as `10.1.2.0/24`.
    ///
    /// `None` unless the interface is wired: a wireless node should not relay for its neighbours over the air.
    pub fn subnet_of(&self, address: &Multiaddr) -> Option<String> {
        let ip = ip_of(address)?;
        let (_, interface) = self.interface_with(ip).filter(|(quality, _)| quality.medium == Medium::Wired)?;
        main_subnet(interface, ip)
    }

    /// A name for the network in which this node has `address`, such as `10.1.2.0/24 eth0`. A cable and Wi-Fi into one subnet
    /// count as two networks.
    pub fn network_of(&self, address: &Multiaddr) -> Option<String> {
        let ip = ip_of(address)?;
        let (_, interface) = self.interface_with(ip)?;
        Some(format!("{} {}", main_subnet(interface, ip).unwrap_or_else(|| ip.to_string()), interface.name))
    }

    /// The medium and the speed of the interface that has `address`.
    pub fn card_of(&self, address: &Multiaddr) -> Option<NetworkInterface> {
        let (quality, _) = self.interface_with(ip_of(address)?)?;
        let is_unwired = quality.medium != Medium::Wired;
        let speed = quality.speed_mbit.0.filter(|_| !is_unwired).map(|mbit| mbit.saturating_mul(125_000));
        Some(NetworkInterface { is_unwired, is_tunnel: quality.medium == Medium::Tunnel, speed })
    }

    /// The interface that has the local address `ip`.
    fn interface_with(&self, ip: IpAddr) -> Option<&(Quality, Interface)> {
        self.interfaces.iter().find(|(_, interface)| interface.ips().any(|own| own == ip))
    }

    /// Sorts a peer's addresses, best first. Those without a route come last.
    pub(super) fn sort(&self, addresses: &mut [Multiaddr]) {
        sort::by_cached_key(addresses, |address| Reverse(self.rank(address, source_for).map(Reverse)));
    }

    /// The TCP addresses of a peer that are better than the `used` one, best first.
    pub(super) fn better(&self, addresses: &[Multiaddr], used: &Multiaddr) -> Vec<Multiaddr> {
        self.better_by(addresses, used, source_for)
    }

    fn better_by(
        &self,
        addresses: &[Multiaddr],
        used: &Multiaddr,
        route: impl Fn(IpAddr) -> Option<IpAddr>,
    ) -> Vec<Multiaddr> {
        let (Some(used_ip), Some(used_rank)) = (ip_of(used), self.rank(used, &route)) else { return Vec::new() };
        if self.interface_with(used_ip).is_some() {
            // The peer runs on this machine.
            return Vec::new();
        }
        let tcp = addresses.iter().filter(|address| AddressParts::of(address).is_ok_and(|parts| !parts.quic));
        let tcp: Vec<(IpAddr, &Multiaddr)> = tcp.filter_map(|address| Some((ip_of(address)?, address))).collect();
        let used_place = tcp.iter().position(|(ip, _)| *ip == used_ip);
        let ranked = tcp.iter().enumerate().filter_map(|(place, (ip, address))| {
            let rank = self.rank(address, &route).filter(|_| self.interface_with(*ip).is_none())?;
            // The peer's address order ranks its interfaces only within one address family.
            let is_preferred = ip.is_ipv4() == used_ip.is_ipv4() && used_place.is_some_and(|used| place < used);
            (rank < used_rank || (rank == used_rank && is_preferred)).then_some((rank, place, *address))
        });
        let mut better: Vec<_> = ranked.collect();
        sort::ascending(&mut better);
        better.into_iter().map(|(_, _, address)| address.clone()).collect()
    }

    /// Returns the quality of the interface that leads to `address`, and whether the path passes a router. `route` maps a
    /// remote IP address to the local address that is used to reach it.
    fn rank(&self, address: &Multiaddr, route: impl Fn(IpAddr) -> Option<IpAddr>) -> Option<(Quality, bool)> {
        let ip = ip_of(address)?;
        let (quality, interface) = self.interface_with(route(ip)?)?;
        Some((*quality, !interface.is_on_link(ip)))
    }
}

/// The subnet of the `interface` that has the address `ip`. The IPv4 subnet is preferred, so that machines with and without IPv6
/// agree.
fn main_subnet(interface: &Interface, ip: IpAddr) -> Option<String> {
    let routable = interface.subnets.iter().filter(|subnet| match subnet.ip {
        IpAddr::V4(ip) => !ip.is_link_local() && (1..32).contains(&subnet.prefix_bits),
        IpAddr::V6(ip) => !ip.is_unicast_link_local() && (1..128).contains(&subnet.prefix_bits),
    });
    let subnet = routable.min_by_key(|subnet| (subnet.ip.is_ipv6(), subnet.ip != ip))?;
    let bits = u32::from(subnet.prefix_bits);
    let network: IpAddr = match subnet.ip {
        IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() & (u32::MAX << (32 - bits))).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << (128 - bits))).into(),
    };
    Some(format!("{network}/{bits}"))
}

/// The addresses of `interface`, best first. `defaults` are the local addresses of the default routes.
fn ranked_ips(interface: &Interface, defaults: &[IpAddr]) -> Vec<IpAddr> {
    let mut ips: Vec<IpAddr> = interface.ips().collect();
    sort::by_key(&mut ips, |ip| (!defaults.contains(ip), ip.is_ipv6()));
    ips
}

#[cfg(test)]
mod tests {
    use super::{super::interfaces::Subnet, *};

    /// A machine whose interfaces have a medium, a speed and subnets. The first has the default route.
    fn machine(interfaces: &[(Medium, Option<u64>, &[&str])]) -> NetworkPaths {
        let subnet = |text: &&str| {
            let (ip, bits) = text.split_once('/').expect("a subnet");
            Subnet { ip: ip.parse().expect("an address"), prefix_bits: bits.parse().expect("a number") }
        };
        let interfaces = (0..).zip(interfaces).map(|(index, (medium, speed, subnets))| {
            let quality = Quality { medium: *medium, speed_mbit: Reverse(*speed), lacks_default_route: index > 0 };
            (quality, Interface { name: index.to_string(), index, subnets: subnets.iter().map(subnet).collect() })
        });
        NetworkPaths::of(interfaces.collect(), |_| true)
    }

    fn tcp(ip: &str) -> Multiaddr {
        format!("/{}/{ip}/tcp/1", if ip.contains(':') { "ip6" } else { "ip4" }).parse().expect("an address")
    }

    fn better(network_paths: &NetworkPaths, row: &[&str], used: &str) -> Vec<Multiaddr> {
        let all = || network_paths.interfaces.iter().map(|(_, interface)| interface);
        let route = |to| all().find(|it| it.is_on_link(to)).or_else(|| all().find(|it| it.index == 0))?.ips().next();
        network_paths.better_by(&row.iter().map(|ip| tcp(ip)).collect::<Vec<_>>(), &tcp(used), route)
    }

    #[test]
    fn a_cable_beats_the_air_a_faster_cable_a_slower_and_both_a_tunnel() {
        let network_paths = machine(&[
            (Medium::Tunnel, None, &["10.0.0.1/24"]),
            (Medium::Wireless, None, &["10.0.1.1/24"]),
            (Medium::Wired, Some(100), &["10.0.2.1/24"]),
            (Medium::Wired, Some(1000), &["10.0.3.1/24"]),
        ]);
        let row = ["10.0.0.2", "10.0.1.2", "10.0.2.2", "10.0.3.2"];
        assert_eq!(better(&network_paths, &row, "10.0.0.2"), [row[3], row[2], row[1]].map(tcp));
        assert_eq!(better(&network_paths, &row, "10.0.3.2"), []);
        assert_eq!(network_paths.likeliest()[0].to_string(), "10.0.3.1");
    }

    #[test]
    fn the_default_route_decides_where_speeds_are_equal_or_unknown() {
        for speed in [Some(100), None] {
            let network_paths =
                machine(&[(Medium::Wired, speed, &["10.0.0.1/24"]), (Medium::Wired, Some(100), &["10.0.1.1/24"])]);
            assert_eq!(better(&network_paths, &["10.0.1.2", "10.0.0.2"], "10.0.1.2"), [tcp("10.0.0.2")]);
        }
    }

    #[test]
    fn with_one_interface_the_order_of_the_peer_decides_within_an_address_family() {
        let network_paths = machine(&[(Medium::Wired, None, &["10.0.0.1/24", "fd00::1/64"])]);
        let row = ["10.9.0.2", "fd00::2", "10.0.0.2", "10.0.0.3"];
        assert_eq!(better(&network_paths, &row, "10.0.0.3"), [tcp("10.0.0.2")]);
        assert_eq!(better(&network_paths, &row, "10.0.0.2"), []);
    }

    #[test]
    fn only_a_wired_card_has_a_speed() {
        let network_paths =
            machine(&[(Medium::Wired, Some(100), &["10.0.0.1/24"]), (Medium::Wireless, Some(866), &["10.0.1.1/24"])]);
        let [cable, air] = [(false, Some(12_500_000)), (true, None)].map(|(is_unwired, speed)| NetworkInterface {
            is_unwired,
            is_tunnel: false,
            speed,
        });
        assert_eq!(
            ["10.0.0.1", "10.0.1.1", "192.0.2.1"].map(|ip| network_paths.card_of(&tcp(ip))),
            [Some(cable), Some(air), None]
        );
    }

    #[test]
    fn only_a_wired_subnet_with_room_for_others_is_a_site() {
        let network_paths = machine(&[
            (Medium::Wired, None, &["fd00::7/64", "10.1.6.7/22"]),
            (Medium::Wired, None, &["fe80::1/64", "fd01:0:0:5::7/64"]),
            (Medium::Wired, None, &["10.2.0.7/32"]),
            (Medium::Wireless, None, &["10.3.0.7/24"]),
            (Medium::Tunnel, None, &["10.4.0.7/24"]),
        ]);
        let site = |ip| network_paths.subnet_of(&tcp(ip));
        assert_eq!([site("10.1.6.7"), site("fd00::7")], [(); 2].map(|()| Some("10.1.4.0/22".to_owned())));
        assert_eq!(site("fd01:0:0:5::7").as_deref(), Some("fd01:0:0:5::/64"));
        for ip in ["10.2.0.7", "10.3.0.7", "10.4.0.7", "127.0.0.1", "192.0.2.1"] {
            assert_eq!(site(ip), None, "{ip}");
        }
    }
}
