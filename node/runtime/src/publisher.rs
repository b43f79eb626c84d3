//! A local publisher's side of a track.
//!
//! An *epoch* is the number of a publication (one run of a track's publisher). A publisher's *store*, such as a log's files,
//! can supply objects again that are no longer in memory.

use std::{
    mem::DropGuard,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_proto::{
    mesh::{Goal, Tally},
    relay::{Mark, OBJECT_BYTES_MAX, Track},
    views::delivery::Delivery,
};
use bytes::Bytes;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::{
    data::{buffer::TrackBuffer, sealer::Sealer},
    delivery::collection::{RIVAL_PATIENCE, ReceiptCollector, Wait, Watch},
    types::NodeError,
};

/// The interval at which a blocked publisher checks again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long [`Publisher::deliver`] waits while no receiver makes progress. Equals a reliable track's subscriber timeout.
pub const DELIVERY_PATIENCE: Duration = Duration::from_secs(30);
/// After this time, gossip would have reported any other node that publishes the same track.
const RIVAL_GOSSIP_TIME: Duration = Duration::from_secs(2);

/// Publishes objects on a track. Dropping it ends the track as [`Publisher::finish`] does, except after
/// [`Publisher::interrupt_on_drop`] or during a panic.
///
/// On a [reliable](banyan_proto::relay::Mode::Reliable) track, which is the default, [`Publisher::send`] waits while the slowest
/// subscriber is a window behind. On a [live](banyan_proto::relay::Mode::Live) track it never waits, and a slow subscriber skips
/// objects.
///
/// If readers cannot begin at every object, as with video, use [`Publisher::send_marked`]. A late subscriber then gets the header
/// and the newest start point. `media::Cutter` finds both in video and sound.
///
/// To learn who has received everything, begin with [`Node::publish_to`](crate::Node::publish_to) and end with
/// [`Publisher::deliver`].
///
/// # Example
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use banyan_node::PublishOptions;
///
/// # let node = banyan_node::Node::builder().mdns(false).listen("/ip4/127.0.0.1/tcp/0").start().await?;
/// let publisher = node.publish("sensors/door".parse()?, PublishOptions::default()).await?;
/// // If this task fails or is cancelled, subscribers must not take the track for complete.
/// let mut publisher = publisher.interrupt_on_drop();
///
/// assert_eq!(publisher.send("open".into()).await?, 0);
/// assert_eq!(publisher.send("closed".into()).await?, 1);
/// publisher.finish().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Publisher {
    track: TrackName,
    buffer: Arc<TrackBuffer>,
    /// Signs the published objects. `None` unless the track is signed.
    sealer: Option<Arc<Sealer>>,
    interrupt_on_drop: bool,
    /// Whether the publication goes on after this node's shutdown.
    is_resumable: bool,
    /// Whether the publisher has a store, so that the publication also goes on after the publisher.
    is_stored: bool,
    ended: bool,
    begun: Instant,
    receipt_collector: ReceiptCollector,
    /// The receivers seen so far, and the task that records them.
    observed: Option<(Arc<Watch>, AbortOnDropHandle<()>)>,
}

/// How a publication ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Complete,
    /// The source has stopped and may come back.
    Paused,
    /// The publication ended before it was complete.
    Interrupted,
}

impl Publisher {
    pub(crate) fn new(
        track: TrackName,
        buffer: Arc<TrackBuffer>,
        sealer: Option<Arc<Sealer>>,
        receipt_collector: ReceiptCollector,
    ) -> Self {
        let is_stored = buffer.lock().is_stored();
        Self {
            buffer,
            is_stored,
            track,
            sealer,
            interrupt_on_drop: false,
            is_resumable: false,
            ended: false,
            begun: Instant::now(),
            receipt_collector,
            observed: None,
        }
    }

    /// Sets whether the publication goes on after this node's shutdown, which then writes no end.
    pub(crate) const fn resumable(mut self, is_resumable: bool) -> Self {
        self.is_resumable = is_resumable;
        self
    }

    /// Starts recording the track's receivers, in addition to those already in `waiting`.
    pub fn observe(mut self, waiting: Option<Tally>) -> Self {
        let watch = Watch::new(self.track.clone(), Some(Arc::clone(&self.buffer)), waiting, true);
        let task = banyan_system::spawn(self.receipt_collector.clone().observe(Arc::clone(&watch)));
        self.observed = Some((watch, AbortOnDropHandle::new(task)));
        self
    }

