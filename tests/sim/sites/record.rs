//! What a rig saw, and a line about each second of it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    ops::Range,
};

use super::{PAYLOAD, Plan, joined, site_name};

/// What a running node says of itself.
#[derive(Debug, Clone, Default)]
pub struct Belief {
    /// Its site.
    pub site: Option<String>,
    /// The estimate of its uplink.
    pub uplink_mbit: Option<f64>,
    /// Its parent on each track.
    pub parents: Vec<Option<usize>>,
}

/// What became of a track.
#[derive(Debug, Clone, Default)]
pub struct Flowed {
    /// When each object was published.
    pub sent: Vec<f64>,
    /// By host and object, when it arrived.
    pub got: Vec<Vec<Option<f64>>>,
}

/// What a rig saw.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// By track.
    pub tracks: Vec<Flowed>,
    /// At each whole second from 0 on, the bytes that each trunk has carried from the hub and to the hub.
    pub trunk_bytes: Vec<Vec<[u64; 2]>>,
    /// The hosts that were killed, and when.
    pub killed: BTreeMap<usize, f64>,
    /// By host, what it believed at [`super::Action::ReadEstimates`].
    pub estimates: Vec<Option<Belief>>,
    /// By host, what it believed when publishing ended.
    pub at_end: Vec<Option<Belief>>,
}

/// The use of one direction of a trunk.
#[derive(Debug, Clone, Copy)]
pub(super) struct Usage {
    /// Payload carried, over one copy of all that had to cross; `None` if nothing had to.
    pub(super) copies: Option<f64>,
    /// The part of its rate that was used.
    pub(super) load: f64,
}

impl Flowed {
    /// The objects that were published in these seconds.
    pub(super) fn published(&self, seconds: &Range<usize>) -> Range<usize> {
        let before = |second: usize| self.sent.partition_point(|at| *at < second as f64);
        before(seconds.start)..before(seconds.end)
    }

    /// When a host got objects in these seconds.
    pub(super) fn arrivals(&self, host: usize, seconds: &Range<usize>) -> impl Iterator<Item = f64> {
        let span = seconds.start as f64..seconds.end as f64;
        self.got[host].iter().flatten().copied().filter(move |at| span.contains(at))
    }
}

