//! The addresses in TXT records: selects the local addresses to announce, and the addresses of a peer to dial.

use std::net::IpAddr;

use banyan_gossip::sort;
use banyan_proto::mdns::Offer;
use libp2p::{Multiaddr, multiaddr::Protocol};

use super::super::{
    ids::Libp2pId,
    interfaces::{Interface, Subnet, is_link_local_v6},
    resolve::{self, ADDRESSES_MAX, AddressParts, Name},
};

/// The key of an address in a TXT record.
const KEY: &str = "dnsaddr=";

/// The mDNS records to announce on `interface`. The same records are sent over IPv4 and IPv6, because some caches merge both.
pub(super) fn offer(me: &Libp2pId, listening: &[Multiaddr], interface: &Interface) -> Offer {
    let here = listening.iter().filter_map(|address| {
        let Ok(AddressParts { host: Name::Ip(ip), quic, port, .. }) = resolve::dialable(address) else { return None };
        interface.ips().any(|own| own == ip).then_some((quic, ip, port, address))
    });
    // TCP before QUIC, IPv4 before IPv6. The order matters because the end of the list may not fit into the packet.
    let mut here: Vec<_> = here.collect();
    sort::ascending(&mut here);
    let port = here.first().map_or(0, |(_, _, port, _)| *port);
    let served = here.iter().filter(|(quic, _, other, _)| *other == port && *quic == here[0].0);
    Offer {
        texts: here.iter().map(|(.., address)| format!("{KEY}{address}/p2p/{me}")).collect(),
        port,
        ips: served.map(|(_, ip, ..)| *ip).collect(),
    }
}

/// Parses a TXT record sent by `from`. Returns the peer that it names, and the addresses to dial.
pub(super) fn parse_record(
    texts: &[String],
    from: IpAddr,
    interface: &Interface,
) -> Option<(Libp2pId, Vec<Multiaddr>)> {
    let claimed = texts.iter().filter_map(|text| {
        let address: Multiaddr = text.strip_prefix(KEY)?.parse().ok()?;
        let Ok(AddressParts { host: Name::Ip(ip), zone: None, peer, .. }) = resolve::dialable(&address) else {
            return None;
        };
        Some((peer?, ip, resolve::bare(&address)))
    });
    let claimed: Vec<_> = claimed.take(ADDRESSES_MAX).collect();
    let peer = claimed.first()?.0;
    let claimed = || claimed.iter().filter(|(other, ..)| *other == peer).map(|(_, ip, address)| (*ip, address));

    // Each dialled address costs a handshake, so if any address is on this network, only those are used.
    let direct = claimed().filter(|(ip, _)| !is_link_local_v6(*ip) && interface.is_on_link(*ip));
    let mut addresses: Vec<Multiaddr> = direct.map(|(_, address)| address.clone()).collect();
    if addresses.is_empty() {
        for (ip, address) in claimed() {
            if is_link_local_v6(ip) {
                addresses
                    .push([Protocol::Ip6zone(interface.name.as_str().into())].into_iter().chain(address).collect());
            } else if may_be_reflected(ip, from) {
                addresses.push(address.clone());
            }
            // A peer behind NAT, as in a virtual machine, is reached at the packet's source address.
            if let (IpAddr::V4(_), IpAddr::V4(from)) = (ip, from) {
                addresses.push([Protocol::Ip4(from)].into_iter().chain(address.iter().skip(1)).collect());
            }
        }
    }
    sort::ascending(&mut addresses);
    addresses.dedup();
    (!addresses.is_empty()).then_some((peer, addresses))
}

/// Whether `ip` may be in another local network whose mDNS packets the router `from` forwards. This check keeps a packet
/// on the LAN from making nodes dial arbitrary IPv4 hosts on the internet.
fn may_be_reflected(ip: IpAddr, from: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_private() || Subnet { ip: from, prefix_bits: 16 }.contains(ip),
        IpAddr::V6(v6) => !v6.is_loopback() && v6.to_ipv4_mapped().is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn eth0(subnets: &[(&str, u8)]) -> Interface {
        let subnet = |(ip, bits): &(&str, u8)| Subnet { ip: ip.parse().expect("an address"), prefix_bits: *bits };
        Interface { name: "eth0".to_owned(), index: 2, subnets: subnets.iter().map(subnet).collect() }
    }

    #[test]
    fn an_interface_is_offered_its_own_addresses() {
        let listening = [
            "/ip4/127.0.0.1/tcp/1",
            "/ip6/fd00::1/udp/1/quic-v1",
            "/ip6/fe80::1/tcp/1",
            // QUIC does not take the interface of a link-local address.
            "/ip6/fe80::1/udp/1/quic-v1",
            "/ip4/10.0.0.1/tcp/1",
            "/ip4/10.1.0.1/tcp/1",
        ];
        let (me, interface) = (Libp2pId::random(), eth0(&[("10.0.0.1", 24), ("fe80::1", 64), ("fd00::1", 64)]));
        let offer = offer(&me, &listening.map(|text| text.parse().expect("an address")), &interface);
        assert_eq!(offer.texts, [4, 2, 1].map(|index| format!("dnsaddr={}/p2p/{me}", listening[index])));
        assert_eq!((offer.port, offer.ips), (1, interface.ips().take(2).collect()));
    }

    #[test]
    fn a_peer_is_dialled_on_this_network_else_wherever_it_may_be() {
        let (peer, interface) = (Libp2pId::random(), eth0(&[("10.0.0.1", 24), ("fe80::1", 64)]));
        let dialled = |claimed: &[&str], from: &str| {
            let texts: Vec<String> = claimed.iter().map(|host| format!("dnsaddr={host}/tcp/1/p2p/{peer}")).collect();
            let (_, addresses) = parse_record(&texts, from.parse().expect("an address"), &interface)?;
            Some(
                addresses.iter().map(|address| address.to_string().replace("/tcp/1", "")).collect::<Vec<_>>().join(" "),
            )
        };
        for (claimed, from, expected) in [
            (&["/ip6/fe80::2", "/ip4/10.0.0.2", "/ip4/172.17.0.1"][..], "fe80::2", Some("/ip4/10.0.0.2")),
            // A bare cable.
            (&["/ip6/fe80::2"], "fe80::2", Some("/ip6zone/eth0/ip6/fe80::2")),
            // A reflector, or NAT.
            (&["/ip4/10.0.1.2"], "10.0.0.254", Some("/ip4/10.0.0.254 /ip4/10.0.1.2")),
            (&["/ip6/fd00::2"], "fe80::9", Some("/ip6/fd00::2")),
            (&["/ip4/198.51.100.1", "/ip4/127.0.0.1"], "10.0.0.2", Some("/ip4/10.0.0.2")),
            (&["/ip4/198.51.100.1", "/ip6/::1", "/dns/example"], "fe80::2", None),
        ] {
            assert_eq!(dialled(claimed, from).as_deref(), expected, "{claimed:?}");
        }
    }
}
