//! The questions that nodes ask each other beside those for pieces. Each is answered by a blob, or by `Gone`.

use crate::{
    catalog::CATALOG_BYTES_MAX,
    manifest::{MANIFEST_BYTES_MAX, PackageId},
};

/// A question to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    /// The catalog with this digest.
    Catalog([u8; 32]),
    /// Whether the peer carries out link lists. If so, the answer is empty.
    KnowsLinks,
    /// Whether the peer updates sent folders in place, and so keeps to terms and wishes. If so, the answer is empty.
    KnowsMirrors,
    /// A package's manifest.
    Manifest(PackageId),
    /// Who has made a package.
    Authors(PackageId),
    /// The anchors of a package's pieces.
    Anchors(PackageId),
    /// The dates and modes of a package, in a size that every version takes.
    Attributes(PackageId),
    /// The same of a sending, with all exact modes and times.
    ExactAttributes(PackageId),
    /// The wishes for a sending.
    Wishes(PackageId),
    /// The [`Place`] of a package that was pushed to the peer.
    Place(PackageId),
    /// The peer's remark on a pushed package, such as on files that had to make way.
    Remark(PackageId),
    /// What a sending has done at the peer.
    Outcome(PackageId),
}

/// Where a node has put something that was pushed, as an absolute path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// The package's folder.
    Folder(String),
    /// The file in the node's inbox.
    Inbox(String),
}

impl Question {
    /// The size limit of the answer, in bytes.
    #[must_use]
    pub const fn answer_bytes_max(self) -> usize {
        match self {
            Self::Manifest(_) | Self::Attributes(_) | Self::ExactAttributes(_) | Self::Wishes(_) | Self::Outcome(_) => {
                MANIFEST_BYTES_MAX
            }
            Self::Catalog(_)
            | Self::KnowsLinks
            | Self::KnowsMirrors
            | Self::Authors(_)
            | Self::Anchors(_)
            | Self::Place(_)
            | Self::Remark(_) => CATALOG_BYTES_MAX,
        }
    }
}
