//! Measures the pauses between the calls of a state machine. With regular calls, a long pause shows that the process was stalled.

use std::time::{Duration, Instant};

use banyan_topics::Now;

/// The time of the last call.
#[derive(Debug)]
pub struct Pulse(Now);

impl Pulse {
    /// A pulse whose last call was at `now`.
    pub const fn new(now: Now) -> Self {
        Self(now)
    }

    /// Notes a call. If the pause since the last one is longer than `limit`, returns when that pause has begun.
    pub fn stall_start(&mut self, now: Now, limit: Duration) -> Option<Instant> {
        let last = std::mem::replace(&mut self.0, now);
        // The monotonic clock stands still while a machine is suspended.
        let pause = (now.at - last.at).max(Duration::from_micros(now.unix_us.saturating_sub(last.unix_us)));
        if pause > limit { Some(now.at.checked_sub(pause).unwrap_or(last.at)) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_shows_on_either_clock_and_a_clock_that_is_set_back_hides_none() {
        let start = Instant::now();
        let at = |seconds, unix_s: u64| Now { at: start + Duration::from_secs(seconds), unix_us: unix_s * 1_000_000 };
        let mut pulse = Pulse::new(at(0, 100));
        let pause = |now: Now| Some((now.at - pulse.stall_start(now, Duration::from_secs(2))?).as_secs());
        assert_eq!([at(1, 101), at(9, 50), at(10, 55)].map(pause), [None, Some(8), Some(5)]);
    }
}
