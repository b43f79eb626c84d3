//! *Mirrors*: the files and folders that sendings keep up to date at a receiver.
//!
//! A sending travels as a package, but lies here as plain files. The mirror is never replaced as a whole, and holds nothing
//! of the library's. Its record in `.banyan/sent/` names what was sent; everything else in the folder is the user's.
//!
//! An update has three stages:
//! 1. The [`Survey`] finds the files that are in place already. The others are downloaded into `new/`.
//! 2. [`Library::plan`] compares the sending with the record and the disk, and lists the steps. It changes nothing.
//! 3. The commit writes the plan into the work folder, carries out its steps, and replaces the record. Each step can be
//!    repeated, so recovery carries out the whole plan again.

mod apply;
mod audit;
mod former;
mod plan;
mod settle;
mod survey;
mod tree;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

pub use self::{
    apply::{Applied, OLD_COPIES_MAX, old_name},
    plan::Update,
    survey::Survey,
    tree::Site,
};
use super::{Library, OWN_DIR, Receipt, TransactionError, inventory::modified_ns};
use crate::{
    changes::Item,
    link_list::{LINK_LIST, is_taken},
    manifest::FileEntry,
    sentinel::SENTINEL,
    store::{Kind, Metadata, Store, StoreError, create_dirs, path_of, read_all, remove_tree, replace_file},
};

/// The folder of the records, each named by a hash of its mirror's path.
const RECORDS_DIR: &str = ".banyan/sent";
/// Size limit of a record and of a plan.
const RECORD_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The record of a mirror.
#[derive(Debug, Clone)]
pub struct Mirror {
    /// Where the mirror lies.
    pub site: Site,
    /// The last sending.
    pub receipt: Receipt,
    made: Made,
    /// What sendings have put here, by path from the top.
    entries: BTreeMap<String, Entry>,
    /// For each file of the manifest, the path from the top of its first name.
    names: Vec<Option<String>>,
    /// Whether the disk stores modes.
    has_modes: bool,
    /// Whether the folder is still a package, and this record was made from its hidden files.
    is_former: bool,
}

/// The two files of a sending's manifest that lie in no folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Made {
    /// The sentinel's text.
    #[serde(with = "serde_bytes")]
    pub sentinel: Vec<u8>,
    /// The encoded link list; empty if there is none.
    #[serde(with = "serde_bytes")]
    pub link_list: Vec<u8>,
}

/// Something that a sending has put into a mirror.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(Item, Option<Stamp>, bool)", into = "(Item, Option<Stamp>, bool)")]
struct Entry {
    item: Item,
    /// A stamp at which a file was known to have the item's content.
    stamp: Option<Stamp>,
    is_leftover: bool,
}

/// The size, modification time and inode number by which a change is noticed. An inode of 0 is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Stamp(u64, i64, u64);

/// A [`Mirror`] as it is encoded.
#[derive(Serialize, Deserialize)]
struct Stored<Entries> {
    site: Site,
    receipt: ByteBuf,
    made: Made,
    entries: Entries,
    has_modes: bool,
}

impl From<(Item, Option<Stamp>, bool)> for Entry {
    fn from((item, stamp, is_leftover): (Item, Option<Stamp>, bool)) -> Self {
        Self { item, stamp, is_leftover }
    }
}

impl From<Entry> for (Item, Option<Stamp>, bool) {
    fn from(Entry { item, stamp, is_leftover }: Entry) -> Self {
        (item, stamp, is_leftover)
    }
}

impl Stamp {
    fn of(found: &Metadata) -> Self {
        Self(found.size, modified_ns(found), found.inode)
    }

    /// Whether `found` is the file or link that had this stamp.
    fn fits(self, found: &Metadata) -> bool {
        let Self(size, time, inode) = self;
        found.kind != Kind::Dir && (size, time) == (found.size, modified_ns(found)) && [0, found.inode].contains(&inode)
    }
}

