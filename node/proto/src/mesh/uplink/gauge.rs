//! Congestion diagnosis: finds out why children lag, and reports the cause as a [`Verdict`].

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::SHARE_OF_TWO;

use super::{
    Traffic,
    congestion::Suspect,
    lag::{LATE, Lag, PAUSED_AFTER, STARVED_AFTER},
    recent::Recent,
    track_meter::TrackMeter,
};

/// The uplink counts as full once most children have lagged for this long.
const FULL_FOR: Duration = Duration::from_millis(750);
/// A child that lags for this long, although the uplink is not full, is on a slow path.
const SLOW_AFTER: Duration = Duration::from_millis(1_500);

/// Recent samples of bytes, each with its start time.
type RecentBytes = Recent<u64, 1_200>;

/// The cause of the children's lag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// No child lags, or the lag is too short to diagnose.
    Clear,
    /// The uplink is full with this many bytes a second.
    Full(u64),
    /// The uplink has room, and these children lag for other reasons.
    SlowPaths(Vec<SlowPath>),
}

/// A child that lags although the uplink has room.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SlowPath {
    pub(super) track: TrackName,
    pub(super) child: PeerId,
    /// Whether the child is in another site. Then the cause is a narrow link between the sites rather than its own link.
    pub(super) is_far: bool,
    /// Bytes a second that the child gets, and the duration of its lag.
    pub(super) rate: u64,
    pub(super) lasted: Duration,
}

/// The situation of a child, which decides whether its lag is evidence about the uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum LagContext {
    /// The child is in this site, and its lag is evidence.
    #[default]
    Near,
    /// The child's own link is known to be too slow for the track, or is a Wi-Fi channel that relaying would not relieve.
    Excused,
    /// A link between sites may cause the lag.
    Far,
    /// This node causes the lag: the child is shed (told to find another parent), and waits for its siblings.
    Deferred,
}

/// Numbers of near children.
struct NearChildren {
    all: usize,
    lagging: usize,
    /// The number of children for whose connections objects are queued.
    blocked: usize,
}

/// The recent history of the uplink.
#[derive(Debug)]
pub(super) struct Gauge {
    sampled_at: Instant,
    out: RecentBytes,
    /// The bytes sent in the last second for *unpaced* tracks, which are published as fast as the network allows.
    unpaced: Recent<u64, 1_000>,
    lags: BTreeMap<(TrackName, PeerId), Lag>,
    meters: BTreeMap<TrackName, TrackMeter>,
    /// Time since which most near children lag.
    full_since: Option<Instant>,
    /// Time since which objects wait for the connections of all near children, of which there are several.
    blocked_since: Option<Instant>,
    /// Bytes a second that the near children need together.
    demand: u64,
}

impl Gauge {
    pub(super) fn new(now: Instant) -> Self {
        let (out, unpaced, lags, meters) = Default::default();
        Self { sampled_at: now, out, unpaced, lags, meters, full_since: None, blocked_since: None, demand: 0 }
    }

    pub(super) fn meter(&self, track: &TrackName) -> Option<&TrackMeter> {
        self.meters.get(track)
    }

    /// Bytes a second at which `track` arrives at this node; 0 if that is unknown.
    pub(super) fn rate_of(&self, track: &TrackName) -> u64 {
        self.meter(track).and_then(TrackMeter::rate).unwrap_or(0)
    }

