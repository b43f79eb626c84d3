//! The check `tracks`: whether the tracks that have a subscriber at this node come in.

use std::cmp::Reverse;

use banyan_proto::views::checkup::{Finding, Level};

use crate::{
    core::standing::{TrackFault, TrackStanding},
    handle::standing::TRACK_FAULTS_MAX,
};

/// One finding for each track with a fault, the worst first, or one for all if none has a fault.
pub(super) fn findings(tracks: &[TrackStanding]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for TrackStanding { track, fault, .. } in tracks.iter().filter(|track| track.is_followed) {
        let Some(fault) = fault else { continue };
        let level = match fault {
            // A subscriber may wait for the next publication on purpose, and a search takes a moment.
            TrackFault::Unpublished | TrackFault::Ended | TrackFault::Seeking | TrackFault::AwaitsHolder => Level::Warn,
            TrackFault::OriginGone | TrackFault::NotFed(_) => Level::Fail,
        };
        let next = format!("see banyan why {track}");
        findings.push(Finding::new("tracks", level, format!("{track}: {fault}"), next));
    }
    if findings.is_empty() {
        return vec![Finding::ok("tracks", "every track that this node follows comes in")];
    }
    findings.sort_by_key(|finding| Reverse(finding.level));
    findings.truncate(TRACK_FAULTS_MAX);
    findings
}