impl Mirror {
    /// The content of `file`, if that is the sentinel or the link list.
    #[must_use]
    pub fn made(&self, file: &FileEntry) -> Option<&[u8]> {
        match file.path.as_str() {
            SENTINEL => Some(&self.made.sentinel),
            LINK_LIST => Some(&self.made.link_list),
            _ => None,
        }
    }

    /// The sentinel and the link list.
    #[must_use]
    pub const fn all_made(&self) -> &Made {
        &self.made
    }

    /// The path in the store of the manifest's file with the index `file`.
    #[must_use]
    pub fn place_of(&self, file: usize) -> Option<String> {
        Some(self.site.place(self.names.get(file)?.as_ref()?))
    }

    /// Whether `found` shows the manifest's file with the index `file` as it has arrived.
    #[must_use]
    pub fn is_unchanged(&self, file: usize, found: &Metadata) -> bool {
        let entry = self.names.get(file).and_then(|name| self.entries.get(name.as_ref()?));
        let Some((entry, sent)) = entry.zip(self.receipt.manifest.files().get(file)) else { return false };
        entry.item == Item::File(sent.size, sent.root) && entry.stamp.is_some_and(|stamp| stamp.fits(found))
    }

    /// Whether a sending has put something at `path`, which begins at the mirror's top.
    #[must_use]
    pub fn has(&self, path: &str) -> bool {
        self.entries.contains_key(path)
    }

    /// Whether all files lie in the subfolder `inner` because one of its names is [taken](is_taken), as version 0.2.0 put them.
    #[must_use]
    pub fn is_nested_at(&self, inner: &str) -> bool {
        let is_around = |path: &String| tree::below(path, inner).or(tree::below(inner, path)).is_some();
        let mut inside = self.entries.keys().filter_map(|path| tree::below(path, inner));
        self.site.inner.is_empty()
            && self.entries.keys().all(is_around)
            && inside.any(|it| !it.contains('/') && is_taken(it))
    }

    fn encode(&self) -> Vec<u8> {
        crate::cbor::encode(&Stored {
            site: self.site.clone(),
            receipt: self.receipt.encode().into(),
            made: self.made.clone(),
            entries: &self.entries,
            has_modes: self.has_modes,
        })
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let Stored { site, receipt, made, entries, has_modes } = ciborium::from_reader(bytes).ok()?;
        let receipt = Receipt::decode(&receipt)?;
        let names = tree::build(&site, &receipt, &made)?.names;
        Some(Self { site, receipt, made, entries, names, has_modes, is_former: false })
    }
}

fn record_path(top: &str) -> String {
    path_of(RECORDS_DIR, &blake3::hash(top.as_bytes()).to_hex()[..32])
}

impl<S: Store> Library<S> {
    /// Reads the records of all mirrors. Those of mirrors that are gone are deleted. The files of a mirror whose record
    /// is damaged count as the user's.
    ///
    /// # Errors
    /// The disk fails.
    #[doc(hidden)]
    pub fn mirrors(&self) -> Result<Vec<Mirror>, TransactionError> {
        let records = match self.store.list(RECORDS_DIR) {
            Err(error) if error.is_not_found() => return Ok(Vec::new()),
            records => records?,
        };
        let mut mirrors = Vec::new();
        for record in records {
            let path = path_of(RECORDS_DIR, &record.name);
            let bytes = read_all(&self.store, &path, RECORD_BYTES_MAX)?.unwrap_or_default();
            let Some(mirror) = Mirror::decode(&bytes).filter(|it| record_path(&it.site.top) == path) else { continue };
            if !matches!(self.store.metadata(&mirror.site.top), Ok(None)) {
                mirrors.push(mirror);
            } else if self.read_only.is_none() {
                remove_tree(&self.store, &path)?;
            }
        }
        Ok(mirrors)
    }

    fn save_mirror(&self, mirror: &Mirror) -> Result<(), StoreError> {
        create_dirs(&self.store, RECORDS_DIR)?;
        // The folder names the files of private folders.
        self.store.restrict(RECORDS_DIR, 0o700)?;
        self.store.sync_dir(OWN_DIR)?;
        replace_file(&self.store, &record_path(&mirror.site.top), &mirror.encode())
    }
}
