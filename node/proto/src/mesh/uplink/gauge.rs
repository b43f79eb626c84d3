//! The gauge: diagnoses why children lag, and reports the cause as a [`Verdict`].

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName};

use super::{
    SAMPLE_EVERY, Traffic,
    lag::{LATE, Lag, PAUSED_AFTER, STARVED_AFTER},
    recent::Recent,
    track_meter::TrackMeter,
};

/// The uplink counts as full once most children have lagged for this long.
const FULL_FOR: Duration = Duration::from_millis(750);
/// How long some children must lag before a probe tests for spare bandwidth. With many children, a full uplink may starve only
/// some of them, far ones first.
const PROBE_AFTER: Duration = Duration::from_millis(500);
/// A child that lags for this long while the uplink has spare bandwidth is considered to be on a slow path.
const SLOW_AFTER: Duration = Duration::from_millis(1_500);
/// A lag may pass by itself while the children are less behind on average, and none has lagged for [`PASSING_FOR`]. TCP can
/// starve a single one for a second on a link that carries all.
const PASSING_BEHIND: Duration = Duration::from_millis(500);
const PASSING_FOR: Duration = Duration::from_secs(4);

/// Recent samples of bytes, each with its start time.
type RecentBytes = Recent<u64, 1_200>;

/// The cause of the children's lag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// No child lags, or the lag is too short to diagnose.
    Clear,
    /// The uplink is full with this many bytes a second.
    Full(u64),
    /// Some children lag, and only a probe can tell whether the uplink has room.
    Ambiguous(Laggards),
    /// The uplink has room, and these children lag for other reasons.
    SlowPaths(Vec<SlowPath>),
}

/// The measurements behind an [ambiguous](Verdict::Ambiguous) verdict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Laggards {
    /// Bytes a second sent to all children.
    pub(super) out: u64,
    pub(super) late: BTreeSet<PeerId>,
    pub(super) in_time: Vec<PeerId>,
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

/// The standing of a child, which decides whether its lag is evidence about the uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// The child is in this site.
    Near,
    /// A link between sites may cause the lag.
    Far,
    /// This node causes the lag: the child is shed, and waits for its siblings.
    Deferred,
}

/// The prober's state, as far as a verdict depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    /// Spare bandwidth is unknown, and a probe may start now.
    Unknown,
    /// A probe is testing for spare bandwidth.
    Probing,
    /// Whether the last probe found spare bandwidth. The next probe must wait.
    Found(bool),
}

/// The recent history of the uplink.
#[derive(Debug)]
pub(super) struct Gauge {
    sampled_at: Instant,
    out: RecentBytes,
    /// The bytes of all tracks that have recently arrived.
    arrived: RecentBytes,
    /// The bytes sent in the last second for *unpaced* tracks, which are published as fast as the network allows.
    unpaced: Recent<u64, 1_000>,
    lags: BTreeMap<(TrackName, PeerId), Lag>,
    meters: BTreeMap<TrackName, TrackMeter>,
    /// Time since which most near children lag.
    full_since: Option<Instant>,
    /// Time at which a child last lagged.
    pub(super) lagged_at: Instant,
}

