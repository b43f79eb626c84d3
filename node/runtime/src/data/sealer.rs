//! Batch signing of this node's publications: one signature (a *seal*) covers a group of objects. At low rates the publisher's
//! call signs; at high rates a separate task does.

use std::{
    sync::{Arc, Mutex, OnceLock, TryLockError},
    time::Instant,
};

use banyan_gossip::Keys;
use banyan_proto::relay::seal::{Pace, Scope};
use tokio::time::sleep_until;

use super::{buffer::TrackBuffer, event_count::EventCount};

/// Signs the objects of one publication, one seal for each group of objects.
pub(crate) struct Sealer {
    buffer: Arc<TrackBuffer>,
    scope: Scope,
    keys: Arc<dyn Keys>,
    /// The schedule of seals. Its lock keeps groups from being sealed concurrently.
    pace: Mutex<Pace>,
    /// Set once the publisher is done: whether the publication was interrupted rather than finished.
    closed: OnceLock<bool>,
    /// Notifies when objects are waiting to be sealed, or the sealer is closed.
    published: EventCount,
}

impl std::fmt::Debug for Sealer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sealer").field("scope", &self.scope).finish_non_exhaustive()
    }
}

impl Sealer {
    /// Seals a publication until [`Sealer::close`].
    pub(crate) fn start(buffer: Arc<TrackBuffer>, scope: Scope, keys: Arc<dyn Keys>) -> Arc<Self> {
        let (pace, closed, published) = Default::default();
        let sealer = Arc::new(Self { buffer, scope, keys, pace, closed, published });
        banyan_system::spawn(run(Arc::clone(&sealer)));
        sealer
    }

    /// Notes a published object, and seals the group if that is due.
    pub(crate) fn published(&self, now: Instant) {
        if self.seal_due(now, false).is_some() {
            self.published.notify();
        }
    }

    /// Seals the remaining objects. If the track was finished or interrupted, also seals its end.
    pub(crate) fn close(&self, interrupted: bool) {
        self.closed.get_or_init(|| interrupted);
        self.published.notify();
    }

    /// Seals the objects that are due, or all objects if `is_closed`. Returns when the rest is due; `None` if none remains.
    fn seal_due(&self, now: Instant, is_closed: bool) -> Option<Instant> {
        let mut pace = match self.pace.try_lock() {
            Ok(pace) => pace,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            // Another thread is sealing. Return `now`, so that the remaining objects are checked again at once.
            Err(TryLockError::WouldBlock) => return Some(now),
        };
        loop {
            let track = self.buffer.lock();
            let tail = track.ring().tail_bytes();
            if tail == 0 {
                return None;
            }
            let due = pace.due(now, tail);
            if due > now && !is_closed {
                return Some(due);
            }
            let group = track.next_group()?;
            drop(track);
            let seal = self.scope.seal(&*self.keys, &group);
            pace.sealed(now);
            // The seal always follows the previous one, since only this sealer seals the track.
            self.buffer.acking(|track| track.seal(now, seal, &group.chunks)).ok()?;
        }
    }

    /// Seals the end, after all objects. A track that another origin has taken over has no end.
    fn seal_end(&self, now: Instant, interrupted: bool) {
        let mut track = self.buffer.lock();
        if interrupted && track.end().is_none() {
            track.interrupt(now);
        }
        let (end, at) = (track.end(), track.ring().verified());
        drop(track);
        if end.is_some() {
            let seal = self.scope.seal_end(&*self.keys, at);
            let _ = self.buffer.acking(|track| track.seal(now, seal, &[]));
        }
    }
}

