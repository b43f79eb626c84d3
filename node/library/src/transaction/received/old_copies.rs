//! *Old copies*: backups of what users have changed or put at a path that a transfer needs. None is ever deleted or replaced.
//!
//! A file has at most one beside it, as `NAME.old`. Further ones go to `.banyan/old` (the backup folder), under their paths in
//! the library.

use super::{FolderLocation, Library, OWN_DIR, tree::Tree};
use crate::{
    path::PART_BYTES_MAX,
    store::{Store, StoreError, create_dirs, parent, path_of, sync_dirs},
};

const BACKUP_DIR: &str = ".banyan/old";

/// Renames or links the first path to the second.
pub(super) type Naming<'a> = &'a dyn Fn(&str, &str) -> Result<(), StoreError>;

/// The name for the old copy with `number`, from 1, of the file `name`.
#[must_use]
pub fn old_name(name: &str, number: u64) -> String {
    let ending = if number == 1 { ".old".to_owned() } else { format!(".old{number}") };
    let mut stem = name.to_owned();
    // An escaped byte must not be cut in two.
    while (stem.len() + ending.len() > PART_BYTES_MAX || stem.ends_with('\0')) && stem.pop().is_some() {}
    stem + &ending
}

/// The place in the store for the next old copy of `path` in the received folder at `location`.
pub(super) fn free_place<S: Store>(store: &S, at: (&FolderLocation, &Tree), path: &str) -> Result<String, StoreError> {
    let place = at.0.place(path);
    let beside = first_free(store, at, &place, 1)?;
    if beside == numbered(&place, 1) {
        return Ok(beside);
    }
    Ok(first_free(store, at, &path_of(BACKUP_DIR, &place), 2).unwrap_or(beside))
}

/// Makes an old copy of what is at `path`, and returns its place. The rename is not durable yet.
pub(super) fn set_aside<S: Store>(
    store: &S,
    at: (&FolderLocation, &Tree),
    path: &str,
    name: Naming<'_>,
) -> Result<String, StoreError> {
    let place = at.0.place(path);
    let mut aside = free_place(store, at, path)?;
    if aside.starts_with(BACKUP_DIR) {
        if prepare_backup_folder(store, &aside).and_then(|()| name(&place, &aside)).is_ok() {
            return Ok(aside);
        }
        // The backup folder is on another disk, or the disk is full. One more copy in the user's folder is better than a failure.
        aside = first_free(store, at, &place, 1)?;
    }
    name(&place, &aside).map(|()| aside)
}

/// The old copy of `path` at `aside`, for a message: from the received folder's top, or from the library if it is in the
/// backup folder.
pub(super) fn shown(path: &str, aside: &str) -> String {
    if aside.starts_with(BACKUP_DIR) { aside.to_owned() } else { path_of(parent(path), name_of(aside)) }
}

fn prepare_backup_folder<S: Store>(store: &S, aside: &str) -> Result<(), StoreError> {
    create_dirs(store, parent(aside))?;
    // The files may come from private folders.
    store.restrict(BACKUP_DIR, 0o700)?;
    // A power cut must not keep the rename and lose the folder that it leads into.
    sync_dirs(store, OWN_DIR, [parent(aside)])
}

/// The first place for an old copy of `place`, with a number from `first`, that neither the disk nor the transfer has.
fn first_free<S: Store>(
    store: &S,
    (location, tree): (&FolderLocation, &Tree),
    place: &str,
    first: u64,
) -> Result<String, StoreError> {
    let mut number = first;
    loop {
        let aside = numbered(place, number);
        let is_wanted = location.within(&aside).is_some_and(|path| tree.contains(path));
        if !is_wanted && store.metadata(&aside)?.is_none() {
            return Ok(aside);
        }
        number += 1;
    }
}

fn numbered(place: &str, number: u64) -> String {
    path_of(parent(place), &old_name(name_of(place), number))
}

fn name_of(place: &str) -> &str {
    place.rsplit('/').next().unwrap_or(place)
}

impl<S: Store> Library<S> {
    /// The backup folder's path in the library, and the space that it takes in bytes.
    pub fn backup_folder(&self) -> (&'static str, u64) {
        let mut bytes = 0;
        // The figure is only for a message.
        let _ = crate::store::walk(&self.store, BACKUP_DIR, &mut |path, _| {
            bytes += self.store.status(path)?.map_or(0, |seen| seen.stored_bytes);
            Ok(())
        });
        (BACKUP_DIR, bytes)
    }
}