impl Gauge {
    pub(super) fn new(now: Instant) -> Self {
        let (out, arrived, unpaced, lags, meters) = Default::default();
        Self { sampled_at: now, out, arrived, unpaced, lags, meters, full_since: None, lagged_at: now }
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
        standing: impl Fn(&TrackName, &PeerId) -> Standing,
        heard: impl Fn(&PeerId) -> Instant,
    ) {
        let since = std::mem::replace(&mut self.sampled_at, now);
        let mut meters = BTreeMap::new();
        let mut lags = BTreeMap::new();
        let mut bytes = traffic.packages;
        let mut unpaced = 0;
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
                let standing = standing(&carried.track, &flow.child);
                // After a pause of this node, every child is behind.
                if standing == Standing::Deferred || now > since + PAUSED_AFTER {
                    bytes += flow.bytes;
                    continue;
                }
                let key = (carried.track.clone(), flow.child);
                let mut lag = self.lags.remove(&key).unwrap_or_default();
                lag.is_far = standing == Standing::Far;
                bytes += lag.note(now, flow, need, heard(&flow.child));
                lags.insert(key, lag);
            }
        }
        self.meters = meters;
        self.lags = lags;
        self.out.push(now, since, bytes + unpaced);
        self.unpaced.push(now, now, unpaced);
        self.arrived.push(now, since, traffic.tracks.iter().map(|carried| carried.arrived).sum());
        if self.lags.values().any(|lag| lag.since.is_some()) {
            self.lagged_at = now;
        }
        // The uplink is full if three quarters of the near children lag. With many children, half is enough,
        // because TCP lets a few connections keep up. From then on a third is enough: connections take turns, and starved
        // children leave.
        let (lagging, children) = self.count_lagging(|lag| !lag.is_far);
        let one_in = if self.full_since.is_some() { 3 } else { 2 };
        let is_full = lagging >= 2 && 4 * lagging >= 3 * children || lagging >= 4 && one_in * lagging >= children;
        self.full_since = if is_full { Some(self.full_since.unwrap_or(now)) } else { None };
    }

    /// Whether the recent traffic, in and out, is below a tenth of `rate`: too little to distort a probe that has measured `rate`.
    pub(super) fn is_idle(&self, now: Instant, rate: u64) -> bool {
        let recent = self.out.iter().chain(self.arrived.iter()).filter(|(since, _)| now <= *since + RecentBytes::SPAN);
        recent.map(|(_, bytes)| bytes as f64).sum::<f64>() / RecentBytes::SPAN.as_secs_f64() < rate as f64 / 10.0
    }

    /// Counts the children that `counts` selects; returns (lagging, all). A child of several tracks counts once, and lags if
    /// any of its tracks does: a full uplink delays only the heaviest.
    fn count_lagging(&self, counts: impl Fn(&Lag) -> bool) -> (usize, usize) {
        let mut children: BTreeMap<&PeerId, bool> = BTreeMap::new();
        for ((_, child), lag) in self.lags.iter().filter(|(_, lag)| counts(lag)) {
            *children.entry(child).or_default() |= lag.since.is_some();
        }
        (children.values().filter(|lags| **lags).count(), children.len())
    }

    /// Whether so many near children lag that the uplink counts as full, if that lasts.
    pub(super) const fn do_most_lag(&self) -> bool {
        self.full_since.is_some()
    }

    /// Whether so many children lag that some may soon be shed: at least two, and at least one in three.
    pub(super) fn has_many_lagging(&self) -> bool {
        let (lagging, children) = self.count_lagging(|_| true);
        lagging >= 2 && 3 * lagging >= children
    }

    /// Whether any child is at least half of `LATE` behind, on a track that `counts` selects.
    pub(super) fn is_any_child_behind(&self, counts: impl Fn(&TrackName) -> bool) -> bool {
        self.lags.iter().any(|((track, _), lag)| lag.behind() >= LATE / 2 && counts(track))
    }

    /// Whether the lags are small and young enough to pass by themselves. A child counts with its latest track.
    pub(super) fn may_be_passing(&self, now: Instant) -> bool {
        let mut children: BTreeMap<&PeerId, Duration> = BTreeMap::new();
        for ((_, child), lag) in &self.lags {
            let behind = children.entry(child).or_default();
            *behind = lag.behind().max(*behind);
        }
        let mean = children.values().sum::<Duration>() / children.len().max(1) as u32;
        mean < PASSING_BEHIND && !self.lags.values().any(|lag| lag.has_lasted(now, PASSING_FOR))
    }

    /// The bytes sent in the last sample.
    pub(super) fn last_sent(&self) -> u64 {
        self.out.iter().next_back().map_or(0, |(_, bytes)| bytes)
    }

    /// A rate that the uplink has just carried. Empty buffers absorb a burst faster than any uplink, so the bytes count as
    /// spread over the whole window.
    pub(super) fn carried(&self, now: Instant) -> u64 {
        let spread = (self.out.sum() as f64 / RecentBytes::SPAN.as_secs_f64()) as u64;
        self.out.per_second(now, RecentBytes::SPAN).min(spread)
    }

    /// The children's bytes a second during a probe that measured `rate`. The probe displaces them, so only the latest samples
    /// count, and no child has got more than the probe.
    pub(super) fn traffic_during_probe(&self, rate: u64) -> u64 {
        let most = self.lags.values().map(|lag| rate.min(lag.rate())).sum::<u64>() + rate.min(self.unpaced.sum());
        self.out.per_second(self.sampled_at, 2 * SAMPLE_EVERY).min(most)
    }

    /// The total outgoing rate if any of it belongs to an unpaced track; otherwise 0.
    pub(super) fn total_rate_if_unpaced(&self, now: Instant) -> u64 {
        if self.unpaced.sum() > 0 { self.carried(now) } else { 0 }
    }

    /// The cause of the present lags.
    pub(super) fn judge(&self, now: Instant, room: Room) -> Verdict {
        if let Some(rate) = self.rate_if_all_starve(now)
            && self.has_several_near_children()
        {
            return Verdict::Full(rate);
        }
        if let Some(since) = self.full_since {
            // The uplink was already full while the children's lag grew to `LATE`.
            let rate = self.out.per_second(now, now.saturating_duration_since(since) + LATE);
            // A rate of 0 means that the children are still waiting for their first bytes.
            return if now >= since + FULL_FOR && rate > 0 { Verdict::Full(rate) } else { Verdict::Clear };
        }
        if let Some(laggards) = self.laggards(now, room) {
            return Verdict::Ambiguous(laggards);
        }
        // An only child is not blamed without a probe: no sibling shows that the uplink works.
        let has_room = room == Room::Found(true) || room != Room::Probing && self.count_lagging(|_| true).1 > 1;
        let slow = self.lags.iter().filter(|(_, lag)| lag.has_lasted(now, SLOW_AFTER));
        let paths: Vec<SlowPath> = slow
            .map(|((track, child), lag)| SlowPath {
                track: track.clone(),
                child: *child,
                is_far: lag.is_far,
                rate: lag.rate(),
                lasted: lag.since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since)),
            })
            .collect();
        if has_room && !paths.is_empty() { Verdict::SlowPaths(paths) } else { Verdict::Clear }
    }

    /// The bytes a second that this node sends, if it has near children and sends none of them the rate of its track.
    pub(super) fn rate_if_all_starve(&self, now: Instant) -> Option<u64> {
        let mut near = self.lags.values().filter(|lag| !lag.is_far).peekable();
        let are_starved = near.peek().is_some() && near.all(|lag| lag.is_starved);
        if are_starved { Some(self.out.per_second(now, STARVED_AFTER)) } else { None }
    }

    /// The bytes a second that this node sends, if some near child has lagged for as long as shows a full uplink.
    pub(super) fn rate_if_any_lags(&self, now: Instant) -> Option<u64> {
        let lags = self.lags.values().any(|lag| !lag.is_far && lag.has_lasted(now, FULL_FOR));
        let rate = self.out.per_second(now, FULL_FOR + LATE);
        if lags && rate > 0 { Some(rate) } else { None }
    }

    /// The near children that lag or are starved.
    pub(super) fn held_up(&self) -> Vec<PeerId> {
        let held_up = self.lags.iter().filter(|(_, lag)| !lag.is_far && (lag.is_starved || lag.since.is_some()));
        held_up.map(|((_, child), _)| *child).collect()
    }

    pub(super) fn has_several_near_children(&self) -> bool {
        self.count_lagging(|lag| !lag.is_far).1 > 1
    }

    /// The measurements for a probe of spare bandwidth; `None` unless such a probe should begin or continue. A probe continues
    /// while any child is late, because on a full uplink children starve and catch up by turns.
    fn laggards(&self, now: Instant, room: Room) -> Option<Laggards> {
        let is_due = match room {
            Room::Unknown => self.lags.values().any(|lag| lag.has_lasted(now, PROBE_AFTER)),
            Room::Probing => self.lags.values().any(Lag::is_late),
            Room::Found(_) => false,
        };
        if !is_due {
            return None;
        }
        let (late, others): (Vec<_>, Vec<_>) = self.lags.iter().partition(|(_, lag)| lag.is_late());
        let late: BTreeSet<PeerId> = late.into_iter().map(|((_, child), _)| *child).collect();
        let in_time: BTreeSet<PeerId> = others.into_iter().map(|((_, child), _)| *child).collect();
        let in_time = in_time.difference(&late).copied().collect();
        let out = self.carried(now);
        if out > 0 { Some(Laggards { out, late, in_time }) } else { None }
    }

    /// Records a *cut*: the uplink was found full, and children are shed. The remaining children need time to catch up, so
    /// their lag timers begin anew.
    pub(super) fn on_cut(&mut self) {
        for lag in self.lags.values_mut() {
            lag.restart();
        }
    }
}
