//! A local subscriber's side of a track.
//!
//! An *epoch* is the number of a publication (one run of a track's publisher). The *ring* is the ring buffer that holds a
//! track's recent objects.

use std::{
    collections::VecDeque,
    future::pending,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_proto::relay::{
    Frame, Framing, Mode,
    epochs::SubscriberId,
    track::{Assembler, Read, ReaderId},
};
use futures::{Stream, stream};
use tokio::{runtime::Handle, time::sleep_until};

use super::{
    data::buffer::{SharedTrack, TrackBuffer},
    delivery::ledger::{Account, Ledger, Written},
    taken::Taken,
    types::{End, Item},
};

/// Prefetch limits for a reliable track, in objects and in bytes. A run (a batch of small objects) is never split, so it
/// may exceed them. Objects of a live track are read one by one, so that a slow subscriber can skip.
const PREFETCH_OBJECTS: usize = 64;
const PREFETCH_BYTES: usize = 64 * 1024;
/// Prefetched objects are acknowledged when all are consumed, or after this time.
const ACK_AFTER: Duration = Duration::from_millis(1);

/// How long to wait for a paused live source: about the time that a camera takes to restart.
const PAUSED_TIMEOUT: Duration = Duration::from_secs(60);

/// Receives the objects of a track. Dropping it unsubscribes.
///
/// Objects come in order and once, and whatever is missing comes as [`Item::Gap`]. A subscriber that is there before a track
/// begins gets the track from its first object. For a later one, [`Start`](crate::Start) says where it begins.
///
/// # Example
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use banyan_node::{End, Item, SubscribeOptions};
///
/// # let node = banyan_node::Node::builder().mdns(false).listen("/ip4/127.0.0.1/tcp/0").start().await?;
/// let mut subscriber = node.subscribe("sensors/door".parse()?, SubscribeOptions::default()).await?;
/// # let mut publisher = node.publish("sensors/door".parse()?, Default::default()).await?;
/// # publisher.send("open".into()).await?;
/// # publisher.finish().await?;
/// let end = loop {
///     match subscriber.next().await {
///         Item::Object { id, payload } => println!("object {id} has {} bytes", payload.len()),
///         Item::Gap { from, to } => eprintln!("{} objects are missing", to - from),
///         Item::End(end) => break end,
///         // The publisher is lost, or has begun anew. The subscription goes on.
///         _ => {}
///     }
/// };
/// assert_eq!(end, End::Complete);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Subscriber {
    account: Account,
    place: Registration,
    /// Whether the subscriber has begun to read its first epoch.
    started: bool,
    /// Whether the subscriber was given any object.
    has_objects: bool,
    /// See [`Subscriber::set_passive`].
    is_passive: bool,
    /// Whether the subscriber was last told that the origin is lost.
    reported_lost: bool,
    /// The node's runtime, which provides timers even if the subscriber is polled elsewhere.
    runtime: Handle,
    /// The deadline for a paused source to come back.
    pause_deadline: Option<tokio::time::Instant>,
    current: Option<(Arc<TrackBuffer>, ReaderId)>,
    assembler: Assembler,
    /// Objects prefetched from the ring of the current buffer.
    ahead: VecDeque<Taken<Item>>,
    /// The id of the last object returned. It counts as consumed when the next item is requested.
    last_returned: Option<u64>,
    /// A pending acknowledgement: all objects below this id are consumed.
    consumed: Option<u64>,
    /// The last time that an acknowledgement was sent while prefetched objects remained.
    last_ack: Instant,
    ended: Option<End>,
}

/// A guard that holds a subscriber's registration in a track.
#[derive(Debug)]
struct Registration {
    shared: Arc<SharedTrack>,
    id: SubscriberId,
}

impl Subscriber {
    /// Creates a subscriber. Must be called within the node's runtime.
    pub(crate) fn new(shared: Arc<SharedTrack>, place: SubscriberId, ledger: &Arc<Ledger>) -> Self {
        Self {
            account: ledger.open(Arc::clone(&shared), place),
            place: Registration { shared, id: place },
            started: false,
            has_objects: false,
            is_passive: false,
            reported_lost: false,
            runtime: Handle::current(),
            pause_deadline: None,
            current: None,
            assembler: Assembler::default(),
            ahead: VecDeque::new(),
            last_returned: None,
            consumed: None,
            last_ack: Instant::now(),
            ended: None,
        }
    }

    /// Makes this subscriber a viewer, for which every track is live: no publisher waits for it or counts it as a receiver,
    /// and it gets a gap if it falls behind the node's buffer. Call it before the first item is read.
    pub fn set_passive(&mut self) {
        self.is_passive = true;
        self.account.withdraw();
        self.place.shared.lock().epochs.set_passive(self.place.id);
    }

