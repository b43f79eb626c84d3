//! Stations of one Wi-Fi, and a publisher on the cable of its access point.

use crate::{lab::Done, wire::Wire};

/// Hosts 1, 2, …: the first has a cable, the others share the medium.
#[derive(Debug)]
pub(super) struct Stations {
    wire: Wire,
}

impl Stations {
    /// So many hosts in all, and a medium of so many Mbit/s.
    pub(super) fn new(hosts: usize, rate: f64) -> Done<Self> {
        let hosts = u8::try_from(hosts)?;
        let wire = Wire::new();
        for host in 1..=hosts {
            wire.add_host(host)?;
        }
        wire.share(2..=hosts, (rate * 1e6) as u64);
        Ok(Self { wire })
    }
}

impl Drop for Stations {
    fn drop(&mut self) {
        self.wire.remove_hosts();
    }
}
