//! Which epoch a node stores, and where its pulls and subscribers begin.

use std::{cell::RefCell, rc::Rc};

use super::*;
use crate::relay::{
    Frame, TrackConfig, frame,
    ring::Position,
    track::{Read, ReaderKind},
};

const OLD: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(in crate::relay) struct Shared(u64, Rc<RefCell<Track>>);

impl Buffer for Shared {
    fn epoch(&self) -> u64 {
        self.0
    }

    fn with<T>(&self, act: impl FnOnce(&mut Track) -> T) -> T {
        act(&mut self.1.borrow_mut())
    }

    fn open(&self, now: Instant, start: Start) -> ReaderId {
        self.with(|track| track.open_reader(now, ReaderKind::Local, start).0)
    }

    fn close(&self, now: Instant, reader: ReaderId) {
        self.with(|track| track.close_reader(now, reader, false));
    }
}

const fn at(newest: u64) -> Late {
    Late { latest: newest, newest }
}

fn buffer(epoch: u64) -> Shared {
    Shared(epoch, Rc::new(RefCell::new(Track::new(TrackConfig::default(), Mode::Reliable, 0))))
}

/// A publication that began so long ago.
fn publication(epoch: u64, age: Duration) -> Publication {
    Publication { epoch, age, ended: false }
}

/// What a subscriber reads first.
fn first(epochs: &Epochs<Shared>, subscriber: SubscriberId) -> Option<Read> {
    let (buffer, reader) = epochs.current(subscriber)?;
    Some(buffer.with(|track| track.read(*reader)))
}

#[test]
fn a_smaller_epoch_begins_if_it_is_followed_and_only_then() {
    let (now, mut epochs) = (Instant::now(), Epochs::default());
    epochs.follow(now, publication(20, OLD));
    assert_eq!(epochs.buffer_of(now, 20, at(0), || buffer(20)).map(Buffer::epoch), Some(20));
    assert!(epochs.buffer_of(now, 10, at(0), || buffer(10)).is_none(), "a pull that was stopped comes late");
    epochs.follow(now, publication(10, OLD));
    assert_eq!(epochs.buffer_of(now, 10, at(0), || buffer(10)).map(Buffer::epoch), Some(10));
    assert!(epochs.buffer_of(now, 20, at(0), || buffer(20)).is_none());
    assert_eq!(epochs.buffer().map(Buffer::epoch), Some(10));
}

#[test]
fn two_pulls_of_an_epoch_share_one_line() {
    let (now, mut epochs) = (Instant::now(), Epochs::default());
    let subscriber = epochs.join(now, Start::Oldest, None);
    epochs.follow(now, publication(1, OLD));
    let buffers = [(); 2].map(|()| epochs.buffer_of(now, 1, at(0), || buffer(1)).expect("is followed").clone());
    assert!(Rc::ptr_eq(&buffers[0].1, &buffers[1].1));
    assert!(!epochs.has_newer(subscriber));
}

#[test]
fn of_too_many_epochs_the_one_being_read_stays() {
    let (now, mut epochs) = (Instant::now(), Epochs::default());
    let subscriber = epochs.join(now, Start::Oldest, None);
    let buffers: Vec<_> = (0..6).map(buffer).collect();
    buffers.iter().for_each(|buffer| epochs.begin(now, buffer.clone()));
    let readers =
        || buffers.iter().map(|buffer| buffer.with(|track| track.readers(ReaderKind::Local))).collect::<Vec<_>>();
    assert_eq!(readers(), [1, 0, 0, 1, 1, 1]);
    assert_eq!(epochs.current(subscriber).map(|(buffer, _)| buffer.0), Some(0));
    epochs.leave(now, subscriber);
    assert_eq!(epochs.current(subscriber).map(|(buffer, _)| buffer.0), Some(3));
    assert_eq!(epochs.cut_short(subscriber), 3, "two were never read, and the first one has no end");
    epochs.part(now, subscriber);
    assert_eq!(readers(), [0; 6]);
}

#[test]
fn a_pull_starts_where_the_earliest_subscriber_wants_and_goes_on_where_it_was() {
    let (now, mut epochs) = (Instant::now(), Epochs::default());
    assert_eq!(epochs.start_of(now, 1), Start::Oldest, "a relay is of use to others");
    epochs.follow(now, publication(1, OLD));
    for (wants, start) in
        [(Start::Latest, Start::Stable), (Start::Id(7), Start::Oldest), (Start::Oldest, Start::Oldest)]
    {
        epochs.join(now, wants, None);
        assert_eq!(epochs.start_of(now, 1), start);
    }
    epochs.begin(now, buffer(1));
    assert_eq!((epochs.start_of(now, 1), epochs.start_of(now, 2)), (Start::Id(0), Start::Oldest));
}

/// Whoever finds a parent late may find this node, which must have the first object then.
#[test]
fn a_young_publication_is_pulled_from_its_beginning() {
    let (now, mut epochs) = (Instant::now(), Epochs::<Shared>::default());
    epochs.join(now, Start::Latest, None);
    epochs.follow(now, publication(1, YOUNG / 2));
    assert_eq!(epochs.start_of(now, 1), Start::Oldest);
    assert_eq!(epochs.start_of(now + YOUNG / 2, 1), Start::Stable);
}

