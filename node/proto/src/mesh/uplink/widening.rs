//! The number of children that a node admits while it has no estimate of its uplink.
//!
//! A track that may be heavy gets [`UNPROVEN_CHILDREN`]. The speed of the card and past traffic prove room for more. While a
//! follower finds no place, a node admits one more child at a time, and its traffic shows whether that child fits.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_tree::{State, Tree};

use super::{Uplink, share::Use};
use crate::mesh::{CAPACITY_CEILING, Mesh};

/// If some follower has had no place for this long, each full node offers one more.
const UNPLACED_FOR: Duration = Duration::from_secs(2);

/// The children of a track of unknown weight that a node admits without evidence about its uplink. A third child saves one or two
/// levels, but leaves no room to catch up where a link carries just three.
const UNPROVEN_CHILDREN: u16 = 2;

/// The network interface through which this node reaches its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Card {
    /// Whether the interface is wireless or a tunnel.
    pub is_unwired: bool,
    /// Bytes a second of a wired card that reports its speed.
    pub speed: Option<u64>,
}

/// The evidence for more children, apart from traffic.
#[derive(Debug, Default)]
pub(super) struct Widening {
    /// See [`Mesh::begin_trees_narrow`].
    is_on: bool,
    pub(super) card: Card,
    /// For each full tree with a follower that has no place: since when, and the number of this node's children then.
    unplaced: BTreeMap<TrackName, (Instant, u16)>,
}

impl Uplink {
    /// For each track, the number of children that the uplink is known to carry. An estimate sets its own limit.
    pub(super) fn proven_children(&self, uses: &[Use]) -> Vec<u16> {
        let known = self.capacity.peak().max(self.widening.card.speed.unwrap_or(0));
        let fitting = self.shares.fitting(uses, Some(known.max(1)), false);
        let proven = |(of, fitting): (&Use, u16)| match self.capacity.rate() {
            _ if of.rate == 0 => UNPROVEN_CHILDREN,
            Some(_) => u16::MAX,
            None if fitting >= CAPACITY_CEILING => u16::MAX,
            None => fitting.max(UNPROVEN_CHILDREN),
        };
        uses.iter().zip(fitting).map(proven).collect()
    }
}

impl Mesh {
    /// Makes every later tree begin narrow. Only for a driver that reports [traffic](crate::mesh::Input::Traffic): no tree would
    /// widen otherwise.
    #[doc(hidden)]
    pub const fn begin_trees_narrow(&mut self) {
        self.uplink.widening.is_on = true;
    }

    /// Whether a follower of `track` has no place, while this node admits no more children for lack of evidence. The driver
    /// must then report the track, also if it is idle.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_places(&self, track: &TrackName) -> bool {
        let is_full = |tree: &&Tree| !tree.is_proved_light() && tree.staying() >= tree.proven_children();
        self.trees.get(track).filter(is_full).is_some_and(|tree| self.has_unplaced(track, tree))
            || self.uplink.widening.unplaced.contains_key(track)
    }

    /// Gives the new tree of `track` its first limit.
    pub(in crate::mesh) fn narrow_tree(&mut self, now: Instant, track: &TrackName) {
        if self.uplink.widening.is_on {
            self.with_tree(track, |tree, cx| tree.set_proven_children(now, cx, UNPROVEN_CHILDREN));
        }
    }

    /// Describes the network interface through which this node reaches its peers.
    #[doc(hidden)]
    pub fn set_card(&mut self, now: Instant, card: Card) {
        if std::mem::replace(&mut self.uplink.widening.card, card) != card {
            self.row_changed = true;
            self.settle(now);
        }
    }

    /// Whether this node publishes `track` and takes it for light, or knows no rate yet. A peer that asks for such a track
    /// is admitted by the track's weight, so the driver samples any new objects first.
    #[doc(hidden)]
    #[must_use]
    pub fn weighs_before_join(&self, track: &TrackName) -> bool {
        self.trees.get(track).is_some_and(|tree| tree.state() == State::Origin && tree.load().is_light())
    }

    /// Tells the trees of `tracks` how many children they may admit.
    pub(super) fn widen_trees(&mut self, now: Instant, tracks: &[TrackName], uses: &[Use]) {
        if !self.uplink.widening.is_on {
            return;
        }
        let mut before = std::mem::take(&mut self.uplink.widening.unplaced);
        for (track, mut proven) in tracks.iter().zip(self.uplink.proven_children(uses)) {
            // The limit does not apply to a light track.
            let Some(tree) = self.trees.get(track).filter(|tree| !tree.is_proved_light()) else { continue };
            let staying = tree.staying();
            if staying >= proven && self.has_unplaced(track, tree) {
                let wait = before.remove(track).filter(|(_, children)| *children == staying).unwrap_or((now, staying));
                proven = if now >= wait.0 + UNPLACED_FOR { staying.saturating_add(1) } else { proven };
                self.uplink.widening.unplaced.insert(track.clone(), wait);
            }
            if self.trees.get(track).is_some_and(|tree| tree.proven_children() != proven) {
                self.with_tree(track, |tree, cx| tree.set_proven_children(now, cx, proven));
            }
        }
    }

    fn has_unplaced(&self, track: &TrackName, tree: &Tree) -> bool {
        tree.source().is_some_and(|source| self.is_awaited(track, source.epoch))
    }
}
