//! Fair-share allocation of an uplink among tracks: how many children each track may have.
//!
//! A track may use the bandwidth that the others leave, or an equal share as far as that fits beside their first children. Live
//! tracks divide the uplink as if there were no reliable ones. If the sum exceeds the uplink, the track that is over its share
//! sheds children.
//!
//! The *first child* of each track comes before the further children of any other. A tree has a place for everybody only if its
//! leaves can pass on what they receive.
//!
//! An *unpaced* track is published as fast as the busiest uplink on its path allows. *Paced* tracks have a rate of their own.
//! They leave bandwidth for an unpaced track by having fewer children per node.

use std::time::{Duration, Instant};

use banyan_tree::{Load, SHARE, SHARE_ALONE, SHARE_OF_TWO, State, Tree};

use super::Context;
use crate::relay::Mode;

/// How long a peer that was refused for lack of room counts as unmet demand.
const WANTED_FOR: Duration = Duration::from_secs(2);

/// A track that needs less than this fraction of the uplink per child is not counted when the uplink is divided.
const HEAVY_FRACTION: f64 = 0.01;
/// Fraction of the uplink that a track below `HEAVY_FRACTION` may always use.
const LIGHT_TRACK_FRACTION: f64 = 0.02;

/// Paced tracks leave enough bandwidth for an unpaced track to grow by this factor.
const UNPACED_GROWTH: f64 = 1.5;
/// Fraction of the uplink that paced tracks may always use, even next to an unpaced track.
const BESIDE_UNPACED: f64 = 0.2;

/// One track's demand on the uplink.
#[derive(Debug, Clone, Copy)]
pub(super) struct TrackDemand {
    /// Bytes a second that a child takes; 0 if that is unknown, or the track is unpaced.
    pub(super) rate: u64,
    /// Bytes a second that all children of an unpaced track get now.
    pub(super) unpaced: u64,
    /// The number of children that are not being shed, including reservations.
    pub(super) staying: u16,
    /// The minimum number of children to keep.
    pub(super) least: u16,
    pub(super) reliable: bool,
    /// The uplink estimate inherited from upstream nodes.
    pub(super) inherited: Option<u64>,
    /// Whether a peer was recently refused for lack of room.
    pub(super) wanted: bool,
    /// Whether a subscriber has had no place for a while.
    pub(super) is_needed: bool,
}

/// Whether `tree` has just refused a peer for lack of room.
fn is_wanted(now: Instant, tree: &Tree) -> bool {
    now.checked_sub(WANTED_FOR).is_some_and(|then| tree.turned_away_since(then))
}

impl TrackDemand {
    /// The demand of `tree`, whose track arrives with `seen` bytes a second.
    pub(super) fn of(now: Instant, cx: &Context<'_>, tree: &Tree, seen: u64) -> Self {
        let load = tree.load();
        // The parent reports no rate until the origin has measured it.
        let rate = if load.rate > 0 { load.rate } else { seen };
        Self {
            rate: if load.is_unpaced() { 0 } else { rate },
            unpaced: if load.is_unpaced() { seen.saturating_mul(tree.staying().into()) } else { 0 },
            staying: tree.staying(),
            least: u16::from(tree.state() == State::Origin),
            reliable: cx.mode(tree) == Some(Mode::Reliable),
            inherited: load.uplink,
            wanted: is_wanted(now, tree),
            is_needed: false,
        }
    }

    /// Bytes a second for all children that stay.
    pub(super) fn takes(&self) -> u64 {
        self.rate.saturating_mul(self.staying.into())
    }

    /// Bytes a second for the first child, if there is one.
    fn first(&self) -> u64 {
        self.takes().min(self.rate)
    }

    fn is_heavy(&self, carries: f64) -> bool {
        self.rate as f64 >= HEAVY_FRACTION * carries
    }
}

/// The combined demand of some tracks: their bytes a second, and how many of them reach [`HEAVY_FRACTION`].
#[derive(Debug, Clone, Copy)]
struct Demand {
    total_rate: f64,
    heavy: usize,
    /// Bytes a second for the first child of each track.
    firsts: f64,
}

impl Demand {
    fn of<'a>(uses: impl Iterator<Item = &'a TrackDemand> + Clone, carries: f64) -> Self {
        let heavy = uses.clone().filter(|of| of.is_heavy(carries)).count();
        let firsts = uses.clone().map(|of| of.first() as f64).sum();
        Self { total_rate: uses.map(|of| of.takes() as f64).sum(), heavy, firsts }
    }
}

