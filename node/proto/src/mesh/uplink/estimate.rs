//! The estimate of the uplink: a rate with its source and its age, and the time at which it is probed again.
//!
//! Noise usually makes an uplink look slower than it is. So while tracks flow, only a full uplink lowers the estimate, and a
//! doubtful estimate is probed again. After the last track that needs the estimate, a probe of the idle links corrects it.

use std::time::{Duration, Instant};

use banyan_gossip::unstable::Backoff;

/// Observed traffic, or a probe of idle links, raises the estimate only if it exceeds the estimate by this factor. Probes beside
/// tracks are less precise, so they need the greater `PROBE_RAISE_FACTOR`.
const TRAFFIC_RAISE_FACTOR: f64 = 1.25;
pub(super) const PROBE_RAISE_FACTOR: f64 = 1.5;
/// Initial and maximum backoff before a doubtful estimate is probed again.
const REPROBE_BACKOFF: (Duration, Duration) = (Duration::from_secs(4), Duration::from_secs(20));
/// After this many probes have confirmed a lowered estimate, the earlier peak is forgotten.
const AGREEING_MAX: u32 = 8;

/// The evidence for an estimate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The rate of a probe, plus the concurrent traffic.
    Probed,
    /// The rate of a probe while the links are nearly idle.
    Idle,
    /// The traffic of a full uplink.
    Saturated,
    /// Traffic that has exceeded the former estimate: a lower bound.
    Carried,
    /// An estimate from before a restart. It limits the children, but is no evidence for more, and the next probe replaces it.
    Remembered,
    /// The setting `uplink`, which nothing replaces.
    Configured,
}

impl Source {
    const fn is_probe(self) -> bool {
        matches!(self, Self::Probed | Self::Idle)
    }
}

/// Bytes a second that the uplink carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Estimate {
    pub(super) rate: u64,
    pub(super) source: Source,
    /// The time of the last measurement that made or confirmed the estimate.
    pub(super) at: Instant,
}

/// The estimate, and the reasons to doubt it.
#[derive(Debug)]
pub(super) struct Capacity {
    estimate: Option<Estimate>,
    /// The greatest rate that the uplink has carried.
    peak: u64,
    /// Probes in a row that have agreed with the estimate.
    agreeing_probes: u32,
    retry: Backoff,
}

impl Default for Capacity {
    fn default() -> Self {
        Self { estimate: None, peak: 0, agreeing_probes: 0, retry: Backoff::new(REPROBE_BACKOFF) }
    }
}

impl Capacity {
    pub(super) const fn estimate(&self) -> Option<Estimate> {
        self.estimate
    }

    pub(super) fn rate(&self) -> Option<u64> {
        self.estimate.map(|estimate| estimate.rate)
    }

    /// The greatest rate that the uplink has carried.
    pub(super) const fn peak(&self) -> u64 {
        self.peak
    }

    fn is_configured(&self) -> bool {
        self.estimate.is_some_and(|known| known.source == Source::Configured)
    }

    pub(super) fn is_remembered(&self) -> bool {
        self.estimate.is_some_and(|known| known.source == Source::Remembered)
    }

    /// The estimate, if it is worth keeping across a restart.
    pub(super) fn lasting(&self) -> Option<u64> {
        if self.is_configured() || self.is_below_peak() { None } else { self.rate() }
    }

    /// Forgets everything but a configured rate.
    pub(super) fn forget(&mut self) {
        if !self.is_configured() {
            *self = Self::default();
        }
    }

    /// Records a measurement. Returns whether it replaced the estimate.
    pub(super) fn update(&mut self, now: Instant, rate: u64, source: Source) -> bool {
        let corrects_probe =
            self.estimate.is_some_and(|known| known.source == Source::Probed && self.is_plausible(rate, known.rate));
        let is_taken = match source {
            Source::Configured => true,
            _ if self.is_configured() => false,
            Source::Saturated => true,
            Source::Remembered => self.estimate.is_none(),
            Source::Probed | Source::Idle if self.is_remembered() => rate > 0,
            Source::Carried => self.exceeds(rate, TRAFFIC_RAISE_FACTOR) == Some(true),
            Source::Probed => rate > 0 && self.exceeds(rate, PROBE_RAISE_FACTOR) != Some(false),
            Source::Idle => corrects_probe || self.exceeds(rate, TRAFFIC_RAISE_FACTOR) == Some(true),
        };
        if !source.is_probe() && source != Source::Remembered {
            self.peak = self.peak.max(rate);
        }
        if is_taken {
            self.estimate = Some(Estimate { rate, source, at: now });
            self.agreeing_probes = 0;
            if !self.is_below_peak() {
                self.retry.reset();
            }
        } else if source.is_probe()
            && let Some(estimate) = self.estimate.as_mut()
        {
            estimate.at = now;
            self.agreeing_probes += 1;
            self.retry.fail();
            if self.agreeing_probes >= AGREEING_MAX {
                self.peak = estimate.rate;
            }
        }
        is_taken
    }

    /// Whether `rate` is more than `factor` times the estimate; `None` without an estimate.
    fn exceeds(&self, rate: u64, factor: f64) -> Option<bool> {
        self.estimate.map(|known| rate as f64 > factor * known.rate as f64)
    }

    /// Whether `rate` may correct the probed estimate `known`.
    /// A probe beside tracks can measure twice the link. A fall to a third, or far below past traffic, is a bad moment.
    fn is_plausible(&self, rate: u64, known: u64) -> bool {
        rate > known / 3 && self.peak as f64 <= TRAFFIC_RAISE_FACTOR * rate as f64
    }

    /// Whether the estimate is doubtful: the uplink has carried much more.
    fn is_below_peak(&self) -> bool {
        self.rate().is_some_and(|rate| self.peak as f64 > PROBE_RAISE_FACTOR * rate as f64)
    }

    /// Whether a probe has agreed with the estimate, and the uplink has never carried much more. Two probes beside tracks do
    /// not confirm each other.
    pub(super) fn is_confirmed(&self) -> bool {
        let is_exact = self.estimate.is_some_and(|known| known.source != Source::Probed);
        self.is_configured() || self.agreeing_probes > 0 && !self.is_below_peak() && is_exact
    }

    /// Whether a probe is due while a track needs the estimate.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        if self.is_configured() {
            return false;
        }
        let Some(known) = self.estimate else { return true };
        self.is_remembered() || self.is_below_peak() && now >= known.at + self.retry.wait()
    }

    /// The rate that a probe should test for; `None` if there is no estimate.
    pub(super) fn expected(&self) -> Option<u64> {
        Some(self.rate()?.saturating_mul(2).max(self.peak))
    }
}
