//! Parsing, validating and resolving addresses.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use libp2p::{Multiaddr, multiaddr::Protocol};

use super::{ids::Libp2pId, interfaces};

/// The default port for listening and for bootstrap addresses. IANA has assigned neither this port nor the next ones, and
/// they lie outside of the ephemeral ranges.
pub const DEFAULT_PORT: u16 = 22_692;
/// Maximum number of addresses in one dial; more are ignored.
pub(super) const ADDRESSES_MAX: usize = 16;
/// Maximum number of IP addresses resolved from one name for one dial.
const IPS_PER_NAME_MAX: usize = 8;
/// The timeout for resolving one name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest text quoted in an error, in characters.
const QUOTE_MAX: usize = 160;

/// The error for a text that is not an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an address: {reason}")]
pub struct AddressError {
    /// The text, cut to 160 characters.
    pub text: String,
    /// The cause.
    pub reason: &'static str,
}

/// Parses an address to dial: a multiaddr (`/ip4/…/tcp/…`, `/dns/…/tcp/…`, `/ip4/…/udp/…/quic-v1`, each with or
/// without `/p2p/…`) or `host:port` (TCP). The port defaults to [`DEFAULT_PORT`]. A link-local address may name its
/// interface, as in `[fe80::1%eth0]:4001`; otherwise it is tried on all interfaces.
///
/// # Errors
/// [`AddressError`] with a one-line message. `0.0.0.0` and port 0 are errors, since they cannot be dialled.
pub fn parse_address(text: &str) -> Result<Multiaddr, AddressError> {
    let address = read(text).map_err(|reason| quote(text, reason))?;
    dialable(&address).map_err(|reason| quote(text, reason))?;
    Ok(address)
}

/// Parses an address to listen on, in the formats of [`parse_address`]. The host must be an IP address, and may be
/// `0.0.0.0` or `::`. `/p2p/…` is not allowed. Port 0 lets the system choose.
///
/// # Errors
/// [`AddressError`] with a one-line message.
pub fn parse_listen_address(text: &str) -> Result<Multiaddr, AddressError> {
    let address = read(text).map_err(|reason| quote(text, reason))?;
    match AddressParts::of(&address).map_err(|reason| quote(text, reason))? {
        AddressParts { host: Name::Dns(..), .. } => Err(quote(text, "listen on an IP address, not on a name")),
        AddressParts { peer: Some(_), .. } => Err(quote(text, "a listen address must not contain /p2p/")),
        AddressParts { zone: Some(_), .. } => {
            Err(quote(text, "listen on [::], which includes the addresses of all links"))
        }
        _ => Ok(address),
    }
}

fn quote(text: &str, reason: &'static str) -> AddressError {
    AddressError { text: text.chars().take(QUOTE_MAX).collect(), reason }
}

fn read(text: &str) -> Result<Multiaddr, &'static str> {
    if text.starts_with('/') {
        return text.parse().map_err(|_| "not a valid multiaddr");
    }
    let (host, port) = split_port(text)?;
    if let Some(inside) = host.strip_prefix('[') {
        let inside = inside.strip_suffix(']').ok_or("the bracket of the IPv6 address is not closed")?;
        let (ip, zone) = inside.split_once('%').map_or((inside, None), |(ip, zone)| (ip, Some(zone)));
        let ip: Ipv6Addr = ip.parse().map_err(|_| "the brackets do not contain an IPv6 address")?;
        if zone.is_some_and(|zone| !is_name(zone)) {
            return Err("an interface name must follow the %");
        }
        let zone = zone.map(|zone| Protocol::Ip6zone(zone.into()));
        return Ok(zone.into_iter().chain([Protocol::Ip6(ip), Protocol::Tcp(port)]).collect());
    }
    if let Ok(ip) = host.parse::<Ipv4Addr>() {
        return Ok(Multiaddr::from(ip).with(Protocol::Tcp(port)));
    }
    if !is_name(host) {
        return Err("the host is neither a name nor an IP address");
    }
    Ok(Multiaddr::empty().with(Protocol::Dns(host.into())).with(Protocol::Tcp(port)))
}

