//! Queries about the lag of a track's members.
//!
//! A track's *members* are the nodes that subscribe to it or relay it. An *epoch* is the number of a publication (one run of a
//! track's publisher). A publisher's *store*, such as a log's files, can supply objects again that are no longer in memory.

use banyan_gossip::TrackName;
use banyan_proto::{mesh::Query, views::lag::Lag};

use super::node::Node;
use crate::{store::Store, types::NodeError};

impl Node {
    /// How far each member of a track is behind. All nodes are queried, which takes at most 1.5 s, or 3 s in a large mesh.
    pub async fn lag(&self, track: &TrackName) -> Result<Lag, NodeError> {
        self.census(Query::Track(track.clone())).await?;
        let track = track.clone();
        self.core.ask(|core, reply| core.ask_for_members(track, reply)).await?
    }

    /// The members that were last found to hold up this node's publication. No node is queried.
    pub async fn known_holders(&self, track: &TrackName) -> Result<Lag, NodeError> {
        let track = track.clone();
        self.core.call(|core| core.known_holders(&track).ok_or(NodeError::UnknownTrack(track))).await?
    }

    /// The id below which all named subscribers are known to have this node's publication `epoch`; `None` without any.
    pub async fn confirmed_objects(&self, track: &TrackName, epoch: u64) -> Result<Option<u64>, NodeError> {
        let track = track.clone();
        self.core.call(move |core| core.confirmed_objects(&track, epoch)).await
    }

    /// Attaches the publisher's store to the publication `epoch`, and returns the source of the node's read requests for it.
    pub async fn attach_store(&self, track: &TrackName, epoch: u64) -> Result<Store, NodeError> {
        let track = track.clone();
        self.core.call(move |core| core.attach_store(&track, epoch).ok_or(NodeError::UnknownTrack(track))).await?
    }

    /// Pauses the stored publication `epoch`, which has `objects`. Returns what its named subscribers lack of them.
    pub async fn pause_stored(&self, track: &TrackName, epoch: u64, objects: u64) -> Result<Lag, NodeError> {
        let track = track.clone();
        self.core
            .call(move |core| core.pause_stored(&track, epoch, objects).ok_or(NodeError::UnknownTrack(track)))
            .await?
    }
}