#[test]
fn the_beginning_is_skipped_only_for_subscribers_that_came_after_it() {
    let (base, age) = (Instant::now(), YOUNG / 2);
    for (wants, late) in [(Start::Latest, Start::Stable), (Start::Newest, Start::Newest)] {
        for (waited, start) in [(age / 2, late), (age * 2, Start::Oldest)] {
            let mut epochs = Epochs::<Shared>::default();
            epochs.join(base, wants, None);
            epochs.follow(base + waited, publication(1, age));
            epochs.set_skips_beginning(true);
            assert_eq!(epochs.start_of(base + waited, 1), start);
        }
    }
}

/// A parent's ring of a publication: of ten objects it holds those from `oldest` on.
fn held(epoch: u64, oldest: u64, mode: Mode) -> Shared {
    let mut track = Track::new(TrackConfig::default(), mode, oldest);
    for id in oldest..10 {
        let chunk = frame::chunks(id, b"object").next().expect("one");
        track.push(Instant::now(), 1, Position { id, chunk: 0 }, chunk);
    }
    Shared(epoch, Rc::new(RefCell::new(track)))
}

#[test]
fn whoever_came_before_a_publication_began_gets_all_of_it_or_is_told() {
    let (base, second) = (Instant::now(), Duration::from_secs(1));
    for (wants, mode) in [(Start::Latest, Mode::Live), (Start::Latest, Mode::Reliable), (Start::Oldest, Mode::Live)] {
        for oldest in [0, 3] {
            let mut epochs = Epochs::default();
            let before = epochs.join(base, wants, None);
            let after = epochs.join(base + 3 * second, Start::Latest, None);
            // It began two seconds after the one came, and one before the other did.
            let now = base + 4 * second;
            epochs.follow(now, publication(1, 2 * second));
            epochs.buffer_of(now, 1, at(10), || held(1, oldest, mode)).expect("is followed");
            match first(&epochs, before) {
                Some(Read::Frame(Frame::Chunk(chunk))) => assert_eq!((chunk.id, oldest), (0, 0)),
                read => assert_eq!(read, Some(Read::Frame(Frame::Gap { from: 0, to: 3 }))),
            }
            assert_eq!(first(&epochs, after), Some(Read::Wait));
        }
    }
}

#[test]
fn a_subscriber_that_comes_between_two_publications_waits_for_the_next_one() {
    let (now, mut epochs) = (Instant::now(), Epochs::default());
    let early = epochs.join(now, Start::Latest, None);
    epochs.follow(now, Publication { ended: true, ..publication(1, OLD) });
    let buffer = epochs.buffer_of(now, 1, at(10), || held(1, 0, Mode::Live)).expect("is followed").clone();
    buffer.with(|track| track.set_end(10));
    let late = epochs.join(now, Start::Latest, None);
    let reads_all = epochs.join(now, Start::Oldest, None);
    assert!(epochs.current(early).is_none() && epochs.current(late).is_none());
    assert!(matches!(first(&epochs, reads_all), Some(Read::Frame(_))));
    epochs.begin(now, held(2, 0, Mode::Live));
    for subscriber in [early, late] {
        assert!(matches!(first(&epochs, subscriber), Some(Read::Frame(Frame::Chunk(chunk))) if chunk.id == 0));
    }
}

#[test]
fn a_new_subscriber_passes_over_a_publication_that_has_ended_and_has_a_successor() {
    let now = Instant::now();
    for (has_ended, latest, begins_in) in [(true, Some(2), 2), (true, Some(1), 1), (true, None, 1), (false, Some(2), 1)]
    {
        let (mut epochs, buffer) = (Epochs::default(), held(1, 0, Mode::Reliable));
        if has_ended {
            buffer.with(|track| track.set_end(10));
        }
        epochs.begin(now, buffer);
        let subscriber = epochs.join(now, Start::Newest, latest);
        epochs.begin(now, held(2, 0, Mode::Reliable));
        assert_eq!(epochs.current(subscriber).map(|(buffer, _)| buffer.0), Some(begins_in), "{has_ended} {latest:?}");
        assert_eq!(epochs.cut_short(subscriber), 0);
    }
}

#[test]
fn the_oldest_object_is_the_first_one_where_nothing_may_be_missing() {
    let now = Instant::now();
    for (mode, ended, told) in [
        (Mode::Reliable, false, true),
        (Mode::Reliable, true, true),
        (Mode::Live, true, true),
        (Mode::Live, false, false),
    ] {
        let buffer = held(1, 3, mode);
        if ended {
            buffer.with(|track| track.set_end(10));
        }
        let mut epochs = Epochs::default();
        epochs.follow(now, Publication { ended, ..publication(1, OLD) });
        let early = epochs.join(now, Start::Oldest, None);
        epochs.buffer_of(now, 1, at(10), || buffer).expect("is followed");
        let late = epochs.join(now, Start::Oldest, None);
        for subscriber in [early, late] {
            let gap = first(&epochs, subscriber) == Some(Read::Frame(Frame::Gap { from: 0, to: 3 }));
            assert_eq!(gap, told, "{mode:?} {ended}");
        }
    }
}
