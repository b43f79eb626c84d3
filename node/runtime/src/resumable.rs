//! Resumable publishing across node restarts: the publisher keeps a replay buffer of its recent objects for the next node.

use std::time::{Duration, Instant};

use banyan_gossip::TrackName;
use banyan_proto::{
    relay::{
        Integrity, Mark, Mode, OBJECT_BYTES_MAX, Terms, Track,
        history::{Keep, Replay},
    },
    views::delivery::Delivery,
};
use bytes::Bytes;

use super::{
    handle::node::Node,
    publisher::{DELIVERY_PATIENCE, Publisher},
    types::NodeError,
};

/// What a node is asked to publish.
#[derive(Debug, Default)]
pub struct Publishing {
    /// The track's mode, and whether it is signed.
    pub terms: Terms,
    /// The retention: how much the members keep for durable subscribers that come back.
    pub keep: Option<Keep>,
    /// Whether the publisher continues on the next node, so that this node's shutdown does not end the publication.
    pub is_resumable: bool,
    /// The publication to continue, if any.
    pub resumption: Option<Box<Resumption>>,
}

impl Publishing {
    /// A resumable publication. It is unsigned: a restarted node would seal other groups than the members have verified.
    pub(crate) const fn resumable(mode: Mode, keep: Option<Keep>, resumption: Option<Box<Resumption>>) -> Self {
        Self { terms: Terms { mode, integrity: Integrity::None, framing: None }, keep, is_resumable: true, resumption }
    }
}

/// A publication that began on an earlier node. Its ring is filled before the mesh hears of it, so that a new subscriber
/// cannot take the replayed objects for new ones.
#[derive(Debug)]
pub struct Resumption {
    /// The publication's epoch.
    pub epoch: u64,
    /// The time since the publication began.
    pub age: Duration,
    /// The ring with the replayed objects.
    pub track: Track,
}

/// Publishes a track through any number of restarts of its node, as one publication. Subscribers get each object once.
///
/// The publisher holds its newest 20 MiB, or as much as the track keeps. Dropping it interrupts the publication.
#[derive(Debug)]
pub struct ResumablePublisher {
    track: TrackName,
    mode: Mode,
    keep: Option<Keep>,
    replay: Replay,
    /// The epoch and the start of the publication, once a node has accepted it.
    begun: Option<(u64, Instant)>,
    publisher: Option<Publisher>,
}

impl ResumablePublisher {
    /// A publisher without a node; see [`ResumablePublisher::connect`]. The track's members keep `keep`.
    #[must_use]
    pub const fn new(track: TrackName, mode: Mode, keep: Option<Keep>) -> Self {
        Self { track, mode, keep, replay: Replay::new(keep), begun: None, publisher: None }
    }

    /// Begins the publication on `node`, or continues it there after the former node has shut down.
    ///
    /// # Errors
    /// As [`Node::publish`]. The call may be repeated.
    pub async fn connect(&mut self, node: &Node) -> Result<(), NodeError> {
        let mut resumption = None;
        if let Some((epoch, at)) = self.begun {
            let first = self.replay.sent().next().map_or(self.replay.sent_end(), |(id, ..)| id);
            let mut track = node.resumed_track(self.mode, self.keep, first).await?;
            let now = Instant::now();
            for (id, payload, mark) in self.replay.sent() {
                track.replay(now, id, payload, mark);
                tokio::task::consume_budget().await;
            }
            resumption = Some(Box::new(Resumption { epoch, age: at.elapsed(), track }));
        }
        let publishing = Publishing::resumable(self.mode, self.keep, resumption);
        let publisher = node.publish_as(self.track.clone(), publishing).await?.interrupt_on_drop();
        self.begun.get_or_insert((publisher.epoch(), Instant::now()));
        self.publisher = Some(publisher);
        Ok(())
    }

    /// Whether a node has accepted the publication.
    pub(crate) const fn has_begun(&self) -> bool {
        self.begun.is_some()
    }

    /// Forgets the publication, so that the next connection begins a new one.
    pub(crate) fn begin_again(&mut self) {
        self.replay = Replay::new(self.keep);
        self.begun = None;
        self.publisher = None;
    }

    /// Publishes an object, as [`Publisher::send`] does. Returns the object's id. Cancel-safe.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`]: the object was not published. Connect to the next node, and send the object again.
    /// Otherwise as [`Publisher::send`].
    pub async fn send(&mut self, payload: Bytes) -> Result<u64, NodeError> {
        self.send_marked(payload, Mark::Plain).await
    }

    /// As [`ResumablePublisher::send`], with a `mark` for late readers; see [`Publisher::send_marked`].
    ///
    /// # Errors
    /// As [`ResumablePublisher::send`].
    pub async fn send_marked(&mut self, payload: Bytes, mark: Mark) -> Result<u64, NodeError> {
        if payload.len() > OBJECT_BYTES_MAX {
            return Err(NodeError::ObjectTooLarge(payload.len()));
        }
        let publisher = self.publisher.as_mut().ok_or(NodeError::Shutdown)?;
        let id = publisher.send_marked(payload.clone(), mark).await?;
        let now = Instant::now();
        self.replay.push(now, payload, mark);
        self.replay.mark_sent(now);
        Ok(id)
    }

    /// Ends the publication, and waits for its receivers, as [`Publisher::deliver`] does.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`]: connect to the next node, and call this again. Otherwise as [`Publisher::deliver`].
    pub async fn deliver(&mut self) -> Result<Delivery, NodeError> {
        let publisher = self.publisher.take().ok_or(NodeError::Shutdown)?;
        publisher.deliver_within(DELIVERY_PATIENCE, false).await
    }
}
