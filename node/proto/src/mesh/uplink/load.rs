//! The load that the origin announces for a track: its rate, and the shape of its tree.

use std::time::{Duration, Instant};

use banyan_tree::{Load, Tree, unstable::LIGHT_BYTES_PER_S};

use super::{Context, Uplink, shape::Followers};
use crate::mesh::CAPACITY_CEILING;

/// Whether a track with a fixed rate is so heavy that an `uplink`, rather than a node's slots, limits its children.
pub(super) fn is_limited_by(load: &Load, uplink: Option<u64>) -> bool {
    !load.is_light() && uplink.is_some_and(|uplink| load.fitting_into(uplink) < CAPACITY_CEILING)
}

impl Uplink {
    /// Whether uplinks decide the shape of the tree of a track that this node publishes.
    pub(super) fn shapes(&self, load: &Load) -> bool {
        load.takes_all() || is_limited_by(load, self.capacity.rate())
    }

    /// The load of a track that this node publishes.
    pub(super) fn load_of(&self, now: Instant, cx: &Context<'_>, tree: &Tree) -> Option<Load> {
        let meter = self.gauge.meter(tree.track())?;
        let before = tree.load();
        if meter.is_unpaced {
            let children = Followers::of(cx.table, tree.track(), cx.max_depth).unpaced_children();
            return Some(Load { children_max: Some(children), ..Load::default() });
        }
        let Some(rate) = meter.rate() else {
            // The first objects looked light, and more have come.
            let is_new = cx.deed(tree).and_then(|deed| deed.age(now)).is_some_and(|age| age < Duration::from_secs(1));
            return if is_new && before.is_light() { Some(Load::default()) } else { None };
        };
        Some(Load { rate: if is_news(rate, before.rate) { rate } else { before.rate }, ..Load::default() })
    }
}

/// Whether a track's `rate` differs enough from the `announced` one.
const fn is_news(rate: u64, announced: u64) -> bool {
    if rate < LIGHT_BYTES_PER_S && announced < LIGHT_BYTES_PER_S {
        // Each change costs a message on every tree edge. So a light track reports only large changes, and never a rate of 0.
        rate > announced * 2 || rate > 0 && rate * 4 < announced
    } else {
        // A rise of a few percent may decide whether another child fits.
        rate * 50 > announced * 51 || rate * 10 < announced * 9
    }
}
