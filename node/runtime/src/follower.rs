//! A local durable subscriber ([`Follower`]): a subscription that resumes from a position, and continues across publications.
//!
//! An *epoch* is the number of a publication (one run of a track's publisher). A track's *members* are the nodes that subscribe
//! to it or relay it.

use std::{sync::Arc, time::Instant};

use banyan_gossip::Label;
use banyan_proto::relay::{
    Framing,
    epochs::SubscriberId,
    history::{self, Digest, Follow, Position},
};
use banyan_system::now_ms;
use bytes::Bytes;

use super::{
    data::buffer::{SharedTrack, TrackBuffer},
    delivery::ledger::{Account, Ledger, Written},
    taken::Taken,
    types::{NodeError, Start},
};

/// Where a durable subscriber begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FollowFrom {
    /// Where a subscription would. [`Start::Oldest`] is the oldest object that any member holds, of any publication.
    Start(Start),
    /// At the [position](Follower::position) of an earlier durable subscriber, on this node or another.
    Position(Position),
}

impl From<Start> for FollowFrom {
    fn from(start: Start) -> Self {
        Self::Start(start)
    }
}

impl From<Position> for FollowFrom {
    fn from(position: Position) -> Self {
        Self::Position(position)
    }
}

/// An item that a durable subscriber receives.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Followed {
    /// The next objects belong to this publication.
    Publication {
        /// The publication's epoch.
        epoch: u64,
    },
    /// The next object.
    Object {
        /// The object's id within its publication.
        id: u64,
        /// The object's bytes. They share a read buffer of up to 1 MiB, so copy them for long-term storage.
        payload: Bytes,
    },
    /// The objects `from..to` are missing, and no reachable member has them.
    Gap {
        /// First missing id.
        from: u64,
        /// First id after the missing ones.
        to: u64,
    },
    /// The publication is complete. The subscriber waits for the next one.
    Complete,
    /// The publication stopped without an end marker: its publisher was interrupted, or its node vanished and the track was
    /// published again. An unknown number of objects may be missing.
    BrokenOff,
    /// No member knows the subscriber's position: its publication is forgotten, or has never reached that position. Objects or
    /// whole publications may be missing.
    Forgotten,
    /// The subscriber has skipped all or part of a publication whose members were unreachable.
    PassedOver,
    /// The subscriber starts after a publication that had already ended. Only its position has changed.
    Placed,
    /// `true` if the publisher's node is gone, `false` when the track has a publisher again.
    OriginLost(bool),
}

/// A durable subscriber: receives each object of a track once and in order, across all its publications. Dropping it
/// unsubscribes.
#[derive(Debug)]
pub struct Follower {
    shared: Arc<SharedTrack>,
    follow: Follow<Arc<TrackBuffer>>,
    account: Account,
    /// The position at which the subscriber was asked to start.
    resumed_at: Option<Position>,
    /// Whether the subscriber was last told that the origin is lost.
    reported_lost: bool,
    is_passive: bool,
}

impl Follower {
    pub(crate) fn new(shared: Arc<SharedTrack>, from: FollowFrom, ledger: &Arc<Ledger>) -> Self {
        let (resumed_at, start) = match from {
            FollowFrom::Start(start) => (None, start),
            FollowFrom::Position(position) => (Some(position), Start::Latest),
        };
        let follow = Follow::join(Instant::now(), now_ms(), &mut shared.lock().epochs, resumed_at, start.in_ring());
        let account = ledger.open(Arc::clone(&shared), follow.id());
        account.set_follows();
        Self { shared, follow, account, resumed_at, reported_lost: false, is_passive: false }
    }

    /// As [`Subscriber::set_passive`](crate::Subscriber::set_passive). The subscriber still fetches what the members keep.
    pub fn set_passive(&mut self) {
        self.is_passive = true;
        self.account.withdraw();
        self.shared.lock().epochs.set_passive(self.follow.id());
    }

    /// The framing by which the source of the last object was split, if it was a byte stream.
    #[must_use]
    pub fn framing(&self) -> Option<Framing> {
        self.follow.buffer()?.lock().framing()
    }

    /// The position after the last item that was returned. A new durable subscriber that begins there gets each further object
    /// once.
    #[must_use]
    pub fn position(&self) -> Position {
        self.follow.position()
    }

    /// The position in an earlier publication from which the publication `epoch` repeats it, if it does.
    #[must_use]
    pub fn repeats(&self, epoch: u64) -> Option<Position> {
        self.shared.lock().epochs.repeats(epoch)
    }

    /// How far the subscriber may fall behind the current publication before it skips; `None` if it never does.
    pub fn max_delay(&self) -> Option<std::time::Duration> {
        self.follow.buffer()?.lock().max_delay()
    }

    /// The next item. Cancel-safe. Requesting an item marks the previous one as consumed.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`]: continue on the next node, from [`Follower::position`].
    pub async fn next(&mut self) -> Result<Followed, NodeError> {
        Ok(match self.take_next().await? {
            Taken::Object(id, payload) => Followed::Object { id, payload: payload.join() },
            Taken::Other(followed) => followed,
        })
    }

