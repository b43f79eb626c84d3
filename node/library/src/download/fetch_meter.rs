//! The rate at which a node fetches pieces into its site. It is averaged over seconds,
//! because other nodes see only whole pieces.
//!
//! A site is a group of nodes with no bottleneck link between them; *near* peers are in this node's site.

use std::time::Duration;

use crate::piece::PIECE_BYTES;

/// (time, bytes): the time counter and the byte counter are halved once both have reached these values.
const DECAY_THRESHOLD: (Duration, u64) = (Duration::from_secs(2), 16 * PIECE_BYTES as u64);
/// Minimum time over which a rate is computed.
const SAMPLE: Duration = Duration::from_millis(10);

/// The bytes that a node has fetched, and the time during which it had pieces to fetch.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FetchMeter {
    bytes: u64,
    time: Duration,
}

impl FetchMeter {
    pub(super) fn add(&mut self, bytes: u32) {
        self.bytes += u64::from(bytes);
    }

    /// Adds `time` during which the node had pieces to fetch.
    pub(super) fn work(&mut self, time: Duration) {
        self.time += time;
        if self.time >= DECAY_THRESHOLD.0 && self.bytes >= DECAY_THRESHOLD.1 {
            (self.time, self.bytes) = (self.time / 2, self.bytes / 2);
        }
    }

    pub(super) const fn worked(&self) -> Duration {
        self.time
    }

    /// Bytes a second; `None` before the first bytes.
    pub(super) fn rate(&self) -> Option<f64> {
        (self.bytes > 0).then(|| self.bytes as f64 / self.time.max(SAMPLE).as_secs_f64())
    }

    /// The rate, once it covers a second. Earlier values are too high: the first pieces began before the time was counted.
    pub(super) fn settled_rate(&self) -> Option<f64> {
        self.rate().filter(|_| self.time >= DECAY_THRESHOLD.0 / 2)
    }

    /// An upper bound of the rate, which assumes that two more pieces have nearly arrived.
    pub(super) fn rate_upper_bound(&self) -> f64 {
        (self.bytes + 2 * u64::from(PIECE_BYTES)) as f64 / self.time.max(SAMPLE).as_secs_f64()
    }
}
