//! The settings of a tree, and its fixed limits and timeouts.

use std::{sync::Arc, time::Duration};

use crate::{PATH_MAX, Rules};

/// The settings of a tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Maximum number of peers that the origin feeds directly.
    pub root_slots: u16,
    /// Greatest depth of any node; at most [`PATH_MAX`].
    pub max_depth: u8,
    /// Interval between the heartbeats to the children of a track that is not light (low-rate). It must be above zero.
    pub heartbeat: Duration,
    /// Whether to try a second parent in parallel (a *trial*) when the parent delivers nothing.
    /// Off by default, since a tree without objects has nothing to test.
    pub detects_withholding: bool,
    /// The rules on who may publish and follow the track.
    pub rules: Arc<Rules>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            root_slots: 30,
            max_depth: PATH_MAX as u8,
            heartbeat: Duration::from_millis(100),
            detects_withholding: false,
            rules: Arc::default(),
        }
    }
}

/// Number of slots that only repairs may take. At most a quarter of the capacity is reserved in this way.
pub const REPAIR_SLOTS: u16 = 2;
/// A peer's free slots count only up to this number, whatever its row (gossiped peer-table entry) claims.
pub(crate) const FREE_SLOTS_COUNTED_MAX: u16 = 32;
/// Number of backup parents that a node chooses in advance; at most [`BACKUPS_MAX`](crate::BACKUPS_MAX).
pub(crate) const BACKUPS_WANTED: usize = 3;
/// Time for which a reserved slot waits for the child's data stream.
pub(crate) const RESERVATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for opening a data stream.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a link to come up.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the answer to a first join.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the response to a join during a repair; the round-trip time is added.
/// A late response is still used if no other candidate has accepted.
pub(crate) const REPAIR_JOIN_TIMEOUT: Duration = Duration::from_millis(60);
/// Time for which a peer that refused is not asked again, unless its row changes.
pub const REFUSAL_EXCLUSION: Duration = Duration::from_secs(5);
/// The backoff of a search that has no candidate to ask: (first wait, longest wait).
pub(crate) const SEARCH_BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// Number of candidates that a search asks in succession before it backs off.
pub(crate) const TRIES_BEFORE_BACKOFF: u32 = 16;
/// The origin counts as alive if its last sign of life is more recent than this.
pub(crate) const ORIGIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Time that a *shed* child, one that was told to leave, has to find another parent.
pub(crate) const SHED_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that the children of a leaving node have to find other parents.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// A node moves at once if a new parent would bring it at least this many levels closer to the origin.
pub(crate) const MOVE_GAIN: u8 = 2;
/// A move that gains only one level is made after it has been possible for this long.
pub(crate) const ONE_LEVEL_DELAY: Duration = Duration::from_secs(30);
/// Least interval between optional moves.
pub(crate) const MOVE_INTERVAL: Duration = Duration::from_secs(10);
/// Least interval between scans of the table during a search.
pub(crate) const SCAN_INTERVAL: Duration = Duration::from_millis(50);
/// Least interval between scans of the table for backups and better places.
pub(crate) const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a node in a fragment (a subtree cut off from the origin) looks for a parent by itself.
pub(crate) const STALLED_TIMEOUT: Duration = Duration::from_secs(20);
/// The backoff between requests for a volunteer relay while every slot is taken: (first wait, longest wait).
pub(crate) const RELAY_REQUEST_BACKOFF: (Duration, Duration) = (Duration::from_millis(400), Duration::from_secs(10));
/// Time after which an unused volunteer leaves.
pub(crate) const VOLUNTEER_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
