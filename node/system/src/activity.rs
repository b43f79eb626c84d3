//! Lock-free timestamps and stopwatches that the tasks which move data write, and the node's main task reads.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// Records when bytes arrive from one peer, which shows that the peer is alive.
#[derive(Debug)]
pub struct Activity {
    base: Instant,
    /// The time of the last arrival, in microseconds since `base`.
    last: AtomicU64,
    /// The number of times that bytes have arrived since the last call of `take`.
    times: AtomicU32,
}

impl Default for Activity {
    fn default() -> Self {
        Self { base: Instant::now(), last: AtomicU64::new(0), times: AtomicU32::new(0) }
    }
}

impl Activity {
    /// Records that bytes have arrived.
    pub fn note(&self) {
        let micros = u64::try_from(self.base.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.last.store(micros, Ordering::Relaxed);
        self.times.fetch_add(1, Ordering::Release);
    }

    /// The time at which bytes last arrived, or the creation time if none has.
    pub fn last(&self) -> Instant {
        self.base + Duration::from_micros(self.last.load(Ordering::Relaxed))
    }

    /// The time of the last arrival, and the number of arrivals since the previous call. `None` if there were none.
    pub fn take(&self) -> Option<(Instant, u32)> {
        let times = self.times.swap(0, Ordering::Acquire);
        (times > 0).then(|| (self.last(), times))
    }
}

/// A stopwatch for the current wait and for the total of all waits.
#[derive(Debug)]
pub struct Stopwatch {
    base: Instant,
    /// The start of the current run, in microseconds since `base`, plus one. 0 while the stopwatch is stopped.
    started: AtomicU64,
    /// Microseconds accumulated by earlier runs.
    total: AtomicU64,
}

impl Default for Stopwatch {
    fn default() -> Self {
        Self { base: Instant::now(), started: AtomicU64::new(0), total: AtomicU64::new(0) }
    }
}

impl Stopwatch {
    fn micros(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.base).as_micros()).unwrap_or(u64::MAX - 1)
    }

    /// Starts the stopwatch at `at`, unless it is running.
    pub fn start(&self, at: Instant) {
        let _ = self.started.compare_exchange(0, self.micros(at) + 1, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Stops the stopwatch at `at`.
    pub fn stop(&self, at: Instant) {
        let started = self.started.swap(0, Ordering::Relaxed);
        if started > 0 {
            self.total.fetch_add(self.micros(at).saturating_sub(started - 1), Ordering::Relaxed);
        }
    }

    /// Whether it has been started, and not stopped since.
    pub fn is_running(&self) -> bool {
        self.started.load(Ordering::Relaxed) > 0
    }

    /// The duration of the current run.
    pub fn current_run(&self, now: Instant) -> Duration {
        match self.started.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            started => Duration::from_micros(self.micros(now).saturating_sub(started - 1)),
        }
    }

    /// The total duration of all runs.
    pub fn total(&self, now: Instant) -> Duration {
        Duration::from_micros(self.total.load(Ordering::Relaxed)) + self.current_run(now)
    }
}
