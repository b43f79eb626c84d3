//! The claims of children that change their parent, or have yet to settle on one.

use super::*;

/// An origin with ten objects of two chunks each, and a child that has read nothing.
fn origin(now: Instant, mode: Mode) -> (Track, ReaderId) {
    let mut track = Track::new_origin(TrackConfig::default(), mode);
    let (child, _) = track.open_reader(now, ReaderKind::Child, Start::Oldest);
    for id in 0..10 {
        track.publish(now, &object(id, CHUNK_BYTES_MAX + 1));
    }
    (track, child)
}

fn read_chunks(track: &mut Track, child: ReaderId, most: usize) -> usize {
    (0..most).take_while(|_| matches!(track.read(child), Read::Frame(Frame::Chunk(_)))).count()
}

proptest! {
    #[test]
    fn a_child_that_has_moved_gets_the_rest_of_its_object_and_keeps_its_claim(sent in 0_usize..16, consumed in 1_u64..=10) {
        let now = Instant::now();
        let (mut track, child) = origin(now, Mode::Reliable);
        read_chunks(&mut track, child, sent);
        track.ack_and_park(now, child, 0);
        prop_assert_eq!(read_chunks(&mut track, child, 20), sent % 2);
        prop_assert_eq!((track.stable(), track.behind(now + Duration::from_secs(1), child)), (0, Duration::ZERO));
        track.ack(now, child, consumed);
        prop_assert_eq!(track.stable(), consumed);
    }
}

#[test]
fn a_child_of_a_live_track_is_fed_until_it_leaves() {
    let now = Instant::now();
    let (mut track, child) = origin(now, Mode::Live);
    track.ack_and_park(now, child, 0);
    assert_eq!(read_chunks(&mut track, child, 20), 20);
}

#[test]
fn the_origin_awaits_a_child_until_the_first_object_has_arrived_there() {
    let now = Instant::now();
    let (mut track, child) = origin(now, Mode::Reliable);
    read_chunks(&mut track, child, 20);
    track.ack(now, child, 0);
    assert!(track.awaits_first_ack(), "sent is not arrived");
    track.ack(now, child, 1);
    assert!(!track.awaits_first_ack());
    assert!(!origin(now, Mode::Live).0.awaits_first_ack());
}
