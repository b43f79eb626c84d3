//! Tracks which RTMP connection owns which track. An encoder that has lost its network connects again while its old connection
//! still looks open, so a connection that has fallen silent gives way to a new one.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::TrackName;
use banyan_system::lock;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;

/// A connection gives way after this silence: longer than a source of one picture a second pauses.
const SILENCE: Duration = Duration::from_secs(2);

/// The claims of a port.
#[derive(Debug, Clone, Default)]
pub(super) struct Claims(Arc<Mutex<BTreeMap<TrackName, Holder>>>);

#[derive(Debug, Clone)]
struct Holder {
    /// When the connection last had data. It closes when the track is free.
    last_read: watch::Receiver<Instant>,
    evicted: CancellationToken,
}

/// A connection's claim on its track. Dropping it says that the track is free.
#[derive(Debug)]
pub(super) struct Claim {
    last_read: watch::Sender<Instant>,
    evicted: CancellationToken,
}

impl Claims {
    pub(super) fn add(&self, track: TrackName) -> Claim {
        let (sender, last_read) = watch::channel(Instant::now());
        let evicted = CancellationToken::new();
        let mut holders = lock(&self.0);
        holders.retain(|_, holder| holder.last_read.has_changed().is_ok());
        holders.insert(track, Holder { last_read, evicted: evicted.clone() });
        Claim { last_read: sender, evicted }
    }

    /// Waits until the connection that has `track` shows a sign of life, or else closes that connection.
    pub(super) async fn evict_if_silent(&self, track: &TrackName) {
        let Some(Holder { mut last_read, evicted }) = lock(&self.0).get(track).cloned() else { return };
        let deadline = *last_read.borrow_and_update() + SILENCE;
        if timeout_at(deadline, last_read.changed()).await.is_err() {
            evicted.cancel();
            while last_read.changed().await.is_ok() {}
        }
    }
}

impl Claim {
    /// Waits for the connection's next data. `None` if it has to give way.
    pub(super) async fn read<T>(&self, reading: impl Future<Output = T>) -> Option<T> {
        let read = self.evicted.run_until_cancelled(reading).await;
        self.last_read.send_replace(Instant::now());
        read
    }
}
