//! The host names under which a browser may address this machine.
//!
//! Another site can point its own name at this machine and read the responses (DNS rebinding), so the `Host` header is
//! checked. The machine's own names and the configured names are accepted. A non-loopback listener also accepts names
//! without a dot and names in private domains. Anyone who controls such a name is on the same network and could connect to
//! the port directly.

use std::{collections::BTreeSet, fs::File, io::Read, net::IpAddr, path::PathBuf};

use banyan_system::platform::network;

/// Top-level domains outside of the public DNS. `svc` is used by Kubernetes.
const PRIVATE_DOMAINS: [&str; 6] = ["home.arpa", "internal", "lan", "local", "localdomain", "svc"];
/// Maximum number of bytes read from a system configuration file.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// Whether the host `name` refers to this machine. `bound` is the listening address; `named` holds the configured names.
pub(super) fn is_own_name(name: &str, bound: IpAddr, named: &[String]) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let is_below = |domain: &str| name.strip_suffix(domain).is_some_and(|host| host.ends_with('.'));
    let private = || !name.contains('.') || PRIVATE_DOMAINS.iter().any(|domain| is_below(domain));
    name == "localhost"
        || is_below("localhost")
        || named.iter().any(|named| named.eq_ignore_ascii_case(&name))
        || !name.is_empty() && !bound.is_loopback() && private()
        || System::read().names().contains(&name)
}

/// The system's host name configuration.
#[derive(Debug, Default)]
struct System {
    host: String,
    /// `/etc/hosts`
    hosts: String,
    /// `/etc/resolv.conf`
    resolver: String,
}

impl System {
    /// Reads the configuration. Runs for each request that uses a host name, since DHCP may assign the name after start-up.
    fn read() -> Self {
        let read = |path: PathBuf| {
            let mut text = String::new();
            let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
            read.map(|_| text).unwrap_or_default()
        };
        Self {
            host: network::host_name().unwrap_or_default(),
            hosts: read(network::hosts_file()),
            resolver: read(network::resolver_file()),
        }
    }

    /// This machine's names: the host name, that name in each DNS search domain, and its aliases in `/etc/hosts`.
    fn names(&self) -> BTreeSet<String> {
        let host = self.host.trim().to_ascii_lowercase();
        let short = host.split('.').next().unwrap_or_default();
        if short.is_empty() {
            return BTreeSet::new();
        }
        let mut names = BTreeSet::from([host.clone(), short.to_owned()]);
        for line in self.hosts.lines() {
            let line = line.split('#').next().unwrap_or_default().to_ascii_lowercase();
            let beside: Vec<&str> = line.split_whitespace().skip(1).collect();
            if beside.iter().any(|name| *name == host || *name == short) {
                names.extend(beside.into_iter().map(str::to_owned));
            }
        }
        for line in self.resolver.lines() {
            let mut words = line.split_whitespace();
            if matches!(words.next(), Some("search" | "domain")) {
                names.extend(words.map(|domain| format!("{short}.{}", domain.trim_matches('.').to_ascii_lowercase())));
            }
        }
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_has_its_host_name_and_those_that_its_system_adds() {
        let system = System {
            host: "Studio\n".to_owned(),
            hosts: "127.0.0.1 localhost\n127.0.1.1\tstudio.corp.example studio # us\n10.0.0.9 other.example".to_owned(),
            resolver: "nameserver 10.0.0.1\nsearch berlin.example corp.example.\n".to_owned(),
        };
        let names = ["studio", "studio.berlin.example", "studio.corp.example"].map(str::to_owned);
        assert_eq!(system.names(), names.into());
        assert!(System::default().names().is_empty());
    }

    #[test]
    fn names_that_somebody_on_the_internet_can_have_are_not_ours() {
        let ours = |name: &str, bound: &str| {
            is_own_name(name, bound.parse().expect("an address"), &["Status.example.com".to_owned()])
        };
        for name in ["localhost", "LOCALHOST", "a.localhost", "status.example.com", "status.example.com."] {
            assert!(ours(name, "127.0.0.1") && ours(name, "10.0.0.1"), "{name}");
        }
        for name in ["studio-7", "studio-7.local", "banyan.default.svc", "banyan.default.svc.cluster.local", "a.lan"] {
            assert!(!ours(name, "127.0.0.1") && ours(name, "10.0.0.1") && ours(name, "0.0.0.0"), "{name}");
        }
        for name in ["evil.example", "localhost.evil.example", "local.evil.example", "evillocal.example", "", "."] {
            assert!(!ours(name, "127.0.0.1") && !ours(name, "0.0.0.0"), "{name}");
        }
    }
}
