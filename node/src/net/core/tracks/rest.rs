//! Idle tracks are skipped, so that a node's work depends on its traffic rather than on its number of tracks.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crate::net::line::{Line, SharedTrack};

/// The bounds of the interval between visits to an idle track, which age its ring and notice its end. Otherwise the
/// interval equals the time that the track has been silent.
const IDLE_VISIT_INTERVAL: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(15));

/// The state in which a resting track was left.
#[derive(Debug)]
pub(super) struct Rest {
    until: Instant,
    line: Option<Arc<Line>>,
    signals: u64,
    table_revision: u64,
}

impl Rest {
    /// Snapshots a track's state. Call it before the visit, so that changes during the visit are noticed.
    pub(super) fn begin(now: Instant, silent_since: Instant, shared: &SharedTrack, table_revision: u64) -> Self {
        // Before the line: if another one begins after this, the track signals it.
        let changes = shared.changed.times();
        let line = shared.line();
        let until =
            now + now.saturating_duration_since(silent_since).clamp(IDLE_VISIT_INTERVAL.0, IDLE_VISIT_INTERVAL.1);
        Self { until, signals: changes + signals(line.as_deref()), line, table_revision }
    }

    /// Whether publishers, subscribers, streams and the table have left the track as it was.
    pub(super) fn lasts(&self, now: Instant, shared: &SharedTrack, table_revision: u64) -> bool {
        now < self.until
            && table_revision == self.table_revision
            && shared.changed.times() + signals(self.line.as_deref()) == self.signals
    }
}

/// How often objects and acknowledgements were signalled.
fn signals(line: Option<&Line>) -> u64 {
    line.map_or(0, |line| line.data.times() + line.acks.times())
}
