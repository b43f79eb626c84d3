//! What users publish, and what hosts hold of it.

use std::time::Duration;

use banyan_gossip::TrackName;
use banyan_proto::relay::{Mark, Mode, Track, TrackConfig, epochs::YOUNG};

use super::Line;
use crate::{
    check,
    queue::{MS, Nanos},
    world::World,
};

/// Time within which the origin of a new publication hears of those who wait for it.
const HEARD: Nanos = 500 * MS;

impl World {
    pub(crate) fn begin_publication(&mut self, host: u32, track: &TrackName, epoch: u64, mode: Mode) {
        let now = self.instant();
        self.register(host, track, epoch, self.now);
        let mut ours = Track::new_origin(TrackConfig::default(), mode);
        ours.set_cut_by_rate(self.sends_pieces);
        if let Some(local) = self.track(host, track) {
            local.published = true;
            local.is_resumed = false;
            local.ended = None;
            local.epochs.begin(now, Line::new(epoch, ours));
        }
        if self.costs || self.awaits_followers {
            self.await_followers(host, track, epoch);
        }
    }

    /// Keeps the first objects of a publication for followers that take a while to come, as the program does.
    fn await_followers(&mut self, host: u32, track: &TrackName, epoch: u64) -> Option<()> {
        let (now, heard) = (self.now, self.instant() + Duration::from_nanos(HEARD));
        let expected = self.mesh(host)?.may_be_awaited(track, epoch);
        let local = self.track(host, track)?;
        local.awaited_since = Some(now);
        let mut ours = local.epochs.buffer()?.lock();
        ours.set_awaited(true);
        if expected {
            ours.expect_child(heard);
        }
        Some(())
    }

    /// Ends the wait for followers when nobody is on the way, or the publication is too old.
    pub(super) fn tend_awaited(&mut self, host: u32, track: &TrackName) -> Option<()> {
        let age = self.now - self.track(host, track)?.awaited_since?;
        let line = self.line(host, track)?.clone();
        let await_max = line.lock().await_max();
        let heard = Duration::from_nanos(HEARD) + self.mesh(host)?.propagation_delay();
        // A restarted node may not know its mesh yet.
        let is_alone = self.mesh(host)?.table().live_len() <= 1;
        let awaits_mesh = is_alone && self.track(host, track)?.is_resumed && Duration::from_nanos(age) < YOUNG;
        let is_awaited =
            awaits_mesh || line.lock().awaits_first_ack() || self.mesh(host)?.is_awaited(track, line.epoch);
        if Duration::from_nanos(age) < heard || Duration::from_nanos(age) < await_max && is_awaited {
            return None;
        }
        line.lock().set_awaited(false);
        self.track(host, track)?.awaited_since = None;
        self.stir(host, track);
        Some(())
    }

    /// Publishes the next object if the window has room. Returns its id.
    pub fn publish_object(&mut self, host: u32, track: &TrackName, length: usize) -> Option<u64> {
        self.publish_marked(host, track, length, Mark::Plain)
    }

    /// The same of an object that is a start point, or a part of the header.
    pub fn publish_marked(&mut self, host: u32, track: &TrackName, length: usize, mark: Mark) -> Option<u64> {
        let (now, virtual_now) = (self.instant(), self.now);
        let line = self.line_with_room(host, track, length)?;
        let (epoch, mut ours) = (line.epoch, line.lock());
        let (mode, id) = (ours.mode(), ours.ring().next().id);
        ours.publish_marked(now, &check::payload(epoch, id, length), mark);
        drop(ours);
        self.checks.ledger.published(virtual_now, track, epoch, mode, (id, mark));
        self.stir(host, track);
        self.after(host);
        Some(id)
    }

    /// The publication of a host, if its window has room for an object of `length` bytes.
    pub(super) fn line_with_room(&mut self, host: u32, track: &TrackName, length: usize) -> Option<Line> {
        let (now, virtual_now) = (self.instant(), self.now);
        let local = self.track(host, track).filter(|local| local.published)?;
        let line = local.epochs.buffer()?.clone();
        let may = line.lock().may_publish_at(now, length);
        local.sampled.held.set(virtual_now, !may);
        may.then_some(line)
    }

    /// The epoch that a host publishes or follows.
    #[must_use]
    pub fn epoch(&self, host: u32, track: &TrackName) -> Option<u64> {
        self.line(host, track).map(|line| line.epoch)
    }

    /// What a host's ring of an epoch holds.
    #[must_use]
    pub fn ring(&self, host: u32, track: &TrackName, epoch: u64) -> Option<(u64, u64)> {
        let (oldest, next, _) = self.line(host, track).filter(|line| line.epoch == epoch)?.bounds();
        Some((oldest, next))
    }

    /// Objects that came to running hosts, and how many of them for a second time.
    #[must_use]
    pub fn received(&self, track: &TrackName) -> (u64, u64) {
        let lines = (0..self.hosts.len() as u32).filter_map(|host| self.line(host, track));
        lines.map(|line| line.lock().counters()).fold((0, 0), |(all, twice), counters| {
            (all + counters.objects + counters.duplicates, twice + counters.duplicates)
        })
    }

    fn line(&self, host: u32, track: &TrackName) -> Option<&Line> {
        self.hosts[host as usize].process.as_ref()?.tracks.get(track)?.epochs.buffer()
    }
}
