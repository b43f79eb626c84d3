//! Detects a second node with the same key, for example after a data directory was copied. Each of the two nodes receives
//! rows (gossiped peer-table entries) that carry its id but that it has not written. It then raises its incarnation (restart
//! counter, as in SWIM) above that of those rows.

use std::time::{Duration, Instant};

/// Number of unknown rows with this node's id that are tolerated. They also appear after a data directory is restored.
const UNKNOWN_ROWS_MAX: u32 = 2;
/// Least interval between raises of the incarnation while another node has the same key. Each raise writes to disk.
const RAISE_INTERVAL: Duration = Duration::from_secs(10);

/// Evidence of a duplicate id: a second node uses this node's key.
#[derive(Debug, Default)]
pub(super) struct DuplicateId {
    /// The number of unknown rows that made this node raise its incarnation.
    rows: u32,
    last_raise: Option<Instant>,
}

/// The reaction to a row with this node's id that this node has not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Verdict {
    /// Whether to raise this node's incarnation above that of the row.
    pub(super) raises_incarnation: bool,
    /// Whether to report that another node has the same key.
    pub(super) is_duplicate: bool,
}

impl DuplicateId {
    /// Records a row with this node's id that this node has not written, and returns how to react.
    pub(super) fn note(&mut self, now: Instant) -> Verdict {
        let is_duplicate = self.rows >= UNKNOWN_ROWS_MAX;
        let raises_incarnation =
            !is_duplicate || self.last_raise.is_none_or(|at| now.saturating_duration_since(at) >= RAISE_INTERVAL);
        if raises_incarnation {
            self.rows = self.rows.saturating_add(1);
            self.last_raise = if is_duplicate { Some(now) } else { None };
        }
        Verdict { raises_incarnation, is_duplicate: is_duplicate && raises_incarnation }
    }
}
