//! Who comes late begins with the header and the newest start point, through any number of relays.

use super::*;
use crate::relay::{Mark, epochs::Late, marks::HEADER_BYTES_MAX, pull::Begin};

/// A camera: a header of two objects, then groups of ten objects, the first of which is a start point.
struct Camera {
    track: Track,
    now: Instant,
}

const GROUP: u64 = 10;

fn payload(id: u64) -> Vec<u8> {
    object(id, 2_000 + 70_000 * usize::from(id % GROUP == 2))
}

impl Camera {
    fn new(mode: Mode) -> Self {
        let mut camera = Self { track: Track::new_origin(TrackConfig::default(), mode), now: Instant::now() };
        for id in 0..2 {
            camera.track.publish_marked(camera.now, &payload(id), Mark::Header);
        }
        camera
    }

    /// An object every 100 ms, up to this id.
    fn run(&mut self, to: u64) {
        for id in self.track.ring().next().id..to {
            self.now += Duration::from_millis(100);
            let mark = if id % GROUP == 2 { Mark::Start } else { Mark::Plain };
            assert_eq!(self.track.publish_marked(self.now, &payload(id), mark), id);
            self.track.handle_timeout(self.now);
        }
    }
}

/// Everything that a reader gets now: the objects, and the gaps.
fn take(track: &mut Track, reader: ReaderId) -> (Vec<u64>, Vec<(u64, u64)>) {
    let (mut assembler, mut ids, mut gaps) = (Assembler::default(), Vec::new(), Vec::new());
    loop {
        match track.read(reader) {
            Read::Frame(Frame::Chunk(chunk)) => {
                for (id, bytes) in assembler.take(&chunk) {
                    assert_eq!(bytes, payload(id), "object {id}");
                    ids.push(id);
                }
            }
            Read::Frame(Frame::Gap { from, to }) => gaps.push((from, to)),
            _ => return (ids, gaps),
        }
    }
}

/// A relay that joins now, over real frames.
fn join(now: Instant, parent: &mut Track, wants: Start) -> (Track, Begin, Feed, Pull) {
    let start = crate::relay::OpeningFrom::from(wants).into();
    let mut feed = Feed::new(now, parent, 1, start, 0);
    let mut frames = pass(&mut feed, parent).into_iter();
    let begin = Begin::read(&frames.next().expect("there is a start"), 1).expect("it is one");
    let (mut track, mut pull) = (begin.track(TrackConfig::default(), crate::relay::Integrity::None), Pull::new(1));
    for frame in frames {
        assert_eq!(pull.take(now, &mut track, frame), Ok(None), "nothing is missing");
    }
    (track, begin, feed, pull)
}

/// What a parent sends, as it comes out of the decoder.
fn pass(feed: &mut Feed, parent: &mut Track) -> Vec<Frame> {
    let mut wire = BytesMut::new();
    feed.fill(parent, usize::MAX, |frame| frame.encode(&mut wire));
    decode_all(&wire).expect("frames")
}

#[test]
fn who_comes_late_begins_with_the_header_and_the_newest_start_point() {
    for mode in [Mode::Live, Mode::Reliable] {
        let mut camera = Camera::new(mode);
        camera.run(1_235);
        let expected: Vec<u64> = (0..2).chain(1_232..1_235).collect();
        for start in [Start::Latest, Start::Newest] {
            let (reader, _) = camera.track.open_reader(camera.now, ReaderKind::Local, start);
            assert_eq!(take(&mut camera.track, reader), (expected.clone(), vec![]), "{start:?}");
        }
        // Three relays, each of which comes when the one before is there.
        let mut relays: Vec<Track> = Vec::new();
        for _ in 0..3 {
            let parent = relays.last_mut().unwrap_or(&mut camera.track);
            let (mut relay, begin, ..) = join(camera.now, parent, Start::Latest);
            assert_eq!(begin.late(), Late { latest: 1_232, newest: 1_232 });
            let (early, _) = relay.open_reader(camera.now, ReaderKind::Local, Start::Late(begin.late().latest));
            let (late, _) = relay.open_reader(camera.now, ReaderKind::Local, Start::Latest);
            assert_eq!(take(&mut relay, early), (expected.clone(), vec![]));
            assert_eq!(take(&mut relay, late), (expected.clone(), vec![]));
            relays.push(relay);
        }
    }
}

