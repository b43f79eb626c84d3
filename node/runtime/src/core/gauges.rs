//! The current values of the gauges in the metrics.

use banyan_gossip::table::Status as PeerStatus;
use banyan_proto::{
    mesh::inspect,
    views::{Status, Track},
};

use super::Core;
pub use super::tracks::lag::LagFigures;

/// Maximum number of tracks with metrics of their own.
const TRACKS_MAX: usize = 64;

/// A snapshot of the node's state for the metrics.
#[derive(Debug)]
pub struct Figures {
    /// The node's status.
    pub status: Status,
    /// The number of other peers in each state.
    pub peers: [(&'static str, usize); 4],
    /// The tracks that this node publishes, subscribes to or relays; at most 64.
    pub tracks: Vec<TrackFigures>,
}

/// A snapshot of one track's state at this node.
#[derive(Debug)]
pub struct TrackFigures {
    /// The track, as the API lists it.
    pub track: Track,
    /// `[intended, measured]`: the share of the traffic that relays forward, from 0 to 1. Known only at the origin.
    pub offload: [Option<f64>; 2],
    /// `None` until the node receives or publishes the track.
    pub lag: Option<LagFigures>,
}

impl Core {
    pub(crate) fn figures(&mut self) -> Figures {
        let count = |wanted: PeerStatus| {
            let others = self.mesh.table().iter().filter(|(_, row)| row.peer != self.mesh.me());
            others.filter(|(state, row)| self.mesh.membership(&row.peer, *state) == wanted).count()
        };
        let peers = [
            ("alive", count(PeerStatus::Alive)),
            ("suspect", count(PeerStatus::Suspect)),
            ("dead", self.readiness().lost.len()),
            ("left", count(PeerStatus::Left)),
        ];
        let tracks = self.track_views().tracks.into_iter().filter(|track| track.here.is_some());
        let tracks = tracks
            .take(TRACKS_MAX)
            .map(|track| TrackFigures { offload: self.shares(&track), lag: self.lag_figures(&track.track), track })
            .collect();
        Figures { status: self.status(), peers, tracks }
    }

    fn shares(&self, track: &Track) -> [Option<f64>; 2] {
        let ours = track.here.as_ref().is_some_and(|here| here.role == "origin");
        let offload = track.track.parse().ok().filter(|_| ours).and_then(|track| inspect::offload(&self.mesh, &track));
        let percent = offload.map_or([None, None], |offload| [offload.intended_percent, offload.measured_percent]);
        percent.map(|percent| percent.map(|percent| percent / 100.0))
    }
}