/// The child limit of each track. A limit is below the current number of children only if `is_cut` asks for shedding, or if
/// the children need more than [`SHARE_OF_TWO`] of the estimate, which may be too high.
pub(super) fn fitting(uses: &[TrackDemand], estimate: Option<u64>, is_cut: bool) -> Vec<u16> {
    let inherited = uses.iter().filter_map(|of| of.inherited).min();
    let Some(carries) = estimate.or(inherited).map(|carries| carries as f64) else {
        return vec![u16::MAX; uses.len()];
    };
    let unpaced: f64 = uses.iter().map(|of| of.unpaced as f64).sum();
    let mut room = (SHARE * carries - UNPACED_GROWTH * unpaced).max(BESIDE_UNPACED * carries);
    if unpaced == 0.0 {
        room = room.max(room_for_two(uses, carries));
    }
    let mut uses = uses.to_vec();
    let fed = Demand::of(uses.iter().filter(|of| of.staying > 0), carries);
    let is_overbooked = fed.total_rate > room * SHARE_OF_TWO / SHARE;
    if is_cut || is_overbooked && estimate.is_some() {
        cut(&mut uses, carries, room);
    }
    let all = Demand::of(uses.iter(), carries);
    let live = Demand::of(uses.iter().filter(|of| !of.reliable), carries);
    let mut children_max = Vec::with_capacity(uses.len());
    for of in &uses {
        let rivals = if of.reliable { all } else { live };
        let others = rivals.total_rate - of.takes() as f64;
        let part = match (of.is_heavy(carries), of.reliable) {
            (false, _) => LIGHT_TRACK_FRACTION * carries,
            (true, false) => room / live.heavy as f64,
            (true, true) => (room - live.total_rate) / (all.heavy - live.heavy) as f64,
        };
        // A first child may displace the further children of other tracks, unless those are live and this track is not.
        let kept = rivals.firsts + if of.reliable { live.total_rate - live.firsts } else { 0.0 };
        let left = SHARE_ALONE * carries - (kept - of.first() as f64);
        // The equal parts of all tracks must fit beside the first children.
        let part_max = of.rate as f64 + (left - of.rate as f64) / rivals.heavy.max(1) as f64;
        let part = if of.is_heavy(carries) { part.min(part_max) } else { part };
        let fitting = Load::fitting(of.rate, part.max(room - others), left);
        // An ancestor's uplink that carries no child says nothing about this one.
        let least = of.least.max(u16::from(estimate.is_none()));
        // A subscriber without any parent may use the headroom: a slow parent is better than none.
        let spare = if of.is_needed { Load::fitting(of.rate, SHARE_OF_TWO * carries - others, left).max(1) } else { 0 };
        children_max.push(fitting.max(spare.min(of.staying.saturating_add(1))).max(of.staying).max(least));
    }
    children_max
}

/// The bandwidth for two children of the only heavy (high-rate) track and for all light tracks, if the uplink carries that;
/// otherwise 0. See [`Load::fitting_into`].
fn room_for_two(uses: &[TrackDemand], carries: f64) -> f64 {
    let (heavy, light): (Vec<&TrackDemand>, Vec<&TrackDemand>) = uses.iter().partition(|of| of.is_heavy(carries));
    let [only] = heavy[..] else { return 0.0 };
    let room = 2.0 * only.rate as f64 + light.iter().map(|of| of.takes() as f64).sum::<f64>();
    if room <= SHARE_OF_TWO * carries { room } else { 0.0 }
}

/// Reduces `staying` until the tracks fit. Reliable tracks lose children before live ones. Further children go before first
/// ones, and those of the heaviest track first.
fn cut(uses: &mut [TrackDemand], carries: f64, room: f64) {
    loop {
        let has_several = uses.iter().any(|of| of.staying > 1 && of.takes() as f64 > LIGHT_TRACK_FRACTION * carries);
        let room = if has_several { room } else { SHARE_ALONE * carries };
        if Demand::of(uses.iter(), carries).total_rate <= room {
            return;
        }
        // Shed a track's last child only if the uplink cannot carry it.
        let is_over = Demand::of(uses.iter(), carries).total_rate > SHARE * carries;
        let may_lose = uses.iter_mut().filter(|of| of.rate > 0 && of.staying > of.least.max((!is_over).into()));
        let Some(of) = may_lose.max_by_key(|of| {
            (of.takes() as f64 > LIGHT_TRACK_FRACTION * carries, of.reliable, of.staying > 1, of.takes())
        }) else {
            return;
        };
        of.staying -= 1;
    }
}
