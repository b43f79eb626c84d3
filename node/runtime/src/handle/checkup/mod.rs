//! The node's periodic health checks (*reviews*), which keep its list of problems current, and the findings of `banyan doctor`.
//!
//! | review | of | runs |
//! |---|---|---|
//! | [`core::review`](crate::core::review) | the mesh and the tracks | every 2 s |
//! | [`machine`] | disks and files | every 5 s |
//! | [`probes`] | what peers must be asked | at a checkup, and then for as long as it has a problem |

mod machine;
mod probes;
mod reachable;

use std::{sync::Arc, time::Duration};

use banyan_gossip::sort;
use banyan_proto::views::{
    Recorder,
    checkup::{Checkup, Finding, Level},
    problems::Problem,
};
use banyan_system::{problems::Kind, spawn_blocking, text::some_of};
use tokio::time::sleep;

use super::node::{Node, WeakNode};
use crate::{
    cameras::CAMERA_DOWN,
    core::{diagnostics::Facts, review::mesh, tracks::health},
    types::NodeError,
    video,
};
pub(crate) use machine::Machine;

const MESH_INTERVAL: Duration = Duration::from_secs(2);
const MACHINE_INTERVAL: Duration = Duration::from_secs(5);
/// Probes take up to 8 s, so with this interval a fixed problem clears within 30 s.
const PROBES_INTERVAL: Duration = Duration::from_secs(20);

/// The checks in their order, each with the kinds that it shows. Scripts select findings by these names. Any other kind is a
/// check of its own name.
const CHECKS: [(&str, &[Kind]); 12] = [
    ("node", &[mesh::NOT_LISTENING]),
    (
        "peers",
        &[mesh::CUT_OFF, mesh::ALONE, mesh::PARTITIONED, mesh::NEVER_JOINED, mesh::NOT_REJOINED, probes::PEER_SILENT],
    ),
    ("clock", &[probes::CLOCK_OFF]),
    ("version", &[probes::OTHER_VERSION]),
    ("reachable", &[]),
    ("packets", &[probes::PACKETS_LOST]),
    ("mesh", &[mesh::NOT_ADMITTED, mesh::NODES_REFUSED]),
    ("identity", &[mesh::IDENTITY_COPIED, mesh::LABEL_SHARED]),
    (
        "tracks",
        &[
            CAMERA_DOWN,
            health::PUBLISHER_LOST,
            health::NOT_FED,
            health::FOLLOWER_WAITS,
            health::OBJECTS_MISSING,
            health::SKIPPING,
            health::TOO_MUCH,
            health::HELD_UP,
            health::READER_STALLED,
            health::SLOWED_DOWN,
            probes::MEMBER_LOSES,
        ],
    ),
    (
        "recording",
        &[
            video::NOT_RECORDING,
            video::STREAM_LEFT_OUT,
            video::RECORDING_GAP,
            video::END_IN_DOUBT,
            video::RECORDING_MISHAP,
            video::SOURCE_AWAY,
            video::RECORDINGS_OVERDUE,
        ],
    ),
    ("open_files", &[machine::FILES_OUT, machine::FILES_LOW]),
    (
        "disk",
        &[machine::DISK_FULL, machine::DISK_LOW, machine::FOLDER_GONE, machine::STATE_LOST, machine::FILE_DAMAGED],
    ),
];

impl Node {
    /// Checks this node and its view of the mesh, asking a few peers. Takes up to 3 s, or 8 s if a peer does not answer.
    ///
    /// An error is a finding of [`Level::Fail`], and a warning is one of [`Level::Warn`].
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn checkup(&self) -> Result<Checkup, NodeError> {
        let mut passed = self.review_by_probes().await?;
        let of_machine = self.review_machine().await;
        self.review_mesh().await?;
        let facts = self.facts().await?;
        passed.extend([node(&facts), peers(&facts), self.tracks_finding().await?]);
        let mesh = &facts.readiness.status.mesh;
        passed.push(Finding::ok("mesh", format!("no node was rejected when joining {mesh}")));
        passed.push(Finding::ok("identity", "no duplicate peer id was seen"));
        let mut findings: Vec<Finding> = self.problems().list().into_iter().map(listed).collect();
        findings.extend(self.problems().unlisted().into_iter().map(unlisted));
        passed.retain(|passed| findings.iter().all(|finding| finding.check != passed.check));
        findings.extend(passed);
        // These two checks have a line for each subject, and the problem of one says nothing of the others.
        findings.extend(of_machine);
        for recorder in self.video.recorders().into_iter().filter(|recorder| recorder.trouble.is_none()) {
            findings
                .push(Finding::ok("recording", Recorder { left_out: Vec::new(), warning: None, ..recorder }.summary()));
        }
        sort::by_key(&mut findings, |it| {
            CHECKS.iter().position(|(check, _)| *check == it.check).unwrap_or(CHECKS.len())
        });
        Ok(Checkup::new(findings))
    }

