//! The rings of kept publications, and the publisher's copy. Whole meshes are in the simulator's scenario `feed`.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName};
use banyan_testkit::fresh_seeds;
use bytes::{Bytes, BytesMut};

use super::{
    Archive, Extent, Fetch, FetchServer, Held, Holdings, Keep, Losses, Position, Replay, holdings::PUBLICATIONS_MAX,
};
use crate::relay::{
    Decoder, Frame, Mark, Mode, Pull, Start, Track, TrackConfig,
    epochs::tests::Shared,
    frame,
    track::{Assembler, Read, ReaderId, ReaderKind},
};

const SECOND: Duration = Duration::from_secs(1);

/// Mostly small objects, and some of several chunks.
fn payload(id: u64) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(id);
    let length = if rng.u8(..10) == 0 { rng.usize(60_000..200_000) } else { rng.usize(..300) };
    vec![rng.u8(..); length]
}

fn kept_origin(mode: Mode, keep: Keep) -> Track {
    let mut track = Track::new_origin(TrackConfig::default(), mode);
    track.set_keep(Some(keep));
    track
}

/// Fetches `range` from `holder` into `track`, through the wire format.
fn fetch(now: Instant, holder: &mut Track, track: &mut Track, range: (u64, u64)) {
    let mut fetch = Fetch::new(PeerId::from_key_bytes([1; 32]), 1, range);
    let mut lending = FetchServer::new(&fetch.opening(TrackName::new("t").expect("valid")));
    let mut wire = BytesMut::new();
    while lending.fill(holder, 10_000, |frame| frame.encode(&mut wire)) {}
    let mut decoder = Decoder::with_runs();
    while fetch.take(decoder.decode(&mut wire).expect("valid").expect("it has an end")).expect("valid") {}
    track.fill(now, &fetch.into_chunks(), &holder.held(now, 1));
}

/// A local reader that checks every object, and that objects and gaps leave no id out.
struct Checked {
    reader: ReaderId,
    assembler: Assembler,
    next: u64,
    got: BTreeSet<u64>,
}

impl Checked {
    fn open(now: Instant, track: &mut Track, id: u64) -> Self {
        let reader = track.open_reader(now, ReaderKind::Local, Start::Id(id)).0;
        Self { reader, assembler: Assembler::default(), next: id, got: BTreeSet::new() }
    }

    fn read(&mut self, track: &mut Track, frames: usize, seed: u64) {
        for _ in 0..frames {
            match track.read(self.reader) {
                Read::Frame(Frame::Chunk(chunk)) => {
                    for (id, object) in self.assembler.take(&chunk) {
                        assert!(id == self.next && object == payload(id), "seed {seed}: object {id}");
                        self.got.insert(id);
                        self.next += 1;
                    }
                }
                Read::Frame(Frame::Gap { from, to }) => {
                    assert_eq!(from, self.next, "seed {seed}");
                    self.next = to;
                }
                _ => return,
            }
        }
    }
}

#[test]
fn fetches_fill_any_holes_and_no_reader_loses_its_place() {
    const OBJECTS: u64 = 80;
    let now = Instant::now();
    let keep = Keep::for_time(SECOND);
    let mut holder = kept_origin(Mode::Reliable, keep);
    for id in 0..OBJECTS {
        holder.publish(now, &payload(id));
    }
    for seed in fresh_seeds(200) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut id = rng.u64(..30);
        let mut track = Track::new(TrackConfig::default(), if rng.bool() { Mode::Live } else { Mode::Reliable }, id);
        track.set_keep(Some(keep));
        let mut pull = Pull::new(1);
        let mut held = BTreeSet::new();
        while id < 60 {
            let chunks: Vec<_> = frame::chunks(id, &payload(id)).collect();
            // A gap may come in the middle of an object.
            let is_cut = rng.u8(..6) == 0;
            let count = if is_cut { rng.usize(..chunks.len()) } else { chunks.len() };
            for chunk in chunks.into_iter().take(count) {
                pull.take(now, &mut track, Frame::Chunk(chunk)).expect("in order");
            }
            let next = if is_cut { id + rng.u64(1..8) } else { id + 1 };
            if is_cut {
                pull.take(now, &mut track, Frame::Gap { from: id, to: next }).expect("in order");
            } else {
                held.insert(id);
            }
            id = next;
        }
        let mut readers: Vec<Checked> = (0..6).map(|_| Checked::open(now, &mut track, rng.u64(..OBJECTS))).collect();
        for _ in 0..6 {
            for reader in &mut readers {
                reader.read(&mut track, rng.usize(..8), seed);
            }
            let from = rng.u64(..OBJECTS);
            let to = rng.u64(from + 1..=OBJECTS);
            fetch(now, &mut holder, &mut track, (from, to));
            held.extend(from..to);
            let spans: BTreeSet<u64> = track.spans().into_iter().flat_map(|(from, to)| from..to).collect();
            assert_eq!(spans, held, "seed {seed}");
            assert_eq!(track.ring().bytes_from(0), track.ring().bytes(), "seed {seed}");
        }
        fetch(now, &mut holder, &mut track, (0, OBJECTS));
        assert_eq!(track.ring().bytes(), holder.ring().bytes(), "seed {seed}");
        readers.push(Checked::open(now, &mut track, 0));
        for reader in &mut readers {
            let from = reader.next;
            reader.read(&mut track, usize::MAX, seed);
            assert!((from..OBJECTS).all(|id| reader.got.contains(&id)), "seed {seed}");
        }
    }
}

