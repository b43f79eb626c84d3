//! Requests that change a node, and their answers.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::View;

/// The body of `PUT /v1/capacity`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CapacityRequest {
    /// The number of slots to offer over all tracks. A slot is capacity to relay to one peer. With 0, the node never relays.
    pub capacity: u16,
}

/// The answer to `PUT /v1/capacity`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Capacity {
    /// The number of slots offered over all tracks. The value applies until the node stops.
    pub capacity: u16,
    /// Slots still free.
    pub slots_free: u16,
}

impl View for Capacity {
    const SCHEMA: &'static str = "banyan.capacity/v1";
}

/// The body of `POST /v1/tags`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TagsRequest {
    /// Tags to set.
    pub set: BTreeMap<String, String>,
    /// Keys of tags to remove.
    pub unset: Vec<String>,
}

/// The answer to `POST /v1/tags`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tags {
    /// All of the node's tags after the change.
    pub tags: BTreeMap<String, String>,
}

impl View for Tags {
    const SCHEMA: &'static str = "banyan.tags/v1";
}

/// The body of `POST /v1/events`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TellRequest {
    /// The event's name: 1 to 64 bytes.
    pub name: String,
    /// The event's payload: at most 512 bytes.
    #[serde(default)]
    pub payload: String,
}

/// The answer to `POST /v1/events`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Told {
    /// The event's id, which is unique in the mesh.
    pub id: String,
}

impl View for Told {
    const SCHEMA: &'static str = "banyan.told/v1";
}

/// The body of `POST /v1/join`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The multiaddr or `host:port` of a node that has the same key. Give either this or `invitation`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// An invitation, whose key replaces the node's keys. A secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invitation: Option<String>,
}

/// The answer to `POST /v1/join`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Joined {
    /// The peer that was reached.
    pub peer_id: String,
}

impl View for Joined {
    const SCHEMA: &'static str = "banyan.joined/v1";
}

/// The answer to `POST /v1/leave`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Left {
    /// The node that has left.
    pub peer_id: String,
}

impl View for Left {
    const SCHEMA: &'static str = "banyan.left/v1";
}

/// The body of `PUT /v1/log`, and the answer to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Log {
    /// The log filter: `error`, `warn`, `info`, `debug`, `trace`, or `target=level,…`.
    pub filter: String,
}

impl View for Log {
    const SCHEMA: &'static str = "banyan.log/v1";
}

/// `GET /v1/config`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Config {
    /// The configuration file that was read, if there is one.
    pub file: Option<String>,
    /// All settings, each with its key.
    pub settings: Vec<Setting>,
}

impl View for Config {
    const SCHEMA: &'static str = "banyan.config/v1";
}

/// A setting of the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Setting {
    /// The setting's name in configuration files, and after `--` on the command line.
    pub key: String,
    /// The setting's values. Empty if the node decides by itself.
    pub values: Vec<String>,
    /// The source of the values: `flag`, `environment`, `file` or `default`.
    pub origin: String,
    /// Whether a running node reloads this setting from the configuration file on SIGHUP.
    pub live: bool,
}

/// `banyan version`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Version {
    /// Version of Banyan.
    pub version: String,
    /// Version of the protocol that nodes speak with each other.
    pub protocol: u16,
    /// Version of the local HTTP API.
    pub api: u16,
}

impl View for Version {
    const SCHEMA: &'static str = "banyan.version/v1";
}
