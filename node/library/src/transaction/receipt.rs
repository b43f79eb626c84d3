//! Receipts: the record of which package was fetched into a folder, and of its authors.
//!
//! A folder with a receipt keeps that package's id, even if it is damaged or users add files.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{
    Library, LibraryId, TransactionError,
    home::HOME,
    inventory::{self, INVENTORY, Written},
    layout::{self, PACKAGE_MARKER},
};
use crate::{
    attributes::Attributes,
    author::Author,
    manifest::{MANIFEST_BYTES_MAX, Manifest, PackageId},
    store::{Store, path_of, read_if_valid, remove_tree, replace_file},
    unpack::Unpacked,
    version_file::Title,
};

/// The receipt's name in the package's folder.
pub(super) const RECEIPT: &str = ".banyan-receipt";
/// Size limit of a receipt: room for the manifest, the attributes and the remaining fields.
const RECEIPT_BYTES_MAX: u64 = 2 * MANIFEST_BYTES_MAX as u64 + 64 * 1024;

/// The record of a fetched package.
#[derive(Debug, Clone)]
pub struct Receipt {
    /// The package's manifest.
    pub manifest: Arc<Manifest>,
    /// The title from the package's version file, if it was valid.
    pub title: Option<Title>,
    /// The package's authors. Empty if no peer knew them.
    pub authors: Vec<Author>,
    /// The dates and private modes of the files. `None` if no peer knew them.
    pub attributes: Option<Attributes>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    title: Option<(String, String)>,
    authors: Vec<Author>,
    manifest: ByteBuf,
    #[serde(default)]
    attributes: Option<ByteBuf>,
}

impl Receipt {
    pub(super) fn files(&self) -> impl Iterator<Item = Unpacked> {
        self.manifest.files().iter().map(|file| Unpacked { path: file.path.clone(), size: file.size, hash: file.root })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let title = self.title.clone().map(|title| (title.name, title.version));
        let attributes = self.attributes.as_ref().map(|attributes| attributes.encode().into());
        crate::cbor::encode(&Stored {
            title,
            attributes,
            authors: self.authors.clone(),
            manifest: self.manifest.encode().into(),
        })
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let Stored { title, authors, manifest, attributes } = ciborium::from_reader(bytes).ok()?;
        let title = title.and_then(|(name, version)| Title::new(&name, &version).ok());
        let manifest = Arc::new(Manifest::decode(&manifest).ok()?);
        let attributes = attributes.and_then(|bytes| Attributes::decode(&bytes, &manifest));
        Some(Self { manifest, title, authors, attributes })
    }
}

impl<S: Store> Library<S> {
    /// The library's id.
    pub const fn id(&self) -> LibraryId {
        self.id
    }

    /// The package that this or any other library has fetched into a folder; `None`: the folder was made by hand.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn fetched(&self, name: &str) -> Result<Option<PackageId>, TransactionError> {
        layout::check_name(name)?;
        Ok(layout::read_any_marker(&self.store, name, PACKAGE_MARKER)?.map(|(_, package)| package))
    }

    /// The receipt of a fetched folder. `None` if it has none.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn receipt(&self, name: &str) -> Result<Option<Receipt>, TransactionError> {
        let Some(package) = self.fetched(name)? else { return Ok(None) };
        let bytes = read_if_valid(&self.store, &path_of(name, RECEIPT), RECEIPT_BYTES_MAX)?;
        Ok(bytes.and_then(|bytes| Receipt::decode(&bytes)).filter(|receipt| receipt.manifest.id() == package))
    }

    /// Adds a missing receipt to a folder, unless the folder now holds another package. The next audit reads all its files.
    ///
    /// # Errors
    /// The package is busy, the library is read-only, or the disk fails.
    pub fn add_receipt(self: &Arc<Self>, name: &str, receipt: &Receipt) -> Result<(), TransactionError> {
        let _claim = self.claim(name, "a check")?;
        if self.owned(name)? != Some(receipt.manifest.id()) {
            return Err(TransactionError::NotOwned(name.to_owned()));
        }
        inventory::replace(&self.store, name, &receipt.files().map(Written::unchecked).collect::<Vec<_>>())?;
        Ok(replace_file(&self.store, &path_of(name, RECEIPT), &receipt.encode())?)
    }

    /// Removes the library's metadata from a fetched folder, so that the folder counts as created by the user.
    ///
    /// # Errors
    /// The package is busy, the library is read-only, or the disk fails.
    pub fn disown(self: &Arc<Self>, name: &str) -> Result<(), TransactionError> {
        let _claim = self.claim(name, "a change of owner")?;
        for record in [PACKAGE_MARKER, HOME, RECEIPT, INVENTORY] {
            remove_tree(&self.store, &path_of(name, record))?;
            self.store.sync_dir(name)?;
        }
        Ok(())
    }
}
