//! Chooses the tracks that this node's row (gossiped peer-table entry) lists when not all of them fit.
//!
//! The others are *unlisted*: the row has only a digest of their names, and peers query this node directly
//! ([`super::entry_queries`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use banyan_gossip::{Role, TrackDigest, TrackEntry, TrackKey, TrackName, row::TRACKS_BUDGET_BYTES, sort};

/// Number of recently begun or ended publications that get priority in the row: half of the tracks that a row holds.
const RECENT_MAX: usize = 6;

/// Which tracks this node's row currently lists.
#[derive(Debug, Default)]
pub(in crate::mesh) struct Listing {
    listed: BTreeSet<TrackName>,
    /// Unlisted tracks that this node publishes.
    published: BTreeSet<TrackName>,
    /// Incremented when this node publishes a new unlisted track, for which other nodes may be waiting.
    pub(in crate::mesh) news: u64,
    /// The number of unlisted tracks.
    unlisted: usize,
    /// Tracks whose publications most recently began or ended, the newest at the back.
    recent: VecDeque<TrackName>,
}

/// A track with its digest key and this node's entry (role and tree position) in it.
pub(in crate::mesh) type KeyedEntry = (TrackName, TrackKey, TrackEntry);

impl Listing {
    /// Whether the row lists everything.
    pub(in crate::mesh) const fn is_complete(&self) -> bool {
        self.unlisted == 0
    }

    /// Gives priority to a publication that has just begun or ended, so that a large mesh learns of it without queries.
    pub(in crate::mesh) fn note_recent(&mut self, track: &TrackName) {
        self.recent.retain(|other| other != track);
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(track.clone());
    }

    /// Returns the entries to list and the digest. The order of priority is: recent publications, other published tracks, tracks
    /// with a parent, all others. Within each class, tracks already listed come first, so that the row changes little.
    pub(in crate::mesh) fn choose(
        &mut self,
        entries: Vec<KeyedEntry>,
    ) -> (BTreeMap<TrackName, TrackEntry>, TrackDigest) {
        let bytes: usize = entries.iter().map(|(track, ..)| TrackEntry::budget(track)).sum();
        if bytes <= TRACKS_BUDGET_BYTES {
            self.listed = entries.iter().map(|(track, ..)| track.clone()).collect();
            self.published.clear();
            self.unlisted = 0;
            return (entries.into_iter().map(|(track, _, entry)| (track, entry)).collect(), TrackDigest::default());
        }
        let count = entries.len();
        let placed = entries.iter().filter(|(.., entry)| entry.depth.is_some());
        let more = TrackDigest::new(placed.map(|(_, key, entry)| (*key, entry.role != Role::Member)));
        let mut ranked: Vec<(u8, bool, KeyedEntry)> =
            entries.into_iter().map(|keyed| (self.rank(&keyed), !self.listed.contains(&keyed.0), keyed)).collect();
        sort::by(&mut ranked, |a, b| (a.0, a.1, &a.2.0).cmp(&(b.0, b.1, &b.2.0)));
        let mut left = TRACKS_BUDGET_BYTES;
        let mut listed = BTreeMap::new();
        let mut published = BTreeSet::new();
        for (.., (track, _, entry)) in ranked {
            if let Some(rest) = left.checked_sub(TrackEntry::budget(&track)) {
                left = rest;
                listed.insert(track, entry);
            } else if entry.role == Role::Origin {
                published.insert(track);
            }
        }
        if !published.is_subset(&self.published) {
            self.news += 1;
        }
        self.published = published;
        self.listed = listed.keys().cloned().collect();
        self.unlisted = count - listed.len();
        (listed, more)
    }

    /// The priority of a track for a place in the row; the least is listed first.
    fn rank(&self, (track, _, entry): &KeyedEntry) -> u8 {
        match (entry.role, entry.depth) {
            (Role::Origin | Role::Ended, _) if self.recent.contains(track) => 0,
            (Role::Origin, _) => 1,
            (Role::Member, Some(_)) => 2,
            (Role::Member | Role::Ended, _) => 3,
        }
    }
}

#[cfg(test)]
mod tests {
    use banyan_gossip::{Participation, PeerId};
    use proptest::prelude::*;

    use super::*;

    fn entry(number: usize, role: Role, depth: Option<u8>) -> KeyedEntry {
        let track = TrackName::new(&format!("track/{number:03}")).expect("valid");
        let origin = Some(PeerId::from_key_bytes([1; 32]));
        let entry = TrackEntry { role, origin, epoch: 1, depth, parent: None, children: 0, free: 1, volunteer: false };
        (track.clone(), TrackKey::of(&track), entry)
    }

    fn published(numbers: std::ops::Range<usize>) -> Vec<KeyedEntry> {
        numbers.map(|number| entry(number, Role::Origin, Some(0))).collect()
    }

    #[test]
    fn few_tracks_are_listed_and_nothing_else_is_said() {
        let (listed, more) = Listing::default().choose(published(0..12));
        assert_eq!((listed.len(), more.is_empty()), (12, true));
    }

    #[test]
    fn what_is_awaited_or_has_ended_gives_way() {
        let mut entries: Vec<KeyedEntry> = (0..40).map(|number| entry(number, Role::Member, None)).collect();
        entries.extend((40..50).map(|number| entry(number, Role::Ended, Some(0))));
        entries.extend((50..60).map(|number| entry(number, Role::Member, Some(1))));
        entries.extend(published(60..65));
        let (listed, more) = Listing::default().choose(entries.clone());
        assert!(entries[60..].iter().all(|(track, ..)| listed.contains_key(track)));
        assert!(listed.keys().all(|track| *track >= entries[50].0), "{:?}", listed.keys());
        let said = |entry: &KeyedEntry, said| more.may_contain(entry.1, said);
        assert!(entries[40..].iter().all(|entry| said(entry, Participation::InTree)));
        assert!(entries[..40].iter().filter(|entry| said(entry, Participation::InTree)).count() < 8);
    }

    #[test]
    fn each_publication_that_is_not_listed_is_news_once() {
        let mut listing = Listing::default();
        drop(listing.choose(published(0..12)));
        for (count, news) in [(13, 1), (13, 1), (20, 2), (14, 2)] {
            drop(listing.choose(published(0..count)));
            assert_eq!(listing.news, news, "{count}");
        }
    }

    proptest! {
        #[test]
        fn a_row_keeps_its_tracks_while_others_of_their_kind_come_and_go(coming in proptest::collection::vec(0_usize..90, 1..60)) {
            let mut listing = Listing::default();
            let (before, _) = listing.choose(published(100..150));
            for number in coming {
                let entries = published(100..150).into_iter().chain(published(number..number + 9)).collect();
                let (listed, more) = listing.choose(entries);
                prop_assert_eq!(&listed, &before);
                prop_assert!(listed.keys().map(TrackEntry::budget).sum::<usize>() <= TRACKS_BUDGET_BYTES);
                prop_assert!(!more.is_empty());
            }
        }
    }
}
