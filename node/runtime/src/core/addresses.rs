//! Selection of the addresses that a node advertises. Its row (its entry in the gossiped peer table) has room for a
//! few, and a machine may have dozens.
//!
//! Behind a port mapping, the useful address is not one of the machine's own. The user can configure that address.
//! Otherwise peers report where they see this node. Such an *observed* address is advertised provisionally. In a
//! *dial-back*, a peer tests the address by dialling it; an address that fails is withdrawn. If no outgoing connection has come
//! from the address, it may belong to a load balancer. Its dial-back is then repeated at growing intervals.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    time::{Duration, Instant},
};

use banyan_gossip::{
    backoff,
    row::{ADDRESS_BYTES_MAX, ADDRESSES_MAX},
    sort,
};
use banyan_transport::host::{Multiaddr, Protocol};

/// Maximum number of entries in the set of this node's IP addresses that peers have dialled.
const DIALLED_IPS_MAX: usize = 16;
/// Limits on observed addresses: how many are remembered, and how many are advertised at the same time.
const OBSERVED_MAX: usize = 8;
const OBSERVED_ADVERTISED_MAX: usize = 2;
/// An observed address that could not be dialled back is not tried again for this long.
const RETRY_AFTER: Duration = Duration::from_secs(600);

/// The first and the longest interval between two dial-backs of an address.
const DIAL_BACK_INTERVALS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(600));

/// An address at which a peer has seen this node.
#[derive(Debug)]
struct Observed {
    address: Multiaddr,
    /// Whether this node's own connections have come from the address, which rules out a load balancer.
    is_source: bool,
    /// The number of successful dial-backs.
    passes: u32,
    failed_last: bool,
    /// The time of the next dial-back, if there is to be one.
    dial_back_at: Option<Instant>,
    withdrawn: Option<Instant>,
}

impl Observed {
    fn on_dial_back(&mut self, now: Instant, reached: bool) {
        // Once a dial-back has succeeded, one failure is tolerated. It may be chance, or the dialling peer may be behind
        // the same port mapping.
        if !reached && (self.passes == 0 || (self.failed_last && !self.is_source)) {
            self.withdrawn = Some(now);
        }
        self.passes = self.passes.saturating_add(reached.into());
        self.failed_last = !reached;
        let interval = backoff(DIAL_BACK_INTERVALS, self.passes.saturating_sub(1));
        self.dial_back_at = (self.withdrawn.is_none() && !self.is_source).then_some(now + interval);
    }
}

/// The addresses of this node.
#[derive(Debug, Default)]
pub(super) struct OwnAddresses {
    listening: Vec<Multiaddr>,
    /// This node's IP addresses that peers have dialled.
    used: BTreeSet<IpAddr>,
    /// The addresses that the user configured. If there are any, only these are advertised.
    named: Vec<Multiaddr>,
    /// The addresses that peers have observed, newest first.
    observed: Vec<Observed>,
}

impl OwnAddresses {
    pub(super) fn new(named: Vec<Multiaddr>) -> Self {
        Self { named, ..Self::default() }
    }

    /// Records that a peer sees this node at `seen`, which is not an address of this machine. Returns whether a dial-back
    /// is due. If `was_dialled`, the peer dialled `seen`, and the port of `seen` is advertised. Otherwise this node's
    /// listen port is advertised, assuming that the mapping keeps the port.
    pub(super) fn observe(&mut self, now: Instant, seen: &Multiaddr, was_dialled: bool) -> bool {
        let (Some(ip), Some(port)) = (ip(seen), if was_dialled { tcp_port(seen) } else { self.port() }) else {
            return false;
        };
        let address = Multiaddr::from(ip).with(Protocol::Tcp(port));
        if !self.named.is_empty() || is_local(&address) || ip.is_unspecified() || ip.is_multicast() {
            return false;
        }
        self.observed.retain(|known| known.withdrawn.is_none_or(|at| now < at + RETRY_AFTER));
        if let Some(known) = self.observed.iter_mut().find(|known| known.address == address) {
            known.is_source |= !was_dialled;
            return known.dial_back_at.is_some_and(|at| at <= now);
        }
        let new = Observed {
            address,
            is_source: !was_dialled,
            passes: 0,
            failed_last: false,
            dial_back_at: Some(now),
            withdrawn: None,
        };
        self.observed.insert(0, new);
        // Withdrawn addresses are evicted first.
        sort::by_key(&mut self.observed, |known| known.withdrawn.is_some());
        self.observed.truncate(OBSERVED_MAX);
        true
    }

