//! A publisher that goes on by itself on the next node. `banyan publish --reconnect` retries by the same rules.

use std::time::Duration;

use banyan_proto::{relay::Mark, views::delivery::Delivery};
use bytes::Bytes;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{handle::node::Node, resumable::ResumablePublisher, types::NodeError};

/// The pause between attempts to reach a node.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a resumption is repeated while the track seems to have another publisher. That may be the killed node itself,
/// if the new one has another identity.
const CONFLICT_PATIENCE: Duration = Duration::from_secs(30);

/// A [`ResumablePublisher`] that connects by itself: when its node has shut down, it waits for the next one and tries again.
///
/// The program puts each node that it starts into a [`watch`] channel. Dropping the publisher interrupts the publication.
///
/// A call must not be cancelled while it connects, since that may end the publication.
#[derive(Debug)]
pub struct RetryingPublisher {
    publisher: ResumablePublisher,
    nodes: watch::Receiver<Node>,
    /// Whether the node last taken from `nodes` has had the publication, or has shut down.
    needs_next_node: bool,
}

impl RetryingPublisher {
    /// Publishes on the newest of `nodes`, from the first object on. `publisher` need not be connected.
    #[must_use]
    pub const fn new(publisher: ResumablePublisher, nodes: watch::Receiver<Node>) -> Self {
        Self { publisher, nodes, needs_next_node: false }
    }

    /// Publishes an object, and returns its id. Waits while there is no running node.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`] once the node has shut down and the channel has no sender. [`NodeError::Conflict`] if another
    /// node publishes the track: at once at the beginning, and after 30 s of retries later on. Otherwise as
    /// [`ResumablePublisher::connect`] and [`ResumablePublisher::send`].
    pub async fn send(&mut self, payload: Bytes) -> Result<u64, NodeError> {
        self.send_marked(payload, Mark::Plain).await
    }

    /// As [`RetryingPublisher::send`], with a `mark` for late readers.
    ///
    /// # Errors
    /// As [`RetryingPublisher::send`].
    pub async fn send_marked(&mut self, payload: Bytes, mark: Mark) -> Result<u64, NodeError> {
        loop {
            match self.publisher.send_marked(payload.clone(), mark).await {
                Err(NodeError::Shutdown) => self.connect().await?,
                sent => return sent,
            }
        }
    }

    /// Ends the publication, and waits for its receivers, as [`ResumablePublisher::deliver`] does.
    ///
    /// # Errors
    /// As [`RetryingPublisher::send`].
    pub async fn deliver(mut self) -> Result<Delivery, NodeError> {
        loop {
            match self.publisher.deliver().await {
                Err(NodeError::Shutdown) => self.connect().await?,
                delivered => return delivered,
            }
        }
    }

    async fn connect(&mut self) -> Result<(), NodeError> {
        let mut conflict = Conflict::default();
        loop {
            if self.needs_next_node && self.nodes.changed().await.is_err() {
                return Err(NodeError::Shutdown);
            }
            let node = self.nodes.borrow_and_update().clone();
            let connected = self.publisher.connect(&node).await;
            self.needs_next_node = matches!(connected, Ok(()) | Err(NodeError::Shutdown));
            match connected {
                Err(NodeError::Shutdown) => {}
                Err(NodeError::Conflict { .. }) if self.publisher.has_begun() && conflict.may_retry() => {
                    sleep(RETRY_PAUSE).await
                }
                connected => return connected,
            }
        }
    }
}

/// The time for which a resumption has been refused because the track has another publisher.
#[derive(Debug, Default)]
pub struct Conflict {
    since: Option<Instant>,
}

impl Conflict {
    /// Notes a refusal, and returns whether to try again.
    pub fn may_retry(&mut self) -> bool {
        self.since.get_or_insert_with(Instant::now).elapsed() < CONFLICT_PATIENCE
    }
}