/// Splits a text into host and port. The port defaults to [`DEFAULT_PORT`].
fn split_port(text: &str) -> Result<(&str, u16), &'static str> {
    let bracket = text.rfind(']').unwrap_or(0);
    match text[bracket..].matches(':').count() {
        0 => Ok((text, DEFAULT_PORT)),
        1 => {
            let (host, port) = text.rsplit_once(':').expect("there is a colon");
            Ok((host, port.parse().map_err(|_| "the port is not a number from 0 to 65535")?))
        }
        _ => Err("an IPv6 address must be in brackets: [2001:db8::1]:4001"),
    }
}

/// Whether `text` is a valid name of a host or an interface.
fn is_name(text: &str) -> bool {
    (1..=253).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

/// The parsed parts of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AddressParts {
    pub(super) host: Name,
    /// The name or index of the interface that a link-local address belongs to.
    pub(super) zone: Option<String>,
    pub(super) quic: bool,
    pub(super) port: u16,
    pub(super) peer: Option<Libp2pId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Name {
    Ip(IpAddr),
    Dns(String, Family),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    Any,
    V4,
    V6,
}

impl AddressParts {
    /// Parses `address`. Fails if none of the transports supports it.
    pub(super) fn of(address: &Multiaddr) -> Result<Self, &'static str> {
        let mut parts = address.iter().peekable();
        let zone = parts.next_if(|part| matches!(part, Protocol::Ip6zone(_))).and_then(|part| match part {
            Protocol::Ip6zone(zone) => Some(zone.into_owned()),
            _ => None,
        });
        let host = match parts.next() {
            Some(Protocol::Ip4(ip)) => Name::Ip(ip.into()),
            Some(Protocol::Ip6(ip)) => Name::Ip(ip.into()),
            Some(Protocol::Dns(name)) => Name::Dns(name.into_owned(), Family::Any),
            Some(Protocol::Dns4(name)) => Name::Dns(name.into_owned(), Family::V4),
            Some(Protocol::Dns6(name)) => Name::Dns(name.into_owned(), Family::V6),
            _ => return Err("it should start with /ip4/, /ip6/ or /dns/"),
        };
        if zone.is_some() && !is_link_local(&host) {
            return Err("only link-local addresses of IPv6, fe80::…, have a zone");
        }
        let (port, quic) = match parts.next() {
            Some(Protocol::Tcp(port)) => (port, false),
            Some(Protocol::Udp(port)) if parts.next() == Some(Protocol::QuicV1) => (port, true),
            _ => return Err("the host must be followed by /tcp/<port> or /udp/<port>/quic-v1"),
        };
        let peer = match (parts.next(), parts.next()) {
            (None, _) => None,
            (Some(Protocol::P2p(peer)), None) => Some(peer),
            _ => return Err("only /p2p/<peer id> may follow the port"),
        };
        Ok(Self { host, zone, quic, port, peer })
    }

    fn at(&self, ip: IpAddr) -> Multiaddr {
        let address = Multiaddr::from(ip);
        let address = match self.quic {
            true => address.with(Protocol::Udp(self.port)).with(Protocol::QuicV1),
            false => address.with(Protocol::Tcp(self.port)),
        };
        match self.peer {
            Some(peer) => address.with(Protocol::P2p(peer)),
            None => address,
        }
    }
}

fn is_link_local(host: &Name) -> bool {
    matches!(host, Name::Ip(IpAddr::V6(ip)) if ip.is_unicast_link_local())
}

