//! Views of mesh keys and invitations. They contain no secrets, except where one is requested.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{View, peers::PeerName};

/// The keys of a node, and the counts of its invitations and refusals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeysView {
    /// The mesh.
    pub mesh: String,
    /// The accepted keys, with the key in use first. Empty if the mesh is open (needs no key).
    pub keys: Vec<KeyView>,
    /// The keys that other members accept besides the one that this node uses. A rotation is complete when there is none.
    pub other_keys: Vec<OtherKey>,
    /// The file that stores the keys. Missing if the keys are kept only in memory.
    pub kept_in: Option<String>,
    /// Invitations that can still be used.
    pub invitations: usize,
    /// Connections refused since the node started, because the peer was in another mesh or had no valid key.
    pub refused: u64,
    /// Connections dropped without a handshake since the start, because their host had failed too often.
    pub ignored: u64,
}

impl View for KeysView {
    const SCHEMA: &'static str = "banyan.keys/v1";
}

/// A key other than the one in use, and the other members that accept it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OtherKey {
    /// The key's fingerprint.
    pub key: String,
    /// The running members that accept it.
    pub online: Vec<PeerName>,
    /// The members that accepted it when they were last seen, and have not been forgotten.
    pub offline: Vec<PeerName>,
}

/// `GET /v1/invitations`, and the response to a request that revokes invitations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InvitationList {
    /// The invitations that this node has issued and that can still be used. The one that expires first comes first.
    pub invitations: Vec<OpenInvitation>,
}

impl View for InvitationList {
    const SCHEMA: &'static str = "banyan.invitations/v1";
}

/// An invitation that can still be used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OpenInvitation {
    /// The invitation's id: 16 hexadecimal digits. It is no secret.
    pub id: String,
    /// The time until the invitation expires, in seconds.
    pub expires_s: u64,
    /// The number of nodes that the invitation still admits.
    pub uses: u32,
}

/// One key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyView {
    /// The key's fingerprint: eight hexadecimal digits.
    pub key: String,
    /// Whether this is the key in use. The other keys are only accepted.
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
