//! An event count: a notifier for tasks that wait for a change. It costs almost nothing while no task waits.
//!
//! It is notified for every object and every acknowledgement, mostly while the interested tasks are busy anyway.
//! `tokio::sync::watch` would take nine locks and counters each time.

use std::{
    mem::DropGuard,
    pin::pin,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
};

use tokio::sync::Notify;

/// The notifier. To miss no change, read [`EventCount::count`] before checking the state that it guards.
#[derive(Debug, Default)]
pub(crate) struct EventCount {
    count: AtomicU64,
    waiting: AtomicUsize,
    notify: Notify,
}

impl EventCount {
    /// Wakes all waiting tasks.
    pub(crate) fn notify(&self) {
        // No wake-up is lost, because a waiter increments `waiting` before it reads `count`. Either the waiter sees the
        // new `count`, or the load below sees the new `waiting`.
        self.count.fetch_add(1, Ordering::SeqCst);
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.notify.notify_waiters();
        }
    }

    /// The number of notifications so far.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    /// Waits until the number of notifications exceeds `seen`. Cancel-safe.
    pub(crate) async fn changed_since(&self, seen: u64) {
        if self.count() != seen {
            return;
        }
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let _waiting = DropGuard::new(&self.waiting, |waiting| {
            waiting.fetch_sub(1, Ordering::SeqCst);
        });
        let mut notified = pin!(self.notify.notified());
        notified.as_mut().enable();
        if self.count() == seen {
            notified.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use super::*;

    #[tokio::test]
    async fn a_notification_before_the_wait_ends_it_at_once() {
        let event = EventCount::default();
        let seen = event.count();
        event.notify();
        event.changed_since(seen).await;
        assert_eq!(event.waiting.load(Ordering::SeqCst), 0);
    }

    /// Two tasks on two threads notify each other, each only when it was notified.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_notification_is_missed() {
        const ROUNDS: u64 = 20_000;
        let events = Arc::new([EventCount::default(), EventCount::default()]);
        let play = |mine: usize| {
            let events = Arc::clone(&events);
            tokio::spawn(async move {
                for round in 0..ROUNDS {
                    events[1 - mine].notify();
                    events[mine].changed_since(round).await;
                }
            })
        };
        let both = async { tokio::join!(play(0), play(1)) };
        let (a, b) = tokio::time::timeout(Duration::from_secs(60), both).await.expect("no notification is missed");
        a.and(b).expect("both ended");
    }
}
