//! The model of bandwidth: what this node's uplink carries, and how many children of each track fit.
//!
//! ```text
//! samples ─▶ lags ─▶ verdict ─▶ estimate ─▶ shares ─▶ the trees shed children
//!                     │   ▲        │  ▲
//!                     ▼   │        ▼  │
//!                     └─── prober ────┘
//! ```
//!
//! A tree begins narrow, and most trees never fill an uplink. Ten times a second the driver reports how far behind each child
//! is. The gauge finds the cause: a full uplink, a slow child, or a narrow link between sites. A full uplink sets the estimate.
//! The children that fit then stay, and the others move below them ([`banyan_tree::Input::Fit`]). See
//! `docs/decisions/0013-trees-fit-uplinks.md`.
//!
//! Each step of the model reads the node through a context, and returns actions. `driving.rs` connects the steps to the mesh.

mod backlog;
mod bottleneck;
mod context;
mod driving;
mod echoes;
mod egress;
mod estimate;
mod gauge;
pub(super) mod lag;
mod load;
mod prober;
mod probing;
mod recent;
mod relief;
mod shape;
mod share;
mod surge;
#[cfg(test)]
mod tests;
mod track_meter;
mod train;
mod trouble;
mod warnings;
mod widening;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use backlog::BacklogMeter;
use banyan_gossip::{PeerId, TrackName, unstable::RowExtension};
use banyan_tree::{Input, State, Tree, unstable::LIGHT_BYTES_PER_S};
use bottleneck::Bottleneck;
use context::{Action, Context};
use echoes::Echoes;
use egress::Egress;
use estimate::{Capacity, Source};
use gauge::{Gauge, Standing, Verdict};
use prober::Prober;
use probing::FinalProbe;
use share::{Shares, Use};
use surge::Surges;
use warnings::Warnings;
#[doc(hidden)]
pub use widening::Card;
use widening::Widening;

use super::Link;

/// A node's traffic to other machines since the last sample.
#[derive(Debug, Clone, Default)]
pub struct Traffic {
    /// The tracks that this node has a part in.
    pub tracks: Vec<Carried>,
    /// Bytes sent for library packages.
    pub packages: u64,
}

