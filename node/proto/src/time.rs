//! Durations as numbers, for the API's JSON and for messages.

use std::time::{Duration, Instant};

/// A duration as the API shows it: milliseconds with three decimals.
pub fn ms(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}

/// The whole milliseconds from `since` to `now`.
#[must_use]
pub fn age_ms(now: Instant, since: Instant) -> u64 {
    now.saturating_duration_since(since).as_millis().try_into().unwrap_or(u64::MAX)
}
