//! Standing queries (subscriptions) between linked nodes for the track entries that their rows in the peer table do not list.
//!
//! A row omits tracks that do not fit (it then has a digest of them), and in a large mesh most followed tracks (it is then
//! *sparse*, see [`super::budget`]). A node asks a linked peer about each local track that matches the peer's digest. If the
//! peer's row is sparse, the node also asks about the tracks for which it needs [`Offers`] of a parent. The peer responds at
//! once and after each change, until the query is withdrawn or the link ends. The table merges the responses into the row, so
//! trees see no difference.
//!
//! As with rows, a peer can only report its own entries.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{Participation, PeerId, Role, TrackEntry, TrackKey, TrackName, sort, table::PeerTable};
use banyan_tree::{Offers, State, Tree};

use crate::mesh::{Control, Mesh, TRACKS_MAX};

/// Minimum interval between rounds of queries and responses; changes in between are batched.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// A round visits every tree, so the interval grows by [`ROUND_INTERVAL`] per this number of trees. Rounds then take the same
/// share of the processor with any number of tracks.
const TREES_PER_INTERVAL: usize = 1024;
/// Delay before a change is sent, so that further changes are batched with it.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// Maximum number of tracks that one linked peer may ask about. Storing that many takes roughly 1.6 MiB.
const QUERIED_TRACKS_MAX: usize = TRACKS_MAX;
/// Maximum number of tracks in a message. With the longest names, such a message takes roughly 150 KiB.
pub(in crate::mesh) const MESSAGE_TRACKS: usize = 512;
/// Number of linked peers that are asked about a track that needs [`Offers::Few`]. The oldest links are used, because they are
/// the most stable. Few nodes have more links than this. So a node can estimate the demand for a track from the fraction of its
/// peers that ask about the track.
const FEW_LINKS: usize = 16;

/// A node's entry (role and tree position) for a track; `None` if it is not in the track or has nothing to offer.
type ReportedEntry = (TrackName, Option<TrackEntry>);

/// The state of the track queries on all links.
#[derive(Debug, Default)]
pub(in crate::mesh) struct EntryQueries {
    links: BTreeMap<PeerId, Exchange>,
    /// Tracks whose local entries have changed since the last round.
    changed_tracks: BTreeSet<TrackName>,
    /// Tracks that a user has begun to look for since the last round.
    new_lookups: BTreeSet<TrackName>,
    /// This node's entries as last sent to peers.
    last_sent: BTreeMap<TrackName, TrackEntry>,
    /// Incarnation and version of the own row at the last round.
    own_row: Option<(u64, u64)>,
    /// `(revision of the peer table, revision of the trees)` at the last round of queries.
    seen_revisions: (u64, u64),
    pub(in crate::mesh) at: Option<Instant>,
    /// The earliest time for the next round.
    paused_until: Option<Instant>,
}

/// The track queries on one link, in both directions.
#[derive(Debug, Default)]
struct Exchange {
    /// The tracks that this node has asked about, each with the last response if one has arrived.
    own_queries: BTreeMap<TrackName, Option<Option<TrackEntry>>>,
    /// The tracks that the peer has asked about.
    peer_queries: BTreeSet<TrackName>,
    /// The peer's row version, and whether the link was among the `FEW_LINKS` oldest, when all queries were last computed.
    /// While they stay the same, a query changes only with its track.
    query_inputs: Option<((u64, u64), bool)>,
    /// The peer's incarnation (restart counter, as in SWIM) when its responses were last in the table.
    incarnation: u64,
    /// Whether some queries were omitted because of the limit.
    is_full: bool,
}

impl Exchange {
    /// The peer's last responses that have an entry.
    fn answers(&self) -> Vec<ReportedEntry> {
        self.own_queries.iter().filter_map(|(track, answer)| Some((track.clone(), Some(answer.clone()??)))).collect()
    }
}

