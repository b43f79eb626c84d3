//! The fan-out limit while it cannot be computed, because the track's rate or the uplink is unknown.
//!
//! Such a node admits [`UNPROVEN_CHILDREN`], and none if its link is much slower than the others'. While a subscriber finds no
//! place at all, each full node offers one more.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{TrackName, table::PeerTable};
use banyan_tree::{Input, LIGHT_BYTES_PER_S, Tree};

use super::{
    Action, Context, Uplink,
    shape::usual_uplink,
    share::{self, TrackDemand},
};
use crate::mesh::CAPACITY_CEILING;

/// If some subscriber has had no place for this long, each full node offers one more.
const UNPLACED_FOR: Duration = Duration::from_secs(2);

/// The children of a track of unknown weight that a node admits without evidence about its uplink. A third child saves one or two
/// levels, but leaves no room to catch up where a link carries just three.
pub(super) const UNPROVEN_CHILDREN: u16 = 2;

/// A light (low-rate) track that is not proved to stay so may be a slide before a film. It counts with this rate, that of HD
/// video.
const HD_VIDEO_BYTES_PER_S: u64 = 1_000_000;

/// A link is much slower than the others if the [usual](usual_uplink) one is this many times as fast.
const SLOW_FACTOR: u64 = 3;
/// Least interval between two comparisons of all links, each of which reads the whole table.
const COMPARE_EVERY: Duration = Duration::from_millis(500);

/// The state of the fan-out limits that apply without estimates.
#[derive(Debug, Default)]
pub(super) struct Widening {
    /// See [`Mesh::begin_trees_narrow`](crate::mesh::Mesh::begin_trees_narrow).
    pub(super) is_on: bool,
    /// For each full tree with a subscriber that has no place: since when, and the number of this node's children then.
    unplaced: BTreeMap<TrackName, (Instant, u16)>,
    /// Links below this many bytes a second are much slower than the others, and whether this node's is one of them.
    pub(super) slow: (u64, bool),
    /// The time of the last comparison, and of the next if the table has changed since.
    compared_at: Option<Instant>,
    pub(super) compare_at: Option<Instant>,
}

impl Widening {
    /// Whether `tree` admits no more children, or offers one more to a subscriber without a place.
    pub(super) fn is_at_limit(&self, tree: &Tree) -> bool {
        !tree.is_proved_light() && is_full(tree, tree.proven_children()) || self.unplaced.contains_key(tree.track())
    }

    /// Whether a subscriber of `track` has had no place for so long that this node should offer one more.
    pub(super) fn is_needed(&self, now: Instant, track: &TrackName) -> bool {
        self.unplaced.get(track).is_some_and(|(since, _)| now >= *since + UNPLACED_FOR)
    }

    /// Schedules a comparison of the links.
    pub(super) fn on_table_changed(&mut self, now: Instant) {
        if self.is_on && self.compare_at.is_none() {
            self.compare_at = Some(self.compared_at.map_or(now, |at| now.max(at + COMPARE_EVERY)));
        }
    }

    /// Compares the links in `table` with this node's `own`. Returns whether the trees must be told.
    pub(super) fn compare(&mut self, now: Instant, table: &PeerTable, own: Option<u64>) -> bool {
        (self.compared_at, self.compare_at) = (Some(now), None);
        let below = usual_uplink(table).unwrap_or(0) / SLOW_FACTOR;
        let slow = (below, own.is_some_and(|own| own < below));
        std::mem::replace(&mut self.slow, slow) != slow
    }
}

/// Whether `tree` has as many children as are `proven`, or as fit.
fn is_full(tree: &Tree, proven: u16) -> bool {
    tree.staying() >= proven.min(tree.children_max())
}

impl Uplink {
    /// The number of children that this node may admit to a track of this `demand`, apart from the limit that an uplink estimate
    /// sets.
    pub(super) fn proven_children(&self, demand: TrackDemand) -> u16 {
        if demand.rate == 0 {
            return UNPROVEN_CHILDREN;
        }
        let is_light = demand.rate < LIGHT_BYTES_PER_S;
        if !is_light && self.rate().is_some() {
            return u16::MAX;
        }
        let known = self.rate().unwrap_or_else(|| self.capacity.known().max(self.capacity.card.speed.unwrap_or(0)));
        let rate = if is_light { HD_VIDEO_BYTES_PER_S } else { demand.rate };
        match share::fitting(&[TrackDemand { rate, staying: 0, is_needed: false, ..demand }], Some(known.max(1)), false)
            [0]
        {
            CAPACITY_CEILING.. => u16::MAX,
            fitting => fitting.max(UNPROVEN_CHILDREN),
        }
    }

    /// Tells the trees of `tracks` how many children they may admit. The tracks in `awaited` have a subscriber without a place.
    pub(super) fn widen_trees(
        &mut self,
        now: Instant,
        cx: &Context<'_>,
        tracks: &[TrackName],
        awaited: &BTreeSet<TrackName>,
    ) {
        let uses = self.uses(now, cx, tracks);
        let mut before = std::mem::take(&mut self.widening.unplaced);
        for ((track, tree), demand) in cx.trees.of(tracks).zip(uses) {
            // The limit does not apply to a light track.
            if tree.is_proved_light() {
                continue;
            }
            let mut proven = if tree.is_slow_member() { 0 } else { self.proven_children(demand) };
            let staying = tree.staying();
            if awaited.contains(track) {
                let wait = before.remove(track).filter(|(_, children)| *children == staying);
                if let Some(wait) = wait.or(is_full(tree, proven).then_some((now, staying))) {
                    self.widening.unplaced.insert(track.clone(), wait);
                }
            }
            if self.widening.is_needed(now, track) {
                proven = proven.max(staying.saturating_add(1));
            }
            if tree.proven_children() != proven {
                self.actions.push(Action::Tree(track.clone(), Input::ProvenChildren(proven)));
            }
        }
    }
}
