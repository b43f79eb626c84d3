use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn peer(number: u8) -> PeerId {
    PeerId::from_key_bytes([number; 32])
}

#[test]
fn a_single_target_is_offered_everything_at_once() {
    let now = Instant::now();
    let mut offers = Offers::new([PIECE_BYTES; 200], [peer(1)]);
    assert!(offers.handle_up(now, peer(1), PieceSet::empty(200)));
    assert_eq!([offers.poll_offer(now), offers.poll_offer(now)], [Some((peer(1), 0..200)), None]);
}

#[test]
fn each_piece_leaves_once_before_any_leaves_twice() {
    let mut now = Instant::now();
    let mut offers = Offers::new([PIECE_BYTES; 40], (0..5).map(peer));
    (0..5).for_each(|number| assert!(offers.handle_up(now, peer(number), PieceSet::empty(40))));
    let mut offered = Vec::new();
    // No target passes anything on.
    while offered.len() < 40 {
        now += Duration::from_millis(500);
        if let Some((to, pieces)) = offers.poll_offer(now) {
            offered.extend(pieces.clone());
            offers.handle_has(now, &to, pieces);
        }
    }
    assert_eq!(offered, (0..40).collect::<Vec<_>>());
}

#[test]
fn what_a_slow_peer_was_offered_goes_to_another() {
    let mut now = Instant::now();
    let mut offers = Offers::new([PIECE_BYTES], (0..2).map(peer));
    (0..2).for_each(|number| assert!(offers.handle_up(now, peer(number), PieceSet::empty(1))));
    assert_eq!([offers.poll_offer(now), offers.poll_offer(now)], [Some((peer(1), 0..1)), None]);
    now += LATE_THRESHOLD.0 * INITIAL_PIECE_TIME;
    assert_eq!([offers.poll_offer(now), offers.poll_offer(now)], [Some((peer(0), 0..1)), None]);
}

#[test]
fn a_ring_that_has_paused_is_not_fed_everywhere_at_once() {
    let mut now = Instant::now();
    let mut offers = Offers::new([PIECE_BYTES; 4], (0..20).map(peer));
    assert!(offers.handle_up(now, peer(0), PieceSet::full(4)));
    for number in 1..20 {
        assert!(offers.handle_up(now, peer(20 - number), PieceSet::empty(4)));
        now += Duration::from_millis(1);
    }
    now += LATE_THRESHOLD.0 * INITIAL_PIECE_TIME;
    let offered: Vec<PeerId> = std::iter::from_fn(|| offers.poll_offer(now)).map(|(to, _)| to).collect();
    assert_eq!(offered, [peer(19)], "the one that has waited longest");
    assert!(!offers.is_keeping_up());
    // One that does not fetch holds up no other.
    now += LATE_THRESHOLD.0 * INITIAL_PIECE_TIME;
    assert_eq!(offers.poll_offer(now).map(|(to, _)| to), Some(peer(18)));
    (1..20).for_each(|number| offers.handle_has(now, &peer(number), 0..3));
    assert!(offers.is_keeping_up());
}

#[test]
fn a_ring_that_is_updated_keeps_up_by_the_new_pieces_alone() {
    let now = Instant::now();
    let mut offers = Offers::new([PIECE_BYTES; 100], (0..3).map(peer));
    for number in 0..3 {
        assert!(offers.handle_up(now, peer(number), PieceSet::empty(100)));
        offers.handle_has(now, &peer(number), 0..90);
    }
    while let Some((to, pieces)) = offers.poll_offer(now) {
        assert_eq!(to, peer(2));
        offers.handle_has(now, &to, pieces);
    }
    offers.handle_has(now, &peer(1), 90..100);
    offers.handle_has(now, &peer(0), 90..93);
    assert!(!offers.is_keeping_up());
    offers.handle_has(now, &peer(0), 93..96);
    assert!(offers.is_keeping_up());
}