impl EntryQueries {
    fn schedule_round(&mut self, at: Instant) {
        let at = self.paused_until.map_or(at, |until| at.max(until));
        self.at = Some(self.at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Records that this node's entry for `track` has changed, and schedules a round.
    pub(in crate::mesh) fn note_change(&mut self, now: Instant, track: &TrackName) {
        self.changed_tracks.insert(track.clone());
        self.schedule_round(now + BATCH_DELAY);
    }

    /// Schedules a round that asks about a track which a user has begun to look for.
    pub(in crate::mesh) fn note_lookup(&mut self, now: Instant, track: &TrackName) {
        self.new_lookups.insert(track.clone());
        self.schedule_round(now);
    }

    /// Whether `peer` has answered the query about `track`.
    pub(in crate::mesh) fn has_answered(&self, peer: &PeerId, track: &TrackName) -> bool {
        self.links.get(peer).is_some_and(|link| link.own_queries.get(track).is_some_and(Option::is_some))
    }

    fn askers<'a>(&'a self, track: &'a TrackName) -> impl Iterator<Item = &'a PeerId> {
        self.links.iter().filter(|(_, link)| link.peer_queries.contains(track)).map(|(peer, _)| peer)
    }
}

/// Whether two entries are equivalent for a node that seeks a parent; exact counts are ignored.
fn is_same_offer(one: Option<&TrackEntry>, other: Option<&TrackEntry>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => {
            one.role == other.role
                && one.origin == other.origin
                && one.epoch == other.epoch
                && one.depth == other.depth
                && one.parent == other.parent
                && (one.free > 0) == (other.free > 0)
        }
        (None, None) => true,
        _ => false,
    }
}

impl Mesh {
    pub(in crate::mesh) fn reset_entry_queries(&mut self, now: Instant, peer: PeerId) {
        // Reset the queries: the peer may have lost the previous connection without this node noticing.
        let link = self.entry_queries.links.entry(peer).or_default();
        link.own_queries = BTreeMap::new();
        link.query_inputs = None;
        if self.needs_queries() {
            self.entry_queries.schedule_round(now);
        }
    }

    pub(in crate::mesh) fn end_entry_queries(&mut self, now: Instant, peer: PeerId) {
        if let Some(link) = self.entry_queries.links.remove(&peer) {
            self.forget_offers(now, peer, link.own_queries.keys());
        }
        if self.needs_queries() {
            self.entry_queries.schedule_round(now + BATCH_DELAY);
        }
    }

    /// Whether queries may be needed: this node has a tree or a lookup, and some row omits tracks.
    fn needs_queries(&self) -> bool {
        let is_interested = !self.trees.is_empty() || !self.searches.lookups.is_empty();
        is_interested && self.table().digests() + self.table().sparse_len() > 0
    }

    /// Schedules a round of queries if the trees or the table have changed. Called after each input and timeout.
    pub(in crate::mesh) fn schedule_entry_queries(&mut self, now: Instant) {
        let (table, trees) = self.entry_queries.seen_revisions;
        if trees != self.trees.revision() || table != self.table().revision() && self.needs_queries() {
            self.entry_queries.schedule_round(now + BATCH_DELAY);
        }
    }

    /// Runs one round: sends changed entries and updates the queries.
    pub(in crate::mesh) fn exchange_entries(&mut self, now: Instant) {
        self.entry_queries.at = None;
        self.entry_queries.paused_until =
            Some(now + ROUND_INTERVAL * (1 + self.trees.len() / TREES_PER_INTERVAL) as u32);
        self.send_changed_entries(now);
        let mut stepped = self.trees.take_stepped();
        stepped.append(&mut self.entry_queries.new_lookups);
        self.searches.lookups.retain(|track, (_, until)| {
            if *until <= now {
                stepped.insert(track.clone());
            }
            *until > now
        });
        self.update_queries(now, &stepped);
        self.entry_queries.seen_revisions = (self.table().revision(), self.trees.revision());
        let listing_at = self.update_listed_tracks(now, &stepped);
        for at in [listing_at, self.search(now), self.request_slot(now)].into_iter().flatten() {
            self.entry_queries.schedule_round(at);
        }
    }