    /// Records a sample. `need` gives a track's bytes a second; `None` for an unpaced track, whose children always lag.
    pub(super) fn note(
        &mut self,
        now: Instant,
        traffic: &Traffic,
        need: impl Fn(&TrackName) -> Option<u64>,
        lag_context: impl Fn(&TrackName, &PeerId) -> LagContext,
        heard: impl Fn(&PeerId) -> Instant,
    ) {
        let since = std::mem::replace(&mut self.sampled_at, now);
        let mut meters = BTreeMap::new();
        let mut lags = BTreeMap::new();
        let mut bytes = traffic.packages;
        let mut unpaced = 0;
        let mut demand = 0u64;
        for carried in &traffic.tracks {
            let (track, mut meter) = self
                .meters
                .remove_entry(&carried.track)
                .unwrap_or_else(|| (carried.track.clone(), TrackMeter::default()));
            meter.note(now, since, carried);
            meters.insert(track, meter);
            for flow in &carried.flows {
                let Some(need) = need(&carried.track) else {
                    unpaced += flow.bytes;
                    continue;
                };
                let lag_context = lag_context(&carried.track, &flow.child);
                // After a pause of this node, every child is behind.
                if lag_context == LagContext::Deferred || now > since + PAUSED_AFTER {
                    bytes += flow.bytes;
                    continue;
                }
                let key = (carried.track.clone(), flow.child);
                let mut lag = self.lags.remove(&key).unwrap_or_default();
                lag.lag_context = lag_context;
                bytes += lag.note(now, flow, need, heard(&flow.child));
                lags.insert(key, lag);
                if lag_context == LagContext::Near {
                    demand = demand.saturating_add(need);
                }
            }
        }
        self.meters = meters;
        self.lags = lags;
        self.demand = demand;
        self.out.push(now, since, bytes + unpaced);
        self.unpaced.push(now, now, unpaced);
        // The uplink is full if three quarters of the near children lag. With many children, half is enough,
        // because TCP lets a few connections keep up. From then on a third is enough: connections take turns, and starved
        // children leave.
        let NearChildren { all: children, lagging, blocked } = self.count_near();
        let one_in = if self.full_since.is_some() { 3 } else { 2 };
        let is_full = lagging >= 2 && 4 * lagging >= 3 * children || lagging >= 4 && one_in * lagging >= children;
        self.full_since = if is_full { Some(self.full_since.unwrap_or(now)) } else { None };
        let are_all_blocked = children > 1 && blocked == children;
        self.blocked_since = if are_all_blocked { Some(self.blocked_since.unwrap_or(now)) } else { None };
    }

    /// Counts the near children. A child of several tracks counts once, and lags or is blocked if any of its tracks does or is:
    /// a full uplink delays only the heaviest.
    fn count_near(&self) -> NearChildren {
        let mut children: BTreeMap<&PeerId, (bool, bool)> = BTreeMap::new();
        for ((_, child), lag) in self.near() {
            let (lags, is_blocked) = children.entry(child).or_default();
            *lags |= lag.since.is_some();
            *is_blocked |= !lag.behind().is_zero();
        }
        NearChildren {
            all: children.len(),
            lagging: children.values().filter(|(lags, _)| *lags).count(),
            blocked: children.values().filter(|(_, is_blocked)| *is_blocked).count(),
        }
    }

    /// Whether so many near children lag that the uplink counts as full, if that lasts.
    pub(super) const fn do_most_lag(&self) -> bool {
        self.full_since.is_some()
    }

    /// Whether any child is at least half of `LATE` behind, on a track that `counts` selects.
    pub(super) fn is_any_child_behind(&self, counts: impl Fn(&TrackName) -> bool) -> bool {
        self.lags.iter().any(|((track, _), lag)| lag.behind() >= LATE / 2 && counts(track))
    }

    /// A rate that the uplink has just carried. Empty buffers absorb a burst faster than any uplink, so the bytes count as
    /// spread over the whole window.
    pub(super) fn carried(&self, now: Instant) -> u64 {
        let spread = (self.out.sum() as f64 / RecentBytes::SPAN.as_secs_f64()) as u64;
        self.out.per_second(now, RecentBytes::SPAN).min(spread)
    }

    /// The total outgoing rate if any of it belongs to an unpaced track; otherwise 0.
    pub(super) fn total_rate_if_unpaced(&self, now: Instant) -> u64 {
        if self.unpaced.sum() > 0 { self.carried(now) } else { 0 }
    }

