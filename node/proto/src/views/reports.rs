//! The reports of `banyan demo` and `banyan bench`. The API does not serve them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::View;
use crate::relay::Mode;

/// The result of a demo.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DemoReport {
    /// Nodes started.
    pub nodes: u16,
    /// Nodes killed.
    pub killed: u16,
    /// Objects published.
    pub objects: u64,
    /// Payload bytes published.
    pub bytes: u64,
    /// Objects that were not received, summed over all surviving nodes.
    pub lost: u64,
    /// Objects that were delivered twice to the subscribers on surviving nodes.
    pub duplicates: u64,
    /// Duplicate objects that nodes received over the network and dropped.
    pub dropped: u64,
    /// The number of gaps in the object ids at surviving nodes.
    pub gaps: u64,
    /// The number of times that a node continued from a new parent after a loss.
    pub repairs: usize,
    /// The time from the last object before a loss to the first after it.
    pub repair_ms: RepairMs,
    /// The longest time between two objects at each survivor before the first failure.
    pub calm_ms: RepairMs,
    /// The longest time between two objects at each survivor after each failure.
    pub gap_ms: RepairMs,
    /// The greatest depth of the tree that was observed.
    pub depth_max: u8,
    /// The greatest number of children that was observed at one node.
    pub children_max: u16,
    /// The maximum number of children allowed for a node.
    pub capacity: u16,
    /// Whether each survivor's output has the SHA-256 of the published data.
    pub sha256_ok: bool,
    /// Seconds from the first object to the end of the last survivor's stream.
    pub seconds: f64,
}

impl View for DemoReport {
    const SCHEMA: &'static str = "banyan.demo/v1";
}

/// Percentiles of repair times or delivery pauses, in milliseconds. The values are null if none was measured.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RepairMs {
    /// The median.
    pub p50: Option<f64>,
    /// The 99th percentile.
    pub p99: Option<f64>,
    /// The longest.
    pub max: Option<f64>,
}

/// The result of a bench.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BenchReport {
    /// The results.
    #[serde(flatten)]
    pub results: BenchResults,
    /// Whether the run was interrupted.
    pub interrupted: bool,
}

impl View for BenchReport {
    const SCHEMA: &'static str = "banyan.bench/v1";
}

/// The results of one kind of benchmark.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "bench", rename_all = "lowercase")]
pub enum BenchResults {
    /// The results of `bench fanout`.
    Fanout(Fanout),
    /// The results of `bench publish`.
    Publish(Publish),
    /// The results of `bench subscribe`.
    Subscribe(Subscribe),
}

/// The results of `bench fanout`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Fanout {
    /// The number of nodes, including the publisher.
    pub nodes: u16,
    /// The maximum number of children of a node.
    pub capacity: u16,
    /// Deepest level of the tree when everything was sent.
    pub depth: u8,
    /// The track's mode: live or reliable.
    pub mode: Mode,
    /// The size of each object, in bytes.
    pub size: usize,
    /// The requested rate, in objects per second.
    pub rate: Option<u32>,
    /// Objects published.
    pub sent: u64,
    /// Delivery summed over all receivers. The rates are those of one receiver.
    #[serde(flatten)]
    pub delivery: Delivery,
    /// Payload throughput summed over all receivers, in MB (10^6 bytes) per second.
    pub mb_per_s_all: f64,
    /// Processor time of the whole process, in seconds.
    pub cpu_s: f64,
    /// Processor time for each GiB of payload delivered, in seconds.
    pub cpu_s_per_gib: Option<f64>,
    /// Peak resident memory of the whole process, in bytes.
    pub memory_peak_bytes: Option<u64>,
}

/// The results of `bench publish`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Publish {
    /// The track.
    pub track: String,
    /// The track's mode: live or reliable.
    pub mode: Mode,
    /// The size of each object, in bytes.
    pub size: usize,
    /// The requested rate, in objects per second.
    pub rate: Option<u32>,
    /// Objects that the node accepted for publishing.
    pub sent: u64,
    /// Seconds from the first object until the node had accepted the last one.
    pub seconds: f64,
    /// Objects a second.
    pub objects_per_s: f64,
    /// Payload throughput, in MB (10^6 bytes) per second.
    pub mb_per_s: f64,
}

/// The results of `bench subscribe`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Subscribe {
    /// The track.
    pub track: String,
    /// Payload bytes received.
    pub bytes: u64,
    /// Objects whose timestamp is in the future, because the two clocks differ.
    pub early: u64,
    /// The delivery figures.
    #[serde(flatten)]
    pub delivery: Delivery,
}

/// Figures on the objects that arrived.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Delivery {
    /// Distinct objects received.
    pub received: u64,
    /// Objects that did not come.
    pub lost: u64,
    /// Objects that arrived twice, or out of order.
    pub doubled: u64,
    /// The period over which rates are computed, in seconds.
    pub seconds: f64,
    /// Objects a second.
    pub objects_per_s: f64,
    /// Payload throughput, in MB (10^6 bytes) per second.
    pub mb_per_s: f64,
    /// The latency of the objects, from publisher to subscriber.
    pub latency_ms: LatencyMs,
}

/// Percentiles of the objects' latency, in milliseconds. The values are null if no object arrived.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LatencyMs {
    /// The median.
    pub p50: Option<f64>,
    /// The 99th percentile.
    pub p99: Option<f64>,
    /// The longest.
    pub max: Option<f64>,
}
