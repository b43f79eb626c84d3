//! Records who has sent each path of a mirror.
//!
//! A path that a source lacks was removed from that source only if its sender has sent the path before. Any other path is
//! a colleague's, and only [`Removal::Allowed`] removes it.

use std::{collections::BTreeMap, slice};

use super::{Entry, Mirror, Receipt, Site, tree::Tree};
use crate::{
    changes::{Item, Removal},
    manifest::Manifest,
    sending::Sender,
};

/// Maximum number of senders on record for one path. The earliest is forgotten, which only keeps it from removing the path.
const SENDERS_MAX: usize = 16;

/// The senders of paths, the earliest first.
pub(super) type ByPath = BTreeMap<String, Vec<Sender>>;

/// The senders of a mirror's entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Senders {
    /// The sender of the last transfer.
    last: Sender,
    /// The paths that have other senders than `last` alone. Records of version 0.4.0 and older list none.
    pub(super) by_path: ByPath,
}

impl Senders {
    /// The senders of a mirror whose last transfer has `receipt`.
    pub(super) fn new(receipt: &Receipt, by_path: ByPath) -> Self {
        Self { last: sender_of(receipt), by_path }
    }

    /// The senders after the transfer with `receipt` and `tree` has updated `earlier`, for the entries at `paths`.
    pub(super) fn after<'a>(
        earlier: Option<&Mirror>,
        (receipt, tree): (&Receipt, &Tree),
        paths: impl Iterator<Item = &'a String>,
    ) -> Self {
        let mut senders = Self::new(receipt, ByPath::new());
        let Some(earlier) = earlier else { return senders };
        for path in paths {
            let Some(before) = earlier.entries.get(path) else { continue };
            let known = earlier.senders.of(path);
            match tree.wanted.get(path) {
                None => senders.set(path, known),
                // What the earlier senders had here is gone from their sources, or is displaced now.
                Some(wanted)
                    if before.is_leftover || (before.item == Item::Folder) != (wanted.item == Item::Folder) => {}
                Some(_) if known.contains(&senders.last) => senders.set(path, known),
                Some(_) => {
                    let newest = &known[known.len().saturating_sub(SENDERS_MAX - 1)..];
                    senders.set(path, &[newest, slice::from_ref(&senders.last)].concat());
                }
            }
        }
        senders
    }

    /// The senders of the entry at `path`.
    pub(super) fn of(&self, path: &str) -> &[Sender] {
        self.by_path.get(path).map_or(slice::from_ref(&self.last), Vec::as_slice)
    }

    pub(super) fn set(&mut self, path: &str, senders: &[Sender]) {
        if senders == slice::from_ref(&self.last) {
            self.by_path.remove(path);
        } else {
            self.by_path.insert(path.to_owned(), senders.to_vec());
        }
    }

    /// Forgets the paths that have none of the `entries`.
    pub(super) fn retain(&mut self, entries: &BTreeMap<String, Entry>) {
        self.by_path.retain(|path, _| entries.contains_key(path));
    }
}

impl Mirror {
    /// Whether a transfer of `sender` that allows `removal` has to leave the entry at `path`, because only others have sent it.
    pub(super) fn is_foreign(&self, path: &str, sender: &Sender, removal: Removal) -> bool {
        removal != Removal::Allowed && !self.senders.of(path).contains(sender)
    }

    /// Whether that holds for all entries.
    pub(super) fn is_all_foreign(&self, sender: &Sender, removal: Removal) -> bool {
        self.entries.keys().all(|path| self.is_foreign(path, sender, removal))
    }

    /// Whether the transfer with `receipt` to `whole` can replace or remove a file of this mirror, which lies at `top` there.
    #[must_use]
    pub fn is_affected_by(&self, (whole, receipt): (&Site, &Receipt), top: &str) -> bool {
        let removal = receipt.attributes.as_ref().map(|attributes| attributes.removal()).unwrap_or_default();
        has_file_at(&receipt.manifest, &whole.in_package(top)) || !self.is_all_foreign(&sender_of(receipt), removal)
    }
}

/// The sender of the transfer with `receipt`. All unknown senders count as one.
pub(super) fn sender_of(receipt: &Receipt) -> Sender {
    let known = receipt.title.as_ref().and_then(|title| Sender::of_package(title, &receipt.manifest, &receipt.authors));
    known.unwrap_or_else(|| Sender(String::new()))
}

/// Whether `manifest` has a file at `path` or below it.
fn has_file_at(manifest: &Manifest, path: &str) -> bool {
    let files = manifest.files();
    let first_from = |from: &str| files.get(files.partition_point(|file| file.path.as_str() < from));
    let inside = format!("{path}/");
    first_from(path).is_some_and(|file| file.path.as_str() == path)
        || first_from(&inside).is_some_and(|file| file.path.as_str().starts_with(&inside))
}
