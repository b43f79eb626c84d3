//! A durable subscriber: it has an offset (a [`Position`]), and reads on from there through all publications of a track. Each
//! publication, numbered by its *epoch*, has its own ring buffer.
//!
//! While the subscriber reads a ring, it is an ordinary local reader. At every *hole* (objects that this node lacks) and at
//! every end it looks up its position anew. It reports objects as missing, and passes to the next publication, only after the
//! other *members* (nodes on the track) were searched.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::{Ending, Need, Position};
use crate::relay::{
    Epochs, Frame, Mode, Start,
    assembler::Rope,
    epochs::{Buffer, SubscriberId},
    track::{Assembler, Read, ReaderId},
};

/// Number of publications for which a durable subscriber remembers where it left them.
const LEFT_MAX: usize = 16;

/// What a durable subscriber gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Followed {
    /// The subscriber is in this publication from now on.
    Publication(u64),
    /// An object, with its id.
    Object(u64, Rope),
    /// The objects `from..to` are missing and will not come.
    Gap(u64, u64),
    /// The publication has come to its end.
    Complete,
    /// The publisher was interrupted, or its node vanished and the track was published anew. An unknown number of objects
    /// may be missing.
    BrokenOff,
    /// No member knows the subscriber's position: its publication is forgotten, or never reached that position. Objects
    /// or whole publications may be missing.
    Forgotten,
    /// The subscriber has skipped a publication, or a part of one, whose members were unreachable.
    PassedOver,
    /// The subscriber begins after a publication that had ended before it subscribed. Only its position has changed.
    Placed,
}

/// The result of one step of a durable subscriber.
enum Step {
    Give(Followed),
    Again,
    Wait(Option<Need>),
}

/// Which publication a subscriber reads first. It gets every publication that has begun since it subscribed in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum First {
    /// The one in which a subscriber with this start would begin.
    AsSubscriber(Start),
    /// No publication from before it subscribed.
    New,
    /// The oldest of which a member has objects.
    Held,
}

/// The state of one durable subscriber. Pass the same [`Epochs`] to every call.
#[derive(Debug)]
pub struct Follow<B> {
    subscriber: SubscriberId,
    joined: Instant,
    /// When the subscriber first subscribed, possibly at an earlier run of the node; `None` if an `Instant` cannot reach that far
    /// back.
    subscribed_at: Option<Instant>,
    first: First,
    /// The next object to deliver.
    next: Position,
    /// The publication that was last announced by [`Followed::Publication`].
    announced: Option<u64>,
    /// Whether the subscriber wants the oldest object that is kept. Earlier objects are then no gap.
    wants_oldest: bool,
    /// Whether the oldest object is the oldest one in the publisher's *store* (its copy on disk), rather than the oldest that
    /// members hold.
    begins_in_store: bool,
    /// Where the subscriber left recent publications. The tree returns to one if the origin of a greater epoch dies.
    left: VecDeque<Position>,
    /// The publication from which on the subscriber has received everything that this node then knew of.
    anchor: u64,
    /// The number of publications that this node had heard of at the last check for skipped ones.
    heard: u64,
    reading: Option<(B, ReaderId)>,
    /// The generation of the current ring when `reading` was looked up. After a change, the tree may fill another ring.
    generation: Option<u64>,
    assembler: Assembler,
    /// Objects that were taken from the ring, and not delivered yet.
    ahead: VecDeque<(u64, Rope)>,
    /// Whether the subscriber has begun a wait that needs other members.
    needs_search: bool,
}

