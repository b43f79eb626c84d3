//! Measures a link's throughput while traffic queues for it (a *backlog*).

use std::time::{Duration, Instant};

use super::SAMPLE_EVERY;

/// A backlog must last this long in total, and ends after a break of the same length. A shorter backlog may be a burst, or a
/// child that catches up after a move.
pub(super) const BACKLOG_FOR: Duration = Duration::from_secs(1);

/// A recurring backlog. The connection's buffers hold most of a small window, so even the relay at the bottleneck sees a backlog
/// in only a part of its samples.
#[derive(Debug, Clone, Copy)]
struct Backlog {
    first_seen: Instant,
    last_seen: Instant,
    sampled_at: Instant,
    /// The total time of the samples that have shown the backlog.
    stood: Duration,
    /// Bytes sent since `first_seen`.
    sent: u64,
}

impl Backlog {
    const fn new(now: Instant) -> Self {
        Self { first_seen: now, last_seen: now, sampled_at: now, stood: Duration::ZERO, sent: 0 }
    }
}

/// The present backlog, if there is one.
#[derive(Debug, Default)]
pub(super) struct BacklogMeter(Option<Backlog>);

impl BacklogMeter {
    /// Records a `sample`: the bytes sent, and whether more were waiting. `None` ends the measurement.
    /// Returns the bytes a second each time a backlog has lasted for [`BACKLOG_FOR`].
    pub(super) fn note(&mut self, now: Instant, sample: Option<(u64, bool)>) -> Option<u64> {
        self.0.take_if(|backlog| sample.is_none() || now > backlog.last_seen + BACKLOG_FOR);
        let (sent, is_behind) = sample?;
        let Some(backlog) = &mut self.0 else {
            self.0 = if is_behind { Some(Backlog::new(now)) } else { None };
            return None;
        };
        backlog.sent += sent;
        let interval = now.saturating_duration_since(std::mem::replace(&mut backlog.sampled_at, now));
        if is_behind {
            // A much longer interval is a stall of this node, and says nothing about the link.
            backlog.last_seen = now;
            backlog.stood += interval.min(2 * SAMPLE_EVERY);
        }
        if backlog.stood < BACKLOG_FOR {
            return None;
        }
        let ended = std::mem::replace(backlog, Backlog::new(now));
        Some((ended.sent as f64 / now.duration_since(ended.first_seen).as_secs_f64()) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rates that 10 s of samples yield; `is_behind` selects the samples with a backlog.
    fn rates(is_behind: impl Fn(u32) -> bool) -> Vec<u64> {
        let (mut meter, start) = (BacklogMeter::default(), Instant::now());
        let note = |sample| meter.note(start + SAMPLE_EVERY * sample, Some((1_000, is_behind(sample))));
        (0..=100).filter_map(note).collect()
    }

    #[test]
    fn a_recurring_backlog_is_measured_and_a_burst_is_not() {
        assert_eq!(rates(|_| true), [10_000; 10]);
        assert_eq!(rates(|sample| sample % 10 < 2), [10_000; 2], "buffers hide most of the backlog");
        assert_eq!(rates(|sample| sample % 20 < 8), [0; 0]);
    }
}
