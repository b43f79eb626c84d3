//! Signs (seals) this node's publications. At low rates the publisher's call signs; at high rates a separate task does.

use std::{
    sync::{
        Arc, Mutex, TryLockError,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use banyan_gossip::Keys;
use tokio::time::sleep_until;

use super::{bell::Bell, line::Line};
use crate::relay::seal::{Pace, Scope};

/// Signs the objects of one publication, one seal for each group of objects.
pub(crate) struct Sealer {
    line: Arc<Line>,
    scope: Scope,
    keys: Arc<dyn Keys>,
    /// The schedule of seals. Its lock keeps groups from being sealed concurrently.
    pace: Mutex<Pace>,
    closed: AtomicBool,
    /// Whether the publication was interrupted rather than finished.
    interrupted: AtomicBool,
    /// Notifies when objects are waiting to be sealed, or the sealer is closed.
    published: Bell,
}

impl std::fmt::Debug for Sealer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sealer").field("scope", &self.scope).finish_non_exhaustive()
    }
}

impl Sealer {
    /// Seals a publication until [`Sealer::close`].
    pub(crate) fn start(line: Arc<Line>, scope: Scope, keys: Arc<dyn Keys>) -> Arc<Self> {
        let (pace, closed, interrupted) = Default::default();
        let sealer = Arc::new(Self { line, scope, keys, pace, closed, interrupted, published: Bell::default() });
        tokio::spawn(run(Arc::clone(&sealer)));
        sealer
    }

    /// Notes a published object, and seals the group if that is due.
    pub(crate) fn published(&self, now: Instant) {
        if self.seal_due(now).is_some() {
            self.published.ring();
        }
    }

    /// Seals the remaining objects. If the track was finished or interrupted, also seals its end.
    pub(crate) fn close(&self, interrupted: bool) {
        self.interrupted.store(interrupted, Ordering::Relaxed);
        self.closed.store(true, Ordering::Release);
        self.published.ring();
    }

    /// Seals the objects that are due. Returns when the remaining objects are due; `None` if none remain.
    fn seal_due(&self, now: Instant) -> Option<Instant> {
        let mut pace = match self.pace.try_lock() {
            Ok(pace) => pace,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            // Another thread is sealing. Return `now`, so that the remaining objects are checked again at once.
            Err(TryLockError::WouldBlock) => return Some(now),
        };
        let closed = self.closed.load(Ordering::Acquire);
        loop {
            let mut track = self.line.lock();
            let tail = track.ring().tail_bytes();
            if tail == 0 {
                if closed && track.end().is_none() && self.interrupted.load(Ordering::Relaxed) {
                    track.interrupt(now);
                }
                let (end, at) = (track.end(), track.ring().verified());
                drop(track);
                if end.is_some() && closed {
                    let seal = self.scope.seal_end(&*self.keys, at);
                    let _ = self.line.acking(|track| track.seal(now, seal, &[]));
                }
                return None;
            }
            let due = pace.due(now, tail);
            if due > now && !closed {
                return Some(due);
            }
            let group = track.next_group()?;
            drop(track);
            let seal = self.scope.seal(&*self.keys, &group);
            pace.sealed(now);
            // The seal always follows the previous one, since only this sealer seals the track.
            self.line.acking(|track| track.seal(now, seal, &group.chunks)).ok()?;
        }
    }
}

async fn run(sealer: Arc<Sealer>) {
    loop {
        let times = sealer.published.times();
        let sealed = sealer.line.lock().ring().tail_bytes();
        let due = sealer.seal_due(Instant::now());
        if sealed > 0 || sealer.closed.load(Ordering::Relaxed) {
            sealer.line.announce(Instant::now());
            sealer.line.acks.ring();
        }
        match due {
            Some(due) => sleep_until(due.into()).await,
            None if sealer.closed.load(Ordering::Relaxed) => return,
            None => sealer.published.rung_since(times).await,
        }
    }
}