    /// The framing by which the source of the current publication was split into objects, if it was a byte stream.
    #[must_use]
    pub fn framing(&self) -> Option<Framing> {
        self.current.as_ref()?.0.lock().framing()
    }

    /// The buffer that this subscriber reads.
    #[cfg(test)]
    pub(crate) fn buffer(&self) -> Option<Arc<TrackBuffer>> {
        self.place.shared.buffer()
    }

    /// The number of publications that this subscriber left for a newer one before their end arrived. The subscriber
    /// missed at least one object of each.
    pub fn cut_short(&self) -> u64 {
        self.place.shared.lock().epochs.cut_short(self.place.id)
    }

    /// Resumes an ended subscription, to wait for the next publication.
    pub fn await_next(&mut self) {
        self.leave_buffer();
        self.account.resume();
        self.has_objects = false;
        self.ended = None;
    }

    /// Makes the delivery count as failed unless it is confirmed; see [`Account::need_confirmation`].
    pub const fn need_confirmation(&mut self) {
        self.account.need_confirmation();
    }

    /// A handle by which the subscriber reports how many objects have reached their destination.
    pub fn written(&self) -> Written {
        self.account.written()
    }

    /// Unsubscribes, and returns the subscriber's entry in the delivery ledger. The entry stays open until it is confirmed
    /// or dropped.
    pub fn into_account(self) -> Account {
        self.account.end();
        self.account
    }

    /// The number of objects missed because the subscriber started after them; see [`Account::skipped`].
    pub const fn skipped(&self) -> u64 {
        self.account.skipped()
    }

    /// The epoch of the current publication.
    pub fn epoch(&self) -> Option<u64> {
        self.current.as_ref().map(|(buffer, _)| buffer.epoch)
    }

    /// Whether the current publication has lost its publisher. [`Item::OriginLost`] says so only after the stored objects.
    pub fn lacks_publisher(&self) -> bool {
        self.is_paused() || self.is_interrupted() || self.place.shared.lock().origin_lost
    }

    /// Whether the current publication is reliable.
    pub fn is_reliable(&self) -> bool {
        self.current.as_ref().is_some_and(|(buffer, _)| buffer.lock().mode() == Mode::Reliable)
    }

    /// How far the subscriber may fall behind the current publication before it skips; `None` if it never does.
    pub fn max_delay(&self) -> Option<Duration> {
        self.current.as_ref()?.0.lock().max_delay()
    }

    /// Whether the current publication has start points for late readers.
    pub fn has_start_points(&self) -> bool {
        self.current.as_ref().is_some_and(|(buffer, _)| !buffer.lock().marks().is_empty())
    }

    /// All items up to [`Item::End`], as a stream.
    pub fn into_stream(self) -> impl Stream<Item = Item> + Send {
        stream::unfold(Some(self), async |subscriber| {
            let mut subscriber = subscriber?;
            let item = subscriber.next().await;
            let goes_on = !matches!(item, Item::End(_));
            Some((item, goes_on.then_some(subscriber)))
        })
    }

    /// The next item. Cancel-safe. After [`Item::End`], always `End` again.
    ///
    /// Requesting an item marks the previous one as consumed, which lets the publisher of a reliable track advance.
    pub async fn next(&mut self) -> Item {
        match self.take_next().await {
            Taken::Object(id, payload) => Item::Object { id, payload: payload.join() },
            Taken::Other(item) => item,
        }
    }

    /// As [`Subscriber::next`], without copying an object.
    pub async fn take_next(&mut self) -> Taken<Item> {
        self.consume();
        loop {
            if let Some(item) = self.pop_prefetched() {
                return item;
            }
            if let Some(end) = self.ended {
                return Taken::Other(Item::End(end));
            }
            let changed = self.place.shared.changed.count();
            let data = self.current.as_ref().map(|(buffer, _)| buffer.data.count());
            if let Some(item) = self.step() {
                return item;
            }
            match (&self.current, data) {
                (Some((buffer, _)), Some(data)) => tokio::select! {
                    () = buffer.data.changed_since(data) => {}
                    () = self.place.shared.changed.changed_since(changed) => {}
                    () = self.pause_timeout() => {}
                },
                // `step` has just opened the buffer: loop again to read its notifier's count before waiting.
                (Some(_), None) => {}
                (None, _) => self.place.shared.changed.changed_since(changed).await,
            }
        }
    }

    /// Waits until a paused source has been gone for too long.
    async fn pause_timeout(&self) {
        let Some(pause_deadline) = self.pause_deadline else { return pending().await };
        let sleep = {
            let _entered = self.runtime.enter();
            sleep_until(pause_deadline)
        };
        sleep.await;
    }

