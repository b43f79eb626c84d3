//! A following program, and the checks on what it gets.

use std::fmt;

use banyan_gossip::TrackName;
use banyan_proto::relay::{
    Start,
    epochs::SubscriberId,
    history::{Followed, Position},
};

use super::{
    publisher::is_ready,
    record::{Fate, Record, Spot},
};
use crate::{queue::Nanos, world::World};

/// A follower whose position outlives the follower and its node.
#[derive(Debug)]
pub(super) struct Follower {
    number: usize,
    pub(super) host: u32,
    /// The process of the host at which the follower reads, and the follower's id there.
    session: Option<(u32, SubscriberId)>,
    stopped_until: Nanos,
    /// What the program stores, from its first object on.
    position: Option<Position>,
    /// What the checks expect next; `None` before the first object.
    next: Option<Spot>,
    /// Whether the follower was told that the publication of `next` is over.
    is_closed: bool,
    /// Whether the follower has passed over any publication.
    has_skipped: bool,
    /// The number of publications that had begun when the follower first came.
    came_after: Option<usize>,
    /// The publication that was announced last.
    announced: Option<usize>,
    /// The time of the last item, if that item was a gap in this session.
    gap_at: Option<Nanos>,
}

impl fmt::Display for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "follower {} on host {} at {:?}", self.number, self.host, self.next)
    }
}

impl Follower {
    pub(super) const fn new(number: usize, host: u32) -> Self {
        Self {
            number,
            host,
            session: None,
            stopped_until: 0,
            position: None,
            next: None,
            is_closed: false,
            has_skipped: false,
            came_after: None,
            announced: None,
            gap_at: None,
        }
    }

    /// Ends the program; it starts again at `until`.
    pub(super) fn stop(&mut self, world: &mut World, track: &TrackName, until: Nanos) {
        if is_ready(world, self.host)
            && let Some((life, place)) = self.session.take()
            && life == world.hosts[self.host as usize].life
        {
            world.say(|| format!("{self} stops"));
            world.unfollow(self.host, track, place);
            self.stopped_until = until;
        }
    }

    /// Whether the follower has passed every object that it must get.
    pub(super) fn has_caught_up(&self, record: &Record) -> bool {
        self.session.is_some() && self.next.is_none_or(|next| record.is_all_passed(next, self.is_closed))
    }

    /// Whether the follower has passed the end of the newest publication.
    pub(super) fn is_at_end(&self, record: &Record) -> bool {
        self.is_closed && self.next.is_some_and(|next| next.publication == record.newest())
    }

    pub(super) fn step(&mut self, world: &mut World, track: &TrackName, record: &mut Record) {
        let life = world.hosts[self.host as usize].life;
        self.session.take_if(|(known, _)| *known != life || world.mesh(self.host).is_none());
        if !is_ready(world, self.host) || world.now() < self.stopped_until {
            return;
        }
        let Some((_, place)) = self.session else {
            if world.rng.u8(..4) == 0 {
                world.say(|| format!("{self} begins at {:?}", self.position));
                let start = if self.position.is_some() { Start::Latest } else { Start::Oldest };
                self.session = world.follow(self.host, track, self.position, start).map(|place| (life, place));
                self.came_after.get_or_insert(record.begun());
                self.gap_at = None;
            }
            return;
        };
        // A program that reads a little at a time may be stopped between any two items.
        let count = if world.rng.u8(..4) == 0 { world.rng.usize(..3) } else { 200 };
        for (item, position) in world.read_followed(self.host, track, place, count) {
            if let Err(what) = self.take(world, record, item) {
                world.violated(&format!("{self} {what}"));
            }
            if self.next.is_some() {
                self.position = Some(position);
            }
        }
    }

    fn take(&mut self, world: &World, record: &mut Record, item: Followed) -> Result<(), String> {
        if !matches!(item, Followed::Object(..)) {
            world.say(|| format!("{self} gets {item:?}"));
        }
        let gap_at = self.gap_at.take();
        match item {
            Followed::Publication(epoch) => self.enter(record, epoch),
            Followed::Object(id, payload) => {
                let spot = Spot { publication: self.announced.ok_or("got an object without a publication")?, id };
                if self.next.is_some_and(|next| next != spot) || self.is_closed {
                    return Err(format!("got {spot:?}"));
                }
                record.deliver(world, self.host, spot, &payload.join())?;
                self.next = Some(Spot { id: id + 1, ..spot });
                Ok(())
            }
            Followed::Gap(from, to) => {
                let Some(next) = self.next else { return Ok(()) };
                if from != next.id || to <= from || to > record.objects(next.publication) || self.is_closed {
                    return Err(format!("was told of the gap {from}..{to}"));
                }
                record.lose(self.host, next, to)?;
                if gap_at.is_some_and(|at| record.demands_one_gap(self.host, at)) {
                    return Err(format!("was told of a second gap in a row, up to {to}"));
                }
                self.gap_at = Some(world.now());
                self.next = Some(Spot { id: to, ..next });
                Ok(())
            }
            Followed::Placed => Ok(()),
            Followed::PassedOver if self.has_skipped || self.is_closed => Ok(()),
            Followed::PassedOver => Err("was told of a publication that it has not passed over".to_owned()),
            Followed::Forgotten if self.is_closed => Ok(()),
            Followed::Forgotten => Err("was told that a true position is unknown".to_owned()),
            Followed::Complete | Followed::BrokenOff => self.close(record, item == Followed::Complete),
        }
    }

    fn enter(&mut self, record: &mut Record, epoch: u64) -> Result<(), String> {
        let publication = record.find(epoch).ok_or("is in a publication that nobody began")?;
        let previous = self.announced.replace(publication);
        let Some(next) = self.next else {
            // Even before its first object, a follower is owed every publication that has begun since it came.
            let owed = self.came_after.max(previous.map(|previous| previous + 1));
            self.has_skipped |= owed.is_some_and(|owed| owed < publication);
            return Ok(());
        };
        if publication == next.publication && !self.is_closed {
            return Ok(());
        }
        if publication <= next.publication || !self.is_closed {
            return Err(format!("went to publication {publication}"));
        }
        for skipped in next.publication + 1..publication {
            self.has_skipped = true;
            record.skip(self.host, (next.publication, publication), skipped)?;
        }
        self.next = Some(Spot { publication, id: 0 });
        self.is_closed = false;
        Ok(())
    }

    fn close(&mut self, record: &mut Record, is_complete: bool) -> Result<(), String> {
        let Some(next) = self.next else { return Ok(()) };
        let objects = record.objects(next.publication);
        if std::mem::replace(&mut self.is_closed, true) {
            return Err("was told of a second end".to_owned());
        }
        if is_complete {
            let is_true = record.is_finished(next.publication) && next.id == objects;
            return if is_true { Ok(()) } else { Err("was told of an end that is none".to_owned()) };
        }
        if record.fate(next.publication) == Fate::Running {
            return Err("was told that a running publication broke off".to_owned());
        }
        record.broken_off += 1;
        record.lose(self.host, next, objects)
    }
}
