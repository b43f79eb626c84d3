//! Accepts an orphan (a node that has lost its parent) beyond the child limit (a *rescue*) if a
//! [tight](crate::machine::shape::Shape::is_tight) tree has no usable place for it.
//!
//! A chain has one free place, at its end. The node there may have joined late, and lack the objects that the orphan needs.
//! Every other node holds them, but has a full uplink. A full uplink only slows the track, while a gap loses objects. So a
//! node takes a surplus child if that child is an orphan and asks a second time. The surplus is then shed as usual; a
//! shed (told to find another parent) child is still fed while it searches, for up to
//! [`SHED_TIMEOUT`](crate::config::SHED_TIMEOUT).

use std::time::{Duration, Instant};

use crate::{
    Context,
    machine::{Tree, children::Join, upstream::search::Search},
};

/// An orphan is accepted beyond the limit if it asks again this long after its first refusal.
/// Until then it tries other peers.
const RESCUE_AFTER: Duration = Duration::from_millis(400);
/// How long a refusal is remembered. An orphan also waits this long to be accepted before it settles for a gap.
const RESCUE_WITHIN: Duration = Duration::from_secs(4);
/// Maximum number of remembered orphans.
const ORPHANS_MAX: usize = 64;

impl Tree {
    /// Whether to accept the asker as a surplus child, although there is no room for it.
    pub(crate) fn is_due_for_rescue(&self, now: Instant, cx: &Context<'_>, join: &Join) -> bool {
        let Some(&refused_at) = self.fit.refused_orphans.get(&join.peer) else { return false };
        let has_waited = (refused_at + RESCUE_AFTER..refused_at + RESCUE_WITHIN).contains(&now);
        // One surplus child at a time.
        let has_no_surplus = self.children.len() <= usize::from(self.admitted_max()) && self.admitted_max() > 0;
        self.needs_rescue(cx, join) && has_waited && has_no_surplus && self.has_spare_slot(cx)
    }

    /// Called when a join is refused for lack of room: remembers an orphan's first refusal.
    pub(crate) fn note_refused_orphan(&mut self, now: Instant, cx: &Context<'_>, join: &Join) {
        if !self.needs_rescue(cx, join) {
            return;
        }
        let refused = &mut self.fit.refused_orphans;
        refused.retain(|_, since| now < *since + RESCUE_WITHIN);
        if refused.len() < ORPHANS_MAX {
            refused.entry(join.peer).or_insert(now);
        }
    }

    /// Whether the asker is an orphan that must continue without a gap.
    fn needs_rescue(&self, cx: &Context<'_>, join: &Join) -> bool {
        let is_unattached = self.listed(cx, &join.peer).is_some_and(|entry| entry.depth.is_none());
        let is_orphan = join.repair && (join.lost.is_some() || is_unattached);
        self.shape.is_tight_and_reliable() && is_orphan && join.need.is_some()
    }

    /// Whether a search on a tight (bandwidth-limited), reliable track must not accept a gap yet. A shed node is still fed by its
    /// parent. An orphan can expect its rescue if a full peer holds the needed object.
    pub(crate) fn can_avoid_gap(&self, now: Instant, search: &Search) -> bool {
        let awaits_rescue = self.upstream.is_orphan() && search.has_met_holder && now < search.started + RESCUE_WITHIN;
        self.shape.is_tight_and_reliable() && (search.goal.is_sent_away() || awaits_rescue)
    }
}
