//! A before-and-after throughput test of learned sites: a node keeps its learned site only if that helps.
//!
//! A node compares the throughput of its heavy (high-rate) tracks with that at the last moment at which the mesh had no learned
//! site. A node that has not seen such a moment, because it came later or has no heavy track, has no evidence and keeps its site.

use std::time::{Duration, Instant};

/// The time in which sites must show their effect. Trees take up to ten seconds to follow them, and a track's rate as long again.
const TRIAL: Duration = Duration::from_secs(30);
/// Traffic has ended after this long without a sample. That ends a trial early.
const ENDED_AFTER: Duration = Duration::from_secs(2);
/// Throughput has changed if it differs by this factor. One copy fewer on a saturated link gains at least a third.
const CHANGE_FACTOR: f64 = 1.25;

/// The throughput of this node's heavy tracks at one sample, in bytes a second.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::mesh) struct Throughput {
    /// The rate of the last few seconds.
    pub(in crate::mesh) rate: u64,
    /// The rate of the last second. It does not include the burst with which a reliable track fills its window.
    pub(in crate::mesh) current: u64,
    /// The rate at which the tracks are published; `u64::MAX` if one is unpaced (full-speed).
    pub(in crate::mesh) wanted: u64,
}

/// The evidence for and against this node's learned site.
#[derive(Debug, Default)]
pub(super) struct SiteTrial {
    /// The time and the throughput of the last sample without learned sites, until the trial ends.
    before: Option<(Instant, u64)>,
    latest: Option<(Instant, Throughput)>,
    /// The throughput with which the last trial has failed.
    failed_at: Option<u64>,
}

impl SiteTrial {
    /// Records a sample in which bytes have arrived.
    pub(super) fn note(&mut self, now: Instant, sample: Throughput, has_learned_sites: bool) {
        let has_paused = !self.is_flowing(now);
        self.failed_at.take_if(|rate| has_paused || is_more(*rate, sample.rate));
        self.latest = Some((now, sample));
        if !has_learned_sites {
            self.before = Some((now, sample.current.min(sample.rate)));
        }
    }

    /// Whether this node may learn a site. After a failed trial it may not, until its throughput falls or the traffic ends.
    pub(super) fn may_learn(&self, now: Instant) -> bool {
        self.failed_at.is_none() || !self.is_flowing(now)
    }

    fn is_flowing(&self, now: Instant) -> bool {
        self.latest.is_some_and(|(at, _)| now < at + ENDED_AFTER)
    }

    /// The end of the trial.
    pub(super) fn deadline(&self) -> Option<Instant> {
        Some((self.before?.0 + TRIAL).min(self.latest?.0 + ENDED_AFTER))
    }

    /// Ends a trial that is due. Returns whether it has failed: the node still falls behind, and its throughput has not risen.
    pub(super) fn on_timeout(&mut self, now: Instant) -> bool {
        if self.deadline().is_none_or(|at| at > now) {
            return false;
        }
        let Some(((_, before), (_, latest))) = self.before.take().zip(self.latest) else { return false };
        let has_failed = is_more(latest.wanted, latest.rate) && !is_more(latest.rate, before);
        self.failed_at = has_failed.then_some(latest.rate);
        has_failed
    }
}

/// Whether `rate` is clearly more than `other`.
fn is_more(rate: u64, other: u64) -> bool {
    rate as f64 > CHANGE_FACTOR * other as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A trial in which the throughput changes from `before` to `after`. Returns its end, and whether it has failed.
    fn trial(payoff: &mut SiteTrial, [before, after]: [u64; 2], wanted: u64) -> (Instant, bool) {
        let mut now = Instant::now();
        payoff.note(now, Throughput { rate: before, current: before, wanted }, false);
        while payoff.deadline().is_some_and(|at| at > now) {
            now += Duration::from_secs(1);
            payoff.note(now, Throughput { rate: after, current: after, wanted }, true);
        }
        (now, payoff.on_timeout(now))
    }

    #[test]
    fn a_trial_fails_only_if_the_node_is_behind_and_no_faster() {
        let fails = |rates, wanted| trial(&mut SiteTrial::default(), rates, wanted).1;
        assert_eq!([fails([50, 55], u64::MAX), fails([50, 55], 100)], [true, true]);
        assert_eq!([fails([50, 75], u64::MAX), fails([90, 100], 100)], [false, false]);
    }

    #[test]
    fn a_failed_site_is_learned_again_only_if_throughput_falls_or_traffic_ends() {
        let mut payoff = SiteTrial::default();
        let (now, _) = trial(&mut payoff, [50, 50], u64::MAX);
        assert_eq!([now, now + ENDED_AFTER].map(|at| payoff.may_learn(at)), [false, true]);
        for (rate, may_learn) in [(48, false), (30, true)] {
            payoff.note(now, Throughput { rate, current: rate, wanted: u64::MAX }, false);
            assert_eq!(payoff.may_learn(now), may_learn, "{rate}");
        }
    }

    #[test]
    fn a_node_that_comes_after_the_sites_has_no_trial() {
        let mut payoff = SiteTrial::default();
        payoff.note(Instant::now(), Throughput { rate: 50, current: 50, wanted: u64::MAX }, true);
        assert_eq!(payoff.deadline(), None);
    }
}
