//! How each child fared of late, and how fast a track is published.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::{Carried, Flow};

/// A child that is so far behind, and does not catch up, lags.
pub(super) const LATE: Duration = Duration::from_millis(200);
/// Who is that much less behind than [`COURSE`] ago catches up.
const GAIN: Duration = Duration::from_millis(15);
pub(super) const COURSE: Duration = Duration::from_millis(500);
/// Who is behind for this part of what the ring holds is at its end.
const END: f64 = 0.9;
/// Bytes that a new connection takes before any of them need be on their way: they tell nothing of the uplink.
const BUFFER_BYTES: u64 = 128 * 1024;
/// A publisher that has to wait for this part of [`COURSE`] publishes as fast as it goes.
const HELD: f64 = 0.5;
/// It does no longer once it had to wait for less than a tenth for so long, if its rate fits the tree that it had before.
const UNHELD_FOR: Duration = Duration::from_secs(10);
/// The moments that count as long as a track has no whole second behind it.
const NEWEST: Duration = Duration::from_millis(300);
/// A rate is that of the busiest second of so many.
const SECONDS: usize = 10;

impl Flow {
    /// Whether older objects are let go about as fast as it gets them, so that it never comes much closer.
    fn is_at_end(&self) -> bool {
        self.reach.is_some_and(|reach| self.behind >= reach.mul_f64(END))
    }
}

/// A child's way of late.
#[derive(Debug, Default)]
pub(super) struct Course {
    /// How far it was behind, the newest last.
    behind: VecDeque<(Instant, Duration)>,
    /// Bytes that it got of late.
    got: VecDeque<(Instant, u64)>,
    /// Since when it lags.
    pub(super) lags: Option<Instant>,
    /// Bytes that were taken to fill buffers.
    buffered: u64,
}

impl Course {
    /// `need`: bytes a second that the track sends to each child; 0 if that is unknown. Returns the bytes that went out.
    pub(super) fn note(&mut self, now: Instant, flow: &Flow, need: u64) -> u64 {
        let older = |at: &Instant, time: Duration| now.saturating_duration_since(*at) > time;
        while self.behind.front().is_some_and(|(at, _)| older(at, COURSE)) {
            self.behind.pop_front();
        }
        while self.got.front().is_some_and(|(at, _)| older(at, Duration::from_secs(1))) {
            self.got.pop_front();
        }
        let bytes = self.count(flow.bytes);
        self.got.push_back((now, bytes));
        let before = self.behind.front().map_or(Duration::ZERO, |(_, behind)| *behind);
        let behind = flow.behind;
        self.behind.push_back((now, behind));
        let stuck = flow.is_at_end() && (need == 0 || self.rate() <= need);
        let lags = behind >= LATE && (stuck || behind + GAIN > before);
        self.lags = lags.then(|| self.lags.unwrap_or(now));
        bytes
    }

    /// Whether it is behind, even if it is catching up at the moment.
    pub(super) fn is_late(&self) -> bool {
        self.behind.back().is_some_and(|(_, behind)| *behind >= LATE)
    }

    /// Bytes that it got in the last second.
    pub(super) fn rate(&self) -> u64 {
        self.got.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Of the bytes that a connection took, those that went out.
    fn count(&mut self, bytes: u64) -> u64 {
        let kept = bytes.min(BUFFER_BYTES - self.buffered);
        self.buffered += kept;
        bytes - kept
    }
}

/// The rate of a track: bytes of each of the last seconds.
#[derive(Debug, Default)]
pub(super) struct Pace {
    seconds: VecDeque<(Instant, u64)>,
    /// Bytes of the last moments, which tell more as long as there was no whole second: a source may take a while to flow.
    newest: VecDeque<(Instant, u64)>,
    /// For how long the publisher waited of late.
    held: VecDeque<(Instant, Duration)>,
    /// Since when the track is published as fast as it goes, and when the publisher last had to wait.
    pub(super) flat_out: Option<Instant>,
    held_at: Option<Instant>,
    /// Most children that the track had here.
    children_max: u64,
    /// Bytes that they got in the second that is under way, and in the busiest of all.
    sent: u64,
    sent_max: u64,
}

impl Pace {
    pub(super) fn note(&mut self, now: Instant, since: Instant, carried: &Carried) {
        while self.newest.front().is_some_and(|(at, _)| now.saturating_duration_since(*at) > NEWEST) {
            self.newest.pop_front();
        }
        self.newest.push_back((since, carried.arrived));
        match self.seconds.back_mut() {
            Some((begun, bytes)) if now.saturating_duration_since(*begun) <= Duration::from_secs(1) => {
                *bytes += carried.arrived;
            }
            // The first second begins with the first object.
            None if carried.arrived == 0 => {}
            _ => {
                if self.seconds.len() == SECONDS {
                    self.seconds.pop_front();
                }
                self.seconds.push_back((since, carried.arrived));
                self.sent = 0;
            }
        }
        self.sent += carried.flows.iter().map(|flow| flow.bytes).sum::<u64>();
        self.sent_max = self.sent_max.max(self.sent);
        self.children_max = self.children_max.max(carried.flows.len() as u64);
        while self.held.front().is_some_and(|(at, _)| now.saturating_duration_since(*at) >= COURSE) {
            self.held.pop_front();
        }
        self.held.push_back((now, carried.held));
        let held: Duration = self.held.iter().map(|(_, held)| *held).sum();
        if held >= COURSE.mul_f64(HELD) && !carried.flows.is_empty() {
            self.flat_out.get_or_insert(now);
        }
        if held >= COURSE.mul_f64(0.1) {
            self.held_at = Some(now);
        }
        // If only the chain carries it, the tree would be flattened, hold the publisher up, and become a chain again.
        let is_unheld = self.held_at.is_none_or(|at| now.saturating_duration_since(at) >= UNHELD_FOR);
        if self.flat_out.is_some() && is_unheld && self.rate(now) * self.children_max <= self.sent_max {
            self.flat_out = None;
        }
    }

    /// Bytes in the busiest second. The second that is under way counts as what it will come to.
    pub(super) fn rate(&self, now: Instant) -> u64 {
        let second = Duration::from_secs(1);
        let rate = |(begun, bytes): &(Instant, u64)| {
            let took = now.saturating_duration_since(*begun).min(second);
            if took < COURSE { 0 } else { (*bytes as f64 / took.as_secs_f64()) as u64 }
        };
        let known = self.seconds.iter().map(rate).max().unwrap_or(0);
        if known == 0 || self.seconds.len() > 1 {
            return known;
        }
        let bytes: u64 = self.newest.iter().map(|(_, bytes)| bytes).sum();
        let since = self.newest.front().map_or(now, |(since, _)| *since);
        known.max((bytes as f64 / now.saturating_duration_since(since).max(NEWEST).as_secs_f64()) as u64)
    }
}
