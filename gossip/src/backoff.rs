//! Exponential backoff.

use std::time::Duration;

/// The delay after `failures` failures: `first`, doubled for each failure, at most `longest`.
#[must_use]
pub fn backoff((first, longest): (Duration, Duration), failures: u32) -> Duration {
    first.saturating_mul(1 << failures.min(20)).min(longest)
}

/// A [`backoff`] that counts its failures.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    range: (Duration, Duration),
    failures: u32,
}

impl Backoff {
    /// Creates a backoff with no failures yet. `range` is (first wait, longest wait).
    #[must_use]
    pub const fn new(range: (Duration, Duration)) -> Self {
        Self { range, failures: 0 }
    }

    /// The present wait.
    #[must_use]
    pub fn wait(&self) -> Duration {
        backoff(self.range, self.failures)
    }

    /// Doubles the wait.
    pub const fn fail(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Returns to the first wait.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }
}
