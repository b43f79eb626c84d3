//! The node's methods for feeds: tracks with retention, resumable publishers and durable subscribers.
//!
//! A track's *members* are the nodes that subscribe to it or relay it.

use banyan_gossip::TrackName;
use banyan_proto::relay::{Mode, Track, history::Keep};
use tokio::sync::mpsc;

use super::node::Node;
use crate::{
    follower::{FollowFrom, Follower},
    publisher::Publisher,
    resumable::Publishing,
    types::{NodeError, PublishOptions},
};

impl Node {
    /// As [`Node::publish`], and the members of the track keep its objects for durable subscribers that come back.
    ///
    /// # Errors
    /// As [`Node::publish`].
    pub async fn publish_kept(
        &self,
        track: TrackName,
        options: PublishOptions,
        keep: Keep,
    ) -> Result<Publisher, NodeError> {
        self.publish_as(track, Publishing { terms: options.terms(), keep: Some(keep), ..Publishing::default() }).await
    }

    /// Follows a track through all its publications, from a [`Start`](crate::Start) or a
    /// [`Position`](banyan_proto::relay::history::Position) on. Objects that this node lacks are fetched from the members that
    /// hold them.
    ///
    /// # Errors
    /// As [`Node::subscribe`].
    pub async fn follow(&self, track: TrackName, from: impl Into<FollowFrom>) -> Result<Follower, NodeError> {
        let from = from.into();
        self.core.call(move |core| core.follow(track, from)).await?
    }

    /// The names of the tracks below `prefix` that have a publisher, now or later; `None` if too many prefixes are watched. A
    /// name may come more than once. The queue ends when the node stops, or if it is not read.
    pub async fn watch_prefix(&self, prefix: TrackName) -> Result<Option<mpsc::Receiver<TrackName>>, NodeError> {
        self.core.call(|core| core.watch_prefix(prefix)).await
    }

    /// An empty ring buffer for a [`Resumption`](crate::resumable::Resumption) whose first object is `first`.
    pub async fn resumed_track(&self, mode: Mode, keep: Option<Keep>, first: u64) -> Result<Track, NodeError> {
        let mut track = Track::new_resumed_origin(self.core.call(|core| core.track_config).await?, mode, first);
        track.set_keep(keep);
        Ok(track)
    }
}