/// One track's traffic since the last sample.
#[derive(Debug, Clone)]
pub struct Carried {
    /// The track.
    pub track: TrackName,
    /// Bytes that were published or came from the parent.
    pub arrived: u64,
    /// Time for which this node's publisher had to wait for its readers.
    pub held: Duration,
    /// The traffic to each child.
    pub flows: Vec<Flow>,
    /// Ignored: tracks are not striped.
    pub lent: u64,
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
    /// The age at which the ring drops objects; `None` if it drops none that the child needs.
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
    final_probe: FinalProbe,
    /// Since when this node has been in the chain of a paced track.
    chained_since: Option<Instant>,
    /// Since when a parent has barred this node from relaying, for its slow link.
    barred_since: Option<Instant>,
    shares: Shares,
    warnings: Warnings,
    egress: Egress,
    /// The backlog of unpaced tracks for which this uplink may be to blame.
    backlog: BacklogMeter,
    bottleneck: Bottleneck,
    echoes: Echoes,
    /// The end of this node's [resignation](trouble).
    resigned_until: Option<Instant>,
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
            final_probe: FinalProbe::default(),
            chained_since: None,
            barred_since: None,
            shares: Shares::new(now),
            warnings: Warnings::default(),
            egress: Egress::default(),
            backlog: BacklogMeter::default(),
            bottleneck: Bottleneck::No,
            echoes: Echoes::default(),
            resigned_until: None,
            last_fits: BTreeMap::new(),
            actions: Vec::new(),
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.prober.deadline().into_iter().chain(self.final_probe.at).min()
    }

    /// Forgets the egress limit, which belonged to the former site, and the pauses of the prober.
    pub(super) fn on_site_changed(&mut self) {
        (self.egress, self.prober) = Default::default();
    }

    /// Adds the bottlenecks that this node has found to the `extension` of its row.
    pub(super) fn describe(&self, extension: RowExtension) -> RowExtension {
        extension
            .with_unwired(self.widening.card.is_unwired)
            .with_egress(self.egress.limit())
            .with_prefers_leaf(self.bottleneck.is_confirmed())
    }

    /// The findings that the row shows.
    fn findings(&self) -> (Option<u64>, Option<u64>, bool) {
        (self.capacity.rate(), self.egress.limit(), self.bottleneck.is_confirmed())
    }

    /// Diagnoses a traffic sample of `tracks`, and updates the estimate.
    fn measure(&mut self, now: Instant, cx: &mut Context<'_>, traffic: &Traffic, tracks: &[TrackName]) {
        self.note_sample(now, cx, traffic);
        self.egress.watch(now, cx, traffic);
        let uses = self.uses(now, cx, tracks);
        let is_crowded = share::crowd_out_unpaced(&uses);
        let branches_unpaced = uses.iter().any(|of| of.unpaced > 0 && of.staying > 1);
        self.watch_backlog(now, cx, traffic, is_crowded || branches_unpaced);
        self.watch_bottleneck(now, cx, traffic, tracks);
        self.update_estimate(now, self.gauge.carried(now), Source::Carried);
        self.send_echoes(now, cx);
        // The trouble says nothing about what the uplink carries.
        if self.resign_if_in_trouble(now, cx) {
            return;
        }
        self.note_places(now, cx);
        match self.judge(now, cx, traffic) {
            // A headroom probe makes more children lag on a full uplink. The probe must outlast that.
            Verdict::Clear if self.gauge.lagged_at == now => {}
            Verdict::Clear => self.prober.on_no_lag(now),
            Verdict::Full(rate) => self.update_estimate(now, rate, Source::Saturated),
            // A light track is not worth a probe.
            Verdict::Ambiguous(laggards) => {
                let is_heavy = cx.trees.values().any(|tree| !tree.load().is_light());
                if is_heavy && self.prober.is_idle() && !self.is_in_new_chain(now) {
                    self.probe_headroom(now, cx, laggards);
                }
            }
            Verdict::SlowPaths(paths) => {
                for path in paths {
                    self.on_slow_path(now, cx, path);
                }
            }
        }
        self.probe_if_due(now, cx, is_crowded);
    }

    /// The cause of the present lags.
    fn judge(&self, now: Instant, cx: &Context<'_>, traffic: &Traffic) -> Verdict {
        // Such children may share the air, where a probe or a relay makes a passing shortage a lasting one.
        if cx.are_all_unwired(traffic) && self.gauge.may_be_passing(now) {
            return Verdict::Clear;
        }
        match self.rate_if_queued(now, cx) {
            Some(rate) => Verdict::Full(rate),
            None => self.gauge.judge(now, self.prober.room(now)),
        }
    }

    /// Gives the sample to the gauge, and asks for a survey of the links between sites if some link seems saturated.
    fn note_sample(&mut self, now: Instant, cx: &Context<'_>, traffic: &Traffic) {
        self.gauge.note(
            now,
            traffic,
            |track| paced_rate(cx, track),
            |track, child| standing(cx, track, child),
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

    /// Records a measurement of the uplink. A new estimate changes the shares.
    fn update_estimate(&mut self, now: Instant, rate: u64, source: Source) {
        if !self.capacity.update(now, rate, source) {
            return;
        }
        if source == Source::Saturated {
            self.gauge.on_cut();
            self.shares.on_full();
            self.prober.on_full();
        } else {
            self.shares.on_raised();
        }
    }

    /// Divides the uplink among `tracks`, and notifies each tree whose share has changed. Returns whether a full uplink has
    /// caused this division.
    fn fit_trees(&mut self, now: Instant, cx: &Context<'_>, tracks: &[TrackName]) -> bool {
        let uses = self.uses(now, cx, tracks);
        let uplink = self.capacity.rate();
        let (fitting, is_cut) = self.shares.divide(now, &uses, uplink, self.gauge.lagged_at);
        // A parent's verdict of a slow link concerns all paced tracks, since they arrive through that link too.
        let is_slow = cx.trees.of(tracks).any(|(_, tree)| tree.parent().is_some() && is_barred(tree));
        for (((track, tree), of), fitting) in cx.trees.of(tracks).zip(&uses).zip(fitting) {
            let is_heavy_paced_relay =
                tree.state() != State::Origin && !tree.load().is_light() && !tree.load().takes_all();
            // For a peer without a parent, a slow relay is better than none.
            let may_be_limited = is_heavy_paced_relay && !of.wanted;
            let children_max = if may_be_limited && (is_slow || self.has_resigned_from(now, tree)) {
                0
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

    fn uses(&self, now: Instant, cx: &Context<'_>, tracks: &[TrackName]) -> Vec<Use> {
        cx.trees.of(tracks).map(|(track, tree)| Use::of(now, cx, tree, self.gauge.rate_of(track))).collect()
    }
}

/// Whether the parent in `tree` has found this node's link too slow, and forbids it to relay.
fn is_barred(tree: &Tree) -> bool {
    tree.load().children_max == Some(0)
}

/// The rate that a child needs on `track`; `None` if the track is unpaced or unknown.
fn paced_rate(cx: &Context<'_>, track: &TrackName) -> Option<u64> {
    let load = cx.trees.get(track)?.load();
    if load.takes_all() { None } else { Some(load.rate) }
}

/// How the lag of `child` on `track` counts.
fn standing(cx: &Context<'_>, track: &TrackName, child: &PeerId) -> Standing {
    match cx.trees.get(track) {
        Some(tree) if cx.is_waiting(tree, child) => Standing::Deferred,
        _ if cx.paths.is_far(child) => Standing::Far,
        _ => Standing::Near,
    }
}

/// Whether an unpaced track has a backlog here. That backlog stands at the relay before the track's narrowest link,
/// which may be far from the origin.
fn has_unpaced_backlog(cx: &Context<'_>, carried: &Carried) -> bool {
    let Some(tree) = cx.trees.get(&carried.track) else { return false };
    tree.load().takes_all() && (!carried.held.is_zero() || carried.flows.iter().any(|flow| flow.behind >= lag::LATE))
}
