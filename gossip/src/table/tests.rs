//! What is kept beside the entries is what the entries say.

use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::{
    Presence, RelayPolicy, Role, TrackDigest, TrackEntry, TrackKey,
    op::{Claim, OpId},
};

fn peer(index: u8) -> PeerId {
    PeerId::from_key_bytes([index; 32])
}

fn random_row(rng: &mut fastrand::Rng, index: u8) -> SignedOp {
    let tracks = ["a", "b", "c"].map(|name| TrackName::new(name).expect("valid"));
    let entry = |rng: &mut fastrand::Rng| TrackEntry {
        role: rng.choice([Role::Origin, Role::Member, Role::Member, Role::Ended]).expect("not empty"),
        origin: rng.bool().then(|| peer(rng.u8(..4))),
        epoch: rng.u64(..2),
        depth: rng.bool().then(|| rng.u8(..3)),
        parent: None,
        children: rng.u16(..2),
        free: rng.u16(..2),
        volunteer: rng.bool(),
    };
    let here = tracks.clone().map(|track| (TrackKey::of(&track), true));
    let more =
        if rng.bool() { TrackDigest::new(here.into_iter().take(rng.usize(..4))) } else { TrackDigest::default() };
    let followed = tracks.into_iter().filter_map(|track| rng.bool().then(|| (track, entry(rng)))).collect();
    let row = Row {
        peer: peer(index),
        incarnation: rng.u64(1..4),
        version: rng.u64(1..9),
        presence: if rng.u8(..6) == 0 { Presence::Left } else { Presence::Alive },
        label: None,
        addresses: Vec::new(),
        tags: BTreeMap::new(),
        capacity: rng.u16(..3),
        free: rng.u16(..3),
        relay: RelayPolicy::default(),
        tracks: followed,
        library: None,
        uplink: None,
        more,
        ..Row::default()
    };
    SignedOp::new(Op::Row(row), [index; 64])
}

fn random_death(rng: &mut fastrand::Rng, index: u8) -> SignedOp {
    let id = OpId { author: peer(200), incarnation: 1, version: 1 };
    let claim = Claim { id, suspect: peer(index), suspect_incarnation: rng.u64(1..4) };
    SignedOp::new(Op::Death(claim), [index; 64])
}

/// A table after random changes.
fn random_table(seed: u64) -> PeerTable {
    change_at_random(seed, |_| {})
}

/// Makes a table by random changes, and calls `look` after each.
fn change_at_random(seed: u64, mut look: impl FnMut(&mut PeerTable)) -> PeerTable {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut now = Instant::now();
    let mut table = PeerTable::new(seed);
    for _ in 0..rng.usize(..150) {
        now += Duration::from_secs(1);
        let index = rng.u8(..12);
        match rng.u8(..12) {
            0 => drop(table.merge_death(now, random_death(&mut rng, index), rng.bool())),
            1 => table.set_suspect(now, peer(index), rng.bool()),
            2 => table.confirm_death(now, peer(index)),
            3 if rng.bool() => table.remove(&peer(index)),
            4 => table.stop_sharing(now, Duration::from_secs(10)),
            5 => drop(table.forget(now, Duration::from_secs(20))),
            6 | 7 => {
                let told = random_row(&mut rng, index);
                let parts = told.row().expect("a row").tracks.clone().into_iter();
                let parts: Vec<_> = parts.map(|(track, entry)| (track, rng.bool().then_some(entry))).collect();
                table.merge_unlisted(now, peer(index), &parts);
            }
            _ => drop(table.merge_row(now, random_row(&mut rng, index))),
        }
        look(&mut table);
    }
    table
}

