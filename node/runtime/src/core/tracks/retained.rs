//! A last-value cache: the newest object of a track outlasts its publication, like a retained message in MQTT.
//!
//! After a minute, an ended publication is withdrawn. It then costs the mesh nothing, and later subscribers wait for the
//! next publication. The origin keeps the newest object. If a subscriber wants that object, its node sends an inquiry to
//! find the origin whose publication ended last. It then asks that origin to serve the publication again briefly.
//!
//! An *inquiry* is a scatter-gather query to all nodes. The *ring* is the ring buffer that holds a track's recent objects.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{Backoff, TrackName};
use banyan_proto::{
    mesh::{Inquiry, SUBJECTS_MAX, Statements, inspect},
    relay::{Terms, track::ReaderKind},
};

use crate::{
    core::{Core, inquiries::Purpose},
    data::buffer::TrackBuffer,
};

/// Maximum numbers of retained tracks and bytes. Beyond them, the oldest publication is evicted.
const TRACKS_MAX: usize = 4_096;
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// Extra bytes kept in addition to the newest object, because a ring evicts small objects in batches (runs).
const RUN_BYTES: usize = 128 * 1024;
/// How long a retained publication is served for each request.
const SERVE_DURATION: Duration = Duration::from_secs(10);
/// Pause before the second search for a node that retains the object. Each further pause is twice as long.
pub(super) const SEARCH_PAUSE: Backoff = Backoff::new((Duration::from_millis(500), Duration::MAX));

/// This node's publications that are no longer served, but whose newest object is kept.
#[derive(Debug, Default)]
pub(in crate::core) struct Retained(BTreeMap<TrackName, RetainedPublication>);

#[derive(Debug)]
struct RetainedPublication {
    buffer: Arc<TrackBuffer>,
    /// How long the publication ran before it ended.
    lasted: Duration,
    ended: Instant,
    bytes: usize,
}

impl Retained {
    /// Forgets the publication of `track`, and returns its ring.
    pub(super) fn forget(&mut self, track: &TrackName) -> Option<Arc<TrackBuffer>> {
        self.0.remove(track).map(|kept| kept.buffer)
    }

    /// Retains the newest object of a complete publication. Video tracks are skipped: a single object is of no use there.
    fn keep(&mut self, now: Instant, track: &TrackName, buffer: Arc<TrackBuffer>, lasted: Duration, ended: Instant) {
        let mut state = buffer.lock();
        let newest = state.end().and_then(|end| end.checked_sub(1));
        let Some(newest) = newest.filter(|_| !state.is_interrupted() && state.marks().is_empty()) else { return };
        if state.readers(ReaderKind::Local) == 0 {
            let (_, first) = state.ring().group_cursor(newest, false);
            let share = state.ring().bytes_from(first) + RUN_BYTES;
            state.set_keep(None);
            state.set_share(share);
            state.handle_timeout(now);
        }
        let bytes = state.ring().bytes();
        drop(state);
        self.0.entry(track.clone()).or_insert(RetainedPublication { buffer, lasted, ended, bytes });
        while self.0.len() > TRACKS_MAX || self.0.values().map(|kept| kept.bytes).sum::<usize>() > BYTES_MAX {
            let oldest = self.0.iter().min_by_key(|(_, kept)| kept.ended).map(|(track, _)| track.clone());
            self.0.retain(|track, _| Some(track) != oldest.as_ref());
        }
    }
}

impl Core {
    /// Stops serving this node's publication of `track`, and retains its newest object.
    pub(super) fn withdraw(&mut self, now: Instant, track: &TrackName) {
        let Some(local) = self.tracks.get_mut(track) else { return };
        if let Some(buffer) = local.published.take() {
            let ended = local.ended.unwrap_or(now);
            let lasted = local.shared.lock().epochs.age(ended).unwrap_or_default();
            self.retained.keep(now, track, buffer, lasted, ended);
            // Earlier publications may be kept for longer than the last one.
            local.take_charge(now);
        }
    }

    /// The time since this node's retained publication of `track` ended; 0 if a publication is still being served.
    pub(in crate::core) fn newest_age_ms(&self, now: Instant, track: &TrackName) -> Option<u64> {
        let age = |kept: &RetainedPublication| banyan_proto::age_ms(now, kept.ended);
        self.published(track).map(|_| 0).or_else(|| self.retained.0.get(track).map(age))
    }

