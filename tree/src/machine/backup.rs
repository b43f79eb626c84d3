//! Backup parents: chosen in advance, with links that are already up.

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::{PeerId, Row};

use super::{Tree, choose::Constraints};
use crate::{
    Context, Output, Source,
    candidates::{self, Chain},
    message::BACKUPS_MAX,
};

/// Parents chosen in advance.
#[derive(Debug, Default)]
pub(super) struct Backups {
    pub(super) list: Vec<PeerId>,
    /// For each peer that was dialled or has failed: the earliest time to dial it again.
    redial_at: BTreeMap<PeerId, Instant>,
    /// Whether the last scan found no backup among the linked peers. Used only for a busy track in a large mesh.
    found_none: bool,
}

/// Maximum number of entries in [`Backups::redial_at`].
const REDIALS_MAX: usize = 64;

/// Weight multiplier of a backup for each level of depth. Compared with an ordinary choice, depth counts less and free
/// slots count more (cubed). This is because many nodes lose a parent at once, and extra levels can be removed later.
const LEVEL_FACTOR: f64 = 0.8;

impl Tree {
    /// Replaces a backup whose link is gone.
    pub(super) fn on_backup_lost(&mut self, now: Instant, peer: PeerId) {
        if let Some(index) = self.backups.list.iter().position(|backup| *backup == peer) {
            self.backups.list.remove(index);
            self.backups.redial_at.insert(peer, now + self.config.refused_for);
            self.wake_upkeep(now);
        }
    }

    /// The backups that could help now, the best first.
    pub(super) fn ranked_backups(&mut self, cx: &Context<'_>) -> Vec<PeerId> {
        let mut ranked: Vec<(bool, f64, PeerId)> = Vec::new();
        for peer in &self.backups.list {
            let entry = cx.peers.live(peer).and_then(|row| Some((row.free, row.tracks.get(&self.track)?)));
            let Some((free, depth)) = entry.and_then(|(free, entry)| Some((free, entry.depth?))) else {
                continue;
            };
            let weight = (f64::from(free) + 0.25).powi(3) * LEVEL_FACTOR.powi(i32::from(depth));
            let key = (1.0 - self.rng.f64()).ln() / weight;
            ranked.push((cx.links.linked(peer), key, *peer));
        }
        ranked.sort_unstable_by(|a, b| b.0.cmp(&a.0).then(b.1.total_cmp(&a.1)));
        ranked.into_iter().map(|(.., peer)| peer).collect()
    }

