//! Queries about the lag of a track's members.

use banyan_gossip::TrackName;
use banyan_proto::{mesh::Query, views::lag::Lag};

use super::node::Node;
use crate::{
    core::{LagRequest, Request, Subject},
    store::Store,
    types::NodeError,
};

impl Node {
    /// How far each member of a track is behind. All nodes are queried, which takes at most 1.5 s, or 3 s in a large mesh.
    pub async fn lag(&self, track: &TrackName) -> Result<Lag, NodeError> {
        self.ask(|reply| Request::Census(Subject::Query(Query::Track(track.clone())), reply)).await?;
        self.ask(|reply| Request::Lag(LagRequest::Members(track.clone(), reply))).await?
    }

    /// The members that were last found to hold up this node's publication. No node is queried.
    pub async fn known_holders(&self, track: &TrackName) -> Result<Lag, NodeError> {
        self.ask(|reply| Request::Lag(LagRequest::Holders(track.clone(), reply))).await?
    }

    /// The id below which all named subscribers are known to have this node's publication `epoch`; `None` without any.
    pub async fn confirmed_objects(&self, track: &TrackName, epoch: u64) -> Result<Option<u64>, NodeError> {
        self.ask(|reply| Request::Lag(LagRequest::Confirmed { track: track.clone(), epoch, reply })).await
    }

    /// Attaches the publisher's store to the publication `epoch`, and returns the source of the node's read requests for it.
    pub async fn attach_store(&self, track: &TrackName, epoch: u64) -> Result<Store, NodeError> {
        self.ask(|reply| Request::Lag(LagRequest::Store { track: track.clone(), epoch, reply })).await?
    }

    /// Pauses the stored publication `epoch`, which has `objects`. Returns what its named subscribers lack of them.
    pub async fn pause_stored(&self, track: &TrackName, epoch: u64, objects: u64) -> Result<Lag, NodeError> {
        self.ask(|reply| Request::Lag(LagRequest::Pause { track: track.clone(), epoch, objects, reply })).await?
    }
}
