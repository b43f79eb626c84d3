//! The figures of a run, and the bounds that they must keep.

use std::ops::Range;

use banyan_proto::relay::Mode;

use super::{Flowed, PAYLOAD, Plan, Record};
use crate::bounds::Verdict;

/// An object is late after so many seconds: a player with such a reserve stalls.
const LATE_S: f64 = 1.0;

/// Bounds for the [`Figures`] of the same names. No object of a reliable track may ever be lost.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Must {
    /// At least.
    pub share: f64,
    /// Whether `lost` must be 0.
    pub lossless: bool,
    /// At most.
    pub late_percent: Option<f64>,
    /// At most.
    pub p50_ms: Option<f64>,
    /// At most.
    pub p99_ms: Option<f64>,
    /// At most.
    pub pause_ms: Option<f64>,
    /// At most.
    pub copies: Option<f64>,
    /// At most.
    pub trunk_load: Option<f64>,
    /// At least.
    pub estimate: Option<f64>,
    /// At most.
    pub depth: Option<usize>,
    /// At most.
    pub sites: Option<usize>,
}

impl Must {
    /// Nobody misses an object, however late some come.
    pub const LOSSLESS: Self = Self { share: 0.0, ..Self::ALL };

    /// Everybody gets every object, at the full rate.
    pub const ALL: Self = Self {
        share: 0.97,
        lossless: true,
        late_percent: None,
        p50_ms: None,
        p99_ms: None,
        pause_ms: None,
        copies: None,
        trunk_load: None,
        estimate: None,
        depth: None,
        sites: None,
    };
}

/// The figures of a run.
#[derive(Debug, Clone)]
pub struct Judged {
    /// From the first object on.
    pub whole: Figures,
    /// From [`Plan::settled_from`] on.
    pub settled: Figures,
}

impl Judged {
    /// Sums up a complete record.
    #[must_use]
    pub fn new(plan: &Plan, record: &Record) -> Self {
        let lasting = plan.tracks.iter().filter(|track| track.end.is_none());
        let first = lasting.map(|track| track.start as usize).max().unwrap_or(0);
        let [whole, settled] = [first, plan.settled_from].map(|from| Figures::new(plan, record, from..plan.seconds));
        Self { whole, settled }
    }

    /// Holds the figures against the bounds of `plan`.
    pub fn judge(&self, plan: &Plan, verdict: &mut Verdict) {
        if let Some((host, id)) = self.whole.first_lost {
            let lost = self.whole.lost_reliable;
            verdict.violate(format!("{lost} objects of a reliable track are lost, first {id} at h{host}"));
        }
        self.whole.judge(&plan.must, "", verdict);
        self.settled.judge(&plan.must_settled, "settled-", verdict);
    }
}

/// The worst values in a span of time, over the tracks that last to the end and the hosts that survive. A host whose link is
/// slower than the tracks counts only in `share`.
#[derive(Debug, Clone, Default)]
pub struct Figures {
    /// The lowest rate of a track at a host, as a part of the best that the network allows.
    pub share: f64,
    /// That rate.
    pub slowest_mbit: f64,
    /// Objects that never arrived, summed over the hosts.
    pub lost: usize,
    /// The same of reliable tracks in the whole run. A late host is owed the objects from its first one on.
    pub lost_reliable: usize,
    /// A host that lacks objects of a reliable track, and the first such object.
    pub first_lost: Option<(usize, usize)>,
    /// The objects that were due, and those of them that were missing or late, summed over the hosts.
    due: usize,
    late: usize,
    /// The median of a host's latency.
    pub p50_ms: f64,
    /// The 99th percentile of a host's latency.
    pub p99_ms: f64,
    /// The longest time without an object.
    pub pause_ms: f64,
    /// For each trunk, the copies of the tracks that it carried, in the direction with more.
    pub copies: Vec<f64>,
    /// The part of a trunk's rate that was used.
    pub trunk_load: f64,
    /// The lowest estimate of an uplink, as a part of the link's rate, if any node had one.
    pub estimate: Option<f64>,
    /// The depth of the deepest tree at the end.
    pub depth: usize,
    /// The number of sites at the end, as the nodes see them.
    pub sites: usize,
}

