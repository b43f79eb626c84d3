//! Prefix watches: discovery of the tracks that are published below a name prefix.
//!
//! The peer table shows the tracks that rows (one per peer) list. A row that omits some has the number of its node's publications
//! instead. When that number has grown, the watching node asks the peer for the names that are new. So a quiet mesh costs
//! nothing, and a publisher keeps no state for its watchers.
//!
//! While such a peer is out of reach, a periodic [census](super::census) finds its tracks.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, TrackName, backoff};
use banyan_tree::Right;

use super::{
    Control, Mesh, TRACKS_MAX, census::Query, explain::inspect::has_origin, rows::entry_queries::MESSAGE_TRACKS,
};

/// Maximum number of watches on a node.
const WATCHES_MAX: usize = 256;
/// Maximum number of names that a watch remembers as reported, about 1 MiB. It then forgets all, and may report some again.
const REPORTED_MAX: usize = 2 * TRACKS_MAX;
/// The delay between a change of the table and the queries that it causes, so that changes are batched.
const ROUND_DELAY: Duration = Duration::from_millis(20);
/// The first and the longest pause before a peer that has not answered is dialled or asked again.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// Maximum number of peers that are dialled in one round, and the pause before the next ones.
const DIALS_MAX: usize = 8;
const DIAL_PAUSE: Duration = Duration::from_millis(100);
/// After this many attempts without an answer, the peer's tracks are found by a census instead.
const ATTEMPTS_BEFORE_CENSUS: u32 = 3;
/// The interval between two censuses.
const CENSUS_INTERVAL: Duration = Duration::from_secs(10);

/// Identifies a watch on its node.
pub type WatchId = u64;

/// The watches of this node, and the state from which it answers its peers' watches.
#[derive(Debug, Default)]
pub(super) struct Prefixes {
    watches: BTreeMap<WatchId, Watch>,
    next_id: WatchId,
    /// The tracks that the driver has yet to take.
    found: VecDeque<(WatchId, TrackName)>,
    /// The time of the next round of queries.
    pub(super) at: Option<Instant>,
    last_census: Option<Instant>,
    /// The number of publications that this node has begun.
    pub(super) publications: u64,
    /// For each track: the value of `publications` after its last publication. An entry is removed with the track's tree.
    pub(super) published: BTreeMap<TrackName, u64>,
}

#[derive(Debug)]
struct Watch {
    prefix: TrackName,
    reported: BTreeSet<TrackName>,
    peers: BTreeMap<PeerId, Publisher>,
}

/// What a watch knows of a peer whose row omits tracks.
#[derive(Debug, Default)]
struct Publisher {
    incarnation: u64,
    /// The number of the peer's publications whose names are known.
    known: u64,
    /// The time of the next attempt, and whether the last one was a query rather than a dial. `None` after an answer.
    pending: Option<(Instant, bool)>,
    attempts: u32,
}

impl Prefixes {
    pub(super) fn is_watching(&self) -> bool {
        !self.watches.is_empty()
    }

    pub(super) fn note_publication(&mut self, track: &TrackName) {
        self.publications += 1;
        self.published.insert(track.clone(), self.publications);
    }

    /// Schedules a round, because the table or a link has changed.
    pub(super) fn wake(&mut self, now: Instant) {
        if self.is_watching() {
            self.schedule(now + ROUND_DELAY);
        }
    }

