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

mod bottleneck;
mod egress;
mod estimate;
mod gauge;
pub(super) mod lag;
mod pace;
mod prober;
mod probing;
mod recent;
mod relief;
mod shape;
mod share;
#[cfg(test)]
mod tests;
mod train;
mod warnings;
mod widening;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName, unstable::RowExtension};
use banyan_tree::{Load, Right, State, Stripes, Tree, unstable::LIGHT_BYTES_PER_S};
use bottleneck::Bottleneck;
use egress::Egress;
use estimate::{Capacity, Source};
use gauge::{Gauge, Prior, Standing, Verdict};
use prober::Prober;
use shape::Followers;
use share::{Shares, Use};
use warnings::Warnings;
#[doc(hidden)]
pub use widening::Card;
use widening::Widening;

use super::{CAPACITY_CEILING, Event, Link, Mesh, Output, trees::Trees};
use crate::relay::Mode;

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
    /// Bytes of stripes sent to nodes further down the tree.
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

/// Whether a track with a fixed rate is so heavy that a node's uplink, rather than its slots, may limit its children.
fn is_uplink_limited(load: &Load) -> bool {
    !load.is_light() && (load.full || load.uplink.is_some_and(|uplink| load.fitting_into(uplink) < CAPACITY_CEILING))
}

/// Whether this node relays the track of `tree`, and that track is paced and not light.
fn is_heavy_paced_relay(tree: &Tree) -> bool {
    tree.state() != State::Origin && !tree.load().is_light() && !tree.load().takes_all()
}

/// The state of the bandwidth model.
#[derive(Debug)]
pub(super) struct Uplink {
    widening: Widening,
    gauge: Gauge,
    capacity: Capacity,
    prober: Prober,
    shares: Shares,
    warnings: Warnings,
    egress: Egress,
    bottleneck: Bottleneck,
    /// When to run the final probe, which follows the end of the last heavy track.
    final_probe_at: Option<Instant>,
    /// Whether the latest probe is that final one.
    is_probe_final: bool,
    /// This node's random delay from the end of the last heavy track to the final probe.
    final_probe_delay: Option<Duration>,
    /// The child limit and the uplink estimate last given to each tree.
    last_fits: BTreeMap<TrackName, (u16, Option<u64>)>,
}

impl Uplink {
    pub(super) fn new(now: Instant) -> Self {
        let (capacity, prober, warnings, egress, last_fits) = Default::default();
        let (gauge, shares) = (Gauge::new(now), Shares::new(now));
        Self {
            widening: Widening::default(),
            gauge,
            capacity,
            prober,
            shares,
            warnings,
            egress,
            bottleneck: Bottleneck::No,
            final_probe_at: None,
            is_probe_final: false,
            final_probe_delay: None,
            last_fits,
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.prober.deadline().into_iter().chain(self.final_probe_at).min()
    }

    /// Marks the estimate as outdated: it may have measured a link between sites, or the uplink at another place.
    /// The prober starts afresh for the same reason, without its pauses. The egress limit belonged to the former site.
    pub(super) fn on_site_changed(&mut self) {
        self.capacity.mark_outdated();
        self.egress = Egress::default();
        self.prober = Prober::default();
    }

    /// Adds the bottlenecks that this node has found to the `extension` of its row.
    pub(super) fn describe(&self, extension: RowExtension) -> RowExtension {
        extension
            .with_unwired(self.widening.card.is_unwired)
            .with_egress(self.egress.limit())
            .with_prefers_leaf(self.bottleneck.is_confirmed())
    }
}

impl Mesh {
    /// Bytes a second that this node's uplink carries, as far as it was measured.
    #[must_use]
    pub const fn uplink(&self) -> Option<u64> {
        match self.uplink.capacity.estimate() {
            Some(estimate) => Some(estimate.rate),
            None => None,
        }
    }

    /// Fixes the uplink at `rate` bytes a second. No measurement replaces that rate.
    #[doc(hidden)]
    pub fn set_uplink(&mut self, now: Instant, rate: u64) {
        self.update_estimate(now, rate, Source::Configured);
        self.settle(now);
    }

