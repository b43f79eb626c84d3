//! What a transfer may remove at a receiver, and what it has changed there.

use serde::{Deserialize, Serialize};

use crate::piece::Hash;

/// What a sender allows its receivers to remove.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Removal {
    /// Everything that was sent earlier and that the source lacks.
    #[serde(rename = "allowed")]
    Allowed,
    /// Nothing. An unknown value is read as this too.
    // The serialised name must not change: stored records hold a hash that covers it.
    #[default]
    #[serde(other, rename = "guarded")]
    Never,
}

/// The parameters of one `send` command. They travel in the transfer's attributes, since they are not part of its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(Removal, u64, u32)", into = "(Removal, u64, u32)")]
pub struct Terms {
    /// What receivers may remove.
    pub removal: Removal,
    /// A hash of the source's path at the sender.
    pub source: u64,
    /// A random number that tells this transfer from a repeat with the same content.
    pub serial: u32,
}

/// What a transfer has done to one receiver's folder. A link counts as a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Changes {
    /// Files that the folder lacked.
    pub added: u32,
    /// Files that got another content or mode. Dates do not count.
    pub changed: u32,
    /// Files that were removed.
    pub removed: u32,
    /// Files of earlier transfers that stay although the source lacks them.
    pub kept: u32,
    /// Folders that were added, removed or given another mode.
    pub folders: u32,
}

/// What a transfer does at one path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// The folder lacked the path.
    Added,
    /// The path gets another content or mode.
    Changed,
    /// The path holds something that no transfer has put there, and is overwritten with what is sent.
    Restored,
    /// The path no longer exists in the source.
    Removed,
}

/// The content at a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Item {
    /// A file with this size and hash.
    File(u64, #[serde(with = "serde_bytes")] Hash),
    /// A symbolic link with this text.
    Link(String),
    Folder,
}

impl From<(Removal, u64, u32)> for Terms {
    fn from((removal, source, serial): (Removal, u64, u32)) -> Self {
        Self { removal, source, serial }
    }
}

impl From<Terms> for (Removal, u64, u32) {
    fn from(Terms { removal, source, serial }: Terms) -> Self {
        (removal, source, serial)
    }
}

impl Changes {
    /// Whether the folder differs from what it was.
    #[must_use]
    pub const fn is_any(&self) -> bool {
        self.added > 0 || self.changed > 0 || self.removed > 0 || self.folders > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cbor::encode;

    #[test]
    fn stored_terms_remove_only_if_their_sender_has_asked_for_that() {
        for (word, removal) in [
            ("allowed", Removal::Allowed),
            ("guarded", Removal::Never),
            ("never", Removal::Never),
            ("later", Removal::Never),
        ] {
            let terms: Terms = ciborium::from_reader(&encode(&(word, 1, 2))[..]).expect("decodes");
            assert_eq!(terms, Terms { removal, source: 1, serial: 2 });
        }
        assert_eq!(encode(&Removal::default()), encode(&"guarded"), "the ids of stored descriptions depend on it");
    }
}