impl Record {
    /// The record of a plan before anything has happened.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        let flowed = Flowed { sent: Vec::new(), got: vec![Vec::new(); plan.hosts.len()] };
        Self { tracks: vec![flowed; plan.tracks.len()], ..Self::default() }
    }

    /// The hosts that run at a time.
    pub fn running(&self, plan: &Plan, at: f64) -> impl Iterator<Item = usize> {
        let has_come = move |host: &usize| plan.hosts[*host].late.is_none_or(|late| late <= at);
        (0..plan.hosts.len()).filter(has_come).filter(move |host| self.killed.get(host).is_none_or(|end| *end > at))
    }

    /// Whether every running host whose link allows it has the last object of every track that lasts to the end.
    #[must_use]
    pub fn is_drained(&self, plan: &Plan) -> bool {
        self.running(plan, f64::MAX).filter(|host| !plan.is_too_slow(*host)).all(|host| {
            let mut tracks = plan.tracks.iter().zip(&self.tracks);
            tracks.all(|(track, of)| track.origin == host || track.end.is_some() || of.got[host].len() >= of.sent.len())
        })
    }

    /// The depth of the deepest tree when publishing ended.
    pub(super) fn depth(&self) -> usize {
        let parent = |track: usize, host: &usize| *self.at_end[*host].as_ref()?.parents.get(track)?;
        let path = |track, host| std::iter::successors(parent(track, &host), move |above| parent(track, above));
        let places = (0..self.tracks.len()).flat_map(|track| (0..self.at_end.len()).map(move |host| (track, host)));
        places.map(|(track, host)| path(track, host).take(self.at_end.len()).count()).max().unwrap_or(0)
    }

    /// The number of sites in which the nodes believed when publishing ended.
    pub(super) fn sites(&self) -> usize {
        self.at_end.iter().flatten().map(|node| &node.site).collect::<BTreeSet<_>>().len()
    }

    /// The use of the trunk of `site` in these seconds: from the hub, and to the hub.
    pub(super) fn usage(&self, plan: &Plan, site: usize, seconds: &Range<usize>) -> [Usage; 2] {
        [0, 1].map(|way| {
            let counter = |second: usize| self.trunk_bytes[second][site - 1][way];
            let bytes = (counter(seconds.end) - counter(seconds.start)) as f64;
            let crosses =
                |origin| self.running(plan, seconds.start as f64).any(|to| plan.crosses(origin, to, site)[way]);
            let tracks = plan.tracks.iter().zip(&self.tracks).filter(|(track, _)| crosses(track.origin));
            let objects: usize = tracks.map(|(_, flowed)| flowed.published(seconds).len()).sum();
            Usage {
                copies: (objects > 0).then(|| bytes * PAYLOAD / (objects * plan.object_bytes) as f64),
                load: bytes * 8e-6 / seconds.len() as f64 / plan.trunks[site - 1].mbit[way],
            }
        })
    }

    /// Lines about the second that ends at `second`, at which the nodes believed this.
    ///
    /// A trunk shows, from the hub and to the hub, the edges of trees that cross it and its load. A track shows the
    /// slowest host's rate and the greatest lag. Hosts are grouped by the site that they believe in, each with the letter
    /// of its true site, its parent on each track, and its estimate of its uplink.
    #[must_use]
    pub fn timeline(&self, plan: &Plan, second: usize, beliefs: &[Option<Belief>]) -> String {
        let (seconds, now) = (second - 1..second, second as f64);
        let nodes = || beliefs.iter().enumerate().filter_map(|(host, belief)| Some((host, belief.as_ref()?)));
        let mut text = format!("{second:3} s:");
        for site in 1..=plan.trunks.len() {
            let usage = self.usage(plan, site, &seconds);
            let ways = [(0, "in"), (1, "out")].map(|(way, word)| {
                let edges =
                    nodes().flat_map(|(host, node)| node.parents.iter().flatten().map(move |from| (*from, host)));
                let edges = edges.filter(|(from, to)| plan.crosses(*from, *to, site)[way]).count();
                format!("{edges} {word} {:.0} %", usage[way].load * 100.0)
            });
            let _ = write!(text, " trunk {} {};", site_name(site), joined(ways, ", "));
        }
        for (index, (track, flowed)) in plan.tracks.iter().zip(&self.tracks).enumerate() {
            let followers = || self.running(plan, now).filter(|host| *host != track.origin && !plan.is_too_slow(*host));
            let slowest = followers().map(|host| (flowed.arrivals(host, &seconds).count(), host)).min();
            let lag = |host: usize| {
                let last = flowed.got[host].iter().rposition(|at| at.is_some_and(|at| at <= now));
                let next = flowed.sent.get(last.map_or(0, |last| last + 1));
                next.map_or(0.0, |at| (now - at.max(plan.hosts[host].late.unwrap_or(0.0))).max(0.0))
            };
            let latest = followers().map(|host| ((lag(host) * 1e3) as u64, host)).max();
            let flows = track.start < now && track.end.is_none_or(|end| now <= end);
            if let Some(((objects, slowest), (lag, latest))) = slowest.zip(latest).filter(|_| flows) {
                let mbit = (objects * plan.object_bytes) as f64 * 8e-6;
                let _ = write!(text, " track {index} slowest {mbit:.1} (h{slowest}), lag {lag} ms (h{latest});");
            }
        }
        let mut sites: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (host, node) in nodes() {
            let parents = node.parents.iter().map(|parent| parent.map_or_else(|| "-".to_owned(), |at| at.to_string()));
            let estimate = node.uplink_mbit.map(|mbit| format!("={mbit:.0}")).unwrap_or_default();
            let words = format!("{}{host}<{}{estimate}", site_name(plan.hosts[host].site), joined(parents, ","));
            sites.entry(node.site.as_deref().unwrap_or("no site")).or_default().push(words);
        }
        for (site, hosts) in sites {
            let _ = write!(text, "\n         {site}: {}", hosts.join(" "));
        }
        text
    }
}
