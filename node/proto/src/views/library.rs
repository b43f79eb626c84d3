//! Views of a node's library.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    View,
    sending::{ReceiverView, SkippedView, VerdictView, any_changed},
};

/// `GET /v1/library`: the packages of the whole mesh, as far as this node knows them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LibraryView {
    /// The folders that this node shares.
    pub roots: Vec<RootView>,
    /// The titles, sorted by name. A title groups all versions of a package.
    pub titles: Vec<TitleView>,
}

impl View for LibraryView {
    const SCHEMA: &'static str = "banyan.library/v1";
}

/// A folder whose sub-folders are packages.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RootView {
    /// The folder's path.
    pub path: String,
    /// The number of complete packages in the folder.
    pub packages: usize,
    /// Whether a scan is running.
    pub scanning: bool,
    /// The reason why the folder is read-only. Missing if it is writable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only: Option<String>,
    /// Problems with the folder or its packages.
    pub problems: Vec<String>,
    /// Sub-folders that are not shared, because they lack the version file (by default `version.ini`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unshared: Vec<String>,
}

/// A title: all versions of the package with one name. It is listed once, however many peers have it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TitleView {
    /// The title's name.
    pub name: String,
    /// The number of other peers that have any version of the title.
    pub peers: usize,
    /// The title's versions, newest first.
    pub versions: Vec<VersionView>,
}

impl View for TitleView {
    const SCHEMA: &'static str = "banyan.title/v1";
}

/// One version of a title.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VersionView {
    /// The version from the package's version file (by default `version.ini`).
    pub version: String,
    /// The package's id: 64 hexadecimal digits.
    pub package: String,
    /// The package's size, in bytes.
    pub bytes: u64,
    /// The number of files in the package.
    pub files: u32,
    /// Other peers that have the whole package.
    pub peers: Vec<String>,
    /// Other peers that have a part of the package.
    pub partial: Vec<String>,
    /// The package's state on this node: `fetching`, `complete`, `installed` or `damaged` (its files differ from those
    /// that were fetched). Missing if this node does not have the package.
    pub here: Option<String>,
}

/// `GET /v1/library/packages/{package}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PackageView {
    /// The title's name.
    pub name: String,
    /// The package's version and availability.
    #[serde(flatten)]
    pub version: VersionView,
    /// The package's folder on this node.
    pub path: Option<String>,
    /// Whether the folder was made by hand. If so, this node neither updates nor removes it.
    #[serde(default)]
    pub made_here: bool,
}

impl View for PackageView {
    const SCHEMA: &'static str = "banyan.package/v1";
}

/// `GET /v1/library/jobs`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobsView {
    /// In the output of `banyan send` for several paths: as in each job, for all of them together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
    /// The running jobs and the most recently ended ones, newest first.
    pub jobs: Vec<JobView>,
}

impl JobsView {
    /// The list of `jobs`.
    #[must_use]
    pub fn new(jobs: Vec<JobView>) -> Self {
        Self { changed: any_changed(jobs.iter().map(|job| job.changed)), jobs }
    }
}

impl View for JobsView {
    const SCHEMA: &'static str = "banyan.jobs/v1";
}

