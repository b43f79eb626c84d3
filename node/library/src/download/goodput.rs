//! The goodput of a source, as an exponentially weighted moving average: bytes per second while requests are outstanding.

use std::time::{Duration, Instant};

/// Busy time covered by one sample.
const SAMPLE: Duration = Duration::from_millis(100);
/// Time constants of the average for a rising and a falling rate. It falls faster, so that requests to a failing source
/// are cancelled soon.
const RISE_TIME_CONSTANT: Duration = Duration::from_millis(400);
const FALL_TIME_CONSTANT: Duration = Duration::from_millis(200);

/// An exponentially weighted moving average.
#[derive(Debug, Clone, Default)]
pub(super) struct Goodput {
    rate: Option<f64>,
    sample_bytes: u64,
    sample_time: Duration,
    /// Start of the busy time that is not yet in `sample_time`; `None` while idle.
    busy_since: Option<Instant>,
}

impl Goodput {
    /// Counts received bytes.
    pub(super) const fn add(&mut self, bytes: u32) {
        self.sample_bytes += bytes as u64;
    }

    /// Accounts for the time up to `now`, and updates the rate if a sample is complete. `busy`: whether the time from
    /// now on counts.
    pub(super) fn settle(&mut self, now: Instant, busy: bool) {
        if let Some(since) = self.busy_since {
            self.sample_time += now.saturating_duration_since(since);
        }
        self.busy_since = busy.then_some(now);
        if self.sample_time < SAMPLE {
            return;
        }
        let seconds = self.sample_time.as_secs_f64();
        let sample = self.sample_bytes as f64 / seconds;
        self.rate = Some(match self.rate {
            None => sample,
            Some(rate) => {
                let inertia = if sample > rate { RISE_TIME_CONSTANT } else { FALL_TIME_CONSTANT };
                sample + (rate - sample) * (-seconds / inertia.as_secs_f64()).exp()
            }
        });
        (self.sample_bytes, self.sample_time) = (0, Duration::ZERO);
    }

    /// Bytes per second, at least 1; `None` before the first sample.
    pub(super) fn rate(&self) -> Option<f64> {
        self.rate.map(|rate| rate.max(1.0))
    }

    /// The time needed to receive `bytes` at the current rate.
    pub(super) fn time(&self, bytes: u64) -> Option<Duration> {
        self.rate().map(|rate| Duration::from_secs_f64((bytes as f64 / rate).min(1e9)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_busy_time_counts_and_a_drop_shows_soon() {
        let mut now = Instant::now();
        let mut goodput = Goodput::default();
        let mut step = |bytes: u32, busy| {
            goodput.add(bytes);
            now += Duration::from_millis(50);
            goodput.settle(now, busy);
            goodput.rate()
        };
        assert_eq!(step(0, true), None);
        assert_eq!(step(5_000, true), None);
        let near = |rate: Option<f64>, expected: f64| (rate.expect("measured") / expected - 1.0).abs() < 0.01;
        assert!(near(step(5_000, false), 100_000.0));
        // Idle.
        assert!(near(step(0, false), 100_000.0));
        assert!(near(step(0, true), 100_000.0));
        // A quarter of the rate is reached to a tenth within 0.7 s.
        for _ in 0..14 {
            step(1_250, true);
        }
        assert!(step(1_250, true).expect("measured") < 27_500.0);
        for _ in 0..100 {
            step(0, true);
        }
        assert_eq!(step(0, true), Some(1.0));
    }
}
