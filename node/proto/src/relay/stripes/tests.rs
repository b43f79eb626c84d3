use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};

use super::*;
use crate::relay::{
    Decoder, Feed, FrameError, Mode, Start, Terms, TrackConfig,
    frame::{self, Chunk},
};

const PARENT: u8 = 0;

fn peer(number: u8) -> PeerId {
    PeerId::from_key_bytes([number; 32])
}

/// A track of tiny, middling and large objects.
fn track(rng: &mut fastrand::Rng) -> Track {
    let mut track = Track::new_origin(TrackConfig::default(), Mode::Live);
    while track.ring().bytes() < 6_000_000 {
        let longest = [40, 3_000, 3_000, 200_000][rng.usize(..4)];
        track.publish(Instant::now(), &vec![rng.u8(..); rng.usize(..longest)]);
    }
    track.finish();
    track
}

/// What a child reads from its parent. With `has_stubs`, the chunks of every third object are left out.
fn stream(track: &mut Track, has_stubs: bool) -> VecDeque<Frame> {
    let mut frames = VecDeque::new();
    let mut index = 0;
    Feed::new(Instant::now(), track, 1, Start::Oldest).fill(track, usize::MAX, |frame| {
        frames.push_back(match &frame {
            Frame::Chunk(chunk) if has_stubs && chunk.id % 3 == 0 => {
                index = if chunk.first { 0 } else { index + 1 };
                Frame::Stub(Stub::of(index, chunk))
            }
            _ => frame,
        });
    });
    frames
}

fn encoded(frames: impl IntoIterator<Item = Frame>) -> BytesMut {
    let mut bytes = BytesMut::new();
    frames.into_iter().for_each(|frame| frame.encode(&mut bytes));
    bytes
}

fn merger(mode: Mode, lenders: u8) -> Merger {
    let mut merger = Merger::new(peer(PARENT), Terms { mode, ..Terms::default() });
    (PARENT..=lenders).for_each(|lender| merger.on_lent(peer(lender), Bytes::new()));
    merger
}

fn lent(track: &Track, stub: &Stub) -> Bytes {
    let Frame::Lent(wire) = lend(track, stub) else { unreachable!() };
    wire
}

fn chunk(id: u64) -> Chunk {
    frame::chunks(id, &[7; 1000]).next().expect("one chunk")
}

#[test]
fn the_stream_is_whole_whatever_lenders_do() {
    for seed in banyan_testkit::seeds(0..12) {
        let (mut rng, mut now) = (fastrand::Rng::with_seed(seed), Instant::now());
        let mut track = track(&mut rng);
        let (whole, mut frames) = (encoded(stream(&mut track, false)), stream(&mut track, true));
        let (mut merger, mut merged) = (merger(Mode::Reliable, 3), Vec::new());
        let mut asked: [VecDeque<Stub>; 4] = Default::default();
        for _ in 0..20_000 {
            let lender = rng.u8(..4);
            let owes = &mut asked[usize::from(lender)];
            match rng.u8(..20) {
                0 => now += Duration::from_millis(rng.u64(..600)),
                1 if lender != PARENT => {
                    owes.clear();
                    merger.on_closed(peer(lender));
                }
                2 if lender != PARENT => {
                    let wrong = owes.pop_front().map_or(0, |stub| stub.bytes as usize);
                    merger.on_lent(peer(lender), vec![1; wrong].into());
                }
                3..12 if !merger.is_full() => frames.pop_front().into_iter().for_each(|frame| merger.push(frame)),
                // The last lender never answers.
                _ if lender == 3 => {}
                _ => owes.pop_front().iter().for_each(|stub| merger.on_lent(peer(lender), lent(&track, stub))),
            }
            while let Some((to, stub)) = merger.poll_ask(now).expect("the parent has everything") {
                asked[(0..4).position(|lender| peer(lender) == to).expect("a lender")].push_back(stub);
            }
            merged.extend(std::iter::from_fn(|| merger.pop()));
        }
        assert!(encoded(merged) == whole, "seed {seed}");
    }
}

#[test]
fn what_nobody_has_is_a_gap_of_a_live_track_and_ends_the_stream_of_a_reliable_one_after_a_while() {
    let gap = Ok(Some(Frame::Gap { from: 5, to: 6 }));
    for (mode, retries, outcome) in [(Mode::Live, 0, gap), (Mode::Reliable, 15, Err(MergeError))] {
        let (mut merger, stub, mut now) = (merger(mode, 1), Stub::of(0, &chunk(5)), Instant::now());
        merger.push(Frame::Stub(stub));
        for round in 0..=retries {
            if round > 0 {
                assert_eq!(merger.poll_ask(now), Ok(None));
                now = merger.poll_timeout().expect("it tries again");
            }
            for lender in [1, PARENT] {
                assert_eq!(merger.poll_ask(now), Ok(Some((peer(lender), stub))));
                merger.on_lent(peer(lender), Bytes::new());
            }
        }
        assert_eq!(merger.poll_ask(now).map(|_| merger.pop()), outcome);
    }
}

#[test]
fn the_parent_waits_while_much_is_held_behind_a_stub() {
    for (frame, most) in [(Frame::Chunk(chunk(6)), 2100), (Frame::Stable(1), 8192)] {
        let mut merger = merger(Mode::Live, 1);
        merger.push(Frame::Stub(Stub::of(0, &chunk(5))));
        assert!(!merger.is_full());
        (0..most).for_each(|_| merger.push(frame.clone()));
        assert!(merger.is_full() && merger.pop().is_none());
    }
}

#[test]
fn a_stub_brings_in_nothing_that_a_stream_would_refuse() {
    for false_chunk in [Chunk { count: 2, ..chunk(5) }, Chunk { id: 6, ..chunk(5) }, Chunk { last: false, ..chunk(5) }]
    {
        assert_eq!(Stub::of(0, &false_chunk).verify_chunk(false_chunk.wire), None);
    }
    let decoded = |index, chunk| Decoder::default().decode(&mut encoded([Frame::Stub(Stub::of(index, &chunk))]));
    assert!(decoded(0, chunk(5)).is_ok());
    assert_eq!(decoded(1, chunk(5)), Err(FrameError::OutOfOrder { id: 5 }));
    for count in [0, 2, u32::MAX] {
        assert!(decoded(0, Chunk { count, ..chunk(5) }).is_err(), "{count}");
    }
    assert!(decoded(0, chunk(u64::MAX)).is_err());
}
