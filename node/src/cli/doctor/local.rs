//! Checks of this machine that need no node.

use banyan_system::{
    platform::{network, process},
    spawn_blocking,
};

use super::multicast;
use crate::views::checkup::{Finding, Level};

/// The recommended UDP buffer size, in bytes. QUIC fills it in about 20 ms at 1 Gbit/s.
const UDP_BUFFER_BYTES: u64 = 2_500_000;

/// The open-file limit that a node with a few hundred links needs.
const OPEN_FILES: u64 = 4_096;

/// The minimum MTU for QUIC, in bytes, including headers.
const MTU_MIN: u64 = 1_280;

/// The findings about the interfaces and their buffers.
pub(super) async fn findings() -> Vec<Finding> {
    let multicast = spawn_blocking(multicast::findings).await.unwrap_or_default();
    multicast.into_iter().chain([udp_buffers(), mtu()]).collect()
}

fn udp_buffers() -> Finding {
    let Some((receive, send)) = network::udp_buffers_max() else {
        let next = "on systems other than Linux, check the maximum UDP buffer size yourself";
        return Finding::new("udp_buffers", Level::Skipped, "the limits cannot be read", next);
    };
    let seen = format!("the maximum UDP buffers are {receive} bytes for receiving and {send} for sending");
    if receive.min(send) >= UDP_BUFFER_BYTES {
        return Finding::ok("udp_buffers", seen);
    }
    // Linux allows less by default, and nodes use QUIC only where TCP does not connect.
    let sysctl = format!("sysctl -w net.core.rmem_max={UDP_BUFFER_BYTES} net.core.wmem_max={UDP_BUFFER_BYTES}");
    Finding::ok(
        "udp_buffers",
        format!("{seen}; this matters only where TCP is blocked. To speed up QUIC, run: {sysctl}"),
    )
}

fn mtu() -> Finding {
    let Some(interfaces) = network::mtus() else {
        let next = "QUIC needs an MTU of 1,280 bytes; check it in this system's network settings";
        return Finding::new("mtu", Level::Skipped, "the size of packets cannot be read", next);
    };
    let list = |interfaces: &[(String, u64)]| {
        interfaces.iter().map(|(name, mtu)| format!("{name} {mtu}")).collect::<Vec<_>>().join(", ")
    };
    if interfaces.is_empty() {
        let next = "connect a network, or run all nodes on this machine with --bootstrap";
        return Finding::new("mtu", Level::Warn, "no interface but the loopback is up", next);
    }
    let small: Vec<_> = interfaces.iter().filter(|(_, mtu)| *mtu < MTU_MIN).cloned().collect();
    if small.is_empty() {
        Finding::ok("mtu", list(&interfaces))
    } else {
        let next = format!("run: ip link set dev NAME mtu 1500. QUIC needs an MTU of {MTU_MIN}; TCP works with less");
        Finding::new("mtu", Level::Warn, format!("too small for QUIC: {}", list(&small)), next)
    }
}

/// The limit that a node would have if it were started here. A running node reports its own.
pub(super) fn open_files() -> Finding {
    // A node raises its soft limit in the same way.
    process::raise_open_files_max();
    let limit = process::open_files_max();
    let number = limit.map_or_else(|| "any number of".to_owned(), |limit| limit.to_string());
    let seen = format!("a program started here may open {number} files");
    if limit.is_none_or(|limit| limit >= OPEN_FILES) {
        return Finding::ok("open_files", seen);
    }
    let next = format!("ulimit -n {OPEN_FILES}, or LimitNOFILE= in the unit; each link takes 2 to 4 files");
    Finding::new("open_files", Level::Warn, seen, next)
}
