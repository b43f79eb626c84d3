//! Rate limit for packages and reliable tracks beside live tracks.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::time::sleep;

use super::{system::lock, writing::BATCH_BYTES};
use crate::library::pace::Pace;

/// A node's rate limiter for packages and reliable tracks. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct SharedPace(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    pace: Mutex<Pace>,
    /// Package bytes sent since the last [`SharedPace::take_sent`].
    packages: AtomicU64,
}

impl SharedPace {
    pub(crate) fn new(now: Instant) -> Self {
        Self(Arc::new(Shared { pace: Mutex::new(Pace::new(now)), packages: AtomicU64::new(0) }))
    }

    /// Records that a batch of a live track `waited` before it was written.
    pub(crate) fn note_live(&self, waited: Duration) {
        lock(&self.0.pace).handle_live(Instant::now(), waited);
    }

    /// Counts `bytes` of a package as sent, and waits until the rate limit allows them.
    pub(in crate::net) async fn wait(&self, bytes: u64) {
        self.0.packages.fetch_add(bytes, Ordering::Relaxed);
        self.wait_for_live(bytes).await;
    }

    /// Waits until `bytes` of a package or a reliable track may be sent without delaying live tracks.
    pub(in crate::net) async fn wait_for_live(&self, bytes: u64) {
        let wait = lock(&self.0.pace).handle_bulk(Instant::now(), bytes);
        if !wait.is_zero() {
            sleep(wait).await;
        }
    }

    /// Maximum size of one batch of a reliable track, in bytes.
    pub(in crate::net) fn batch_bytes(&self) -> usize {
        lock(&self.0.pace).burst_bytes().map_or(BATCH_BYTES, |bytes| bytes.min(BATCH_BYTES))
    }

    /// The package bytes sent since the last call.
    pub(crate) fn take_sent(&self) -> u64 {
        self.0.packages.swap(0, Ordering::Relaxed)
    }
}
