//! Migration of *former* received folders: transfers that version 0.2.0 or older has put in place as packages.
//!
//! Such a folder stays a package until the next transfer. That one reads the hidden files as the received folder's record, and
//! removes them in its commit.

use std::collections::BTreeMap;

use super::is_version_file;
use crate::{
    attributes::Attributes,
    link_list::{LINK_LIST, LINK_LIST_BYTES_MAX, LINKS_DIR, is_taken, nested_path},
    options::TransferOptions,
    scan::KEPT_MANIFEST,
    store::{Kind, Store, StoreError, path_of, read_all, read_if_valid, remove_tree},
    transaction::{
        HOME, Library, PACKAGE_MARKER, TransactionError,
        inventory::{self, INVENTORY},
        receipt::RECEIPT,
        received::{Entries, Entry, FolderLocation, GeneratedFiles, ReceivedFolder, Stamp, tree},
    },
    version_file::{VERSION_FILE, VERSION_FILE_BYTES_MAX},
};

/// The hidden files of a package.
pub(in crate::transaction) const MARKERS: [&str; 5] = [PACKAGE_MARKER, HOME, RECEIPT, INVENTORY, KEPT_MANIFEST];

impl<S: Store> Library<S> {
    /// The record for the folder `name`, if this library has put a transfer there as a package.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn former_received(&self, name: &str) -> Result<Option<ReceivedFolder>, TransactionError> {
        let Some(receipt) = self.owned(name)?.and(self.receipt(name)?) else { return Ok(None) };
        let location = FolderLocation { top: name.to_owned(), inner: String::new() };
        let mut made = GeneratedFiles::default();
        for (path, bytes) in [(VERSION_FILE, &mut made.version_file), (LINK_LIST, &mut made.link_list)] {
            let read = read_all(&self.store, &path_of(name, path), LINK_LIST_BYTES_MAX as u64).ok().flatten();
            let sent = receipt.manifest.files().iter().find(|file| file.path.as_str() == path);
            // Without the list, the links count as the user's.
            *bytes = read.filter(|read| sent.is_some_and(|file| blake3::hash(read) == file.root)).unwrap_or_default();
        }
        let Some(tree) = tree::build(&location, &receipt, &made) else { return Ok(None) };
        let written = inventory::read(&self.store, name)?.unwrap_or_default();
        let trusted = written.iter().filter(|it| it.differed_ns != Some(it.modified_ns));
        // The inventory has no ctimes, so it cannot rule out an edit that has kept size and date.
        let stamps: BTreeMap<_, _> =
            trusted.map(|it| (&it.file.path, Stamp(it.file.size, it.modified_ns, 0, 0).unverified())).collect();
        let mut entries = Entries::new(tree.names.clone());
        for (path, wanted) in tree.iter() {
            let stamp = wanted.file.and_then(|file| stamps.get(&receipt.manifest.files()[file].path).copied());
            entries.insert(path, Entry::new(wanted.item, stamp));
        }
        let has_modes = self.store.metadata(&path_of(name, KEPT_MANIFEST))?.is_none();
        Ok(Some(ReceivedFolder {
            location,
            receipt,
            options: TransferOptions::default(),
            begun_ms: 0,
            made,
            entries,
            names: tree.names,
            has_modes,
            is_former: true,
        }))
    }
}

impl ReceivedFolder {
    /// Whether all files lie in the subfolder `inner` because one of its names is [taken](is_taken), as version 0.2.0 put them.
    #[must_use]
    pub fn is_nested_at(&self, inner: &str) -> bool {
        let is_around = |(path, _)| tree::below(path, inner).or(tree::below(inner, path)).is_some();
        let mut inside = self.entries.iter().filter_map(|(path, _)| tree::below(path, inner));
        self.location.inner.is_empty()
            && self.entries.iter().all(is_around)
            && inside.any(|it| !it.contains('/') && is_taken(it))
    }

    /// The subfolder in which all files are [nested](Self::is_nested_at), if the transfer of `name` moves them to the top.
    pub(in crate::transaction) fn left_subfolder(&self, name: &str, attributes: &Attributes) -> Option<String> {
        let is_nested = |attributes: &Attributes| !attributes.source_in_package(name).is_empty();
        let was_nested = self.is_former || self.receipt.attributes.as_ref().is_some_and(is_nested);
        if name.is_empty() || !was_nested || is_nested(attributes) {
            return None;
        }
        let subfolder = nested_path(name);
        if self.is_nested_at(&subfolder) { Some(subfolder) } else { None }
    }
}

/// Whether `dir` holds the version file of a transfer.
pub(in crate::transaction) fn has_version_file<S: Store>(store: &S, dir: &str) -> Result<bool, StoreError> {
    let text = read_if_valid(store, &path_of(dir, VERSION_FILE), VERSION_FILE_BYTES_MAX as u64)?;
    Ok(text.is_some_and(|text| is_version_file(&text)))
}

/// Removes from `dir`, durably, the files that made it a package.
pub(in crate::transaction) fn remove_markers<S: Store>(store: &S, dir: &str) -> Result<(), StoreError> {
    if has_version_file(store, dir)? {
        store.remove_file(&path_of(dir, VERSION_FILE))?;
    }
    // The files there have their own names as hard links.
    remove_tree(store, &path_of(dir, LINKS_DIR))?;
    for marker in MARKERS {
        if store.metadata(&path_of(dir, marker))?.is_some_and(|found| found.kind == Kind::File) {
            store.remove_file(&path_of(dir, marker))?;
        }
    }
    store.sync_dir(dir)
}
