//! Stall detection: measures the pauses between the calls of a state machine. With regular calls, a long pause shows that the
//! process was stalled.

use std::time::{Duration, Instant};

use banyan_topics::Now;

/// A stall of this length counts as a system sleep. Shorter stalls come from load, and suppress no problems.
const SLEEP_MIN: Duration = Duration::from_secs(5);

/// Remembers the time of the last call.
#[derive(Debug)]
pub struct StallDetector {
    last: Now,
    /// When the last sleep has ended.
    woken: Option<Instant>,
}

impl StallDetector {
    /// A detector whose last call was at `now`.
    pub const fn new(now: Now) -> Self {
        Self { last: now, woken: None }
    }

    /// Notes a call. If the pause since the last one is longer than `limit`, returns when that pause has begun.
    pub fn stall_start(&mut self, now: Now, limit: Duration) -> Option<Instant> {
        let last = std::mem::replace(&mut self.last, now);
        // The monotonic clock stands still while a machine is suspended.
        let pause = (now.at - last.at).max(Duration::from_micros(now.unix_us.saturating_sub(last.unix_us)));
        if pause >= SLEEP_MIN {
            self.woken = Some(now.at);
        }
        if pause > limit { Some(now.at.checked_sub(pause).unwrap_or(last.at)) } else { None }
    }

    /// Whether a sleep has ended less than `time` before the last call.
    pub(super) fn has_woken_within(&self, time: Duration) -> bool {
        self.woken.is_some_and(|woken| self.last.at < woken + time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_shows_on_either_clock_and_a_clock_that_is_set_back_hides_none() {
        let start = Instant::now();
        let at = |seconds, unix_s: u64| Now { at: start + Duration::from_secs(seconds), unix_us: unix_s * 1_000_000 };
        let mut stalls = StallDetector::new(at(0, 100));
        let pause = |now: Now| Some((now.at - stalls.stall_start(now, Duration::from_secs(2))?).as_secs());
        assert_eq!([at(1, 101), at(9, 50), at(10, 55)].map(pause), [None, Some(8), Some(5)]);
    }

    #[test]
    fn only_a_long_stall_is_a_sleep() {
        let start = Instant::now();
        let at = |seconds: u64| Now { at: start + Duration::from_secs(seconds), unix_us: seconds * 1_000_000 };
        let mut stalls = StallDetector::new(at(0));
        for (seconds, is_stall, has_woken) in [(3, true, false), (60, true, true), (61, false, true), (64, true, false)]
        {
            assert_eq!(stalls.stall_start(at(seconds), Duration::from_secs(2)).is_some(), is_stall);
            assert_eq!(stalls.has_woken_within(Duration::from_secs(2)), has_woken, "{seconds}");
        }
    }
}
