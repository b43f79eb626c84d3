//! Bandwidth estimation and allocation: what this node's uplink carries, and how many children of each track fit.
//!
//! ```text
//! idle probe ─▶ speed of the link ─┐
//!                                  ├─▶ shares ─▶ the trees admit or shed children
//! samples ─▶ lags ─▶ congestion ───┘
//! ```
//!
//! A node measures its link while it is idle, and the number of its children follows by arithmetic. Ten times a
//! second the driver reports how far behind each child is. The gauge finds the cause of a lag: a full uplink, a slow child, or a
//! slow link between sites. A full uplink limits the node for a minute. The children that fit stay, and the others
//! move below them ([`banyan_tree::Input::Fit`]). See `docs/decisions/0013-trees-fit-uplinks.md`.
//!
//! Each step of the model reads the node through a context, and returns actions. `driving.rs` connects the steps to the mesh.
//! Terms: a track is *light* if its rate is too low to load a link, and otherwise *heavy*. It is *unpaced* if it is published at
//! full speed, and otherwise *paced*. A *station* is a node on Wi-Fi. To *shed* a child is to tell it to find another parent.

mod backlog;
mod bottleneck;
mod congestion;
mod context;
mod driving;
mod egress;
mod estimate;
mod gauge;
pub(super) mod lag;
mod load;
pub(super) mod probe;
mod recent;
mod relief;
mod shape;
mod share;
mod surge;
#[cfg(test)]
mod tests;
mod track_meter;
mod warnings;
mod widening;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Row, TrackName};
use banyan_tree::{Input, LIGHT_BYTES_PER_S, Load, SHARE_ALONE, State, Tree};
use bottleneck::Bottleneck;
use congestion::Congestion;
use context::{Action, Context};
use egress::Egress;
use estimate::Capacity;
pub use estimate::NetworkInterface;
use gauge::{Gauge, LagContext, Verdict};
use probe::{Prober, Step};
use share::TrackDemand;
use surge::Surges;
use warnings::Warnings;
use widening::Widening;

use super::Link;

/// A node's traffic to other machines since the last sample.
#[derive(Debug, Clone, Default)]
pub struct Traffic {
    /// The tracks that this node has a part in.
    pub tracks: Vec<TrackTraffic>,
    /// Bytes sent for library packages.
    pub packages: u64,
}

/// One track's traffic since the last sample.
#[derive(Debug, Clone)]
pub struct TrackTraffic {
    /// The track.
    pub track: TrackName,
    /// Bytes that were published or came from the parent.
    pub arrived: u64,
    /// Time for which this node's publisher had to wait for its readers.
    pub held: Duration,
    /// The traffic to each child.
    pub flows: Vec<Flow>,
}

/// One child's traffic since the last sample.
#[derive(Debug, Clone, Copy)]
pub struct Flow {
    /// The child.
    pub child: PeerId,
    /// Bytes given to its connection.
    pub bytes: u64,
    /// The age of the oldest local object that has not been sent to the child yet.
    pub behind: Duration,
    /// The age at which the ring buffer drops objects; `None` if it drops none that the child needs.
    pub reach: Option<Duration>,
}

/// Least interval between two samples.
pub const SAMPLE_EVERY: Duration = Duration::from_millis(100);

/// The state of the bandwidth model.
#[derive(Debug)]
pub(super) struct Uplink {
    widening: Widening,
    surges: Surges,
    gauge: Gauge,
    capacity: Capacity,
    prober: Prober,
    congestion: Congestion,
    /// Whether a parent has found this node too slow for a track that its measured downlink carries. The row (gossiped peer-table
    /// entry) then omits that measurement, so that the next parent does not suspect its own uplink.
    is_downlink_doubtful: bool,
    /// Whether the next division of the uplink sheds the children that do not fit.
    must_cut: bool,
    warnings: Warnings,
    egress: Egress,
    bottleneck: Bottleneck,
    /// The child limit and the uplink estimate last given to each tree.
    last_fits: BTreeMap<TrackName, (u16, Option<u64>)>,
    /// The actions of the current step.
    actions: Vec<Action>,
}

