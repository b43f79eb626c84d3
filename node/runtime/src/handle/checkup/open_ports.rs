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
        let finding = |port| {
            let seen = format!("{port} has no password, and serves tracks to everybody who reaches it: {served}");
            Finding::new("open_ports", Level::Ok, seen, "if that is not intended, set http-password")
        };
        Ok(ports.iter().map(finding).collect())
    }
}

/// Logs each track when an open port begins to serve it. Sends nothing to peers.
pub(super) async fn watch(node: &WeakNode) {
    let mut logged = BTreeSet::new();
    loop {
        sleep(INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        let ports = node.video.open_ports();
        if ports.is_empty() {
            continue;
        }
        let Ok(tracks) = node.ask(Request::ServableTracks).await else { return };
        let new: Vec<&String> = tracks.iter().filter(|track| !logged.contains(*track)).collect();
        if !new.is_empty() {
            for port in ports {
                logging::info!("{port} has no password, and now serves {}", some_of(&new, NAMES_MAX, ", "));
            }
        }
        logged = BTreeSet::from_iter(tracks);
    }
}
