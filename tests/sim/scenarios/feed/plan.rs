//! What a seed decides before the run.

use std::time::Duration;

use banyan_proto::relay::{Mode, history::Keep};

use crate::queue::{MS, Nanos, SECOND};

/// The mesh, the feed, and how hard they are hit.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) hosts: u32,
    pub(super) capacity: u16,
    /// The greatest error of a host's wall clock, in milliseconds. Epochs come from that clock.
    pub(super) skew_ms: u64,
    pub(super) mode: Mode,
    pub(super) keep: Option<Keep>,
    /// The mean time between two objects.
    pub(super) object_interval: Nanos,
    /// The share of the objects that have several chunks, in percent.
    pub(super) large_percent: u8,
    /// The host of each follower. The first publisher is on host 0.
    pub(super) followers: Vec<u32>,
    /// Whether publications end, are interrupted or are lost, and others follow.
    pub(super) republishes: bool,
    /// The time during which faults begin. It is shorter than a detached node's search, so no cut outlasts that search.
    pub(super) duration: Nanos,
    /// The mean time between two faults.
    pub(super) fault_interval: Nanos,
    /// The longest time for which a fault lasts.
    pub(super) outage_max: Nanos,
    /// Whether hosts also stall and are cut off.
    pub(super) has_cuts: bool,
    /// Whether the only faults are stopped programs and orderly restarts of one node at a time. No kept object may then be lost.
    pub(super) is_orderly: bool,
}

impl Plan {
    /// Draws a plan. With `nodes` 0, the number of hosts is drawn too.
    pub(super) fn draw(rng: &mut fastrand::Rng, nodes: usize) -> Self {
        let drawn = match rng.u8(..20) {
            0 => rng.u32(9..=20),
            1..5 => rng.u32(5..=8),
            _ => rng.u32(2..=4),
        };
        let hosts = if nodes == 0 { drawn } else { nodes as u32 };
        let mut followers = vec![hosts - 1];
        for host in 0..hosts {
            // Some hosts have no follower, and some have two.
            let count = if host == 0 { rng.usize(..2) } else { [0, 1, 1, 1, 1, 2][rng.usize(..6)] };
            followers.extend(std::iter::repeat_n(host, count));
        }
        let keep = match rng.u8(..8) {
            0 => None,
            1 | 2 => Some(Keep::for_time(Duration::from_millis(rng.u64(500..10_000)))),
            3 => Some(Keep::for_bytes(1 << rng.u8(8..21))),
            4 => Some(Keep::for_bytes(1 << 30)),
            _ => Some(Keep::for_time(Duration::from_hours(1))),
        };
        let is_orderly = rng.u8(..4) == 0;
        Self {
            hosts,
            capacity: rng.u16(1..=3),
            skew_ms: if rng.u8(..4) == 0 { 3_600_000 } else { 10 },
            mode: if rng.bool() { Mode::Reliable } else { Mode::Live },
            keep,
            object_interval: [25, 100, 100, 1_000][rng.usize(..4)] * MS,
            large_percent: [0, 0, 3, 20][rng.usize(..4)],
            followers,
            republishes: is_orderly || rng.u8(..3) == 0,
            duration: rng.u64(5 * SECOND..30 * SECOND),
            fault_interval: if is_orderly { rng.u64(50 * MS..SECOND) } else { rng.u64(500 * MS..5 * SECOND) },
            outage_max: [1, 5, 25][rng.usize(..3)] * SECOND,
            has_cuts: rng.u8(..3) > 0,
            is_orderly,
        }
    }
}