/// Checks that an address can be dialled at all.
pub(super) fn dialable(address: &Multiaddr) -> Result<AddressParts, &'static str> {
    let parts = AddressParts::of(address)?;
    if parts.port == 0 {
        return Err("port 0 cannot be dialled");
    }
    match &parts.host {
        Name::Ip(ip) if ip.is_unspecified() => Err("0.0.0.0 and :: cannot be dialled"),
        Name::Ip(ip) if ip.is_multicast() => Err("a multicast address cannot be dialled"),
        host if parts.quic && is_link_local(host) => Err("link-local addresses are dialled over TCP only"),
        _ => Ok(parts),
    }
}

/// The address without `/p2p/…` at its end.
pub(super) fn bare(address: &Multiaddr) -> Multiaddr {
    let mut address = address.clone();
    if let Some(Protocol::P2p(_)) = address.iter().last() {
        address.pop();
    }
    address
}

/// The address without its zone.
pub(super) fn unzoned(address: &Multiaddr) -> Multiaddr {
    address.iter().filter(|part| !matches!(part, Protocol::Ip6zone(_))).collect()
}

/// The IP address in `address`, if it has one.
pub(super) fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    match AddressParts::of(address).ok()?.host {
        Name::Ip(ip) => Some(ip.to_canonical()),
        Name::Dns(..) => None,
    }
}

/// Whether the address leads to the machine itself.
pub(super) fn is_loopback(address: &Multiaddr) -> bool {
    matches!(AddressParts::of(address), Ok(AddressParts { host: Name::Ip(ip), .. }) if ip.is_loopback())
}

/// Resolves names to IP addresses. A link-local address without a zone becomes one address for each interface. Unusable
/// addresses are dropped. Returns the addresses, and the error for the last dropped address.
pub(super) async fn resolve(addresses: Vec<Multiaddr>) -> (Vec<Multiaddr>, Option<String>) {
    resolve_at_most(addresses, IPS_PER_NAME_MAX).await
}

/// Resolves `address` to at most `ips_max` addresses. An IP address resolves to itself.
pub async fn resolve_all(address: Multiaddr, ips_max: usize) -> Vec<Multiaddr> {
    resolve_at_most(vec![address], ips_max).await.0
}

