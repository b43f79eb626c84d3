//! Nested received folders. Each path belongs to the record of the newest transfer that has covered it.
//!
//! A transfer into a *part* of a received folder starts from the outer record's entries there, and leaves a record of its
//! own. The next transfer of the whole folder takes those entries back. An inner folder is a part if the outer one has
//! had its path, or if it [came from](TransferOptions::part_of) a folder with the outer one's name. Any other inner
//! received folder stays separate, unless the outer transfer covers its path. So does a part that the outer folder has
//! never had, unless the outer transfer may remove files.
//!
//! A received folder is one that `banyan send` keeps up to date. Its *record* lists what was sent, and its *top* is its root.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    Entries, FolderLocation, GeneratedFiles, Names, Receipt, ReceivedFolder, inner_folder_of,
    tree::{Tree, below},
};
use crate::{
    changes::{Item, Removal},
    manifest::Manifest,
    options::TransferOptions,
    store::path_of,
};

/// The received folders within a folder, by the paths of their tops from there.
pub type InnerFolders = BTreeMap<String, Arc<ReceivedFolder>>;

/// The records at and below a destination, merged for one transfer.
pub(super) struct Joined<'a> {
    /// The location's own record, with the entries of the received folders that are `taken`.
    pub(super) record: Option<Cow<'a, ReceivedFolder>>,
    /// The tops of the inner received folders that the transfer takes back.
    pub(super) taken: Vec<String>,
    /// The tops of those that it leaves alone.
    pub(super) separate: BTreeSet<String>,
}

impl ReceivedFolder {
    /// The record of what was sent to `place` in the store, if that is a part of this received folder.
    #[must_use]
    pub fn part(&self, place: &str) -> Option<Self> {
        let top = self.location.within(place).filter(|top| self.has(top))?;
        let location = FolderLocation { top: place.to_owned(), inner: self.location.in_package(top) };
        let mut part = self.blank_at(location, self.receipt.clone());
        for (path, entry) in self.entries.starting_with(top) {
            if let Some(within) = below(path, top) {
                part.entries.insert(within, entry);
            }
        }
        Some(part)
    }

    /// Whether this received folder, at `top` within the location `whole`, is a part of what was sent there. `record` is
    /// that of `whole`.
    #[must_use]
    pub fn is_part_of(&self, (whole, record): (&FolderLocation, Option<&Self>), top: &str) -> bool {
        record.is_some_and(|record| record.has(top)) || self.options.part_of.contains(&whole.shown(""))
    }

    /// A record without entries, of the same time and disk as this one.
    fn blank_at(&self, location: FolderLocation, receipt: Receipt) -> Self {
        Self {
            entries: Entries::new(Names::new(&receipt.manifest, &location.inner)),
            names: Names::none(&receipt.manifest),
            location,
            receipt,
            options: TransferOptions { version: self.options.version, ..TransferOptions::default() },
            begun_ms: self.begun_ms,
            made: GeneratedFiles::default(),
            has_modes: self.has_modes,
            is_former: false,
        }
    }

    /// Whether the transfer with `receipt` to `whole` can replace or remove a file of this received folder, which lies at
    /// `top` there.
    #[must_use]
    pub fn is_affected_by(&self, (whole, receipt): (&FolderLocation, &Receipt), top: &str) -> bool {
        receipt.attributes.as_ref().is_some_and(|attributes| attributes.removal() == Removal::Allowed)
            || has_file_at(&receipt.manifest, &whole.in_package(top))
    }
}

/// Whether `manifest` has a file at `path` or below it.
fn has_file_at(manifest: &Manifest, path: &str) -> bool {
    let files = manifest.files();
    let first_from = |from: &str| files.get(files.partition_point(|file| file.path.as_str() < from));
    let inside = format!("{path}/");
    first_from(path).is_some_and(|file| file.path.as_str() == path)
        || first_from(&inside).is_some_and(|file| file.path.as_str().starts_with(&inside))
}

/// Joins the record `earlier` of `location` with those `inner` ones that the transfer with `tree` affects. `is_spared` says
/// whether the sender has left out a path, given whether that is a folder.
pub(super) fn join<'a>(
    (location, earlier, inner): (&FolderLocation, Option<&'a ReceivedFolder>, &InnerFolders),
    (tree, removal, is_exact): (&Tree, Removal, bool),
    is_spared: &dyn Fn(&str, bool) -> bool,
) -> Joined<'a> {
    let mut joined = Joined { record: earlier.map(Cow::Borrowed), taken: Vec::new(), separate: BTreeSet::new() };
    // A received folder sorts before those within it.
    for (top, received) in inner {
        let is_part = received.is_part_of((location, joined.record.as_deref()), top);
        let is_folder = received.entries.get("").is_some_and(|entry| entry.item == Item::Folder);
        let inside = format!("{top}/");
        // A folder that was only added keeps its own record, so that it stays listed, and peers can still catch up with it.
        let was_in_whole = joined.record.as_ref().is_some_and(|record| record.has(top));
        let is_lost = (is_exact || was_in_whole || (is_part && removal == Removal::Allowed))
            && !is_spared(top, is_folder)
            && inner_folder_of(&joined.separate, top).is_none();
        if !tree.reaches(top) && !is_lost {
            joined.separate.insert(top.clone());
            continue;
        }
        let record = joined.record.get_or_insert_with(|| {
            Cow::Owned(received.blank_at(location.clone(), Receipt { attributes: None, ..received.receipt.clone() }))
        });
        let entries = &mut record.to_mut().entries;
        for path in entries.starting_with(&inside).map(|(path, _)| path.to_owned()).collect::<Vec<_>>() {
            entries.remove(&path);
        }
        for (within, entry) in received.entries.iter() {
            let path = if within.is_empty() { top.clone() } else { path_of(top, within) };
            // Files that the source never had do not count as deleted there. They stay, as the user's.
            if is_part || tree.contains(&path) {
                entries.insert(&path, entry);
            }
        }
        joined.taken.push(top.clone());
    }
    joined
}
