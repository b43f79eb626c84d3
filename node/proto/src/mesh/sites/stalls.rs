//! Measures the scheduling stalls of this process while a survey runs.
//!
//! Echoes are timed in user space, so a node that waits for a processor looks like one behind a queue. The node itself can tell
//! the two apart: its own timers are late too.

use std::time::{Duration, Instant};

/// The interval of the timer. Lateness below this is ordinary scheduling.
const TICK: Duration = Duration::from_millis(20);
/// The timer runs for this long after the last echo.
const WATCH_FOR: Duration = Duration::from_secs(1);

/// The timer, and its latest delay.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// The next tick, and the time at which the timer stops.
    timer: Option<(Instant, Instant)>,
    /// The latest stall, and when it ended.
    latest: Option<(Duration, Instant)>,
}

impl Stalls {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.timer.map(|(tick, _)| tick)
    }

    /// Keeps the timer running. Returns the stall that has just ended, for which a message may have waited unread, or zero.
    pub(super) fn watch(&mut self, now: Instant) -> Duration {
        // After a stall, the messages that have arrived meanwhile are handled before the timer.
        self.on_timeout(now);
        self.timer = Some((self.deadline().unwrap_or(now + TICK), now + WATCH_FOR));
        self.latest.filter(|(_, ended)| now < *ended + TICK).map_or(Duration::ZERO, |(stall, _)| stall)
    }

    pub(super) fn on_timeout(&mut self, now: Instant) {
        let Some((tick, until)) = self.timer.take_if(|(tick, _)| *tick <= now) else { return };
        let late = now.saturating_duration_since(tick);
        if late >= TICK {
            // The stall may have begun right after the tick before.
            self.latest = Some((late + TICK, now));
        }
        if now < until {
            self.timer = Some((now + TICK, until));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_timer_shows_a_stall_for_one_tick() {
        let (mut stalls, start) = (Stalls::default(), Instant::now());
        assert_eq!(stalls.watch(start), Duration::ZERO);
        assert_eq!(stalls.watch(start + TICK + TICK / 2), Duration::ZERO);
        assert!(stalls.watch(start + 6 * TICK) >= 4 * TICK);
        assert!(stalls.watch(start + 6 * TICK + TICK / 2) >= 4 * TICK);
        assert_eq!(stalls.watch(start + 7 * TICK), Duration::ZERO);
        while let Some(tick) = stalls.deadline() {
            stalls.on_timeout(tick);
        }
        assert_eq!(stalls.watch(start + 2 * WATCH_FOR), Duration::ZERO);
    }
}
