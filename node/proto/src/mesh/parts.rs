//! Queries between linked nodes for the track entries (*parts*) that their rows do not list.
//!
//! A row omits tracks that do not fit (it then has a digest of them), and in a large mesh most followed tracks (it is then
//! *sparse*, see [`super::budget`]). A node asks a linked peer about each of its own tracks that match the peer's digest, and a
//! sparse peer about the tracks for which it needs [`Offers`] of a parent. The peer responds at once and after each change, until
//! the query is withdrawn or the link ends. The table merges the responses into the row, so trees see no difference.
//!
//! As with rows, a peer can only report its own entries.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, Said, TrackEntry, TrackName};
use banyan_tree::{State, Tree, unstable::Offers};

use super::{Control, Mesh, search::has_digest};

/// Minimum interval between rounds of queries and responses; changes in between are batched.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before a change is sent, so that further changes are batched with it.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// Maximum number of tracks that a linked peer may ask about: about 400 KiB.
const ASKED_MAX: usize = 2048;
/// Maximum number of tracks in a message: about 150 KiB with the longest names.
pub(super) const MESSAGE_TRACKS: usize = 512;
/// Number of links on which [`Offers::Few`] are requested; the oldest are used, as the most stable. Only a hub has more links,
/// so the fraction of a node's peers that ask about a track measures the demand for it.
const FEW_LINKS: usize = 16;

/// A node's entry (role and tree position) for a track; `None` if it is not in the track or has nothing to offer.
type Part = (TrackName, Option<TrackEntry>);

/// The state of the track queries on all links.
#[derive(Debug, Default)]
pub(super) struct Parts {
    links: BTreeMap<PeerId, Exchange>,
    /// Tracks whose local entries have changed since the last round.
    changed: BTreeSet<TrackName>,
    /// This node's entries as last sent to peers.
    last_sent: BTreeMap<TrackName, TrackEntry>,
    /// Incarnation and version of the own row at the last round.
    own_row: Option<(u64, u64)>,
    /// Revisions of table and trees at the last round.
    compared: (u64, u64),
    pub(super) at: Option<Instant>,
    last: Option<Instant>,
}

/// The track queries on one link, in both directions.
#[derive(Debug, Default)]
struct Exchange {
    /// Whether the peer's greeting says that it does not support track queries.
    mute: bool,
    /// The tracks that this node has asked about, each with the last response if one has arrived.
    asked: BTreeMap<TrackName, Option<Option<TrackEntry>>>,
    /// The tracks that the peer has asked about.
    asks: BTreeSet<TrackName>,
    /// The inputs when the queries were last chosen: the peer's row version, the trees' revision, and whether the link was
    /// among the `FEW_LINKS` oldest.
    chosen: Option<((u64, u64), u64, bool)>,
}

