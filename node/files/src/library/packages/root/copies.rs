//! Folders that users have copied or renamed. They are the user's: never listed, offered, replaced or removed.

use std::time::SystemTime;

use banyan_library::transaction::{HomeState, TransactionError};

use super::{Root, local::Local};

/// The order among folders that hold the same package. Commands act on the least, which is taken for the original.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    is_users: bool,
    has_another_name: bool,
    /// When the folder was created, if the disk tells.
    created: Option<SystemTime>,
}

impl Local {
    /// The rank of this package, which lies in `folder`.
    pub(in crate::library::packages) fn rank(&self, folder: &str) -> Rank {
        Rank { is_users: !self.fetched, has_another_name: folder != self.title.name, created: self.created }
    }
}

impl Root {
    /// When `folder` was created, if the disk tells. Blocks.
    pub(super) fn created(&self, folder: &str) -> Option<SystemTime> {
        self.path.join(folder).symlink_metadata().ok()?.created().ok()
    }

    /// Whether `folder` is a copy of a folder that this library has fetched, or such a folder under another name. Blocks.
    pub(crate) fn is_users_copy(&self, folder: &str) -> Result<bool, TransactionError> {
        match (self.library.home_state(folder)?, self.library.fetched(folder)?) {
            (Some(HomeState::Moved), _) => Ok(true),
            (Some(HomeState::Unrecorded), Some(package)) => Ok(!self.was_fetched_into(folder, package)?),
            _ => Ok(false),
        }
    }
}
