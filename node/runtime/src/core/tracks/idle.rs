//! Idle tracks are skipped, so that a node's work depends on its traffic rather than on its number of tracks.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crate::data::buffer::{SharedTrack, TrackBuffer};

/// `(minimum, maximum)` of the interval between visits to an idle track. Within these bounds, the interval equals the
/// track's idle time. A *visit* is the periodic work that evicts old objects and detects the track's end.
const IDLE_VISIT_INTERVAL: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(15));

/// With more tracks than this, a track that has nothing yet counts as idle while it waits. Its tree and its peers' messages wake
/// it, and only its timers are coarser.
pub(super) const MANY_TRACKS: usize = 64;

/// A snapshot of an idle track, used to detect when the track needs a visit again.
#[derive(Debug)]
pub(super) struct IdleState {
    until: Instant,
    buffer: Option<Arc<TrackBuffer>>,
    signals: u64,
}

impl IdleState {
    /// Snapshots a track's state. Call it before the visit, so that changes during the visit are noticed.
    pub(super) fn begin(now: Instant, silent_since: Instant, shared: &SharedTrack) -> Self {
        // Read the change counter before the buffer. If a publication begins in between, it then shows up as a change.
        let changes = shared.changed.count();
        let buffer = shared.buffer();
        let until =
            now + now.saturating_duration_since(silent_since).clamp(IDLE_VISIT_INTERVAL.0, IDLE_VISIT_INTERVAL.1);
        Self { until, signals: changes + signals(buffer.as_deref()), buffer }
    }

    /// Makes the next visit due after the shortest interval.
    pub(super) fn end_soon(&mut self, now: Instant) {
        self.until = now + IDLE_VISIT_INTERVAL.0;
    }

    /// Whether the track is still idle: no visit is due, and the track has not changed.
    pub(super) fn is_still_idle(&self, now: Instant, shared: &SharedTrack) -> bool {
        now < self.until && shared.changed.count() + signals(self.buffer.as_deref()) == self.signals
    }
}

/// The total number of data and acknowledgement notifications on `buffer`.
fn signals(buffer: Option<&TrackBuffer>) -> u64 {
    buffer.map_or(0, |buffer| buffer.data.count() + buffer.acks.count())
}
