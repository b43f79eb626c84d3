//! Views of what a sending has done at its receivers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{View, library::JobView};

/// `GET /v1/library/jobs/{id}`: a job, and for one of `banyan send` what it has changed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobReport {
    /// The job.
    #[serde(flatten)]
    pub job: JobView,
    /// Whether `banyan send` has changed anything at any receiver so far. Missing for other jobs, and if only a
    /// receiver that has not told its changes may have any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
    /// The nodes that `banyan send` is meant for, in the order of `sources`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub receivers: Vec<ReceiverView>,
}

impl View for JobReport {
    const SCHEMA: &'static str = JobView::SCHEMA;
}

/// A node that a sending is meant for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReceiverView {
    /// The node's id; empty for a name that no node has.
    pub peer_id: String,
    /// The node's display name.
    pub label: Option<String>,
    /// Whether a file or folder was added, changed or removed there. Null if the node has the sending but has not told
    /// its changes, as version 0.2.0 does not.
    pub changed: Option<bool>,
    /// The counts, once the node has told them.
    pub files: Option<FileCounts>,
    /// Whether the sending was refused there because of what it would remove.
    pub needs_delete: bool,
}

/// The numbers of files that a sending has touched at one receiver. A link counts as a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct FileCounts {
    /// Files that the receiver lacked.
    pub added: u32,
    /// Files that got another content or mode.
    pub changed: u32,
    /// Files that were removed.
    pub removed: u32,
    /// Files of earlier sendings that the source lacks, and that stay because of `--no-delete`.
    pub kept: u32,
}

impl JobReport {
    /// The report on `job`, which is a sending if it has `receivers`.
    #[must_use]
    pub fn new(job: JobView, receivers: Vec<ReceiverView>) -> Self {
        let changed = if receivers.iter().any(|receiver| receiver.changed == Some(true)) {
            Some(true)
        } else if receivers.is_empty() || receivers.iter().any(|receiver| receiver.changed.is_none()) {
            None
        } else {
            Some(false)
        };
        Self { job, changed, receivers }
    }
}