    /// Records a peer's dial-back `results`: each address and whether it was reached. Returns whether an address was
    /// withdrawn.
    pub(super) fn dialled_back(&mut self, now: Instant, results: &[(String, bool)]) -> bool {
        let mut withdrawn = false;
        for known in self.observed.iter_mut().filter(|known| known.withdrawn.is_none()) {
            if let Some((_, reached)) = results.iter().find(|(dialled, _)| *dialled == known.address.to_string()) {
                known.on_dial_back(now, *reached);
                withdrawn |= known.withdrawn.is_some();
            }
        }
        withdrawn
    }

    /// The time of the next dial-back of an advertised address.
    pub(super) fn dial_back_at(&self) -> Option<Instant> {
        self.observed_advertised().filter_map(|known| known.dial_back_at).min()
    }

    fn observed_advertised(&self) -> impl Iterator<Item = &Observed> {
        self.observed.iter().filter(|known| known.withdrawn.is_none()).take(OBSERVED_ADVERTISED_MAX)
    }

    pub(super) fn listen(&mut self, address: Multiaddr) {
        self.listening.push(address);
    }

    pub(super) fn unlisten(&mut self, address: &Multiaddr) {
        self.listening.retain(|known| known != address);
    }

    /// Records that a peer has dialled `address`. Returns whether its IP address was newly recorded.
    pub(super) fn used(&mut self, address: &Multiaddr) -> bool {
        self.used.len() < DIALLED_IPS_MAX && ip(address).is_some_and(|ip| !ip.is_unspecified() && self.used.insert(ip))
    }

    /// The port of this node's first TCP listener, if it has one.
    pub(super) fn port(&self) -> Option<u16> {
        self.listening.iter().find_map(tcp_port)
    }

    /// The addresses to advertise. `likeliest` lists the local IP addresses that peers probably reach, best first. The
    /// order of preference is: observed addresses, the first two of `likeliest`, addresses that peers have dialled, the
    /// rest of `likeliest`, all others. Loopback and link-local addresses are used only if there are no others, and so
    /// are the `dormant` ones, whose interfaces are down.
    pub(super) fn advertised(&self, likeliest: &[IpAddr], dormant: &BTreeSet<IpAddr>) -> Vec<String> {
        if !self.named.is_empty() {
            return self.named.iter().map(ToString::to_string).collect();
        }
        let (local, mut wide): (Vec<_>, Vec<_>) = self.listening.iter().partition(|address| is_local(address));
        if wide.is_empty() {
            wide = local;
        }
        if wide.iter().any(|address| !is_among(address, dormant)) {
            wide.retain(|address| !is_among(address, dormant));
        }
        let rank = |address: &&Multiaddr| {
            let place = ip(address).and_then(|ip| likeliest.iter().position(|other| *other == ip));
            match (place, ip(address).is_some_and(|ip| self.used.contains(&ip))) {
                (Some(0..=1), _) => (0, place),
                (Some(_), true) => (1, place),
                (None, true) => (2, place),
                (Some(_), false) => (3, place),
                (None, false) => (4, place),
            }
        };
        sort::by_key(&mut wide, rank);
        let mut told: Vec<&Multiaddr> = self
            .observed_advertised()
            .map(|known| &known.address)
            .chain(wide)
            .filter(|address| address.to_string().len() <= ADDRESS_BYTES_MAX)
            .take(ADDRESSES_MAX)
            .collect();
        // TCP first, because a TCP connection reports a killed process at once.
        sort::by_key(&mut told, |address| address.iter().any(|part| matches!(part, Protocol::Udp(_))));
        told.into_iter().map(ToString::to_string).collect()
    }
}

fn tcp_port(address: &Multiaddr) -> Option<u16> {
    address.iter().find_map(|part| match part {
        Protocol::Tcp(port) => Some(port),
        _ => None,
    })
}

fn ip(address: &Multiaddr) -> Option<IpAddr> {
    address.iter().find_map(|part| match part {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    })
}

fn is_among(address: &Multiaddr, ips: &BTreeSet<IpAddr>) -> bool {
    ip(address).is_some_and(|ip| ips.contains(&ip))
}

