//! Inventories: the files that the library has written into a folder. Everything else there is the user's.
//!
//! A fetched package has an inventory, and so does its `local/`. An *audit* compares a folder with its inventory.

use std::sync::PoisonError;

use serde::{Deserialize, Serialize};

use super::{Library, Receipt, TransactionError, layout};
use crate::{
    cbor,
    manifest::MANIFEST_BYTES_MAX,
    scan::index::TICK_NS,
    store::{
        Access, Kind, Metadata, Status, Store, StoreError, path_of, read_if_valid, remove_tree, replace_file,
        status_batch, write_new,
    },
    unpack::Unpacked,
    version_file::VERSION_FILE,
};

/// The inventory's name in its folder.
pub(super) const INVENTORY: &str = ".banyan-unpacked";
/// Size limit of an inventory, enough for the largest package allowed.
const INVENTORY_BYTES_MAX: u64 = 6 * MANIFEST_BYTES_MAX as u64;
const CHUNK_BYTES: u64 = 256 * 1024;
/// Placeholder modification time for a file that must be hashed before it is trusted.
pub(super) const UNKNOWN_NS: i64 = i64::MIN;
/// File name extensions of settings, which users are expected to edit.
const SETTINGS: [&str; 14] = [
    "cfg",
    "cnf",
    "conf",
    "config",
    "env",
    "ini",
    "json",
    "plist",
    "prefs",
    "properties",
    "toml",
    "xml",
    "yaml",
    "yml",
];

/// A file that the library has written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Written {
    pub(super) file: Unpacked,
    /// A modification time at which the file was known to match `file`, in nanoseconds since 1970.
    pub(super) modified_ns: i64,
    /// A modification time at which the file was found to differ from `file`. Equal to `modified_ns` after silent corruption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) differed_ns: Option<i64>,
}

/// How an audit decides whether a file is intact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// By size and modification time; only files whose time has changed are read.
    Times,
    /// Every file is read.
    Content,
}

/// The differences between a folder and its inventory. Files that users have added do not count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Audit {
    /// Files that are gone.
    pub missing: Vec<String>,
    /// Files whose content has changed, except those in `edited`.
    pub changed: Vec<String>,
    /// Files that differ with good reason: settings whose content has changed, or what a later transfer of a part has replaced.
    pub edited: Vec<String>,
    /// The modification time that the audit found for each file of the inventory.
    pub modified_ns: Vec<i64>,
}

impl Audit {
    /// Whether every file is as it was written.
    #[must_use]
    pub const fn is_intact(&self) -> bool {
        !self.is_damaged() && self.edited.is_empty()
    }

    /// Whether anything but settings differs.
    #[must_use]
    pub const fn is_damaged(&self) -> bool {
        !self.missing.is_empty() || !self.changed.is_empty()
    }
}

impl Written {
    /// An entry for a file whose content has not been verified.
    pub(super) const fn unchecked(file: Unpacked) -> Self {
        Self { file, modified_ns: UNKNOWN_NS, differed_ns: None }
    }

    /// Whether the metadata `found` shows this file as unchanged. `None` if only hashing can tell.
    pub(super) fn matches(&self, found: &Metadata) -> Option<bool> {
        let time = modified_ns(found);
        if found.kind != Kind::File || found.size != self.file.size || self.differed_ns == Some(time) {
            return Some(false);
        }
        (time == self.modified_ns).then_some(true)
    }

    /// Whether the content changed although the modification time did not.
    pub(super) fn is_corrupt(&self, found: &Metadata) -> bool {
        self.differed_ns == Some(self.modified_ns) && modified_ns(found) == self.modified_ns
    }

    /// Whether this file is a settings file that the user has edited. The caller knows that `found` differs from this entry.
    pub(super) fn is_edited(&self, found: &Metadata) -> bool {
        let path = self.file.path.as_str();
        let is_known = |(_, end): (&str, &str)| SETTINGS.iter().any(|known| end.eq_ignore_ascii_case(known));
        let is_settings = path != VERSION_FILE && path.rsplit_once('.').is_some_and(is_known);
        is_settings
            && (found.kind == Kind::Other || (found.kind == Kind::File && found.size > 0))
            && !self.is_corrupt(found)
    }

