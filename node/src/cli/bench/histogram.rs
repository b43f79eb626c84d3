//! An HDR histogram with an exact maximum. Its quantiles are accurate to 1 %, in 58 KiB.

/// The number of significant decimal digits of each value.
const DIGITS: u8 = 2;

/// A histogram.
#[derive(Debug, Clone)]
pub(super) struct Histogram {
    counts: hdrhistogram::Histogram<u64>,
    max: Option<u64>,
}

impl Default for Histogram {
    fn default() -> Self {
        let counts = hdrhistogram::Histogram::new_with_max(u64::MAX, DIGITS).expect("the range is valid");
        Self { counts, max: None }
    }
}

impl Histogram {
    pub(super) fn record(&mut self, value: u64) {
        self.counts.saturating_record(value);
        self.max = self.max.max(Some(value));
    }

    /// Adds the counts of `other`.
    pub(super) fn merge(&mut self, other: &Self) {
        self.counts.add(&other.counts).expect("both have the same range");
        self.max = self.max.max(other.max);
    }

    /// The percentile `percent`, by nearest rank. `None` if nothing was recorded.
    pub(super) fn percentile(&self, percent: u8) -> Option<u64> {
        Some(self.counts.value_at_percentile(percent.into()).min(self.max?))
    }

    /// The largest recorded value. `None` if nothing was recorded.
    pub(super) const fn max(&self) -> Option<u64> {
        self.max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_by_nearest_rank() {
        let mut histogram = Histogram::default();
        assert_eq!((histogram.percentile(50), histogram.max()), (None, None));
        for value in (1..=60).rev() {
            histogram.record(value);
        }
        assert_eq!([0, 50, 99, 100].map(|percent| histogram.percentile(percent)), [1, 30, 60, 60].map(Some));
        let mut other = Histogram::default();
        other.record(1_000_000);
        other.merge(&histogram);
        assert_eq!(
            (other.percentile(50), other.percentile(100), other.max()),
            (Some(31), Some(1_000_000), Some(1_000_000))
        );
    }

    #[test]
    fn ends_of_the_range_are_counted() {
        let mut histogram = Histogram::default();
        histogram.record(0);
        histogram.record(u64::MAX);
        assert_eq!((histogram.percentile(50), histogram.max()), (Some(0), Some(u64::MAX)));
        assert!(histogram.percentile(100) > Some(u64::MAX / 100 * 99));
    }
}
