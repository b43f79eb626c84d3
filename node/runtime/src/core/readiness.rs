//! Readiness of the node and its tracks: the state behind `wait`, the readiness probe and the node's problems.
//!
//! A *row* is one node's entry in the gossiped peer table. An *epoch* is the number of a publication (one run of a track's
//! publisher).

use std::{fmt, time::Instant};

use banyan_gossip::{PeerId, TrackName, sort, table::Status as PeerStatus};
use banyan_proto::{
    mesh::inspect,
    views::{Peers, Status, Track, peers::PeerName},
};

use super::Core;

/// The state of the node's membership in its mesh.
#[derive(Debug, Clone)]
pub struct Readiness {
    /// The node's status, without what [`Node::status`](crate::Node::status) adds: its problems, its key and its video.
    pub status: Status,
    /// Whether the shutdown has begun.
    pub(crate) is_leaving: bool,
    /// The peers that were declared dead, and have not come back.
    pub lost: Vec<PeerName>,
}

impl Readiness {
    /// The number of peers that are known to be alive. Without a link, the node's table may be outdated, and none counts.
    pub const fn alive(&self) -> usize {
        if self.status.links == 0 { 0 } else { self.status.peers.saturating_sub(self.status.peers_suspect) }
    }

    /// Why the node is not ready to serve, if it is not.
    pub fn unready(&self) -> Option<&'static str> {
        if self.is_leaving {
            Some("the node is leaving the mesh")
        } else if self.status.addresses.is_empty() {
            Some("the node is not listening yet")
        } else {
            None
        }
    }
}

/// Why no new objects of a track can arrive at this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TrackFault {
    /// No publication has reached this node.
    Unpublished,
    /// The publication has come to its end.
    Ended,
    /// The publisher was interrupted, or the origin is dead, has left, is suspected of being gone, or has withdrawn the track.
    OriginGone,
    /// The node is in its first round of asking for a parent.
    Seeking,
    /// The node has found no parent, or its parent sends nothing. Holds the state of the tree.
    NotFed(String),
    /// A durable subscriber cannot continue, because a member that may hold its next objects is unreachable.
    AwaitsHolder,
}

impl fmt::Display for TrackFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unpublished => f.write_str("it has no publisher"),
            Self::Ended => f.write_str("its publication has ended"),
            Self::OriginGone => f.write_str("its publisher is gone"),
            Self::Seeking => f.write_str("this node is not receiving it: looking for a parent"),
            Self::AwaitsHolder => {
                f.write_str("a subscriber is waiting for earlier objects, which are on an unreachable node")
            }
            Self::NotFed(state) => write!(f, "this node is not receiving it: {state}"),
        }
    }
}

/// The readiness of a known track at this node.
#[derive(Debug, Clone)]
pub(crate) struct TrackReadiness {
    pub(crate) track: String,
    /// Whether the track has a subscriber at this node.
    pub(crate) is_followed: bool,
    pub(crate) fault: Option<TrackFault>,
}

impl Core {
    pub(crate) fn readiness(&self) -> Readiness {
        let table = self.mesh.table();
        let mut suspect = 0;
        let mut lost = Vec::new();
        for (state, row) in table.iter().filter(|(_, row)| row.peer != self.mesh.me()) {
            match self.mesh.membership(&row.peer, state) {
                PeerStatus::Suspect => suspect += 1,
                PeerStatus::Dead => lost.push(inspect::name(&self.mesh, &row.peer)),
                PeerStatus::Alive | PeerStatus::Left => {}
            }
        }
        for (_, peer) in self.roster.swept(Instant::now(), table) {
            lost.push(PeerName { peer_id: peer.peer_id.clone(), label: peer.label.clone() });
        }
        let status = Status { peers_suspect: suspect, peers_lost: lost.len(), ..self.status() };
        Readiness { status, is_leaving: self.stopping, lost }
    }

    /// The peers of the table, and the dead peers that the table has dropped.
    pub(crate) fn peer_list(&self) -> Peers {
        let now = Instant::now();
        let table = self.mesh.table();
        let mut list = self.peers();
        list.peers.extend(self.roster.swept(now, table).map(|(_, peer)| peer.clone()));
        for peer in &mut list.peers {
            let Ok(id) = peer.peer_id.parse::<PeerId>() else { continue };
            peer.since_s = self.roster.since(&id).map(|since| now.saturating_duration_since(since).as_secs());
            peer.version = table.live(&id).and_then(|row| row.program_version.clone());
        }
        sort::by(&mut list.peers, |a, b| a.peer_id.cmp(&b.peer_id));
        list
    }

    /// The readiness of every track that this node knows without querying peers.
    pub(crate) fn track_readiness(&mut self) -> Vec<TrackReadiness> {
        let mut all = Vec::new();
        for track in self.track_views().tracks {
            let fault = if TrackName::new(&track.track).is_ok_and(|name| self.awaits_holder(&name)) {
                Some(TrackFault::AwaitsHolder)
            } else if self.is_broken_off_here(&track) {
                Some(TrackFault::OriginGone)
            } else if track.origin.is_none() && self.has_ended_here(&track) {
                Some(TrackFault::Ended)
            } else {
                track_fault(&track, self.is_origin_suspect(&track))
            };
            let is_followed = track.here.is_some_and(|here| here.subscribers > 0);
            all.push(TrackReadiness { track: track.track, is_followed, fault });
        }
        all
    }

    fn is_broken_off_here(&self, track: &Track) -> bool {
        TrackName::new(&track.track).is_ok_and(|name| self.is_publisher_gone(&name, track.epoch))
    }

    /// Whether the last publication that has reached this node has ended or paused gracefully.
    fn has_ended_here(&self, track: &Track) -> bool {
        let Some(buffer) = TrackName::new(&track.track).ok().and_then(|name| self.buffer_of(&name)) else {
            return false;
        };
        let state = buffer.lock();
        state.is_suspended() || state.end().is_some() && !state.is_interrupted()
    }

    /// Whether the publication `epoch` stopped without an end marker: its publisher was interrupted, or its node is gone.
    pub(super) fn is_publisher_gone(&self, track: &TrackName, epoch: u64) -> bool {
        let is_interrupted =
            self.buffer_of(track).is_some_and(|buffer| buffer.epoch == epoch && buffer.lock().is_interrupted());
        // The subscribers learn of a new origin only at the next tick.
        is_interrupted || self.is_origin_lost(track) && !inspect::has_origin(&self.mesh, track)
    }

    fn is_origin_suspect(&self, track: &Track) -> bool {
        let origin = track.origin.as_ref().and_then(|origin| origin.parse().ok());
        origin.is_some_and(|origin| self.mesh.table().status(&origin) == Some(PeerStatus::Suspect))
    }
}

fn track_fault(track: &Track, is_origin_suspect: bool) -> Option<TrackFault> {
    let has_received = track.here.as_ref().is_some_and(|here| here.mode.is_some());
    match track.state.as_str() {
        "ended" => return Some(TrackFault::Ended),
        "waiting" if has_received => return Some(TrackFault::OriginGone),
        "waiting" => return Some(TrackFault::Unpublished),
        _ if is_origin_suspect => return Some(TrackFault::OriginGone),
        _ => {}
    }
    match track.here.as_ref()?.state.as_str() {
        "attached" | "origin" => None,
        "seeking" => Some(TrackFault::Seeking),
        state => Some(TrackFault::NotFed(state.to_owned())),
    }
}
