//! Views for pings, waits, and the findings of `banyan doctor`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{View, peers::PeerName};

/// `GET /v1/peers/{peer}/ping`: one round trip from node to node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Ping {
    /// The peer that answered.
    pub peer: PeerName,
    /// Time taken to connect to the peer, in milliseconds. Missing if a link existed already.
    pub connect_ms: Option<f64>,
    /// Round-trip time in milliseconds, including the time spent in the main loops of both nodes.
    pub rtt_ms: f64,
    /// How far the peer's clock is ahead of this machine's, in milliseconds, give or take half the round trip.
    pub clock_ahead_ms: f64,
    /// Version of the peer's binary.
    pub version: String,
}

impl View for Ping {
    const SCHEMA: &'static str = "banyan.ping/v1";
}

/// `GET /v1/wait/{condition}`: whether the condition was met in time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Waited {
    /// The condition.
    pub condition: String,
    /// Whether the condition is met.
    pub met: bool,
    /// The unmet part of the condition, if any.
    pub missing: Option<String>,
}

impl View for Waited {
    const SCHEMA: &'static str = "banyan.waited/v1";
}

/// The findings of all checks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Checkup {
    /// The worst level of all findings.
    pub level: Level,
    /// The findings, in the order of the checks.
    pub findings: Vec<Finding>,
}

impl Checkup {
    /// Creates a checkup from `findings`. Its level is the worst of their levels.
    #[must_use]
    pub fn new(findings: Vec<Finding>) -> Self {
        let worst = findings.iter().map(|finding| finding.level).max();
        Self { level: worst.unwrap_or(Level::Ok), findings }
    }
}

impl View for Checkup {
    const SCHEMA: &'static str = "banyan.checkup/v1";
}

/// How bad a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// The check passed.
    Ok,
    /// The check could not be run.
    Skipped,
    /// A problem that degrades the node, or soon will.
    Warn,
    /// A problem that keeps the node from working.
    Fail,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The name of the check: `multicast`, `udp_buffers`, `mtu`, `open_files`, `node`, `peers`, `clock`, `version`,
    /// `reachable`, `mesh`, `identity`, `tracks` or `disk`.
    pub check: String,
    /// The severity.
    pub level: Level,
    /// A description of what the check observed.
    pub seen: String,
    /// The suggested remedy, if any.
    pub next: Option<String>,
}

impl Finding {
    /// A finding for a check that passed.
    #[must_use]
    pub fn ok(check: &str, seen: impl Into<String>) -> Self {
        Self { check: check.to_owned(), level: Level::Ok, seen: seen.into(), next: None }
    }

    /// A finding with the remedy `next`.
    #[must_use]
    pub fn new(check: &str, level: Level, seen: impl Into<String>, next: impl Into<String>) -> Self {
        Self { check: check.to_owned(), level, seen: seen.into(), next: Some(next.into()) }
    }
}