async fn resolve_at_most(addresses: Vec<Multiaddr>, ips_max: usize) -> (Vec<Multiaddr>, Option<String>) {
    let (mut resolved, mut reason) = (Vec::new(), None);
    for address in addresses.into_iter().take(ADDRESSES_MAX) {
        let parts = match dialable(&address) {
            Ok(parts) => parts,
            Err(error) => {
                reason = Some(format!("{address}: {error}"));
                continue;
            }
        };
        let Name::Dns(name, family) = &parts.host else {
            if parts.zone.is_none() && is_link_local(&parts.host) {
                let zones = interfaces::link_zones().into_iter().take(IPS_PER_NAME_MAX);
                resolved
                    .extend(zones.map(|zone| [Protocol::Ip6zone(zone.into())].into_iter().chain(&address).collect()));
            } else {
                resolved.push(address);
            }
            continue;
        };
        match tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((name.as_str(), parts.port))).await {
            Ok(Ok(found)) => {
                let ips = found.map(|found| found.ip()).filter(|ip| match family {
                    Family::Any => true,
                    Family::V4 => ip.is_ipv4(),
                    Family::V6 => ip.is_ipv6(),
                });
                let before = resolved.len();
                resolved.extend(ips.take(ips_max).map(|ip| parts.at(ip)).filter(|address| dialable(address).is_ok()));
                if resolved.len() == before {
                    reason = Some(format!("{name} has no usable address"));
                }
            }
            Ok(Err(error)) => reason = Some(format!("{name} does not resolve: {error}")),
            Err(_) => reason = Some(format!("{name} does not resolve in time")),
        }
    }
    (resolved, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: &str = "12D3KooWEZXjE41uU4EL2gpkAQeDXYok6wghN7wwNVPF5bwkaNfS";

    #[test]
    fn addresses_are_read_in_every_usual_form() {
        for (text, address) in [
            ("192.0.2.1:4001", "/ip4/192.0.2.1/tcp/4001".to_owned()),
            ("192.0.2.1", "/ip4/192.0.2.1/tcp/22692".to_owned()),
            ("relay-1", "/dns/relay-1/tcp/22692".to_owned()),
            ("[2001:db8::1]", "/ip6/2001:db8::1/tcp/22692".to_owned()),
            ("[fe80::1%eth0]:4001", "/ip6zone/eth0/ip6/fe80::1/tcp/4001".to_owned()),
            ("[fe80::1%2]", "/ip6zone/2/ip6/fe80::1/tcp/22692".to_owned()),
            ("[fe80::1]:4001", "/ip6/fe80::1/tcp/4001".to_owned()),
            ("[2001:db8::1]:4001", "/ip6/2001:db8::1/tcp/4001".to_owned()),
            ("relay-1.example:4001", "/dns/relay-1.example/tcp/4001".to_owned()),
            ("/ip4/192.0.2.1/udp/4001/quic-v1", "/ip4/192.0.2.1/udp/4001/quic-v1".to_owned()),
            (&format!("/dns4/a/tcp/1/p2p/{PEER}"), format!("/dns4/a/tcp/1/p2p/{PEER}")),
        ] {
            assert_eq!(parse_address(text).expect(text).to_string(), address);
        }
    }

    #[test]
    fn what_cannot_be_dialled_is_refused_in_one_line() {
        for text in [
            "",
            "host:",
            "2001:db8::1",
            "2001:db8::1:4001",
            "[2001:db8::1",
            "[2001:db8::1%eth0]:4001",
            "[fe80::1%]:4001",
            "[fe80::1%eth0/]:4001",
            "[host]:4001",
            "/ip6/fe80::1/udp/4001/quic-v1",
            "host:70000",
            "a b:1",
            ":1",
            "192.0.2.1:0",
            "0.0.0.0:4001",
            "[::]:4001",
            "224.0.0.1:1",
            "/ip4/0.0.0.0/tcp/4001",
            "/ip4/192.0.2.1",
            "/ip4/192.0.2.1/udp/4001",
            "/ip4/192.0.2.1/tcp/4001/ws",
            "/ip4/192.0.2/tcp/4001",
            "/unix/tmp",
            "/p2p-circuit",
        ] {
            let error = parse_address(text).expect_err(text).to_string();
            assert!(!error.contains('\n') && error.len() < 400, "{error}");
        }
        assert!(parse_address(&"x".repeat(10_000)).expect_err("long").to_string().len() < 400);
    }

    #[test]
    fn listening_takes_any_ip_and_port_but_no_name() {
        assert!(parse_listen_address("0.0.0.0:0").is_ok());
        assert!(parse_listen_address("/ip6/::/udp/0/quic-v1").is_ok());
        assert!(parse_listen_address("localhost:0").is_err());
        assert!(parse_listen_address("[fe80::1%eth0]:4001").is_err());
        assert!(parse_listen_address(&format!("/ip4/0.0.0.0/tcp/1/p2p/{PEER}")).is_err());
    }

    #[tokio::test]
    async fn names_resolve_and_keep_the_rest_of_the_address() {
        let address = format!("/dns4/localhost/udp/7/quic-v1/p2p/{PEER}").parse().expect("address");
        let (resolved, reason) = resolve(vec![address]).await;
        assert_eq!(reason, None);
        assert_eq!(resolved[0].to_string(), format!("/ip4/127.0.0.1/udp/7/quic-v1/p2p/{PEER}"));
        assert_eq!(bare(&resolved[0]).to_string(), "/ip4/127.0.0.1/udp/7/quic-v1");
    }

    #[tokio::test]
    async fn a_name_without_address_says_so() {
        let (resolved, reason) = resolve(vec!["/dns/nothing.invalid/tcp/7".parse().expect("address")]).await;
        assert!(resolved.is_empty());
        assert!(reason.expect("a reason").starts_with("nothing.invalid "));
    }
}
