//! The number of children that a node admits while it has no estimate of its uplink.
//!
//! A track that may be heavy gets [`UNPROVEN_CHILDREN`]. The speed of the card and past traffic prove room for more. While a
//! follower finds no place, a node admits one more child at a time, and its traffic shows whether that child fits.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_tree::Tree;

use super::{Action, Context, Uplink, share::Use};
use crate::mesh::CAPACITY_CEILING;

/// If some follower has had no place for this long, each full node offers one more.
const UNPLACED_FOR: Duration = Duration::from_secs(2);

/// The children of a track of unknown weight that a node admits without evidence about its uplink. A third child saves one or two
/// levels, but leaves no room to catch up where a link carries just three.
pub(super) const UNPROVEN_CHILDREN: u16 = 2;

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
    /// See [`Mesh::begin_trees_narrow`](crate::mesh::Mesh::begin_trees_narrow).
    pub(super) is_on: bool,
    pub(super) card: Card,
    /// For each full tree with a follower that has no place: since when, and the number of this node's children then.
    unplaced: BTreeMap<TrackName, (Instant, u16)>,
}

impl Widening {
    /// Whether `tree` admits no more children for lack of evidence, or offers one more to a follower without a place.
    pub(super) fn is_at_limit(&self, tree: &Tree) -> bool {
        !tree.is_proved_light() && tree.staying() >= tree.proven_children() || self.unplaced.contains_key(tree.track())
    }
}

impl Uplink {
    /// For each track, the number of children that the uplink is known to carry. An estimate sets its own limit.
    pub(super) fn proven_children(&self, uses: &[Use]) -> Vec<u16> {
        let known = self.capacity.peak().max(self.widening.card.speed.unwrap_or(0));
        let fitting = self.shares.fitting(uses, Some(known.max(1)), false);
        let mut proven = Vec::with_capacity(uses.len());
        for (of, fitting) in uses.iter().zip(fitting) {
            proven.push(match self.capacity.rate() {
                _ if of.rate == 0 => UNPROVEN_CHILDREN,
                Some(_) if !self.capacity.is_remembered() => u16::MAX,
                _ if fitting >= CAPACITY_CEILING => u16::MAX,
                _ => fitting.max(UNPROVEN_CHILDREN),
            });
        }
        proven
    }

    /// Tells the trees of `tracks` how many children they may admit. The tracks in `awaited` have a follower without a place.
    pub(super) fn widen_trees(&mut self, now: Instant, cx: &Context<'_>, tracks: &[TrackName], awaited: &[TrackName]) {
        let mut before = std::mem::take(&mut self.widening.unplaced);
        for ((track, tree), mut proven) in cx.trees.of(tracks).zip(self.proven_children(&self.uses(now, cx, tracks))) {
            // The limit does not apply to a light track.
            if tree.is_proved_light() {
                continue;
            }
            let staying = tree.staying();
            if staying >= proven && awaited.contains(track) {
                let wait = before.remove(track).filter(|(_, children)| *children == staying).unwrap_or((now, staying));
                proven = if now >= wait.0 + UNPLACED_FOR { staying.saturating_add(1) } else { proven };
                self.widening.unplaced.insert(track.clone(), wait);
            }
            if tree.proven_children() != proven {
                self.actions.push(Action::Admit(track.clone(), proven));
            }
        }
    }
}
