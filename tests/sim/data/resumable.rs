//! Publications that are kept, resumed and ended. As `Core::publish` and `runtime/src/resumable.rs`.

use std::time::Duration;

use banyan_gossip::TrackName;
use banyan_proto::relay::{
    Integrity, Mark, Mode, Terms, Track, TrackConfig,
    history::{Keep, Replay},
};

use super::Line;
use crate::{
    queue::{MS, Nanos},
    world::World,
};

/// How long an ended publication is served at least.
const ENDED_LINGER: Duration = Duration::from_secs(60);
/// How long an ended publication may hide a later one with a smaller epoch.
const REPUBLISH_WAIT_MAX: Duration = Duration::from_secs(2);

/// A publication that began on an earlier process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resumption<'a> {
    pub(crate) epoch: u64,
    pub(crate) began: Nanos,
    pub(crate) replay: &'a Replay,
}

impl World {
    /// Begins a publication whose members keep `keep`. Returns its epoch; `None` if the host refuses.
    pub(crate) fn publish_kept(&mut self, host: u32, track: &TrackName, mode: Mode, keep: Option<Keep>) -> Option<u64> {
        self.tend_ended(host, track);
        let now = self.instant();
        let epoch = self
            .process(host)?
            .mesh
            .publish(now, track, Terms { mode, integrity: Integrity::None, framing: None })
            .ok()?;
        self.begin_publication(host, track, epoch, mode);
        self.track(host, track)?.epochs.buffer()?.lock().set_keep(keep);
        self.after(host);
        Some(epoch)
    }

    /// Continues a publication from its publisher's copy. Returns its epoch; `None` if the host refuses.
    pub(crate) fn resume(
        &mut self,
        host: u32,
        track: &TrackName,
        (mode, keep): (Mode, Option<Keep>),
        Resumption { epoch, began, replay }: Resumption<'_>,
    ) -> Option<u64> {
        if self.epoch(host, track) == Some(epoch) {
            return None;
        }
        let now = self.instant();
        let age = Duration::from_nanos(self.now - began);
        self.process(host)?
            .mesh
            .resume(now, track, epoch, Terms { mode, integrity: Integrity::None, framing: None }, age)
            .ok()?;
        let first = replay.sent().next().map_or(replay.sent_end(), |(id, ..)| id);
        let mut ours = Track::new_resumed_origin(TrackConfig::default(), mode, first);
        ours.set_keep(keep);
        for (id, payload, mark) in replay.sent() {
            ours.replay(now, id, payload, mark);
        }
        self.register(host, track, epoch, began);
        let resumed_at = self.now;
        let local = self.track(host, track)?;
        local.epochs.resume(now, Line::new(epoch, ours), age);
        local.published = true;
        local.is_resumed = true;
        local.ended = None;
        local.awaited_since = Some(resumed_at);
        self.after(host);
        Some(epoch)
    }

    /// Enters a publication into the host's register, and tells the track of the earlier ones.
    pub(super) fn register(&mut self, host: u32, track: &TrackName, epoch: u64, began: Nanos) -> Option<()> {
        let now = self.instant();
        self.local(host, track);
        let place = &mut self.hosts[host as usize];
        let local = place.process.as_mut()?.tracks.get_mut(track)?;
        place.register.recall(now, self.now / MS, track, epoch, &mut local.epochs);
        place.register.note_beginning(track, epoch, began / MS);
        Some(())
    }

    /// Whether a host is the origin of `epoch`.
    pub(crate) fn is_origin_of(&self, host: u32, track: &TrackName, epoch: u64) -> bool {
        let local = self.hosts[host as usize].process.as_ref().and_then(|process| process.tracks.get(track));
        local.is_some_and(|local| local.published) && self.epoch(host, track) == Some(epoch)
    }

    /// Publishes `payload` if the window has room. Returns its id.
    pub(crate) fn publish_payload(&mut self, host: u32, track: &TrackName, payload: &[u8]) -> Option<u64> {
        let line = self.line_with_room(host, track, payload.len())?;
        let id = line.lock().publish_marked(self.instant(), payload, Mark::Plain);
        self.stir(host, track);
        self.after(host);
        Some(id)
    }

    /// Ends a host's publication, at its end or as interrupted.
    pub(crate) fn end_publication(&mut self, host: u32, track: &TrackName, is_complete: bool) -> Option<()> {
        let now = self.instant();
        let mut ours = self.track(host, track)?.epochs.buffer()?.lock();
        if is_complete {
            ours.finish();
        } else {
            ours.interrupt(now);
        }
        drop(ours);
        self.stir(host, track);
        self.after(host);
        Some(())
    }

    /// Tells the mesh of the end of the own publication, and withdraws that publication when it has been served long enough.
    pub(super) fn tend_ended(&mut self, host: u32, track: &TrackName) -> Option<()> {
        let now = self.instant();
        let place = &mut self.hosts[host as usize];
        let process = place.process.as_mut()?;
        let local = process.tracks.get_mut(track).filter(|local| local.published)?;
        let line = local.epochs.buffer()?;
        let ours = line.lock();
        ours.end()?;
        place.register.note_end(track, line.epoch, &ours);
        let kept_for = ours.keep().map_or(Duration::ZERO, |keep| keep.time().unwrap_or(Duration::MAX));
        drop(ours);
        let Some(ended) = local.ended else {
            local.ended = Some(now);
            process.mesh.end_publish(now, track);
            return Some(());
        };
        let is_served = now - ended >= ENDED_LINGER.max(kept_for) && local.feeds.is_empty();
        if is_served || now - ended >= REPUBLISH_WAIT_MAX && process.mesh.other_origin(track).is_some() {
            local.give_way(now);
            process.mesh.unsubscribe(now, track);
        }
        Some(())
    }
}
