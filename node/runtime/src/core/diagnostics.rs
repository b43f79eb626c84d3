//! Collects the facts for `banyan why` and `banyan doctor`.
//!
//! A *row* is one node's entry in the gossiped peer table.

use std::time::Instant;

use banyan_gossip::{PeerId, TrackName};
use banyan_proto::{
    mesh::{
        inspect,
        select::{self, NoUniqueMatch},
        why,
    },
    views::{
        OffloadView, Peers, TreeView, Unreachable,
        peers::PeerName,
        why::{PeerDetail, Why},
    },
};

use super::{Core, readiness::Readiness, unreached::FailedDials};
use crate::types::NodeError;

/// Number of recent events shown in the details of a peer.
const EVENTS_SHOWN: usize = 16;

/// The core task's input to a checkup.
#[derive(Debug, Clone)]
pub(crate) struct Facts {
    pub(crate) readiness: Readiness,
    /// The linked peers, those on other machines first.
    pub(crate) linked: Vec<PeerName>,
    /// The number of linked peers on other machines.
    pub(crate) remote: usize,
    /// Live peers that this node cannot connect to.
    pub(crate) unreachable: Vec<Unreachable>,
}

impl Core {
    pub(crate) fn why(&self, what: &str) -> Result<Why, NodeError> {
        let mut why = why::why(&self.mesh, Instant::now(), what).map_err(|error| match error {
            NoUniqueMatch::Unknown => NodeError::UnknownName(what.to_owned()),
            error => peer_lookup_error(what, error),
        })?;
        match &mut why {
            Why::Peer(peer) => self.complete_detail(peer),
            Why::Track(track) => self.explain_circuits_of_track(track),
        }
        Ok(why)
    }

    pub(crate) fn peer_detail(&self, text: &str) -> Result<PeerDetail, NodeError> {
        let detail = select::peer(&self.mesh, text).and_then(|peer| why::detail(&self.mesh, Instant::now(), &peer));
        let mut detail = detail.map_err(|error| peer_lookup_error(text, error))?;
        self.complete_detail(&mut detail);
        Ok(detail)
    }

    /// Asks peers about a track that no row lists and that this node does not follow. Shortly afterwards, the views show the
    /// track for a limited time.
    pub(crate) fn look_for(&mut self, track: TrackName) {
        self.mesh.look_for(Instant::now(), track);
    }

    pub(crate) fn tree_view(&mut self, track: TrackName) -> Result<TreeView, NodeError> {
        self.look_for(track.clone());
        inspect::tree(&self.mesh, &track).ok_or(NodeError::UnknownTrack(track))
    }

    pub(crate) fn offload_view(&self, track: TrackName) -> Result<OffloadView, NodeError> {
        inspect::offload(&self.mesh, &track).ok_or(NodeError::UnknownTrack(track))
    }

    pub(crate) fn peers(&self) -> Peers {
        Peers { unreachable: self.unreachable(), ..inspect::peers(&self.mesh) }
    }

    pub(super) fn unreachable(&self) -> Vec<Unreachable> {
        let (now, table) = (Instant::now(), self.mesh.table());
        let view = |(peer, failing): (PeerId, &FailedDials)| {
            let PeerName { peer_id, label } = inspect::name(&self.mesh, &peer);
            let since_s = now.saturating_duration_since(failing.since).as_secs();
            Unreachable {
                peer_id,
                label,
                addresses: failing.addresses.clone(),
                reason: failing.reason.clone(),
                since_s,
            }
        };
        self.unreached.peers(now, |peer| table.live(peer).is_some()).map(view).collect()
    }

    /// Adds to a peer's details its recent events, the error of the last dial if it has no link, and its circuits.
    fn complete_detail(&self, peer: &mut PeerDetail) {
        peer.events = self.events.last(EVENTS_SHOWN, |event| event.mentions(&peer.peer_id));
        if let Some(no_link) = &mut peer.no_link {
            let failing = peer.peer_id.parse().ok().and_then(|peer| self.unreached.get(&peer));
            no_link.cause = failing.map(|failing| failing.reason.clone());
        }
        self.explain_circuits_of_peer(peer);
    }

    /// Collects the facts for a checkup.
    pub(crate) fn facts(&self) -> Facts {
        let (local, remote): (Vec<_>, Vec<_>) = self.links.iter().partition(|(_, link)| link.is_local);
        Facts {
            readiness: self.readiness(),
            linked: remote.iter().chain(&local).map(|(peer, _)| inspect::name(&self.mesh, peer)).collect(),
            remote: remote.len(),
            unreachable: self.unreachable(),
        }
    }
}

pub(super) fn peer_lookup_error(text: &str, error: NoUniqueMatch) -> NodeError {
    match error {
        NoUniqueMatch::Unknown => NodeError::UnknownPeer(text.to_owned()),
        NoUniqueMatch::Ambiguous(peers) => {
            let name = |peer: PeerName| match peer.label {
                Some(label) => format!("{label} ({})", peer.peer_id),
                None => peer.peer_id,
            };
            NodeError::AmbiguousPeer { text: text.to_owned(), peers: peers.into_iter().map(name).collect() }
        }
    }
}
