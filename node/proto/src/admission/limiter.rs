//! A leaky-bucket rate limit on failed admission handshakes: a host that fails too often is ignored for a while.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

/// Number of failures that a host is allowed in a burst.
const BURST: u32 = 100;
/// Interval at which one failure of a host is forgotten.
const REFILL: Duration = Duration::from_millis(100);
/// Number of failures forgiven for each admitted connection. On a host with many nodes, some dials always fail.
const FORGIVEN_PER_SUCCESS: u32 = 4;
/// Maximum number of hosts tracked, at about 100 bytes each.
const HOSTS_MAX: usize = 4096;

/// Counts recent failures per host in a leaky bucket. A host is an IPv4 address, or an IPv6 /64 network.
#[derive(Debug, Default)]
pub struct FailureLimiter {
    /// The time at which each host's last failure is forgotten.
    pub(super) until: BTreeMap<[u8; 8], Instant>,
}

impl FailureLimiter {
    /// Whether connections from `host` are accepted. Returns `false` if the host has failed too often.
    #[must_use]
    pub fn admits(&self, now: Instant, host: IpAddr) -> bool {
        self.until.get(&network(host)).is_none_or(|until| until.saturating_duration_since(now) <= REFILL * (BURST - 1))
    }

    /// Records a failed admission of `host`.
    pub fn failed(&mut self, now: Instant, host: IpAddr) {
        let network = network(host);
        if self.until.len() >= HOSTS_MAX && !self.until.contains_key(&network) {
            self.until.retain(|_, until| *until > now);
            // If the table is still full, evict the host whose entry expires first.
            if self.until.len() >= HOSTS_MAX
                && let Some(host) = self.until.iter().min_by_key(|(_, until)| **until).map(|(host, _)| *host)
            {
                self.until.remove(&host);
            }
        }
        let until = self.until.entry(network).or_insert(now);
        *until = ((*until).max(now) + REFILL).min(now + REFILL * BURST);
    }

    /// Records a successful admission of `host`, which forgives some of its failures.
    pub fn succeeded(&mut self, now: Instant, host: IpAddr) {
        let network = network(host);
        if let Some(until) = self.until.get_mut(&network) {
            match until.checked_sub(REFILL * FORGIVEN_PER_SUCCESS).filter(|until| *until > now) {
                Some(earlier) => *until = earlier,
                None => drop(self.until.remove(&network)),
            }
        }
    }
}

/// The table key of `host`: its IPv4 address, or the /64 prefix of its IPv6 address.
fn network(host: IpAddr) -> [u8; 8] {
    let bits = match host.to_canonical() {
        IpAddr::V4(host) => host.to_ipv6_mapped().octets(),
        IpAddr::V6(host) => {
            let mut octets = host.octets();
            octets.rotate_right(8); // keep the /64 prefix, not the interface id
            octets
        }
    };
    *bits.last_chunk().expect("an address has 16 bytes")
}
