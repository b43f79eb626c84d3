//! A delay-based rate limiter for uploads of packages (shared files) while the node relays live tracks, which have priority.
//!
//! The sender of a live track reports how long its objects were queued for a child. A long delay cuts the rate of
//! packages. Without delays the rate grows again, but only slowly near the rate at which the last delay occurred. This
//! resembles TCP congestion control, with queueing delay in place of packet loss. Without a live track, packages are
//! not limited. If a child stays slow at any package rate, the limit is lifted after a while.

use std::time::{Duration, Instant};

/// The parameters for how a pacer reacts to the queueing delay of live objects.
#[derive(Debug, Clone, Copy)]
struct Reaction {
    /// Longest acceptable queueing delay of a live object.
    wait_max: Duration,
    /// The rate is multiplied by this factor after a delay of `wait_max` or more.
    cut: f64,
    /// Whether to cut the rate when a live track starts, and to raise it slowly near the rate that last caused a delay.
    is_cautious: bool,
}

/// The reaction for packages. It is strict, because package uploads fill any queue.
const OF_PACKAGES: Reaction = Reaction { wait_max: LIVE_WAIT_MAX, cut: 0.5, is_cautious: true };
/// The reaction for reliable tracks. It is mild, because their window already keeps queues short, and because the relay
/// with the lowest limit sets the rate of the whole track.
const OF_TRACKS: Reaction = Reaction { wait_max: Duration::from_millis(200), cut: 0.8, is_cautious: false };

/// Longest acceptable time for a live object to be queued behind package data.
const LIVE_WAIT_MAX: Duration = Duration::from_millis(10);
/// The package rate is multiplied by this factor when a live track starts, since the track's bandwidth is not known yet.
const CUT_FACTOR_FIRST: f64 = 0.25;
/// The limit stops growing at this multiple of the measured rate. Cutting a higher limit would have no effect.
const UNUSED_MAX: f64 = 4.0;
/// Minimum interval between two rate cuts: the time that a cut needs to take effect.
const CUT_EVERY: Duration = Duration::from_millis(100);
/// Rate cuts that are less than this time apart form one series.
const SERIES_GAP: Duration = Duration::from_secs(1);
/// Relative growth of the rate per second while no live object is delayed. `GROWTH_NEAR` applies instead just below the
/// rate that last caused a delay, so that the pacer seldom reaches that rate again.
const GROWTH: f64 = 0.4;
const GROWTH_NEAR: f64 = 0.02;
/// `GROWTH_NEAR` applies from this fraction of the ceiling (the rate that last caused a delay) up to the ceiling.
const NEAR_CEILING_FRACTION: f64 = 0.75;
/// Minimum rate, in bytes per second.
const RATE_MIN: f64 = 256.0 * 1024.0;
/// If live objects are still delayed after this long at the minimum rate, packages are not the cause.
const INEFFECTIVE_AFTER: Duration = Duration::from_secs(3);
/// Rate cuts are suspended for this long once they have failed to reduce the delay of live objects.
const CUTS_SUSPENDED_FOR: Duration = Duration::from_secs(10);
/// Time without a live object after which packages are no longer paced.
const LIVE_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The period over which the present rate is measured.
const WINDOW: Duration = Duration::from_millis(200);
/// Maximum delay imposed on package data.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The rate limiter for a node's package uploads to all peers.
#[derive(Debug)]
pub(super) struct RateLimiter {
    reaction: Reaction,
    /// The limit in bytes per second; `None` while unlimited.
    rate: Option<f64>,
    /// The package rate at which live objects last waited too long.
    ceiling: f64,
    /// Bytes per second sent in the last completed measurement window.
    measured: f64,
    window: (Instant, u64),
    /// The time at which all bytes so far would have been sent at the limited rate.
    due: Instant,
    /// Time at which an object of a live track was last sent.
    last_live_at: Option<Instant>,
    /// Time at which the rate was last cut.
    cut: Instant,
    grown: Instant,
    /// The time since which live objects have been delayed although the rate is at its minimum.
    ineffective_since: Option<Instant>,
    cuts_suspended_until: Instant,
}