    /// The lags that are evidence about the uplink.
    fn near(&self) -> impl Iterator<Item = (&(TrackName, PeerId), &Lag)> {
        self.lags.iter().filter(|(_, lag)| lag.lag_context == LagContext::Near)
    }

    /// The cause of the children's lag. `known` is the bytes a second that the uplink is known to carry. `is_uplink` decides for
    /// a child whose siblings give no clear picture.
    pub(super) fn judge(&self, now: Instant, known: u64, is_uplink: impl Fn(Suspect<'_>) -> bool) -> Verdict {
        match self.judge_lags(now, is_uplink) {
            Verdict::Clear => self.overbooked_rate(now, known).map_or(Verdict::Clear, Verdict::Full),
            verdict => verdict,
        }
    }

    /// The cause of the present lags.
    fn judge_lags(&self, now: Instant, is_uplink: impl Fn(Suspect<'_>) -> bool) -> Verdict {
        let is_alone = self.count_near().all == 1;
        let suspects = || self.near().map(|((track, child), lag)| Suspect { track, child, lag, is_alone });
        let are_starved = suspects().all(|it| it.lag.is_starved) && suspects().any(|it| !is_alone || is_uplink(it));
        // The time for which the uplink has been full. It was already full while the children's lag grew to `LATE`.
        let full_for = match self.full_since {
            _ if are_starved => STARVED_AFTER,
            Some(since) if now >= since + FULL_FOR => now.saturating_duration_since(since) + LATE,
            Some(_) => return Verdict::Clear,
            None if suspects().any(|it| it.lag.has_lasted(now, FULL_FOR) && is_uplink(it)) => FULL_FOR + LATE,
            None => return self.slow_paths(now),
        };
        match self.out.per_second(now, full_for) {
            // The children are still waiting for their first bytes.
            0 => Verdict::Clear,
            rate => Verdict::Full(rate),
        }
    }

    /// The rate of the uplink, if the children keep up but need more than [`SHARE_OF_TWO`] of it.
    ///
    /// While all connections are blocked, as behind a key frame, they measure the uplink as a probe's packet train would.
    fn overbooked_rate(&self, now: Instant, known: u64) -> Option<u64> {
        let lasted = now.saturating_duration_since(self.blocked_since?);
        let rate = self.out.per_second(now, lasted);
        let is_overbooked = self.demand as f64 > SHARE_OF_TWO * rate.max(known) as f64;
        // Children that get less than they need will lag, and `judge_lags` then finds out whose link is the cause.
        (lasted >= STARVED_AFTER && rate >= self.demand && is_overbooked).then_some(rate)
    }

    fn slow_paths(&self, now: Instant) -> Verdict {
        let slow = self.lags.iter().filter(|(_, lag)| lag.has_lasted(now, SLOW_AFTER));
        let paths: Vec<SlowPath> = slow
            .map(|((track, child), lag)| SlowPath {
                track: track.clone(),
                child: *child,
                is_far: lag.lag_context == LagContext::Far,
                rate: lag.rate(),
                lasted: lag.since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since)),
            })
            .collect();
        if paths.is_empty() { Verdict::Clear } else { Verdict::SlowPaths(paths) }
    }

    /// The near children that lag or are starved, each with its track.
    pub(super) fn held_up(&self) -> Vec<(TrackName, PeerId)> {
        self.near().filter(|(_, lag)| lag.is_starved || lag.since.is_some()).map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn has_several_near_children(&self) -> bool {
        self.count_near().all > 1
    }

    /// Records a *cut*: the uplink was found full, and children are shed. The remaining children need time to catch up, so
    /// their lag timers begin anew.
    pub(super) fn on_cut(&mut self) {
        self.blocked_since = None;
        for lag in self.lags.values_mut() {
            lag.restart();
        }
    }
}
