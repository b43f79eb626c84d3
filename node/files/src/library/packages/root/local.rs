//! A package in a shared folder. Either the user created it there, or it was fetched and may since have been damaged.

use std::{
    sync::{Arc, OnceLock},
    time::SystemTime,
};

use banyan_library::{
    ReceivedFolder, Sender,
    author::Author,
    catalog::{Entry, Holding},
    manifest::{Manifest, PackageId},
    transaction::{Audit, Listing, Receipt},
    version_file::Title,
};

use super::rewritten::Rewritten;

/// A package in a folder.
#[derive(Debug, Clone)]
pub(crate) struct Local {
    pub(crate) title: Title,
    pub(crate) content: Content,
    pub(crate) installed: bool,
    /// Whether this library fetched the package. The library never replaces or removes a folder that the user created
    /// or copied.
    pub(crate) fetched: bool,
    /// When the folder was created, if the disk tells.
    pub(super) created: Option<SystemTime>,
}

/// What a package's folder holds.
#[derive(Debug, Clone)]
pub(crate) enum Content {
    /// Created by the user: the folder's files define the package. Holds the manifest, a cache of the encoded
    /// attributes, which is filled when a peer first requests them, and copies of the files that may be rewritten.
    Authored(Arc<Manifest>, Arc<OnceLock<Option<Vec<u8>>>>, Arc<Rewritten>),
    /// Fetched: the *receipt* (the manifest and metadata saved with the download) defines the package. The audit lists
    /// the files that differ from the receipt.
    Fetched(Arc<Receipt>, Arc<Audit>),
    /// Received from `banyan send`: plain files, whose record lies outside of the folder. The audit lists those that differ
    /// from the record, and as `edited` those that a later transfer of a part has replaced or removed.
    Received(Arc<ReceivedFolder>, Arc<Audit>),
    /// Fetched without a receipt and modified since. Only a peer that has the package can supply its manifest.
    Unknown(PackageId),
}

impl Local {
    pub(crate) fn package(&self) -> PackageId {
        match &self.content {
            Content::Authored(manifest, ..) => manifest.id(),
            Content::Fetched(receipt, _) => receipt.manifest.id(),
            Content::Received(received, _) => received.receipt.manifest.id(),
            Content::Unknown(package) => *package,
        }
    }

    pub(crate) fn manifest(&self) -> Option<&Arc<Manifest>> {
        match &self.content {
            Content::Authored(manifest, ..) => Some(manifest),
            Content::Fetched(receipt, _) => Some(&receipt.manifest),
            Content::Received(received, _) => Some(&received.receipt.manifest),
            Content::Unknown(_) => None,
        }
    }

    /// The manifest, if all files that it lists are intact.
    pub(crate) fn intact_manifest(&self) -> Option<&Arc<Manifest>> {
        match &self.content {
            Content::Fetched(_, audit) | Content::Received(_, audit) if !audit.is_intact() => None,
            _ => self.manifest(),
        }
    }

    pub(crate) fn receipt(&self) -> Option<&Receipt> {
        match &self.content {
            Content::Fetched(receipt, _) => Some(receipt),
            Content::Received(received, _) => Some(&received.receipt),
            Content::Authored(..) | Content::Unknown(_) => None,
        }
    }

    /// The known authors of a fetched package; empty for other packages.
    pub(crate) fn authors(&self) -> &[Author] {
        self.receipt().map_or(&[], |receipt| &receipt.authors)
    }

    /// The node that has sent this package; `None` if it is no transfer.
    pub(crate) fn sender(&self) -> Option<Sender> {
        match self.receipt() {
            Some(receipt) => Sender::of_package(&self.title, &receipt.manifest, &receipt.authors),
            None => Sender::of_version(&self.title.version),
        }
    }

    pub(crate) fn entry(&self) -> Entry {
        let holding = if self.installed { Holding::Installed } else { Holding::Complete };
        let (bytes, files) =
            self.manifest().map_or((0, 0), |manifest| (manifest.bytes(), manifest.files().len() as u32));
        Entry { package: self.package(), title: self.title.clone(), bytes, files, holding }
    }

    /// Whether it differs from its manifest only by later transfers of its parts. It is then not damaged, but cannot be served.
    pub(in crate::library::packages) fn has_only_newer_parts(&self) -> bool {
        matches!(&self.content, Content::Received(_, audit) if !audit.is_intact() && !audit.is_damaged())
    }

    /// Describes how the folder differs from what it should hold; `None` if it does not.
    pub(crate) fn damage(&self) -> Option<String> {
        match &self.content {
            Content::Authored(..) => None,
            Content::Fetched(_, audit) => differences(&audit.missing, audit.changed.iter().chain(&audit.edited), ""),
            Content::Received(_, audit) => differences(&audit.missing, &audit.changed, ""),
            Content::Unknown(_) => Some("files differ, and only a peer that has the package can tell which".to_owned()),
        }
    }
}

/// Lists the `missing` and `changed` paths for a message, each with `prefix`; `None` if there are none.
pub(crate) fn differences<'a>(
    missing: impl IntoIterator<Item = &'a String>,
    changed: impl IntoIterator<Item = &'a String>,
    prefix: &str,
) -> Option<String> {
    let clauses: Vec<String> = [list_paths("missing", missing, prefix), list_paths("changed", changed, prefix)]
        .into_iter()
        .flatten()
        .collect();
    (!clauses.is_empty()).then(|| clauses.join("; "))
}

/// Lists `paths` after the label `what`, each with `prefix`; `None` if there are no paths.
pub(crate) fn list_paths<'a>(what: &str, paths: impl IntoIterator<Item = &'a String>, prefix: &str) -> Option<String> {
    let mut listing = Listing::default();
    listing.extend(paths.into_iter().map(|path| format!("{prefix}{path}")));
    listing.after(what)
}
