//! The settings of a tree, such as its limits and timeouts.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use crate::Rules;

/// The settings that a parent sends with its acceptance; they are binding for that edge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkSettings {
    /// Objects that the child's ring keeps at least.
    pub ring_objects: u32,
    /// Least time for which the child's ring keeps objects, in milliseconds.
    pub ring_ms: u32,
    /// Payload bytes that the child's ring keeps at most.
    pub ring_bytes: u32,
    /// Interval between two pulses of the parent, in milliseconds. From a parent, 0 means that each pulse holds until the next.
    pub heartbeat_ms: u32,
    /// Parents that the child chooses in advance.
    pub backups: u8,
}

impl Default for LinkSettings {
    fn default() -> Self {
        Self { ring_objects: 256, ring_ms: 5_000, ring_bytes: 8 << 20, heartbeat_ms: 100, backups: 3 }
    }
}

/// The settings of a tree, such as its limits and timeouts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Maximum number of peers that the origin feeds directly.
    pub root_slots: u16,
    /// Greatest depth of any node; at most [`PATH_MAX`](crate::PATH_MAX).
    pub max_depth: u8,
    /// Slots that only repairs may take; effectively at most a quarter of the capacity.
    pub repair_slots: u16,
    /// Cap on the number of slots that a peer's row is trusted to have.
    pub capacity_ceiling: u16,
    /// The settings that this node sends to its children.
    pub settings: LinkSettings,
    /// Time for which a reserved slot waits for the child's data stream.
    pub reserve: Duration,
    /// Timeout for opening a data stream.
    pub open_timeout: Duration,
    /// Timeout for a link to come up.
    pub connect_timeout: Duration,
    /// Timeout for the answer to a first join.
    pub join_timeout: Duration,
    /// Timeout for the answer in a repair, in addition to the round-trip time. A late answer is still used if there is
    /// no other.
    pub repair_timeout: Duration,
    /// Time for which a peer that refused is not asked again, unless its row changes.
    pub refused_for: Duration,
    /// First and longest backoff of a search that has no candidate to ask.
    pub backoff: (Duration, Duration),
    /// Candidates asked in a row before the backoff.
    pub burst: u32,
    /// The origin counts as alive if it was heard of within this time.
    pub origin_fresh: Duration,
    /// Time that a shed child has to find another parent.
    pub shed_patience: Duration,
    /// Time that the children of a leaving node have to find other parents.
    pub leave_patience: Duration,
    /// Minimum gain in levels for which a node moves at once.
    pub move_gain: u8,
    /// Time for which a move that gains one level must have been possible.
    pub one_level_patience: Duration,
    /// Least interval between optional moves.
    pub move_pause: Duration,
    /// Least interval between scans of the table during a search.
    pub look_pause: Duration,
    /// Least interval between scans of the table for backups and better places.
    pub upkeep_pause: Duration,
    /// Time after which a node in a detached fragment looks for a parent by itself.
    pub stalled_patience: Duration,
    /// First and longest wait before another volunteer is asked while every slot is taken.
    pub summon_backoff: (Duration, Duration),
    /// Time after which an unused volunteer leaves.
    pub volunteer_patience: Duration,
    /// Whether to test a parent that delivers nothing, by a trial of a second parent. Off by default, since a tree without
    /// objects has nothing to test.
    pub doubts: bool,
    /// The rules on who may publish and follow the track.
    pub rules: Arc<Rules>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            root_slots: 30,
            max_depth: 32,
            repair_slots: 2,
            capacity_ceiling: 32,
            settings: LinkSettings::default(),
            reserve: Duration::from_secs(2),
            open_timeout: Duration::from_secs(2),
            connect_timeout: Duration::from_secs(2),
            join_timeout: Duration::from_secs(1),
            repair_timeout: Duration::from_millis(60),
            refused_for: Duration::from_secs(5),
            backoff: (Duration::from_millis(200), Duration::from_secs(5)),
            burst: 16,
            origin_fresh: Duration::from_secs(3),
            shed_patience: Duration::from_secs(10),
            leave_patience: Duration::from_secs(2),
            move_gain: 2,
            one_level_patience: Duration::from_secs(30),
            move_pause: Duration::from_secs(10),
            look_pause: Duration::from_millis(50),
            upkeep_pause: Duration::from_secs(1),
            stalled_patience: Duration::from_secs(20),
            summon_backoff: (Duration::from_millis(400), Duration::from_secs(10)),
            volunteer_patience: Duration::from_secs(30),
            doubts: false,
            rules: Arc::default(),
        }
    }
}