#[test]
fn a_reader_has_header_and_start_point_whenever_it_comes_while_its_node_joins() {
    // A young publication is pulled from its beginning, an older one from its newest start point.
    for (wants, start) in [(Start::Oldest, 2), (Start::Stable, 1_232)] {
        let mut camera = Camera::new(Mode::Live);
        camera.run(start + 5);
        let now = camera.now;
        let frames = pass(&mut Feed::new(now, &mut camera.track, 1, wants, 0), &mut camera.track);
        let begin = Begin::read(&frames[0], 1).expect("it is a start");
        let (mut relay, mut pull) = (begin.track(TrackConfig::default(), crate::relay::Integrity::None), Pull::new(1));
        let mut readers = Vec::new();
        for frame in &frames[1..] {
            for from in [Start::Late(begin.late().latest), Start::Latest, Start::Newest] {
                readers.push((relay.open_reader(now, ReaderKind::Local, from).0, Assembler::default(), Vec::new()));
            }
            assert_eq!(pull.take(now, &mut relay, frame.clone()), Ok(None));
            for (reader, assembler, ids) in &mut readers {
                while let Read::Frame(Frame::Chunk(chunk)) = relay.read(*reader) {
                    ids.extend(assembler.take(&chunk).map(|(id, _)| id));
                }
            }
        }
        for (reader, _, ids) in readers {
            assert_eq!(ids, (0..2).chain(start..start + 5).collect::<Vec<_>>(), "{wants:?} {reader:?}");
        }
    }
}

#[test]
fn a_long_group_is_kept_whole_and_the_one_before_goes() {
    let mut camera = Camera::new(Mode::Live);
    camera.run(13);
    // A minute without another start point: far more than the ring keeps of others.
    for id in 13..613 {
        camera.now += Duration::from_millis(100);
        camera.track.publish_marked(camera.now, &payload(id), Mark::Plain);
        camera.track.handle_timeout(camera.now);
    }
    assert_eq!(camera.track.ring().oldest(), 12);
    camera.track.publish_marked(camera.now, &payload(613), Mark::Start);
    camera.now += Duration::from_secs(10);
    camera.track.handle_timeout(camera.now);
    assert!(camera.track.ring().oldest() > 300);
    let (reader, _) = camera.track.open_reader(camera.now, ReaderKind::Local, Start::Latest);
    assert_eq!(take(&mut camera.track, reader).0, [0, 1, 613]);
}

#[test]
fn a_viewer_that_is_too_far_behind_goes_on_at_the_newest_start_point() {
    let mut camera = Camera::new(Mode::Live);
    camera.run(20);
    let (reader, _) = camera.track.open_reader(camera.now, ReaderKind::Local, Start::Latest);
    assert_eq!(take(&mut camera.track, reader).0, (0..2).chain(12..20).collect::<Vec<_>>());
    camera.run(35);
    assert_eq!(take(&mut camera.track, reader), ((20..35).collect(), vec![]), "a second and a half is not too much");
    camera.run(64);
    assert_eq!(take(&mut camera.track, reader), ((62..64).collect(), vec![(35, 62)]), "it has the header");
}

#[test]
fn an_orphan_gets_all_that_it_missed_during_a_long_repair() {
    let mut camera = Camera::new(Mode::Live);
    camera.run(64);
    let [quick, slow] = [(); 2].map(|()| camera.track.open_reader(camera.now, ReaderKind::Child, Start::Id(20)).0);
    camera.run(65);
    assert_eq!(take(&mut camera.track, quick), ((20..65).collect(), vec![]));
    camera.run(86);
    assert_eq!(take(&mut camera.track, slow), ((82..86).collect(), vec![(20, 82)]), "it has not caught up in time");
}

