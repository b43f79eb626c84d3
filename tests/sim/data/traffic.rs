//! Samples of what goes out, for the mesh to fit its trees to the uplink.

use std::time::Duration;

use banyan_gossip::TrackName;
use banyan_proto::mesh::{
    Input, behind_if_blocked,
    offload::Volume,
    uplink::{Flow, SAMPLE_EVERY, TrackTraffic, Traffic},
};

use super::LocalTrack;
use crate::{
    queue::{Nanos, SECOND},
    world::World,
};

/// Interval between two reports of what was forwarded.
const REPORT_INTERVAL: Nanos = SECOND;

/// What the next sample is compared with.
#[derive(Debug, Default)]
pub(super) struct Sampled {
    /// The epoch, and what had arrived of it.
    arrived: (u64, u64),
    /// Runs while the publisher waits for its readers.
    pub(super) held: Stopwatch,
}

/// Sums the time for which a condition holds.
#[derive(Debug, Default)]
pub(super) struct Stopwatch {
    total: Nanos,
    running_since: Option<Nanos>,
}

impl Stopwatch {
    pub(super) fn set(&mut self, now: Nanos, runs: bool) {
        if let Some(since) = self.running_since.take() {
            self.total += now - since;
        }
        self.running_since = runs.then_some(now);
    }

    /// The time since the last call for which the stopwatch ran.
    fn take(&mut self, now: Nanos) -> Duration {
        self.set(now, self.running_since.is_some());
        Duration::from_nanos(std::mem::take(&mut self.total))
    }
}

impl World {
    /// Takes a sample if one is due.
    pub(super) fn sample_traffic(&mut self, host: u32) {
        let now = self.now;
        if self
            .process(host)
            .is_some_and(|process| u128::from(now - process.traffic_sampled) >= SAMPLE_EVERY.as_nanos())
        {
            self.sample_now(host);
        }
    }

    /// Before a peer's request for `track` is judged: samples the objects that the mesh has not been told of.
    pub(crate) fn weigh(&mut self, host: u32, track: &TrackName) -> Option<()> {
        self.mesh(host).filter(|mesh| mesh.weighs_before_join(track))?;
        let local = self.track(host, track)?;
        let is_news = local.epochs.buffer()?.lock().bytes_for_rate() != local.sampled.arrived.1;
        is_news.then(|| self.sample_now(host))
    }

    fn sample_now(&mut self, host: u32) {
        let now = self.now;
        let Some(process) = self.process(host) else { return };
        let period = Duration::from_nanos(now - process.traffic_sampled);
        process.traffic_sampled = now;
        let names: Vec<TrackName> = process.tracks.keys().cloned().collect();
        let tracks = names.into_iter().filter_map(|track| self.sample(host, track, period)).collect();
        self.input(host, Input::Traffic(Traffic { tracks, packages: 0 }));
    }

    /// Tells the mesh what was forwarded of a track, if that is due; it reports this to the parent.
    pub(super) fn report_forwarded(&mut self, host: u32, track: TrackName) -> Option<()> {
        let now = self.now;
        let interval =
            if self.mesh(host)?.is_light_in_large_mesh(&track) { 10 * REPORT_INTERVAL } else { REPORT_INTERVAL };
        let local = self.track(host, &track).filter(|local| now >= local.reported + interval)?;
        local.reported = now;
        let sent: Vec<_> = local.feeds.iter().map(|((child, _), feeding)| (*child, feeding.sent)).collect();
        let total = sent.iter().fold(Volume::default(), |sum, (_, volume)| sum.plus(*volume));
        let children = sent.into_iter().map(|(child, volume)| (self.peer(child), volume)).collect();
        self.input(host, Input::Forwarded { track, total, children });
        Some(())
    }

    fn sample(&mut self, host: u32, track: TrackName, period: Duration) -> Option<TrackTraffic> {
        let (now, instant) = (self.now, self.instant());
        let children = self.streams_fed(host).filter(|(of, ..)| **of == track);
        let peers: Vec<_> = children.map(|(_, child, _)| self.peer(child)).collect();
        let tree = self.mesh(host)?.tree(&track);
        let (levels, hurried) = tree.map_or((0, false), |tree| (tree.height(), tree.load().is_unpaced()));
        let LocalTrack { epochs, feeds, sampled, .. } = self.track(host, &track)?;
        let mut arrived = 0;
        if let Some(line) = epochs.buffer() {
            let mut ours = line.lock();
            ours.set_path(!feeds.is_empty(), levels);
            ours.set_at_full_speed(hurried);
            let (epoch, bytes) = std::mem::replace(&mut sampled.arrived, (line.epoch, ours.bytes_for_rate()));
            arrived = sampled.arrived.1 - if epoch == line.epoch { bytes } else { 0 };
        }
        let flows = feeds.values_mut().zip(peers).map(|(feeding, child)| {
            let ours = feeding.line.lock();
            let (behind, reach) = (ours.behind(instant, feeding.feed.reader()), ours.reach(instant));
            let blocked = feeding.blocked.take(now);
            let behind = behind_if_blocked(behind, if feeding.is_deferred { period } else { blocked }, period);
            Flow { child, bytes: std::mem::take(&mut feeding.given), behind, reach }
        });
        let flows = flows.collect();
        Some(TrackTraffic { track, arrived, held: sampled.held.take(now), flows })
    }
}
