//! *Received folders*: the files and folders that transfers keep up to date at a receiver.
//!
//! A transfer travels as a package, but is stored here as plain files. The received folder is never replaced as a whole,
//! and holds none of the library's metadata. Its record in `.banyan/sent/` lists what was sent; everything else in the
//! folder is the user's. A received folder is identified by its path: any sender can update it, or one of its [`parts`].
//!
//! An update has three stages:
//! 1. [`Library::find_present_files`] finds the files that are in place already, or have only [moved](moves).
//!    The others are downloaded into `new/`.
//! 2. [`Library::plan`] compares the transfer with the record and the disk, and lists the steps. It changes nothing.
//! 3. The commit writes the plan into the work folder, carries out its steps, and replaces the record. Each step can be
//!    repeated, so recovery carries out the whole plan again.
//!
//! If disk space is short, [`Library::remove_in_advance`] comes first. Several such updates follow, and each defers some files.

mod apply;
mod audit;
mod dry_run;
mod effects;
mod entries;
mod exact;
mod groups;
mod metadata;
mod moves;
mod names;
mod old_copies;
mod parts;
mod plan;
mod removals;
mod removing;
mod seen;
mod similarity;
pub(super) mod staging;
mod survey;
mod switches;
pub(super) mod tree;

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
};

use serde::{Deserialize, Serialize, de::IgnoredAny};

pub(super) use self::entries::Entries;
use self::names::Names;
pub use self::{
    apply::Applied,
    effects::Effects,
    old_copies::old_name,
    parts::InnerFolders,
    plan::{FreedSpace, Update},
    survey::{FoundFiles, HashCache, Unfetched},
    tree::FolderLocation,
};
use super::{Library, OWN_DIR, Receipt, TransactionError, inventory::modified_ns};
use crate::{
    cbor::{self, Major},
    changes::Item,
    link_list::LINK_LIST,
    manifest::FileEntry,
    options::TransferOptions,
    store::{
        Access, Kind, Metadata, Status, Store, StoreError, create_dirs, parent, path_of, read_with, remove_tree,
        replace_with,
    },
    version_file::VERSION_FILE,
};

/// The folder of the records, each named by a hash of its received folder's path.
const RECORDS_DIR: &str = ".banyan/sent";
/// Where the last damaged record is set aside.
const RECORD_DAMAGED: &str = ".banyan/sent.damaged";

/// The record of a received folder.
#[derive(Debug, Clone)]
pub struct ReceivedFolder {
    /// Where the received folder lies.
    pub location: FolderLocation,
    /// The last transfer.
    pub receipt: Receipt,
    /// Its [lasting](TransferOptions::lasting) options. They are empty in some records: see `legacy`.
    pub options: TransferOptions,
    /// The Unix time at which it began, by this node's clock. On the disk this is the record's date, so that a repeat which
    /// changes nothing need not write the record.
    pub begun_ms: i64,
    pub(super) made: GeneratedFiles,
    /// What transfers have put here, by path from the top.
    pub(super) entries: Entries,
    /// For each file of the manifest, its primary path from the top. Its other paths are hard links.
    pub(super) names: Names,
    /// Whether the disk stores modes.
    pub(super) has_modes: bool,
    /// Whether the folder is still a package, and this record was made from its hidden files.
    pub(super) is_former: bool,
}

/// The two generated files of a transfer's manifest, which are not stored in the received folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GeneratedFiles {
    /// The version file's text.
    #[serde(with = "serde_bytes")]
    #[serde(rename = "sentinel")]
    pub version_file: Vec<u8>,
    /// The encoded link list; empty if there is none.
    #[serde(with = "serde_bytes")]
    pub link_list: Vec<u8>,
}

/// Something that a transfer has put into a received folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredEntry", into = "StoredEntry")]
pub(super) struct Entry {
    item: Item,
    /// A stamp at which a file was known to have the item's content.
    stamp: Option<Stamp>,
    /// Whether it has stayed although the last transfer lacks it.
    is_leftover: bool,
}