#[test]
fn a_source_that_restarts_has_another_header() {
    let mut camera = Camera::new(Mode::Live);
    camera.run(100);
    let (watching, _) = camera.track.open_reader(camera.now, ReaderKind::Local, Start::Latest);
    take(&mut camera.track, watching);
    camera.track.publish_marked(camera.now, &payload(100), Mark::Header);
    let (before, _) = camera.track.open_reader(camera.now, ReaderKind::Local, Start::Latest);
    assert_eq!(take(&mut camera.track, before).0, (0..2).chain(92..101).collect::<Vec<_>>());
    camera.track.publish_marked(camera.now, &payload(101), Mark::Start);
    let (after, _) = camera.track.open_reader(camera.now, ReaderKind::Local, Start::Latest);
    assert_eq!(take(&mut camera.track, after), (vec![100, 101], vec![]));
    assert_eq!(take(&mut camera.track, watching), (vec![100, 101], vec![]));
    let (mut relay, begin, ..) = join(camera.now, &mut camera.track, Start::Latest);
    let (reader, _) = relay.open_reader(camera.now, ReaderKind::Local, Start::Late(begin.late));
    assert_eq!(take(&mut relay, reader), (vec![100, 101], vec![]));
}

#[test]
fn the_newest_value_is_there_at_once_however_old_it_is() {
    let mut now = Instant::now();
    let mut feed = Track::new_origin(TrackConfig::default(), Mode::Live);
    for id in 0..5 {
        feed.publish(now, &payload(id));
        now += Duration::from_hours(1);
        feed.handle_timeout(now);
    }
    let (newest, _) = feed.open_reader(now, ReaderKind::Local, Start::Newest);
    let (latest, _) = feed.open_reader(now, ReaderKind::Local, Start::Latest);
    assert_eq!((take(&mut feed, newest).0, take(&mut feed, latest).0), (vec![4], vec![]));
    // Also at a relay that joins now, and one below it.
    let (mut first, ..) = join(now, &mut feed, Start::Latest);
    let (mut second, begin, ..) = join(now, &mut first, Start::Newest);
    assert_eq!(begin.late(), Late { latest: 5, newest: 4 });
    let (reader, _) = second.open_reader(now, ReaderKind::Local, Start::Late(begin.late().newest));
    assert_eq!(take(&mut second, reader), (vec![4], vec![]));
}

#[test]
fn a_header_that_is_too_large_is_none() {
    let now = Instant::now();
    let mut track = Track::new_origin(TrackConfig::default(), Mode::Live);
    track.publish_marked(now, &vec![0; HEADER_BYTES_MAX + 1], Mark::Header);
    track.publish_marked(now, &payload(1), Mark::Start);
    let (reader, _) = track.open_reader(now, ReaderKind::Local, Start::Latest);
    assert_eq!(take(&mut track, reader).0, [1]);
}

#[test]
fn a_pause_is_told_with_the_end() {
    let mut camera = Camera::new(Mode::Live);
    camera.run(15);
    let (mut relay, _, mut feed, mut pull) = join(camera.now, &mut camera.track, Start::Latest);
    camera.track.pause();
    for frame in pass(&mut feed, &mut camera.track) {
        assert_eq!(pull.take(camera.now, &mut relay, frame), Ok(None));
    }
    assert_eq!((relay.end(), relay.is_paused(), relay.is_interrupted()), (Some(15), true, false));
}

#[test]
fn a_header_has_no_weight_before_its_first_picture() {
    let mut camera = Camera::new(Mode::Live);
    assert_eq!(camera.track.bytes_for_rate(), 0);
    camera.run(3);
    assert_eq!(camera.track.bytes_for_rate(), camera.track.counters().bytes);
}