    // --- Answering ---------------------------------------------------------------------------

    /// This node's entry for `track`, as sent to peers. In a large mesh (sparse row) it is `None` until the node is in the tree.
    fn own_offer(&self, track: &TrackName) -> ReportedEntry {
        let entry = self.trees.get(track).and_then(Tree::entry);
        (track.clone(), entry.filter(|entry| entry.depth.is_some() || !self.budget.is_sparse()))
    }

    fn send_changed_entries(&mut self, now: Instant) {
        let changed_tracks = std::mem::take(&mut self.entry_queries.changed_tracks);
        // After a row change, add all own entries to the table again. The previous row may have overridden some of them.
        let version = self.table().row(&self.me).map(|row| (row.incarnation, row.version));
        let is_new_row = std::mem::replace(&mut self.entry_queries.own_row, version) != version;
        let mut own: Vec<&TrackName> = changed_tracks.iter().collect();
        if is_new_row {
            own.extend(self.trees.keys());
        }
        let own = own.into_iter().map(|track| (track.clone(), self.trees.get(track).and_then(Tree::entry)));
        self.gossip.merge_unlisted(now, self.me, &own.collect::<Vec<_>>());
        let mut news: Vec<ReportedEntry> = changed_tracks.iter().map(|track| self.own_offer(track)).collect();
        news.retain(|(track, entry)| {
            let before = match entry {
                Some(entry) => self.entry_queries.last_sent.insert(track.clone(), entry.clone()),
                None => self.entry_queries.last_sent.remove(track),
            };
            !self.budget.is_sparse() || !is_same_offer(before.as_ref(), entry.as_ref())
        });
        let mut told: Vec<(PeerId, Vec<ReportedEntry>)> = Vec::new();
        for (peer, link) in &self.entry_queries.links {
            let asked = news.iter().filter(|(track, _)| link.peer_queries.contains(track));
            told.push((*peer, asked.cloned().collect()));
        }
        for (peer, entries) in told {
            self.send_entries(peer, &entries);
        }
    }

    fn send_entries(&mut self, to: PeerId, entries: &[ReportedEntry]) {
        for entries in entries.chunks(MESSAGE_TRACKS) {
            self.send(to, Control::Entries(entries.to_vec()));
        }
    }

    pub(in crate::mesh) fn on_ask(&mut self, now: Instant, from: PeerId, more: &[TrackName], less: &[TrackName]) {
        let link = self.entry_queries.links.entry(from).or_default();
        for track in less {
            link.peer_queries.remove(track);
        }
        let room = QUERIED_TRACKS_MAX.saturating_sub(link.peer_queries.len());
        let more = &more[..more.len().min(room).min(MESSAGE_TRACKS)];
        link.peer_queries.extend(more.iter().cloned());
        // For a track with a pending change, respond with the entry that was sent last. Then all peers hold the same entry, and
        // the next round needs only one comparison to decide whether to update them.
        let mut entries: Vec<ReportedEntry> = Vec::new();
        for track in more {
            if self.entry_queries.changed_tracks.contains(track) {
                entries.push((track.clone(), self.entry_queries.last_sent.get(track).cloned()));
            } else {
                entries.push(self.own_offer(track));
            }
        }
        self.send_entries(from, &entries);
        for track in more.iter().chain(less) {
            self.note_demand(now, track);
        }
    }

    /// Tells the tree of `track` how many linked peers ask about it.
    pub(in crate::mesh) fn note_demand(&mut self, now: Instant, track: &TrackName) {
        let askers = self.entry_queries.askers(track).count();
        let links = self.links.len();
        self.tree_input(now, track, banyan_tree::Input::Demand { askers, links });
    }

