//! Views of mesh keys and invitations. They contain no secrets, except where one is requested.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::View;

/// `GET /v1/keys`, and the answer to every change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeysView {
    /// The mesh.
    pub mesh: String,
    /// The keys that are accepted, the one in use first; none: the mesh is open.
    pub keys: Vec<KeyView>,
    /// The file that they are kept in; missing if they last as long as the node.
    pub kept_in: Option<String>,
    /// Invitations that can still be used.
    pub invitations: usize,
    /// Connections refused since the start: of another mesh, or without a key.
    pub refused: u64,
    /// Connections dropped without a handshake since the start, because their host had failed too often.
    pub ignored: u64,
}

impl View for KeysView {
    const SCHEMA: &'static str = "banyan.keys/v1";
}

/// One key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyView {
    /// Its fingerprint, eight hexadecimal digits.
    pub key: String,
    /// Whether it is the one in use.
    pub in_use: bool,
}

/// The answer to `POST /v1/invitations`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InviteView {
    /// The secret token for the invited node: `banyan run --join TOKEN`.
    pub token: String,
    /// The invitation's lifetime, in seconds.
    pub expires_s: u64,
    /// The number of nodes that the invitation admits.
    pub uses: u32,
}

impl View for InviteView {
    const SCHEMA: &'static str = "banyan.invitation/v1";
}

/// The body of `POST /v1/keys`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InstallRequest {
    /// The key to accept. A secret.
    pub key: String,
}

/// The body of `POST /v1/invitations`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InviteRequest {
    /// The requested lifetime, in seconds.
    pub expires_s: u64,
    /// The number of nodes to admit.
    pub uses: u32,
}