impl Uplink {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            widening: Widening::default(),
            surges: Surges::default(),
            gauge: Gauge::new(now),
            capacity: Capacity::default(),
            prober: Prober::default(),
            congestion: Congestion::default(),
            is_downlink_doubtful: false,
            must_cut: false,
            warnings: Warnings::default(),
            egress: Egress::default(),
            bottleneck: Bottleneck::No,
            last_fits: BTreeMap::new(),
            actions: Vec::new(),
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        [self.prober.deadline(), self.congestion.deadline(), self.widening.compare_at].into_iter().flatten().min()
    }

    /// Forgets the egress limit, which belonged to the former site.
    pub(super) fn on_site_changed(&mut self) {
        self.egress = Egress::default();
    }

    /// The uplink estimate that this node publishes: its speed, or else what it has carried when it was full.
    fn rate(&self) -> Option<u64> {
        self.capacity.rate().or(self.congestion.rate())
    }

    /// The bytes a second that the children may use now.
    fn usable_rate(&self) -> Option<u64> {
        self.capacity.rate().into_iter().chain(self.congestion.rate()).min()
    }

    fn published_downlink(&self) -> Option<u64> {
        self.capacity.downlink().filter(|_| !self.is_downlink_doubtful)
    }

    /// A row that has only what this node knows of its link.
    pub(super) fn describe(&self) -> Row {
        Row {
            is_unwired: self.capacity.card.is_unwired,
            is_tunnel: self.capacity.card.is_tunnel,
            accepts_probes: self.prober.is_on,
            uplink_bound: self.capacity.bound(),
            downlink: self.published_downlink(),
            egress: self.egress.limit(),
            prefers_leaf: self.bottleneck.is_confirmed(),
            ..Row::default()
        }
    }

    /// The findings that the row shows.
    fn findings(&self) -> ([Option<u64>; 4], bool) {
        (
            [self.rate(), self.capacity.bound(), self.published_downlink(), self.egress.limit()],
            self.bottleneck.is_confirmed(),
        )
    }

    /// Runs a step of the prober. A new measurement ends the limit that a full uplink has set.
    fn step_prober(&mut self, now: Instant, cx: &mut Context<'_>, run: impl FnOnce(&mut Prober, &mut Step<'_, '_>)) {
        let mut step = Step { now, cx, capacity: &mut self.capacity, actions: &mut self.actions, has_result: false };
        run(&mut self.prober, &mut step);
        if step.has_result {
            self.congestion.end();
        }
    }

    /// Diagnoses a traffic sample of `tracks`.
    fn diagnose(&mut self, now: Instant, cx: &mut Context<'_>, traffic: &Traffic, tracks: &[TrackName]) {
        self.note_sample(now, cx, traffic);
        let bytes = bytes_on_link(cx, traffic);
        self.step_prober(now, cx, |prober, step| prober.on_traffic(step, bytes));
        self.egress.watch(now, cx, traffic);
        self.watch_bottleneck(now, cx, traffic, tracks);
        self.capacity.note_sent(self.gauge.carried(now));
        self.congestion.note_sent(self.gauge.carried(now));
        self.congestion.note_sites(|child| cx.paths.is_far(child));
        self.is_downlink_doubtful = self.capacity.downlink().is_some_and(|downlink| {
            cx.trees.of(tracks).any(|(_, tree)| tree.load().is_banned() && tree.load().fits_alone(downlink))
        });
        let is_chain_new = self.congestion.note_chain(now, cx);
        let known = self.capacity.known();
        match self.gauge.judge(now, known, |suspect| !is_chain_new && self.is_cause_of(now, cx, suspect)) {
            Verdict::Clear => {}
            Verdict::Full(rate) => self.on_full(now, cx, rate),
            Verdict::SlowPaths(paths) => {
                for path in paths.into_iter().filter(|path| path.is_far || !is_chain_new) {
                    self.on_slow_path(now, cx, path);
                }
            }
        }
    }

    /// Limits this node to `rate`, at which its uplink holds up its children.
    fn on_full(&mut self, now: Instant, cx: &mut Context<'_>, rate: u64) {
        let held_up = self.gauge.held_up();
        self.congestion.on_full(now, rate, self.capacity.known(), held_up.iter().map(|(_, child)| *child).collect());
        if !self.gauge.has_several_near_children() {
            // The child's link may be the cause after all. The ban makes the child withdraw its estimate for that link.
            self.actions
                .extend(held_up.into_iter().map(|(track, peer)| Action::Tree(track, Input::SlowChild { peer })));
        }
        self.gauge.on_cut();
        self.must_cut = true;
        self.step_prober(now, cx, Prober::restart);
    }

    /// Gives the sample to the gauge, and asks for a survey of the links between sites if some link seems saturated.
    fn note_sample(&mut self, now: Instant, cx: &Context<'_>, traffic: &Traffic) {
        self.gauge.note(
            now,
            traffic,
            |track| paced_rate(cx, track),
            |track, child| lag_context(cx, track, child),
            |child| cx.links.link(child).map_or(now, Link::heard),
        );
        if traffic.tracks.iter().any(|carried| has_unpaced_backlog(cx, carried))
            || self.gauge.is_any_child_behind(|track| self.is_heavy(cx, track))
        {
            self.actions.push(Action::Survey);
        }
    }

    /// Whether `track` is heavy, by its tree's load or by its measured rate.
    fn is_heavy(&self, cx: &Context<'_>, track: &TrackName) -> bool {
        let Some(tree) = cx.trees.get(track) else { return false };
        !tree.load().is_light() || self.gauge.rate_of(track) >= LIGHT_BYTES_PER_S
    }

    /// Divides the uplink among `tracks`, and notifies each tree whose share has changed. Returns whether a full uplink has
    /// caused this division.
    fn fit_trees(&mut self, now: Instant, cx: &Context<'_>, tracks: &[TrackName]) -> bool {
        let uses = self.uses(now, cx, tracks);
        let uplink = self.rate();
        let is_cut = std::mem::take(&mut self.must_cut);
        let fitting = share::fitting(&uses, self.usable_rate(), is_cut);
        // A parent's verdict of a slow link concerns all paced tracks, since they arrive through that link too.
        let is_slow = cx.trees.of(tracks).any(|(_, tree)| tree.parent().is_some() && tree.load().is_banned());
        for (((track, tree), of), fitting) in cx.trees.of(tracks).zip(&uses).zip(fitting) {
            let is_heavy_paced_relay =
                tree.state() != State::Origin && !tree.load().is_light() && !tree.load().is_unpaced();
            // For a peer without a parent, a slow relay is better than none.
            let may_be_limited = is_heavy_paced_relay && !of.wanted && !of.is_needed;
            let cannot_receive = tree.load().exceeds(self.capacity.downlink());
            let children_max = if may_be_limited && (is_slow || cannot_receive || self.congestion.keeps_leaf(tree)) {
                0
            } else if tree.state() == State::Origin && has_only_stations(cx, tree) {
                // A Wi-Fi station that relays uses airtime twice, so moving children below it gains no headroom. If this node is
                // a station too, each copy takes the same airtime whoever sends it.
                let wire = self.usable_rate().filter(|_| !cx.table.is_station(&cx.me));
                fitting.max(wire.map_or(u16::MAX, |rate| Load::fitting(of.rate, SHARE_ALONE * rate as f64, 0.0)))
            } else if may_be_limited && self.bottleneck.is_confirmed() {
                fitting.min(1)
            } else {
                fitting
            };
            let sample = surge::Sample {
                is_light: tree.load().rate > 0 && !self.is_heavy(cx, track),
                children: of.staying,
                is_full: self.gauge.do_most_lag(),
            };
            let children_max = children_max.min(self.surges.limit(now, track, sample));
            let fit = (children_max, uplink);
            if self.last_fits.insert(track.clone(), fit).unwrap_or((u16::MAX, None)) != fit {
                self.actions.push(Action::Tree(track.clone(), Input::Fit { children_max, uplink }));
            }
        }
        self.last_fits.retain(|track, _| cx.trees.contains_key(track));
        self.surges.retain(|track| cx.trees.contains_key(track));
        is_cut
    }

    fn uses(&self, now: Instant, cx: &Context<'_>, tracks: &[TrackName]) -> Vec<TrackDemand> {
        let demand = |(track, tree)| TrackDemand {
            is_needed: self.widening.is_needed(now, track),
            ..TrackDemand::of(now, cx, tree, self.gauge.rate_of(track))
        };
        cx.trees.of(tracks).map(demand).collect()
    }
}

