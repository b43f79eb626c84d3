//! The load that the origin announces for a track: its rate, and the shape of its tree.
//!
//! A chain must fit all subscribers within the depth limit. If the whole mesh would fit, they need not be counted. That avoids a
//! roll call (all members list the track in their rows), after which every move changes a row (gossiped peer-table entry). On
//! slow links those rows would take more bandwidth than the track.

use std::time::{Duration, Instant};

use banyan_tree::{ChildLimit, LIGHT_BYTES_PER_S, Load, Tree};

use super::{Action, Context, Uplink, shape::Subscribers};

/// The origin's knowledge of the members of its track.
#[derive(Debug, Clone, Copy)]
pub(super) struct Members {
    /// Whether the rows list all members.
    pub(super) are_listed: bool,
    /// Whether members are probably still on their way into the tree of a young publication.
    pub(super) are_coming: bool,
}

impl Uplink {
    /// The load of a track that this node publishes; `None` while that is unknown.
    pub(super) fn load_of(&mut self, now: Instant, cx: &Context<'_>, tree: &Tree, members: Members) -> Option<Load> {
        let meter = self.gauge.meter(tree.track())?;
        let before = tree.load();
        if meter.is_unpaced {
            let mut children = Subscribers::of(cx, tree.track(), members.are_listed).unpaced_children();
            if children > 1 && !members.are_listed {
                self.actions.push(Action::CallRoll(tree.track().clone()));
                return None;
            }
            // Subscribers join a chain one by one, but a tree all at once. So let the tree fill first.
            if members.are_coming && !before.is_unpaced_chain() {
                children = children.max(2);
            }
            return Some(Load { child_limit: Some(ChildLimit::Everywhere(children)), ..Load::default() });
        }
        let Some(rate) = meter.rate() else {
            // The first objects looked light, and more have come.
            let is_new =
                cx.announcement(tree).is_some_and(|announcement| announcement.age(now) < Duration::from_secs(1));
            return if is_new && before.is_light() { Some(Load::default()) } else { None };
        };
        let mut load = Load { rate: if is_news(rate, before.rate) { rate } else { before.rate }, ..Load::default() };
        if self.rate().is_some_and(|own| load.fitting_into(own) <= 1) {
            load.full = Subscribers::of(cx, tree.track(), members.are_listed).are_within_depth();
            if !load.full {
                self.actions.push(Action::CallRoll(tree.track().clone()));
            }
        }
        Some(load)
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
