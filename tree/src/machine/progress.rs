//! The recent progress of this node's ring buffer, which shows whether a peer is far ahead of this node.
//!
//! A late joiner, or a node behind a full link, can be seconds behind the track. A peer that moved below such a node would get
//! nothing until the node has caught up, and would take the pause for [withholding](super::upstream::withheld).

use std::time::{Duration, Instant};

/// A peer is far ahead if its lead exceeds the objects that this node has received in the last one to two such periods.
const PERIOD: Duration = Duration::from_millis(500);
/// A lead of this many objects is never far: they may be in flight.
const IN_FLIGHT: u64 = 4;

/// The id of the next object at the start of the previous period and of the present one.
#[derive(Debug, Default)]
pub(super) struct Progress {
    starts: [u64; 2],
    period_start: Option<Instant>,
    next: u64,
}

impl Progress {
    /// Records that the ring buffer holds the objects below `next`.
    pub(super) fn note(&mut self, now: Instant, next: u64) {
        if self.period_start.is_none_or(|start| now >= start + PERIOD) {
            self.starts = [self.starts[1], self.next];
            self.period_start = Some(now);
        }
        self.next = next;
    }

    /// Whether a peer that needs the object `need` next is far ahead.
    pub(super) fn is_far_behind(&self, need: u64) -> bool {
        need.saturating_sub(self.next) > self.next.saturating_sub(self.starts[0]).max(IN_FLIGHT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lead_counts_in_time_at_any_rate() {
        for per_second in [20, 1_000, 100_000] {
            let (mut progress, start) = (Progress::default(), Instant::now());
            for tenths in 0..100 {
                let next = tenths * per_second / 10;
                progress.note(start + Duration::from_millis(100 * tenths), next);
                assert!(progress.is_far_behind(next + 2 * per_second));
                assert!(tenths < 10 || !progress.is_far_behind(next + per_second / 3));
            }
        }
    }
}
