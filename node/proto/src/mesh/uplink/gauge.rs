//! The gauge: diagnoses why children lag, and reports the cause as a [`Verdict`].

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::SHARE;

use super::{
    Traffic,
    lag::{LATE, Lag},
    pace::Pace,
    recent::Recent,
};

/// The uplink counts as full once most children have lagged for this long.
const FULL_FOR: Duration = Duration::from_millis(750);
/// If an estimate predicts a full uplink, the uplink counts as full once most children have lagged for this long.
const FULL_FOR_PREDICTED: Duration = Duration::from_millis(300);
/// Gossip about a new tree layout competes with the children for the uplink. It is assumed to last this long per node of the
/// mesh, up to `GOSSIP_TIME_MAX`.
const GOSSIP_TIME_PER_NODE: Duration = Duration::from_millis(15);
const GOSSIP_TIME_MAX: Duration = Duration::from_secs(3);
/// Settling time after the uplink was found full. The remaining children catch up during this time, so a rate at or below
/// the current estimate is ignored.
const SETTLING: Duration = Duration::from_secs(3);
/// How long some children must lag before a probe tests for spare bandwidth. With many children, a full uplink may starve only
/// some of them, far ones first.
const PROBE_AFTER: Duration = Duration::from_millis(500);
/// How long a near child must lag before a probe, if there are at most `FEW_CHILDREN` children. With so few children, a full
/// uplink would make most of them lag. So a brief lag of one child needs no probe.
const PROBE_AFTER_OF_FEW: Duration = Duration::from_millis(1_200);
const FEW_CHILDREN: usize = 4;
/// A child that lags for this long while the uplink has spare bandwidth is considered to be on a slow path.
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
    /// The children need far more than the uplink estimate of upstream nodes. Shed children until the rest fit that estimate;
    /// their traffic will then show the true rate.
    Overbooked,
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
    /// Average bytes a second sent to one late child.
    pub(super) each: u64,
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

/// The estimates and the demand that are known before a sample.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Prior {
    /// This uplink's estimate.
    pub(super) own: Option<u64>,
    /// The uplink estimate inherited from upstream nodes.
    pub(super) inherited: Option<u64>,
    /// The children's typical uplink estimate. Set only if most children have an estimate, which shows who can relay.
    pub(super) of_children: Option<u64>,
    /// Bytes a second that the children need.
    pub(super) needs: u64,
    /// Live nodes in the mesh.
    pub(super) nodes: u32,
}

impl Prior {
    fn rate(&self) -> Option<u64> {
        self.own.or(self.inherited)
    }

    fn gossip_time(&self) -> Duration {
        GOSSIP_TIME_PER_NODE.saturating_mul(self.nodes).min(GOSSIP_TIME_MAX)
    }

    /// How long most children must lag before the uplink counts as full. Zero if they need more than 1.5 times the estimate.
    fn full_for(&self) -> Duration {
        match self.rate() {
            Some(rate) if self.needs / 3 > rate / 2 => Duration::ZERO,
            Some(rate) if self.needs > rate => FULL_FOR_PREDICTED,
            None if self.of_children.is_some() => FULL_FOR_PREDICTED,
            _ => FULL_FOR,
        }
    }

    /// Whether gossip may explain a low `measured` rate: the children fit the estimate, and `measured` is at least 2/5 of it.
    fn may_be_gossip(&self, measured: u64) -> bool {
        self.rate().is_some_and(|rate| self.needs as f64 <= SHARE * rate as f64 && measured / 2 >= rate / 5)
    }

    /// Returns `measured`, or the prior estimate if `time` is short and the two differ by less than a factor of about 1.5.
    /// Buffers make a short measurement imprecise. The children may have wider links, so their estimate adds a quarter at most:
    /// the children that fit then still leave the uplink room.
    fn refine(&self, time: Duration, measured: u64) -> u64 {
        let is_alike = |rate: &u64| measured / 3 > rate / 5 && measured / 3 < rate / 2;
        let of_children = self.of_children.filter(is_alike).map(|rate| rate.min(measured.saturating_add(measured / 4)));
        self.rate().or(of_children).filter(|rate| time < FULL_FOR && is_alike(rate)).unwrap_or(measured)
    }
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
    paces: BTreeMap<TrackName, Pace>,
    /// Time since which most near children lag.
    full_since: Option<Instant>,
    /// Time at which a child last lagged.
    pub(super) lagged_at: Instant,
    /// Time at which the uplink was last found full.
    cut_at: Option<Instant>,
}

