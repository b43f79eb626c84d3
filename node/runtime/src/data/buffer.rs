//! The track state that is shared between this node's tasks.
//!
//! A [`TrackBuffer`] is one epoch of a track: its ring buffer and readers behind a lock, with one notifier for new objects and
//! one for acknowledgements. Publishers, pulls, feeds and subscribers access the buffer directly; the core task never sees an
//! object. A [`SharedTrack`] is a track across its epochs, with its local subscribers.
//!
//! An *epoch* is the number of a publication (one run of a track's publisher). A *pull* receives a track from a parent, and a
//! *feed* sends it to a child.

use std::{
    fmt,
    mem::DropGuard,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_proto::relay::{
    Epochs, SharedBuffer, Start, Track,
    epochs::{Late, Publication, SubscriberId},
    history::Losses,
    track::{ReaderId, ReaderKind, StoredObjects},
};
use banyan_system::{activity::Stopwatch, lock};
use tokio::sync::{mpsc, oneshot};

use super::event_count::EventCount;
use crate::store::Ask;

/// A child that can be notified of new objects.
pub(crate) trait Offer: fmt::Debug + Send + Sync {
    /// Notifies the child that `buffer` has new frames.
    fn offer(&self, now: Instant, buffer: &TrackBuffer);
}

/// One epoch of a track.
#[derive(Debug)]
pub(crate) struct TrackBuffer {
    pub(crate) epoch: u64,
    track: Mutex<Track>,
    taken_over: AtomicBool,
    shut: AtomicBool,
    delivered: AtomicBool,
    /// At the origin: whether a publisher with a store has gone, and has left the publication open.
    detached: AtomicBool,
    /// At the origin: whether objects wait in the publisher's store for a durable subscriber.
    unread: AtomicBool,
    /// Notifies such a publisher when a durable subscriber has advanced, or the publication is taken over.
    pub(crate) followed: EventCount,
    /// At the origin: the request channel to the publisher's store.
    store: Mutex<Option<mpsc::Sender<Ask>>>,
    /// Notifies that store when a reader was added, which may need it.
    pub(crate) opened: EventCount,
    /// At the origin: when the publisher ended the publication.
    pub(crate) ended: OnceLock<Instant>,
    /// In tests: whether the data sent to children is falsified.
    #[cfg(test)]
    pub(crate) lies: AtomicBool,
    /// Notifies local subscribers when there is something new to read.
    pub(crate) data: EventCount,
    /// The writers to the children, which are notified of new frames.
    feeders: Mutex<Vec<Arc<dyn Offer>>>,
    /// Notifies when readers have consumed something.
    pub(crate) acks: EventCount,
    /// Measures the time during which the publisher is blocked by its readers.
    pub(crate) held: Stopwatch,
}

impl TrackBuffer {
    pub(crate) fn new(epoch: u64, track: Track) -> Self {
        Self {
            epoch,
            track: Mutex::new(track),
            taken_over: AtomicBool::new(false),
            shut: AtomicBool::new(false),
            delivered: AtomicBool::new(false),
            detached: AtomicBool::new(false),
            unread: AtomicBool::new(false),
            followed: EventCount::default(),
            store: Mutex::default(),
            opened: EventCount::default(),
            ended: OnceLock::new(),
            #[cfg(test)]
            lies: AtomicBool::new(false),
            data: EventCount::default(),
            feeders: Mutex::default(),
            acks: EventCount::default(),
            held: Stopwatch::default(),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Track> {
        lock(&self.track)
    }

    /// Calls `act` on the track, and notifies `acks` if the acknowledged position has moved.
    pub(crate) fn acking<T>(&self, act: impl FnOnce(&mut Track) -> T) -> T {
        let mut track = self.lock();
        let before = track.acked();
        let result = act(&mut track);
        let moved = track.acked() != before;
        drop(track);
        if moved {
            self.acks.notify();
        }
        result
    }

    /// Notifies children and local subscribers of new frames. Must not be called while the track is locked.
    pub(crate) fn announce(&self, now: Instant) {
        for feeder in self.feeders().iter() {
            feeder.offer(now, self);
        }
        self.data.notify();
    }

    fn feeders(&self) -> MutexGuard<'_, Vec<Arc<dyn Offer>>> {
        lock(&self.feeders)
    }

    /// Registers a child to be notified of new objects, until the returned guard is dropped.
    pub(crate) fn offer_to(&self, feeder: Arc<dyn Offer>) -> impl Send {
        self.feeders().push(Arc::clone(&feeder));
        DropGuard::new(feeder, |feeder| self.feeders().retain(|other| !Arc::ptr_eq(other, &feeder)))
    }

    /// Records that another origin has taken over the track or that the publication has forked, and wakes the publisher.
    pub(crate) fn take_over(&self) {
        self.taken_over.store(true, Ordering::Relaxed);
        self.followed.notify();
        self.acks.notify();
    }

    /// Records that the node is shutting down, and wakes the publisher.
    pub(crate) fn shut(&self) {
        self.shut.store(true, Ordering::Relaxed);
        self.acks.notify();
    }

    /// Records that no receiver waits for this publication any more, so a stopping node need not wait to deliver it.
    pub(crate) fn set_delivered(&self) {
        self.delivered.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_delivered(&self) -> bool {
        self.delivered.load(Ordering::Relaxed)
    }

    pub(crate) fn set_store(&self, store: mpsc::Sender<Ask>) {
        *lock(&self.store) = Some(store);
    }

    /// The objects from `id` on that the publisher's store has; `None` if the publisher is away.
    pub(crate) async fn read_store(&self, id: u64) -> Option<StoredObjects> {
        let (store, (reply, answer)) = (lock(&self.store).clone()?, oneshot::channel());
        store.send((id, reply)).await.ok()?;
        answer.await.ok()
    }

    pub(crate) fn set_detached(&self, is_detached: bool) {
        self.detached.store(is_detached, Ordering::Relaxed);
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.detached.load(Ordering::Relaxed)
    }

    pub(crate) fn set_unread(&self, is_unread: bool) {
        self.unread.store(is_unread, Ordering::Relaxed);
    }

    pub(crate) fn is_unread(&self) -> bool {
        self.unread.load(Ordering::Relaxed)
    }

    pub(crate) fn is_shut(&self) -> bool {
        self.shut.load(Ordering::Relaxed)
    }

    pub(crate) fn is_taken_over(&self) -> bool {
        self.taken_over.load(Ordering::Relaxed)
    }
}

impl SharedBuffer for TrackBuffer {
    fn epoch(&self) -> u64 {
        self.epoch
    }

    fn with<T>(&self, act: impl FnOnce(&mut Track) -> T) -> T {
        act(&mut self.lock())
    }

    fn open(&self, now: Instant, start: Start) -> ReaderId {
        let (reader, _) = self.lock().open_reader(now, ReaderKind::Local, start);
        self.opened.notify();
        reader
    }

    fn close(&self, now: Instant, reader: ReaderId) {
        self.acking(|track| track.close_reader(now, reader, false));
    }

    fn ack(&self, now: Instant, reader: ReaderId, id: u64) {
        self.acking(|track| track.ack(now, reader, id));
    }
}

#[derive(Debug, Default)]
pub(crate) struct TrackState {
    pub(crate) epochs: Epochs<Arc<TrackBuffer>>,
    pub(crate) origin_lost: bool,
    pub(crate) is_closed: bool,
}

/// A track over all its epochs.
#[derive(Debug)]
pub(crate) struct SharedTrack {
    pub(crate) name: TrackName,
    state: Mutex<TrackState>,
    /// It has a lock of its own, because gaps are found while a buffer is locked.
    losses: Mutex<Losses>,
    /// Notifies when an epoch begins, the origin is lost or returns, a subscriber leaves, or the track closes.
    pub(crate) changed: EventCount,
}

impl SharedTrack {
    pub(crate) fn new(name: TrackName) -> Self {
        Self { name, state: Mutex::default(), losses: Mutex::default(), changed: EventCount::default() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, TrackState> {
        lock(&self.state)
    }

    pub(crate) fn buffer(&self) -> Option<Arc<TrackBuffer>> {
        self.lock().epochs.buffer().cloned()
    }

    /// Adds a local subscriber. `latest` is the newest epoch that this node has heard of.
    pub(crate) fn join(&self, now: Instant, from: crate::Start, latest: Option<u64>) -> SubscriberId {
        self.lock().epochs.join(now, from.in_ring(), latest)
    }

    pub(crate) fn losses(&self) -> MutexGuard<'_, Losses> {
        lock(&self.losses)
    }

    /// Records that this node or one of its subscribers misses the objects `from..to`. The core task reports them.
    pub(crate) fn note_gap(&self, epoch: u64, from: u64, to: u64) {
        if self.losses().add(epoch, from, to) {
            self.changed.notify();
        }
    }

    /// Returns the buffer of `epoch`, creating it with `track` if needed. See [`Epochs::buffer_of`].
    pub(crate) fn buffer_of(
        &self,
        now: Instant,
        epoch: u64,
        late: Late,
        track: impl FnOnce() -> Track,
    ) -> Option<Arc<TrackBuffer>> {
        let (mut state, mut begun) = (self.lock(), false);
        // Subscribers without a parent may still attach here. The core task detects when none are left.
        let awaited = state.epochs.is_young(now);
        let buffer = || {
            begun = true;
            let mut track = track();
            track.set_awaited(awaited);
            Arc::new(TrackBuffer::new(epoch, track))
        };
        let buffer = state.epochs.buffer_of(now, epoch, late, buffer).cloned();
        if begun {
            self.on_begun(state);
        }
        buffer
    }

    /// Makes `buffer` the track's current epoch, and notifies the subscribers. See [`Epochs::begin`].
    pub(crate) fn begin(&self, now: Instant, buffer: &Arc<TrackBuffer>) {
        let mut state = self.lock();
        state.epochs.begin(now, Arc::clone(buffer));
        self.on_begun(state);
    }

    /// As [`SharedTrack::begin`], for a publication that began `age` ago.
    pub(crate) fn resume(&self, now: Instant, buffer: &Arc<TrackBuffer>, age: Duration) {
        let mut state = self.lock();
        state.epochs.resume(now, Arc::clone(buffer), age);
        self.on_begun(state);
    }

    /// Restores an ended publication of this node that began `age` ago.
    pub(crate) fn restore_ended(&self, now: Instant, buffer: &Arc<TrackBuffer>, age: Duration) {
        let end = buffer.lock().newest();
        let mut state = self.lock();
        state.epochs.follow(now, Publication { epoch: buffer.epoch, age, ended: true });
        state
            .epochs
            .buffer_of(now, buffer.epoch, Late { latest: end, newest: end.saturating_sub(1) }, || Arc::clone(buffer));
        self.on_begun(state);
    }

    fn on_begun(&self, mut state: MutexGuard<'_, TrackState>) {
        state.origin_lost = false;
        drop(state);
        self.changed.notify();
    }

    /// Sets whether the origin is gone, and tells the subscribers.
    pub(crate) fn set_origin_lost(&self, lost: bool) {
        let mut state = self.lock();
        if std::mem::replace(&mut state.origin_lost, lost) != lost {
            drop(state);
            self.changed.notify();
        }
    }

    /// Ends the track for all subscribers.
    pub(crate) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify();
    }
}