    /// As [`Follower::next`], without copying an object.
    pub async fn take_next(&mut self) -> Result<Taken<Followed>, NodeError> {
        loop {
            let changed = self.shared.changed.count();
            let watched = self.follow.buffer().map(|buffer| (Arc::clone(buffer), buffer.data.count()));
            if let Some(followed) = self.take_ready()? {
                return Ok(followed);
            }
            match (self.follow.buffer(), watched) {
                (Some(buffer), Some((watched, data))) if Arc::ptr_eq(buffer, &watched) => tokio::select! {
                    () = buffer.data.changed_since(data) => {}
                    () = self.shared.changed.changed_since(changed) => {}
                },
                // The subscriber has just opened the buffer: loop again to read its notifier's count before waiting.
                (Some(_), _) => {}
                (None, _) => self.shared.changed.changed_since(changed).await,
            }
        }
    }

    /// Makes [`Start::Oldest`] reach back as far as a log's files do. Call it before the first item is read.
    pub const fn begin_in_store(&mut self) {
        self.follow.begin_in_store();
    }

    /// Waits until this node has a publication of the track, from a parent or of its own.
    pub fn until_fed(&self) -> impl Future<Output = ()> + Send + use<> {
        let shared = Arc::clone(&self.shared);
        async move {
            loop {
                let changed = shared.changed.count();
                if shared.buffer().is_some() {
                    return;
                }
                shared.changed.changed_since(changed).await;
            }
        }
    }

    /// Makes each publication count as undelivered until [`Follower::confirm`] is called after its end.
    pub const fn need_confirmation(&mut self) {
        self.account.need_confirmation();
    }

    /// Gives the subscriber a name. The origin of a kept publication then remembers it while it is away: it shows the
    /// subscriber's lag, and raises a problem before the subscriber loses objects.
    pub fn set_name(&mut self, name: Label) {
        self.shared.lock().epochs.set_name(self.follow.id(), name);
        self.shared.changed.notify();
    }

    /// A handle by which the subscriber reports how many objects have reached their destination.
    pub fn written(&self) -> Written {
        self.account.written()
    }

    /// A handle by which a named subscriber reports how far it has written.
    pub fn written_position(&self) -> WrittenPosition {
        WrittenPosition { shared: Arc::clone(&self.shared), place: self.follow.id() }
    }

    /// Confirms that the publication which has just ended has reached its final destination.
    pub fn confirm(&self) {
        self.account.close();
    }

    /// The next item, if one is available without waiting.
    pub fn take_ready(&mut self) -> Result<Option<Taken<Followed>>, NodeError> {
        if let Some(object) = self.follow.next_ahead() {
            return Ok(Some(self.record(object)));
        }
        let mut state = self.shared.lock();
        if self.reported_lost && !state.origin_lost {
            self.reported_lost = false;
            return Ok(Some(Taken::Other(Followed::OriginLost(false))));
        }
        let followed = self.follow.next(Instant::now(), &mut state.epochs);
        let is_lost = state.origin_lost;
        let is_closed = state.is_closed;
        drop(state);
        if self.follow.take_needs_search() {
            self.shared.changed.notify();
        }
        match followed {
            Some(followed) => Ok(Some(self.record(followed))),
            None if is_closed => Err(NodeError::Shutdown),
            None if is_lost && !self.reported_lost => {
                self.reported_lost = true;
                Ok(Some(Taken::Other(Followed::OriginLost(true))))
            }
            None => Ok(None),
        }
    }

    /// Records an item in the node's receipts and loss counts.
    fn record(&mut self, followed: history::Followed) -> Taken<Followed> {
        Taken::Other(match followed {
            history::Followed::Publication(epoch) => {
                self.account.begin(epoch);
                if let Some(position) = self.resumed_at.take().filter(|position| position.epoch() == epoch) {
                    self.account.resume_at(epoch, position.id().unwrap_or_default());
                }
                Followed::Publication { epoch }
            }
            history::Followed::Object(id, payload) => {
                self.account.take(id);
                return Taken::Object(id, payload);
            }
            history::Followed::Gap(from, to) => {
                self.account.pass(from, to);
                // Unless every subscriber of the track skips, a passive one does so by its own choice.
                if !self.is_passive || self.max_delay().is_some() {
                    self.shared.note_gap(self.position().epoch(), from, to);
                }
                Followed::Gap { from, to }
            }
            history::Followed::Complete => {
                self.account.close_unless_unconfirmed();
                Followed::Complete
            }
            history::Followed::BrokenOff => {
                self.account.close_unless_unconfirmed();
                Followed::BrokenOff
            }
            history::Followed::Forgotten => Followed::Forgotten,
            history::Followed::PassedOver => Followed::PassedOver,
            history::Followed::Placed => Followed::Placed,
        })
    }
}

/// Reports how far a named subscriber has written. The origin is then told that position, instead of how far it has read.
#[derive(Debug)]
pub struct WrittenPosition {
    shared: Arc<SharedTrack>,
    place: SubscriberId,
}

impl WrittenPosition {
    /// Records the digest of what the subscriber has received. Call it before the position passes these objects.
    pub fn set_digest(&self, digest: Digest) {
        self.shared.lock().epochs.set_digest(self.place, digest);
    }

    /// Records that everything before `position` is written.
    pub fn set(&self, position: Position) {
        self.shared.lock().epochs.set_written(self.place, position);
        self.shared.changed.notify();
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.follow.part(Instant::now(), &mut self.shared.lock().epochs);
        self.shared.changed.notify();
    }
}