    /// Marks the last returned item as consumed.
    fn consume(&mut self) {
        let Some(id) = self.last_returned.take() else {
            return;
        };
        self.consumed = Some(id + 1);
        // If nothing is prefetched, the next read of the ring sends the acknowledgement.
        if !self.ahead.is_empty() && self.last_ack.elapsed() > ACK_AFTER {
            self.last_ack = Instant::now();
            if let (Some((buffer, reader)), Some(id)) = (&self.current, self.consumed.take()) {
                buffer.acking(|track| track.ack(self.last_ack, *reader, id));
            }
        }
    }

    fn pop_prefetched(&mut self) -> Option<Taken<Item>> {
        let item = self.ahead.pop_front()?;
        self.last_returned = match &item {
            Taken::Object(id, _) => {
                self.account.take(*id);
                self.has_objects = true;
                Some(*id)
            }
            Taken::Other(Item::Gap { from, to }) => {
                self.account.pass(*from, *to);
                // A passive subscriber of a reliable track skips by its own choice, so the node has lost nothing.
                if let Some((buffer, _)) = &self.current
                    && !(self.is_passive && self.is_reliable())
                {
                    // The id that marks an interruption is not an object.
                    self.place.shared.note_gap(buffer.epoch, *from, *to - u64::from(self.is_interrupted_at(*to)));
                }
                Some(to - 1)
            }
            Taken::Other(_) => None,
        };
        Some(item)
    }

    /// The next item, if one is available without waiting.
    fn step(&mut self) -> Option<Taken<Item>> {
        if self.current.is_none()
            && let Some(item) = self.next_buffer()
        {
            return Some(Taken::Other(item));
        }
        let item = match self.read() {
            None => return self.pop_prefetched(),
            Some(Read::CutOff) => Some(self.end(End::TooSlow)),
            Some(Read::Frame(_)) => None,
            // A newer epoch has begun, and the current one has nothing more to read.
            Some(Read::Wait | Read::Ended) if !self.is_last_buffer() => {
                if let Some(end) = self.end_before_next() {
                    return Some(Taken::Other(self.end(end)));
                }
                self.leave_buffer();
                return self.step();
            }
            Some(Read::Ended) if self.is_interrupted() && self.is_reliable() && !self.is_passive => {
                Some(self.end(End::Interrupted))
            }
            Some(Read::Ended) if !self.is_interrupted() && !self.may_come_back() => Some(self.end(End::Complete)),
            Some(Read::Ended) => {
                self.account.close();
                self.status_change(true)
            }
            Some(Read::Wait) => self.status_change(false),
        };
        item.map(Taken::Other)
    }

    /// How the subscription ends if the next publication does not continue the current one, which has nothing more to read.
    fn end_before_next(&self) -> Option<End> {
        let (buffer, _) = self.current.as_ref().filter(|_| self.has_objects && !self.is_passive)?;
        let next = Arc::clone(self.place.shared.lock().epochs.newer(self.place.id)?);
        let is_next_live = next.lock().mode() == Mode::Live;
        let track = buffer.lock();
        let is_live = track.mode() == Mode::Live;
        if is_live && is_next_live {
            return None;
        }
        if track.is_interrupted() || track.is_cut_short() {
            return Some(End::Interrupted);
        }
        // Two files in one output would look like a single file.
        if track.end().is_some() && track.framing() == Some(Framing::Bytes) { Some(End::Complete) } else { None }
    }

    /// Acknowledges the consumed objects and prefetches more. If nothing was prefetched, returns the reason.
    fn read(&mut self) -> Option<Read> {
        let Some((buffer, reader)) = &self.current else {
            return Some(Read::Wait);
        };
        let stopped = buffer.acking(|track| {
            if let Some(id) = self.consumed.take() {
                track.ack(Instant::now(), *reader, id);
            }
            let most = if track.mode() == Mode::Live { 1 } else { PREFETCH_OBJECTS };
            let mut bytes = 0;
            loop {
                match track.read(*reader) {
                    Read::Frame(Frame::Chunk(chunk)) => {
                        bytes += chunk.wire.len();
                        let objects = self.assembler.take_ropes(&chunk);
                        self.ahead.extend(objects.map(|(id, payload)| Taken::Object(id, payload)));
                    }
                    Read::Frame(Frame::Gap { from, to }) => self.ahead.push_back(Taken::Other(Item::Gap { from, to })),
                    other => return other,
                }
                // A large object may exceed the byte limit, so stop only once an object is complete.
                if self.ahead.len() >= most || bytes >= PREFETCH_BYTES && !self.ahead.is_empty() {
                    return Read::Wait;
                }
            }
        });
        self.ahead.is_empty().then_some(stopped)
    }

