//! A heartbeat of the core task, for health checks and watchdogs.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

/// A callback that the core task calls at a fixed interval.
#[derive(Clone)]
pub(crate) struct Heartbeat {
    interval: Duration,
    next_beat: Instant,
    beat: Arc<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for Heartbeat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Heartbeat").field("interval", &self.interval).finish_non_exhaustive()
    }
}

impl Heartbeat {
    /// The first beat is due at once.
    pub(crate) fn new(interval: Duration, beat: Arc<dyn Fn() + Send + Sync>) -> Self {
        Self { interval, next_beat: Instant::now(), beat }
    }

    pub(super) const fn next_beat(&self) -> Instant {
        self.next_beat
    }

    pub(super) fn beat_if_due(&mut self, now: Instant) {
        if self.next_beat <= now {
            self.next_beat = now + self.interval;
            (self.beat)();
        }
    }
}