#[test]
fn a_ring_of_small_objects_uses_its_room_and_no_more() {
    let now = Instant::now();
    for (length, held) in [(100, 1_000), (10_000, 256)] {
        let mut track = Track::new_origin(TrackConfig::default(), Mode::Live);
        for _ in 0..1_000 {
            track.publish(now, &vec![7; length]);
        }
        track.handle_timeout(now + 3_600 * SECOND);
        assert_eq!(1_000 - track.ring().oldest(), held, "objects of {length} bytes");
    }
    // Tiny objects that come one by one take much more memory than their bytes.
    let mut track = Track::new(TrackConfig::default(), Mode::Live, 0);
    let mut pull = Pull::new(1);
    for id in 0..100_000 {
        let chunk = frame::chunks(id, b"1").next().expect("one");
        pull.take(now, &mut track, Frame::Chunk(chunk)).expect("in order");
    }
    track.handle_timeout(now + 3_600 * SECOND);
    let bytes_max = TrackConfig::default().ring.bytes_max;
    assert!((bytes_max / 2..=bytes_max).contains(&track.ring().memory()));
}

#[test]
fn a_kept_publication_holds_its_time_or_its_size_within_its_room() {
    let start = Instant::now();
    let megabyte = vec![7; 1_000_000];
    for (keep, room, held) in [
        (Keep::for_time(20 * SECOND), usize::MAX, 21),
        (Keep::for_bytes(30_000_000), usize::MAX, 30),
        (Keep::for_bytes(1), usize::MAX, 8),
        (Keep::for_time(20 * SECOND), 12_500_000, 12),
    ] {
        let mut track = kept_origin(Mode::Live, keep);
        track.set_room(room, 0);
        for second in 0..50 {
            track.publish(start + second * SECOND, &megabyte);
        }
        assert_eq!(50 - track.ring().oldest(), held, "{keep:?}");
    }
}

#[test]
fn a_kept_publication_never_holds_less_than_a_plain_one() {
    let start = Instant::now();
    let later = start + 3_600 * SECOND;
    for keep in [Keep::for_time(SECOND), Keep::for_bytes(1)] {
        for (mode, length) in [(Mode::Live, 10), (Mode::Reliable, 10), (Mode::Live, 20_000), (Mode::Live, 200_000)] {
            let mut tracks = [Track::new_origin(TrackConfig::default(), mode), kept_origin(mode, keep)];
            for track in &mut tracks {
                for second in 0..400 {
                    track.publish(start + second * SECOND, &vec![7; length]);
                }
                track.handle_timeout(later);
            }
            let [plain, kept] = &mut tracks;
            assert_eq!(kept.ring().oldest(), plain.ring().oldest(), "{keep:?}, {length} bytes");
            // The same holds after a newer publication has begun.
            assert!(plain.trim(later, 1 << 20, 100) && kept.trim(later, 1 << 20, 100), "{keep:?}, {length} bytes");
            assert_eq!(kept.ring().oldest(), plain.ring().oldest(), "{keep:?}, {length} bytes");
        }
    }
}

#[test]
fn a_copy_expires_about_when_its_original_does() {
    let start = Instant::now();
    let keep = Keep::for_time(100 * SECOND);
    let mut holder = kept_origin(Mode::Live, keep);
    for second in 0..96 {
        holder.publish(start + second * SECOND, &[7; 40_000]);
    }
    let mut copy = Track::new(TrackConfig::default(), Mode::Live, 96);
    copy.set_keep(Some(keep));
    fetch(start + 96 * SECOND, &mut holder, &mut copy, (0, 96));
    assert_eq!(copy.ring().oldest(), 0);
    for track in [&mut holder, &mut copy] {
        // An ordinary share would hold them all.
        track.set_share(1 << 20);
        track.handle_timeout(start + 150 * SECOND);
    }
    assert_eq!(holder.ring().oldest(), 50);
    assert!((44..=50).contains(&copy.ring().oldest()), "{}", copy.ring().oldest());
}

#[test]
fn a_reader_that_catches_up_holds_up_nobody_until_it_has_caught_up() {
    let now = Instant::now();
    let mut track = kept_origin(Mode::Reliable, Keep::for_bytes(100_000));
    for _ in 0..10 {
        track.publish(now, &[7; 10_000]);
    }
    let reader = track.open_reader(now, ReaderKind::Child, Start::Id(0)).0;
    for _ in 0..10 {
        track.publish(now, &[7; 10_000]);
    }
    assert_eq!((track.stable(), track.ring().oldest()), (20, 0), "its objects are kept all the same");
    while track.read(reader) != Read::Wait {}
    track.publish(now, b"next");
    assert_eq!(track.stable(), 20);
}

