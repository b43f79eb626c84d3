//! Reads the ledgers of recordings that version 0.2.0 stored.
//!
//! Their entries name neither a track nor a disk, and have no length. Such a recording belongs to the track whose recordings have
//! the same *stem*, which is the track's part of their names.

use std::collections::{BTreeMap, VecDeque};

use banyan_gossip::TrackName;

use crate::record::entry::{self, Entry};

/// Gives each entry without a track to the one of `tracks` that has its stem.
pub(crate) fn assign_tracks(entries: &mut VecDeque<Entry>, tracks: &[TrackName]) {
    for entry in entries.iter_mut().filter(|entry| entry.source.is_none()) {
        if let Some(track) = tracks.iter().find(|track| entry::stem(track) == entry.stem()) {
            entry.source = Some((track.to_string(), 0));
        }
    }
}

/// The track of each stem among `entries`. An entry without a track counts towards that track's share of the quota.
pub(crate) fn tracks_by_stem(entries: &VecDeque<Entry>) -> BTreeMap<&str, &str> {
    entries.iter().filter_map(|entry| Some((entry.stem(), entry.source.as_ref()?.0.as_str()))).collect()
}