impl<B: Buffer> Follow<B> {
    /// Adds a durable subscriber that begins at `position`, or else as a subscriber with `start` does. `wall_ms` is the Unix
    /// time.
    pub fn join(now: Instant, wall_ms: u64, epochs: &mut Epochs<B>, position: Option<Position>, start: Start) -> Self {
        let wants_oldest = position.is_none() && start == Start::Oldest;
        let first = if position.is_some() || wants_oldest { First::Held } else { First::AsSubscriber(start) };
        let subscriber = match first {
            First::AsSubscriber(start) => epochs.join(now, start, None),
            First::New | First::Held => epochs.join_at_position(now),
        };
        let next = position.unwrap_or(Position::new(Position::FIRST.epoch, wall_ms));
        let waited_ms = if next.is_before_all() { wall_ms.saturating_sub(next.id) } else { 0 };
        Self {
            subscriber,
            joined: now,
            subscribed_at: now.checked_sub(Duration::from_millis(waited_ms)),
            first,
            next,
            announced: None,
            wants_oldest,
            begins_in_store: false,
            left: VecDeque::new(),
            anchor: next.epoch,
            heard: epochs.archive.heard,
            reading: None,
            generation: None,
            assembler: Assembler::default(),
            ahead: VecDeque::new(),
            needs_search: false,
        }
    }

    /// Makes [`Start::Oldest`] reach back as far as the publisher's store does. Call it before the first item is read.
    pub const fn begin_in_store(&mut self) {
        self.begins_in_store = true;
    }

    const fn skips_store(&self) -> bool {
        self.wants_oldest && !self.begins_in_store
    }

    /// The first object from `id` on that this node can deliver to the subscriber.
    fn first_readable(&self, buffer: &B, id: u64) -> Option<u64> {
        buffer.with(|track| if self.skips_store() { track.first_held(id) } else { track.first_readable(id) })
    }

    /// The subscriber's id among the local subscribers.
    #[must_use]
    pub const fn id(&self) -> SubscriberId {
        self.subscriber
    }

