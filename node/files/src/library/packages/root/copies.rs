//! Folders that users have copied or renamed. They are the user's: never listed, offered, replaced or removed.

use std::time::SystemTime;

use banyan_library::{
    manifest::PackageId,
    transaction::{TransactionError, Whereabouts},
};
use banyan_system::logging;

use super::{
    Root,
    downloads::{folder_for, is_named_after},
    local::Local,
};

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
    pub(super) fn is_users_copy(&self, folder: &str) -> Result<bool, TransactionError> {
        match (self.library.whereabouts(folder)?, self.library.fetched(folder)?) {
            (Some(Whereabouts::Moved), _) => Ok(true),
            (Some(Whereabouts::Unrecorded), Some(package)) => Ok(!self.was_fetched_into(folder, package)?),
            _ => Ok(false),
        }
    }

    /// For a folder whose original name is not on record: whether this library has put `package` into `folder`. The record of the
    /// package's sources tells. Without one, the folder must have the name that the package would have been given.
    fn was_fetched_into(&self, folder: &str, package: PackageId) -> Result<bool, TransactionError> {
        let recorded = self.folders_with_sources(package);
        if !recorded.is_empty() {
            return Ok(recorded.iter().any(|it| it == folder));
        }
        let name_in = |folder: &str| Some(self.title(folder, folder).ok()??.name);
        let title = self.known_receipt(folder, package)?.and_then(|receipt| receipt.title.clone());
        let Some(name) = title.map(|title| title.name).or_else(|| name_in(folder)) else { return Ok(true) };
        let plain = folder_for(&name);
        Ok(folder == plain || (is_named_after(folder, &plain) && name_in(&plain).is_some_and(|other| other != name)))
    }

    /// Records the name (*home*) of a fetched folder that has none on record. After a failure the next scan tries again. Blocks.
    pub(super) fn record_home(&self, folder: &str) {
        if matches!(self.library.whereabouts(folder), Ok(Some(Whereabouts::Unrecorded)))
            && let Err(error) = self.library.record_home(folder)
        {
            logging::debug!(folder, %error, "cannot record the name of a fetched folder");
        }
    }
}
