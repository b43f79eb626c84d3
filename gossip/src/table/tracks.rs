//! An index of each track's origins and possible parents.
//! With it, choosing a parent among ten thousand peers reads only a few rows (one per peer).
//!
//! The index has each publication (track, epoch, origin) with a live origin or a live attached member. For each
//! publication it holds the rows with a free slot, sorted in the order in which to ask them: least depth first, ordinary
//! slots before slots reserved for repairs, then the fewest children. This node's salt breaks ties, so that nodes with
//! the same table choose differently.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use crate::{PeerId, Role, Row, TrackEntry, TrackName, mix::mix_peer, op::SignedOp};

/// One publication of a track, according to the live rows.
#[derive(Debug, Clone, Default)]
pub struct Publication {
    published: bool,
    attached: usize,
    candidates: BTreeSet<Candidate>,
}

impl Publication {
    /// Whether the origin is live and still serves this publication.
    #[must_use]
    pub const fn is_published(&self) -> bool {
        self.published
    }

    /// The number of live peers that are attached to this publication.
    #[must_use]
    pub const fn attached(&self) -> usize {
        self.attached
    }

    /// The number of attached peers with a free slot.
    #[must_use]
    pub fn candidates(&self) -> usize {
        self.candidates.len()
    }

    /// The smallest depth that is at least `depth` and at which a peer has a free slot.
    #[must_use]
    pub fn depth_from(&self, depth: u8) -> Option<u8> {
        let from = Candidate::bound(rank(depth, false, 0, 0));
        self.candidates.range(from..).next().map(Candidate::depth)
    }

    /// The peers at `depth` that have a slot for an ordinary join, those with the fewest children first. With `is_reserved`, the
    /// peers whose only free slots are reserved for repairs instead.
    pub fn peers_at(&self, depth: u8, is_reserved: bool) -> impl Iterator<Item = &PeerId> {
        let last = rank(depth, is_reserved, u16::MAX, u32::MAX);
        let from = self.candidates.range(Candidate::bound(rank(depth, is_reserved, 0, 0))..);
        from.take_while(move |candidate| candidate.rank <= last).filter_map(Candidate::peer)
    }

    /// The peers that have a slot for an ordinary join, down to depth `deepest`; the shallowest first.
    pub fn open_down_to(&self, deepest: u8) -> impl Iterator<Item = &PeerId> {
        let depths = std::iter::successors(self.depth_from(0), |depth| self.depth_from(depth.checked_add(1)?));
        depths.take_while(move |depth| *depth <= deepest).flat_map(|depth| self.peers_at(depth, false))
    }
}

/// A row with its sort key. It takes 16 bytes, since the row itself is shared.
#[derive(Debug, Clone)]
struct Candidate {
    rank: u64,
    /// The signed row. `None` is a range bound, which sorts before all rows of the same rank.
    row: Option<SignedOp>,
}

impl Candidate {
    const fn bound(rank: u64) -> Self {
        Self { rank, row: None }
    }

    const fn depth(&self) -> u8 {
        self.rank.to_be_bytes()[0]
    }

    fn peer(&self) -> Option<&PeerId> {
        Some(&self.row.as_ref()?.row()?.peer)
    }
}

impl Ord for Candidate {
    fn cmp(&self, other: &Self) -> Ordering {
        self.rank.cmp(&other.rank).then_with(|| self.peer().cmp(&other.peer()))
    }
}

impl PartialOrd for Candidate {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Candidate {}

/// Packs a sort key that orders by `depth`, then `reserved`, then `load` (the number of children), then `tie`.
const fn rank(depth: u8, reserved: bool, load: u16, tie: u32) -> u64 {
    (depth as u64) << 56 | (reserved as u64) << 48 | (load as u64) << 32 | tie as u64
}

/// All publications, sorted by track, epoch and origin.
#[derive(Debug, Clone, Default)]
pub(super) struct TrackIndex {
    salt: u64,
    publications: BTreeMap<(TrackName, u64, PeerId), Publication>,
}

/// The least id.
const FIRST: PeerId = PeerId::from_key_bytes([0; 32]);
/// The greatest id.
const LAST: PeerId = PeerId::from_key_bytes([u8::MAX; 32]);

impl TrackIndex {
    pub(super) const fn new(salt: u64) -> Self {
        Self { salt, publications: BTreeMap::new() }
    }