    /// The linked peers from which to borrow stripes of `track`: its lenders, and the parent as a fallback.
    #[must_use]
    pub fn lenders(&self, track: &TrackName) -> Vec<PeerId> {
        let Some(tree) = self.trees.get(track).filter(|tree| !tree.lenders().is_empty()) else { return Vec::new() };
        tree.lenders().iter().copied().chain(tree.parent()).filter(|peer| self.links.link(peer).is_some()).collect()
    }

    /// Whether a peer is linked, and this node's rules let it have stripes of a track.
    #[must_use]
    pub fn may_borrow(&self, track: &TrackName, peer: &PeerId) -> bool {
        self.links.link(peer).is_some() && self.slots.capacity() > 0 && self.allows(Right::Subscribe, track, peer)
    }

    /// Handles a traffic sample, and fits the trees to the uplink.
    pub(super) fn on_traffic(&mut self, now: Instant, traffic: &Traffic) {
        // A track that is absent from the sample is idle and uses no bandwidth.
        let sampled = traffic.tracks.iter().map(|carried| &carried.track);
        let tracks: Vec<TrackName> = sampled.filter(|track| self.trees.contains_key(track)).cloned().collect();
        let prior = self.prior(now, &tracks);
        self.note_sample(now, traffic);
        self.watch_egress(now, traffic);
        self.watch_bottleneck(now, traffic, &tracks);
        self.update_estimate(now, self.uplink.gauge.carried(now), Source::Carried);
        match self.uplink.gauge.judge(now, prior, self.uplink.prober.room(now)) {
            // A headroom probe makes more children lag on a full uplink. The probe must outlast that.
            Verdict::Clear if self.uplink.gauge.lagged_at == now => {}
            Verdict::Clear => self.uplink.prober.on_no_lag(now),
            Verdict::Full(rate) => self.update_estimate(now, rate, Source::Saturated),
            Verdict::Ambiguous(laggards) if self.uplink.prober.is_idle() => {
                // A light track is not worth a probe.
                let is_heavy = self.trees.values().any(|tree| !tree.load().is_light());
                if is_heavy {
                    self.probe_headroom(now, laggards);
                }
            }
            Verdict::Ambiguous(_) => {}
            Verdict::SlowPaths(paths) => paths.iter().for_each(|path| self.on_slow_path(now, path)),
        }
        self.probe_if_due(now, share::crowd_out_unpaced(&self.uses(now, &tracks)));
        self.compare_estimate(now);
        for track in &tracks {
            self.shape_tree(now, track);
        }
        self.fit_trees(now, &tracks);
        self.warn_of_overload(now);
    }

    /// Gives the sample to the gauge, and starts a survey of the links between sites if some link seems saturated.
    fn note_sample(&mut self, now: Instant, traffic: &Traffic) {
        // A node that is alone in its site cannot tell its uplink from the site's.
        let children = traffic.tracks.iter().flat_map(|carried| &carried.flows).map(|flow| flow.child);
        let mut far: Vec<PeerId> = children.filter(|child| self.is_far(child)).collect();
        if !far.is_empty() && self.links.iter().all(|(peer, _)| self.is_far(peer)) {
            far.clear();
        }
        let trees = traffic.tracks.iter().filter_map(|carried| self.trees.get(&carried.track));
        let waiting: Vec<(&TrackName, PeerId)> =
            trees.flat_map(|tree| self.waiting_children(tree).map(|child| (tree.track(), child))).collect();
        let load = |track: &TrackName| self.trees.get(track).map(Tree::load);
        let need = |track: &TrackName| load(track).filter(|load| !load.takes_all()).map(|load| load.rate);
        let heard = |child: &PeerId| self.links.link(child).map_or(now, Link::heard);
        let standing = |track: &TrackName, child: &PeerId| match waiting.contains(&(track, *child)) {
            true => Standing::Deferred,
            false if far.contains(child) => Standing::Far,
            false => Standing::Near,
        };
        self.uplink.gauge.note(now, traffic, need, standing, heard);
        // The backlog of an unpaced track stands at the relay before its narrowest link, which may be far from the origin.
        let has_unpaced_backlog = |carried: &Carried| {
            load(&carried.track).is_some_and(|load| load.takes_all())
                && (!carried.held.is_zero() || carried.flows.iter().any(|flow| flow.behind >= lag::LATE))
        };
        let is_heavy = |track: &TrackName| {
            let seen = || self.uplink.gauge.rate_of(track);
            load(track).is_some_and(|load| !load.is_light() || seen() >= LIGHT_BYTES_PER_S)
        };
        if traffic.tracks.iter().any(has_unpaced_backlog) || self.uplink.gauge.is_any_child_behind(is_heavy) {
            self.survey_sites(now);
        }
    }

