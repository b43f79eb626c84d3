//! Merges the *entries* of a site, the nodes whose parents are in other sites. The shallowest stays, and the others move below
//! it.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, Role, Row, TrackEntry, backoff, sort, table::PeerTable};

use super::{IN_SITE_TIMEOUT, has_site, is_beyond_site};
use crate::{
    Context, MoveReason, Source,
    machine::{Tree, upstream::search::Goal},
};

/// Backoff of a *surplus entry* (its site has a better entry) between tries to move below a near peer: (first, longest).
const MERGE_PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(16));
/// Number of tries in which an entry insists on a move without a gap. By then a new entry holds the needed objects, unless this
/// node lags.
const GAPLESS_TRIES: u32 = 2;

impl Tree {
    /// Whether the rules for sites apply to this node.
    pub(crate) fn has_site(&self, cx: &Context<'_>) -> bool {
        has_site(cx.peers, &self.me)
    }

    /// Whether this node is its site's entry: its parent is in another site, and its own site has other members.
    #[must_use]
    pub fn is_entry(&self, peers: &PeerTable) -> bool {
        self.parent().is_some_and(|parent| is_beyond_site(peers, &self.me, &parent))
    }

    /// The nodes in the site of `peer` that are attached to this publication, by the table.
    pub(super) fn attached_near<'a>(
        &'a self,
        peers: &'a PeerTable,
        peer: &PeerId,
    ) -> impl Iterator<Item = (&'a Row, &'a TrackEntry)> + use<'a> {
        let rows = peers.site_members(peer).into_iter().flatten().filter_map(|member| peers.live(member));
        let entries = rows.filter_map(|row| Some((row, row.tracks.get(&self.track)?)));
        entries.filter(|(row, entry)| entry.depth.is_some() && Source::of(row.peer, entry) == self.source)
    }

    /// Whether a row (gossiped peer-table entry) shows that its owner can relay: it has a free slot or a child, and enough
    /// bandwidth.
    pub(super) fn can_feed(&self, row: &Row, entry: &TrackEntry) -> bool {
        let carries = entry.role != Role::Member || !self.shape.load.exceeds(row.uplink);
        carries && entry.free.saturating_add(entry.children) > 0
    }

    /// The entries of the site of `peer` that can relay, sorted so that the one to keep is first. The origin counts as an
    /// entry.
    pub(super) fn entries_near(&self, peers: &PeerTable, peer: &PeerId) -> Vec<PeerId> {
        let mut ranked = Vec::new();
        for (row, entry) in self.attached_near(peers, peer) {
            let enters = entry.role != Role::Member || entry.parent.is_some_and(|of| peers.is_far(peer, &of));
            if enters && self.can_feed(row, entry) {
                ranked.push(self.entry_rank(peers, row.peer, entry.depth));
            }
        }
        sort::ascending(&mut ranked);
        ranked.into_iter().map(|(.., peer)| peer).collect()
    }

    /// The sort key of an entry. The shallowest is kept, because it cannot be a descendant of another entry.
    fn entry_rank(&self, peers: &PeerTable, peer: PeerId, depth: Option<u8>) -> (Option<u8>, bool, PeerId) {
        (depth, self.shape.prefers_leaf(peers, &peer), peer)
    }

    /// Moves this node into its site's subtree if the site has a better entry. Called when the table has changed.
    pub(crate) fn merge_entries(&mut self, now: Instant, cx: &mut Context<'_>) {
        if !self.is_surplus_entry(now, cx) {
            self.sites.merge = None;
            return;
        }
        let (mut due, tries) = *self.sites.merge.get_or_insert((now, 0));
        if due <= now && !self.upstream.is_searching() {
            due = now + backoff(MERGE_PAUSE, tries);
            self.sites.merge = Some((due, tries + 1));
            self.seek(now, cx, self.better_place());
        }
        let again = due.max(now + MERGE_PAUSE.0);
        self.scan_at = Some(self.scan_at.map_or(again, |at| at.min(again)));
    }

    /// Whether this node is an entry of a site that has a better one.
    fn is_surplus_entry(&self, now: Instant, cx: &Context<'_>) -> bool {
        if !self.is_entry(cx.peers) || !self.is_attached() {
            return false;
        }
        if self.sites.outrun_until.is_some_and(|until| now < until) {
            return true;
        }
        let Some(&best) = self.entries_near(cx.peers, &self.me).first() else { return false };
        // Use this node's live state: its row may not be in the table yet, or may be older than the other entry's row.
        let feeds = self.entry().is_some_and(|own| own.free.saturating_add(own.children) > 0);
        let own_rank = self.entry_rank(cx.peers, self.me, self.depth());
        let best_rank = self.entry_rank(cx.peers, best, self.listed(cx, &best).and_then(|entry| entry.depth));
        best != self.me && (!feeds || best_rank < own_rank)
    }

    /// Called when `peer` has turned out to be far ahead of this node. If the peer is near, it is fed by a better entry, whatever
    /// the depths are. This entry then moves below that one, and catches up inside the site.
    pub(crate) fn yield_entry_to(&mut self, now: Instant, cx: &mut Context<'_>, peer: &PeerId) {
        if cx.peers.is_near(&self.me, peer) {
            self.sites.outrun_until = Some(now + IN_SITE_TIMEOUT);
            self.merge_entries(now, cx);
        }
    }

    /// The goal of an optional move to any depth. A surplus entry that has tried for long accepts a gap in order to move.
    pub(crate) fn better_place(&self) -> Goal {
        let may_skip = self.sites.merge.is_some_and(|(_, tries)| self.gives_up_backlog(tries));
        Goal { may_skip, ..Goal::optional(MoveReason::MovedUp) }
    }

    /// Whether this node, after `tries` tries to relieve a link by moving, accepts a gap. Only on a live track: behind a
    /// saturated link the node may lag by more than any ring buffer holds, and its own copy keeps that link saturated.
    pub(super) fn gives_up_backlog(&self, tries: u32) -> bool {
        !self.shape.is_lossless() && tries > GAPLESS_TRIES
    }
}
