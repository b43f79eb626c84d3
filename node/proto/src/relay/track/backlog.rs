//! Flow control for a child of a live track whose link is slower than the track.
//!
//! Buffers between parent and child hold several hundred kilobytes, which is many seconds on a slow link. So the child
//! acknowledges what has arrived, and the parent measures the lag from end to end.
//!
//! | state | when | effect |
//! |---|---|---|
//! | *late* | the lag exceeds the limit, while acknowledgements keep coming | a window keeps the backlog out of the buffers |
//! | *slow* | the lag also exceeds twice the limit, and is not shrinking | the child skips the backlog |
//!
//! So a stalled process does not skip, because it sends no acknowledgements. A child that catches up after a change of parent
//! does not skip either.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// A child of a live track acknowledges after receiving this many bytes.
pub const LIVE_ACK_BYTES: usize = 4 * 1024;
/// The minimum interval between a child's acknowledgements on a live track.
pub const LIVE_ACK_INTERVAL: Duration = Duration::from_millis(250);

/// A child's window is the data that its link carries in this time. That keeps the link busy between acknowledgements.
const WINDOW_TIME: Duration = Duration::from_millis(600);
/// The smallest window, in bytes. A full window must always provoke an acknowledgement.
const WINDOW_BYTES_MIN: u64 = 2 * LIVE_ACK_BYTES as u64;
/// A child counts as slow once its lag exceeds this multiple of the lag limit. A smaller lag may only mean that the tree is
/// still adapting to the uplinks.
const SLOW_FACTOR: u32 = 2;
/// After its last skip, a child counts as slow for this multiple of `silence_max`.
const SLOW_MEMORY_FACTOR: u32 = 5;
/// Minimum bytes between checkpoints, and the maximum number of checkpoints per child (32 bytes each).
const CHECKPOINT_BYTES: u64 = 1024;
const CHECKPOINTS_MAX: usize = 1024;

/// The data sent to one child and not yet acknowledged.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Samples of the unacknowledged data. Empty until the first acknowledgement, from which on the lag is measured.
    checkpoints: VecDeque<Checkpoint>,
    sent_bytes: u64,
    acked_bytes: u64,
    acked_at: Option<Instant>,
    /// For a late child: an earlier time and the lag at that time, to tell whether the lag is shrinking.
    late_baseline: Option<(Instant, Duration)>,
    /// For a slow child: when it last skipped, or was classified as slow.
    slow_since: Option<Instant>,
    window_bytes: u64,
}

#[derive(Debug)]
struct Checkpoint {
    /// The id after the newest object sent.
    end: u64,
    /// The total bytes sent up to `end`.
    sent_bytes: u64,
    /// The time at which the newest object sent had arrived at this node.
    arrived: Instant,
}

impl Backlog {
    pub(super) const fn is_slow(&self) -> bool {
        self.slow_since.is_some()
    }

    /// Whether the child is late or slow, so that the window applies.
    pub(super) const fn has_window(&self) -> bool {
        self.late_baseline.is_some() || self.is_slow()
    }

    /// Whether the child is late or slow, and must acknowledge before it gets more.
    pub(super) const fn is_full(&self) -> bool {
        self.has_window() && self.sent_bytes - self.acked_bytes >= self.window_bytes
    }

    /// Records that a chunk of `bytes` was sent. `end` is the id after its last object; `arrived` is when this node got it.
    pub(super) fn on_sent(&mut self, end: u64, bytes: usize, arrived: Instant) {
        if self.acked_at.is_none() {
            return;
        }
        self.sent_bytes += bytes as u64;
        let covered = self.checkpoints.back().map_or(self.acked_bytes, |last| last.sent_bytes);
        if self.sent_bytes - covered >= CHECKPOINT_BYTES {
            self.checkpoints.truncate(CHECKPOINTS_MAX - 1);
            self.checkpoints.push_back(Checkpoint { end, sent_bytes: self.sent_bytes, arrived });
        }
    }

    /// Records that the objects below `id` have arrived. `unsent` is the arrival time of the next unsent object, and
    /// `limit` the largest acceptable lag.
    pub(super) fn on_ack(&mut self, now: Instant, id: u64, unsent: Option<Instant>, limit: Duration) {
        let Some(before) = self.acked_at.replace(now) else { return };
        let (interval, acked_before) = (now.saturating_duration_since(before), self.acked_bytes);
        let arrived = self.checkpoints.partition_point(|checkpoint| checkpoint.end <= id);
        self.acked_bytes = self.checkpoints.drain(..arrived).next_back().map_or(acked_before, |last| last.sent_bytes);
        let share = WINDOW_TIME.div_duration_f64(interval.max(LIVE_ACK_INTERVAL));
        let carried = ((self.acked_bytes - acked_before) as f64 * share) as u64;
        // One acknowledgement may cover little, so the window shrinks only gradually.
        self.window_bytes = carried.max(self.window_bytes / 4 * 3).max(WINDOW_BYTES_MIN);

        let oldest = self.checkpoints.front().map(|checkpoint| checkpoint.arrived).or(unsent);
        let lag = oldest.map_or(Duration::ZERO, |oldest| now.saturating_duration_since(oldest));
        self.late_baseline = match self.late_baseline {
            _ if lag <= limit || interval > silence_max(limit) => None,
            Some((since, _)) if now.saturating_duration_since(since) < limit => self.late_baseline,
            Some((_, before)) if lag >= before && lag > limit.saturating_mul(SLOW_FACTOR) => {
                self.slow_since = Some(now);
                None
            }
            _ => Some((now, lag)),
        };
    }

    /// Records that the slow child has to skip.
    pub(super) const fn on_skip(&mut self, now: Instant) {
        self.slow_since = Some(now);
    }

    /// Clears the slow state if the child has kept up for a while. Clears both the late and the slow state if the child has
    /// stopped acknowledging while its window is full. Returns whether a blocked child may now be sent data again.
    pub(super) fn expire(&mut self, now: Instant, limit: Duration) -> bool {
        let was_full = self.is_full();
        let older = |time: Instant, age| now.saturating_duration_since(time) > age;
        let is_silent = was_full && self.acked_at.is_some_and(|at| older(at, silence_max(limit)));
        self.late_baseline.take_if(|_| is_silent);
        self.slow_since
            .take_if(|since| is_silent || older(*since, silence_max(limit).saturating_mul(SLOW_MEMORY_FACTOR)));
        was_full && !self.is_full()
    }
}

/// The longest interval between the acknowledgements of a child that is running.
fn silence_max(limit: Duration) -> Duration {
    limit.max(8 * LIVE_ACK_INTERVAL)
}
