//! Slow-consumer detection: when a local subscriber of a live track without start points (key frames) skips to the newest
//! object.
//!
//! Its *lag* is the time between the arrivals of its next object and of the newest one, so a burst is no lag. Lag alone is no
//! reason to skip: a subscriber that has stalled, or has begun with old objects, may catch up.

use std::time::{Duration, Instant};

/// A slow subscriber no longer counts as slow after this multiple of the limit without a skip.
const MEMORY_FACTOR: u32 = 5;

/// How a local subscriber keeps up.
#[derive(Debug, Default, Clone, Copy)]
pub(super) enum Pace {
    #[default]
    InTime,
    /// It had this lag beyond the limit at this time.
    Late { at: Instant, lag: Duration },
    /// It has read on without catching up. It skips at half of the limit; its buffers account for the rest.
    Slow { skipped_at: Instant },
}

impl Pace {
    /// Notes the subscriber's `lag` as it asks for an object, and returns whether it must skip.
    pub(super) fn must_skip(&mut self, now: Instant, lag: Duration, limit: Duration) -> bool {
        let age = |at| now.saturating_duration_since(at);
        let is_close = lag <= limit / 2;
        let must_skip = match *self {
            Self::InTime => false,
            Self::Late { at, lag: before } => age(at) >= limit / 4 && lag >= before,
            Self::Slow { .. } => !is_close,
        };
        *self = match *self {
            _ if must_skip => Self::Slow { skipped_at: now },
            Self::Slow { skipped_at } if age(skipped_at) > limit.saturating_mul(MEMORY_FACTOR) => Self::InTime,
            Self::Late { .. } if is_close => Self::InTime,
            Self::Late { at, .. } if age(at) >= limit && lag > limit => Self::Late { at: now, lag },
            Self::InTime if lag > limit => Self::Late { at: now, lag },
            same => same,
        };
        must_skip
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);
    /// The time between two objects of the track.
    const INTERVAL: Duration = Duration::from_millis(10);

    /// The skips and the last lag of a subscriber that begins with `lag`, and takes `each` for each of 5,000 objects.
    fn read(mut lag: Duration, each: Duration) -> (usize, Duration) {
        let (mut pace, mut now, mut skips) = (Pace::default(), Instant::now(), 0);
        for _ in 0..5000 {
            now += each;
            lag = (lag + each).saturating_sub(INTERVAL);
            if pace.must_skip(now, lag, LIMIT) {
                (lag, skips) = (Duration::ZERO, skips + 1);
            }
        }
        (skips, lag)
    }

    #[test]
    fn a_subscriber_that_catches_up_never_skips() {
        for each_ms in 0..10 {
            assert_eq!(read(10 * LIMIT, Duration::from_millis(each_ms)).0, 0, "{each_ms} ms");
        }
    }

    #[test]
    fn a_subscriber_that_stays_behind_skips_however_slow_it_is() {
        for each_ms in [11, 20, 200, 3000, 60_000] {
            let (skips, lag) = read(Duration::ZERO, Duration::from_millis(each_ms));
            assert!(skips > 0 && lag <= LIMIT / 2, "{each_ms} ms: {skips} skips, {lag:?}");
        }
    }
}