/// The rate that a child needs on `track`; `None` if the track is unpaced or unknown.
fn paced_rate(cx: &Context<'_>, track: &TrackName) -> Option<u64> {
    let load = cx.trees.get(track)?.load();
    if load.is_unpaced() { None } else { Some(load.rate) }
}

/// How the lag of `child` on `track` counts.
fn lag_context(cx: &Context<'_>, track: &TrackName, child: &PeerId) -> LagContext {
    match cx.trees.get(track) {
        Some(tree) if cx.is_waiting(tree, child) => LagContext::Deferred,
        _ if cx.paths.is_far(child) => LagContext::Far,
        _ if cx.table.is_station(child) => LagContext::Excused,
        Some(tree) if tree.load().exceeds(cx.table.downlink(child)) => LagContext::Excused,
        _ => LagContext::Near,
    }
}

/// Whether this node has children in `tree`, and all of them are Wi-Fi stations.
fn has_only_stations(cx: &Context<'_>, tree: &Tree) -> bool {
    tree.children().next().is_some() && tree.children().all(|(child, _)| cx.table.is_station(&child))
}

/// The bytes of a sample's tracks that have passed this node's link, in either direction.
fn bytes_on_link(cx: &Context<'_>, traffic: &Traffic) -> u64 {
    let mut bytes = 0;
    for carried in &traffic.tracks {
        bytes += carried.flows.iter().map(|flow| flow.bytes).sum::<u64>();
        if cx.trees.get(&carried.track).is_some_and(|tree| tree.state() != State::Origin) {
            bytes += carried.arrived;
        }
    }
    bytes
}

/// Whether an unpaced track has a backlog here. That backlog builds up at the relay before the track's narrowest link,
/// which may be far from the origin.
fn has_unpaced_backlog(cx: &Context<'_>, carried: &TrackTraffic) -> bool {
    let Some(tree) = cx.trees.get(&carried.track) else { return false };
    tree.load().is_unpaced() && (!carried.held.is_zero() || carried.flows.iter().any(|flow| flow.behind >= lag::LATE))
}
