//! The *home* of a folder that the library has written: the name under which it was put in place.
//!
//! Markers are copied and renamed with their folder, so a marker alone does not tell the original from a backup. A
//! folder that is not at its home belongs to the user.

use super::{Library, PACKAGE_MARKER, TransactionError, layout};
use crate::{
    path::{PART_BYTES_MAX, fold},
    store::{Store, StoreError, path_of, read_all, remove_tree, write_new},
};

/// The file beside a marker that holds the name of the package's folder.
pub const HOME: &str = ".banyan-home";

/// Whether a folder with this library's marker still has the name under which it was put in place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HomeState {
    /// The folder has the name that the library gave it.
    AtHome,
    /// The folder was copied or renamed, and is the user's.
    Moved,
    /// The folder has no home on record: see `legacy`.
    Unrecorded,
}

/// Records in `dir` that it belongs to the package folder `name`. The file's name is not durable yet.
pub(super) fn write<S: Store>(store: &S, dir: &str, name: &str) -> Result<(), StoreError> {
    let path = path_of(dir, HOME);
    remove_tree(store, &path)?;
    write_new(store, &path, name.as_bytes())
}

/// The home state of `dir`, which is a package's folder or its `local/`. A damaged record counts as another name.
pub(super) fn home_state<S: Store>(store: &S, dir: &str) -> Result<HomeState, StoreError> {
    let home = match read_all(store, &path_of(dir, HOME), PART_BYTES_MAX as u64) {
        Ok(None) => return Ok(HomeState::Unrecorded),
        Err(StoreError::WrongKind(..) | StoreError::TooMuch(..)) => return Ok(HomeState::Moved),
        home => home?.and_then(|home| String::from_utf8(home).ok()).unwrap_or_default(),
    };
    let name = dir.split('/').next().unwrap_or(dir);
    // Some disks list a name in another case or Unicode composition than it was created with.
    let is_home = home == name || (fold(&home) == fold(name) && store.metadata(&home)? == store.metadata(name)?);
    Ok(if is_home { HomeState::AtHome } else { HomeState::Moved })
}

impl<S: Store> Library<S> {
    /// The home state of the folder `name`. `None` if it has no marker of this library.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn home_state(&self, name: &str) -> Result<Option<HomeState>, TransactionError> {
        layout::check_name(name)?;
        let marker = layout::read_marker(&self.store, self.id, name, PACKAGE_MARKER)?;
        Ok(marker.map(|_| home_state(&self.store, name)).transpose()?)
    }
}
