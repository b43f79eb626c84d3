//! The node's status and peers as the API shows them: with the peers that are lost, and with the node's problems.

use banyan_proto::{
    mesh::Question,
    views::standing::{PeerList, StatusReport},
};

use super::node::Node;
use crate::{
    core::{
        Request, Subject,
        standing::{Standing, TrackStanding},
    },
    types::NodeError,
};

impl Node {
    /// How the node and its tracks are doing.
    pub async fn standing(&self) -> Result<Standing, NodeError> {
        self.ask(Request::Standing).await
    }

    pub(super) async fn track_standings(&self) -> Result<Vec<TrackStanding>, NodeError> {
        self.ask(Request::TrackStandings).await
    }

    /// As [`Node::status`], with the counts of suspected and lost peers, and the node's problems.
    pub async fn status_report(&self) -> Result<StatusReport, NodeError> {
        let standing = self.standing().await?;
        let problem_list = self.problems().list();
        Ok(StatusReport {
            status: standing.status,
            peers_suspect: standing.suspect,
            peers_lost: standing.lost.len(),
            problems: problem_list.iter().filter(|it| it.is_harm()).map(|it| it.text.clone()).collect(),
            problem_list,
            cameras: self.cameras().states(),
            viewers: self.video.viewers(),
            recorders: self.video.recorders(),
            link: Some(standing.link),
            key: Some(self.admission().summary()),
        })
    }

    /// As [`Node::peers`], with each peer's version and age, and with the dead peers that the table has dropped.
    pub async fn peer_list(&self) -> Result<PeerList, NodeError> {
        self.ask(|reply| Request::Census(Subject::Question(Question::Slots), reply)).await?;
        self.ask(Request::PeerList).await
    }
}