/// `GET /v1/library/jobs/{id}`, and the response to every request that starts a job. Only the former has the fields of
/// `banyan send`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobView {
    /// The job's id on this node.
    pub id: u64,
    /// `get`, `install`, `update`, `uninstall`, `remove`, `verify` or `push`.
    pub kind: String,
    /// The title's name.
    pub name: String,
    /// The version from the package's version file (by default `version.ini`).
    pub version: Option<String>,
    /// The package's id.
    pub package: Option<String>,
    /// `running`, `waiting` (for a source, or for room on the disk), `done`, `failed` or `cancelled`.
    pub state: String,
    /// The current phase: `manifest`, `fetching`, `committing`, `unpacking`, `removing`, `checking`, `pushing`, or
    /// `holding` (a pushed package waits until other targets have also received it).
    pub phase: String,
    /// Bytes done. For a resumed job, this includes the bytes done earlier.
    pub bytes: u64,
    /// The job's total size in bytes; 0 while unknown.
    pub bytes_total: u64,
    /// Bytes that were received twice.
    #[serde(default)]
    pub duplicate_bytes: u64,
    /// Bytes of files that this node has sent or received for the job, before compression.
    #[serde(default)]
    pub plain_bytes: u64,
    /// The size of `plain_bytes` on the network, after compression.
    #[serde(default)]
    pub wire_bytes: u64,
    /// What has limited the speed of `banyan send`, once it has ended. Missing if nothing was busy for half of the time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<LimitView>,
    /// Bytes of files per second at present, before compression.
    pub rate: f64,
    /// Estimated time remaining at the current rate, in seconds.
    pub eta_s: Option<f64>,
    /// The job's running time in seconds: so far, or in total if the job has ended.
    pub took_s: f64,
    /// The error, if the job failed.
    pub error: Option<super::ErrorView>,
    /// A sentence on the outcome, if anything was replaced, kept or left undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The peers that the job fetches from, or the targets of a push.
    pub sources: Vec<SourceView>,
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

impl JobView {
    /// The job as a list shows it: without the fields of `banyan send`.
    #[must_use]
    pub fn brief(self) -> Self {
        Self {
            changed: None,
            receivers: Vec::new(),
            skipped: Vec::new(),
            dry_run: false,
            verdict: None,
            limit: None,
            ..self
        }
    }
}

impl View for JobView {
    const SCHEMA: &'static str = "banyan.job/v1";
}

/// The resource that was busy for the longest time during a transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LimitView {
    /// `network`, `disk` or `processors`.
    pub resource: String,
    /// The label of its node, or else that node's id. For the network, the node that was sending.
    pub node: String,
    /// For the network, the node that was receiving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// A peer that a job fetches from or pushes to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SourceView {
    /// The peer's id.
    pub peer_id: String,
    /// The peer's display name.
    pub label: Option<String>,
    /// The bytes received from the peer and kept. For a push, the bytes that the peer has.
    pub bytes: u64,
    /// Bytes per second at present.
    pub rate: f64,
    /// The state of a source: `idle`, `sending`, `stalled`, `busy`, `lost` or `quarantined: REASON`.
    /// The state of a push target: `asked`, `fetching`, `ready`, `done`, `lost`, `refused: REASON` or `failed: REASON`.
    /// A target of `banyan send` may also have the state `done: FOLDER`.
    pub state: String,
}

/// `GET /v1/library/jobs/{id}/explain`: why a job is not faster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExplainView {
    /// The job.
    pub id: u64,
    /// `disk`, `window`, `no_source`, `peers_busy`, `peers_slow`, `paused` or `done`.
    pub why: String,
    /// The reason in `why`, as a sentence.
    pub text: String,
    /// The suggested remedy, if any.
    pub hint: Option<String>,
}

impl View for ExplainView {
    const SCHEMA: &'static str = "banyan.explanation/v1";
}

/// The body of `POST /v1/library/{get|install|update|uninstall|remove|verify|push}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartRequest {
    /// `NAME`, `NAME@VERSION`, or the first eight or more digits of a package's id. `update` takes only a name.
    pub package: String,
    /// For `get`: whether to install the package, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub install: Option<bool>,
    /// For `uninstall` and `remove`: whether to delete the files that the user has added or changed, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purge: Option<bool>,
    /// For `push`: the targets, as `all`, `label=GLOB` or a peer id. The default is `all`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// For `push`: install the package on the targets once this percentage of them has the whole package.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub activate_when: Option<u8>,
}

/// The body of `POST /v1/library/roots`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShareRequest {
    /// The folder's absolute path.
    pub path: PathBuf,
    /// Whether to create the folder if it is missing.
    #[serde(default)]
    pub create: bool,
}

/// The body of `DELETE /v1/library/roots` and `POST /v1/library/make`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RootRequest {
    /// The folder's absolute path.
    pub path: PathBuf,
}
