//! Names the tracks that the node serves to other machines without a password.
//!
//! Such a port may be open on purpose, so it is no problem: the log and `banyan doctor` only state the fact.

use std::{collections::BTreeSet, time::Duration};

use banyan_proto::views::checkup::{Finding, Level};
use banyan_system::{logging, text::some_of};
use tokio::time::sleep;

use crate::{
    core::Request,
    handle::node::{Node, WeakNode},
    types::NodeError,
};

/// The interval at which new tracks are logged.
const INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of tracks that one line names.
const NAMES_MAX: usize = 20;

impl Node {
    /// A finding for each open port.
    pub(super) async fn open_port_findings(&self) -> Result<Vec<Finding>, NodeError> {
        let ports = self.video.open_ports();
        if ports.is_empty() {
            return Ok(Vec::new());
        }
        // In a large mesh the node knows of all tracks only after it has asked.
        self.tracks().await?;
        let tracks = self.ask(Request::ServableTracks).await?;
        let served = if tracks.is_empty() { "none yet".to_owned() } else { some_of(&tracks, NAMES_MAX, ", ") };
        let recorded = self.recorded_tracks().await?;
        let finding = |port: &String| {
            let mut seen = format!("{port} has no password, and serves tracks to everybody who reaches it: {served}");
            if serves_recordings(port) && !recorded.is_empty() {
                seen += &format!("; and the recordings of {}", some_of(&recorded, NAMES_MAX, ", "));
            }
            Finding::new("open_ports", Level::Ok, seen, "if that is not intended, set http-password")
        };
        Ok(ports.iter().map(finding).collect())
    }
}

/// Whether the port that messages call `port` serves recordings.
fn serves_recordings(port: &str) -> bool {
    port.contains("HTTP")
}

/// Logs each track when an open port begins to serve it or its recordings. Sends nothing to peers.
pub(super) async fn watch(node: &WeakNode) {
    let (mut logged, mut logged_recordings) = (BTreeSet::new(), BTreeSet::new());
    loop {
        sleep(INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        let ports = node.video.open_ports();
        if ports.is_empty() {
            continue;
        }
        let Ok(tracks) = node.ask(Request::ServableTracks).await else { return };
        let Ok(recorded) = node.recorded_tracks().await else { return };
        let (tracks, recorded) = (news(&mut logged, tracks), news(&mut logged_recordings, recorded));
        for port in ports {
            if let Some(tracks) = &tracks {
                logging::info!("{port} has no password, and now serves {tracks}");
            }
            if let Some(tracks) = &recorded
                && serves_recordings(&port)
            {
                logging::info!("{port} has no password, and now serves the recordings of {tracks}");
            }
        }
    }
}

/// Makes `tracks` the `known` ones, and names those that are new.
fn news(known: &mut BTreeSet<String>, tracks: Vec<String>) -> Option<String> {
    let new: Vec<&String> = tracks.iter().filter(|track| !known.contains(*track)).collect();
    let names = (!new.is_empty()).then(|| some_of(&new, NAMES_MAX, ", "));
    *known = BTreeSet::from_iter(tracks);
    names
}
