//! A sliding-window rate meter for a track. It also detects whether the track is *unpaced*: published as fast as the network
//! allows.

use std::time::{Duration, Instant};

use banyan_tree::LIGHT_BYTES_PER_S;

use super::{SAMPLE_EVERY, TrackTraffic, recent::Recent};

/// A track is unpaced if its publisher is blocked for at least this long within half a second.
const UNPACED_WAIT_MIN: Duration = Duration::from_millis(250);
/// A track stops being unpaced after its publisher's waits have stayed below this, per half second, for [`PACED_AFTER`].
const PACED_WAIT_MAX: Duration = Duration::from_millis(50);
const PACED_AFTER: Duration = Duration::from_secs(10);
/// The rate of a track that may be heavy is known after this time.
const KNOWN_AFTER: Duration = Duration::from_millis(500);

/// The recent history of one track at this node.
#[derive(Debug, Default)]
pub(super) struct TrackMeter {
    /// The bytes that have arrived, with the start time of each sample. Most encoders send a key frame within this window.
    arrived: Recent<u64, 10_000>,
    rate: Option<u64>,
    /// The publisher's waits of the last half second.
    held: Recent<Duration, 499>,
    /// Whether the track is published as fast as possible.
    pub(super) is_unpaced: bool,
    /// When the publisher last had to wait.
    held_at: Option<Instant>,
    /// The greatest number of children that the track has had at this node.
    children_max: u64,
    /// Bytes sent to all children in the last second.
    sent: Recent<u64, 999>,
    /// The most bytes sent to all children in any one second so far.
    sent_max: u64,
}

impl TrackMeter {
    /// Records the sample for the time from `since` to `now`.
    pub(super) fn note(&mut self, now: Instant, since: Instant, carried: &TrackTraffic) {
        // The window begins with the first object.
        if self.arrived.iter().next().is_some() {
            self.arrived.push(now, since, carried.arrived);
        } else if carried.arrived > 0 {
            self.arrived.push(
                now,
                now.checked_sub(SAMPLE_EVERY / 2).map_or(since, |at| at.max(since)),
                carried.arrived,
            );
        }
        self.rate = self.measure(now);
        self.sent.push(now, now, carried.flows.iter().map(|flow| flow.bytes).sum());
        self.sent_max = self.sent_max.max(self.sent.sum());
        self.children_max = self.children_max.max(carried.flows.len() as u64);
        self.held.push(now, now, carried.held);
        let held = self.held.sum();
        self.is_unpaced |= held >= UNPACED_WAIT_MIN && !carried.flows.is_empty();
        if held >= PACED_WAIT_MAX {
            self.held_at = Some(now);
        }
        // Stay unpaced if only a chain can carry this rate: a flat tree would block the publisher again.
        let is_unheld = self.held_at.is_none_or(|at| now.saturating_duration_since(at) >= PACED_AFTER);
        if self.is_unpaced && is_unheld && self.rate.unwrap_or(0) * self.children_max <= self.sent_max {
            self.is_unpaced = false;
        }
    }

    /// Bytes a second; `None` while a new track may be heavy.
    pub(super) const fn rate(&self) -> Option<u64> {
        self.rate
    }

    /// The bytes that have arrived in the last second.
    pub(super) fn current_rate(&self, now: Instant) -> u64 {
        self.arrived.per_second(now, Duration::from_secs(1))
    }

    /// The mean rate over the window, or a higher rate that has lasted. A source that catches up after a pause does not count as
    /// faster: either the last three seconds include the pause, or the last second excludes the burst.
    fn measure(&self, now: Instant) -> Option<u64> {
        let Some((first, _)) = self.arrived.iter().next() else { return Some(0) };
        let age = now.saturating_duration_since(first);
        if age < KNOWN_AFTER {
            let bytes = self.arrived.sum();
            let is_light = bytes as f64 / age.max(SAMPLE_EVERY).as_secs_f64() < LIGHT_BYTES_PER_S as f64;
            return if is_light { Some(bytes) } else { None };
        }
        let [lasting, window] = [Duration::from_secs(3), age].map(|span| self.arrived.per_second(now, span));
        Some(window.max(lasting.min(self.current_rate(now))))
    }
}