    /// Whether a linked peer has asked about `track` and, as far as this node knows, has not yet joined the tree of `epoch`.
    pub(in crate::mesh) fn has_waiting_asker(&self, track: &TrackName, epoch: u64) -> bool {
        let tree = self.trees.get(track);
        // On a fast track a query may only be a search for a backup parent. The origin gets no such queries, and only the
        // origin must wait for subscribers.
        if tree.is_some_and(|tree| tree.is_fast() && tree.state() != State::Origin) && self.budget.is_sparse() {
            return false;
        }
        self.entry_queries.askers(track).any(|peer| self.is_waiting(peer, track, epoch))
    }

    /// Whether `peer`, which has asked for `track`, still lacks a place in the tree of `epoch`.
    fn is_waiting(&self, peer: &PeerId, track: &TrackName, epoch: u64) -> bool {
        if let Some(tree) = self.trees.get(track)
            && tree.has_child(peer)
        {
            return false;
        }
        match self.table().live(peer).and_then(|row| row.tracks.get(track)) {
            Some(entry) => entry.role == Role::Member && (entry.epoch != epoch || entry.depth.is_none()),
            None => true,
        }
    }

    // --- Asking ------------------------------------------------------------------------------

    pub(in crate::mesh) fn on_entries(&mut self, now: Instant, from: PeerId, mut entries: Vec<ReportedEntry>) {
        let Some(link) = self.entry_queries.links.get_mut(&from) else { return };
        entries.retain(|(track, entry)| {
            link.own_queries.get_mut(track).map(|answer| *answer = Some(entry.clone())).is_some()
        });
        for (track, entry) in &entries {
            match self.gossip.table().live(&from) {
                Some(row) if entry.is_none() => self.searches.note_absent(track, row),
                Some(row) if !is_same_offer(row.tracks.get(track), entry.as_ref()) => {
                    self.tree_input(now, track, banyan_tree::Input::Offer(from));
                }
                _ => {}
            }
        }
        self.gossip.merge_unlisted(now, from, &entries);
        for (track, entry) in entries {
            self.learn_origin(now, track, entry);
        }
    }

    /// Puts the responses of linked peers back into the table, which drops them when a peer takes a new incarnation. A peer does
    /// that to refute a suspicion, and its tracks must not seem to have lost their publisher. A restart ends the link.
    pub(in crate::mesh) fn restore_entries(&mut self, now: Instant) {
        for (peer, link) in self.entry_queries.links.iter_mut().filter(|(_, link)| !link.own_queries.is_empty()) {
            let Some(row) = self.gossip.table().live(peer) else { continue };
            if std::mem::replace(&mut link.incarnation, row.incarnation) != row.incarnation {
                let mut answers = link.answers();
                answers.retain(|(track, _)| row.may_have(track));
                self.gossip.merge_unlisted(now, *peer, &answers);
            }
        }
    }

    /// If the row of `peer` is sparse, drops the peer's member entries for `tracks`, which would go stale. Origin entries stay.
    fn forget_offers<'a>(&mut self, now: Instant, peer: PeerId, tracks: impl Iterator<Item = &'a TrackName>) {
        if !self.table().is_sparse(&peer) {
            return;
        }
        let Some(row) = self.table().live(&peer) else { return };
        let followed = tracks.filter(|track| row.tracks.get(*track).is_some_and(|entry| entry.role == Role::Member));
        let gone: Vec<ReportedEntry> = followed.map(|track| (track.clone(), None)).collect();
        if !gone.is_empty() {
            self.gossip.merge_unlisted(now, peer, &gone);
        }
    }

    /// Updates the queries on each link. Only the trees and lookups of the tracks in `stepped` may have changed.
    fn update_queries(&mut self, now: Instant, stepped: &BTreeSet<TrackName>) {
        let stepped: Vec<(&TrackName, Option<TrackKey>)> = stepped
            .iter()
            .map(|track| {
                let of_lookup = || self.searches.lookups.get(track).map(|(key, _)| *key);
                (track, self.trees.get_keyed(track).map(|(key, _)| key).or_else(of_lookup))
            })
            .collect();
        let mut sparse: Vec<_> = self.links.iter().filter(|(peer, _)| self.table().is_sparse(peer)).collect();
        sort::by_key(&mut sparse, |(_, link)| link.since);
        let few: BTreeSet<PeerId> = sparse.into_iter().take(FEW_LINKS).map(|(peer, _)| *peer).collect();
        for peer in self.entry_queries.links.keys().copied().collect::<Vec<_>>() {
            self.update_link_queries(now, peer, few.contains(&peer), &stepped);
        }
    }

