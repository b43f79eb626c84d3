//! Backup parents for fast failover: chosen in advance, with links that are already up.

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::{PeerId, sort};

use crate::{
    Context, Output, Source,
    candidates::{self, Constraints, PathState},
    config::{BACKUPS_WANTED, REFUSAL_EXCLUSION},
    machine::Tree,
};

/// Parents chosen in advance.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    list: Vec<PeerId>,
    /// For each peer that was dialled or has failed: the earliest time to dial it again.
    redial_at: BTreeMap<PeerId, Instant>,
    /// Whether the last scan found no backup among the linked peers. Used only for a busy track in a large mesh.
    found_none: bool,
}

impl Backups {
    pub(crate) fn list(&self) -> &[PeerId] {
        &self.list
    }

    pub(super) fn clear(&mut self) {
        self.list.clear();
    }
}

/// One round of choosing backups.
#[derive(Debug)]
struct Choice<'a> {
    constraints: Constraints<'a>,
    wanted: usize,
    grandparent: Option<PeerId>,
    /// The peers found whose path to the origin avoids the parent.
    clean: Vec<PeerId>,
    /// The other peers found.
    doubtful: Vec<PeerId>,
}

impl Choice<'_> {
    const fn wants_more(&self) -> bool {
        self.clean.len() < self.wanted
    }

    fn into_list(self) -> Vec<PeerId> {
        let mut list = self.clean;
        // The grandparent always stays on the list: it notices the parent's death first, and then has the parent's slot free.
        if let Some(index) = list.iter().position(|peer| Some(*peer) == self.grandparent) {
            list.swap(0, index);
        }
        if list.is_empty() {
            list = self.doubtful;
        }
        list.truncate(self.wanted);
        list
    }
}

/// Maximum number of entries in [`Backups::redial_at`].
const REDIALS_MAX: usize = 64;

/// Weight multiplier of a backup for each level of depth. Compared with an ordinary choice, depth counts less and free
/// slots count more (cubed). This is because many nodes lose a parent at once, and extra levels can be removed later.
const LEVEL_FACTOR: f64 = 0.8;

