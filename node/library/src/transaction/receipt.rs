//! Receipts: the record of which package was fetched into a folder, and of its authors.
//!
//! A folder with a receipt keeps that package's id, even if it is damaged or users add files.

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use serde::de::IgnoredAny;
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
    cbor::{self, Major},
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

impl Receipt {
    pub(super) fn files(&self) -> impl Iterator<Item = Unpacked> {
        self.manifest.files().iter().map(|file| Unpacked { path: file.path.clone(), size: file.size, hash: file.root })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write(&mut bytes, false).expect("writing to memory does not fail");
        bytes
    }

    /// Writes the receipt as a map, and that within a byte string if it `is_nested`.
    pub(super) fn write(&self, out: &mut dyn Write, is_nested: bool) -> io::Result<()> {
        let (mut before, mut after) = (Vec::new(), Vec::new());
        cbor::write_head(&mut before, Major::Map, 4)?;
        cbor::write_field(&mut before, "title", &self.title.as_ref().map(|title| (&title.name, &title.version)))?;
        cbor::write_field(&mut before, "authors", &self.authors)?;
        cbor::write(&mut before, "manifest")?;
        cbor::write_head(&mut before, Major::Bytes, self.manifest.encoded_bytes())?;
        cbor::write_field(&mut after, "attributes", &self.attributes.as_ref().map(|it| ByteBuf::from(it.encode())))?;
        if is_nested {
            cbor::write_head(out, Major::Bytes, (before.len() + after.len()) as u64 + self.manifest.encoded_bytes())?;
        }
        out.write_all(&before)?;
        self.manifest.write(out)?;
        out.write_all(&after)
    }

    /// Reads the map of a receipt. `None` if it is damaged.
    pub(super) fn read(input: &mut dyn Read) -> Option<Self> {
        let (mut title, mut authors, mut manifest, mut attributes) = (None::<(String, String)>, None, None, None);
        cbor::read_map(input, |key, input| {
            match key {
                "title" => title = cbor::read(input)?,
                "authors" => authors = Some(cbor::read(input)?),
                "manifest" => manifest = Some(cbor::read_nested(input, |input| Manifest::read(input).ok())?),
                "attributes" => attributes = cbor::read::<Option<ByteBuf>>(input)?,
                _ => IgnoredAny = cbor::read(input)?,
            }
            Some(())
        })?;
        let title = title.and_then(|(name, version)| Title::new(&name, &version).ok());
        let manifest = Arc::new(manifest?);
        let attributes = attributes.and_then(|bytes| Attributes::decode(&bytes, &manifest));
        Some(Self { manifest, title, authors: authors?, attributes })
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
        Ok(bytes.and_then(|bytes| Receipt::read(&mut &bytes[..])).filter(|receipt| receipt.manifest.id() == package))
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
