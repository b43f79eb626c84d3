//! The peer table, a state-based CRDT: for each peer, the newest row (its description of itself) and the newest death
//! certificate.
//!
//! A merge keeps the greater value: rows compare by (incarnation, version), certificates by incarnation alone. So merging
//! is commutative, associative and idempotent. A peer has left if its row says so. It is dead if the certificate covers
//! the row's incarnation, and alive otherwise. Suspicion is local and changes no row.

mod changes;
mod entry;
mod sites;
mod sums;
#[cfg(test)]
mod tests;
mod tombstones;
mod tracks;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

pub use self::changes::Changes;
pub use self::tracks::Publication;
pub(crate) use self::{entry::Entry, sums::bucket};
use self::{
    sites::SiteIndex,
    sums::{Sums, Term},
    tombstones::Tombstones,
    tracks::TrackIndex,
};
use crate::{
    PeerId, Row, TrackEntry, TrackName,
    op::{Op, SignedOp},
};

/// A peer's liveness, as far as this node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The peer is alive.
    Alive,
    /// Some node has lost contact with the peer. The peer can still refute the suspicion.
    Suspect,
    /// The peer was declared dead.
    Dead,
    /// The peer has left gracefully.
    Left,
}

impl Status {
    /// Whether the peer is alive or only suspected.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

/// The rows and tombstones of all peers that a node knows.
#[derive(Debug, Clone, Default)]
pub struct PeerTable {
    entries: BTreeMap<PeerId, Entry>,
    derived: Derived,
    revision: u64,
    /// `None` while changes are not recorded.
    changes: Option<Changes>,
}

/// A peer's status before and after a merge of its row.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Merged {
    pub(crate) before: Option<Status>,
    /// Whether the row begins a new incarnation.
    pub(crate) new_incarnation: bool,
    pub(crate) after: Option<Status>,
}

/// A random sample picks among this many consecutive entries, which begin at a random id.
const SAMPLE_WINDOW: usize = 64;

impl PeerTable {
    /// Creates an empty table. `salt` must be secret; it breaks ties between equally good parents on a track.
    #[must_use]
    pub fn new(salt: u64) -> Self {
        Self { derived: Derived::new(salt), ..Self::default() }
    }

    /// The row of a live peer.
    #[must_use]
    pub fn live(&self, peer: &PeerId) -> Option<&Row> {
        self.entries.get(peer).filter(|entry| entry.is_live()).and_then(Entry::row)
    }

    /// The rows of all live peers, in the order of their ids.
    pub fn iter_live(&self) -> impl Iterator<Item = &Row> {
        self.iter().filter(|(status, _)| status.is_live()).map(|(_, row)| row)
    }

    /// A peer's liveness; `None` if its row is not known.
    #[must_use]
    pub fn status(&self, peer: &PeerId) -> Option<Status> {
        self.entries.get(peer)?.status()
    }

    /// When this node learned that `peer` has died or left; `None` for a live or unknown peer.
    #[must_use]
    pub fn gone_since(&self, peer: &PeerId) -> Option<Instant> {
        self.entries.get(peer)?.tombstone_since()
    }

    /// The row of a peer, live or not.
    #[must_use]
    pub fn row(&self, peer: &PeerId) -> Option<&Row> {
        self.entries.get(peer).and_then(Entry::row)
    }

