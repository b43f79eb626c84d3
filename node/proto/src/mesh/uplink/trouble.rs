//! A relay in trouble *resigns*: it gives all its children away, and is a leaf for a minute.
//!
//! A relay is in trouble if all its children are [starved](super::lag::STARVED_AFTER), and it sends less than one copy of a track,
//! or far less than it has sent before. The cause is an upload, a weak radio link, or a slow host. A new estimate of the uplink
//! would keep one child behind that. An uplink that is merely too narrow for two children is no trouble: all nodes of such a
//! mesh would resign.

use std::time::{Duration, Instant};

use banyan_tree::{State, Tree};

use super::{Action, Context, Uplink, estimate::PROBE_RAISE_FACTOR};

/// Time for which a node that has resigned feeds nobody.
const RESIGNED_FOR: Duration = Duration::from_secs(60);

/// Whether this node relays a heavy paced track in `tree`, which has spare places for children that must move.
fn may_resign(tree: &Tree) -> bool {
    let load = tree.load();
    tree.state() != State::Origin
        && !load.is_light()
        && !load.takes_all()
        && !load.full
        && load.tight_uplink().is_none()
}

/// Whether this node publishes a heavy track, and receives none. Such a track would queue the echoes on their way back.
fn only_publishes(cx: &Context<'_>) -> bool {
    let mut heavy = cx.trees.values().filter(|tree| !tree.load().is_light()).peekable();
    heavy.peek().is_some() && heavy.all(|tree| tree.state() == State::Origin)
}

impl Uplink {
    /// Tests for a queue while children are held up, and no sibling tells whose link is to blame.
    pub(super) fn send_echoes(&mut self, now: Instant, cx: &mut Context<'_>) {
        let is_useful =
            if self.gauge.has_several_near_children() { only_publishes(cx) } else { cx.trees.values().any(may_resign) };
        let held_up = if is_useful { self.gauge.held_up() } else { Vec::new() };
        for (to, probe) in self.echoes.step(now, cx, &held_up) {
            self.actions.push(Action::Send(to, probe));
        }
    }

    /// The rate of a publisher's uplink, if a queue shows that it is full. TCP lets some children keep up on such a link.
    pub(super) fn rate_if_queued(&self, now: Instant, cx: &Context<'_>) -> Option<u64> {
        // A probe makes a queue of its own.
        let is_queued = self.echoes.show_queue(now) && self.prober.is_idle() && only_publishes(cx);
        if is_queued { self.gauge.rate_if_any_lags(now) } else { None }
    }

    /// Resigns if the last traffic sample shows trouble. Returns whether it did.
    pub(super) fn resign_if_in_trouble(&mut self, now: Instant, cx: &Context<'_>) -> bool {
        let Some(sent) = self.gauge.rate_if_all_starve(now) else { return false };
        let relayed = cx.trees.values().filter(|tree| may_resign(tree) && tree.staying() > 0);
        let Some(one_copy) = relayed.map(|tree| tree.load().rate).max() else { return false };
        // An only child may have a slow link itself.
        if !self.gauge.has_several_near_children() && !self.echoes.show_queue(now) {
            return false;
        }
        let is_in_trouble = sent < one_copy || sent as f64 * PROBE_RAISE_FACTOR < self.capacity.peak() as f64;
        if is_in_trouble {
            self.resigned_until = Some(now + RESIGNED_FOR);
        }
        is_in_trouble
    }

    pub(super) fn has_resigned_from(&self, now: Instant, tree: &Tree) -> bool {
        self.resigned_until.is_some_and(|until| now < until) && may_resign(tree)
    }
}