    fn end(&mut self, end: End) -> Item {
        let last = self.current.as_ref().filter(|_| end == End::Complete).and_then(|(buffer, _)| buffer.lock().end());
        if let Some(last) = last {
            self.account.pass(last, last);
        }
        self.account.end();
        self.ended = Some(end);
        Item::End(end)
    }

    /// Whether a publication is being read whose end has not arrived.
    pub fn lacks_end(&self) -> bool {
        self.current.as_ref().is_some_and(|(buffer, _)| buffer.lock().end().is_none())
    }

    /// Whether the current publication was interrupted, so that another may continue the track.
    pub fn is_interrupted(&self) -> bool {
        self.current.as_ref().is_some_and(|(buffer, _)| buffer.lock().is_interrupted())
    }

    /// Whether a gap that ends at `to` includes the object that stands for an interruption.
    pub fn is_interrupted_at(&self, to: u64) -> bool {
        self.is_interrupted() && self.current.as_ref().is_some_and(|(buffer, _)| buffer.lock().end() == Some(to))
    }

    /// Whether the current publication's source has paused and may come back.
    pub fn is_paused(&self) -> bool {
        self.current.as_ref().is_some_and(|(buffer, _)| buffer.lock().is_paused())
    }

    /// Whether to wait for the source after the current publication was read to its end.
    fn may_come_back(&mut self) -> bool {
        let now = tokio::time::Instant::now();
        self.is_paused() && now < *self.pause_deadline.get_or_insert(now + PAUSED_TIMEOUT)
    }

    fn is_last_buffer(&self) -> bool {
        !self.place.shared.lock().epochs.has_newer(self.place.id)
    }

    fn leave_buffer(&mut self) {
        self.pause_deadline = None;
        if self.current.take().is_some() {
            self.account.close();
            self.place.shared.lock().epochs.leave(Instant::now(), self.place.id);
        }
    }

    /// Starts reading the next epoch, if there is one. Returns an item that announces the epoch, except for the first epoch.
    fn next_buffer(&mut self) -> Option<Item> {
        let (buffer, reader) = self.place.shared.lock().epochs.current(self.place.id).cloned()?;
        // Report that the origin is back, so that a later loss is reported again.
        if std::mem::take(&mut self.reported_lost) {
            return Some(Item::OriginLost(false));
        }
        let first = !std::mem::replace(&mut self.started, true);
        let epoch = buffer.epoch;
        self.account.begin(epoch);
        self.current = Some((buffer, reader));
        (!first).then_some(Item::Epoch { epoch })
    }

    /// Returns an item if the origin was lost or came back, or if the track has closed. `stopped` means that the
    /// subscriber has read an interrupted publication to its end. The interruption is known earlier, but reported only
    /// then.
    fn status_change(&mut self, stopped: bool) -> Option<Item> {
        let (lost, is_closed) = {
            let state = self.place.shared.lock();
            (state.origin_lost, state.is_closed)
        };
        let lost = lost || stopped;
        if std::mem::replace(&mut self.reported_lost, lost) != lost {
            return Some(Item::OriginLost(lost));
        }
        if is_closed { Some(self.end(End::Shutdown)) } else { None }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.lock().epochs.part(Instant::now(), self.id);
        self.shared.changed.notify();
    }
}

#[cfg(test)]
mod tests {
    use banyan_gossip::TrackName;
    use banyan_proto::relay::{Track, TrackConfig};
    use tokio::time::timeout;

    use super::*;
    use crate::Start;

    #[tokio::test]
    async fn an_object_of_many_chunks_is_handed_out_without_another_ring_of_the_bell() {
        let shared = Arc::new(SharedTrack::new(TrackName::new("take").expect("valid")));
        let place = shared.join(Instant::now(), Start::Oldest, None);
        let buffer = Arc::new(TrackBuffer::new(1, Track::new_origin(TrackConfig::default(), Mode::Reliable)));
        shared.begin(Instant::now(), &buffer);
        for length in [1, 1 << 20, 2] {
            buffer.lock().publish(Instant::now(), &vec![7; length]);
        }
        buffer.lock().finish();
        let (mut subscriber, mut lengths) = (Subscriber::new(shared, place, &Arc::default()), Vec::new());
        let taking = async {
            while let Item::Object { payload, .. } = subscriber.next().await {
                lengths.push(payload.len());
            }
        };
        timeout(Duration::from_secs(10), taking).await.expect("there is nothing to wait for");
        assert_eq!(lengths, [1, 1 << 20, 2]);
    }
}
