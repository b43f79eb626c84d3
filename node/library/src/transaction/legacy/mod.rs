//! Reads what earlier versions have stored in a library.
//!
//! - 0.1.0 wrote no receipt for a fetched folder, which [`rebuild_manifest`] finds again, and no inventory of an
//!   installation. It unpacked as [`Archives`](crate::unpack::Archives) does. Its [`Index`](crate::scan::Index) has
//!   no entry that marks the format, and its ids ignore empty folders.
//! - Early versions recorded no [home](super::home) of a fetched folder.
//! - Up to 0.2.0, a transfer was put in place as a package: see [`senders`], [`links`] and [`received_folders`]. It had no terms.
//! - The record of a received folder from 0.3.0 has empty options, and a plan from then has no groups. Only that version
//!   uses the fourth field of a record's entry.
//! - Up to 0.5.0, the word `guarded` in the terms of a transfer without `--delete` allowed some removals. It now allows none.

pub(super) mod links;
mod rebuild;
pub(super) mod received_folders;
mod senders;

use std::{collections::BTreeSet, sync::Arc};

pub use self::rebuild::rebuild_manifest;
pub(super) use self::senders::is_version_file;
use super::{
    Cancel, HOME, HomeState, Library, TransactionError,
    inventory::{self, Written},
    layout,
};
use crate::{
    store::{Store, path_of, replace_file},
    unpack::{self, Limits, Unpacker},
};

/// The packages whose ids ignore empty folders, for an index of version 0.1.0 with the file `paths`: all of them.
pub(crate) fn packages_without_folders<'a>(paths: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    paths.filter_map(|path| Some(path.split_once('/')?.0.to_owned())).collect()
}

impl<S: Store> Library<S> {
    /// Creates the missing inventory of a `local/` that version 0.1.0 installed. The files are found by a dry run of
    /// unpacking. If the dry run fails, all files in `local/` count as the user's.
    ///
    /// # Errors
    /// The name is not valid, the operation was cancelled, or the disk fails.
    pub fn take_inventory(
        &self,
        name: &str,
        (unpacker, limits): (&dyn Unpacker, Limits),
        cancel: &Cancel,
    ) -> Result<(), TransactionError> {
        let local = layout::local(name);
        if self.read_only.is_some()
            || self.installed(name)?.is_none()
            || inventory::read(&self.store, &local)?.is_some()
        {
            return Ok(());
        }
        let files = self.source(name).and_then(|source| Ok(unpack::list(&source, unpacker, limits, cancel)?.files));
        match files {
            Ok(files) => {
                let files: Vec<Written> = files.into_iter().map(Written::unchecked).collect();
                Ok(inventory::replace(&self.store, &local, &files)?)
            }
            Err(TransactionError::Cancelled) => Err(TransactionError::Cancelled),
            Err(_) => Ok(()),
        }
    }

    /// Records the present name of a fetched folder as its home, if it has none.
    ///
    /// # Errors
    /// The package is busy, the library is read-only, or the disk fails.
    pub fn record_home(self: &Arc<Self>, name: &str) -> Result<(), TransactionError> {
        let _claim = self.claim(name, "a check")?;
        if self.home_state(name)? == Some(HomeState::Unrecorded) {
            replace_file(&self.store, &path_of(name, HOME), name.as_bytes())?;
        }
        Ok(())
    }
}