async fn run(sealer: Arc<Sealer>) {
    loop {
        let seen = sealer.published.count();
        // The publisher may publish and close on another thread during this round. So only a round that began after the
        // close is the last one.
        let closed = sealer.closed.get().copied();
        let due = sealer.seal_due(Instant::now(), closed.is_some());
        if let (None, Some(interrupted)) = (due, closed) {
            sealer.seal_end(Instant::now(), interrupted);
        }
        sealer.buffer.announce(Instant::now());
        sealer.buffer.acks.notify();
        match due {
            Some(due) => sleep_until(due.into()).await,
            None if closed.is_some() => return,
            None => sealer.published.changed_since(seen).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Weak, time::Duration};

    use banyan_gossip::{PeerId, Signed};
    use banyan_proto::relay::{Mode, Track, TrackConfig};
    use banyan_system::lock;
    use tokio::time::sleep;

    use super::*;
    use crate::data::buffer::Offer;

    /// A publisher on another thread. It ends the track while the sealer's task signs or notifies a child.
    #[derive(Debug, Default)]
    struct Race(Mutex<RaceState>);

    #[derive(Debug, Default)]
    struct RaceState {
        /// The sealer, until the track has ended.
        sealer: Weak<Sealer>,
        /// The number of signatures and notifications that pass before the end.
        steps_left: u32,
        /// The number of objects that are published right before the end.
        last_objects: u64,
        is_interrupted: bool,
        /// Whether the child was notified after the final seal.
        is_end_announced: bool,
    }

    impl Race {
        fn step(&self) {
            let mut state = lock(&self.0);
            if let Some(left) = state.steps_left.checked_sub(1) {
                state.steps_left = left;
            } else if let Some(sealer) = std::mem::take(&mut state.sealer).upgrade() {
                (0..state.last_objects).for_each(|_| publish_unsealed(&sealer));
                if !state.is_interrupted {
                    sealer.buffer.lock().finish();
                }
                sealer.close(state.is_interrupted);
            }
        }
    }

    impl Keys for Race {
        fn sign(&self, _: &Signed<'_>) -> [u8; 64] {
            self.step();
            [0; 64]
        }

        fn verify(&self, _: &PeerId, _: &Signed<'_>, _: &[u8; 64]) -> bool {
            false
        }
    }

    impl Offer for Race {
        fn offer(&self, _: Instant, buffer: &TrackBuffer) {
            lock(&self.0).is_end_announced = buffer.lock().ring().may_end();
            self.step();
        }
    }

    /// Publishes an object whose seal is left to the task.
    fn publish_unsealed(sealer: &Sealer) {
        sealer.buffer.lock().publish(Instant::now(), b"object");
        sealer.published.notify();
    }

    #[tokio::test]
    async fn every_object_and_the_end_are_sealed_whenever_the_publisher_ends() {
        for case in 0..24 {
            let (steps_left, last_objects, is_interrupted) = (case / 4, u64::from(case / 2 % 2), case % 2 == 1);
            let buffer =
                Arc::new(TrackBuffer::new(1, Track::new_signing_origin(TrackConfig::default(), Mode::Reliable)));
            let (mesh, track) = ("mesh".parse().expect("valid"), "track".parse().expect("valid"));
            let scope = Scope { mesh, track, epoch: 1, origin: PeerId::from_key_bytes([1; 32]) };
            let race = Arc::new(Race::default());
            let _offered = buffer.offer_to(race.clone());
            let sealer = Arc::downgrade(&Sealer::start(Arc::clone(&buffer), scope, race.clone()));
            *lock(&race.0) =
                RaceState { sealer: sealer.clone(), steps_left, last_objects, is_interrupted, ..RaceState::default() };
            let deadline = Instant::now() + Duration::from_secs(60);
            // The task holds the last reference to the sealer.
            while sealer.strong_count() > 0 {
                assert!(Instant::now() < deadline, "case {case}: the task does not end");
                lock(&race.0).sealer.upgrade().inspect(|sealer| publish_unsealed(sealer));
                sleep(Duration::from_millis(1)).await;
            }
            let track = buffer.lock();
            assert_eq!(track.ring().tail_bytes(), 0, "case {case}: objects without a seal");
            assert!(lock(&race.0).is_end_announced, "case {case}: the child does not learn of the end");
            assert_eq!(track.is_interrupted(), is_interrupted, "case {case}");
        }
    }
}