proptest! {
    #[test]
    fn every_change_of_an_entry_or_a_status_is_recorded(seed in any::<u64>()) {
        let mut before = PeerTable::default();
        change_at_random(seed, |table| {
            if let Some(changes) = table.take_changes(true) {
                for (_, row) in before.iter().chain(table.iter()) {
                    assert!(before.status(&row.peer) == table.status(&row.peer) || changes.peers.contains(&row.peer));
                    for track in row.tracks.keys() {
                        let entry = |of: &PeerTable| of.live(&row.peer)?.tracks.get(track).cloned();
                        assert!(entry(&before) == entry(table) || changes.tracks.contains(track));
                    }
                }
            }
            before = table.clone();
        });
    }

    #[test]
    fn index_sums_and_tombstones_are_those_of_the_entries(seed in any::<u64>()) {
        let table = random_table(seed);
        let mut rebuilt = Derived::new(seed);
        table.entries.iter().for_each(|(peer, entry)| rebuilt.add(*peer, entry));
        prop_assert_eq!(table.derived.tracks.picture(), rebuilt.tracks.picture());
        prop_assert_eq!(&table.derived.sums, &rebuilt.sums);
        prop_assert_eq!(&table.derived.tombstones, &rebuilt.tombstones);
        prop_assert_eq!(table.live_len(), table.iter_live().count());
        prop_assert_eq!(table.digests(), rebuilt.digests);
        prop_assert_eq!(table.root(), table.bucket_sums().iter().fold(0, |sum, bucket| bucket.wrapping_add(sum)));
        let silent = |entry: &Entry| entry.tombstone_since().filter(|_| !entry.is_shared());
        let shared = |entry: &Entry| entry.tombstone_since().filter(|_| entry.is_shared());
        let last_silent = table.entries.values().filter_map(silent).max();
        prop_assert!(last_silent <= table.entries.values().filter_map(shared).min().or(last_silent));
    }

    #[test]
    fn candidates_come_by_depth_then_open_before_reserved_then_by_children(seed in any::<u64>()) {
        let table = random_table(seed);
        for track in ["a", "b", "c"].map(|name| TrackName::new(name).expect("valid")) {
            for (epoch, origin, publication) in table.publications(&track) {
                let of = |row: &Row| row.tracks[&track].clone();
                let mine = |row: &&Row| row.tracks.get(&track).is_some_and(|entry| {
                    (entry.epoch, entry.publisher(row.peer)) == (epoch, Some(origin)) && entry.depth.is_some()
                });
                let attached: Vec<&Row> = table.iter_live().filter(mine).collect();
                prop_assert_eq!(publication.attached(), attached.len());
                for depth in 0..3 {
                    let at = |row: &&&Row| of(row).depth == Some(depth) && row.believed_free() > 0;
                    let open: Vec<&Row> = publication.peers_at(depth, false).filter_map(|peer| table.live(peer)).collect();
                    let reserved: Vec<&Row> = publication.peers_at(depth, true).filter_map(|peer| table.live(peer)).collect();
                    prop_assert!(open.iter().all(|row| of(row).free > 0 && at(&row)));
                    prop_assert!(open.is_sorted_by_key(|row| of(row).children));
                    prop_assert!(reserved.iter().all(|row| of(row).free == 0 && at(&row)));
                    prop_assert_eq!(open.len() + reserved.len(), attached.iter().filter(at).count());
                }
            }
        }
    }

    #[test]
    fn every_live_row_is_drawn_now_and_then_and_no_other(seed in any::<u64>()) {
        let table = random_table(seed);
        let mut rng = fastrand::Rng::with_seed(seed);
        let drawn: std::collections::BTreeSet<PeerId> =
            (0..2_000).filter_map(|_| Some(table.sample_live(&mut rng)?.peer)).collect();
        prop_assert_eq!(drawn, table.iter_live().map(|row| row.peer).collect());
    }
}

