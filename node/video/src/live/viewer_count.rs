//! Counts a track's viewers and recorders in the whole mesh, for the screen sharing page.
//!
//! The sharing node sends the nodes of the track's relay tree (its members) the request [`REQUEST`], whose payload is the
//! track's name.

use std::time::Duration;

use banyan_gossip::TrackName;
use banyan_runtime::{
    Node,
    topics::{AskOptions, Target},
};
use banyan_topics::Outcome;
use serde::{Deserialize, Serialize};

const REQUEST: &str = "banyan/turnout";
/// Maximum number of members that are asked.
const MEMBERS_MAX: usize = 64;
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// The viewers and recorders of a track, at one node or at all.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ViewerCount {
    viewers: usize,
    /// The number of further viewers, who are connected but take no data.
    stalled: usize,
    /// The number of nodes that record the track at the moment, and of those that should but cannot.
    recording: usize,
    failing: usize,
    /// The most seconds that one of their open recordings lacks.
    missing_s: u64,
    /// The number of members that were not asked, or did not answer in time.
    unknown: usize,
}

impl ViewerCount {
    async fn here(node: &Node, track: &str) -> Self {
        let known = node.known_tracks().await.map(|known| known.tracks).unwrap_or_default();
        let here = known.into_iter().find(|known| known.track == track).and_then(|known| known.here);
        // A subscriber that is not the node's own is a program, such as `banyan subscribe` with a player behind it.
        let programs = here.map_or(0, |here| here.subscribers).saturating_sub(node.video().readers(track));
        let stalled = node.video().stalled_viewers(track);
        let viewers = node.video().viewers().remove(track).unwrap_or(0).saturating_sub(stalled) + programs;
        let mut count = Self { viewers, stalled, ..Self::default() };
        if let Some(recorder) = node.video().recorders().iter().find(|recorder| recorder.track == track) {
            count.recording = recorder.is_recording().into();
            count.failing = recorder.trouble.is_some().into();
            count.missing_s = node.video().missing_s(track);
        }
        count
    }

    fn add(&mut self, other: &Self) {
        self.viewers = self.viewers.saturating_add(other.viewers);
        self.stalled = self.stalled.saturating_add(other.stalled);
        self.recording = self.recording.saturating_add(other.recording);
        self.failing = self.failing.saturating_add(other.failing);
        self.missing_s = self.missing_s.max(other.missing_s);
    }
}

/// Answers other nodes, from this node's first viewer or recorder until it has left.
pub async fn answer(node: Node) {
    node.video().used().await;
    let Ok(mut responder) = node.answer(REQUEST) else { return };
    while let Some(request) = responder.next().await {
        let count = ViewerCount::here(&node, str::from_utf8(&request.payload).unwrap_or_default()).await;
        // The requester may have given up.
        let _ = responder.reply(&request, serde_json::to_vec(&count).expect("it has no maps"));
    }
}

/// Counts the viewers and recorders of `track` in the whole mesh.
pub async fn survey(node: &Node, track: &TrackName) -> ViewerCount {
    let mut count = ViewerCount::here(node, track.as_str()).await;
    let mut members = node.tree(track).await.map(|tree| tree.nodes).unwrap_or_default();
    members.retain(|member| member.role != "volunteer");
    let members =
        members.iter().filter_map(|member| member.peer_id.parse().ok()).filter(|peer| *peer != node.peer_id());
    let members: Vec<Target> = members.map(Target::Peer).collect();
    if members.is_empty() {
        return count;
    }
    count.unknown = members.len();
    let options =
        members.into_iter().take(MEMBERS_MAX).fold(AskOptions::default().timeout(ASK_TIMEOUT), AskOptions::to);
    let Ok(mut answers) = node.ask_peers(REQUEST, track.to_string(), options).await else { return count };
    while let Some(answer) = answers.next().await {
        match answer.outcome {
            Outcome::Answered(theirs) => count.add(&serde_json::from_slice(&theirs).unwrap_or_default()),
            // A node without a responder has had neither a viewer nor a recorder, so it subscribes for a program.
            Outcome::NoResponder => count.viewers = count.viewers.saturating_add(1),
            _ => continue,
        }
        count.unknown = count.unknown.saturating_sub(1);
    }
    count
}