/// An [`Entry`] as it is encoded. The last field is unused: see [`legacy`](super::legacy).
#[derive(Serialize, Deserialize)]
struct StoredEntry(Item, Option<Stamp>, bool, #[serde(default)] bool);

/// The size, modification time, inode number and ctime by which a change is noticed. An inode or ctime of 0 is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Stamp(pub(super) u64, pub(super) i64, pub(super) u64, #[serde(default)] pub(super) i64);

impl From<StoredEntry> for Entry {
    fn from(StoredEntry(item, stamp, is_leftover, _): StoredEntry) -> Self {
        Self { item, stamp, is_leftover }
    }
}

impl From<Entry> for StoredEntry {
    fn from(Entry { item, stamp, is_leftover }: Entry) -> Self {
        Self(item, stamp, is_leftover, false)
    }
}

impl Entry {
    /// An entry of the last transfer.
    pub(super) const fn new(item: Item, stamp: Option<Stamp>) -> Self {
        Self { item, stamp, is_leftover: false }
    }
}

impl Stamp {
    fn of(seen: &Status) -> Self {
        Self(seen.found.size, modified_ns(&seen.found), seen.found.inode, seen.changed_ns)
    }

    /// Whether `found` is the file or link that had this stamp, with the same size and time. Its content may still differ.
    fn fits(self, found: &Metadata) -> bool {
        let Self(size, time, inode, _) = self;
        found.kind != Kind::Dir && (size, time) == (found.size, modified_ns(found)) && [0, found.inode].contains(&inode)
    }

    /// Whether nothing has touched the file since it had this stamp. A new mode, owner or name counts as a touch.
    fn proves_unchanged(self, seen: &Status) -> bool {
        self.fits(&seen.found) && (self.3 == 0 || seen.changed_ns == 0 || self.3 == seen.changed_ns)
    }

    /// This stamp with a ctime that no file has, so that the file is read before it is trusted.
    pub(super) const fn unverified(self) -> Self {
        Self(self.0, self.1, self.2, i64::MIN)
    }

    const fn inode(self) -> u64 {
        self.2
    }
}

impl ReceivedFolder {
    /// The content of `file`, if that is the version file or the link list.
    #[must_use]
    pub fn made(&self, file: &FileEntry) -> Option<&[u8]> {
        match file.path.as_str() {
            VERSION_FILE => Some(&self.made.version_file),
            LINK_LIST => Some(&self.made.link_list),
            _ => None,
        }
    }

    /// The version file and the link list.
    #[must_use]
    pub const fn generated_files(&self) -> &GeneratedFiles {
        &self.made
    }

    /// The path in the store of the manifest's file with the index `file`.
    #[must_use]
    pub fn place_of(&self, file: usize) -> Option<String> {
        Some(self.location.place(self.names.get(file)?))
    }

    /// Whether `found` shows the manifest's file with the index `file` with the size and date that it has arrived with.
    #[must_use]
    pub fn is_unchanged(&self, file: usize, found: &Metadata) -> bool {
        let Some(entry) = self.names.get(file).and_then(|name| self.entries.get(name)) else { return false };
        entry.item == self.names.item(file) && entry.stamp.is_some_and(|stamp| stamp.fits(found))
    }

    /// Whether a transfer has put something at `path`, which begins at the received folder's top.
    #[must_use]
    pub fn has(&self, path: &str) -> bool {
        self.entries.contains(path)
    }

    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        cbor::write_head(out, Major::Map, 7)?;
        cbor::write_field(out, "site", &self.location)?;
        cbor::write(out, "receipt")?;
        self.receipt.write(out, true)?;
        cbor::write_field(out, "made", &self.made)?;
        cbor::write(out, "entries")?;
        cbor::write_head(out, Major::Map, self.entries.len() as u64)?;
        for (path, entry) in self.entries.iter() {
            cbor::write_field(out, path, &entry)?;
        }
        cbor::write_field(out, "has_modes", &self.has_modes)?;
        cbor::write_field(out, "wishes", &self.options)?;
        cbor::write_field(out, "begun_ms", &self.begun_ms)
    }

    /// Reads a record. `None` if it is damaged. Every version has written the entries after the location and the receipt.
    fn read(input: &mut dyn Read) -> Option<Self> {
        let (mut location, mut receipt) = (None::<FolderLocation>, None::<Receipt>);
        let (mut made, mut entries, mut has_modes) = (None, None, None);
        let (mut options, mut begun_ms) = (TransferOptions::default(), 0);
        cbor::read_map(input, |key, input| {
            match key {
                "site" => location = Some(cbor::read(input)?),
                "receipt" => receipt = Some(cbor::read_nested(input, Receipt::read)?),
                "made" => made = Some(cbor::read(input)?),
                "entries" => {
                    let names = Names::new(&receipt.as_ref()?.manifest, &location.as_ref()?.inner);
                    let entries = entries.insert(Entries::new(names));
                    cbor::read_map(input, |path, input| cbor::read(input).map(|entry| entries.insert(path, entry)))?;
                }
                "has_modes" => has_modes = Some(cbor::read(input)?),
                "wishes" => options = cbor::read(input)?,
                "begun_ms" => begun_ms = cbor::read(input)?,
                _ => IgnoredAny = cbor::read(input)?,
            }
            Some(())
        })?;
        let (location, receipt, made, entries, has_modes) = (location?, receipt?, made?, entries?, has_modes?);
        let names = tree::build(&location, &receipt, &made)?.names;
        Some(Self { location, receipt, options, begun_ms, made, entries, names, has_modes, is_former: false })
    }
}

