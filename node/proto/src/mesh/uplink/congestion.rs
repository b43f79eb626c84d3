//! Congestion response: if a node's uplink delays its children, the node limits itself for a minute to the rate that it then
//! sends.
//!
//! The measured speed stays as it is. If the uplink carries far less than that, another program is using it or a radio link has
//! faded. The remaining bandwidth is then unreliable too, so a relay sheds all its children, provided that the tree has places
//! for them.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::{SHARE_ALONE, State, Tree};

use super::{Context, Uplink, estimate::refutes, lag::Lag};

/// The time for which a limit holds.
const LIMITED_FOR: Duration = Duration::from_secs(60);
/// An uplink that carries less than this part of its speed is disturbed, and not merely full. Likewise, TCP gives each
/// connection through a full link at least this part of an equal share.
const FAIR_PART: f64 = 2.0 / 3.0;
/// A relay without an uplink measurement sheds its only child once that has lagged for this long. The delay keeps a child that is
/// itself slow from moving too often.
const UNMEASURED_PATIENCE: Duration = Duration::from_secs(3);
/// Time in which the nodes of a new chain catch up. Their lag says nothing about links.
const CATCHING_UP: Duration = Duration::from_secs(5);

/// A limit on the uplink.
#[derive(Debug, Clone, Copy)]
struct Limit {
    rate: u64,
    until: Instant,
    /// Whether the uplink carries far less than its speed.
    is_disturbed: bool,
}

/// The present limit, and the evidence that may lead to one.
#[derive(Debug, Default)]
pub(super) struct Congestion {
    limit: Option<Limit>,
    /// The children whose lag has led to the limit. They counted as near then.
    held_up: Vec<PeerId>,
    /// The last child whose own link was blamed for its lag, and when.
    blamed: Option<(PeerId, Instant)>,
    /// Since when this node has been in the chain of a paced track.
    chained_since: Option<Instant>,
}

impl Congestion {
    /// Bytes a second to which the uplink is limited.
    pub(super) fn rate(&self) -> Option<u64> {
        self.limit.map(|limit| limit.rate)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.limit.map(|limit| limit.until)
    }

    /// Records that the uplink has delayed the children `held_up` at `sent` bytes a second. `known` is the rate that it is known
    /// to have carried.
    pub(super) fn on_full(&mut self, now: Instant, sent: u64, known: u64, held_up: Vec<PeerId>) {
        self.held_up = held_up;
        let is_disturbed = (sent as f64) < FAIR_PART * known as f64;
        self.limit = Some(Limit { rate: sent, until: now + LIMITED_FOR, is_disturbed });
    }

    /// Ends a limit that was caused by a child in another site. An unnamed site is learned only after its link has filled, and
    /// until then that link looks like this node's uplink.
    pub(super) fn note_sites(&mut self, is_far: impl Fn(&PeerId) -> bool) {
        self.limit.take_if(|_| self.held_up.iter().any(is_far));
    }

    pub(super) const fn on_slow_child(&mut self, now: Instant, child: PeerId) {
        self.blamed = Some((child, now));
    }

    /// Ends the limit if traffic of `sent` bytes a second proves it too low.
    pub(super) fn note_sent(&mut self, sent: u64) {
        self.limit.take_if(|limit| !limit.is_disturbed && refutes(sent, limit.rate));
    }

    pub(super) const fn end(&mut self) {
        self.limit = None;
    }

    /// Whether this node should have no children in `tree`.
    pub(super) fn keeps_leaf(&self, tree: &Tree) -> bool {
        self.limit.is_some_and(|limit| limit.is_disturbed) && has_spare_places(tree)
    }

    /// Notes whether this node is in a chain. Returns whether that chain has just formed.
    pub(super) fn note_chain(&mut self, now: Instant, cx: &Context<'_>) -> bool {
        let is_chained = cx.trees.values().any(|tree| tree.load().full);
        self.chained_since = if is_chained { self.chained_since.or(Some(now)) } else { None };
        self.chained_since.is_some_and(|since| now < since + CATCHING_UP)
    }
}

impl Uplink {
    /// Ends the limit when its time is over.
    pub(super) fn expire_limit(&mut self, now: Instant, cx: &Context<'_>) {
        let Some(limit) = self.congestion.limit.as_mut().filter(|limit| limit.until <= now) else { return };
        // For a publisher without a measurement the limit is its only estimate, and its whole tree inherits that estimate.
        let publishes = cx.trees.values().any(|tree| tree.state() == State::Origin && !tree.load().is_light());
        if publishes && self.capacity.rate().is_none() {
            limit.until = now + LIMITED_FOR;
        } else {
            self.congestion.end();
        }
    }

    /// Whether this node's uplink is the reason why the `suspect` lags, although most children keep up or it is the only child.
    pub(super) fn is_cause_of(&self, now: Instant, cx: &Context<'_>, suspect: Suspect<'_>) -> bool {
        let Suspect { track, child, lag, is_alone } = suspect;
        let Some(tree) = cx.trees.get(track) else { return false };
        let load = tree.load();
        // A measured downlink carries the track: a child whose downlink was measured to be too slow is never a suspect.
        let child_carries = cx.table.downlink(child).is_some();
        if is_alone {
            // No sibling shows whether the uplink works. If the child can find another place, a move is cheaper than finding out.
            // In a chain, this node is blamed only when a second child in a row lags.
            let blamed = self.congestion.blamed.filter(|(_, at)| now < *at + LIMITED_FOR);
            let is_unmeasured = self.capacity.rate().or(self.capacity.bound()).is_none();
            let is_suspect = child_carries || is_unmeasured && lag.has_lasted(now, UNMEASURED_PATIENCE);
            return is_suspect && has_spare_places(tree) || blamed.is_some_and(|(other, _)| other != *child);
        }
        // Without an estimate of its own, a node assumes that of its ancestors.
        let uplink = self.capacity.rate().or(load.uplink).unwrap_or(0).max(self.capacity.known());
        let has_room = load.rate as f64 * f64::from(tree.staying()) <= SHARE_ALONE * uplink as f64;
        !has_room && (child_carries || lag.rate() as f64 >= FAIR_PART * load.rate as f64)
    }
}

/// A child that lags, while it is unclear whose link is the cause.
#[derive(Debug, Clone, Copy)]
pub(super) struct Suspect<'a> {
    pub(super) track: &'a TrackName,
    pub(super) child: &'a PeerId,
    pub(super) lag: &'a Lag,
    /// Whether it is the only child whose lag is evidence about the uplink.
    pub(super) is_alone: bool,
}

/// Whether this node relays a heavy (high-rate) paced track in `tree`, which has other places for children that must move.
fn has_spare_places(tree: &Tree) -> bool {
    let load = tree.load();
    tree.state() != State::Origin
        && !load.is_light()
        && !load.is_unpaced()
        && !load.full
        && load.tight_uplink().is_none()
}
