//! Accepts an orphan beyond the child limit (a *rescue*) if a [tight](super::shape::Shape::is_tight) tree has no usable place for it.
//!
//! A chain has one free place, at its end. The node there may have joined late, and lack the objects that the orphan needs.
//! Every other node holds them, but has a full uplink. A full uplink only slows the track, while a gap loses objects. So a
//! node takes a surplus child if that child is an orphan and asks a second time. The surplus is then shed as usual; a
//! shed child is still fed while it searches, for up to [`Config::shed_patience`](crate::Config::shed_patience).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::{Tree, admission::Join, attempt::Attempt};
use crate::{Context, MoveReason};

/// An orphan is accepted beyond the limit if it asks again this long after its first refusal.
/// Until then it tries other peers.
const RESCUE_AFTER: Duration = Duration::from_millis(400);
/// How long a refusal is remembered. An orphan also waits this long to be accepted before it settles for a gap.
const RESCUE_WITHIN: Duration = Duration::from_secs(4);
/// Maximum number of remembered orphans.
const ORPHANS_MAX: usize = 64;

/// The orphans that this node has refused for lack of room, each with the time of its first refusal.
#[derive(Debug, Default)]
pub(super) struct RefusedOrphans(BTreeMap<PeerId, Instant>);

impl Tree {
    /// Called when `asker` is about to be refused for lack of room. Returns whether it becomes a surplus child instead.
    pub(super) fn rescues(&mut self, now: Instant, cx: &Context<'_>, asker: PeerId, join: &Join) -> bool {
        let entry = cx.peers.live(&asker).and_then(|row| row.tracks.get(&self.track));
        let is_orphan = join.repair && (join.lost.is_some() || entry.is_some_and(|entry| entry.depth.is_none()));
        if !self.is_tight_and_reliable() || !is_orphan || join.need.is_none() {
            return false;
        }
        let refused = &mut self.refused_orphans.0;
        refused.retain(|_, since| now < *since + RESCUE_WITHIN);
        if refused.len() < ORPHANS_MAX {
            refused.entry(asker).or_insert(now);
        }
        let has_waited = refused.get(&asker).is_some_and(|since| now >= *since + RESCUE_AFTER);
        // One surplus child at a time.
        let has_no_surplus = self.children.len() <= usize::from(self.admitted_max()) && self.admitted_max() > 0;
        has_waited && has_no_surplus && self.has_spare_slot(cx)
    }

    /// On a live track a gap costs less than a surplus child, which would delay everybody below this node.
    fn is_tight_and_reliable(&self) -> bool {
        self.shape.is_tight() && self.shape.is_lossless()
    }

    /// Whether a search on a tight, reliable track must not accept a gap yet. A shed node is still fed by its parent. An
    /// orphan can expect its rescue if a full peer holds the needed object.
    pub(super) fn can_avoid_gap(&self, now: Instant, attempt: &Attempt) -> bool {
        let is_orphan = self.upstream.parent.is_none() && self.upstream.lost.is_some();
        let awaits_rescue = is_orphan && attempt.has_met_holder && now < attempt.started + RESCUE_WITHIN;
        self.is_tight_and_reliable() && (attempt.reason == MoveReason::Shed || awaits_rescue)
    }
}
