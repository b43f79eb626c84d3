//! Samples the outgoing traffic to other machines. The mesh uses the samples to fit its trees to the uplink.
//!
//! A track is *light* if it sends less than 16 kB/s to each child, and otherwise *heavy*.

use std::time::{Duration, Instant};

use banyan_gossip::TrackName;
use banyan_proto::mesh::{
    self, behind_if_blocked,
    uplink::{Flow, SAMPLE_EVERY, TrackTraffic, Traffic},
};
use banyan_tree::Tree;

use super::{Core, LocalTrack, idle::MANY_TRACKS};

/// A light track is omitted from the samples once it has been idle for this long.
const IDLE_SAMPLE_TIME: Duration = Duration::from_millis(2_500);
/// Interval between samples while the mesh is large, all tracks have a low rate, and no connection is blocked.
const SLOW_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between samples grows by [`SAMPLE_EVERY`] for every this many tracks in a sample, but at most twice. The mesh
/// would mistake a longer interval for a pause of this node.
const TRACKS_PER_INTERVAL: usize = 200;

impl Core {
    /// Takes a sample if one is due.
    pub(super) fn sample_traffic(&mut self, now: Instant, all_slow: bool) {
        let is_blocked =
            |local: &LocalTrack| local.idle.is_none() && local.sent.values().any(|sent| sent.blocked.is_running());
        let passed = now.saturating_duration_since(self.traffic_sampled);
        if passed >= SLOW_SAMPLE_INTERVAL
            || passed >= SAMPLE_EVERY + self.sample_pause() && (!all_slow || self.tracks.values().any(is_blocked))
        {
            self.sample_now(now);
        }
    }

    /// The minimum time between two samples. It is zero unless a sample has hundreds of tracks.
    fn sample_pause(&self) -> Duration {
        SAMPLE_EVERY * (self.sampled_tracks / TRACKS_PER_INTERVAL).min(2) as u32
    }

    /// Samples the objects that the mesh has not been told of. Called before the mesh decides on a peer's request for `track`.
    pub(in crate::core) fn sample_before_join(&mut self, track: &TrackName) {
        if self.traffic_sampled.elapsed() < self.sample_pause() {
            return;
        }
        let Some(local) = self.tracks.get_mut(track).filter(|_| self.mesh.weighs_before_join(track)) else { return };
        if local.published.as_ref().is_some_and(|buffer| buffer.lock().bytes_for_rate() != local.sampled.1) {
            local.idle = None;
            self.sample_now(Instant::now());
        }
    }

    fn sample_now(&mut self, now: Instant) {
        let period = now.saturating_duration_since(std::mem::replace(&mut self.traffic_sampled, now));
        let mesh = &self.mesh;
        let has_many = self.tracks.len() > MANY_TRACKS;
        let busy =
            self.tracks.iter_mut().filter(|(_, local)| local.idle.is_none() || now < local.active.0 + IDLE_SAMPLE_TIME);
        let mut tracks: Vec<TrackTraffic> = Vec::new();
        for (track, local) in busy.filter(|(_, local)| !has_many || local.shared.buffer().is_some()) {
            tracks.push(local.sample(now, period, track, mesh.tree(track)));
            for (child, sent) in &local.sent {
                sent.limit(mesh.rate_max_for(now, track, child));
            }
        }
        self.sampled_tracks = tracks.len();
        self.meters.track_egress.inc_by(tracks.iter().map(|carried| self.bytes_to_other_sites(carried)).sum());
        let packages = self.bulk_pace.take_sent();
        self.mesh.handle_input(now, mesh::Input::Traffic(Traffic { tracks, packages }));
    }

    /// The bytes of a sample that went to other sites.
    fn bytes_to_other_sites(&self, carried: &TrackTraffic) -> u64 {
        carried.flows.iter().filter(|flow| self.is_in_other_site(&flow.child)).map(|flow| flow.bytes).sum()
    }
}

impl LocalTrack {
    /// Whether any child is on another machine.
    pub(super) fn has_remote_child(&self) -> bool {
        self.feeds.values().any(|feeding| feeding.remote)
    }

    fn sample(&mut self, now: Instant, period: Duration, track: &TrackName, tree: Option<&Tree>) -> TrackTraffic {
        let (mut arrived, mut held) = (0, Duration::ZERO);
        let mut is_served = false;
        if let Some(buffer) = self.shared.buffer() {
            let (epoch, bytes, waited) = self.sampled;
            let (before, waited_before) = if epoch == buffer.epoch { (bytes, waited) } else { Default::default() };
            let mut state = buffer.lock();
            state.set_path(self.has_remote_child(), tree.map_or(0, Tree::height));
            state.set_at_full_speed(tree.is_some_and(|tree| tree.load().is_unpaced()));
            self.sampled = (buffer.epoch, state.bytes_for_rate(), buffer.held.total(now));
            (arrived, held) = (self.sampled.1.saturating_sub(before), self.sampled.2.saturating_sub(waited_before));
            if state.waits_for_orphans() {
                held = Duration::ZERO;
            }
            is_served = state.keep().is_some_and(|keep| keep.is_served());
            let deferred = state.has_deferred();
            drop(state);
            // Wake the tasks that feed deferred (low-priority) children. Nothing else tells them that the other children
            // have caught up.
            if deferred {
                buffer.announce(now);
            }
        }
        let remote = self.feeds.iter_mut().filter(|(_, feeding)| feeding.remote);
        let flows = remote.filter_map(|((child, _), feeding)| {
            let sent = self.sent.get(child)?;
            let written = sent.written();
            let bytes = written - std::mem::replace(&mut feeding.written, written);
            let (behind, reach) = feeding.behind(now);
            let total = sent.blocked.total(now);
            let blocked = total.saturating_sub(std::mem::replace(&mut feeding.blocked, total));
            let blocked = if feeding.deferred { period } else { blocked };
            let behind = behind_if_blocked(behind.max(sent.unsent_for(now)), blocked, period);
            Some(Flow { child: *child, bytes, behind, reach })
        });
        let mut flows: Vec<Flow> = flows.collect();
        // Each subscriber reads a log at its own pace. Fitting the tree to a rate would attach one subscriber below another.
        if is_served {
            (arrived, held) = (0, Duration::ZERO);
            flows.iter_mut().for_each(|flow| flow.behind = Duration::ZERO);
        }
        TrackTraffic { track: track.clone(), arrived, held, flows }
    }
}