    /// The position after everything that was delivered.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.next
    }

    /// The ring that the subscriber reads, and whose new objects it waits for.
    #[must_use]
    pub fn buffer(&self) -> Option<&B> {
        self.reading.as_ref().map(|(buffer, _)| buffer)
    }

    /// Returns and clears whether the [`Replica`](crate::mesh::Replica) has new work for this subscriber.
    pub fn take_needs_search(&mut self) -> bool {
        std::mem::take(&mut self.needs_search)
    }

    /// Removes the subscriber.
    pub fn part(&mut self, now: Instant, epochs: &mut Epochs<B>) {
        self.close_reader(now);
        epochs.part(now, self.subscriber);
    }

    /// The next object that was already taken from the ring. Cheaper than [`Follow::next`].
    pub fn next_ahead(&mut self) -> Option<Followed> {
        let (id, payload) = self.ahead.pop_front()?;
        self.advance(id.saturating_add(1));
        self.wants_oldest = false;
        Some(Followed::Object(id, payload))
    }

    /// The next item; `None` if the subscriber must wait. Everything that was delivered before counts as consumed.
    pub fn next(&mut self, now: Instant, epochs: &mut Epochs<B>) -> Option<Followed> {
        loop {
            let step = match self.next_ahead() {
                Some(object) => Step::Give(object),
                None => self.step(now, epochs),
            };
            epochs.archive.set_position(self.subscriber, self.next, self.skips_store());
            match step {
                Step::Give(followed) => {
                    epochs.archive.set_wait(self.subscriber, None);
                    return Some(followed);
                }
                Step::Again => {}
                Step::Wait(need) => {
                    self.needs_search |= epochs.archive.set_wait(self.subscriber, need.map(|need| (need, self.next)));
                    return None;
                }
            }
        }
    }

    fn step(&mut self, now: Instant, epochs: &mut Epochs<B>) -> Step {
        if let First::AsSubscriber(start) = self.first {
            return self.begin(epochs, start);
        }
        if self.has_passed_over(epochs) {
            return Step::Give(Followed::PassedOver);
        }
        let at = self.next;
        let Some(id) = at.id() else {
            return self.pass_to_successor(epochs, at);
        };
        if self.announced.replace(at.epoch) != Some(at.epoch) {
            return Step::Give(Followed::Publication(at.epoch));
        }
        match self.reading.clone() {
            Some((buffer, reader)) => self.read(now, epochs, &buffer, reader, id),
            None => self.look_up(now, epochs, at),
        }
    }

    /// Whether this node has just heard of a publication that belongs before the subscriber's present one. The subscriber does
    /// not go back for it, since a position could not say which publications it has read.
    fn has_passed_over(&mut self, epochs: &Epochs<B>) -> bool {
        let archive = &epochs.archive;
        if self.heard == archive.heard && self.announced == Some(self.next.epoch) {
            return false;
        }
        if self.wants_oldest || !archive.precedes(self.anchor, self.next.epoch) {
            self.anchor = self.next.epoch;
        }
        let heard = std::mem::replace(&mut self.heard, archive.heard);
        let mut news = archive.new_before(self.next.epoch, heard);
        !self.wants_oldest
            && news
                .any(|epoch| archive.precedes(self.anchor, epoch) || archive.has_begun_since(epoch, self.subscribed_at))
    }

    /// Finds the first position of a durable subscriber that started without one.
    fn begin(&mut self, epochs: &mut Epochs<B>, start: Start) -> Step {
        let step = if !matches!(start, Start::Id(_)) && self.is_at_new_beginning(epochs) {
            // This node may have missed publications before that one, so the subscriber advances to it as it would from any other
            // publication.
            Step::Again
        } else if let Some((buffer, reader)) = epochs.take_reader(self.subscriber) {
            self.next = Position::new(buffer.epoch(), buffer.with(|track| track.reader_id(reader)));
            self.generation = epochs.current(self.subscriber).is_none().then_some(epochs.generation);
            self.reading = Some((buffer, reader));
            Step::Again
        } else if let Some(ended) = epochs.buffer() {
            self.next = Position::after(ended.epoch());
            Step::Give(Followed::Placed)
        } else {
            return Step::Wait(None);
        };
        self.first = First::New;
        epochs.set_has_position(self.subscriber);
        step
    }

    /// Whether the subscriber's first reader waits at the beginning of a publication that has begun since it subscribed.
    fn is_at_new_beginning(&self, epochs: &Epochs<B>) -> bool {
        let Some((buffer, reader)) = epochs.current(self.subscriber) else { return false };
        epochs.archive.has_begun_since(buffer.epoch(), self.subscribed_at)
            && buffer.with(|track| track.reader_id(*reader)) == 0
    }

    fn read(&mut self, now: Instant, epochs: &Epochs<B>, buffer: &B, reader: ReaderId, id: u64) -> Step {
        buffer.ack(now, reader, id);
        let (read, skips) =
            buffer.with(|track| (track.read(reader), track.mode() == Mode::Live && track.keep().is_none()));
        match read {
            Read::Frame(Frame::Chunk(chunk)) => self.ahead.extend(self.assembler.take_ropes(&chunk)),
            // On a plain live track a durable subscriber skips as every subscriber does.
            Read::Frame(Frame::Gap { from, to }) if skips && buffer.with(|track| track.end() != Some(to)) => {
                self.advance(to);
                return Step::Give(Followed::Gap(from, to));
            }
            Read::Wait if self.generation == Some(epochs.generation) && Self::may_grow(epochs, buffer, id) => {
                return self.wait_for_object(now, epochs, buffer);
            }
            Read::Frame(Frame::Gap { .. }) | Read::Wait | Read::Ended | Read::CutOff => self.close_reader(now),
            Read::Frame(_) => {}
        }
        Step::Again
    }

    /// Waits for the tree. A position beyond the ring is checked at the origin, or the objects up to it would pass unseen.
    fn wait_for_object(&mut self, now: Instant, epochs: &Epochs<B>, buffer: &B) -> Step {
        let at = self.next;
        if at.id <= buffer.with(|track| track.ring().next().id) {
            return Step::Wait(Some(Need::Newer));
        }
        if !epochs.archive.is_answered(self.subscriber, at) {
            return Step::Wait(Some(Need::Hole));
        }
        match epochs.archive.origin_next(self.subscriber, at, self.joined) {
            Some(next) if next < at.id => self.rewind(now, next),
            _ => Step::Wait(Some(Need::Newer)),
        }
    }

    /// Corrects a position that its publication has never reached.
    fn rewind(&mut self, now: Instant, id: u64) -> Step {
        self.close_reader(now);
        self.next.id = id;
        Step::Give(Followed::Forgotten)
    }

    /// Whether the tree may still bring object `id` of `buffer`.
    fn may_grow(epochs: &Epochs<B>, buffer: &B, id: u64) -> bool {
        if epochs.buffer().is_none_or(|current| current.epoch() != buffer.epoch()) {
            return false;
        }
        if epochs.archive.is_superseded(buffer.epoch(), None) {
            return false;
        }
        let extent = epochs.archive.extent(buffer.epoch(), Some(buffer));
        extent.ending.is_none() || id < extent.next
    }

    /// Decides what follows at `at`, which lies within a publication.
    fn look_up(&mut self, now: Instant, epochs: &mut Epochs<B>, at: Position) -> Step {
        let buffer = epochs.stored(at.epoch).cloned();
        let extent = epochs.archive.extent(at.epoch, buffer.as_ref());
        let mut resumes_at = extent.next;
        if let Some(buffer) = &buffer {
            let (held, ring_next) =
                (self.first_readable(buffer, at.id), buffer.with(|track| track.ring().verified().id));
            let may_grow = Self::may_grow(epochs, buffer, at.id);
            if held == Some(at.id) || may_grow && at.id >= ring_next {
                self.open_reader(now, epochs, buffer, at.id);
                return Step::Again;
            }
            match held {
                Some(held) => resumes_at = held,
                None if may_grow => resumes_at = resumes_at.min(ring_next),
                None => {}
            }
        }
        if at.id < resumes_at {
            return self.pass_hole(now, epochs, at, resumes_at);
        }
        if extent.ending.is_some() && at.id > extent.next {
            return self.rewind(now, extent.next);
        }
        let followed = match extent.ending {
            Some(Ending::Complete) => Followed::Complete,
            Some(Ending::Interrupted) => Followed::BrokenOff,
            None if self.successor(epochs, at.epoch).is_none() => {
                // Discard earlier answers: they will be out of date by the time that a later publication appears.
                epochs.archive.remove_waiter(self.subscriber);
                return Step::Wait(Some(Need::Newer));
            }
            // Another member may have further objects, or the end.
            None if !epochs.archive.is_answered(self.subscriber, at) => return Step::Wait(Some(Need::Hole)),
            None if buffer
                .is_some_and(|buffer| buffer.with(|track| track.waits_in_store() && track.newest() == at.id)) =>
            {
                Followed::Complete
            }
            None => Followed::BrokenOff,
        };
        epochs.close_readers_up_to(now, self.subscriber, at.epoch);
        self.leave(epochs, if extent.ending.is_some() { Position::after(at.epoch) } else { at });
        if self.wants_oldest { Step::Again } else { Step::Give(followed) }
    }

    /// Reports the objects from `at` to `resumes_at` as missing, once no other member has them either.
    fn pass_hole(&mut self, now: Instant, epochs: &mut Epochs<B>, at: Position, resumes_at: u64) -> Step {
        if !epochs.archive.is_searched(self.subscriber, Position::new(at.epoch, resumes_at)) {
            return Step::Wait(Some(Need::Hole));
        }
        self.advance(resumes_at);
        // A reader keeps the object after the gap from expiring, which would make a second gap.
        if let Some(buffer) = epochs.stored(at.epoch).cloned()
            && self.first_readable(&buffer, resumes_at) == Some(resumes_at)
        {
            self.open_reader(now, epochs, &buffer, resumes_at);
        }
        if self.wants_oldest { Step::Again } else { Step::Give(Followed::Gap(at.id, resumes_at)) }
    }

    fn pass_to_successor(&mut self, epochs: &mut Epochs<B>, at: Position) -> Step {
        if !at.is_before_all() && self.left_at(at.epoch).is_none() && epochs.archive.has_forgotten(at.epoch) {
            if !epochs.archive.is_answered(self.subscriber, at) {
                return Step::Wait(Some(Need::Successor));
            }
            self.leave(epochs, at);
            return Step::Give(Followed::Forgotten);
        }
        let Some(next) = self.successor(epochs, at.epoch) else {
            return Step::Wait(Some(Need::Newer));
        };
        if !epochs.archive.is_answered(self.subscriber, at) {
            return Step::Wait(Some(Need::Successor));
        }
        epochs.archive.remove_waiter(self.subscriber);
        // A publication that began after the subscription is delivered from its beginning.
        if epochs.has_reader(self.subscriber, next.epoch)
            || epochs.archive.has_begun_since(next.epoch, self.subscribed_at)
        {
            self.wants_oldest = false;
        }
        let is_after_publication = !at.is_before_all() && !self.wants_oldest;
        if is_after_publication && self.left_at(at.epoch).is_none() {
            self.leave(epochs, at);
        }
        self.next = next;
        let skips_beginning = next.id > 0 && self.left_at(next.epoch).is_none();
        if is_after_publication && (skips_beginning || epochs.archive.has_unreported_between(at.epoch, next.epoch)) {
            return Step::Give(Followed::PassedOver);
        }
        Step::Again
    }

    /// Where the subscriber continues after the publication `epoch`, as far as this node knows.
    fn successor(&self, epochs: &Epochs<B>, epoch: u64) -> Option<Position> {
        let has_begun = !self.next.is_before_all() && !self.wants_oldest;
        for later in epochs.archive.after(epoch) {
            if self.left_at(later).is_none() && (has_begun || self.may_be_first(epochs, later)) {
                return Some(Position::new(later, 0));
            }
        }
        // Whatever its place in the order, a publication comes next if it is running, or began while this subscriber was there.
        let buffer = epochs.buffer().filter(|buffer| buffer.epoch() != epoch)?;
        let current = buffer.epoch();
        let is_new = epochs.has_reader(self.subscriber, current);
        if !is_new && epochs.archive.live != Some(current) {
            return None;
        }
        let entry = match self.left_at(current) {
            Some(left) => left,
            // The subscriber may have read any part of that publication before its restart.
            None if !is_new && epochs.archive.precedes(current, epoch) => {
                Position::new(current, buffer.with(|track| track.ring().newest()))
            }
            None => Position::new(current, 0),
        };
        if entry.id().is_some() { Some(entry) } else { None }
    }

    fn may_be_first(&self, epochs: &Epochs<B>, epoch: u64) -> bool {
        let is_held = epochs.stored(epoch).is_some() || epochs.archive.is_offered(epoch);
        epochs.archive.has_begun_since(epoch, self.subscribed_at) || self.first == First::Held && is_held
    }

    /// The position at which this subscriber has left the publication `epoch`.
    fn left_at(&self, epoch: u64) -> Option<Position> {
        self.left.iter().find(|left| left.epoch == epoch).copied()
    }

    /// Leaves a publication. If the subscriber had gone back to it, the position returns to the furthest one.
    fn leave(&mut self, epochs: &Epochs<B>, at: Position) {
        let mut furthest = at.epoch;
        for left in &self.left {
            if epochs.archive.precedes(furthest, left.epoch) {
                furthest = left.epoch;
            }
        }
        self.left.push_front(at);
        self.left.truncate(LEFT_MAX);
        self.next = Position::after(furthest);
    }

    /// Moves the position to `id`, but never back: the header of a video has smaller ids than its first frame.
    fn advance(&mut self, id: u64) {
        self.next.id = self.next.id.max(id);
    }

    fn open_reader(&mut self, now: Instant, epochs: &mut Epochs<B>, buffer: &B, id: u64) {
        self.reading = Some((buffer.clone(), epochs.open_for(now, self.subscriber, buffer, Start::Id(id))));
        self.generation = Some(epochs.generation);
        epochs.close_readers_up_to(now, self.subscriber, buffer.epoch());
    }

    fn close_reader(&mut self, now: Instant) {
        if let Some((buffer, reader)) = self.reading.take() {
            buffer.close(now, reader);
        }
    }
}