impl Gauge {
    pub(super) fn new(now: Instant) -> Self {
        let (out, arrived, unpaced, lags, paces) = Default::default();
        Self { sampled_at: now, out, arrived, unpaced, lags, paces, full_since: None, lagged_at: now, cut_at: None }
    }

    pub(super) fn pace(&self, track: &TrackName) -> Option<&Pace> {
        self.paces.get(track)
    }

    /// Bytes a second at which `track` arrives at this node; 0 if that is unknown.
    pub(super) fn rate_of(&self, now: Instant, track: &TrackName) -> u64 {
        self.pace(track).map_or(0, |pace| pace.rate(now))
    }

    /// Records a sample. `need` gives a track's bytes a second; `None` for an unpaced track, whose children always lag.
    pub(super) fn note(
        &mut self,
        now: Instant,
        traffic: &Traffic,
        need: impl Fn(&TrackName) -> Option<u64>,
        standing: impl Fn(&TrackName, &PeerId) -> Standing,
    ) {
        let since = std::mem::replace(&mut self.sampled_at, now);
        let (mut paces, mut lags, mut bytes) = (BTreeMap::new(), BTreeMap::new(), traffic.packages);
        let mut unpaced = 0;
        for carried in &traffic.tracks {
            let (track, mut pace) =
                self.paces.remove_entry(&carried.track).unwrap_or_else(|| (carried.track.clone(), Pace::default()));
            pace.note(now, since, carried);
            paces.insert(track, pace);
            bytes += carried.lent;
            for flow in &carried.flows {
                let Some(need) = need(&carried.track) else {
                    unpaced += flow.bytes;
                    continue;
                };
                let standing = standing(&carried.track, &flow.child);
                if standing == Standing::Deferred {
                    bytes += flow.bytes;
                    continue;
                }
                let key = (carried.track.clone(), flow.child);
                let mut lag = self.lags.remove(&key).unwrap_or_default();
                lag.is_far = standing == Standing::Far;
                bytes += lag.note(now, flow, need);
                lags.insert(key, lag);
            }
        }
        (self.paces, self.lags) = (paces, lags);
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
        self.full_since = is_full.then(|| self.full_since.unwrap_or(now));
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

    /// Whether so many children lag that some may soon be shed: at least two, and at least one in three.
    pub(super) fn has_many_lagging(&self) -> bool {
        let (lagging, children) = self.count_lagging(|_| true);
        lagging >= 2 && 3 * lagging >= children
    }

    /// Whether any child is at least half of `LATE` behind, on a track that `counts` selects.
    pub(super) fn is_any_child_behind(&self, counts: impl Fn(&TrackName) -> bool) -> bool {
        self.lags.iter().any(|((track, _), lag)| lag.behind() >= LATE / 2 && counts(track))
    }

    /// A rate that the uplink has just carried. Empty buffers absorb a burst faster than any uplink, so all recent samples are
    /// averaged. The rate is halved while children lag, since growing buffers may have absorbed half.
    pub(super) fn carried(&self, now: Instant) -> u64 {
        self.rate_out(now, RecentBytes::SPAN) / if self.lagged_at == now { 2 } else { 1 }
    }

    /// Estimates the children's bytes a second during a probe that measured `rate`. No child gets more than before the probe,
    /// nor more than the probe.
    pub(super) fn traffic_during_probe(&self, rate: u64) -> u64 {
        self.lags.values().map(|lag| rate.min(lag.rate())).sum::<u64>() + rate.min(self.unpaced.sum())
    }

    /// The total outgoing rate if any of it belongs to an unpaced track; otherwise 0.
    pub(super) fn total_rate_if_unpaced(&self, now: Instant) -> u64 {
        if self.unpaced.sum() > 0 { self.rate_out(now, RecentBytes::SPAN) } else { 0 }
    }

    /// Bytes a second that went out in the last `time`.
    fn rate_out(&self, now: Instant, time: Duration) -> u64 {
        let within = self.out.iter().rev().take_while(|(since, _)| now.saturating_duration_since(*since) <= time);
        let (took, bytes) = within
            .fold((Duration::ZERO, 0), |(_, sum), (since, bytes)| (now.saturating_duration_since(since), sum + bytes));
        if took.is_zero() { 0 } else { (bytes as f64 / took.as_secs_f64()) as u64 }
    }

    /// The cause of the present lags.
    pub(super) fn judge(&self, now: Instant, prior: &Prior, room: Room) -> Verdict {
        if let Some(since) = self.full_since {
            return self.judge_full(now, now.saturating_duration_since(since), prior);
        }
        if let Some(laggards) = self.laggards(now, room) {
            return Verdict::Ambiguous(laggards);
        }
        // An only child is not blamed without a probe: no sibling shows that the uplink works.
        let has_room = room == Room::Found(true) || room != Room::Probing && self.count_lagging(|_| true).1 > 1;
        let slow = self.lags.iter().filter(|(_, lag)| lag.has_lasted(now, SLOW_AFTER));
        let path = |((track, child), lag): (&(TrackName, PeerId), &Lag)| SlowPath {
            track: track.clone(),
            child: *child,
            is_far: lag.is_far,
            rate: lag.rate(),
            lasted: lag.since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since)),
        };
        let paths: Vec<SlowPath> = slow.map(path).collect();
        let is_told = has_room && !paths.is_empty() && !self.was_cut_within(now, prior.gossip_time());
        if is_told { Verdict::SlowPaths(paths) } else { Verdict::Clear }
    }

    /// The verdict after most children have lagged for `lasted`.
    fn judge_full(&self, now: Instant, lasted: Duration, prior: &Prior) -> Verdict {
        // The uplink was already full while the children's lag grew to `LATE`.
        let time = lasted + LATE;
        let span = time.min(RecentBytes::SPAN);
        // With many children on a slow uplink, their sockets may accept no bytes for the whole span.
        let uncounted_rate = self.lags.values().map(Lag::uncounted_bytes).sum::<u64>() as f64 / span.as_secs_f64();
        let rate = prior.refine(time, self.rate_out(now, span).max(uncounted_rate as u64));
        let is_settling = self.was_cut_within(now, SETTLING) && prior.own.is_some_and(|own| rate <= own);
        let may_be_gossip = prior.may_be_gossip(rate) && time < prior.gossip_time();
        // A rate of 0 means that the children are still waiting for their first bytes.
        if lasted < prior.full_for() || is_settling || may_be_gossip || rate == 0 {
            Verdict::Clear
        } else if prior.own.is_none() && prior.full_for().is_zero() {
            Verdict::Overbooked
        } else {
            Verdict::Full(rate)
        }
    }

    /// The measurements for a probe of spare bandwidth; `None` unless such a probe should begin or continue. A probe continues
    /// while any child is late, because on a full uplink children starve and catch up by turns.
    fn laggards(&self, now: Instant, room: Room) -> Option<Laggards> {
        let is_due = |lag: &Lag| match room {
            Room::Unknown if lag.is_far || self.lags.len() > FEW_CHILDREN => lag.has_lasted(now, PROBE_AFTER),
            Room::Unknown => lag.has_lasted(now, PROBE_AFTER_OF_FEW),
            Room::Probing => lag.is_late(),
            Room::Found(_) => false,
        };
        if !self.lags.values().any(is_due) || self.was_cut_within(now, SETTLING) {
            return None;
        }
        let (late, others): (Vec<_>, Vec<_>) = self.lags.iter().partition(|(_, lag)| lag.is_late());
        let each = late.iter().map(|(_, lag)| lag.rate()).sum::<u64>() / late.len().max(1) as u64;
        let late: BTreeSet<PeerId> = late.into_iter().map(|((_, child), _)| *child).collect();
        let in_time: BTreeSet<PeerId> = others.into_iter().map(|((_, child), _)| *child).collect();
        let in_time = in_time.difference(&late).copied().collect();
        Some(Laggards { out: self.rate_out(now, RecentBytes::SPAN), each, late, in_time })
            .filter(|laggards| laggards.out > 0)
    }

    fn was_cut_within(&self, now: Instant, time: Duration) -> bool {
        self.cut_at.is_some_and(|at| now.saturating_duration_since(at) < time)
    }

    /// Records a *cut* (children were shed). Resets the lag timers, because the remaining children need time to catch up.
    pub(super) fn on_cut(&mut self, now: Instant, was_measured: bool) {
        self.cut_at = was_measured.then_some(now).or(self.cut_at);
        self.lags.values_mut().for_each(|lag| lag.since = None);
    }
}
