//! Distinguishes a camera's reboot from an outage worth reporting, by the total downtime in a sliding window. No IO.

use std::collections::VecDeque;

use banyan_runtime::video::SHORT_OUTAGE;

/// Outages within this time are added up, so that a camera that fails again and again is not taken for rebooting.
const WINDOW_MS: u64 = 3_600_000;

/// The recent outages of one source.
#[derive(Debug, Default)]
pub(super) struct Outages {
    /// The end of each as a Unix time in milliseconds, and its length in seconds. Their sum is short, which bounds their number.
    recent: VecDeque<(u64, u64)>,
}

impl Outages {
    /// Notes an outage of `length_s` that has ended at `end_ms`. Returns the sum of the recent ones, if that is long.
    pub(super) fn add(&mut self, end_ms: u64, length_s: u64) -> Option<u64> {
        self.recent.retain(|(earlier_ms, _)| end_ms.saturating_sub(*earlier_ms) < WINDOW_MS);
        self.recent.push_back((end_ms, length_s.max(1)));
        let sum_s = self.recent.iter().map(|(_, length_s)| *length_s).fold(0, u64::saturating_add);
        if sum_s < SHORT_OUTAGE.as_secs() {
            return None;
        }
        self.recent.clear();
        Some(sum_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reboots_are_long_only_when_they_add_up_within_an_hour() {
        for (interval_ms, fourth) in [(600_000, Some(132)), (WINDOW_MS, None)] {
            let mut outages = Outages::default();
            assert_eq!([1, 2, 3, 4, 5].map(|n| outages.add(n * interval_ms, 33)), [None, None, None, fourth, None]);
        }
        assert_eq!(Outages::default().add(0, 150), Some(150));
    }
}
