//! Views of the standing transfers, and of which nodes have each.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::View;

/// `GET /v1/library/transfers`: the standing transfers in the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransfersView {
    /// The transfers, sorted by path.
    pub transfers: Vec<TransferView>,
}

impl View for TransfersView {
    const SCHEMA: &'static str = "banyan.transfers/v1";
}

/// One standing transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransferView {
    /// Where the content belongs: a path from a library, or an absolute one.
    pub path: String,
    /// `standing` or `withdrawn`.
    pub state: String,
    /// The nodes that it is for, as `--to` has named them. Empty if it is withdrawn.
    pub to: Vec<String>,
    /// The id of the node that has sent or withdrawn it.
    pub sender: String,
    /// That node's display name.
    pub sender_label: Option<String>,
    /// The id of the content. Null if it is withdrawn.
    pub package: Option<String>,
    /// The size of the content. Null if it is withdrawn.
    pub bytes: Option<u64>,
    /// Whether it is withdrawn, and its receivers delete the files.
    pub deletes: bool,
    /// The number of known nodes that it is for, including those that are offline.
    pub meant: usize,
    /// The number of nodes that have confirmed that they have it.
    pub have: usize,
    /// The nodes that it is for. In the list of all transfers, those that have it are left out.
    pub nodes: Vec<HolderView>,
}

impl View for TransferView {
    const SCHEMA: &'static str = "banyan.transfer/v1";
}

/// A node that a standing transfer is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HolderView {
    /// The node's id.
    pub peer_id: String,
    /// The node's display name.
    pub label: Option<String>,
    /// `has`, `fetching`, `lacks` while no source is online, `failed`, `refused`, `replaced` by a later transfer, `offline`,
    /// or `unknown` if it does not answer. After a withdrawal also `deleting` and `deleted`.
    pub state: String,
    /// Why the node does not have it, or what it has kept after a withdrawal.
    pub reason: Option<String>,
    /// The bytes that it has so far, while it is fetching.
    pub bytes: Option<u64>,
}

/// `POST /v1/library/withdraw`: ends a standing transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WithdrawRequest {
    /// The transfer's path, or its name alone.
    pub name: String,
    /// Whether all receivers delete its files, also those that return later.
    #[serde(default)]
    pub delete: bool,
}
