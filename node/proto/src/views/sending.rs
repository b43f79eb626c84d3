//! The request for a sending, and views of what it has done at its receivers.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    View,
    library::{JobView, JobsView},
};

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

/// `GET /v1/library/jobs/{id}`: a job, and for one of `banyan send` what it has changed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobReport {
    /// The job.
    #[serde(flatten)]
    pub job: JobView,
    /// Whether `banyan send` has changed anything at any receiver so far. Missing for other jobs, and if only a
    /// receiver that has not reported its changes may have any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
    /// The nodes that `banyan send` is meant for, in the order of `sources`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub receivers: Vec<ReceiverView>,
    /// The first 1,000 paths that `banyan send` has left out because they changed, vanished or cannot be sent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<SkippedView>,
    /// Whether this is `banyan send --dry-run`, so that all changes are only those that it would make.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Whether `banyan send` has succeeded, once it has ended. Missing for other jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<VerdictView>,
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

/// The output of `banyan send` for several paths: a list of jobs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobReports {
    /// As in each job, for all of them together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
    /// The jobs, in the order of the paths.
    pub jobs: Vec<JobReport>,
}

impl View for JobReports {
    const SCHEMA: &'static str = JobsView::SCHEMA;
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

impl View for JobReport {
    const SCHEMA: &'static str = JobView::SCHEMA;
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
    /// its changes, as version 0.2.0 does not.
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

impl JobReport {
    /// The report on `job`, which is a sending if it has `receivers`.
    #[must_use]
    pub fn new(job: JobView, receivers: Vec<ReceiverView>) -> Self {
        let changed = any_changed(&receivers.iter().map(|receiver| receiver.changed).collect::<Vec<_>>());
        Self { job, changed, receivers, skipped: Vec::new(), dry_run: false, verdict: None }
    }
}

impl JobReports {
    /// The report on all `jobs`.
    #[must_use]
    pub fn new(jobs: Vec<JobReport>) -> Self {
        Self { changed: any_changed(&jobs.iter().map(|job| job.changed).collect::<Vec<_>>()), jobs }
    }
}

/// Whether any of `parts` has changed. `None` if only a part that has not told may have.
fn any_changed(parts: &[Option<bool>]) -> Option<bool> {
    if parts.contains(&Some(true)) {
        Some(true)
    } else if parts.is_empty() || parts.contains(&None) {
        None
    } else {
        Some(false)
    }
}