    /// Records a measurement of the uplink and, if the estimate changes, updates the row and the shares.
    fn update_estimate(&mut self, now: Instant, rate: u64, source: Source) {
        if !self.uplink.capacity.update(now, rate, source) {
            return;
        }
        self.row_changed = true;
        if source == Source::Saturated {
            self.uplink.gauge.on_cut(now);
            self.uplink.shares.on_full();
            self.uplink.prober.on_full();
        } else {
            self.uplink.shares.on_raised();
        }
    }

    /// For a track that this node publishes: updates the tree's load, and lets the tree regroup by sites.
    fn shape_tree(&mut self, now: Instant, track: &TrackName) {
        let Some(load) = self.load_of(now, track).filter(|load| self.may_announce_load(now, track, load)) else {
            return;
        };
        self.tree_input(now, track, banyan_tree::Input::Load(load));
        if self.is_shaped_by_uplinks(&load) && self.call_roll(now, track) {
            let live = self.is_live(track);
            self.with_tree(track, |tree, cx| tree.regroup(now, cx, live));
        }
    }

    /// Divides the uplink among `tracks`, and notifies each tree whose share has changed.
    fn fit_trees(&mut self, now: Instant, tracks: &[TrackName]) {
        let staying = |trees: &Trees| trees.of(tracks).map(|(_, tree)| usize::from(tree.staying())).sum();
        let before: usize = staying(&self.trees);
        let (uses, uplink) = (self.uses(now, tracks), self.uplink());
        let (fitting, is_cut) = self.uplink.shares.divide(now, &uses, uplink, self.uplink.gauge.lagged_at);
        // A parent's verdict of a slow link concerns all paced tracks, since they arrive through that link too.
        let is_slow =
            self.trees.of(tracks).any(|(_, tree)| tree.parent().is_some() && tree.load().children_max == Some(0));
        for ((track, of), children_max) in tracks.iter().zip(&uses).zip(fitting) {
            // For a peer without a parent, a slow relay is better than none.
            let is_limited = !of.wanted && self.trees.get(track).is_some_and(is_heavy_paced_relay);
            let children_max = match is_limited {
                true if is_slow => 0,
                true if self.uplink.bottleneck.is_confirmed() => children_max.min(1),
                _ => children_max,
            };
            let fit = (children_max, uplink);
            if self.uplink.last_fits.insert(track.clone(), fit).unwrap_or((u16::MAX, None)) != fit {
                self.tree_input(now, track, banyan_tree::Input::Fit { children_max, uplink });
            }
        }
        self.widen_trees(now, tracks, &uses);
        self.uplink.last_fits.retain(|track, _| self.trees.contains_key(track));
        let moved = before.saturating_sub(staying(&self.trees));
        if let Some(carries) = uplink.filter(|_| is_cut && moved > 0) {
            self.outputs.push_back(Output::Event(Event::UplinkFull(carries, moved)));
        }
    }

    /// Whether uplinks decide the shape of the tree of a track that this node publishes.
    fn is_shaped_by_uplinks(&self, load: &Load) -> bool {
        load.takes_all() || load.stripes.is_some() || is_uplink_limited(&Load { uplink: self.uplink(), ..*load })
    }

    fn is_live(&self, track: &TrackName) -> bool {
        self.trees
            .get(track)
            .and_then(Tree::source)
            .is_some_and(|source| self.terms_of(track, source).mode == Mode::Live)
    }