#[test]
fn who_gets_nothing_from_others_gets_all_from_the_source() {
    let mut now = Instant::now();
    let mut offers = Offers::new([PIECE_BYTES; 20], [peer(1), peer(2)]);
    assert!(offers.handle_up(now, peer(1), PieceSet::full(20)));
    assert!(offers.handle_up(now, peer(2), PieceSet::empty(20)));
    assert_eq!(offers.poll_offer(now), None);
    now += LATE_THRESHOLD.0 * INITIAL_PIECE_TIME;
    for count in 1..=20 {
        let (to, pieces) = offers.poll_offer(now).expect("more");
        assert_eq!((to, pieces.len()), (peer(2), 1));
        offers.handle_has(now, &to, pieces);
        assert_eq!(offers.have_bytes(&to), u64::from(PIECE_BYTES) * count);
    }
}

#[test]
fn what_left_with_its_peer_is_offered_again() {
    let now = Instant::now();
    let mut offers = Offers::new([10; 4], [peer(1), peer(2)]);
    assert!(offers.handle_up(now, peer(1), PieceSet::empty(4)));
    assert_eq!(offers.poll_offer(now), Some((peer(1), 0..4)));
    assert!(offers.handle_up(now, peer(2), PieceSet::empty(4)));
    assert_eq!(offers.poll_offer(now), None);
    offers.handle_down(&peer(1));
    assert_eq!(offers.poll_offer(now), Some((peer(2), 0..4)));
    offers.handle_has(now, &peer(2), 0..9);
    assert_eq!(offers.have_bytes(&peer(2)), 40);
    assert!(!offers.handle_up(now, peer(3), PieceSet::empty(5)));
}

proptest! {
    #[test]
    fn the_counts_are_those_of_the_peers(steps in prop::collection::vec((0u8..5, 0u8..4, 0u32..30, 0u32..9), 0..99)) {
        let mut now = Instant::now();
        let mut offers = Offers::new([7; 30], (0..4).map(peer));
        for (step, number, first, count) in steps {
            match step {
                0 => {
                    let mut have = PieceSet::empty(30);
                    (first..first + count).for_each(|piece| { have.insert(Piece(piece)); });
                    offers.handle_up(now, peer(number), have);
                }
                1 => offers.handle_has(now, &peer(number), first..first + count),
                2 if count == 0 => offers.handle_down(&peer(number)),
                3 => now += Duration::from_secs(u64::from(first)),
                _ => {
                    if let Some((to, pieces)) = offers.poll_offer(now) {
                        prop_assert!(!pieces.is_empty());
                        prop_assert!(pieces.into_iter().all(|piece| !offers.peers[&to].have.contains(Piece(piece))));
                    }
                }
            }
            let mut copies = BTreeMap::new();
            for peer in offers.peers.values() {
                prop_assert!(peer.have.iter().all(|piece| peer.known.contains(piece)));
                prop_assert_eq!(peer.open_bytes, 7 * u64::from(peer.known.count() - peer.have.count()));
                peer.known.iter().for_each(|piece| *copies.entry(piece.0).or_insert(0) += 1);
            }
            let expected: Vec<u16> = (0..30).map(|piece| copies.get(&piece).copied().unwrap_or(0)).collect();
            prop_assert_eq!(&*offers.copies, &expected[..]);
            let had = |piece: u32| offers.peers.values().filter(|peer| peer.have.contains(Piece(piece))).count();
            prop_assert!((0..30).all(|piece| usize::from(offers.had[piece as usize]) == had(piece)));
        }
    }
}

#[test]
fn who_is_meant_knows_of_nothing_before_it_is_offered_something() {
    let now = Instant::now();
    let mut offers = Offers::new([PIECE_BYTES; 4], [peer(1), peer(2)]);
    let counts = |offers: &Offers| [1, 2, 3].map(|number| offers.known(&peer(number)).map(PieceSet::count));
    assert_eq!((counts(&offers), offers.poll_offer(now)), ([Some(0), Some(0), None], None));
    assert!(offers.handle_up(now, peer(1), PieceSet::empty(4)));
    assert_eq!(offers.poll_offer(now), Some((peer(1), 0..1)));
    assert_eq!(
        (counts(&offers), offers.is_up(&peer(1)), offers.is_up(&peer(2))),
        ([Some(1), Some(0), None], true, false)
    );
    // It may come back; the other will not have it.
    offers.handle_down(&peer(1));
    offers.handle_out(&peer(2));
    assert_eq!(counts(&offers), [Some(0), None, None]);
}