    /// All rows with the status of their owners, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (Status, &Row)> {
        self.entries.values().filter_map(|entry| Some((entry.status()?, entry.row()?)))
    }

    /// A counter that grows with each change of a row or a status.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The changes since the last call; `None` if they were not recorded. The next ones are recorded if `keeps_recording`.
    pub(crate) fn take_changes(&mut self, keeps_recording: bool) -> Option<Changes> {
        std::mem::replace(&mut self.changes, keeps_recording.then(Changes::default))
    }

    /// The number of live peers.
    #[must_use]
    pub const fn live_len(&self) -> usize {
        self.derived.live
    }

    /// The number of live peers whose rows do not list all their tracks.
    #[must_use]
    pub const fn digests(&self) -> usize {
        self.derived.digests
    }

    /// Whether a live peer is on Wi-Fi or behind a tunnel. A copy that it relays crosses a shared medium twice.
    #[must_use]
    pub fn is_unwired(&self, peer: &PeerId) -> bool {
        self.live(peer).is_some_and(|row| row.is_unwired)
    }

    /// Whether the live `peer` is on Wi-Fi (a *station*).
    #[must_use]
    pub fn is_station(&self, peer: &PeerId) -> bool {
        self.live(peer).is_some_and(|row| row.is_unwired && !row.is_tunnel)
    }

    /// The uplink of the live `peer`, or else a lower bound of it, in bytes a second.
    #[must_use]
    pub fn known_uplink(&self, peer: &PeerId) -> Option<u64> {
        self.live(peer).and_then(|row| row.uplink.or(row.uplink_bound))
    }

    /// The measured downlink of the live `peer`, in bytes a second.
    #[must_use]
    pub fn downlink(&self, peer: &PeerId) -> Option<u64> {
        self.live(peer)?.downlink
    }

    /// Whether a live peer may follow tracks that neither its row nor its digest names.
    #[must_use]
    pub fn is_sparse(&self, peer: &PeerId) -> bool {
        self.live(peer).is_some_and(|row| row.is_sparse)
    }

    /// The number of live peers whose rows are [sparse](Self::is_sparse).
    #[must_use]
    pub const fn sparse_len(&self) -> usize {
        self.derived.sparse
    }

    /// Whether the signed row of `peer` lists `track`, so that all nodes see the entry. `false` if only this node was told.
    #[must_use]
    pub fn lists(&self, peer: &PeerId, track: &TrackName) -> bool {
        self.entries.get(peer).is_some_and(|entry| entry.lists(track))
    }

    /// Overrides the entries of `peer` for the tracks in `unlisted`. Meant for copies of the table that are only displayed.
    pub fn overlay(&mut self, now: Instant, peer: PeerId, unlisted: impl IntoIterator<Item = (TrackName, TrackEntry)>) {
        if self.live(&peer).is_some() {
            self.change(now, peer, |entry| entry.overlay(unlisted));
        }
    }

    /// The number of entries, tombstones included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the table has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// A random live row. The draw is uniform in a table of up to 64 entries, and nearly uniform in a larger one.
    #[must_use]
    pub fn sample_live(&self, rng: &mut fastrand::Rng) -> Option<&Row> {
        let least = position(self.entries.first_key_value()?.0);
        let greatest = position(self.entries.last_key_value()?.0);
        // Extend the range by one average gap, which wraps around to the least id.
        let gap = (greatest - least) / (self.entries.len() as u128 - 1).max(1);
        let mut start = [0; 32];
        start[..16].copy_from_slice(&rng.u128(least..=greatest.saturating_add(gap)).to_be_bytes());
        let start = PeerId::from_key_bytes(start);
        // Taking the first id after `start` would favour ids that follow large gaps.
        // Over a window of many ids the gaps even out.
        let mut circle = self.entries.range(start..).chain(self.entries.range(..start));
        let drawn = circle.nth(rng.usize(..self.entries.len().min(SAMPLE_WINDOW)));
        if let Some((_, entry)) = drawn
            && entry.is_live()
            && let Some(row) = entry.row()
        {
            return Some(row);
        }
        self.iter_live().nth(rng.usize(..self.derived.live.max(1)))
    }

    /// The publications of `track` that have a live origin or a live attached member, sorted by epoch and origin.
    pub fn publications(&self, track: &TrackName) -> impl DoubleEndedIterator<Item = (u64, PeerId, &Publication)> {
        self.derived.tracks.of(track)
    }

    /// One publication of a track.
    #[must_use]
    pub fn publication(&self, track: &TrackName, epoch: u64, origin: PeerId) -> Option<&Publication> {
        self.derived.tracks.publication(track, epoch, origin)
    }

    /// Merges an op (signed gossip update) that carries a row. Returns whether the row was new.
    pub fn merge_row(&mut self, now: Instant, signed: SignedOp) -> bool {
        let peer = signed.row().map(|row| row.peer);
        peer.is_some_and(|peer| self.change(now, peer, |entry| entry.merge_row(signed)))
    }

    /// Stores the entries of `peer` for tracks that its row does not list; `None` removes one. The entries must come from
    /// the peer itself. They last until the peer's row is removed or contradicts them. Returns whether any entry was new.
    pub(crate) fn merge_unlisted(
        &mut self,
        now: Instant,
        peer: PeerId,
        unlisted: &[(TrackName, Option<TrackEntry>)],
    ) -> bool {
        let Some(entry) = self.entries.get_mut(&peer) else { return false };
        let mut changed = false;
        for (track, reported) in unlisted {
            let Some(former) = entry.merge_unlisted(track, reported.as_ref()) else { continue };
            changed = true;
            if let Some((signed, _)) = entry.live_row() {
                self.derived.tracks.replace_unlisted(signed, track, former.as_ref(), reported.as_ref());
            }
            if let Some(changes) = &mut self.changes {
                changes.tracks.insert(track.clone());
            }
        }
        entry.settle(now);
        self.revision += u64::from(changed);
        changed
    }

    /// Merges the row of `peer`, and returns the peer's status before and after.
    pub(crate) fn take_row(&mut self, now: Instant, peer: PeerId, signed: SignedOp) -> Merged {
        let mut merged = Merged::default();
        self.change(now, peer, |entry| {
            let before = entry.status();
            let known = entry.row_version();
            let news = entry.merge_row(signed);
            merged = Merged { before, new_incarnation: known.0 < entry.row_version().0, after: entry.status() };
            news
        });
        merged
    }

    /// Merges a death certificate, and returns whether it was new. With `spare`, a live peer only becomes a suspect, until
    /// [`PeerTable::confirm_death`].
    pub(crate) fn merge_death(&mut self, now: Instant, signed: SignedOp, spare: bool) -> bool {
        let Some(Op::Death(claim)) = signed.op() else {
            return false;
        };
        let peer = claim.suspect;
        self.change(now, peer, |entry| entry.merge_death(signed, spare))
    }

    pub(crate) fn set_suspect(&mut self, now: Instant, peer: PeerId, suspect: bool) {
        if self.entries.contains_key(&peer) {
            self.change(now, peer, |entry| entry.set_suspect(suspect));
        }
    }

    /// Applies a deferred death certificate of `peer`, if there is one. Called when the link to the peer is gone.
    pub(crate) fn confirm_death(&mut self, now: Instant, peer: PeerId) {
        if self.entries.contains_key(&peer) {
            self.change(now, peer, Entry::confirm_death);
        }
    }

    /// The number of tombstones, and their limit: twice the live rows, at least 64.
    pub(crate) fn tombstones(&self) -> (usize, usize) {
        (self.derived.tombstones.len(), (2 * self.derived.live).max(64))
    }

    /// Applies `change` to the entry of `peer`, and updates the indexes. Returns whether the entry has changed.
    fn change(&mut self, now: Instant, peer: PeerId, change: impl FnOnce(&mut Entry) -> bool) -> bool {
        let entry = self.entries.entry(peer).or_default();
        let before = self.changes.is_some().then(|| entry.clone());
        self.derived.subtract(peer, entry);
        let changed = change(entry);
        entry.settle(now);
        self.derived.add(peer, entry);
        if let (true, Some(changes), Some(before)) = (changed, &mut self.changes, before) {
            changes.note(peer, &before, entry);
        }
        self.revision += u64::from(changed);
        changed
    }

    pub(crate) fn remove(&mut self, peer: &PeerId) {
        if let Some(entry) = self.entries.remove(peer) {
            self.derived.subtract(*peer, &entry);
            if let Some(changes) = &mut self.changes {
                changes.note(*peer, &entry, &Entry::default());
            }
            self.revision += 1;
        }
    }

    /// Excludes the tombstones that are at least `age` old from table comparisons.
    pub(crate) fn stop_sharing(&mut self, now: Instant, age: Duration) {
        while let Some((at, peer)) = self.derived.tombstones.oldest_shared()
            && now.saturating_duration_since(at) >= age
            && let Some(entry) = self.entries.get_mut(&peer)
        {
            self.derived.subtract(peer, entry);
            entry.stop_sharing();
            self.derived.add(peer, entry);
        }
    }

    /// Forgets tombstones older than `age`, and the oldest ones beyond the limit. Returns their peers and incarnations.
    pub(crate) fn forget(&mut self, now: Instant, age: Duration) -> Vec<(PeerId, u64)> {
        let mut removed = Vec::new();
        while let Some((at, peer)) = self.derived.tombstones.oldest() {
            let (tombstones, most) = self.tombstones();
            if tombstones <= most && now.saturating_duration_since(at) < age {
                break;
            }
            if let Some(entry) = self.entries.get(&peer) {
                removed.push((peer, entry.row_version().0.max(entry.death_incarnation().unwrap_or(0))));
            }
            self.remove(&peer);
        }
        removed
    }

    /// The checksum of all entries that table comparisons include.
    pub(crate) const fn root(&self) -> u64 {
        self.derived.sums.root()
    }

    /// The checksum of the shared entries in each bucket.
    pub(crate) fn bucket_sums(&self) -> &[u64] {
        self.derived.sums.buckets()
    }

    /// The entries that anti-entropy includes.
    pub(crate) fn shared(&self) -> impl Iterator<Item = (&PeerId, &Entry)> {
        self.entries.iter().filter(|(_, entry)| entry.is_shared())
    }

    pub(crate) fn entry(&self, peer: &PeerId) -> Option<&Entry> {
        self.entries.get(peer)
    }
}

