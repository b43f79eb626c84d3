//! The user's handle of one typed stream.

use std::{collections::VecDeque, sync::Arc, time::Instant};

use banyan_gossip::PeerId;
use banyan_proto::streams::{CloseBehavior, Key, Message, Read, StreamId, StreamStats, TrySendError};
use bytes::Bytes;

use super::session::{Notifiers, Session};

/// A handle of a stream. Clones share the stream, and so do handles from opening the same id again. Dropping a handle
/// does not close the stream.
///
/// # Example
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use banyan_node::streams::{CloseBehavior, StreamConfig, stream_id_from_key};
///
/// # let local = banyan_node::Node::builder().mdns(false).listen("/ip4/127.0.0.1/tcp/0");
/// # let display = local.clone().start().await?;
/// # let sensor = local.bootstrap(display.addresses().await?.remove(0)).start().await?;
/// # sensor.wait(&banyan_node::Condition::Peers(1)).await?;
/// let peer = sensor.peer(display.peer_id());
/// let near = peer.open_stream(stream_id_from_key("readings"), StreamConfig::default()).await?;
/// near.send("21.5".into()).await?;
///
/// // At the other node:
/// let far = display.accept_stream().await?;
/// let message = far.recv().await?.ok_or("the stream has ended")?;
/// assert_eq!(message.payload, "21.5");
///
/// near.close(CloseBehavior::DrainThenClose).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct StreamHandle {
    pub(super) session: Arc<Session>,
    pub(super) key: Key,
    pub(super) id: StreamId,
    pub(super) notifiers: Arc<Notifiers>,
}

impl StreamHandle {
    /// The peer at the other end.
    #[must_use]
    pub fn peer_id(&self) -> PeerId {
        self.session.peer()
    }

    /// The stream's id.
    #[must_use]
    pub const fn id(&self) -> StreamId {
        self.id
    }

    /// Sends a message if the other end has granted credit for it.
    ///
    /// # Errors
    /// [`TrySendError`]: nothing was enqueued.
    #[expect(clippy::needless_pass_by_value, reason = "what is sent is given away")]
    pub fn try_send(&self, payload: Bytes) -> Result<(), TrySendError> {
        self.session.act(|link| link.try_send(Instant::now(), self.key, &payload))
    }

    /// Sends a message, waiting for credit in turn with other senders. Cancel-safe: a cancelled call has sent nothing
    /// and used no credit.
    ///
    /// # Errors
    /// As [`try_send`](Self::try_send), but never [`TrySendError::Backpressure`].
    pub async fn send(&self, payload: Bytes) -> Result<(), TrySendError> {
        self.send_all(&mut VecDeque::from([payload])).await
    }

    /// Sends `messages` from the front, waiting for credit. They are enqueued in as few steps as credit allows, which
    /// helps small messages most. Cancel-safe: the messages that remain were not sent.
    ///
    /// # Errors
    /// As [`send`](Self::send), for the message at the front.
    pub async fn send_all(&self, messages: &mut VecDeque<Bytes>) -> Result<(), TrySendError> {
        let mut first_try = true;
        let mut push = || {
            self.session.act(|link| {
                let now = Instant::now();
                while let Some(message) = messages.front() {
                    link.send_or_wait(now, self.key, message, first_try)?;
                    first_try = true;
                    messages.pop_front();
                }
                Ok(())
            })
        };
        // Take the fast path only if no other sender is waiting for credit.
        if self.notifiers.sending.try_lock().is_ok() {
            match push() {
                Err(TrySendError::Backpressure) => {}
                done => return done,
            }
        }
        let _turn = self.notifiers.sending.lock().await;
        loop {
            let writable = self.notifiers.writable.notified();
            match push() {
                Err(TrySendError::Backpressure) => writable.await,
                done => return done,
            }
        }
    }

    /// The next message. Returns `None` a single time, after the other end has closed the stream and all messages were
    /// read. Cancel-safe.
    ///
    /// # Errors
    /// [`TrySendError::NotConnected`]: the stream has ended.
    pub async fn recv(&self) -> Result<Option<Message>, TrySendError> {
        let mut messages = Vec::with_capacity(1);
        self.recv_many(&mut messages, 1).await?;
        Ok(messages.pop())
    }

    /// Waits for a message, then appends up to `limit` available ones to `messages`. Returns the number appended.
    /// That is 0 if [`recv`](Self::recv) would return `None`, or if `limit` is 0. Cancel-safe.
    ///
    /// # Errors
    /// As [`recv`](Self::recv).
    pub async fn recv_many(&self, messages: &mut Vec<Message>, limit: usize) -> Result<usize, TrySendError> {
        let before = messages.len();
        let mut pop = || {
            self.session.act(|link| {
                let now = Instant::now();
                while messages.len() - before < limit {
                    match link.read(now, self.key) {
                        Read::Message(message) => messages.push(message),
                        _ if messages.len() > before => break,
                        Read::Empty => return None,
                        Read::End => return Some(Ok(0)),
                        Read::NotConnected => return Some(Err(TrySendError::NotConnected)),
                    }
                }
                Some(Ok(messages.len() - before))
            })
        };
        if let Some(done) = pop() {
            return done;
        }
        loop {
            let readable = self.notifiers.readable.notified();
            match pop() {
                Some(done) => return done,
                None => readable.await,
            }
        }
    }

    /// Closes the stream for both ends, and waits until the other end has released it. With
    /// [`CloseBehavior::DrainThenClose`], all messages have arrived when the call returns. A cancelled call still closes
    /// the stream. All handles of the stream get `NotConnected` from now on.
    ///
    /// # Errors
    /// [`TrySendError::NotConnected`]: the other end had already closed the stream, or the connection broke.
    pub async fn close(&self, behavior: CloseBehavior) -> Result<(), TrySendError> {
        self.session.close(self.key, behavior).await
    }

    /// The stream's statistics; `None` once the stream has ended, even if its id was opened again.
    #[must_use]
    pub fn stats(&self) -> Option<StreamStats> {
        self.session.act(|link| link.stats(self.key))
    }
}