    /// Returns this entry, updated with the result of hashing the file. The file's timestamp is recorded only if no
    /// later write can produce the same timestamp.
    fn hashed(&self, found: &Metadata, is_intact: bool, now_ns: i128) -> Self {
        let time = modified_ns(found);
        let is_settled = found.modified_ns + TICK_NS <= now_ns || time == self.modified_ns;
        match (is_settled, is_intact) {
            (true, true) => Self { modified_ns: time, differed_ns: None, ..self.clone() },
            (true, false) => Self { differed_ns: Some(time), ..self.clone() },
            (false, _) => self.clone(),
        }
    }
}

/// The modification time in an inventory's format: nanoseconds since 1970 as an `i64`.
#[must_use]
pub fn modified_ns(metadata: &Metadata) -> i64 {
    i64::try_from(metadata.modified_ns).unwrap_or(0)
}

/// Writes the inventory of the files just written into `dir`. The inventory's name is not durable yet.
pub(super) fn create<S: Store>(
    store: &S,
    dir: &str,
    files: impl IntoIterator<Item = Unpacked>,
) -> Result<(), StoreError> {
    let files: Vec<Unpacked> = files.into_iter().collect();
    let seen = status_batch(store, dir, files.iter().map(|file| file.path.as_str()));
    let written = |(file, seen): (Unpacked, Option<Status>)| {
        let metadata = match seen {
            Some(seen) => Some(seen.found),
            None => store.metadata(&path_of(dir, file.path.as_str()))?,
        };
        Ok(Written { file, modified_ns: metadata.as_ref().map_or(UNKNOWN_NS, modified_ns), differed_ns: None })
    };
    let files = files.into_iter().zip(seen).map(written).collect::<Result<Vec<_>, StoreError>>()?;
    let path = path_of(dir, INVENTORY);
    remove_tree(store, &path)?;
    write_new(store, &path, &cbor::encode(&files))
}

/// Replaces the inventory of `dir`, durably.
pub(super) fn replace<S: Store>(store: &S, dir: &str, files: &[Written]) -> Result<(), StoreError> {
    replace_file(store, &path_of(dir, INVENTORY), &cbor::encode(files))
}

/// Reads the inventory of `dir`; `None` if it is missing or damaged.
pub(super) fn read<S: Store>(store: &S, dir: &str) -> Result<Option<Vec<Written>>, StoreError> {
    let bytes = read_if_valid(store, &path_of(dir, INVENTORY), INVENTORY_BYTES_MAX)?;
    Ok(bytes.and_then(|bytes| ciborium::from_reader(&bytes[..]).ok()))
}

/// The hash of the first `size` bytes of a file. `None` if the file is shorter, or `progress` returned `false`.
pub(super) fn hash<S: Store>(
    store: &S,
    path: &str,
    size: u64,
    progress: &mut dyn FnMut(u64) -> bool,
) -> Result<Option<[u8; 32]>, StoreError> {
    let file = store.open(path, Access::Read)?;
    let (mut hasher, mut buffer, mut offset) = (blake3::Hasher::new(), vec![0; size.min(CHUNK_BYTES) as usize], 0);
    while offset < size {
        let wanted = (size - offset).min(CHUNK_BYTES) as usize;
        let read = store.read_at(&file, offset, &mut buffer[..wanted])?;
        if read == 0 || !progress(read as u64) {
            return Ok(None);
        }
        hasher.update(&buffer[..read]);
        offset += read as u64;
    }
    Ok(Some(hasher.finalize().into()))
}

/// The metadata of `path`. `None` if the path does not exist, or if one of its parents is a file or a link.
pub(super) fn look<S: Store>(store: &S, path: &str) -> Result<Option<Metadata>, StoreError> {
    match store.metadata(path) {
        Err(StoreError::WrongKind(..)) => Ok(None),
        metadata => metadata,
    }
}