    /// Searches for the newest objects of the tracks that have a waiting subscriber but no known origin. Only one such
    /// inquiry runs at a time.
    pub(super) fn search_newest(&mut self, now: Instant) {
        if self.inquiries.values().any(|purpose| matches!(purpose, Purpose::Newest(_))) {
            return;
        }
        let mut sought = Vec::new();
        for (track, local) in &mut self.tracks {
            local.newest_search.take_if(|_| local.shared.buffer().is_some());
            let Some((due, pause)) = local.newest_search.as_mut().filter(|(due, _)| *due <= now) else { continue };
            if sought.len() < SUBJECTS_MAX && !inspect::has_origin(&self.mesh, track) {
                *due = now + pause.wait();
                pause.fail();
                sought.extend((!self.mesh.is_newest_sought(track)).then(|| track.clone()));
            }
        }
        if !sought.is_empty() {
            self.inquire(now, Inquiry::Newest(sought.clone()), Some(Purpose::Newest(sought)));
        }
    }

    pub(in crate::core) fn on_newest_found(&mut self, now: Instant, tracks: Vec<TrackName>, statements: &Statements) {
        let holder = |(index, track)| {
            let ages = statements.iter().filter_map(|(peer, of)| Some((*of.newest_ages_ms.get(&index)?, *peer)));
            ages.min().filter(|(age_ms, _)| *age_ms > 0).map(|(_, peer)| (track, peer))
        };
        let holders: Vec<_> = (0_u8..).zip(tracks).filter_map(holder).collect();
        if !holders.is_empty() {
            self.inquire(now, Inquiry::Serve(holders), None);
        }
    }

    pub(in crate::core) fn serve_retained(&mut self, now: Instant, track: &TrackName) {
        let Some(kept) = self.retained.0.get(track).filter(|_| !self.stopping) else { return };
        let (buffer, age) = (Arc::clone(&kept.buffer), kept.lasted + now.saturating_duration_since(kept.ended));
        let terms = {
            let state = buffer.lock();
            Terms { mode: state.mode(), integrity: state.integrity(), framing: state.framing() }
        };
        if self.mesh.serve_again(now, track, buffer.epoch, terms, age) {
            buffer.set_delivered();
            let local = self.local_track(track);
            local.shared.restore_ended(now, &buffer, age);
            (local.published, local.ended, local.leaving) = (Some(buffer), Some(now), false);
            local.served_for = SERVE_DURATION;
        }
    }
}

#[cfg(test)]
mod tests {
    use banyan_proto::relay::{Mode, Track, TrackConfig};

    use super::*;

    fn ended(now: Instant, mode: Mode, lengths: impl Iterator<Item = usize>) -> Arc<TrackBuffer> {
        let mut track = Track::new_origin(TrackConfig::default(), mode);
        for length in lengths {
            track.publish(now, &vec![7; length]);
        }
        track.finish();
        Arc::new(TrackBuffer::new(1, track))
    }

    #[test]
    fn the_newest_object_is_kept_with_little_else_and_all_tracks_within_a_bound() {
        for seed in banyan_testkit::fresh_seeds(1) {
            let (now, mut retained) = (Instant::now(), Retained::default());
            let mut rng = fastrand::Rng::with_seed(seed);
            let name = |number: u64| TrackName::new(&format!("t/{number}")).expect("valid");
            for number in 0..24 {
                let mode = if rng.bool() { Mode::Live } else { Mode::Reliable };
                let last = if number % 2 == 0 { 3 << 20 } else { rng.usize(..100) };
                let lengths: Vec<usize> = (0..100).map(|_| 1 << rng.usize(..17)).chain([last]).collect();
                let buffer = ended(now, mode, lengths.into_iter());
                retained.keep(
                    now,
                    &name(number),
                    Arc::clone(&buffer),
                    Duration::ZERO,
                    now + Duration::from_secs(number),
                );
                let state = buffer.lock();
                assert!(state.ring().oldest() <= 100, "seed {seed}");
                assert!(state.ring().bytes() <= last + 2 * RUN_BYTES, "seed {seed}");
            }
            assert!(!retained.0.contains_key(&name(0)) && retained.0.contains_key(&name(23)));
            assert!(retained.0.values().map(|kept| kept.bytes).sum::<usize>() <= BYTES_MAX);
        }
    }
}
