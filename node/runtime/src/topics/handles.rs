//! Writing and reading topics from Rust programs.
//!
//! A writer's *epoch* is one run of its node.

use std::{sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_topics::{Draft, Filter, Handle, Item, MessageId, Now, Subscription, Topic, TopicError, Topics};
use bytes::Bytes;
use futures::{Stream, stream};
use tokio::sync::Notify;

use super::Hub;
use crate::Node;

/// How to write a message.
#[derive(Debug, Clone, Copy, Default)]
pub struct PutOptions {
    retain: bool,
}

impl PutOptions {
    /// Makes the message the topic's last value, which later listeners get first. An empty payload removes the value.
    #[must_use]
    pub const fn retain(mut self, retain: bool) -> Self {
        self.retain = retain;
        self
    }
}

/// How to listen. By default the last values come first, and then the messages from now on.
#[derive(Debug, Clone, Copy, Default)]
pub struct ListenOptions {
    since: Duration,
}

impl ListenOptions {
    /// Begins with the messages written up to `ago` before now, if the logs still hold them.
    #[must_use]
    pub const fn since(mut self, ago: Duration) -> Self {
        self.since = ago;
        self
    }
}

/// Commit marks: the numbers of changes that must be on disk before a message is acknowledged.
#[derive(Debug, Clone, Copy, Default)]
pub struct Marks {
    /// For the record of this node's own epoch.
    epoch: u64,
    /// For the last values and the write-ahead log, if the message is in either.
    value: Option<u64>,
}

impl Node {
    /// Writes a message to a topic without waiting for readers. A retained message, or one that a persistent MQTT session needs,
    /// is on disk when the call returns; concurrent calls share one sync. The first message under each top-level topic name waits
    /// up to 0.1 s for the disk, so that its loss by a crash is reported.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn put(
        &self,
        topic: &str,
        payload: impl Into<Bytes>,
        options: PutOptions,
    ) -> Result<MessageId, TopicError> {
        let mut marks = Marks::default();
        let id = self.topics.write(topic, payload.into(), options, false, &mut marks)?;
        self.topics.commit(marks).await.map(|()| id)
    }

    /// Like [`Node::put`], but each node that receives the message acknowledges it.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn put_with_receipts(
        &self,
        topic: &str,
        payload: impl Into<Bytes>,
        options: PutOptions,
    ) -> Result<Receipts, TopicError> {
        let mut marks = Marks::default();
        let id = self.topics.write(topic, payload.into(), options, true, &mut marks)?;
        let receipts = self.topics.receipts(id);
        self.topics.commit(marks).await.map(|()| receipts)
    }
}

impl Hub {
    /// The acknowledgements of the message `id`, which was written with `receipt`.
    pub fn receipts(self: &Arc<Self>, id: MessageId) -> Receipts {
        let handle = self.with(|topics, _| topics.receipts(id.number).map(|(handle, _)| handle));
        Receipts { waiter: Waiter::new(self, handle.unwrap_or_default()), id, taken: 0 }
    }

    /// Writes a message, and raises `marks` to cover it. One [`Hub::commit`] can then serve many messages.
    ///
    /// # Errors
    /// [`TopicError`].
    pub fn write(
        self: &Arc<Self>,
        topic: &str,
        payload: Bytes,
        options: PutOptions,
        receipt: bool,
        marks: &mut Marks,
    ) -> Result<MessageId, TopicError> {
        if payload.len() > banyan_topics::PAYLOAD_BYTES_MAX {
            return Err(TopicError::TooLarge);
        }
        // Copy a small payload. If it is a slice of a large buffer, the log would otherwise keep the whole buffer alive.
        let payload = if payload.len() < 64 * 1024 { Bytes::copy_from_slice(&payload) } else { payload };
        let draft = Draft { retain: options.retain, receipt, ..Draft::new(Topic::new(topic)?, payload) };
        self.with(|topics, now| {
            let is_stored = options.retain || topics.is_durable(&draft.topic);
            let id = topics.put(now, draft)?;
            marks.epoch = topics.epoch_mark();
            if is_stored {
                marks.value = Some(topics.value_mark());
            }
            Ok(id)
        })
    }

