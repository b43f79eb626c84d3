//! The Bloom filter search for peers that take part in a track: first its publisher, then members of its tree. They are found by
//! their digests (the rows' filters of unlisted tracks), and are then dialled and asked for their entries
//! ([`super::entry_queries`]).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{Participation, PeerId, Role, Row, TrackEntry, TrackKey, TrackName, backoff, sort};
use banyan_tree::{DOUBLING, State, Tree};

use crate::mesh::{Mesh, TRACKS_MAX};

/// Interval between two searches for peers in a track; doubled each time, up to [`SEARCH_INTERVAL_MAX`].
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum interval between two searches.
const SEARCH_INTERVAL_MAX: Duration = Duration::from_secs(8);
/// Peers dialled for one track in a search.
const DIALS_PER_SEARCH: usize = 2;
/// Maximum number of remembered false positives (peers whose digests wrongly match a track); about 40 bytes each.
const FALSE_POSITIVES_MAX: usize = 32;
/// Interval between two searches for another publisher of this node's tracks.
const RIVAL_SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// After a user has looked up a track that has no tree here, peers are queried about the track for this long.
const LOOKUP_LIFETIME: Duration = Duration::from_secs(10);

/// The searches of a node.
#[derive(Debug)]
pub(in crate::mesh) struct Searches {
    tracks: BTreeMap<TrackName, Search>,
    /// Tracks that a user has asked about and for which this node has no tree, each with its key and its expiry time.
    /// At most [`TRACKS_MAX`].
    pub(in crate::mesh) lookups: BTreeMap<TrackName, (TrackKey, Instant)>,
    last_rival_search: Instant,
}

/// The state of the search for peers in one track.
#[derive(Debug, Default)]
struct Search {
    attempts: u32,
    next: Option<Instant>,
    /// Peers whose digests match although they are not in the track, each with the hash of the digest that matched.
    false_positives: BTreeMap<PeerId, u64>,
}

impl Search {
    /// Whether the present digest of `row` has already matched the track in error.
    fn is_false_positive(&self, row: &Row) -> bool {
        self.false_positives.get(&row.peer) == Some(&row.more.mark())
    }
}

impl Searches {
    pub(in crate::mesh) const fn new(now: Instant) -> Self {
        Self { tracks: BTreeMap::new(), lookups: BTreeMap::new(), last_rival_search: now }
    }

    /// Records that the peer of `row` has reported that it is not in `track`, although its digest may match.
    pub(in crate::mesh) fn note_absent(&mut self, track: &TrackName, row: &Row) {
        if let Some(search) = self.tracks.get_mut(track)
            && (search.false_positives.len() < FALSE_POSITIVES_MAX || search.false_positives.contains_key(&row.peer))
        {
            search.false_positives.insert(row.peer, row.more.mark());
        }
    }
}

impl Mesh {
    /// Handles a user's lookup of `track`: for some seconds, queries the peers that may take part in the track.
    pub fn look_for(&mut self, now: Instant, track: TrackName) {
        let known = self.searches.lookups.contains_key(&track);
        let unlisted = self.table().digests() > 0 && !self.trees.contains_key(&track);
        if unlisted && (known || self.searches.lookups.len() < TRACKS_MAX) {
            let key = TrackKey::of(&track);
            self.searches.lookups.insert(track.clone(), (key, now + LOOKUP_LIFETIME));
            if !known {
                self.entry_queries.note_lookup(now, &track);
            }
        }
    }

    /// Queries the peers whose digests suggest that they publish `track`. Returns whether a response is pending. A new
    /// publication should wait for all responses; otherwise it could take over another peer's track.
    pub fn checks_rivals(&mut self, now: Instant, track: &TrackName) -> bool {
        let key = TrackKey::of(track);
        let table = self.table();
        let is_unclear = table.digests() > 0
            && table.iter_live().any(|row| {
                row.peer != self.me
                    && row.may_contain(key, Participation::Publishes)
                    && !table.lists(&row.peer, track)
                    && !self.entry_queries.has_answered(&row.peer, track)
            });
        if is_unclear {
            self.look_for(now, track.clone());
        }
        is_unclear
    }

    /// Learns an unknown origin from the entry of a linked `member`, if the origin's digest matches the track. That saves
    /// dialling the origin. The origin is verified later, by its signature in an `Accept`.
    pub(in crate::mesh) fn learn_origin(&mut self, now: Instant, track: TrackName, member: Option<TrackEntry>) {
        let Some(TrackEntry { role: Role::Member, origin: Some(origin), epoch, depth: Some(_), .. }) = member else {
            return;
        };
        let table = self.table();
        let is_sought = self.trees.get(&track).is_some_and(|tree| tree.source().is_none());
        if !is_sought || table.publications(&track).any(|(.., publication)| publication.is_published()) {
            return;
        }
        let Some(row) = table.live(&origin) else { return };
        if row.peer != self.me && row.may_contain(TrackKey::of(&track), Participation::Publishes) {
            let entry = TrackEntry {
                role: Role::Origin,
                origin: Some(origin),
                epoch,
                depth: Some(0),
                parent: None,
                children: 0,
                free: 0,
                volunteer: false,
            };
            self.gossip.merge_unlisted(now, origin, &[(track, Some(entry))]);
        }
    }