    /// `stepped` has a key for each track that still has a tree or a lookup.
    fn update_link_queries(
        &mut self,
        now: Instant,
        peer: PeerId,
        is_of_few: bool,
        stepped: &[(&TrackName, Option<TrackKey>)],
    ) {
        let table = self.gossip.table();
        let Some(link) = self.entry_queries.links.get_mut(&peer) else { return };
        let is_sparse = table.is_sparse(&peer);
        let row = table.live(&peer).filter(|row| is_sparse || row.has_digest() || !link.own_queries.is_empty());
        let Some(row) = row else {
            link.query_inputs = None;
            return;
        };
        let stamp = ((row.incarnation, row.version), is_of_few);
        let former = link.query_inputs.replace(stamp);
        let is_new_row = former.is_some_and(|former| former.0 != stamp.0);
        let is_wanted = |key: TrackKey, tree: Option<&Tree>| {
            let offers = tree.map_or(Offers::None, |tree| offers_wanted(table, &self.me, &peer, tree));
            is_sparse && (offers == Offers::All || offers == Offers::Few && is_of_few)
                || row.may_contain(key, Participation::InTree)
        };
        let mut wanted: BTreeMap<&TrackName, TrackKey> = BTreeMap::new();
        let less: Vec<TrackName> = if former == Some(stamp) && !link.is_full {
            let keyed = stepped.iter().filter_map(|(track, key)| Some((*track, (*key)?)));
            wanted.extend(keyed.filter(|(track, key)| is_wanted(*key, self.trees.get(track))));
            let unwanted = stepped.iter().map(|(track, _)| *track).filter(|track| !wanted.contains_key(track));
            unwanted.filter(|track| link.own_queries.contains_key(*track)).cloned().collect()
        } else {
            let lookups = self.searches.lookups.iter().map(|(track, (key, _))| (track, *key, None));
            let all = lookups.chain(self.trees.keyed().map(|(track, key, tree)| (track, key, Some(tree))));
            wanted = all.filter(|(_, key, tree)| is_wanted(*key, *tree)).map(|(track, key, _)| (track, key)).collect();
            link.own_queries.keys().filter(|track| !wanted.contains_key(track)).cloned().collect()
        };
        for track in &less {
            link.own_queries.remove(track);
        }
        let mut more: Vec<_> = wanted.into_iter().filter(|(track, _)| !link.own_queries.contains_key(*track)).collect();
        let room = QUERIED_TRACKS_MAX.saturating_sub(link.own_queries.len());
        link.is_full = more.len() > room;
        if link.is_full {
            sort::by_key(&mut more, |(_, key)| !row.may_contain(*key, Participation::Publishes));
        }
        let more: Vec<TrackName> = more.into_iter().take(room).map(|(track, _)| track.clone()).collect();
        link.own_queries.extend(more.iter().map(|track| (track.clone(), None)));
        if is_new_row && is_sparse {
            // Add the responses to the table again. The peer's previous row may have overridden some of them.
            self.gossip.merge_unlisted(now, peer, &link.answers());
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

/// The offers of a parent that `tree` needs from `peer`.
fn offers_wanted(table: &PeerTable, me: &PeerId, peer: &PeerId, tree: &Tree) -> Offers {
    if tree.root_path().first() == Some(peer) {
        return Offers::None;
    }
    let offers = tree.offers();
    // A node with a near parent looks for backups in its own site.
    if offers == Offers::Few
        && tree.state() == State::Attached
        && table.is_far(me, peer)
        && let Some(parent) = tree.parent()
        && table.is_near(me, &parent)
    {
        return Offers::None;
    }
    offers
}