    /// Waits until the messages that `marks` cover may be acknowledged.
    ///
    /// # Errors
    /// [`TopicError`]: the disk fails, or the node has left.
    pub async fn commit(&self, marks: Marks) -> Result<(), TopicError> {
        self.noted(marks.epoch).await;
        match marks.value {
            Some(mark) => self.saved(mark).await,
            // Yield occasionally, so that a loop of writes does not starve the tasks that send the messages.
            None => {
                tokio::task::coop::consume_budget().await;
                Ok(())
            }
        }
    }
}

impl Node {
    /// Listens to all topics that match any of the filters, on whichever node they are written, now or later.
    ///
    /// # Errors
    /// [`TopicError`].
    pub fn listen(&self, filters: &[&str], options: ListenOptions) -> Result<Listener, TopicError> {
        let filters = filters.iter().map(|filter| Filter::new(filter)).collect::<Result<_, _>>()?;
        let asked = Subscription { since: options.since, ..Subscription::new(filters) };
        let listener = Listener(Waiter::new(&self.topics, self.topics.with(|topics, _| topics.add_listener())));
        self.topics.with(|topics, now| topics.subscribe(now, listener.0.handle, asked))?;
        Ok(listener)
    }
}

/// Waits until the topics state machine has a result for one handle, such as a listener or a request.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) hub: Arc<Hub>,
    pub(super) handle: Handle,
    wake: Arc<Notify>,
}

impl Waiter {
    pub(super) fn new(hub: &Arc<Hub>, handle: Handle) -> Self {
        let wake = Arc::default();
        hub.set_waker(handle, Some(&wake));
        Self { hub: Arc::clone(hub), handle, wake }
    }

    /// Calls `poll` after each wake-up until it returns a value; `None` once the node has left. Cancel-safe.
    pub(super) async fn next<T>(&self, mut poll: impl FnMut(&mut Topics, Now) -> Option<T>) -> Option<T> {
        tokio::task::coop::consume_budget().await;
        loop {
            if let Some(found) = self.hub.with(&mut poll) {
                return Some(found);
            }
            self.hub.stopped.run_until_cancelled(self.wake.notified()).await?;
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.hub.set_waker(self.handle, None);
    }
}

/// A subscription to topics, which ends when dropped. A slow listener blocks no writer, and is notified of lost messages.
#[derive(Debug)]
pub struct Listener(Waiter);

impl Listener {
    /// The next item; `None` when the node has shut down. Cancel-safe.
    pub async fn next(&mut self) -> Option<Item> {
        self.0.next(|topics, now| topics.poll_item(now, self.0.handle)).await
    }

    /// The next item, if one is waiting.
    pub fn try_next(&mut self) -> Option<Item> {
        self.0.hub.with(|topics, now| topics.poll_item(now, self.0.handle))
    }

    /// All items until the node has shut down, as a stream.
    pub fn into_stream(self) -> impl Stream<Item = Item> + Send {
        stream::unfold(self, async |mut listener| listener.next().await.map(|item| (item, listener)))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.hub.with(|topics, now| topics.remove_listener(now, self.0.handle));
    }
}

/// The confirmations of one message. A node confirms when it has queued the message for a listener, or stored it as a last value.
#[derive(Debug)]
pub struct Receipts {
    waiter: Waiter,
    id: MessageId,
    taken: usize,
}

impl Receipts {
    /// The id of the message.
    #[must_use]
    pub const fn id(&self) -> MessageId {
        self.id
    }

    /// The next peer that has confirmed the message; `None` when this node has shut down. Cancel-safe; use it with a
    /// timeout.
    pub async fn next(&mut self) -> Option<PeerId> {
        let peer = self.waiter.next(|topics, _| topics.receipts(self.id.number)?.1.get(self.taken).copied()).await?;
        self.taken += 1;
        Some(peer)
    }
}

impl Drop for Receipts {
    fn drop(&mut self) {
        self.waiter.hub.with(|topics, _| topics.forget_receipts(self.id.number));
    }
}
