//! The settings of a tree, such as its limits and timeouts.

use std::{sync::Arc, time::Duration};

use crate::{PATH_MAX, Rules};

/// The settings of a tree, such as its limits and timeouts.
///
/// Backoffs must be above zero. Times are added to an `Instant`, so take a year for "never": [`Duration::MAX`] overflows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Maximum number of peers that the origin feeds directly.
    pub root_slots: u16,
    /// Greatest depth of any node; at most [`PATH_MAX`].
    pub max_depth: u8,
    /// Number of slots that only repairs may take. At most a quarter of the capacity is reserved in this way.
    pub repair_slots: u16,
    /// A peer's free slots count only up to this number, whatever its row claims.
    pub capacity_ceiling: u16,
    /// Interval between the pulses (heartbeats) to the children of a track that is not light (low-rate). It must be above zero.
    pub heartbeat: Duration,
    /// Number of backup parents that a node chooses in advance.
    pub backups: u8,
    /// Time for which a reserved slot waits for the child's data stream.
    pub reserve: Duration,
    /// Timeout for opening a data stream.
    pub open_timeout: Duration,
    /// Timeout for a link to come up.
    pub connect_timeout: Duration,
    /// Timeout for the answer to a first join.
    pub join_timeout: Duration,
    /// Timeout for the response to a join during a repair; the round-trip time is added.
    /// A late response is still used if no other candidate has accepted.
    pub repair_timeout: Duration,
    /// Time for which a peer that refused is not asked again, unless its row changes.
    pub refused_for: Duration,
    /// The backoff of a search that has no candidate to ask: (first wait, longest wait).
    pub backoff: (Duration, Duration),
    /// Number of candidates that a search asks in succession before it backs off.
    pub burst: u32,
    /// The origin counts as alive if its last sign of life is more recent than this.
    pub origin_fresh: Duration,
    /// Time that a *shed* child, one that was told to leave, has to find another parent.
    pub shed_patience: Duration,
    /// Time that the children of a leaving node have to find other parents.
    pub leave_patience: Duration,
    /// A node moves at once if a new parent would bring it at least this many levels closer to the origin.
    pub move_gain: u8,
    /// A move that gains only one level is made after it has been possible for this long.
    pub one_level_patience: Duration,
    /// Least interval between optional moves.
    pub move_pause: Duration,
    /// Least interval between scans of the table during a search.
    pub look_pause: Duration,
    /// Least interval between scans of the table for backups and better places.
    pub upkeep_pause: Duration,
    /// Time after which a node in a fragment (a subtree cut off from the origin) looks for a parent by itself.
    pub stalled_patience: Duration,
    /// The backoff between requests for a volunteer relay while every slot is taken: (first wait, longest wait).
    pub summon_backoff: (Duration, Duration),
    /// Time after which an unused volunteer leaves.
    pub volunteer_patience: Duration,
    /// Whether to try a second parent in parallel (a *trial*) when the parent delivers nothing.
    /// Off by default, since a tree without objects has nothing to test.
    pub doubts: bool,
    /// The rules on who may publish and follow the track.
    pub rules: Arc<Rules>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            root_slots: 30,
            max_depth: PATH_MAX as u8,
            repair_slots: 2,
            capacity_ceiling: 32,
            heartbeat: Duration::from_millis(100),
            backups: 3,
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