/// The position of an id on the circle from which peers are sampled.
const fn position(peer: &PeerId) -> u128 {
    u128::from_be_bytes(*peer.key_bytes().first_chunk().expect("an id has 32 bytes"))
}

/// Indexes and sums over the entries. An entry is subtracted before it changes, and added afterwards.
#[derive(Debug, Clone, Default)]
struct Derived {
    tracks: TrackIndex,
    sites: SiteIndex,
    sums: Sums,
    tombstones: Tombstones,
    live: usize,
    digests: usize,
    sparse: usize,
}

impl Derived {
    fn new(salt: u64) -> Self {
        Self { tracks: TrackIndex::new(salt), ..Self::default() }
    }

    fn add(&mut self, peer: PeerId, entry: &Entry) {
        if let Some((signed, row)) = entry.live_row() {
            self.tracks.insert(signed, row);
            if let Some(site) = &row.site {
                self.sites.insert(site, peer);
            }
            self.live += 1;
            self.digests += usize::from(row.has_digest());
            self.sparse += usize::from(row.is_sparse);
        }
        if let Some(at) = entry.tombstone_since() {
            self.tombstones.insert(at, peer, entry.is_shared());
        }
        if let Some(term) = term(&peer, entry) {
            self.sums.add(term);
        }
    }

    fn subtract(&mut self, peer: PeerId, entry: &Entry) {
        if let Some((signed, row)) = entry.live_row() {
            self.tracks.remove(signed, row);
            if let Some(site) = &row.site {
                self.sites.remove(site, &peer);
            }
            self.live -= 1;
            self.digests -= usize::from(row.has_digest());
            self.sparse -= usize::from(row.is_sparse);
        }
        if let Some(at) = entry.tombstone_since() {
            self.tombstones.remove(at, peer, entry.is_shared());
        }
        if let Some(term) = term(&peer, entry) {
            self.sums.subtract(term);
        }
    }
}

/// An entry's contribution to the checksums; `None` if table comparisons exclude the entry.
fn term(peer: &PeerId, entry: &Entry) -> Option<Term> {
    let known = entry.row().is_some() || entry.death().is_some();
    if known && entry.is_shared() {
        Some(Term::new(peer, entry.row_version(), entry.death_incarnation()))
    } else {
        None
    }
}
