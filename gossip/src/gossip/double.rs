//! Detects a second node with the same key, as after a data directory was copied. Each of the two receives rows with its own
//! id that it has not written, and raises its incarnation above theirs.

use std::time::{Duration, Instant};

/// Number of unknown rows with this node's id that are tolerated: its data directory may be restored from an old copy.
const UNKNOWN_ROWS_MAX: u32 = 2;
/// Interval between answers to another node with the same key. Each answer costs a write to disk.
const OUTBID_INTERVAL: Duration = Duration::from_secs(10);

/// The evidence of another node with this node's key.
#[derive(Debug, Default)]
pub(super) struct Double {
    rows: u32,
    answered: Option<Instant>,
}

/// The reaction to a row with this node's id that this node has not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Verdict {
    /// Whether to raise this node's incarnation above that of the row.
    pub(super) outbid: bool,
    /// Whether to report that another node has the same key.
    pub(super) double: bool,
}

impl Double {
    /// Records a row with this node's id that this node has not written, and returns how to react.
    pub(super) fn note(&mut self, now: Instant) -> Verdict {
        let double = self.rows >= UNKNOWN_ROWS_MAX;
        let outbid = !double || self.answered.is_none_or(|at| now.saturating_duration_since(at) >= OUTBID_INTERVAL);
        if outbid {
            self.rows = self.rows.saturating_add(1);
            self.answered = double.then_some(now);
        }
        Verdict { outbid, double: double && outbid }
    }
}