#[test]
fn equal_candidates_come_in_another_order_for_every_node() {
    let orders = [1, 2, 3].map(|salt| {
        let mut table = PeerTable::new(salt);
        let track = TrackName::new("a").expect("valid");
        let (origin, entry) = (
            peer(1),
            TrackEntry {
                role: Role::Member,
                origin: Some(peer(1)),
                epoch: 1,
                depth: Some(1),
                parent: None,
                children: 0,
                free: 1,
                volunteer: false,
            },
        );
        for index in 10..40 {
            let mut rng = fastrand::Rng::with_seed(1);
            let Some(Op::Row(mut row)) = random_row(&mut rng, index).op().cloned() else { panic!("made as a row") };
            (row.presence, row.capacity, row.free) = (Presence::Alive, 1, 1);
            row.tracks = [(track.clone(), entry.clone())].into();
            table.merge_row(Instant::now(), SignedOp::new(Op::Row(row), [0; 64]));
        }
        let publication = table.publication(&track, 1, origin).expect("indexed");
        publication.peers_at(1, false).copied().collect::<Vec<_>>()
    });
    assert!(orders[0] != orders[1] && orders[1] != orders[2]);
}

fn entry(depth: Option<u8>) -> TrackEntry {
    TrackEntry {
        role: Role::Member,
        origin: Some(peer(9)),
        epoch: 1,
        depth,
        parent: None,
        children: 0,
        free: 1,
        volunteer: false,
    }
}

fn name(index: usize) -> TrackName {
    TrackName::new(&format!("cam/{index}")).expect("valid")
}

/// A row that lists some tracks and has places in others.
fn row(version: u64, listed: std::ops::Range<usize>, here: std::ops::Range<usize>) -> SignedOp {
    let row = Row {
        peer: peer(1),
        incarnation: 1,
        version,
        presence: Presence::Alive,
        label: None,
        addresses: Vec::new(),
        tags: BTreeMap::new(),
        capacity: 4,
        free: 4,
        relay: RelayPolicy::default(),
        tracks: listed.map(|index| (name(index), entry(Some(1)))).collect(),
        library: None,
        uplink: None,
        more: TrackDigest::new(here.map(|index| (TrackKey::of(&name(index)), false))),
        ..Row::default()
    };
    SignedOp::new(Op::Row(row), [1; 64])
}

#[test]
fn parts_that_a_peer_tells_count_as_if_they_stood_in_its_row() {
    let (mut table, now) = (PeerTable::new(7), Instant::now());
    let attached =
        |table: &PeerTable, index| table.publication(&name(index), 1, peer(9)).map_or(0, Publication::attached);
    assert!(!table.merge_unlisted(now, peer(1), &[(name(5), Some(entry(Some(1))))]), "its row is not known");
    table.merge_row(now, row(1, 0..3, 0..20));
    let (root, signed) = (table.root(), table.entry(&peer(1)).and_then(Entry::signed_row).cloned());
    assert!(table.merge_unlisted(now, peer(1), &[(name(5), Some(entry(Some(2)))), (name(0), None)]));
    assert_eq!([0, 5, 6].map(|index| attached(&table, index)), [1, 1, 0], "of what is listed the row is right");
    assert_eq!((table.root(), table.entry(&peer(1)).and_then(Entry::signed_row).cloned()), (root, signed));
    // What is listed no more and not denied stays; what is denied goes.
    table.merge_row(now, row(2, 1..4, 0..5));
    assert_eq!([0, 1, 3, 5].map(|index| attached(&table, index)), [1, 1, 1, 0]);
    assert!(table.merge_unlisted(now, peer(1), &[(name(0), None)]));
    assert_eq!(attached(&table, 0), 0);
}

#[test]
fn parts_are_bounded_and_go_with_the_row() {
    let (mut table, now) = (PeerTable::new(7), Instant::now());
    table.merge_row(now, row(1, 0..3, 0..20));
    let parts: Vec<_> =
        (10..10 + 2 * super::entry::UNLISTED_MAX).map(|index| (name(index), Some(entry(Some(1))))).collect();
    table.merge_unlisted(now, peer(1), &parts);
    assert_eq!(table.row(&peer(1)).map(|row| row.tracks.len()), Some(3 + super::entry::UNLISTED_MAX));
    let id = OpId { author: peer(200), incarnation: 1, version: 1 };
    let death = Op::Death(Claim { id, suspect: peer(1), suspect_incarnation: 1 });
    table.merge_death(now, SignedOp::new(death, [2; 64]), false);
    assert!(table.publication(&name(10), 1, peer(9)).is_none());
}