fn is_local(address: &Multiaddr) -> bool {
    match ip(address) {
        Some(IpAddr::V4(ip)) => ip.is_loopback(),
        Some(IpAddr::V6(ip)) => ip.is_loopback() || ip.is_unicast_link_local(),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(ips: &[&str]) -> OwnAddresses {
        let mut own = OwnAddresses::default();
        for ip in ips {
            let family = if ip.contains(':') { "ip6" } else { "ip4" };
            for rest in ["udp/4001/quic-v1", "tcp/4001"] {
                own.listen(format!("/{family}/{ip}/{rest}").parse().expect("an address"));
            }
        }
        own
    }

    #[test]
    fn nine_container_networks_do_not_hide_the_machines_own_address() {
        let networks: Vec<String> = (17..26).map(|net| format!("172.{net}.0.1")).collect();
        let all: Vec<&str> = networks.iter().map(String::as_str).chain(["192.168.1.7", "10.9.0.7"]).collect();
        let mut own = own(&all);
        assert!(own.used(&"/ip4/10.9.0.7/tcp/4001".parse().expect("an address")));
        assert!(!own.used(&"/ip4/10.9.0.7/tcp/4001".parse().expect("an address")));
        let told = own.advertised(&["192.168.1.7".parse().expect("an address")], &BTreeSet::new());
        assert_eq!(told.len(), ADDRESSES_MAX);
        assert_eq!(told[..2], ["/ip4/192.168.1.7/tcp/4001", "/ip4/10.9.0.7/tcp/4001"]);
        assert!(told.contains(&"/ip4/192.168.1.7/udp/4001/quic-v1".to_owned()));
    }

    #[test]
    fn addresses_of_one_link_are_told_only_where_there_are_no_others() {
        assert_eq!(own(&["127.0.0.1", "fe80::1", "10.0.0.1"]).advertised(&[], &BTreeSet::new()).len(), 2);
        assert_eq!(own(&["127.0.0.1", "fe80::1"]).advertised(&[], &BTreeSet::new()).len(), 4);
    }

    #[test]
    fn addresses_of_interfaces_that_are_down_are_told_only_where_there_are_no_others() {
        let dormant = BTreeSet::from([IpAddr::from([10, 43, 0, 1])]);
        let told = own(&["10.43.0.1", "10.0.0.1"]).advertised(&[], &dormant);
        assert_eq!(told, ["/ip4/10.0.0.1/tcp/4001", "/ip4/10.0.0.1/udp/4001/quic-v1"]);
        assert_eq!(own(&["127.0.0.1", "10.43.0.1"]).advertised(&[], &dormant)[0], "/ip4/10.43.0.1/tcp/4001");
    }

    #[test]
    fn an_observed_address_is_advertised_until_a_dial_back_fails() {
        let (now, mut own) = (Instant::now(), own(&["172.17.0.2"]));
        let (seen, guess) = ("/ip4/10.0.0.1/tcp/50000".parse().expect("an address"), "/ip4/10.0.0.1/tcp/4001");
        assert!(own.observe(now, &seen, false));
        assert_eq!(own.advertised(&[], &BTreeSet::new())[..2], [guess, "/ip4/172.17.0.2/tcp/4001"]);
        assert!(own.dialled_back(now, &[(guess.to_owned(), false)]));
        assert!(!own.observe(now, &seen, false));
        assert_eq!(own.advertised(&[], &BTreeSet::new()).len(), 2);

        // The mapping changes the port, and a peer comes by it.
        assert!(own.observe(now, &seen, true));
        for reached in [true, false] {
            assert!(!own.dialled_back(now, &[(seen.to_string(), reached)]));
            assert_eq!(own.advertised(&[], &BTreeSet::new())[0], seen.to_string());
        }
        assert!(own.observe(now + RETRY_AFTER, &seen, false));
    }

    #[test]
    fn observed_addresses_are_bounded_and_named_ones_replace_all() {
        let (now, mut own) = (Instant::now(), own(&["172.17.0.2"]));
        for host in 0..=255 {
            own.observe(now, &Multiaddr::from(IpAddr::from([10, 0, 0, host])), false);
        }
        assert_eq!(
            (own.observed.len(), own.advertised(&[], &BTreeSet::new()).len()),
            (OBSERVED_MAX, OBSERVED_ADVERTISED_MAX + 2)
        );
        own.named = vec!["/dns/outer/tcp/1".parse().expect("an address")];
        assert_eq!(own.advertised(&[], &BTreeSet::new()), ["/dns/outer/tcp/1"]);
    }

    #[test]
    fn the_address_of_a_load_balancer_is_withdrawn_although_it_has_led_here() {
        let (mut now, mut own) = (Instant::now(), own(&["172.17.0.2"]));
        let balancer: Multiaddr = "/ip4/10.0.0.1/tcp/4001".parse().expect("an address");
        assert!(own.observe(now, &balancer, true));
        for (reached, wait_s) in [(true, 1), (true, 2), (false, 2), (true, 4), (false, 4)] {
            assert!(!own.dialled_back(now, &[(balancer.to_string(), reached)]));
            now += Duration::from_secs(wait_s);
            assert_eq!(own.dial_back_at(), Some(now));
        }
        assert!(own.dialled_back(now, &[(balancer.to_string(), false)]));
        assert_eq!((own.advertised(&[], &BTreeSet::new()).len(), own.dial_back_at()), (2, None));
    }
}