impl Figures {
    fn new(plan: &Plan, record: &Record, seconds: Range<usize>) -> Self {
        let mut figures =
            Self { share: f64::INFINITY, depth: record.depth(), sites: record.sites(), ..Self::default() };
        let mut best = vec![0.0; plan.tracks.len()];
        for second in seconds.clone() {
            let hosts: Vec<_> = record.running(plan, second as f64).filter(|host| !plan.is_too_slow(*host)).collect();
            best.iter_mut().zip(plan.best(&hosts)).for_each(|(mean, rate)| *mean += rate / seconds.len() as f64);
        }
        for host in record.running(plan, f64::MAX) {
            // A late host needs a moment to start, and to join the mesh.
            let joined = plan.hosts[host].late.map_or(0, |late| late.ceil() as usize + 1);
            let seconds = seconds.start.max(joined)..seconds.end;
            let followed = (0..plan.tracks.len()).filter(|at| plan.tracks[*at].origin != host);
            let followed = followed.filter(|at| plan.tracks[*at].end.is_none());
            let mbit = |track: usize| {
                let bytes = record.tracks[track].arrivals(host, &seconds).count() * plan.object_bytes;
                bytes as f64 * 8e-6 / seconds.len() as f64
            };
            if plan.is_too_slow(host) {
                figures.add_rate(followed.map(mbit).sum(), PAYLOAD * plan.hosts[host].mbit);
                continue;
            }
            for track in followed {
                figures.add_rate(mbit(track), best[track]);
                figures.add_objects(plan, &seconds, host, plan.tracks[track].mode, &record.tracks[track]);
            }
        }
        for site in 1..=plan.trunks.len() {
            let usage = record.usage(plan, site, &seconds);
            figures.copies.push(usage.iter().filter_map(|way| way.copies).fold(0.0, f64::max));
            figures.trunk_load = usage.iter().map(|way| way.load).fold(figures.trunk_load, f64::max);
        }
        let estimates = record.estimates.iter().zip(&plan.hosts);
        figures.estimate =
            estimates.filter_map(|(node, host)| Some(node.as_ref()?.uplink_mbit? / host.mbit)).reduce(f64::min);
        figures
    }

    fn add_rate(&mut self, mbit: f64, best: f64) {
        if mbit / best < self.share {
            (self.share, self.slowest_mbit) = (mbit / best, mbit);
        }
    }

    fn add_objects(&mut self, plan: &Plan, seconds: &Range<usize>, host: usize, mode: Mode, flowed: &Flowed) {
        let got = &flowed.got[host];
        let came = |id: usize| got.get(id).copied().flatten();
        self.lost += flowed.published(seconds).filter(|id| came(*id).is_none()).count();
        if mode == Mode::Reliable {
            // A late host is owed everything from its first object. If it has none, it is owed what was sent after it had joined.
            let first = plan.hosts[host].late.map_or(0, |late| {
                let joined = flowed.sent.partition_point(|at| *at < late.ceil() + 1.0);
                got.iter().position(Option::is_some).unwrap_or(joined)
            });
            let missing = || (first..flowed.sent.len()).filter(|id| came(*id).is_none());
            self.lost_reliable += missing().count();
            self.first_lost = self.first_lost.or(missing().next().map(|id| (host, id)));
        }
        let mut latencies: Vec<f64> =
            flowed.published(seconds).filter_map(|id| Some(came(id)? - flowed.sent[id])).collect();
        latencies.sort_unstable_by(f64::total_cmp);
        let due = flowed.published(seconds).len();
        self.due += due;
        self.late += due - latencies.partition_point(|latency| *latency <= LATE_S);
        for (percent, worst_ms) in [(50, &mut self.p50_ms), (99, &mut self.p99_ms)] {
            let latency = latencies.get(latencies.len() * percent / 100).copied().unwrap_or(f64::INFINITY);
            *worst_ms = worst_ms.max(latency * 1e3);
        }
        let mut last = seconds.start as f64;
        for at in flowed.arrivals(host, seconds).chain([seconds.end as f64]) {
            self.pause_ms = self.pause_ms.max((at - std::mem::replace(&mut last, at)) * 1e3);
        }
    }

    /// The part of all objects that were missing or more than a second late.
    #[must_use]
    pub fn late_percent(&self) -> f64 {
        100.0 * self.late as f64 / self.due.max(1) as f64
    }

    /// The copies in the trunk that carried the most.
    #[must_use]
    pub fn copies_max(&self) -> Option<f64> {
        self.copies.iter().copied().reduce(f64::max)
    }

    fn judge(&self, must: &Must, prefix: &str, verdict: &mut Verdict) {
        let estimate = self.estimate.zip(must.estimate).map(|(part, least)| ("estimate", part, least));
        for (figure, value, least) in estimate.into_iter().chain([("share", self.share, must.share)]) {
            verdict.at_least(&format!("{prefix}{figure}"), value, least);
        }
        for (figure, value, most) in [
            ("lost", self.lost as f64, must.lossless.then_some(0.0)),
            ("late-percent", self.late_percent(), must.late_percent),
            ("p50-ms", self.p50_ms, must.p50_ms),
            ("p99-ms", self.p99_ms, must.p99_ms),
            ("pause-ms", self.pause_ms, must.pause_ms),
            ("copies", self.copies_max().unwrap_or(0.0), must.copies),
            ("trunk-load", self.trunk_load, must.trunk_load),
            ("depth", self.depth as f64, must.depth.map(|most| most as f64)),
            ("sites", self.sites as f64, must.sites.map(|most| most as f64)),
        ] {
            verdict.at_most(&format!("{prefix}{figure}"), value, most);
        }
    }
}
