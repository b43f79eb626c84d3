//! The delay from publishing an object until it is stable (consumed by all subscribers), sampled for the
//! [congestion window](super::window).
//!
//! On a long chain of relays, objects travel in bursts. The first object of a burst meets empty links, and may take a third of
//! the usual time. A single sample per round trip would make that the minimum delay, and keep the window too small. So samples
//! are averaged.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// The number of samples in a full window. At most four times as many are pending.
const SAMPLES: usize = 16;

/// The samples of one publication.
#[derive(Debug, Clone, Default)]
pub(super) struct Delays {
    /// The sampled objects that are not stable yet, each with the time at which it was published.
    pending: VecDeque<(u64, Instant)>,
    /// Bytes published since the last sample.
    unsampled: usize,
    sum: Duration,
    count: u32,
}

impl Delays {
    /// Notes that object `id` of `length` bytes was published with a window of `window` bytes.
    pub(super) fn on_published(&mut self, now: Instant, id: u64, length: usize, window: usize) {
        self.unsampled = self.unsampled.saturating_add(length);
        if self.unsampled >= window / SAMPLES && self.pending.len() < 4 * SAMPLES {
            self.pending.push_back((id, now));
            self.unsampled = 0;
        }
    }

    /// Notes that the objects below `stable` are stable.
    pub(super) fn on_stable(&mut self, now: Instant, stable: u64) {
        let done = self.pending.partition_point(|(id, _)| *id < stable);
        for (_, published) in self.pending.drain(..done) {
            self.sum += now.saturating_duration_since(published);
            self.count += 1;
        }
    }

    /// The mean of `last` and the samples since the previous call.
    pub(super) fn take_mean(&mut self, last: Duration) -> Duration {
        (std::mem::take(&mut self.sum) + last) / (std::mem::take(&mut self.count) + 1)
    }
}
