//! A node's catalog: the packages that it offers.
//!
//! A node's row (its entry in the gossiped peer table) carries only the revision and the digest of its catalog.
//! The catalog itself is fetched by digest from any
//! peer that announces it. On the wire it is CBOR: `[1, revision, [[package, name, version, bytes, files, holding],
//! …]]`, sorted by package. [`merged`] joins the catalogs of all nodes.

pub mod merged;

use std::collections::BTreeSet;

use banyan_gossip::{LibraryDigest, sort};
use serde::{Deserialize, Serialize};

use super::{
    cbor,
    manifest::{FILES_MAX, Manifest, PackageId},
    version_file::Title,
};

/// Maximum number of packages in a catalog.
pub const ENTRIES_MAX: usize = 16_384;
/// Largest catalog, in bytes; in memory it takes a few times as much.
pub const CATALOG_BYTES_MAX: usize = 4 * 1024 * 1024;

const FORMAT: u8 = 1;

/// The extent to which a node has a package.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Holding {
    /// The node has some pieces and is fetching the rest.
    Partial,
    /// The node has the complete package.
    Complete,
    /// The node has the complete package and has installed it.
    Installed,
}

/// A package that a node offers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The package's id.
    pub package: PackageId,
    /// The package's name and version.
    pub title: Title,
    /// The total size of the package's files, in bytes.
    pub bytes: u64,
    /// The number of files in the package.
    pub files: u32,
    /// The extent to which the node has the package.
    pub holding: Holding,
}

/// The packages that a node offers, sorted by id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Catalog {
    revision: u64,
    entries: Vec<Entry>,
}

/// An invalid catalog; its writer is at fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// The catalog is too large.
    #[error("the catalog has more than 16384 packages or 4194304 bytes")]
    Large,
    /// The bytes are not the CBOR of a catalog.
    #[error("the catalog cannot be read: {0}")]
    Malformed(String),
    /// The packages are out of order, or one appears twice.
    #[error("the catalog is not sorted at {0}")]
    Unsorted(PackageId),
    /// An entry has an invalid title or too many files.
    #[error("the catalog has an entry that is not valid: {0}")]
    Entry(PackageId),
}

#[derive(Serialize, Deserialize)]
struct WireEntry(PackageId, String, String, u64, u32, Holding);

impl From<Entry> for WireEntry {
    fn from(Entry { package, title: Title { name, version }, bytes, files, holding }: Entry) -> Self {
        Self(package, name, version, bytes, files, holding)
    }
}

impl Entry {
    /// The entry of a package.
    #[must_use]
    pub fn new(manifest: &Manifest, title: Title, holding: Holding) -> Self {
        let files = manifest.files().len() as u32;
        Self { package: manifest.id(), title, bytes: manifest.bytes(), files, holding }
    }

    fn encoded_bytes(&self) -> usize {
        cbor::encode(&WireEntry::from(self.clone())).len()
    }

    /// Whether the entry's byte and file counts match `manifest`.
    #[must_use]
    pub fn is_of_size(&self, manifest: &Manifest) -> bool {
        (self.bytes, self.files as usize) == (manifest.bytes(), manifest.files().len())
    }
}

impl Catalog {
    /// The catalog with these packages, in any order. The digest covers `revision`; nothing else depends on it.
    ///
    /// # Errors
    /// [`CatalogError`] if there are too many entries, or a package appears twice.
    pub fn new(revision: u64, mut entries: Vec<Entry>) -> Result<Self, CatalogError> {
        sort::by_key(&mut entries, |entry| entry.package);
        let catalog = Self { revision, entries }.checked()?;
        if catalog.encode().len() > CATALOG_BYTES_MAX { Err(CatalogError::Large) } else { Ok(catalog) }
    }

    /// Builds a catalog from the first `entries`, as many as fit the size limits. The entries must name distinct packages.
    #[must_use]
    pub fn fitting(revision: u64, entries: Vec<Entry>) -> Self {
        // Reserve bytes for the format, the revision and the number of packages.
        let mut bytes = 16;
        let fits = |entry: &Entry| {
            bytes += entry.encoded_bytes();
            bytes <= CATALOG_BYTES_MAX
        };
        let mut entries: Vec<Entry> = entries.into_iter().take(ENTRIES_MAX).take_while(fits).collect();
        sort::by_key(&mut entries, |entry| entry.package);
        Self { revision, entries }
    }

    /// Reads a catalog.
    ///
    /// # Errors
    /// [`CatalogError`] if the bytes are not exactly one catalog.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, CatalogError> {
        if bytes.len() > CATALOG_BYTES_MAX {
            return Err(CatalogError::Large);
        }
        let (format, revision, entries): (u8, u64, Vec<WireEntry>) =
            ciborium::de::from_reader_with_recursion_limit(&mut bytes, 8)
                .map_err(|error| CatalogError::Malformed(error.to_string()))?;
        if format != FORMAT {
            return Err(CatalogError::Malformed(format!("format {format}, not {FORMAT}")));
        }
        if !bytes.is_empty() {
            return Err(CatalogError::Malformed("bytes follow it".to_owned()));
        }
        let entry = |WireEntry(package, name, version, bytes, files, holding): WireEntry| {
            let title = Title::new(&name, &version).map_err(|_| CatalogError::Entry(package))?;
            Ok(Entry { package, title, bytes, files, holding })
        };
        let entries = entries.into_iter().map(entry).collect::<Result<_, _>>()?;
        Self { revision, entries }.checked()
    }

    fn checked(self) -> Result<Self, CatalogError> {
        if self.entries.len() > ENTRIES_MAX {
            return Err(CatalogError::Large);
        }
        if let Some(pair) = self.entries.windows(2).find(|pair| pair[0].package >= pair[1].package) {
            return Err(CatalogError::Unsorted(pair[1].package));
        }
        if let Some(entry) = self.entries.iter().find(|entry| entry.files as usize > FILES_MAX) {
            return Err(CatalogError::Entry(entry.package));
        }
        Ok(self)
    }

    /// The CBOR of the catalog, at most [`CATALOG_BYTES_MAX`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let entries: Vec<WireEntry> = self.entries.iter().cloned().map(WireEntry::from).collect();
        cbor::encode(&(FORMAT, self.revision, entries))
    }

    /// The revision and the hash for the node's row.
    #[must_use]
    pub fn digest(&self) -> LibraryDigest {
        LibraryDigest { revision: self.revision, digest: digest(&self.encode()) }
    }

    /// The revision that the catalog was made with.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The packages, sorted by id.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The entry of a package.
    #[must_use]
    pub fn entry(&self, package: PackageId) -> Option<&Entry> {
        let index = self.entries.binary_search_by_key(&package, |entry| entry.package).ok()?;
        self.entries.get(index)
    }
}

/// The digest of an encoded catalog.
fn digest(bytes: &[u8]) -> [u8; 32] {
    *blake3::hash(bytes).as_bytes()
}

/// The packages that a node may announce and serve. An empty list allows all, unless `strict` is set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AllowList {
    /// Allowed title names, in any version.
    pub names: BTreeSet<String>,
    /// Allowed package ids.
    pub packages: BTreeSet<PackageId>,
    /// Whether an empty list allows nothing instead of everything.
    pub strict: bool,
}

impl AllowList {
    /// Whether a package may be announced and served.
    #[must_use]
    pub fn permits(&self, entry: &Entry) -> bool {
        let open = !self.strict && self.names.is_empty() && self.packages.is_empty();
        open || self.names.contains(&entry.title.name) || self.packages.contains(&entry.package)
    }
}

#[cfg(test)]
mod tests;