    /// Drops unusable backups and refills the list. The grandparent comes first, then peers from the table that are not
    /// below the parent. Siblings are used only if there is no other peer.
    pub(super) fn refresh_backups(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.is_in_crowd(cx) && !self.is_fast() {
            return self.backups.list.clear();
        }
        let mut rng = self.rng.fork();
        let Some((source, parent)) = self.source.zip(self.upstream.parent.as_ref()) else {
            return;
        };
        let wanted = usize::from(parent.settings.backups).min(BACKUPS_MAX);
        let deepest = self.upstream.last_depth.unwrap_or(u8::MAX);
        // In a large mesh all nodes would dial the same few peers from the table.
        // So prefer linked peers, and dial one peer only if no linked peer qualifies.
        let has_linked = self.backups.list.iter().any(|peer| cx.links.linked(peer));
        let (in_crowd, has_waited) = (self.is_in_crowd(cx), std::mem::take(&mut self.backups.found_none));
        let linked_only = in_crowd && (has_linked || !has_waited);
        let wanted = if in_crowd && !linked_only { wanted.min(1) } else { wanted };
        // Backups are in the parent's site, so that a repair adds no hop between sites. Only the grandparent may be elsewhere.
        let site = cx.peers.site(&parent.peer).filter(|_| self.has_site(cx));
        let constraints =
            Constraints { deepest, avoid: Some(parent.peer), linked_only, site, ..Constraints::any(source) };
        let grandparent = parent.path.len().checked_sub(2).map(|index| parent.path[index]);
        let siblings = parent.siblings.clone();
        let mut clean: Vec<PeerId> = Vec::new();
        let mut doubtful: Vec<PeerId> = Vec::new();
        let mut consider = |peers: Vec<PeerId>| {
            for peer in peers {
                let known = clean.contains(&peer) || doubtful.contains(&peer);
                let is_outside = site.is_some() && cx.peers.site(&peer) != site && Some(peer) != grandparent;
                // In a tight tree the grandparent may have the only place for an orphan, so it is worth a dial.
                let linked_only = linked_only && !(self.shape.is_tight() && Some(peer) == grandparent);
                let constraints = Constraints { linked_only, ..constraints };
                match self.backup_chain(now, cx, constraints, peer).filter(|_| !known && !is_outside) {
                    Some(Chain::Clean) => clean.push(peer),
                    Some(Chain::Doubtful) => doubtful.push(peer),
                    Some(Chain::Below) | None => {}
                }
            }
            clean.len() < wanted
        };
        let known = self.backups.list.iter().copied().chain(grandparent).collect();
        if consider(known)
            && (in_crowd
                || consider(
                    self.with_query(now, cx, constraints, |query| candidates::sample(query, 2 * wanted, &mut rng)),
                ))
        {
            consider(self.with_query(now, cx, constraints, |query| candidates::draw(query, wanted, &mut rng)).drawn);
            consider(siblings.clone());
        }
        let unknown = grandparent.into_iter().chain(siblings).filter(|_| clean.len() < wanted && !linked_only);
        let unknown: Vec<PeerId> = unknown.filter(|peer| self.is_unlisted(cx, peer)).take(wanted).collect();
        // The grandparent notices the parent's death first, and then has the parent's slot free.
        if let Some(index) = clean.iter().position(|peer| Some(*peer) == grandparent) {
            clean.swap(0, index);
        }
        clean.truncate(wanted);
        if clean.is_empty() {
            clean = doubtful;
            clean.truncate(wanted);
        }
        if linked_only && clean.is_empty() {
            self.backups.found_none = true;
            self.wake_upkeep(now);
        }
        self.backups.list = clean;
        self.dial_backups(now, cx, unknown);
    }

    /// Whether `peer` may be in the track although its row does not list the track.
    /// Once linked, the peer reports its position.
    fn is_unlisted(&self, cx: &Context<'_>, peer: &PeerId) -> bool {
        let unlisted =
            |row: &Row| !row.tracks.contains_key(&self.track) && candidates::may_have(cx.peers, row, &self.track);
        *peer != self.me && self.parent() != Some(*peer) && cx.peers.live(peer).is_some_and(unlisted)
    }

    /// The state of a backup's path to the origin; `None` if the peer cannot be a backup.
    fn backup_chain(
        &self,
        now: Instant,
        cx: &Context<'_>,
        constraints: Constraints<'_>,
        peer: PeerId,
    ) -> Option<Chain> {
        let unusable = peer == self.me
            || self.parent() == Some(peer)
            || self.children.contains(&peer)
            || cx.links.silent(&peer)
            || constraints.linked_only && !cx.links.linked(&peer);
        let failed = !cx.links.linked(&peer)
            && !self.backups.list.contains(&peer)
            && self.backups.redial_at.get(&peer).is_some_and(|until| *until > now);
        if unusable || failed {
            return None;
        }
        let row = cx.peers.live(&peer)?;
        let entry = row.tracks.get(&self.track)?;
        let fits = entry.depth? <= constraints.deepest
            && row.capacity > 0
            && Source::of(peer, entry) == Some(constraints.source);
        let chain = || self.with_query(now, cx, constraints, |query| candidates::chain(query, peer));
        fits.then(chain)
    }

    fn dial_backups(&mut self, now: Instant, cx: &Context<'_>, others: Vec<PeerId>) {
        self.backups.redial_at.retain(|_, until| *until > now);
        for peer in self.backups.list.clone().into_iter().chain(others) {
            let asked = self.backups.redial_at.contains_key(&peer);
            if !cx.links.linked(&peer) && !asked && self.backups.redial_at.len() < REDIALS_MAX {
                self.backups.redial_at.insert(peer, now + self.config.refused_for);
                self.push(Output::Connect { peer });
            }
        }
    }
}
