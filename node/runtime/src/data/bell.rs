//! An event count: a notifier for tasks that wait for a change. It costs almost nothing while no task waits.
//!
//! It rings (notifies) for every object and every acknowledgement, mostly while the interested tasks are busy anyway.
//! `tokio::sync::watch` would take nine locks and counters each time.

use std::{
    mem::DropGuard,
    pin::pin,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
};

use tokio::sync::Notify;

/// The notifier. To miss no change, read [`Bell::times`] before checking the state that it guards.
#[derive(Debug, Default)]
pub(crate) struct Bell {
    times: AtomicU64,
    waiting: AtomicUsize,
    notify: Notify,
}

impl Bell {
    /// Wakes all waiting tasks.
    pub(crate) fn ring(&self) {
        // No wake-up is lost, because a waiter increments `waiting` before it reads `times`. Either the waiter sees the
        // new `times`, or the load below sees the new `waiting`.
        self.times.fetch_add(1, Ordering::SeqCst);
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.notify.notify_waiters();
        }
    }

    /// The number of notifications so far.
    pub(crate) fn times(&self) -> u64 {
        self.times.load(Ordering::SeqCst)
    }

    /// Waits until the number of notifications exceeds `times`. Cancel-safe.
    pub(crate) async fn rung_since(&self, times: u64) {
        if self.times() != times {
            return;
        }
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let _waiting = DropGuard::new(&self.waiting, |waiting| {
            waiting.fetch_sub(1, Ordering::SeqCst);
        });
        let mut notified = pin!(self.notify.notified());
        notified.as_mut().enable();
        if self.times() == times {
            notified.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use super::*;

    #[tokio::test]
    async fn a_ring_before_the_wait_ends_it_at_once() {
        let bell = Bell::default();
        let times = bell.times();
        bell.ring();
        bell.rung_since(times).await;
        assert_eq!(bell.waiting.load(Ordering::SeqCst), 0);
    }

    /// Two tasks on two threads ring for each other, each only when it was rung for.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_ring_is_missed() {
        const ROUNDS: u64 = 20_000;
        let bells = Arc::new([Bell::default(), Bell::default()]);
        let play = |mine: usize| {
            let bells = Arc::clone(&bells);
            tokio::spawn(async move {
                for round in 0..ROUNDS {
                    bells[1 - mine].ring();
                    bells[mine].rung_since(round).await;
                }
            })
        };
        let both = async { tokio::join!(play(0), play(1)) };
        let (a, b) = tokio::time::timeout(Duration::from_secs(60), both).await.expect("no ring is missed");
        a.and(b).expect("both ended");
    }
}