    /// Whether the origin may announce `load` yet. If the track fills uplinks, asks all members to list it in their rows, from
    /// which the tree is laid out. A chain or stripes must wait for those rows: their shape depends on the number of members.
    fn may_announce_load(&mut self, now: Instant, track: &TrackName, load: &Load) -> bool {
        let is_shaped = load.takes_all() || load.stripes.is_some();
        !self.is_shaped_by_uplinks(load) || self.call_roll(now, track) || !is_shaped
    }

    fn prior(&self, now: Instant, tracks: &[TrackName]) -> Prior {
        let uses = self.uses(now, tracks);
        let needs = uses.iter().map(Use::takes).fold(0, u64::saturating_add);
        let carries = self.uplink().or(uses.iter().filter_map(|of| of.inherited).min());
        Prior { own: self.uplink(), is_overbooked: carries.is_some_and(|rate| needs > rate) }
    }

    /// The load of a track that this node publishes.
    fn load_of(&self, now: Instant, track: &TrackName) -> Option<Load> {
        let tree = self.trees.get(track).filter(|tree| tree.state() == State::Origin)?;
        let (pace, before) = (self.uplink.gauge.pace(track)?, tree.load());
        let followers = |load: &Load| Followers::of(self.table(), tree, load, self.config.tree.max_depth);
        let striped = |lenders| Stripes { lenders, live: self.is_live(track), ..Stripes::default() };
        let lenders = tree.lenders_of_forks();
        if pace.is_unpaced {
            let (children, lenders) = followers(&Load::default()).unpaced_shape(lenders);
            return Some(Load { children_max: Some(children), stripes: lenders.map(striped), ..Load::default() });
        }
        // Ignore small changes, but not a rise of a few percent: it may decide whether another child fits.
        let Some(rate) = pace.rate() else {
            // The first objects looked light, and more have come.
            let age = tree.source().and_then(|source| self.age_of(now, track, source));
            let is_new = age.is_some_and(|age| age < Duration::from_secs(1));
            return (is_new && before.is_light()).then(Load::default);
        };
        let is_news = if rate.max(before.rate) < LIGHT_BYTES_PER_S {
            // Each change costs a message on every tree edge. So a light track reports only large changes, and
            // never a rate of 0.
            rate > before.rate * 2 || rate > 0 && rate * 4 < before.rate
        } else {
            rate * 50 > before.rate * 51 || rate * 10 < before.rate * 9
        };
        let rate = if is_news { rate } else { before.rate };
        let full = before.full || self.uplink.gauge.has_many_lagging() && rate >= LIGHT_BYTES_PER_S;
        let load = Load { rate, full, ..Load::default() };
        // Most tracks are too light for stripes; skip counting their followers.
        let own = self.uplink().filter(|own| rate > own / u64::from(CAPACITY_CEILING));
        let lenders = own.and_then(|own| {
            let followers = followers(&load);
            followers.lenders(rate, followers.uplink.unwrap_or(own), lenders)
        });
        Some(Load { stripes: lenders.map(striped), ..load })
    }

    fn uses(&self, now: Instant, tracks: &[TrackName]) -> Vec<Use> {
        self.trees.of(tracks).map(|(track, tree)| self.use_of(now, track, tree)).collect()
    }

    fn use_of(&self, now: Instant, track: &TrackName, tree: &Tree) -> Use {
        let load = tree.load();
        let terms = tree.source().map(|source| self.terms_of(track, source));
        // A parent of version 0.1.0 does not report the rate, so measure it here.
        let seen = || self.uplink.gauge.rate_of(track);
        Use {
            rate: if load.takes_all() { 0 } else { Some(load.rate).filter(|rate| *rate > 0).unwrap_or_else(seen) },
            unpaced: if load.takes_all() { seen().saturating_mul(tree.staying().into()) } else { 0 },
            // Do not count a fork's second child: lenders send most of that child's data.
            staying: tree.staying() - u16::from(tree.is_narrow() && tree.staying() > 1),
            least: u16::from(tree.state() == State::Origin),
            reliable: terms.is_some_and(|terms| terms.mode == Mode::Reliable),
            inherited: load.uplink,
            wanted: now.checked_sub(share::WANTED_FOR).is_some_and(|then| tree.turned_away_since(then)),
        }
    }
}
