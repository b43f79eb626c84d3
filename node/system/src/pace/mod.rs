//! Rate limits for packages (shared files) and reliable tracks, so that they do not delay live tracks.

mod limiter;

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::time::sleep;

use self::limiter::RateLimiter;
use super::writing::BATCH_BYTES;
use crate::lock;

/// A node's rate limiters for packages and for reliable tracks. Clones share them.
#[derive(Debug, Clone)]
pub struct SharedPace(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    of_packages: Mutex<RateLimiter>,
    of_tracks: Mutex<RateLimiter>,
    /// Package bytes sent since the last [`SharedPace::take_sent`].
    packages: AtomicU64,
    /// Package bytes sent or received since the last [`SharedPace::take_moved`].
    moved: AtomicU64,
}

impl SharedPace {
    /// A limit that has seen no traffic yet.
    pub fn new(now: Instant) -> Self {
        let (of_packages, of_tracks) = (Mutex::new(RateLimiter::new(now)), Mutex::new(RateLimiter::of_tracks(now)));
        Self(Arc::new(Shared { of_packages, of_tracks, packages: AtomicU64::new(0), moved: AtomicU64::new(0) }))
    }

    /// Reports a batch of a live track to the rate limiters. `waited` is how long the batch took to write, and `behind` is how
    /// long its child has had a backlog.
    pub fn note_live(&self, now: Instant, waited: Duration, behind: Duration) {
        lock(&self.0.of_packages).handle_live(now, waited);
        lock(&self.0.of_tracks).handle_live(now, behind);
    }

    /// Counts `bytes` of a package as sent, and waits until the rate limit allows them.
    pub async fn wait(&self, bytes: u64) {
        self.0.packages.fetch_add(bytes, Ordering::Relaxed);
        self.note_moved(bytes);
        wait_for(&self.0.of_packages, bytes).await;
    }

    /// Counts `bytes` of a package that have passed the node's link, in either direction.
    pub fn note_moved(&self, bytes: u64) {
        self.0.moved.fetch_add(bytes, Ordering::Relaxed);
    }

    /// The package bytes sent or received since the last call.
    pub fn take_moved(&self) -> u64 {
        self.0.moved.swap(0, Ordering::Relaxed)
    }

    /// Waits until `bytes` of a reliable track may be sent without delaying live tracks.
    pub async fn wait_for_live(&self, bytes: u64) {
        wait_for(&self.0.of_tracks, bytes).await;
    }

    /// Maximum size of one batch of a reliable track, in bytes.
    pub fn batch_bytes(&self) -> usize {
        lock(&self.0.of_tracks).burst_bytes().map_or(BATCH_BYTES, |bytes| bytes.min(BATCH_BYTES))
    }

    /// The package bytes sent since the last call.
    pub fn take_sent(&self) -> u64 {
        self.0.packages.swap(0, Ordering::Relaxed)
    }
}

async fn wait_for(pace: &Mutex<RateLimiter>, bytes: u64) {
    let wait = lock(pace).handle_bulk(Instant::now(), bytes);
    if !wait.is_zero() {
        sleep(wait).await;
    }
}
