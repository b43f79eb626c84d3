//! The status of a node.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{View, problems::Problem};

/// `GET /v1/status`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// This node's id.
    pub peer_id: String,
    /// The node's display name.
    pub label: Option<String>,
    /// The node's tags.
    pub tags: BTreeMap<String, String>,
    /// The name of the node's mesh.
    pub mesh: String,
    /// Version of Banyan.
    pub version: String,
    /// Listener addresses that others can dial.
    pub addresses: Vec<String>,
    /// The incarnation number, which grows at each restart.
    pub incarnation: u64,
    /// Slots offered over all tracks.
    pub capacity: u16,
    /// Slots still free.
    pub slots_free: u16,
    /// Whether the node relays tracks that it does not subscribe to: `never`, `when-asked` or `always`.
    pub relay: String,
    /// The number of peers to which this node has a link.
    pub links: usize,
    /// The number of live peers that this node knows.
    pub peers: usize,
    /// Names of the tracks that this node publishes, subscribes to or relays.
    pub tracks: Vec<String>,
    /// Seconds since the start.
    pub uptime_s: u64,
    /// The uplink's capacity in bytes per second. Missing until it is measured.
    pub uplink_bytes_per_s: Option<u64>,
    /// How many of the live peers are suspected of being gone.
    pub peers_suspect: usize,
    /// The number of peers that were declared dead within the last day, and have not come back.
    pub peers_lost: usize,
    /// The texts of the problems that are errors (`harm`).
    pub problems: Vec<String>,
    /// All problems, as `GET /v1/problems` lists them.
    pub problem_list: Vec<Problem>,
    /// The tracks of the node's permanent sources, each with whether its source sends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cameras: BTreeMap<String, bool>,
    /// For each track that is watched at this node, the number of its pages and players.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub viewers: BTreeMap<String, usize>,
    /// The tracks that this node is set to record.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recorders: Vec<Recorder>,
    /// What the node knows of its link, beside `uplink_bytes_per_s`.
    pub link: LinkSpeed,
    /// Whom the node admits: `open` for anybody, or else the fingerprint of the mesh key in use.
    pub key: String,
}

impl View for Status {
    const SCHEMA: &'static str = "banyan.status/v1";
}

/// What a node knows of the speed of its link.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinkSpeed {
    /// Where `uplink_bytes_per_s` comes from.
    pub uplink_source: Option<UplinkSource>,
    /// A lower bound of the uplink, while there is no figure: no partners were fast enough to find its limit.
    pub uplink_at_least_bytes_per_s: Option<u64>,
    /// The rate to which the node limits itself for a minute, because its uplink was full.
    pub congested_bytes_per_s: Option<u64>,
    /// The measured downlink.
    pub downlink_bytes_per_s: Option<u64>,
    /// Whether the node measures its link while it is idle.
    pub probes: bool,
}

/// Where the figure for an uplink comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UplinkSource {
    /// A probe of the idle link.
    Measured,
    /// A measurement in this network before the last restart.
    Remembered,
    /// The setting `uplink`.
    Configured,
    /// Traffic that has exceeded the last measurement.
    Traffic,
    /// The traffic of a full uplink that has not been measured.
    Congestion,
}

/// The recording of one track. Counters run from the node's start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Recorder {
    /// The track's name.
    pub track: String,
    /// The name of the recording that is open. Missing while the track is off.
    pub file: Option<String>,
    /// Why the track is not being recorded, or was not when it was last on.
    pub trouble: Option<String>,
    /// The last loss or other mishap within a day.
    pub warning: Option<String>,
    /// The streams of the track that the newest recording lacks.
    pub left_out: Vec<String>,
    /// The bytes written.
    pub written_bytes: u64,
    /// The bytes that wait for the disk.
    pub buffered_bytes: u64,
    /// The number of stretches of the track that are in no recording.
    pub gaps: u64,
    /// Their total length in seconds, each rounded up.
    pub missing_s: u64,
}

impl Recorder {
    /// Whether the track is being recorded at the moment.
    #[must_use]
    pub const fn is_recording(&self) -> bool {
        self.file.is_some() && self.trouble.is_none()
    }

    /// The state and all losses, in words.
    #[must_use]
    pub fn summary(&self) -> String {
        let mut text = match (&self.trouble, &self.file) {
            (Some(trouble), _) => format!("{} is not being recorded: {trouble}", self.track),
            (None, Some(file)) => format!("{} goes into {file}", self.track),
            (None, None) => format!("{} is recorded when it is on", self.track),
        };
        if !self.left_out.is_empty() {
            text += &format!("; left out: {}", self.left_out.join(", "));
        }
        if let Some(warning) = &self.warning {
            text += &format!("; {warning}");
        }
        text
    }
}
