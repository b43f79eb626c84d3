//! The eviction policy for recordings: fair shares per track, oldest first. No IO.
//!
//! The track that takes the most room loses its oldest recording. A track within its *share*, an equal part of the limit, never
//! loses one to a larger track, and never loses its last one to another track.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
};

use banyan_gossip::TrackName;

use crate::{legacy, record::entry::Entry};

/// The limit that the recordings have reached.
#[derive(Debug, Clone, Copy)]
pub(super) enum Limit {
    Bytes(u64),
    Recordings(usize),
}

/// What one track has in the archive.
#[derive(Debug, Default)]
struct Usage {
    bytes: u64,
    recordings: usize,
    /// The index of its oldest recording that may be deleted.
    oldest: Option<usize>,
}

impl Limit {
    /// The part of the limit that a track takes, in the limit's unit.
    const fn taken(self, usage: &Usage) -> u64 {
        match self {
            Self::Bytes(_) => usage.bytes,
            Self::Recordings(_) => usage.recordings as u64,
        }
    }

    /// The share of each of this many `tracks`.
    fn share(self, tracks: usize) -> u64 {
        let total = match self {
            Self::Bytes(bytes) => bytes,
            Self::Recordings(count) => count as u64,
        };
        total / tracks.max(1) as u64
    }
}

/// The recording to evict.
#[derive(Debug, Clone, Copy)]
pub(super) struct Choice {
    /// Its index in the ledger.
    pub(super) at: usize,
    /// Whether it is all that another track has.
    pub(super) is_last: bool,
}

/// Chooses among the `entries`, which come oldest first, the closed one to evict for the track `writer`.
pub(super) fn choose(
    entries: &VecDeque<Entry>,
    writer: &TrackName,
    limit: Limit,
    may_go: impl Fn(&Entry) -> bool,
) -> Option<Choice> {
    let mut tracks = usages(entries, may_go);
    let own = limit.taken(tracks.entry(writer.as_str()).or_default());
    let share = limit.share(tracks.len());
    let mut best = None;
    for (track, usage) in &tracks {
        let Some(at) = usage.oldest else { continue };
        let (is_own, taken) = (*track == writer.as_str(), limit.taken(usage));
        let is_last = !is_own && usage.recordings == 1;
        if is_own || taken > share || (taken >= own && !is_last) {
            best = best.max(Some((!is_last, taken, Reverse(at))));
        }
    }
    best.map(|(has_more, _, Reverse(at))| Choice { at, is_last: !has_more })
}

/// The number of tracks that have a recording among `entries`.
pub(super) fn count_tracks(entries: &VecDeque<Entry>) -> usize {
    usages(entries, |_| false).len()
}

fn usages(entries: &VecDeque<Entry>, may_go: impl Fn(&Entry) -> bool) -> BTreeMap<&str, Usage> {
    let by_stem = legacy::tracks_by_stem(entries);
    let mut tracks: BTreeMap<&str, Usage> = BTreeMap::new();
    for (at, entry) in entries.iter().enumerate().filter(|(_, entry)| !entry.is_absent) {
        let track = match &entry.source {
            Some((track, _)) => track.as_str(),
            None => by_stem.get(entry.stem()).copied().unwrap_or(entry.stem()),
        };
        let usage = tracks.entry(track).or_default();
        usage.bytes = usage.bytes.saturating_add(entry.bytes);
        usage.recordings += 1;
        if usage.oldest.is_none() && entry.modified.is_some() && may_go(entry) {
            usage.oldest = Some(at);
        }
    }
    tracks
}
