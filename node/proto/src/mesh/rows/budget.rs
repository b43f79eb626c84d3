//! Limits gossip traffic in a large mesh, by choosing which of this node's track memberships its row (gossiped peer-table entry)
//! lists.
//!
//! Each change of a row reaches every node, so listing every member's tree position costs O(n²) messages per track. Above
//! [`ENTRIES_MAX`] a row becomes *sparse*: it lists the tracks that the node publishes, but a track that it follows only if
//!
//! - the table lists too few free slots at this depth or above, so the node *advertises* its own;
//! - the node is its site's entry point (its parent is in another site), which the site's other members must find;
//! - the node is an orphan (it has lost its parent) on a reliable track, so the origin must wait for it;
//! - the node has found no place for seconds although the track is published, so that the origin can warn its publisher;
//! - the origin makes a *roll call* (asks all members to list the track), to count the subscribers of a track that fills uplinks.
//!
//! A few advertisers and orphans are enough. Each candidate waits for a random time, and is not listed if enough others are.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{Role, TrackEntry, TrackKey, TrackName, table::PeerTable};
use banyan_tree::{DOUBLING, Source, State, StuckReason, Tree, VOLUNTEER_SLOTS_MIN};

use crate::{
    mesh::{CAPACITY_CEILING, Mesh},
    relay::Mode,
};

/// A row becomes sparse when the product of live peers and followed tracks exceeds this limit. The row lists all tracks again
/// at three quarters of the limit.
pub(in crate::mesh) const ENTRIES_MAX: usize = 24;
/// Target number of advertised free slots for a track whose origin is full.
const ADVERTISED_SLOTS: usize = 16;
/// Maximum number of rows that advertise free slots for one track.
const ADVERTISERS_MAX: usize = 8;
/// An orphan lists the track after 1 to 2 times this delay. Most repairs finish sooner, and the orphan's unacknowledged objects
/// are kept for 1.5 s.
const ORPHAN_LISTING_DELAY: Duration = Duration::from_millis(400);
/// A node without a place lists the track after 1 to 2 times this delay. A large number of nodes takes some seconds to join.
const UNPLACED_LISTING_DELAY: Duration = Duration::from_secs(3);
/// Maximum number of orphans (nodes that have lost their parent) that list themselves for one track.
const ORPHANS_MAX: usize = 4;
/// How long the origin waits after a *roll call*, its request that all members list the track. The request must spread, and the
/// members' rows must come back.
const ROLL_CALL_WAIT: Duration = Duration::from_millis(400);

/// Why a row lists a followed track although the row is sparse (omits most followed tracks).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// This node advertises its free slots.
    Advertised,
    /// This node is its site's entry: its parent is in another site.
    Entry,
    /// This node has lost its parent on a reliable track.
    Orphan,
    /// This node finds no parent, because every slot that it could use is taken.
    Unplaced,
    /// Required by the origin's roll call (all members must list the track).
    Demanded,
}

/// Whether this node's row is sparse (omits most followed tracks), and which followed tracks it lists anyway.
#[derive(Debug, Default)]
pub(in crate::mesh) struct Budget {
    sparse: bool,
    listed: BTreeMap<TrackName, Reason>,
    /// Tracks that will be listed later, each with the reason and the time. Cancelled if enough other nodes list the track
    /// first.
    pending: BTreeMap<TrackName, (Reason, Instant)>,
    /// The tracks for which this node has asked all members to list their entries (a *roll call*). Each value is the
    /// publication and the time of that request.
    roll_calls: BTreeMap<TrackName, (Source, Instant)>,
    /// The number of free slots that the row advertises.
    free: u16,
    /// Whether the row was sparse, and the number of live peers, when `listed` was computed.
    basis: (bool, usize),
}

impl Budget {
    pub(in crate::mesh) const fn is_sparse(&self) -> bool {
        self.sparse
    }

    /// Whether the row has no entry for `track`, provided that this node only follows it.
    pub(in crate::mesh) fn omits_member(&self, track: &TrackName) -> bool {
        self.sparse && !self.listed.contains_key(track)
    }

    /// Whether row updates that only change depths and counts may be delayed by seconds.
    pub(in crate::mesh) fn may_delay_row_updates(&self) -> bool {
        self.sparse && self.roll_calls.is_empty() && !self.listed.values().any(|reason| *reason == Reason::Demanded)
    }

    /// The tracks that all their members are to list.
    pub(in crate::mesh) fn roll_call(&self) -> Vec<TrackKey> {
        self.roll_calls.keys().map(TrackKey::of).collect()
    }

    /// The row's entry for `track`; `None` if it is not listed. An orphan's entry names its lost parent.
    pub(in crate::mesh) fn entry(&self, track: &TrackName, tree: &Tree) -> Option<TrackEntry> {
        let entry = tree.entry()?;
        match self.listed.get(track) {
            _ if !self.sparse || entry.role != Role::Member => Some(entry),
            Some(Reason::Advertised) => {
                if has_room(&entry) {
                    Some(entry)
                } else {
                    None
                }
            }
            Some(Reason::Orphan) => Some(TrackEntry { parent: entry.parent.or(tree.lost_parent()), ..entry }),
            Some(Reason::Demanded | Reason::Entry | Reason::Unplaced) => Some(entry),
            None => None,
        }
    }

