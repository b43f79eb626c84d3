//! What a track holds at most, with the numbers that nodes run with.

use super::*;
use crate::relay::pull::PullError;

/// One chunk.
const OBJECT_BYTES: usize = 50_000;

#[test]
fn a_ring_of_a_live_track_holds_8_mib_and_lets_the_oldest_go_with_one_object_more() {
    let now = Instant::now();
    let mut track = Track::new_origin(TrackConfig::default(), Mode::Live);
    let fitting = RingConfig::default().bytes_max / (HEADER_BYTES + OBJECT_BYTES);
    for id in 0..fitting as u64 {
        track.publish(now, &object(id, OBJECT_BYTES));
    }
    assert_eq!(track.ring().oldest(), 0);
    track.publish(now, &object(0, OBJECT_BYTES));
    assert_eq!(track.ring().oldest(), 1);
    assert!(track.ring().bytes() <= 8 * 1024 * 1024);
}

#[test]
fn a_reliable_track_owes_8_mib_and_takes_no_object_more_until_it_is_consumed() {
    let now = Instant::now();
    let mut track = Track::new_origin(TrackConfig::default(), Mode::Reliable);
    let (reader, _) = track.open_reader(now, ReaderKind::Child, Start::Oldest);
    let mut published = 0;
    // What is consumed at once opens the window.
    for _ in 0..10 {
        while track.may_publish(OBJECT_BYTES) {
            track.publish(now, &object(published, OBJECT_BYTES));
            published += 1;
        }
        while let Read::Frame(_) = track.read(reader) {}
        track.ack(now, reader, published);
    }
    let first = std::mem::take(&mut published);
    while track.may_publish(OBJECT_BYTES) {
        track.publish(now, &object(published, OBJECT_BYTES));
        published += 1;
        assert!(published < 1_000, "no limit");
    }
    assert!((8 * 1024 * 1024 - OBJECT_BYTES..=8 * 1024 * 1024).contains(&(published as usize * OBJECT_BYTES)));
    assert!(track.ring().oldest() <= first, "it is owed");
    assert!(matches!(track.read(reader), Read::Frame(_)));
    track.ack(now, reader, first + 1);
    assert!(track.may_publish(OBJECT_BYTES));
}

#[test]
fn a_publisher_goes_on_while_the_claim_of_a_lost_child_stands() {
    let start = Instant::now();
    let at = |ms| start + Duration::from_millis(ms);
    let mut track = Track::new_origin(TrackConfig::default(), Mode::Reliable);
    let [lost, stays] = [(); 2].map(|()| track.open_reader(start, ReaderKind::Child, Start::Oldest).0);
    // The first object opens the window. The second leaves half of it empty, which shows a pace.
    for id in 0..2 {
        track.publish(at(10 * id), &object(id, OBJECT_BYTES));
        for reader in [lost, stays] {
            while let Read::Frame(_) = track.read(reader) {}
            track.ack(at(10 * id + 5), reader, id + 1);
        }
    }
    track.close_reader(at(20), lost, true);
    let mut published = 2;
    while track.may_publish_at(at(20), OBJECT_BYTES) {
        track.publish(at(20), &object(published, OBJECT_BYTES));
        published += 1;
        assert!(published < 1_000, "no limit");
    }
    while let Read::Frame(_) = track.read(stays) {}
    track.ack(at(25), stays, published);
    assert!(!track.may_publish_at(at(25), OBJECT_BYTES), "so far it may be a queue");
    assert!(track.may_publish_at(at(500), OBJECT_BYTES));
}

#[test]
fn a_parent_takes_back_sixteen_times_without_a_seal_and_not_once_more() {
    let (now, place) = (Instant::now(), Position { id: 0, chunk: 0 });
    let (mut pull, mut child) = (Pull::new_signed(1), Track::new_signed(TrackConfig::default(), Mode::Live, 0));
    let mut taken = (0..).map(|_| pull.take(now, &mut child, Frame::Retract(place)));
    assert_eq!(taken.by_ref().take_while(Result::is_ok).count(), 16);
    assert_eq!(taken.next(), Some(Err(PullError::Unsealed)));
}

#[test]
fn an_object_that_is_larger_than_a_live_ring_is_there_until_the_next_one() {
    let now = Instant::now();
    let mut track = Track::new_origin(TrackConfig::default(), Mode::Live);
    let reader = track.open_reader(now, ReaderKind::Local, Start::Latest).0;
    for id in 0..3 {
        track.publish(now, &object(id, OBJECT_BYTES_MAX));
        track.handle_timeout(now + Duration::from_secs(60));
        let (mut assembler, mut got) = (Assembler::default(), Vec::new());
        while let Read::Frame(Frame::Chunk(chunk)) = track.read(reader) {
            got.extend(assembler.take(&chunk).map(|(id, object)| (id, object.len())));
        }
        assert_eq!(got, [(id, OBJECT_BYTES_MAX)]);
        assert!(track.ring().bytes() <= RingConfig::default().bytes_hard_max());
    }
}
