//! The lag of a track's members, and what `banyan doctor` says of it.

use banyan_gossip::TrackName;
use banyan_proto::{
    mesh::unstable::Question,
    views::{
        checkup::{Finding, Level},
        lag::{Lag, LagState, MemberLag},
    },
};
use futures::future::join_all;

use super::node::Node;
use crate::{
    core::{LagRequest, Request, Subject},
    types::NodeError,
};

/// Maximum number of tracks that a checkup asks the mesh about, and of its findings about lag.
const CHECKED_TRACKS_MAX: usize = 16;
const FINDINGS_MAX: usize = 8;

impl Node {
    /// How far each member of a track is behind. All nodes are queried, which takes at most 1.5 s, or 3 s in a crowd.
    pub(crate) async fn lag(&self, track: &TrackName) -> Result<Lag, NodeError> {
        self.ask(|reply| Request::Census(Subject::Question(Question::Track(track.clone())), reply)).await?;
        self.ask(|reply| Request::Lag(LagRequest::Members(track.clone(), reply))).await?
    }

    /// The members that were last found to hold up this node's publication. No node is queried.
    pub(crate) async fn known_holders(&self, track: &TrackName) -> Result<Lag, NodeError> {
        self.ask(|reply| Request::Lag(LagRequest::Holders(track.clone(), reply))).await?
    }

    /// Adds a warning for each member that holds up or misses one of this node's tracks. Any such warning replaces the
    /// finding that all tracks are well.
    pub(super) async fn check_lag(&self, findings: &mut Vec<Finding>) -> Result<(), NodeError> {
        let tracks = self.ask(|reply| Request::Lag(LagRequest::Suspects(reply))).await?;
        // An error means that the track has gone meanwhile.
        let lags = join_all(tracks.iter().take(CHECKED_TRACKS_MAX).map(|track| self.lag(track))).await;
        let me = self.peer_id().to_string();
        let mut troubled = Vec::new();
        for lag in lags.iter().flatten() {
            troubled
                .extend(lag.members.iter().filter(|member| is_trouble(lag, member, &me)).map(|member| (lag, member)));
        }
        if !troubled.is_empty() {
            findings.retain(|finding| finding.check != "tracks" || finding.level != Level::Ok);
        }
        troubled.sort_by_key(|(_, member)| !member.holds_up);
        findings.extend(troubled.into_iter().take(FINDINGS_MAX).map(|(lag, member)| finding(lag, member)));
        Ok(())
    }
}

/// Whether `member` deserves a warning at node `me`. A live track lets its subscribers pause and skip, and a slow link is no
/// fault.
fn is_trouble(lag: &Lag, member: &MemberLag, me: &str) -> bool {
    match member.state {
        _ if member.holds_up => true,
        LagState::Starved => true,
        LagState::Stalled => lag.is_reliable,
        LagState::CutOff => member.peer_id == me,
        _ => false,
    }
}

fn finding(lag: &Lag, member: &MemberLag) -> Finding {
    let next = match member.state {
        LagState::Starved => format!("check the path from its parent: see banyan why {} on that node", lag.track),
        LagState::Silent => "check that machine: it may be frozen or cut off".to_owned(),
        LagState::CutOff => "start the subscriber again".to_owned(),
        _ => format!("mend or stop the program that reads {} on that node", lag.track),
    };
    Finding::new("tracks", Level::Warn, member.sentence(&lag.track), next)
}