#[test]
fn a_replay_has_the_header_and_the_newest_objects_with_their_ids() {
    let now = Instant::now();
    let megabyte = Bytes::from(vec![7; 1 << 20]);
    for (keep, first) in [(None, 82), (Some(Keep::for_bytes(50 << 20)), 52)] {
        let mut replay = Replay::new(keep);
        for id in 0..102 {
            let (payload, mark) =
                if id < 2 { ("header".into(), Mark::Header) } else { (megabyte.clone(), Mark::Plain) };
            assert_eq!(replay.push(now, payload, mark), id);
            replay.mark_sent(now);
        }
        assert_eq!(replay.stretches(), [(0, 2), (first, 102 - first)]);
        assert!(replay.sent().map(|(id, ..)| id).eq((0..2).chain(first..102)));
        while replay.has_room() {
            replay.push(now, megabyte.clone(), Mark::Plain);
        }
        assert_eq!((replay.unsent_len(), replay.sent_end()), (16, 102));
    }
}

#[test]
fn a_replay_that_begins_again_has_its_header_and_what_no_node_has_had() {
    let (now, mut replay) = (Instant::now(), Replay::new(None));
    for (payload, mark) in [("head", Mark::Header), ("sent", Mark::Start)] {
        replay.push(now, payload.into(), mark);
        replay.mark_sent(now);
    }
    replay.push(now, "unsent".into(), Mark::Plain);
    replay.begin_again();
    assert_eq!((replay.stretches(), replay.unsent_len()), (vec![(0, 0)], 2));
    replay.mark_sent(now);
    replay.mark_sent(now);
    assert!(replay.sent().eq([(0, &"head".into(), Mark::Header), (1, &"unsent".into(), Mark::Plain)]));
}

#[test]
fn a_digest_is_the_same_however_its_objects_are_cut() {
    let payload = b"the nineteen bytes.";
    for first in 0..=payload.len() {
        for second in first..=payload.len() {
            let mut digest = super::Digest::at(Position::new(7, 0));
            digest.add_pieces(7, 0, [&payload[..first], &payload[first..second], &payload[second..]]);
            assert_eq!(digest.to_string(), "7:0:1:8007106259150577382", "cut at {first} and {second}");
        }
    }
}

#[test]
fn an_object_counts_as_missing_once() {
    for seed in fresh_seeds(1) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut losses = Losses::default();
        let mut missing = BTreeSet::new();
        let mut reported = 0;
        for _ in 0..200 {
            let epoch = rng.u64(1..3);
            let from = rng.u64(..500);
            let to = from + rng.u64(..10);
            losses.add(epoch, from, to);
            missing.extend((from..to).map(|id| (epoch, id)));
            if rng.u8(..30) == 0 {
                let (gaps, further) = losses.take_unreported();
                reported += further + gaps.iter().map(|(from, to)| to - from).sum::<u64>();
                assert_eq!(reported, missing.len() as u64, "seed {seed}");
            }
        }
        assert_eq!(losses.total(), missing.len() as u64, "seed {seed}");
    }
}

#[test]
fn a_position_is_read_from_its_text() {
    for position in [Position::FIRST, Position::new(u64::MAX, 0), Position::after(7), Position::new(0, 9)] {
        assert_eq!(position.to_string().parse(), Ok(position));
    }
    for text in ["", "7", "7:", ":7", "7:-1", "a:1", "1:2:3"] {
        assert!(text.parse::<Position>().is_err(), "{text}");
    }
}

#[test]
fn a_node_remembers_a_bounded_number_of_publications_and_knows_that_it_has_forgotten_the_others() {
    let now = Instant::now();
    let mut archive = Archive::<Shared>::default();
    for epoch in 1..=PUBLICATIONS_MAX as u64 + 1 {
        archive.set_current(epoch, Some(now), false);
    }
    assert!(archive.has_forgotten(1) && !archive.has_forgotten(2));
    assert_eq!(archive.after(1).count(), PUBLICATIONS_MAX);
    assert!(archive.holdings(now, None).is_bounded());
}

#[test]
fn epochs_order_two_publications_if_a_late_answer_leaves_their_beginnings_open() {
    let now = Instant::now() + 60 * SECOND;
    // The answer says that publication 1 is 8 s old. Publication 2 began 9 s ago.
    for (asked, order) in [(now, [2, 1]), (now - 2 * SECOND, [1, 2])] {
        let mut archive = Archive::<Shared>::default();
        archive.set_current(2, Some(now - 9 * SECOND), true);
        let held = Held { age_ms: 8000, ..Held::without_objects(1, Extent::default(), Mode::Live, None) };
        archive.learn(now, asked, &Holdings(vec![held]), None);
        assert!(archive.after(Position::FIRST.epoch()).eq(order), "{order:?}");
    }
}
