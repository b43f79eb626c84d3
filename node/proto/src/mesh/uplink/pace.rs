//! The rate of a track, and whether it is *unpaced*: published as fast as the network allows.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::{Carried, recent::Recent};

/// A track is unpaced if its publisher is blocked for at least this long within half a second.
const UNPACED_WAIT_MIN: Duration = Duration::from_millis(250);
/// A track stops being unpaced after its publisher's waits have stayed below this, per half second, for [`PACED_AFTER`].
const PACED_WAIT_MAX: Duration = Duration::from_millis(50);
const PACED_AFTER: Duration = Duration::from_secs(10);
/// A track's rate is that of the busiest second in a window of this many seconds. Most encoders send a key frame that often.
const RATE_WINDOW_SECONDS: usize = 10;
/// The current, incomplete second counts towards the rate once this much of it has passed.
const PARTIAL_SECOND_MIN: Duration = Duration::from_millis(500);

/// Bytes of the last 300 ms. Used during a track's first second, since a source may start slowly.
type Newest = Recent<u64, 300>;

/// The recent history of one track at this node.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// For each of the last seconds: `(start time, bytes that arrived)`.
    seconds: VecDeque<(Instant, u64)>,
    newest: Newest,
    /// The publisher's waits of the last half second.
    held: Recent<Duration, 499>,
    /// Whether the track is published as fast as possible.
    pub(super) is_unpaced: bool,
    /// When the publisher last had to wait.
    held_at: Option<Instant>,
    /// The greatest number of children that the track has had at this node.
    children_max: u64,
    /// Bytes sent to all children in the current second.
    sent: u64,
    /// The most bytes sent to all children in any one second so far.
    sent_max: u64,
}

impl Pace {
    /// Records the sample for the time from `since` to `now`.
    pub(super) fn note(&mut self, now: Instant, since: Instant, carried: &Carried) {
        self.newest.push(now, since, carried.arrived);
        match self.seconds.back_mut() {
            Some((begun, bytes)) if now.saturating_duration_since(*begun) <= Duration::from_secs(1) => {
                *bytes += carried.arrived;
            }
            // The first second begins with the first object.
            None if carried.arrived == 0 => {}
            _ => {
                if self.seconds.len() == RATE_WINDOW_SECONDS {
                    self.seconds.pop_front();
                }
                self.seconds.push_back((since, carried.arrived));
                self.sent = 0;
            }
        }
        self.sent += carried.flows.iter().map(|flow| flow.bytes).sum::<u64>();
        self.sent_max = self.sent_max.max(self.sent);
        self.children_max = self.children_max.max(carried.flows.len() as u64);
        self.held.push(now, now, carried.held);
        let held = self.held.sum();
        self.is_unpaced |= held >= UNPACED_WAIT_MIN && !carried.flows.is_empty();
        if held >= PACED_WAIT_MAX {
            self.held_at = Some(now);
        }
        // Stay unpaced if only a chain can carry this rate: a flat tree would block the publisher again.
        let is_unheld = self.held_at.is_none_or(|at| now.saturating_duration_since(at) >= PACED_AFTER);
        if self.is_unpaced && is_unheld && self.rate(now) * self.children_max <= self.sent_max {
            self.is_unpaced = false;
        }
    }

    /// Bytes in the busiest second. The current second is extrapolated.
    pub(super) fn rate(&self, now: Instant) -> u64 {
        let rate = |(begun, bytes): &(Instant, u64)| {
            let took = now.saturating_duration_since(*begun).min(Duration::from_secs(1));
            if took < PARTIAL_SECOND_MIN { 0 } else { (*bytes as f64 / took.as_secs_f64()) as u64 }
        };
        let known = self.seconds.iter().map(rate).max().unwrap_or(0);
        if known == 0 || self.seconds.len() > 1 {
            return known;
        }
        let since = self.newest.iter().next().map_or(now, |(since, _)| since);
        let took = now.saturating_duration_since(since).max(Newest::SPAN);
        known.max((self.newest.sum() as f64 / took.as_secs_f64()) as u64)
    }
}