    /// Starts the reviews, which end with the node.
    pub(super) fn start_watch(&self) {
        let node = self.downgrade();
        // Run concurrently, so that a hanging disk does not hide a network partition.
        let watch = async move { tokio::join!(watch_mesh(&node), watch_machine(&node), watch_probes(&node)) };
        banyan_system::spawn(self.topics.stopped.clone().run_until_cancelled_owned(watch));
    }

    async fn review_mesh(&self) -> Result<(), NodeError> {
        let (strangers, keys) = (self.admission().refused_peers(), self.admission().fingerprints());
        self.core.call(move |core| core.review(&strangers, &keys)).await
    }

    fn review_machine(&self) -> impl Future<Output = Vec<Finding>> + use<> {
        let (machine, library) = (Arc::clone(&self.machine), self.sender());
        let review = spawn_blocking(move || machine.review(&library.folder_states()));
        async { review.await.unwrap_or_default() }
    }

    async fn tracks_finding(&self) -> Result<Finding, NodeError> {
        let all = self.core.call(|core| core.track_readiness()).await?;
        let awaited = all.into_iter().filter(|track| track.is_followed && track.fault.is_some());
        let awaited: Vec<String> = awaited.map(|track| track.track).collect();
        if awaited.is_empty() {
            return Ok(Finding::ok("tracks", "every track that this node subscribes to is arriving"));
        }
        Ok(Finding::ok(
            "tracks",
            format!("subscribers are waiting for a publisher of {}", some_of(&awaited, mesh::NAMES_MAX, ", ")),
        ))
    }
}

async fn watch_mesh(node: &WeakNode) {
    loop {
        sleep(MESH_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        let _ = node.review_mesh().await;
    }
}

async fn watch_machine(node: &WeakNode) {
    loop {
        sleep(MACHINE_INTERVAL).await;
        let Some(review) = node.upgrade().map(|node| node.review_machine()) else { return };
        review.await;
    }
}

async fn watch_probes(node: &WeakNode) {
    loop {
        sleep(PROBES_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        // A problem that was dismissed must end too, or it could never be listed again.
        let mut problems = node.problems().list().into_iter().chain(node.problems().unlisted());
        if problems.any(|problem| probes::KINDS.iter().any(|kind| kind.name() == problem.kind)) {
            let _ = node.review_by_probes().await;
        }
    }
}

fn listed(problem: Problem) -> Finding {
    let level = if problem.is_error() { Level::Fail } else { Level::Warn };
    let check = CHECKS.iter().find(|(_, kinds)| kinds.iter().any(|kind| kind.name() == problem.kind));
    Finding::new(check.map_or(problem.kind.as_str(), |(check, _)| *check), level, problem.text, problem.remedy)
}

/// The finding for a problem that is too recent to be listed, or was dismissed. It is neither an alarm nor a pass.
fn unlisted(problem: Problem) -> Finding {
    Finding { level: Level::Skipped, ..listed(problem) }
}

fn node(Facts { readiness, .. }: &Facts) -> Finding {
    let status = &readiness.status;
    if readiness.is_leaving {
        return Finding::new(
            "node",
            Level::Skipped,
            "the node is leaving the mesh",
            "start it again after it has shut down",
        );
    }
    let addresses = match status.addresses.len() {
        1 => "1 address".to_owned(),
        count => format!("{count} addresses"),
    };
    let seen = format!("running in mesh {}, listening on {addresses}, offering {} slots", status.mesh, status.capacity);
    Finding::ok("node", seen)
}

fn peers(Facts { readiness, linked, .. }: &Facts) -> Finding {
    if readiness.status.peers == 0 {
        let next = "run `banyan invite` on one machine, and `banyan join INVITATION` on the others; nodes that share \
                    a key file need multicast or --bootstrap HOST";
        return Finding::new("peers", Level::Skipped, "no other node is known", next);
    }
    let mut seen = format!("{} other nodes are known, {} linked", readiness.status.peers, linked.len());
    if readiness.status.peers_suspect > 0 {
        seen += &format!("; {} not responding", readiness.status.peers_suspect);
    }
    if !readiness.lost.is_empty() {
        let lost: Vec<String> = readiness.lost.iter().map(probes::display_name).collect();
        seen += &format!("; {} lost: {}", lost.len(), some_of(&lost, mesh::NAMES_MAX, ", "));
    }
    Finding::ok("peers", seen)
}