    /// Returns the number of free slots to advertise. To save gossip, a sparse row that lists no tracks keeps its old number.
    /// The number is still raised if it is so low that peers would not ask this node to relay.
    pub(in crate::mesh) fn free(&mut self, free: u16, has_entries: bool) -> u16 {
        if !self.sparse || has_entries || self.free < free.min(VOLUNTEER_SLOTS_MIN) {
            self.free = free;
        }
        self.free
    }
}

const fn has_room(entry: &TrackEntry) -> bool {
    entry.depth.is_some() && entry.free > 0
}

impl Mesh {
    /// Whether the mesh is so large that rows are sparse even if each node follows a single track.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.table().sparse_len() > 0 && self.table().live_len() > ENTRIES_MAX
    }

    /// Decides from the mesh size and the number of tracks whether the row is sparse (omits most followed tracks).
    pub(in crate::mesh) fn update_sparse(&mut self) {
        let followed = self.trees.values().filter(|tree| tree.state() != State::Origin);
        let peers = self.table().live_len();
        let most = if self.budget.sparse { ENTRIES_MAX * 3 / 4 } else { ENTRIES_MAX };
        let sparse = peers * followed.take(most + 1).count().max(1) > most;
        self.row_changed |= std::mem::replace(&mut self.budget.sparse, sparse) != sparse;
    }

    /// Recomputes which member entries are listed. Returns when to call again; also call it after each change of the table.
    /// `stepped` has the tracks whose trees may have changed since the last call.
    pub(in crate::mesh) fn update_listed_tracks(
        &mut self,
        now: Instant,
        stepped: &BTreeSet<TrackName>,
    ) -> Option<Instant> {
        let trees = &self.trees;
        let calls = self.budget.roll_calls.len();
        self.budget
            .roll_calls
            .retain(|track, (source, _)| trees.get(track).is_some_and(|of| is_origin_of(of, *source)));
        let mut listed = BTreeMap::new();
        let mut pending = BTreeMap::new();
        let basis = (self.budget.sparse, self.table().live_len());
        let has_same_basis = std::mem::replace(&mut self.budget.basis, basis) == basis;
        let tracks: BTreeSet<&TrackName> = if has_same_basis {
            stepped.iter().chain(self.budget.listed.keys()).chain(self.budget.pending.keys()).collect()
        } else {
            self.trees.keys().collect()
        };
        let mut rng = self.rng.clone();
        for track in tracks {
            let Some((key, tree)) = self.trees.get_keyed(track) else { continue };
            if !self.budget.sparse || tree.state() == State::Origin {
                continue;
            }
            let Some(reason) = self.reason_to_list(track, key, tree) else { continue };
            let due = match self.budget.pending.get(track) {
                _ if matches!(reason, Reason::Demanded | Reason::Entry)
                    || self.budget.listed.get(track) == Some(&reason) =>
                {
                    now
                }
                Some((before, due)) if *before == reason => *due,
                _ => now + self.listing_delay(reason, tree, &mut rng),
            };
            if due <= now {
                listed.insert(track.clone(), reason);
            } else {
                pending.insert(track.clone(), (reason, due));
            }
        }
        self.rng = rng;
        self.row_changed |= listed != self.budget.listed || calls != self.budget.roll_calls.len();
        self.budget.listed = listed;
        self.budget.pending = pending;
        self.budget.pending.values().map(|(_, due)| *due).min()
    }

    fn reason_to_list(&self, track: &TrackName, key: TrackKey, tree: &Tree) -> Option<Reason> {
        let table = self.table();
        let listed = self.budget.listed.get(track).copied();
        if self.is_roll_called(key, tree) {
            return Some(Reason::Demanded);
        }
        if tree.is_entry(table) {
            return Some(Reason::Entry);
        }
        let (source, entry) = tree.source().zip(tree.entry())?;
        if let Some(depth) = entry.depth
            && has_room(&entry)
        {
            // Stop advertising only for advertisers nearer the origin. Otherwise all at one depth would stop at once.
            let deepest = if listed == Some(Reason::Advertised) { depth.saturating_sub(1) } else { depth };
            return if self.lacks_slots(track, source, deepest) { Some(Reason::Advertised) } else { None };
        }
        let is_orphan = entry.depth.is_none() && tree.lost_parent().is_some();
        let reason = match tree.state() {
            _ if entry.volunteer && entry.children == 0 => return None,
            _ if is_orphan && self.terms_of(track, source).mode == Mode::Reliable => Reason::Orphan,
            State::Seeking { reason: Some(StuckReason::AllFull | StuckReason::DepthLimit) } => Reason::Unplaced,
            _ => return None,
        };
        let is_needed = listed == Some(reason) || listed_orphans(table, track) < ORPHANS_MAX;
        if is_needed { Some(reason) } else { None }
    }

    /// Whether the origin is full, and the other rows down to depth `deepest` list too few free slots.
    fn lacks_slots(&self, track: &TrackName, source: Source, deepest: u8) -> bool {
        let table = self.table();
        let Some(publication) = table.publication(track, source.epoch, source.origin) else { return false };
        if !publication.is_published() || publication.peers_at(0, false).next().is_some() {
            return false;
        }
        let fed = table.live(&source.origin).and_then(|row| row.tracks.get(track)).map_or(0, |entry| entry.children);
        let wanted = table.live_len().saturating_sub(1 + usize::from(fed)).min(ADVERTISED_SLOTS);
        let listed = publication.open_down_to(deepest).filter(|peer| **peer != self.me && table.lists(peer, track));
        let free: Vec<usize> = listed
            .take(ADVERTISERS_MAX)
            .filter_map(|peer| Some(usize::from(table.live(peer)?.tracks.get(track)?.free)))
            .collect();
        free.len() < ADVERTISERS_MAX && free.iter().sum::<usize>() < wanted
    }

    /// The random delay before an entry is listed. On average, one node per depth advertises its slots after the first
    /// [`DOUBLING`] interval, and the number doubles with each further interval.
    fn listing_delay(&self, reason: Reason, tree: &Tree, rng: &mut fastrand::Rng) -> Duration {
        let (Reason::Advertised, Some(depth)) = (reason, tree.depth()) else {
            let delay = if reason == Reason::Unplaced { UNPLACED_LISTING_DELAY } else { ORPHAN_LISTING_DELAY };
            return delay.mul_f64(1.0 + rng.f64());
        };
        let fan_out = f64::from(self.slots.capacity().clamp(2, CAPACITY_CEILING));
        let candidates = fan_out.powi(depth.into()).min(self.table().live_len() as f64);
        let levels_above = f64::from(depth.saturating_sub(1).min(2));
        DOUBLING.mul_f64((1.0 + rng.f64() * candidates).log2() + levels_above)
    }

    /// Whether the rows list all members of `track`: no row is sparse, or the origin has made a roll call.
    pub(in crate::mesh) fn are_members_listed(&self, track: &TrackName) -> bool {
        self.table().sparse_len() == 0
            || self.trees.get(track).is_some_and(|tree| self.is_roll_called(TrackKey::of(track), tree))
    }

    /// Whether the origin of `tree` asks all members to list the track with `key`.
    fn is_roll_called(&self, key: TrackKey, tree: &Tree) -> bool {
        tree.source()
            .and_then(|source| self.table().live(&source.origin))
            .is_some_and(|row| row.roll_call.contains(&key))
    }

    /// Asks all members of `track`, which this node publishes, to list it in their rows.
    pub(in crate::mesh) fn call_roll(&mut self, now: Instant, track: &TrackName) {
        if self.table().sparse_len() > 0
            && let Some(source) = self.trees.get(track).and_then(Tree::source)
            && !self.budget.roll_calls.contains_key(track)
        {
            self.budget.roll_calls.insert(track.clone(), (source, now));
            self.row_changed = true;
        }
    }

    /// Whether the rows of all members of `track`, which this node publishes, have had the time to list it.
    pub(in crate::mesh) fn is_roll_answered(&self, now: Instant, track: &TrackName) -> bool {
        let called = self.budget.roll_calls.get(track);
        self.table().sparse_len() == 0 || called.is_some_and(|(_, since)| now >= *since + ROLL_CALL_WAIT)
    }

    /// Whether the mesh is large (the row omits most followed tracks) and `track` is known to need under 16 kB/s per child.
    /// A connection for each tree edge or a report each second would then cost more than the track itself.
    #[must_use]
    pub fn is_light_in_large_mesh(&self, track: &TrackName) -> bool {
        self.budget.sparse && self.trees.get(track).is_some_and(|tree| tree.load().is_light())
    }

    /// Whether the mesh is large (the row omits most followed tracks) and nothing on `track` needs attention within 200 ms.
    #[must_use]
    pub fn is_slow_in_large_mesh(&self, track: &TrackName) -> bool {
        self.budget.sparse && self.trees.get(track).is_some_and(|tree| !tree.is_fast())
    }

    /// The time that news of a publication needs to reach all subscribers of a large mesh. Until then, a subscriber may be
    /// unknown to the origin and to every linked peer.
    #[must_use]
    pub fn propagation_delay(&self) -> Duration {
        let table = self.table();
        let peers = if table.sparse_len() > 0 { table.live_len() } else { 0 };
        DOUBLING.mul_f64((peers as f64 / ADVERTISED_SLOTS as f64).max(1.0).log2())
    }
}

/// Whether this node publishes `source` in `tree`.
fn is_origin_of(tree: &Tree, source: Source) -> bool {
    tree.state() == State::Origin && tree.source() == Some(source)
}

fn listed_orphans(table: &PeerTable, track: &TrackName) -> usize {
    let detached = table.iter_live().filter(|row| row.tracks.get(track).is_some_and(|entry| entry.depth.is_none()));
    detached.filter(|row| table.lists(&row.peer, track)).take(ORPHANS_MAX).count()
}