    pub(super) fn of(&self, track: &TrackName) -> impl DoubleEndedIterator<Item = (u64, PeerId, &Publication)> {
        let all = (track.clone(), 0, FIRST)..=(track.clone(), u64::MAX, LAST);
        self.publications.range(all).map(|((_, epoch, origin), publication)| (*epoch, *origin, publication))
    }

    pub(super) fn publication(&self, track: &TrackName, epoch: u64, origin: PeerId) -> Option<&Publication> {
        self.publications.get(&(track.clone(), epoch, origin))
    }

    /// Adds a live peer to the index. `shown` is its `signed` row with the unlisted entries.
    pub(super) fn insert(&mut self, signed: &SignedOp, shown: &Row) {
        for (track, entry) in &shown.tracks {
            self.insert_entry(signed, track, entry);
        }
    }

    /// Undoes [`TrackIndex::insert`] of the same row.
    pub(super) fn remove(&mut self, signed: &SignedOp, shown: &Row) {
        for (track, entry) in &shown.tracks {
            self.remove_entry(signed, track, entry);
        }
    }

    /// Replaces one unlisted entry of a live peer.
    pub(super) fn replace_unlisted(
        &mut self,
        signed: &SignedOp,
        track: &TrackName,
        former: Option<&TrackEntry>,
        new: Option<&TrackEntry>,
    ) {
        if let Some(entry) = former {
            self.remove_entry(signed, track, entry);
        }
        if let Some(entry) = new {
            self.insert_entry(signed, track, entry);
        }
    }

    fn insert_entry(&mut self, signed: &SignedOp, track: &TrackName, entry: &TrackEntry) {
        let Some((row, origin)) = place(signed, entry) else { return };
        let publication = self.publications.entry((track.clone(), entry.epoch, origin)).or_default();
        publication.published |= entry.role != Role::Member;
        publication.attached += usize::from(entry.depth.is_some());
        if let Some(candidate) = candidate(self.salt, signed, row, entry) {
            publication.candidates.insert(candidate);
        }
    }

    fn remove_entry(&mut self, signed: &SignedOp, track: &TrackName, entry: &TrackEntry) {
        let Some((row, origin)) = place(signed, entry) else { return };
        let key = (track.clone(), entry.epoch, origin);
        let Some(publication) = self.publications.get_mut(&key) else { return };
        // Only the origin's row sets `published`, so only its removal clears the flag.
        publication.published &= entry.role == Role::Member;
        publication.attached -= usize::from(entry.depth.is_some());
        if let Some(candidate) = candidate(self.salt, signed, row, entry) {
            publication.candidates.remove(&candidate);
        }
        if !publication.published && publication.attached == 0 {
            self.publications.remove(&key);
        }
    }

    /// A snapshot of the index, for comparisons in tests.
    #[cfg(test)]
    pub(super) fn picture(&self) -> impl PartialEq + std::fmt::Debug + use<> {
        let mut picture = Vec::new();
        for (key, of) in &self.publications {
            let candidates: Vec<_> = of.candidates.iter().map(|c| (c.rank, c.row.clone())).collect();
            picture.push((key.clone(), of.published, of.attached, candidates));
        }
        picture
    }
}

/// The row, and the origin of the publication that its `entry` publishes or is attached to.
fn place<'a>(signed: &'a SignedOp, entry: &TrackEntry) -> Option<(&'a Row, PeerId)> {
    let row = signed.row()?;
    if entry.role == Role::Member && entry.depth.is_none() { None } else { Some((row, entry.publisher(row.peer)?)) }
}

fn candidate(salt: u64, signed: &SignedOp, row: &Row, entry: &TrackEntry) -> Option<Candidate> {
    let depth = entry.depth?;
    let reserved = entry.free == 0;
    // The hash is well mixed, so its low half is enough.
    let tie = mix_peer(salt, &row.peer) as u32;
    let rank = rank(depth, reserved, entry.children, tie);
    if row.believed_free() > 0 { Some(Candidate { rank, row: Some(signed.clone()) }) } else { None }
}
