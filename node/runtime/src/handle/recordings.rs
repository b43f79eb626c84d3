//! The recordings that a node may serve: those of the tracks that its rules let it serve live.

use std::sync::Arc;

use banyan_gossip::TrackName;
use banyan_tree::Right;

use super::node::Node;
use crate::{types::NodeError, video::Recording};

impl Node {
    /// The tracks whose recordings this node may serve.
    pub async fn recorded_tracks(&self) -> Result<Vec<String>, NodeError> {
        let tracks = self.video.recorded_tracks();
        self.core.call(|core| core.subscribable(tracks)).await
    }

    /// This node's recordings of `track`, the oldest first. Fails if the rules forbid subscribing to the track.
    pub async fn recordings(&self, track: &TrackName) -> Result<Arc<[Recording]>, NodeError> {
        let tracks = vec![track.to_string()];
        if self.core.call(|core| core.subscribable(tracks)).await?.is_empty() {
            return Err(NodeError::Forbidden { track: track.clone(), right: Right::Subscribe });
        }
        Ok(self.video.recordings(track.as_str()))
    }
}
