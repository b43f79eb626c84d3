//! Fair sharing of slots. A slot serves one peer on any number of tracks, so a peer with several parents can often give one of
//! them up.
//!
//! A node that finds every slot of a track taken sends a *slot request* to one linked member. That member asks one of its
//! children to vacate its slot, and the child moves each track to another of its parents, if one accepts. No child is dropped,
//! so this never reduces the number of subscriptions that are served.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::{State, StuckReason, Tree};

use super::{Control, Mesh};

/// Initial and maximum interval between the slot requests of a node that finds no free slot.
const SLOT_REQUEST_INTERVAL: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(2));
/// Minimum interval between requests that a child free its slot. It limits both the requests sent and the requests obeyed.
const VACATE_PAUSE: Duration = Duration::from_millis(100);

/// Timers that limit the rate of slot requests and vacate requests.
#[derive(Debug, Default)]
pub(super) struct Fairness {
    /// `Some((waiting since, time of the next slot request))` while some track finds no free slot.
    starving: Option<(Instant, Instant)>,
    vacate_sent_at: Option<Instant>,
    vacate_obeyed_at: Option<Instant>,
}

/// Rate limiter: sets `last` to `now` and returns `true`, unless `last` is less than [`VACATE_PAUSE`] ago.
fn pass_rate_limit(last: &mut Option<Instant>, now: Instant) -> bool {
    let is_due = last.is_none_or(|last| now >= last + VACATE_PAUSE);
    *last = if is_due { Some(now) } else { *last };
    is_due
}

impl Mesh {
    /// If a track has no parent here and a request is due, asks a full member to free a slot. Returns when to call again.
    pub(super) fn request_slot(&mut self, now: Instant) -> Option<Instant> {
        let starving: Vec<&TrackName> = self.trees.iter().filter(|(_, tree)| starves(tree)).map(|(of, _)| of).collect();
        let Some(track) = self.rng.choice(starving).cloned() else {
            self.fairness.starving = None;
            return None;
        };
        let (since, due) = *self.fairness.starving.get_or_insert((now, now + SLOT_REQUEST_INTERVAL.0));
        if now < due {
            return Some(due);
        }
        let full: Vec<PeerId> =
            self.links.iter().map(|(peer, _)| *peer).filter(|peer| self.is_full_relay(peer, &track)).collect();
        let is_stuck = self.trees.get(&track).is_some_and(|tree| tree.state() != State::Seeking { reason: None });
        if let Some(member) = self.rng.choice(full)
            && is_stuck
        {
            self.send(member, Control::SlotRequest(track));
        }
        let next =
            now + (now.saturating_duration_since(since) / 8).clamp(SLOT_REQUEST_INTERVAL.0, SLOT_REQUEST_INTERVAL.1);
        self.fairness.starving = Some((since, next));
        Some(next)
    }

    /// Whether `peer` relays, is attached to the tree of `track`, and has no free slot in that tree.
    fn is_full_relay(&self, peer: &PeerId, track: &TrackName) -> bool {
        let Some(row) = self.gossip.table().live(peer) else { return false };
        let Some(entry) = row.tracks.get(track) else { return false };
        row.capacity > 0 && entry.depth.is_some() && entry.free == 0
    }

    /// Handles a slot request from `from`: if this node is full, asks a random child to vacate its slot.
    pub(super) fn on_slot_request(&mut self, now: Instant, from: PeerId, track: &TrackName) {
        let is_full = self.slots.free_for_joins() == 0 && !self.slots.is_held_by(&from);
        let may_follow = self.trees.contains_key(track) && self.allows(banyan_tree::Right::Subscribe, track, &from);
        if is_full && may_follow && pass_rate_limit(&mut self.fairness.vacate_sent_at, now) {
            let holders = self.links.iter().map(|(peer, _)| *peer).filter(|peer| self.slots.is_held_by(peer));
            if let Some(child) = self.rng.choice(holders.collect::<Vec<_>>()) {
                self.send(child, Control::Vacate);
            }
        }
    }

    pub(super) fn on_vacate(&mut self, now: Instant, parent: PeerId) {
        if !pass_rate_limit(&mut self.fairness.vacate_obeyed_at, now) {
            return;
        }
        let fed = self.trees.iter().filter(|(_, tree)| tree.parent() == Some(parent));
        for track in fed.map(|(track, _)| track.clone()).collect::<Vec<_>>() {
            self.tree_input(now, &track, banyan_tree::Input::Vacate);
        }
    }
}

/// Whether `tree` knows its source, and seeks a parent for no other reason than a lack of slots.
fn starves(tree: &Tree) -> bool {
    let lacks_slot =
        matches!(tree.state(), State::Seeking { reason: None | Some(StuckReason::AllFull | StuckReason::Refused(_)) });
    lacks_slot && tree.source().is_some()
}
