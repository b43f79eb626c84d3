//! The request for a transfer, and views of what it has done at its receivers.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `POST /v1/library/send`: sends a file or folder. The fields mean what the flags of `banyan send` do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SendRequest {
    /// The absolute path of the file or folder, which the node must be able to read.
    pub path: PathBuf,
    /// The receivers: `all`, labels, patterns, ranges, `tag:KEY=VALUE`, `site=NAME` or peer ids.
    #[serde(default = "all")]
    pub to: Vec<String>,
    /// The folder to put it into: a path from the receivers' library, or an absolute one within a library.
    pub into: Option<String>,
    /// Its name on the receivers.
    pub name: Option<String>,
    /// Patterns as for rsync. The paths in the folder that match are left out.
    #[serde(default)]
    pub exclude: Vec<String>,
    /// Whether nodes that join, return or are wiped later fetch it too.
    #[serde(default)]
    pub standing: bool,
    /// The transfer is complete only if at least this many nodes have it.
    pub expect: Option<usize>,
    /// The transfer fails if it has not ended after this time.
    pub timeout_ms: Option<u64>,
    /// The transfer stays open this long for nodes that come online later.
    pub keep_offering_ms: Option<u64>,
    /// The limit of this node's upload, in bytes a second; at least 65536.
    pub rate: Option<u64>,
    /// Whether the receivers only tell what would change.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether a folder of that name is updated even if it has little in common with the source.
    #[serde(default)]
    pub adopt: bool,
    /// Whether files that were changed on a receiver are overwritten without a copy.
    #[serde(default)]
    pub overwrite: bool,
    /// Whether the folder on the receivers is made equal to the source. Implies `delete` and `overwrite`.
    #[serde(default)]
    pub exact: bool,
    /// Whether the files that were sent earlier and that the source lacks are deleted. The default is `false`.
    pub delete: Option<bool>,
    /// What becomes of symbolic links.
    #[serde(default)]
    pub links: LinkTreatment,
}

fn all() -> Vec<String> {
    vec!["all".to_owned()]
}

/// What a transfer does with symbolic links.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkTreatment {
    /// They arrive as links.
    #[default]
    Keep,
    /// They arrive as copies of their targets.
    Copy,
    /// Those that lead out of the folder arrive as copies.
    CopyUnsafe,
}

/// The node's judgement of a transfer that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VerdictView {
    /// `complete` if every node that was meant has everything, `timeout`, or else `partial`.
    pub result: String,
    /// How many nodes have it, and what went wrong.
    pub message: String,
    /// What to do, unless it is complete.
    pub hint: Option<String>,
}

/// A path that a transfer has left out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SkippedView {
    /// The path from the folder that is sent.
    pub path: String,
    /// Why it was left out.
    pub reason: String,
}

/// A change that a dry run has found.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ChangeView {
    /// `add`, `change`, `remove`, or `restore` for a file that no transfer has made as it is.
    pub change: String,
    /// The path from the folder at the receiver. That of a folder ends with a slash.
    pub path: String,
}

/// A node that a transfer is meant for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReceiverView {
    /// The node's id; empty for a name that no node has.
    pub peer_id: String,
    /// The node's display name.
    pub label: Option<String>,
    /// `done`, `pending`, `refused`, `failed`, `gone`, or `unknown` for a name that no node has.
    pub outcome: String,
    /// Why the node has refused or failed.
    pub reason: Option<String>,
    /// The path of the file or folder at the node.
    pub path: Option<String>,
    /// Whether a file or folder was added, changed or removed there. Null if the node has the transfer but has not reported
    /// its changes.
    pub changed: Option<bool>,
    /// The counts, once the node has reported them.
    pub files: Option<FileCounts>,
    /// How the node's program for arrivals has failed. It runs again at each repeat until it succeeds.
    pub program_failure: Option<String>,
    /// Of a dry run: the first 10,000 changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub would: Vec<ChangeView>,
}

/// The numbers of files that a transfer has touched at one receiver. A link counts as a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct FileCounts {
    /// Files that the receiver lacked.
    pub added: u32,
    /// Files that got another content or mode.
    pub changed: u32,
    /// Files that were removed.
    pub removed: u32,
    /// Files of earlier transfers that stay although the source lacks them.
    pub kept: u32,
}

/// Whether any of `parts` has changed. `None` if only a part that has not told may have.
pub fn any_changed(parts: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let parts: Vec<_> = parts.collect();
    if parts.contains(&Some(true)) {
        Some(true)
    } else if parts.is_empty() || parts.contains(&None) {
        None
    } else {
        Some(false)
    }
}