impl RateLimiter {
    /// A pacer that starts without a limit.
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            reaction: OF_PACKAGES,
            rate: None,
            ceiling: f64::INFINITY,
            measured: 0.0,
            window: (now, 0),
            due: now,
            last_live_at: None,
            cut: now,
            grown: now,
            ineffective_since: None,
            cuts_suspended_until: now,
        }
    }

    /// A pacer for reliable tracks instead of packages.
    pub(super) const fn of_tracks(now: Instant) -> Self {
        Self { reaction: OF_TRACKS, ..Self::new(now) }
    }

    /// Notes that objects of a live track were sent to a child after a wait of `waited`.
    pub(super) fn handle_live(&mut self, now: Instant, waited: Duration) {
        let begins =
            self.last_live_at.replace(now).is_none_or(|at| now.saturating_duration_since(at) >= LIVE_IDLE_TIMEOUT);
        let (begins, long) = (begins && self.reaction.is_cautious, waited >= self.reaction.wait_max);
        if !long {
            self.ineffective_since = None;
        }
        let since = now.saturating_duration_since(self.cut);
        if (begins || long && since >= CUT_EVERY) && now >= self.cuts_suspended_until && self.is_sending(now) {
            self.cut = now;
            let before = self.rate.unwrap_or(self.measured);
            // Only the first cut of a series sets the ceiling. Later cuts react to the old backlog, not to the current rate.
            if long && (since >= SERIES_GAP || self.ceiling.is_infinite()) {
                self.ceiling = before;
            }
            let rate = (before * if begins { CUT_FACTOR_FIRST } else { self.reaction.cut }).max(RATE_MIN);
            self.rate = Some(rate);
            if rate > RATE_MIN {
                self.ineffective_since = None;
            } else if now.saturating_duration_since(*self.ineffective_since.get_or_insert(now)) >= INEFFECTIVE_AFTER {
                (self.rate, self.ineffective_since) = (None, None);
                self.cuts_suspended_until = now + CUTS_SUSPENDED_FOR;
            }
        }
    }

    /// Counts `bytes` of package data, and returns the delay before they may be sent.
    pub(super) fn handle_bulk(&mut self, now: Instant, bytes: u64) -> Duration {
        self.measure(now, bytes);
        if self.last_live_at.is_none_or(|at| now.saturating_duration_since(at) >= LIVE_IDLE_TIMEOUT) {
            (self.rate, self.ceiling) = (None, f64::INFINITY);
        }
        let Some(rate) = &mut self.rate else { return Duration::ZERO };
        let grown = self.grown.max(self.cut + CUT_EVERY);
        let is_near = (self.ceiling * NEAR_CEILING_FRACTION..self.ceiling).contains(rate);
        let growth = if is_near && self.reaction.is_cautious { GROWTH_NEAR } else { GROWTH };
        let growth = if *rate < UNUSED_MAX * self.measured { growth } else { 0.0 };
        *rate *= 1.0 + growth * now.saturating_duration_since(grown).min(WAIT_MAX).as_secs_f64();
        self.grown = now;
        let wait = self.due.saturating_duration_since(now).min(WAIT_MAX);
        self.due = (now + wait) + Duration::from_secs_f64(bytes as f64 / *rate);
        wait
    }

    /// Maximum bytes to send at once while the rate is limited. A larger burst would delay live objects even at a low rate.
    pub(super) fn burst_bytes(&self) -> Option<usize> {
        self.rate.map(|rate| (rate * LIVE_WAIT_MAX.as_secs_f64() / 2.0) as usize)
    }

    /// Whether packages were sent lately.
    fn is_sending(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.window.0) < WAIT_MAX + WINDOW
    }

    fn measure(&mut self, now: Instant, bytes: u64) {
        let (since, before) = self.window;
        let time = now.saturating_duration_since(since);
        if time >= WINDOW {
            self.measured = before as f64 / time.as_secs_f64();
            self.window = (now, bytes);
        } else {
            self.window.1 += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: u64 = 128 * 1024;
    const STEP: Duration = Duration::from_millis(10);

    /// Sends blocks over a link that carries so much, each 10 ms an object of a live track, which waits long while
    /// the link carries more than `room`. Returns the bytes a second that were sent in the last second.
    fn run(pace: &mut RateLimiter, now: &mut Instant, seconds: u64, link: f64, room: f64, live: bool) -> f64 {
        let (mut next, mut sent) = (*now, Vec::new());
        let end = *now + Duration::from_secs(seconds);
        let mut free = *now;
        while *now < end {
            while next <= *now {
                let at = next.max(free);
                let wait = pace.handle_bulk(at, BLOCK);
                free = at + wait + Duration::from_secs_f64(BLOCK as f64 / link);
                next = free;
                sent.push(at + wait);
            }
            let carried = |time: Duration| {
                let count = sent.iter().filter(|at| **at + time > *now && **at <= *now).count();
                count as f64 * BLOCK as f64 / time.as_secs_f64()
            };
            if live {
                let full = carried(Duration::from_millis(200)) > room;
                pace.handle_live(*now, if full { 2 * LIVE_WAIT_MAX } else { Duration::ZERO });
            }
            *now += STEP;
        }
        sent.iter().filter(|at| **at + Duration::from_secs(1) > *now).count() as f64 * BLOCK as f64
    }

    #[test]
    fn packages_take_what_live_tracks_leave_and_everything_without() {
        let mut now = Instant::now();
        let mut pace = RateLimiter::new(now);
        assert!(run(&mut pace, &mut now, 2, 8e6, 8e6, false) > 7e6, "nothing is live");
        let beside = run(&mut pace, &mut now, 6, 8e6, 4e6, true);
        assert!((1.5e6..4.8e6).contains(&beside), "{beside} bytes a second of 4 million that are free");
        assert!(run(&mut pace, &mut now, 6, 8e6, 4e6, false) > 7e6, "nothing is live any more");
    }

    #[test]
    fn the_rate_recovers_within_seconds_after_live_objects_have_waited_for_another_reason() {
        let mut now = Instant::now();
        let mut pace = RateLimiter::new(now);
        run(&mut pace, &mut now, 2, 2e6, 2e6, false);
        run(&mut pace, &mut now, 2, 2e6, -1.0, true);
        let after = run(&mut pace, &mut now, 7, 2e6, 4e6, true);
        assert!(after > 1.3e6, "{after} bytes a second");
    }

    #[test]
    fn a_reliable_track_is_not_slowed_by_the_start_of_a_live_one_or_by_short_waits() {
        let mut now = Instant::now();
        let mut pace = RateLimiter::of_tracks(now);
        run(&mut pace, &mut now, 2, 8e6, 8e6, false);
        assert!(run(&mut pace, &mut now, 2, 8e6, -1.0, true) > 7e6);
        pace.handle_live(now, Duration::from_secs(1));
        assert!(pace.burst_bytes().is_some(), "a live track that stays behind comes first");
    }

    #[test]
    fn a_limit_that_is_not_reached_for_an_hour_still_takes_effect() {
        let mut now = Instant::now();
        let mut pace = RateLimiter::new(now);
        run(&mut pace, &mut now, 1, 8e6, 8e6, false);
        (0..1_800).for_each(|_| _ = run(&mut pace, &mut now, 2, 8e6, 16e6, true));
        assert!(run(&mut pace, &mut now, 2, 8e6, 4e6, true) < 4.8e6);
    }

    #[test]
    fn a_child_that_is_slow_by_itself_holds_packages_up_for_a_while_only() {
        let mut now = Instant::now();
        let mut pace = RateLimiter::new(now);
        run(&mut pace, &mut now, 2, 8e6, 8e6, true);
        let rates: Vec<f64> = (0..12).map(|_| run(&mut pace, &mut now, 1, 8e6, -1.0, true)).collect();
        assert!(rates[2] < 1e6, "{rates:?}");
        assert!(rates[11] > 7e6, "{rates:?}");
    }
}