impl Parts {
    fn wake(&mut self, at: Instant) {
        let at = self.last.map_or(at, |last| at.max(last + ROUND_INTERVAL));
        self.at = Some(self.at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Records that this node's entry for `track` has changed, and schedules a round.
    pub(super) fn note_change(&mut self, now: Instant, track: &TrackName) {
        self.changed.insert(track.clone());
        self.wake(now + BATCH_DELAY);
    }

    /// Schedules a round in which the queries on all links are recomputed.
    pub(super) fn choose_anew(&mut self, now: Instant) {
        self.links.values_mut().for_each(|link| link.chosen = None);
        self.wake(now);
    }

    /// Whether `peer` has answered the query about `track`, or does not support queries.
    pub(super) fn has_answered(&self, peer: &PeerId, track: &TrackName) -> bool {
        self.links.get(peer).is_some_and(|link| link.mute || link.asked.get(track).is_some_and(Option::is_some))
    }

    fn askers<'a>(&'a self, track: &'a TrackName) -> impl Iterator<Item = &'a PeerId> {
        self.links.iter().filter(|(_, link)| link.asks.contains(track)).map(|(peer, _)| peer)
    }
}

/// Whether two entries are equivalent for a node that seeks a parent; exact counts are ignored.
fn is_same_offer(one: Option<&TrackEntry>, other: Option<&TrackEntry>) -> bool {
    let offer = |of: &TrackEntry| (of.role, of.origin, of.epoch, of.depth, of.parent, of.free > 0);
    one.map(offer) == other.map(offer)
}

impl Mesh {
    /// Records that `peer` does not support track queries.
    pub(super) fn on_mute(&mut self, peer: PeerId) {
        self.parts.links.entry(peer).or_default().mute = true;
    }

    pub(super) fn on_parts_link_up(&mut self, now: Instant, peer: PeerId) {
        // This connection may replace one whose loss only the peer has noticed, so reset the queries.
        let link = self.parts.links.entry(peer).or_default();
        (link.mute, link.asked, link.chosen) = (false, BTreeMap::new(), None);
        if self.has_unlisted() {
            self.parts.wake(now);
        }
    }

    pub(super) fn on_parts_link_down(&mut self, now: Instant, peer: PeerId) {
        if let Some(link) = self.parts.links.remove(&peer) {
            self.forget_offers(now, peer, link.asked.keys());
        }
        if self.has_unlisted() {
            self.parts.wake(now + BATCH_DELAY);
        }
    }

    /// Whether this node has tracks, and some row leaves tracks out.
    fn has_unlisted(&self) -> bool {
        let is_interested = !self.trees.is_empty() || !self.searches.lookups.is_empty();
        is_interested && self.table().digests() + self.table().sparse_len() > 0
    }

    /// Schedules an exchange if trees or table have changed. Called at the end of each step.
    pub(super) fn watch_parts(&mut self, now: Instant) {
        let (table, trees) = self.parts.compared;
        if trees != self.trees.revision() || table != self.table().revision() && self.has_unlisted() {
            self.parts.wake(now + BATCH_DELAY);
        }
    }

    /// Runs one round: sends changed entries and updates the queries.
    pub(super) fn exchange_parts(&mut self, now: Instant) {
        (self.parts.at, self.parts.last) = (None, Some(now));
        self.send_changed_parts(now);
        self.searches.lookups.retain(|_, (_, until)| *until > now);
        self.ask_links(now);
        self.parts.compared = (self.table().revision(), self.trees.revision());
        // A peer of an older version may now need a track that the row does not list.
        self.row_changed |= !self.listing.is_complete() && self.table().iter_live().any(|row| row.more.is_none());
        for at in [self.review_budget(now), self.search(now), self.request_slot(now)].into_iter().flatten() {
            self.parts.wake(at);
        }
    }

    // --- Answering ---------------------------------------------------------------------------

    /// This node's entry for `track`, as sent to peers. In a large mesh (sparse row) it is `None` until the node is in the tree.
    fn own_offer(&self, track: &TrackName) -> Part {
        let entry = self.trees.get(track).and_then(Tree::entry);
        (track.clone(), entry.filter(|entry| entry.depth.is_some() || !self.budget.is_sparse()))
    }

    fn send_changed_parts(&mut self, now: Instant) {
        let changed = std::mem::take(&mut self.parts.changed);
        // After a row change, re-add all own entries: the previous row may have listed a track and so overridden its entry.
        let version = self.table().row(&self.me).map(|row| (row.incarnation, row.version));
        let is_new_row = std::mem::replace(&mut self.parts.own_row, version) != version;
        let own = changed.iter().chain(self.trees.keys().filter(|_| is_new_row));
        let own = own.map(|track| (track.clone(), self.trees.get(track).and_then(Tree::entry)));
        self.gossip.take_parts(now, self.me, &own.collect::<Vec<_>>());
        let mut news: Vec<Part> = changed.iter().map(|track| self.own_offer(track)).collect();
        news.retain(|(track, entry)| {
            let before = match entry {
                Some(entry) => self.parts.last_sent.insert(track.clone(), entry.clone()),
                None => self.parts.last_sent.remove(track),
            };
            !self.budget.is_sparse() || !is_same_offer(before.as_ref(), entry.as_ref())
        });
        let of = |link: &Exchange| news.iter().filter(|(track, _)| link.asks.contains(track)).cloned().collect();
        let told: Vec<(PeerId, Vec<_>)> = self.parts.links.iter().map(|(peer, link)| (*peer, of(link))).collect();
        for (peer, parts) in told {
            self.send_parts(peer, &parts);
        }
    }

    fn send_parts(&mut self, to: PeerId, parts: &[Part]) {
        for parts in parts.chunks(MESSAGE_TRACKS) {
            self.send(to, Control::Parts(parts.to_vec()));
        }
    }

    pub(super) fn on_ask(&mut self, from: PeerId, more: &[TrackName], less: &[TrackName]) {
        let link = self.parts.links.entry(from).or_default();
        for track in less {
            link.asks.remove(track);
        }
        let room = ASKED_MAX.saturating_sub(link.asks.len());
        let more = &more[..more.len().min(room).min(MESSAGE_TRACKS)];
        link.asks.extend(more.iter().cloned());
        // Pending changes wait for the next round, so that all peers hold the same value and one comparison serves all.
        let answer = |track: &TrackName| match self.parts.changed.contains(track) {
            true => (track.clone(), self.parts.last_sent.get(track).cloned()),
            false => self.own_offer(track),
        };
        let parts: Vec<Part> = more.iter().map(answer).collect();
        self.send_parts(from, &parts);
        for track in more.iter().chain(less) {
            self.note_demand(track);
        }
    }

    /// Tells the tree of `track` how many linked peers ask about it.
    pub(super) fn note_demand(&mut self, track: &TrackName) {
        let (askers, links) = (self.parts.askers(track).count(), self.links.len());
        self.with_tree(track, |tree, _| tree.set_demand(askers, links));
    }

    /// Whether a linked peer has asked about `track` and, as far as this node knows, has not yet joined the tree of `epoch`.
    pub(super) fn is_asked_by_waiting(&self, track: &TrackName, epoch: u64) -> bool {
        let tree = self.trees.get(track);
        // Members of a fast track also ask each other for backup parents. They do not ask the origin, and only it must wait.
        if tree.is_some_and(|tree| tree.is_fast() && tree.state() != State::Origin) && self.budget.is_sparse() {
            return false;
        }
        let waits = |peer: &PeerId| {
            let part = self.table().live(peer).and_then(|row| row.tracks.get(track));
            part.is_none_or(|part| part.role == Role::Member && (part.epoch != epoch || part.depth.is_none()))
                && !tree.is_some_and(|tree| tree.children().any(|(child, _)| child == *peer))
        };
        self.parts.askers(track).any(waits)
    }

    // --- Asking ------------------------------------------------------------------------------

    pub(super) fn on_parts(&mut self, now: Instant, from: PeerId, mut parts: Vec<Part>) {
        let Some(link) = self.parts.links.get_mut(&from) else { return };
        parts.retain(|(track, part)| link.asked.get_mut(track).map(|answer| *answer = Some(part.clone())).is_some());
        for (track, part) in &parts {
            match self.gossip.table().live(&from) {
                Some(row) if part.is_none() => self.searches.note_absent(track, row),
                Some(row) if !is_same_offer(row.tracks.get(track), part.as_ref()) => {
                    self.with_tree(track, |tree, _| tree.note_offer(&from));
                }
                _ => {}
            }
        }
        self.gossip.take_parts(now, from, &parts);
        for (track, entry) in parts {
            self.learn_origin(now, track, entry);
        }
    }

    /// Drops a peer's responses about `tracks` if its row omits followed tracks, as nothing would update them. Keeps origins.
    fn forget_offers<'a>(&mut self, now: Instant, peer: PeerId, tracks: impl Iterator<Item = &'a TrackName>) {
        let Some(row) = self.table().live(&peer).filter(|_| self.table().is_sparse(&peer)) else { return };
        let is_member = |track: &&TrackName| row.tracks.get(*track).is_some_and(|entry| entry.role == Role::Member);
        let gone: Vec<Part> = tracks.filter(is_member).map(|track| (track.clone(), None)).collect();
        if !gone.is_empty() {
            self.gossip.take_parts(now, peer, &gone);
        }
    }

    /// Updates the queries on each link.
    fn ask_links(&mut self, now: Instant) {
        let mut sparse: Vec<_> = self.links.iter().filter(|(peer, _)| self.table().is_sparse(peer)).collect();
        sparse.sort_by_key(|(_, link)| link.since);
        let few: BTreeSet<PeerId> = sparse.into_iter().take(FEW_LINKS).map(|(peer, _)| *peer).collect();
        for peer in self.parts.links.keys().copied().collect::<Vec<_>>() {
            self.ask_link(now, peer, few.contains(&peer));
        }
    }

    fn ask_link(&mut self, now: Instant, peer: PeerId, is_of_few: bool) {
        let table = self.gossip.table();
        let link = self.parts.links.get_mut(&peer).filter(|link| !link.mute);
        let (Some(link), Some(row)) = (link, table.live(&peer)) else { return };
        let is_sparse = table.is_sparse(&peer);
        let stamp = ((row.incarnation, row.version), self.trees.revision(), is_of_few);
        if !is_sparse && !has_digest(row) && link.asked.is_empty() || link.chosen == Some(stamp) {
            return;
        }
        let is_new_row = link.chosen.replace(stamp).is_some_and(|before| before.0 != stamp.0);
        let is_below = |tree: &Tree| tree.root_path().first() == Some(&peer);
        let offers = |tree: &Tree| if is_below(tree) { Offers::None } else { tree.offers() };
        let lookups = self.searches.lookups.iter().map(|(track, (key, _))| (track, *key, Offers::None));
        let wanted = lookups.chain(self.trees.keyed().map(|(track, key, tree)| (track, key, offers(tree))));
        let named = wanted.filter(|(_, key, offers)| {
            is_sparse && (*offers == Offers::All || *offers == Offers::Few && is_of_few)
                || row.may_say(*key, Said::Here)
        });
        let named: BTreeSet<&TrackName> = named.take(ASKED_MAX).map(|(track, ..)| track).collect();
        let less: Vec<TrackName> = link.asked.keys().filter(|track| !named.contains(track)).cloned().collect();
        link.asked.retain(|track, _| named.contains(track));
        let more: Vec<TrackName> =
            named.into_iter().filter(|track| !link.asked.contains_key(*track)).cloned().collect();
        link.asked.extend(more.iter().map(|track| (track.clone(), None)));
        if is_new_row && is_sparse {
            // Re-add the responses: the peer's previous row may have listed a track and so overridden the response.
            let answers = link.asked.iter().filter_map(|(track, answer)| Some((track.clone(), Some(answer.clone()??))));
            self.gossip.take_parts(now, peer, &answers.collect::<Vec<_>>());
        }
        self.forget_offers(now, peer, less.iter());
        for less in less.chunks(MESSAGE_TRACKS) {
            self.send(peer, Control::Ask { more: Vec::new(), less: less.to_vec() });
        }
        for more in more.chunks(MESSAGE_TRACKS) {
            self.send(peer, Control::Ask { more: more.to_vec(), less: Vec::new() });
        }
    }
}
