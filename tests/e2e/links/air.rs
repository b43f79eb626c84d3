//! Stations of one Wi-Fi, and a publisher on the cable of its access point.

use crate::{
    lab::Done,
    network::{command, namespace},
    wire::Wire,
};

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
        // A node knows a wireless card by its name, among other things.
        for host in (2..=hosts).map(|host| namespace(host.into())) {
            for change in
                ["link set eth0 down", "link set eth0 name wlan0", "link set wlan0 up", "route add default dev wlan0"]
            {
                command(&format!("ip -n {host} {change}"))?;
            }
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
