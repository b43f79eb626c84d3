//! A rate limit for a warning that repeats while its cause lasts, as when a process is out of files.

use std::time::{Duration, Instant};

use crate::logging;

/// The minimum interval between two log lines of one warning.
const INTERVAL: Duration = Duration::from_secs(60);

/// The occurrences of one warning.
#[derive(Debug, Default)]
pub struct Repeats {
    logged: Option<Instant>,
    times: u64,
}

impl Repeats {
    /// Counts an occurrence. If a log line is due, returns the number of occurrences since the last line.
    pub fn count(&mut self, now: Instant) -> Option<u64> {
        self.times += 1;
        if self.logged.is_some_and(|at| now < at + INTERVAL) {
            return None;
        }
        self.logged = Some(now);
        Some(std::mem::take(&mut self.times))
    }

    /// Counts a failure to accept `what`, and logs the failure if a line is due.
    pub fn warn_of_accept(&mut self, what: &str, error: &std::io::Error) {
        if let Some(times) = self.count(Instant::now()) {
            logging::warn!(%error, times, "cannot accept {what}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_occurrence_is_logged_at_once_and_later_ones_are_summed() {
        let (start, mut repeats) = (Instant::now(), Repeats::default());
        let lines: Vec<u64> = (0..=20).filter_map(|tenth| repeats.count(start + INTERVAL * tenth / 10)).collect();
        assert_eq!(lines, [1, 10, 10]);
    }
}
