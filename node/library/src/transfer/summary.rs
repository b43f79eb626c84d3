//! A *summary*: what a receiver tells a peer of a transfer that it holds, and that was meant for that peer too.

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

use crate::manifest::PackageId;

/// Maximum number of summaries in an answer: those of the newest transfers. With the longest paths they take 4 MB.
pub const SUMMARIES_MAX: usize = 1024;

/// Enough of a transfer to tell whether a node has missed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Its id.
    pub package: PackageId,
    /// The name of the file or folder.
    pub name: String,
    /// The folder that it was sent into.
    pub into: Option<String>,
    /// The node that has sent it.
    pub sender: PeerId,
    /// The serial of its command.
    pub serial: u32,
    /// The time since it began.
    pub age_ms: u64,
    /// When it began, by its sender's clock.
    pub sent_ms: Option<i64>,
    /// Whether the receiver still has all files as they were sent, and so can pass it on.
    pub is_whole: bool,
}
