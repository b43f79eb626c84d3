//! Measures how far a node's own subscribers are behind, and fills in the node's lag report (a [`Gauge`]).
//!
//! Objects wait in the track's ring buffer. A subscriber has a *claim* if the publisher of a reliable track waits for it.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::sort;

use super::{CLAIMS_MAX, Gauge, Pace, REPORT_AFTER, Timeline};
use crate::relay::{
    Epochs, Mode, Track,
    epochs::Buffer,
    ring::RingConfig,
    track::{Progress, ReaderId},
};

/// Samples which subscribers of one publication have objects left to read.
///
/// The size of a backlog does not show a bottleneck, because a reliable track's window shrinks to fit its slowest reader. The
/// duration does: a subscriber behind a slow link runs out of objects again and again, and a slow subscriber never does.
#[derive(Debug, Default)]
pub struct LagMeter {
    /// The subscribers that had a backlog at the last sample, each with the start of its unbroken series of such samples.
    behind_since: BTreeMap<ReaderId, Instant>,
}

impl LagMeter {
    /// Takes a sample. Call it several times a second while objects arrive or wait.
    pub fn sample(&mut self, now: Instant, track: &mut Track) {
        let received = track.ring().verified().id;
        let before = std::mem::take(&mut self.behind_since);
        let mut has_lasted = false;
        for subscriber in track.local_progress().filter(|subscriber| subscriber.consumed < received) {
            let since = before.get(&subscriber.reader).copied().unwrap_or(now);
            has_lasted |= since < now;
            self.behind_since.insert(subscriber.reader, since);
        }
        if has_lasted {
            track.close_open_run();
        }
    }

    /// The node's progress. `publisher_waits` comes from the [origin's watch](super::watch::HoldupWatch::publisher_waits).
    #[must_use]
    pub fn gauge(&self, now: Instant, track: &Track, publisher_waits: bool) -> Gauge {
        let received = track.ring().verified().id;
        let mut gauge = Gauge {
            received,
            silence: now.saturating_duration_since(track.silent_since().unwrap_or(now)),
            consumed: received,
            claimed: received,
            publisher_waits,
            timeline: Timeline::of(now, track.ring()),
            ..Gauge::default()
        };
        for subscriber in track.local_progress() {
            gauge.subscribers += 1;
            if subscriber.consumed < gauge.consumed {
                gauge.consumed = subscriber.consumed;
                gauge.backlog_age = backlog_age(now, track, &subscriber);
            }
            let pace = self.pace(now, track, &subscriber);
            if pace > gauge.pace {
                gauge.pace = pace;
                gauge.at_pace = 1;
                gauge.claimed = subscriber.consumed;
            } else if pace == gauge.pace {
                gauge.at_pace += 1;
                gauge.claimed = gauge.claimed.min(subscriber.consumed);
            }
        }
        if track.mode() == Mode::Reliable {
            gauge.stable = Some(track.stable());
            gauge.claims = track.child_claims().collect();
            sort::ascending(&mut gauge.claims);
            gauge.claims.truncate(CLAIMS_MAX);
        }
        gauge
    }

    fn pace(&self, now: Instant, track: &Track, subscriber: &Progress) -> Pace {
        if subscriber.is_cut_off {
            return Pace::CutOff;
        }
        let Some(since) = self.behind_since.get(&subscriber.reader) else { return Pace::KeepsUp };
        let is_behind = subscriber.consumed < track.ring().verified().id;
        if !subscriber.has_claim || !is_behind || now.saturating_duration_since(*since) < REPORT_AFTER {
            return Pace::KeepsUp;
        }
        if now.saturating_duration_since(subscriber.progress_at) >= REPORT_AFTER {
            return Pace::Stalled;
        }
        // By Little's law, the subscriber's rate is its backlog divided by the backlog's age.
        let busy_bytes = RingConfig::default().bytes_max as f64 * backlog_age(now, track, subscriber).as_secs_f64();
        if (track.ring().bytes_from(subscriber.consumed) as f64) < busy_bytes { Pace::Slow } else { Pace::Busy }
    }
}

/// The time for which the subscriber's next object has been at this node.
fn backlog_age(now: Instant, track: &Track, subscriber: &Progress) -> Duration {
    let mut since = track.ring().arrival_of(subscriber.consumed).unwrap_or(now);
    if subscriber.consumed < track.ring().oldest() {
        // The object is evicted, and its arrival time with it.
        since = since.min(subscriber.progress_at);
    }
    now.saturating_duration_since(since)
}

impl Gauge {
    /// Adds the durable subscribers that do not read the current publication: they have finished it, or have not reached it.
    pub fn count_durable_subscribers<B: Buffer>(&mut self, epochs: &Epochs<B>) {
        self.subscribers = self.subscribers.max(epochs.subscribers() as u64);
        let Some(buffer) = epochs.buffer() else { return };
        for (earlier, next) in epochs.archive.backlogs(buffer.epoch()) {
            self.earlier = self.earlier.max(earlier);
            self.consumed = self.consumed.min(next);
            self.catches_up |= earlier > 0 || next < self.received;
        }
    }

    /// The objects at the node that its slowest subscriber has not consumed.
    #[must_use]
    pub const fn unconsumed(&self) -> u64 {
        self.received.saturating_sub(self.consumed).saturating_add(self.earlier)
    }

    /// The objects that the slowest reader at or below this node has not acknowledged, and the time for which the oldest of
    /// them has been here. At the origin, that is the lag of the whole tree. `None` on a live track.
    #[must_use]
    pub fn unacknowledged(now: Instant, track: &Track) -> Option<(u64, Duration)> {
        if track.mode() == Mode::Live {
            return None;
        }
        let objects = track.ring().verified().id.saturating_sub(track.acked());
        let since = track.ring().arrival_of(track.acked()).unwrap_or(now);
        Some((objects, now.saturating_duration_since(since)))
    }
}
