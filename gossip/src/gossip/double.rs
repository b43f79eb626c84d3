//! Another node with the same key: a data directory was copied. Each of the two finds rows of its own id that it has not
//! written, and outbids them; the other does the same.

use std::time::{Duration, Instant};

/// Rows that a node may meet which it does not remember: its data directory may be an old copy of its own.
const OWN_MAX: u32 = 2;
/// Interval between answers to another node with the same key. Each answer costs a write to disk.
const PAUSE: Duration = Duration::from_secs(10);

/// The evidence of another node with this node's key.
#[derive(Debug, Default)]
pub(super) struct Double {
    rows: u32,
    answered: Option<Instant>,
}

/// The reaction to a row with this node's id that this node has not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Verdict {
    /// Rise above it.
    pub(super) outbid: bool,
    /// Another node has the same key.
    pub(super) double: bool,
}

impl Double {
    /// A row came.
    pub(super) fn note(&mut self, now: Instant) -> Verdict {
        let double = self.rows >= OWN_MAX;
        let outbid = !double || self.answered.is_none_or(|at| now.saturating_duration_since(at) >= PAUSE);
        if outbid {
            self.rows = self.rows.saturating_add(1);
            self.answered = double.then_some(now);
        }
        Verdict { outbid, double: double && outbid }
    }
}
