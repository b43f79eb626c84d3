//! The record of a folder's [leftovers](crate::changes): files that were sent, and that a later sending has left in place.
//!
//! The record is written into `new/` before the commit. So recovery keeps exactly what the commit would have kept.

use std::collections::{BTreeMap, BTreeSet};

use super::inventory::{self, INVENTORY_BYTES_MAX};
use crate::{
    changes::{Found, Item},
    manifest::FILES_MAX,
    store::{Kind, Store, StoreError, parent, path_of, read_all, remove_tree, write_new},
};

/// The record's name in its folder. A folder without leftovers has none.
pub(super) const LEFTOVERS: &str = ".banyan-leftovers";

/// The leftovers of a folder, by path.
pub(super) type Leftovers = BTreeMap<String, Item>;

/// Reads the record of `dir`. If it is damaged, its files count as the user's.
pub(super) fn read<S: Store>(store: &S, dir: &str) -> Result<Leftovers, StoreError> {
    let bytes = match read_all(store, &path_of(dir, LEFTOVERS), INVENTORY_BYTES_MAX) {
        Err(StoreError::WrongKind(..) | StoreError::TooMuch(..)) => None,
        bytes => bytes?,
    };
    Ok(bytes.and_then(|bytes| ciborium::from_reader(&bytes[..]).ok()).unwrap_or_default())
}

/// Writes the record of `dir`. Its name is not durable yet.
pub(super) fn write<S: Store>(store: &S, dir: &str, leftovers: &Leftovers) -> Result<(), StoreError> {
    let path = path_of(dir, LEFTOVERS);
    remove_tree(store, &path)?;
    if leftovers.is_empty() {
        return Ok(());
    }
    let bytes = crate::cbor::encode(leftovers);
    if leftovers.len() > FILES_MAX {
        return Err(StoreError::TooMuch(path, FILES_MAX as u64, "files that the source has lost"));
    }
    if bytes.len() as u64 > INVENTORY_BYTES_MAX {
        return Err(StoreError::TooMuch(path, INVENTORY_BYTES_MAX, "bytes"));
    }
    write_new(store, &path, &bytes)
}

/// Compares what is at `place` with the `item` that was sent there. Reads a file that has the right size.
pub(super) fn examine<S: Store>(store: &S, place: &str, item: &Item) -> Result<Found, StoreError> {
    let Some(found) = inventory::look(store, place)? else { return Ok(Found::Missing) };
    let is_intact = match item {
        Item::Folder => found.kind == Kind::Dir,
        Item::Link(text) => found.kind == Kind::Other && store.link_text(place)?.as_ref() == Some(text),
        Item::File(size, hash) => {
            found.kind == Kind::File
                && found.size == *size
                && inventory::hash(store, place, *size, &mut |_| true).is_ok_and(|read| read == Some(*hash))
        }
    };
    Ok(if is_intact { Found::Intact(None) } else { Found::Altered })
}

/// Removes from `old`, durably, its intact leftovers that are not `staying`. The others are then carried like users' files.
pub(super) fn remove<S: Store>(store: &S, old: &str, staying: &Leftovers) -> Result<(), StoreError> {
    let mut dirs = BTreeSet::new();
    // In reverse, a folder comes after what it holds.
    for (path, item) in read(store, old)?.iter().rev() {
        if staying.get(path) == Some(item) {
            continue;
        }
        let place = path_of(old, path);
        if matches!(examine(store, &place, item)?, Found::Intact(_)) {
            if *item != Item::Folder {
                store.remove_file(&place)?;
            } else if store.list(&place)?.is_empty() {
                store.remove_dir(&place)?;
            }
        }
        dirs.insert(parent(&place).to_owned());
    }
    for dir in dirs {
        if inventory::look(store, &dir)?.is_some_and(|found| found.kind == Kind::Dir) {
            store.sync_dir(&dir)?;
        }
    }
    Ok(())
}