    /// Dials possible parents for trees that lack a parent, and peers that may also publish this node's tracks. Returns when to
    /// call again.
    pub(in crate::mesh) fn search(&mut self, now: Instant) -> Option<Instant> {
        let trees = &self.trees;
        let rivals = now.saturating_duration_since(self.searches.last_rival_search) >= RIVAL_SEARCH_INTERVAL;
        let lookups = &self.searches.lookups;
        self.searches
            .tracks
            .retain(|track, _| lookups.contains_key(track) || trees.get(track).is_some_and(seeks_peers));
        let table = self.gossip.table();
        if table.digests() == 0 {
            return None;
        }
        // In a large mesh, delay dialling the origin at random. Most nodes learn of the origin from a linked peer first.
        let turn = DOUBLING.mul_f64(-(1.0 - self.rng.f64()).log2());
        let dial_at = now + self.propagation_delay().saturating_sub(turn);
        let rows: Vec<&Row> = table.iter_live().filter(|row| row.peer != self.me && row.has_digest()).collect();
        let mut dialled: BTreeMap<PeerId, TrackName> = BTreeMap::new();
        let mut next: Option<Instant> = None;
        let trees = trees.keyed().map(|(track, key, tree)| (track, key, Some(tree)));
        for (track, key, tree) in trees.chain(lookups.iter().map(|(track, (key, _))| (track, *key, None))) {
            let origin = tree.is_some_and(|tree| tree.state() == State::Origin);
            if !(tree.is_none_or(needs_parent) || (origin && rivals && dialled.is_empty())) {
                continue;
            }
            let search = self.searches.tracks.entry(track.clone()).or_default();
            if let Some(at) = search.next
                && at > now
                && !origin
            {
                next = Some(earlier(next, at));
                continue;
            }
            // A cached entry of an unlisted origin may be stale, so a user's lookup asks the origin itself.
            let known = !origin && tree.is_some() && table.publications(track).any(|(.., of)| of.is_published());
            if known && search.attempts == 0 {
                // Let the tree try its known candidates first.
                let at = now + SEARCH_INTERVAL;
                search.attempts = 1;
                search.next = Some(at);
                next = Some(earlier(next, at));
                continue;
            }
            let kind = if known { Participation::InTree } else { Participation::Publishes };
            let mut found = matching_peers(&rows, key, kind, |row| {
                self.links.link(&row.peer).is_none() && !search.is_false_positive(row)
            });
            if found.is_empty() && !known && !origin {
                found = matching_peers(&rows, key, Participation::InTree, |row| self.links.link(&row.peer).is_none());
            }
            if found.is_empty() && search.attempts == 0 {
                // The next change of the table triggers another search.
                continue;
            }
            if !origin && tree.is_some() && search.next.is_none() && dial_at > now {
                search.next = Some(dial_at);
                next = Some(earlier(next, dial_at));
                continue;
            }
            // Prefer peers that are dialled anyway: one link serves many tracks.
            self.rng.shuffle(&mut found);
            sort::by_key(&mut found, |peer| !dialled.contains_key(peer));
            for peer in found.into_iter().take(if origin { 1 } else { DIALS_PER_SEARCH }) {
                dialled.entry(peer).or_insert_with(|| track.clone());
            }
            if !origin {
                let at = now + backoff((SEARCH_INTERVAL, SEARCH_INTERVAL_MAX), search.attempts);
                search.attempts += 1;
                search.next = Some(at);
                next = Some(earlier(next, at));
            }
        }
        if rivals {
            self.searches.last_rival_search = now;
        }
        for (peer, track) in dialled {
            self.connect(now, &track, peer);
        }
        next
    }
}

/// Whether `tree` seeks a parent, and is not being left.
fn needs_parent(tree: &Tree) -> bool {
    matches!(tree.state(), State::Seeking { .. }) && !tree.is_leaving()
}

/// Whether `tree` has a reason to search: for a parent, or for a rival publisher.
fn seeks_peers(tree: &Tree) -> bool {
    needs_parent(tree) || tree.state() == State::Origin
}

/// The earlier of `at` and a deadline that may be unset.
fn earlier(deadline: Option<Instant>, at: Instant) -> Instant {
    deadline.unwrap_or(at).min(at)
}

fn matching_peers(rows: &[&Row], key: TrackKey, kind: Participation, counts: impl Fn(&Row) -> bool) -> Vec<PeerId> {
    rows.iter().filter(|row| row.may_contain(key, kind) && counts(row)).map(|row| row.peer).collect()
}