/// The one of `inner`, the tops of the received folders within a received folder, that `path` belongs to.
fn inner_folder_of<'a>(inner: &'a BTreeSet<String>, mut path: &str) -> Option<&'a String> {
    while !inner.is_empty() && !path.is_empty() {
        if let Some(top) = inner.get(path) {
            return Some(top);
        }
        path = parent(path);
    }
    None
}

fn record_path(top: &str) -> String {
    path_of(RECORDS_DIR, &blake3::hash(top.as_bytes()).to_hex()[..32])
}

impl<S: Store> Library<S> {
    /// Reads the records of all received folders. Those of received folders that are gone are deleted. A damaged record is set
    /// aside, and its files count as the user's.
    ///
    /// # Errors
    /// The disk fails.
    pub fn received_folders(&self) -> Result<Vec<ReceivedFolder>, TransactionError> {
        let records = match self.store.list(RECORDS_DIR) {
            Err(error) if error.is_not_found() => return Ok(Vec::new()),
            records => records?,
        };
        let mut received_folders = Vec::new();
        for record in records {
            let path = path_of(RECORDS_DIR, &record.name);
            let read = read_with(&self.store, &path, ReceivedFolder::read)?.flatten();
            let Some(mut received) = read.filter(|it| record_path(&it.location.top) == path) else {
                // A temporary file is no record, and the other records are needed also if this one cannot be moved.
                if self.read_only.is_none() && !record.name.ends_with(".tmp") {
                    let _ = self.store.rename(&path, RECORD_DAMAGED);
                }
                continue;
            };
            if let Some(found) = self.store.metadata(&path)? {
                received.begun_ms = modified_ns(&found) / 1_000_000;
            }
            if !matches!(self.store.metadata(&received.location.top), Ok(None)) {
                received_folders.push(received);
            } else if self.read_only.is_none() {
                remove_tree(&self.store, &path)?;
            }
        }
        Ok(received_folders)
    }

    /// Deletes the record of the received folder at `top`, durably. Its files are then the user's.
    ///
    /// # Errors
    /// The disk fails.
    pub fn delete_record(&self, top: &str) -> Result<(), StoreError> {
        remove_tree(&self.store, &record_path(top))?;
        self.store.sync_dir(RECORDS_DIR)
    }

    fn save_received(&self, received: &ReceivedFolder) -> Result<(), StoreError> {
        create_dirs(&self.store, RECORDS_DIR)?;
        // The folder names the files of private folders.
        self.store.restrict(RECORDS_DIR, 0o700)?;
        self.store.sync_dir(OWN_DIR)?;
        replace_with(&self.store, &record_path(&received.location.top), |out| received.write(out))?;
        self.date_record(received);
        Ok(())
    }

    /// Sets the modification time of the record of `received` to the start of its transfer. If that fails, the transfer
    /// counts from when the record was written.
    fn date_record(&self, received: &ReceivedFolder) {
        if let Ok(file) = self.store.open(&record_path(&received.location.top), Access::Write) {
            self.store.set_modified(&file, received.begun_ms.saturating_mul(1_000_000));
        }
    }
}
