//! How a track ends, and who is waited for when it begins.

use super::*;

/// Moves all that a parent has for its child.
fn flow(now: Instant, parent: &mut Track, feed: &mut Feed, child: &mut Track, pull: &mut Pull) {
    loop {
        let mut frames = Vec::new();
        feed.fill(parent, usize::MAX, |frame| frames.push(frame));
        frames.retain(|frame| !matches!(frame, Frame::Start { .. }));
        if frames.is_empty() {
            break;
        }
        for frame in frames {
            pull.take(now, child, frame).expect("a valid stream");
        }
    }
}

#[test]
fn a_reliable_track_outlasts_a_freeze_that_breaks_the_links() {
    let start = Instant::now();
    // The silence until a ping, its timeout, and as much again to wake up and connect.
    let away = 2 * (crate::mesh::PING_AFTER + crate::mesh::LINK_LOST_AFTER);
    for (mode, is_whole) in [(Mode::Reliable, true), (Mode::Live, false)] {
        let mut origin = Track::new_origin(TrackConfig::default(), mode);
        for number in 0..1_000 {
            let now = start + away * number / 1_000;
            origin.publish(now, &object(number.into(), 5_000));
            origin.handle_timeout(now);
        }
        assert_eq!(origin.ring().oldest() == 0, is_whole, "{mode:?}");
    }
}

#[test]
fn an_interrupted_track_ends_with_a_gap_for_everybody_whenever_they_come() {
    let now = Instant::now();
    for mode in [Mode::Live, Mode::Reliable] {
        let mut origin = Track::new_origin(TrackConfig::default(), mode);
        let mut relay = Track::new(TrackConfig::default(), mode, 0);
        let (reader, _) = relay.open_reader(now, ReaderKind::Local, Start::Oldest);
        let (mut feed, mut pull) = (Feed::new(now, &mut origin, 9, Start::Oldest, 0), Pull::new(1));
        for number in 0..3 {
            origin.publish(now, &object(number, 10));
        }
        flow(now, &mut origin, &mut feed, &mut relay, &mut pull);
        assert!(!relay.is_interrupted());
        origin.interrupt(now);
        flow(now, &mut origin, &mut feed, &mut relay, &mut pull);
        assert!(origin.is_interrupted() && relay.is_interrupted());
        let read = std::iter::from_fn(|| Some(relay.read(reader)));
        let after: Vec<_> = read.skip_while(|read| matches!(read, Read::Frame(Frame::Chunk(_)))).take(2).collect();
        assert_eq!(after, [Read::Frame(Frame::Gap { from: 3, to: 4 }), Read::Ended]);

        relay.ack(now, reader, 4);
        for start in [Start::Oldest, Start::Stable, Start::Id(3)] {
            let (mut feed, mut pull) = (Feed::new(now, &mut relay, 9, start, 0), Pull::new(1));
            let mut late = Track::new(TrackConfig::default(), mode, if start == Start::Oldest { 0 } else { 3 });
            flow(now, &mut relay, &mut feed, &mut late, &mut pull);
            assert!(late.is_interrupted(), "{mode:?} {start:?}");
        }
    }
}

#[test]
fn a_complete_track_is_not_interrupted_whatever_is_missing_in_it() {
    let now = Instant::now();
    let mut track = Track::new(TrackConfig::default(), Mode::Live, 0);
    assert_eq!(track.push_gap(now, 0, 5), Ok(Some((0, 5))));
    track.push(now, 1, Position { id: 5, chunk: 0 }, frame::chunks(5, b"last").next().expect("one"));
    // Another parent did not have these either.
    assert_eq!(track.push_gap(now, 4, 6), Ok(None));
    track.set_end(6);
    assert!(!track.is_interrupted());
}

#[test]
fn the_first_object_is_there_until_nobody_is_awaited_any_more() {
    let now = Instant::now();
    for mode in [Mode::Live, Mode::Reliable] {
        let config = small_config();
        let mut track = Track::new_origin(config, mode);
        track.set_awaited(true);
        let mut published = 0;
        while track.may_publish(50_000) && track.ring().bytes() < 2 * config.ring.bytes_max - 50_000 {
            track.publish(now, &object(published, 50_000));
            published += 1;
        }
        assert_eq!(track.ring().oldest(), 0);
        assert_eq!(track.may_publish(50_000), mode == Mode::Live, "nobody waits on a live track");
        let (child, from) = track.open_reader(now, ReaderKind::Child, Start::Oldest);
        assert_eq!(from, 0);
        track.set_awaited(false);
        while let Read::Frame(_) = track.read(child) {}
        track.ack(now, child, published);
        assert!(track.may_publish(50_000));
    }
}

#[test]
fn only_the_origin_of_a_reliable_track_awaits_subscribers_for_ten_seconds() {
    let origin = |mode| Track::new_origin(small_config(), mode);
    let tracks = [origin(Mode::Reliable), origin(Mode::Live), Track::new(small_config(), Mode::Reliable, 0)];
    assert_eq!(tracks.map(|track| track.await_max().as_secs()), [10, 5, 5]);
}

#[test]
fn a_relay_that_joins_while_a_subscriber_is_awaited_gets_and_keeps_the_first_object() {
    let now = Instant::now();
    let mut origin = Track::new_origin(small_config(), Mode::Reliable);
    origin.set_awaited(true);
    (0..3).for_each(|id| assert_eq!(origin.publish(now, &object(id, 10)), id));
    assert_eq!(origin.stable(), 3);
    let mut feed = Feed::new(now, &mut origin, 1, Start::Stable, 0);
    let (mut relay, mut pull) = (Track::new(small_config(), Mode::Reliable, 0), Pull::new(0));
    flow(now, &mut origin, &mut feed, &mut relay, &mut pull);
    assert_eq!((relay.ring().oldest(), relay.ring().newest(), relay.stable()), (0, 3, 0));

    origin.set_awaited(false);
    origin.publish(now, &object(3, 10));
    flow(now, &mut origin, &mut feed, &mut relay, &mut pull);
    assert_eq!(relay.stable(), 3);
}

#[test]
fn a_publisher_stays_within_the_first_window_until_a_child_comes_or_the_wait_is_over() {
    let now = Instant::now();
    for comes in [true, false] {
        let mut track = Track::new_origin(TrackConfig::default(), Mode::Reliable);
        track.set_awaited(true);
        track.expect_child(now);
        track.publish(now, &vec![0; 60_000]);
        assert!(!track.may_publish(10_000));
        if comes {
            track.open_reader(now, ReaderKind::Child, Start::Oldest);
        } else {
            assert!(track.handle_timeout(now));
        }
        assert!(track.may_publish(10_000));
    }
}