impl<S: Store> Library<S> {
    /// Compares a fetched package with its inventory. `None` if it has no inventory.
    ///
    /// `now_ns` is the current Unix time on the clock that sets file times. `progress` is called with the bytes read,
    /// and cancels the audit by returning `false`.
    ///
    /// # Errors
    /// The name is not valid, the audit was cancelled, or the disk fails.
    pub fn audit_package(
        &self,
        name: &str,
        depth: Depth,
        now_ns: i128,
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Option<Audit>, TransactionError> {
        layout::check_name(name)?;
        let files = match read(&self.store, name)? {
            Some(files) => files,
            None => match self.receipt(name)? {
                Some(receipt) => receipt.files().map(Written::unchecked).collect(),
                None => return Ok(None),
            },
        };
        self.audit(name, files, depth, now_ns, progress).map(Some)
    }

    /// Like [`Library::audit_package`], but compares the folder with `receipt`. Used if the receipt could not be saved there.
    ///
    /// # Errors
    /// The audit was cancelled, or the disk fails.
    pub fn audit_against(
        &self,
        name: &str,
        receipt: &Receipt,
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Audit, TransactionError> {
        self.audit(name, receipt.files().map(Written::unchecked).collect(), Depth::Content, i128::MIN, progress)
    }

    /// Like [`Library::audit_package`], but compares the package's `local/` with the inventory of the installed files.
    ///
    /// # Errors
    /// The name is not valid, the audit was cancelled, or the disk fails.
    pub fn audit_installed(
        &self,
        name: &str,
        depth: Depth,
        now_ns: i128,
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Option<Audit>, TransactionError> {
        layout::check_name(name)?;
        let local = layout::local(name);
        read(&self.store, &local)?.map(|files| self.audit(&local, files, depth, now_ns, progress)).transpose()
    }

    fn audit(
        &self,
        dir: &str,
        files: Vec<Written>,
        depth: Depth,
        now_ns: i128,
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Audit, TransactionError> {
        let (mut audit, mut learned) = (Audit::default(), Vec::new());
        let by_times = files.iter().filter(|_| depth == Depth::Times).map(|written| written.file.path.as_str());
        for ((index, written), seen) in files.iter().enumerate().zip(status_batch(&self.store, dir, by_times)) {
            let name = written.file.path.as_str();
            if !progress(0) {
                return Err(TransactionError::Cancelled);
            }
            if seen.is_some_and(|seen| written.matches(&seen.found) == Some(true)) {
                audit.modified_ns.push(written.modified_ns);
                continue;
            }
            let path = path_of(dir, name);
            // Empty folders are not checked, since programs remove and fill them freely.
            let is_folder = written.file.size == 0 && written.file.path.folder().is_some();
            let found = if is_folder { None } else { look(&self.store, &path)? };
            audit.modified_ns.push(found.as_ref().map_or(UNKNOWN_NS, modified_ns));
            let Some(found) = found else {
                audit.missing.extend((!is_folder).then(|| name.to_owned()));
                continue;
            };
            let could_match = found.kind == Kind::File && found.size == written.file.size;
            let known = written.matches(&found).filter(|_| depth == Depth::Times || !could_match);
            let mut latest = None;
            let is_intact = match known {
                Some(is_intact) => is_intact,
                None => {
                    // An unreadable file counts as changed.
                    let is_intact =
                        hash(&self.store, &path, found.size, progress).ok().flatten() == Some(written.file.hash);
                    if !progress(0) {
                        return Err(TransactionError::Cancelled);
                    }
                    latest = Some(written.hashed(&found, is_intact, now_ns)).filter(|latest| latest != written);
                    is_intact
                }
            };
            if !is_intact {
                let is_edited = latest.as_ref().unwrap_or(written).is_edited(&found);
                if is_edited { &mut audit.edited } else { &mut audit.changed }.push(name.to_owned());
            }
            learned.extend(latest.map(|latest| (index, latest)));
        }
        // Silent corruption must be saved, or the file would later be replaced as if it were intact. The other findings
        // are only a cache, so a failure to save them is ignored.
        let found_corrupt = learned.iter().any(|(_, latest)| latest.differed_ns == Some(latest.modified_ns));
        match self.note_findings(dir, files, learned) {
            Err(error) if found_corrupt && !error.is_read_only() => Err(error.into()),
            _ => Ok(audit),
        }
    }

    /// Saves the updated entries `learned` in the inventory.
    /// Keeps changes that another audit has made since `files` was read.
    fn note_findings(&self, dir: &str, files: Vec<Written>, learned: Vec<(usize, Written)>) -> Result<(), StoreError> {
        if learned.is_empty() || self.read_only.is_some() {
            return Ok(());
        }
        let _alone = self.audits.lock().unwrap_or_else(PoisonError::into_inner);
        let mut files = read(&self.store, dir)?.unwrap_or(files);
        for (index, latest) in learned {
            if let Some(entry) = files.get_mut(index).filter(|entry| entry.file == latest.file) {
                *entry = latest;
            }
        }
        replace(&self.store, dir, &files)
    }
}
