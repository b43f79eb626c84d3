//! The node's status and peers as the API shows them: with the peers that are lost, and with the node's problems.

use banyan_proto::{
    mesh::unstable::Question,
    views::standing::{PeerList, Recorder, StatusReport},
};

use super::node::Node;
use crate::{
    core::{
        Request, Subject,
        standing::{Standing, TrackStanding},
    },
    types::NodeError,
};

/// Maximum number of tracks whose faults a status or a checkup names.
pub(super) const TRACK_FAULTS_MAX: usize = 8;

impl Node {
    /// How the node and its tracks are doing.
    pub(crate) async fn standing(&self) -> Result<Standing, NodeError> {
        self.ask(Request::Standing).await
    }

    pub(super) async fn track_standings(&self) -> Result<Vec<TrackStanding>, NodeError> {
        self.ask(Request::TrackStandings).await
    }

    /// As [`Node::status`], with the counts of suspected and lost peers, and the node's problems.
    pub(crate) async fn status_report(&self) -> Result<StatusReport, NodeError> {
        let standing = self.standing().await?;
        let mut problems: Vec<String> = standing.unready().map(str::to_owned).into_iter().collect();
        problems.extend(standing.isolation);
        let followed = self.track_standings().await?.into_iter().filter(|track| track.is_followed);
        let mut faults = followed.filter_map(|track| Some(format!("{}: {}", track.track, track.fault?)));
        problems.extend(faults.by_ref().take(TRACK_FAULTS_MAX));
        if let more @ 1.. = faults.count() {
            problems.push(format!("{more} more tracks do not come in"));
        }
        let (viewers, recorders) = (self.video.viewers(), self.video.recorders());
        problems.extend(recorders.iter().filter(|recorder| recorder.trouble.is_some()).map(Recorder::summary));
        Ok(StatusReport {
            status: standing.status,
            peers_suspect: standing.suspect,
            peers_lost: standing.lost.len(),
            problems,
            problem_list: self.problems().list(),
            cameras: Default::default(),
            viewers,
            recorders,
        })
    }

    /// As [`Node::peers`], with each peer's version and age, and with the dead peers that the table has forgotten.
    pub(crate) async fn peer_list(&self) -> Result<PeerList, NodeError> {
        self.ask(|reply| Request::Census(Subject::Question(Question::Slots), reply)).await?;
        self.ask(Request::PeerList).await
    }
}
