//! A publisher that reconnects automatically after a restart of its node, by the rules of [`Resume`].

use banyan_proto::{
    relay::{
        Mark,
        history::{Fault, Resume, Step},
    },
    views::delivery::Delivery,
};
use bytes::Bytes;
use tokio::{sync::watch, time::sleep};

use super::{
    handle::node::Node,
    resumable::ResumablePublisher,
    retry::{self, Retry},
    types::NodeError,
};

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
    /// node publishes the track: without a retry at the beginning, and after 30 s of retries later on.
    /// [`NodeError::NotResumable`] or [`NodeError::AlreadyPublished`] if the next node cannot continue the publication: objects
    /// may be missing, and the next call begins a new one. Otherwise as [`ResumablePublisher::connect`] and [`ResumablePublisher::send`].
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
        self.await_node().await?;
        let mut resume = Resume::new().begun(self.publisher.has_begun());
        retry::publish(self, &mut resume).await
    }

    /// Waits until the newest node is one that may take the publication.
    async fn await_node(&mut self) -> Result<(), NodeError> {
        if self.needs_next_node && self.nodes.changed().await.is_err() {
            return Err(NodeError::Shutdown);
        }
        Ok(())
    }
}

impl Retry for RetryingPublisher {
    type Output = ();
    type Error = NodeError;

    async fn attempt(&mut self, resume: &mut Resume) -> Result<(), NodeError> {
        let node = self.nodes.borrow_and_update().clone();
        let connected = self.publisher.connect(&node).await;
        self.needs_next_node = matches!(connected, Ok(()) | Err(NodeError::Shutdown));
        connected.inspect(|()| resume.on_accepted())
    }

    fn fault(&self, error: &NodeError) -> Option<Fault> {
        Some(match error {
            NodeError::Shutdown => Fault::Away,
            NodeError::Conflict { .. } => Fault::Conflict,
            NodeError::AlreadyPublished(_) | NodeError::NotResumable(_) => Fault::AlreadyPublished,
            NodeError::TakenOver(_) => Fault::TakenOver,
            _ => Fault::Invalid,
        })
    }

    /// The ids begin again, so the program is told before it sends the next object.
    async fn begin_again(&mut self, error: &NodeError) -> Result<(), NodeError> {
        self.publisher.begin_again();
        Err(error.clone())
    }

    async fn wait(&mut self, step: Step, _: &NodeError) -> Result<(), NodeError> {
        if step == Step::WaitForNode {
            return self.await_node().await;
        }
        sleep(step.pause()).await;
        Ok(())
    }
}