    fn schedule(&mut self, at: Instant) {
        self.at = Some(self.at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Reports a published track to the watches that it concerns.
    fn report(&mut self, track: &TrackName) {
        for (id, watch) in &mut self.watches {
            if !is_below(&watch.prefix, track) || watch.reported.contains(track) {
                continue;
            }
            if watch.reported.len() == REPORTED_MAX {
                watch.reported.clear();
            }
            watch.reported.insert(track.clone());
            self.found.push_back((*id, track.clone()));
        }
    }
}

impl Mesh {
    /// Begins to watch for tracks below `prefix` that have a publisher, now or later. `None` if the node has too many watches.
    pub fn watch_prefix(&mut self, now: Instant, prefix: TrackName) -> Option<WatchId> {
        if self.prefixes.watches.len() >= WATCHES_MAX {
            return None;
        }
        let tracks = self.table().iter_live().flat_map(|row| row.tracks.keys());
        let known: BTreeSet<TrackName> = tracks.filter(|track| is_below(&prefix, track)).cloned().collect();
        let id = self.prefixes.next_id;
        self.prefixes.next_id += 1;
        self.prefixes.watches.insert(id, Watch { prefix, reported: BTreeSet::new(), peers: BTreeMap::new() });
        self.prefixes.last_census = None;
        self.prefixes.schedule(now);
        self.report_published(&known);
        // Start recording table changes. This discards none, because each input consumes all pending changes.
        self.gossip.take_changes(true);
        Some(id)
    }

    /// Ends a watch.
    pub fn unwatch_prefix(&mut self, id: WatchId) {
        self.prefixes.watches.remove(&id);
    }

    /// The next track that a watch has found. Poll it along with [`Mesh::poll_output`].
    pub fn poll_found(&mut self) -> Option<(WatchId, TrackName)> {
        self.prefixes.found.pop_front()
    }

    /// Reports those of `tracks` that have a publisher in the table.
    pub(super) fn report_published(&mut self, tracks: &BTreeSet<TrackName>) {
        if !self.prefixes.is_watching() {
            return;
        }
        for track in tracks {
            if has_origin(self, track) {
                self.prefixes.report(track);
            }
        }
    }

    /// Reports a track that `origin` says it publishes.
    pub(super) fn report_claimed(&mut self, origin: &PeerId, track: &TrackName) {
        if self.prefixes.is_watching() && self.allows(Right::Publish, track, origin) {
            self.prefixes.report(track);
        }
    }

    /// Runs one round: asks or dials the peers that have new publications.
    pub(super) fn ask_publishers(&mut self, now: Instant) {
        self.prefixes.at = None;
        let table = self.gossip.table();
        let (mut queries, mut dials, mut retries) = (Vec::new(), BTreeSet::new(), Vec::new());
        let mut needs_census = false;
        for (id, watch) in &mut self.prefixes.watches {
            watch.peers.retain(|peer, _| table.live(peer).is_some());
            for row in table.iter_live().filter(|row| row.peer != self.me && row.has_digest()) {
                let Some(publications) = row.publications else { continue };
                let publisher = watch.peers.entry(row.peer).or_default();
                // Keep counting the attempts: a failed dial makes the peer a suspect, which then takes a new incarnation.
                if std::mem::replace(&mut publisher.incarnation, row.incarnation) != row.incarnation {
                    publisher.known = 0;
                }
                if publisher.known >= publications {
                    continue;
                }
                needs_census |= publisher.attempts >= ATTEMPTS_BEFORE_CENSUS;
                let is_linked = self.links.link(&row.peer).is_some();
                if let Some((retry_at, was_linked)) = publisher.pending
                    && now < retry_at
                    && (was_linked || !is_linked)
                {
                    retries.push(retry_at);
                    continue;
                }
                if is_linked {
                    let query = Control::AskNames { watch: *id, prefix: watch.prefix.clone(), known: publisher.known };
                    queries.push((row.peer, query));
                } else if dials.len() < DIALS_MAX {
                    dials.insert(row.peer);
                } else {
                    retries.push(now + DIAL_PAUSE);
                    continue;
                }
                let retry_at = now + backoff(RETRY_PAUSES, publisher.attempts);
                publisher.pending = Some((retry_at, is_linked));
                publisher.attempts = publisher.attempts.saturating_add(1);
                retries.push(retry_at);
            }
        }
        for (peer, query) in queries {
            self.send(peer, query);
        }
        for peer in dials {
            self.dial_briefly(now, peer);
        }
        if needs_census {
            if self.prefixes.last_census.is_none_or(|last| now >= last + CENSUS_INTERVAL) {
                self.prefixes.last_census = Some(now);
                self.take_census(now, &Query::Tracks);
                self.report_census_of_tracks();
            }
            retries.extend(self.prefixes.last_census.map(|last| last + CENSUS_INTERVAL));
        }
        self.prefixes.at = retries.into_iter().min();
    }

    /// Answers a watch of `from` with this node's publications below `prefix`, except for its first `known` ones.
    pub(super) fn on_ask_names(&mut self, from: PeerId, id: WatchId, prefix: &TrackName, known: u64) {
        let mut names = Vec::new();
        for (track, number) in &self.prefixes.published {
            if *number > known
                && is_below(prefix, track)
                && self.trees.get(track).and_then(|tree| tree.entry()).is_some_and(|entry| entry.role != Role::Member)
            {
                names.push(track.clone());
            }
        }
        while names.len() > MESSAGE_TRACKS {
            let part = names.split_off(names.len() - MESSAGE_TRACKS);
            self.send(from, Control::Names { watch: id, names: part, covers: None });
        }
        self.send(from, Control::Names { watch: id, names, covers: Some((known, self.prefixes.publications)) });
    }

    /// Handles an answer. Its last message has the range of the peer's publications that it `covers`.
    pub(super) fn on_names(
        &mut self,
        now: Instant,
        from: PeerId,
        id: WatchId,
        names: &[TrackName],
        covers: Option<(u64, u64)>,
    ) {
        let Some(publisher) = self.prefixes.watches.get_mut(&id).and_then(|watch| watch.peers.get_mut(&from)) else {
            return;
        };
        if let Some((first, end)) = covers
            && first == publisher.known
        {
            *publisher = Publisher { incarnation: publisher.incarnation, known: end, ..Publisher::default() };
            self.prefixes.wake(now);
        }
        for track in names.iter().take(MESSAGE_TRACKS) {
            self.report_claimed(&from, track);
        }
    }
}

/// Whether `track` begins with `prefix` and a slash.
fn is_below(prefix: &TrackName, track: &TrackName) -> bool {
    track.as_str().strip_prefix(prefix.as_str()).is_some_and(|rest| rest.starts_with('/'))
}