impl Tree {
    /// Replaces a backup whose link is gone.
    pub(crate) fn on_backup_lost(&mut self, now: Instant, peer: PeerId) {
        if let Some(index) = self.backups.list.iter().position(|backup| *backup == peer) {
            self.backups.list.remove(index);
            self.backups.redial_at.insert(peer, now + REFUSAL_EXCLUSION);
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
        sort::by(&mut ranked, |a, b| b.0.cmp(&a.0).then(b.1.total_cmp(&a.1)));
        ranked.into_iter().map(|(.., peer)| peer).collect()
    }

    /// Drops unusable backups and refills the list. The grandparent comes first, then peers from the table that are not
    /// below the parent. Siblings are used only if there is no other peer.
    pub(super) fn refresh_backups(&mut self, now: Instant, cx: &mut Context<'_>) {
        let in_large_mesh = self.is_in_large_mesh(cx);
        if in_large_mesh && !self.is_fast() {
            return self.backups.clear();
        }
        let mut rng = self.rng.fork();
        let Some(mut choice) = self.begin_choice(cx) else { return };
        let Choice { constraints, wanted, grandparent, .. } = choice;
        let siblings = self.upstream.parent().map(|parent| parent.siblings.clone()).unwrap_or_default();
        self.consider_backups(now, cx, &mut choice, &self.backups.list);
        self.consider_backups(now, cx, &mut choice, grandparent.as_slice());
        if choice.wants_more() && !in_large_mesh {
            let sample = self.with_query(now, cx, constraints, |query| candidates::sample(query, 2 * wanted, &mut rng));
            self.consider_backups(now, cx, &mut choice, &sample);
        }
        if choice.wants_more() {
            let draw = self.with_query(now, cx, constraints, |query| candidates::draw(query, wanted, &mut rng));
            self.consider_backups(now, cx, &mut choice, &draw.drawn);
            self.consider_backups(now, cx, &mut choice, &siblings);
        }
        let mut unknown = Vec::new();
        if choice.wants_more() && !constraints.linked_only {
            let family = grandparent.into_iter().chain(siblings);
            unknown.extend(family.filter(|peer| self.is_unlisted(cx, peer)).take(wanted));
        }
        // In a tight tree the grandparent may have the only place for an orphan.
        if self.shape.is_tight() {
            unknown.extend(grandparent.filter(|peer| self.is_unlisted(cx, peer)));
        }
        self.backups.list = choice.into_list();
        self.backups.found_none = constraints.linked_only && self.backups.list.is_empty();
        if self.backups.found_none {
            self.wake_upkeep(now);
        }
        self.dial_backups(now, cx, unknown);
    }

    /// An empty choice of backups for the present parent.
    fn begin_choice<'a>(&self, cx: &Context<'a>) -> Option<Choice<'a>> {
        let parent = self.upstream.parent()?;
        let mut wanted = BACKUPS_WANTED;
        let mut constraints = Constraints {
            deepest: self.upstream.last_depth.unwrap_or(u8::MAX),
            avoid: Some(parent.peer),
            ..Constraints::any(self.source?)
        };
        // In a large mesh all nodes would dial the same few peers from the table.
        // So prefer linked peers, and dial one peer only if no linked peer qualifies.
        if self.is_in_large_mesh(cx) {
            if self.backups.found_none && !self.backups.list.iter().any(|peer| cx.links.linked(peer)) {
                wanted = wanted.min(1);
            } else {
                constraints.linked_only = true;
            }
        }
        // Backups are in the parent's site, so that a repair adds no hop between sites. Only the grandparent may be elsewhere.
        if self.has_site(cx) {
            constraints.site = cx.peers.site(&parent.peer);
        }
        Some(Choice { constraints, wanted, grandparent: parent.grandparent(), clean: Vec::new(), doubtful: Vec::new() })
    }

    /// Adds those of `peers` to the choice that can be backups.
    fn consider_backups(&self, now: Instant, cx: &Context<'_>, choice: &mut Choice<'_>, peers: &[PeerId]) {
        for &peer in peers {
            let mut constraints = choice.constraints;
            let is_grandparent = Some(peer) == choice.grandparent;
            let is_outside = constraints.site.is_some() && cx.peers.site(&peer) != constraints.site;
            if choice.clean.contains(&peer) || choice.doubtful.contains(&peer) || is_outside && !is_grandparent {
                continue;
            }
            // In a tight tree the grandparent may have the only place for an orphan, so it is worth a dial.
            if is_grandparent && self.shape.is_tight() {
                constraints.linked_only = false;
            }
            match self.backup_path_state(now, cx, constraints, peer) {
                Some(PathState::Clean) => choice.clean.push(peer),
                Some(PathState::Doubtful) => choice.doubtful.push(peer),
                Some(PathState::Below) | None => {}
            }
        }
    }

    /// Whether `peer` may be in the track although its row (gossiped peer-table entry) does not list the track.
    /// Once linked, the peer reports its position.
    fn is_unlisted(&self, cx: &Context<'_>, peer: &PeerId) -> bool {
        let Some(row) = cx.peers.live(peer) else { return false };
        let is_other = *peer != self.me && self.parent() != Some(*peer);
        is_other && !row.tracks.contains_key(&self.track) && candidates::may_have(cx.peers, row, &self.track)
    }

    /// The state of a backup's path to the origin; `None` if the peer cannot be a backup.
    fn backup_path_state(
        &self,
        now: Instant,
        cx: &Context<'_>,
        constraints: Constraints<'_>,
        peer: PeerId,
    ) -> Option<PathState> {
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
        if !fits {
            return None;
        }
        Some(self.with_query(now, cx, constraints, |query| candidates::path_state(query, peer)))
    }

    fn dial_backups(&mut self, now: Instant, cx: &Context<'_>, others: Vec<PeerId>) {
        self.backups.redial_at.retain(|_, until| *until > now);
        for peer in self.backups.list.clone().into_iter().chain(others) {
            let asked = self.backups.redial_at.contains_key(&peer);
            if !cx.links.linked(&peer) && !asked && self.backups.redial_at.len() < REDIALS_MAX {
                self.backups.redial_at.insert(peer, now + REFUSAL_EXCLUSION);
                self.push(Output::Connect { peer });
            }
        }
    }
}