    /// The publishing epoch.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.buffer.epoch
    }

    /// Completes with the error when the publication is taken over, also while nothing is sent.
    pub fn taken_over(&self) -> impl Future<Output = NodeError> + Send + use<> {
        let (buffer, track) = (Arc::clone(&self.buffer), self.track.clone());
        async move {
            loop {
                let seen = buffer.followed.count();
                if buffer.is_taken_over() {
                    return NodeError::TakenOver(track);
                }
                buffer.followed.changed_since(seen).await;
            }
        }
    }

    /// Publishes an object; waits while a reliable track applies backpressure. Returns the object's id.
    /// Cancel-safe: a cancelled call has published nothing.
    ///
    /// # Errors
    /// [`NodeError::ObjectTooLarge`], [`NodeError::TakenOver`], [`NodeError::Shutdown`].
    pub async fn send(&mut self, payload: Bytes) -> Result<u64, NodeError> {
        self.send_marked(payload, Mark::Plain).await
    }

    /// As [`Publisher::send`], with a `mark` for late readers. On a track with start points, a late reader gets the
    /// header, then begins at the newest start point. The header is one or more objects of up to
    /// [`HEADER_BYTES_MAX`](banyan_proto::relay::marks::HEADER_BYTES_MAX) in total. Without start points, a reader can begin
    /// at any object.
    ///
    /// # Errors
    /// As [`Publisher::send`].
    pub async fn send_marked(&mut self, payload: Bytes, mark: Mark) -> Result<u64, NodeError> {
        if payload.len() > OBJECT_BYTES_MAX {
            return Err(NodeError::ObjectTooLarge(payload.len()));
        }
        if self.is_stored {
            self.wait_for_follower().await?;
        }
        // The wait also ends if this call is cancelled.
        let _held = DropGuard::new(&self.buffer.held, |held| {
            if held.is_running() {
                held.stop(Instant::now());
            }
        });
        loop {
            let seen = self.buffer.acks.count();
            self.check()?;
            if let Some(id) = self.try_publish(&payload, mark) {
                return Ok(id);
            }
            self.buffer.held.start(Instant::now());
            // Time out and check again, because the send window can grow without an acknowledgement.
            let _ = timeout(RECHECK_INTERVAL, self.buffer.acks.changed_since(seen)).await;
        }
    }

    /// Leaves the next object in the store while no subscriber would get it. This does not count as being blocked: no reader or
    /// link is at fault.
    async fn wait_for_follower(&self) -> Result<(), NodeError> {
        loop {
            let seen = self.buffer.followed.count();
            let is_unread = self.buffer.lock().awaits_follower();
            self.buffer.set_unread(is_unread);
            if !is_unread {
                return Ok(());
            }
            self.check()?;
            let _ = timeout(RECHECK_INTERVAL, self.buffer.followed.changed_since(seen)).await;
        }
    }

    fn check(&self) -> Result<(), NodeError> {
        if self.buffer.is_taken_over() {
            return Err(NodeError::TakenOver(self.track.clone()));
        }
        if self.buffer.is_shut() { Err(NodeError::Shutdown) } else { Ok(()) }
    }

    fn try_publish(&self, payload: &Bytes, mark: Mark) -> Option<u64> {
        let mut track = self.buffer.lock();
        let now = Instant::now();
        if !track.may_publish_at(now, payload.len()) {
            return None;
        }
        let id = track.publish_marked(now, payload, mark);
        drop(track);
        // Seal before announcing, if a seal is due, so that children get the objects and their seal together.
        if let Some(sealer) = &self.sealer {
            sealer.published(now);
        }
        self.buffer.announce(now);
        Some(id)
    }

    /// Ends the track; subscribers still get what was sent. [`Publisher::deliver`] also waits for them.
    ///
    /// # Errors
    /// As [`Publisher::send`].
    pub async fn finish(mut self) -> Result<(), NodeError> {
        let result = self.check();
        self.end(if result.is_err() { Ending::Interrupted } else { Ending::Complete });
        result
    }

    /// Ends the track, waits until its receivers are done, and reports which of them received everything. Gives up after
    /// 30 s without progress. Receivers that died meanwhile are listed only if the track was published with
    /// [`Node::publish_to`](crate::Node::publish_to).
    ///
    /// # Errors
    /// The errors of [`Publisher::send`]. [`NodeError::TakenOver`] is also returned if receivers may have got another
    /// node's publication instead.
    pub async fn deliver(self) -> Result<Delivery, NodeError> {
        self.deliver_within(DELIVERY_PATIENCE, false).await
    }

    /// As `deliver`, but gives up after `patience` without progress. With `pauses`, the track is paused rather than completed.
    pub async fn deliver_within(mut self, patience: Duration, pauses: bool) -> Result<Delivery, NodeError> {
        let wait = Wait { goal: Goal::Consumed, patience, limit: Duration::MAX };
        let watch = self.end_and_wait(if pauses { Ending::Paused } else { Ending::Complete }, wait).await?;
        let delivery = watch.tally().delivery();
        self.check_rivals(&watch, !delivery.receivers.is_empty() && delivery.is_complete())?;
        if watch.tally().is_settled(wait.goal) {
            self.buffer.set_delivered();
        }
        Ok(delivery)
    }

    /// As [`Publisher::finish`]. After a short publication, also checks that no other publisher has taken the receivers.
    pub async fn finish_unrivalled(mut self) -> Result<(), NodeError> {
        if self.begun.elapsed() >= RIVAL_GOSSIP_TIME {
            return self.finish().await;
        }
        let wait = Wait { goal: Goal::Begun, patience: RIVAL_PATIENCE, limit: RIVAL_PATIENCE };
        let watch = self.end_and_wait(Ending::Complete, wait).await?;
        let is_followed = watch.tally().is_followed();
        self.check_rivals(&watch, is_followed)
    }

    /// Fails if another origin's publication has taken receivers from this one. `is_received`: whether this publication
    /// has receivers and has reached each of them.
    fn check_rivals(&self, watch: &Watch, is_received: bool) -> Result<(), NodeError> {
        if watch.is_overtaken() && !is_received || watch.tally().has_lost_to_rival(self.begun) {
            return Err(NodeError::TakenOver(self.track.clone()));
        }
        Ok(())
    }

    async fn end_and_wait(&mut self, how: Ending, wait: Wait) -> Result<Arc<Watch>, NodeError> {
        let result = self.check();
        self.end(if result.is_err() { Ending::Interrupted } else { how });
        result?;
        let observed = self.observed.take().map(|(watch, _)| watch);
        let follows_up = wait.goal == Goal::Consumed;
        let watch = observed
            .unwrap_or_else(|| Watch::new(self.track.clone(), Some(Arc::clone(&self.buffer)), None, follows_up));
        self.receipt_collector.wait(vec![Arc::clone(&watch)], wait).await?;
        Ok(watch)
    }

    /// Ends the publication as [`Publisher::finish`] does, and says that the source may come back: subscribers get
    /// [`Item::OriginLost`](crate::Item::OriginLost), and continue if the track is published again within a minute.
    /// Otherwise their subscription ends.
    ///
    /// # Errors
    /// As [`Publisher::send`].
    pub async fn pause(mut self) -> Result<(), NodeError> {
        let result = self.check();
        self.end(if result.is_err() { Ending::Interrupted } else { Ending::Paused });
        result
    }

    /// Ends the publication before the track is complete. Subscribers still get what was sent; then they get an
    /// [`Item::Gap`](crate::Item::Gap) of one object. On a reliable track they end with
    /// [`End::Interrupted`](crate::End::Interrupted). On a live one they get [`Item::OriginLost`](crate::Item::OriginLost), and
    /// continue when the track is published again.
    pub fn interrupt(mut self) {
        self.end(Ending::Interrupted);
    }

    /// Makes dropping the publisher act as [`Publisher::interrupt`]. The track is then complete only if
    /// [`Publisher::finish`] was called, even if the publishing task is cancelled.
    #[must_use]
    pub const fn interrupt_on_drop(mut self) -> Self {
        self.interrupt_on_drop = true;
        self
    }

    fn end(&mut self, how: Ending) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        let now = Instant::now();
        if self.is_stored && how != Ending::Complete {
            if how == Ending::Paused {
                self.buffer.lock().suspend();
            }
            self.buffer.set_unread(false);
            self.buffer.set_detached(true);
            return self.buffer.announce(now);
        }
        let interrupted = how == Ending::Interrupted;
        // No end is written if the track continues in another epoch, or this epoch on the next node.
        let is_suspended = interrupted && self.is_resumable && self.buffer.is_shut();
        let ends = !self.buffer.is_taken_over() && !is_suspended;
        if ends {
            self.buffer.ended.get_or_init(|| now);
        }
        if ends && !interrupted {
            let mut track = self.buffer.lock();
            if how == Ending::Paused { Track::pause(&mut track) } else { Track::finish(&mut track) }
        }
        match &self.sealer {
            Some(sealer) => sealer.close(ends && interrupted),
            None if ends && interrupted => self.buffer.acking(|track| track.interrupt(now)),
            None => {}
        }
        self.buffer.announce(now);
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        let interrupted = self.interrupt_on_drop || self.buffer.is_shut() || std::thread::panicking();
        self.end(if interrupted { Ending::Interrupted } else { Ending::Complete });
    }
}
