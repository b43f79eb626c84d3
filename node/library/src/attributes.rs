//! File attributes that a copy of a package preserves: modification times, and modes that deny other users access.
//!
//! Attributes are not part of a manifest, so they do not change a package's id. They are sent separately and are not
//! verified. Those of a package can only give files a wrong date or make them private. Only the node that pushes a transfer
//! can give it exact modes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    changes::{Changes, Removal, Terms},
    link_list::{LINK_LIST, LINK_LIST_BYTES_MAX, nested_path},
    manifest::{MANIFEST_BYTES_MAX, Manifest},
    options::TransferOptions,
    path::PackagePath,
    scan,
    shared::SharedList,
    store::{Kind, Store, StoreError, parent, path_of},
    transaction::modified_ns,
};

/// The bits of a mode that a transfer gives exactly: the permissions and the sticky bit.
pub(crate) const MODE_BITS: u32 = 0o1777;
/// Encodes the mode 0, since a plain 0 means that a file has no mode.
pub const NO_RIGHTS: u32 = 0o10000;
/// Room for the fields that a receiver adds before it saves attributes, in bytes.
const RECEIVER_BYTES_MAX: usize = 128;

/// The attributes of a package's files and folders. A clone shares the lists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// The modification time of each file of the manifest.
    pub(crate) modified_ns: SharedList<Time>,
    /// The files that are not world-readable, each as (index in the manifest, mode).
    pub(crate) private_files: SharedList<(u32, u32)>,
    /// The folders that are not world-readable, each as (path, mode).
    pub(crate) private_folders: SharedList<(PackagePath, u32)>,
    /// The mode of the package's own folder, if that is not world-readable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) top_mode: Option<u32>,
    /// Whether a transfer was for all nodes, so that its receivers may list it in their catalogs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub for_all: bool,
    /// Whether a transfer is a single file, and not a folder with one file in it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single_file: bool,
    /// For a transfer with sparse files: the space that all files take on the sender's disk, in bytes. Only a hint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<u64>,
    /// For a transfer from Unix: the mode of each file of the manifest as a u16 BE, or 0 if it has none.
    #[serde(default, skip_serializing_if = "SharedList::is_empty", with = "serde_bytes")]
    pub(crate) exact_files: SharedList<u8>,
    /// For a transfer from Unix: its folders and symbolic links, each as (path, mode, modification time).
    #[serde(default, skip_serializing_if = "SharedList::is_empty")]
    pub(crate) exact_entries: SharedList<(String, u32, i64)>,
    /// The terms of a transfer. Some stored transfers have none: see `transaction::legacy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<Terms>,
    /// Whether a sent folder lies one level deep in its package, because it contains names that are reserved in packages.
    #[serde(default, rename = "n", skip_serializing_if = "std::ops::Not::not")]
    pub nested: bool,
    /// Whether the sender has [`TransferOptions`], which a receiver must fetch before it continues.
    #[serde(default, rename = "w", skip_serializing_if = "std::ops::Not::not")]
    pub has_options: bool,
    /// The sender's options. The receiver saves them here until the transfer is in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "wishes")]
    pub options: Option<TransferOptions>,
    /// Set by the receiver of a transfer: whether these attributes came directly from the node that pushed it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pushed: bool,
    /// Set by the receiver of a transfer, in its receipt: what the transfer has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) changes: Option<Changes>,
}

/// An optional time in nanoseconds since 1970, in half the space of an `Option`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Option<i64>", into = "Option<i64>")]
pub(crate) struct Time(i64);

impl From<Option<i64>> for Time {
    fn from(time: Option<i64>) -> Self {
        Self(time.unwrap_or(i64::MIN))
    }
}

impl From<Time> for Option<i64> {
    fn from(Time(time): Time) -> Self {
        (time != i64::MIN).then_some(time)
    }
}

/// Whether permission bits keep the group or others from reading.
pub(crate) const fn is_private(mode: u32) -> bool {
    mode & (0o777 | NO_RIGHTS) != 0 && mode & 0o044 != 0o044
}

/// The set of all ancestor folders of `paths`.
pub(crate) fn folders_of<'a>(paths: impl IntoIterator<Item = &'a str>) -> BTreeSet<&'a str> {
    let (mut folders, mut last) = (BTreeSet::new(), "");
    for mut folder in paths.into_iter().map(parent) {
        if std::mem::replace(&mut last, folder) == folder {
            continue;
        }
        while !folder.is_empty() && folders.insert(folder) {
            folder = parent(folder);
        }
    }
    folders
}

impl Attributes {
    /// Reads the attributes of the package in `dir` from the disk.
    ///
    /// # Errors
    /// The disk fails.
    pub fn read<S: Store>(store: &S, dir: &str, manifest: &Manifest) -> Result<Self, StoreError> {
        let place = |path: &PackagePath| {
            let plain = path_of(dir, path.as_str());
            let is_plain = store.metadata(&plain).is_ok_and(|found| found.is_some_and(|it| it.kind != Kind::Other));
            // If the plain path fails, it goes through a link or is spelt differently on the disk.
            if is_plain { Some(plain) } else { scan::place(store, dir, path).ok() }
        };
        let (mut files, mut folders) = (Vec::new(), vec![(String::new(), store.mode(dir)?.unwrap_or(0))]);
        for file in manifest.files() {
            let seen = place(&file.path).map(|place| store.status(&place)).transpose()?.flatten();
            files.push(seen.map(|seen| (modified_ns(&seen.found), seen.mode.unwrap_or(0))));
        }
        for folder in folders_of(manifest.files().iter().map(|file| file.path.as_str())) {
            if let Some(place) = PackagePath::new(folder).ok().and_then(|path| place(&path)) {
                folders.push((folder.to_owned(), store.mode(&place)?.unwrap_or(0)));
            }
        }
        Ok(Self::of_transfer(files.into_iter(), folders.into_iter(), false))
    }

    /// The attributes of a transfer. `files` has the modification time and the mode of each file of its manifest, if it
    /// has any. `folders` has the path and the mode of each folder; the empty path is the package's own.
    #[must_use]
    pub fn of_transfer(
        files: impl Iterator<Item = Option<(i64, u32)>>,
        folders: impl Iterator<Item = (String, u32)>,
        for_all: bool,
    ) -> Self {
        let (mut times, mut private_files) = (Vec::new(), Vec::new());
        for (index, file) in (0..).zip(files) {
            times.push(file.map(|(modified_ns, _)| modified_ns).into());
            private_files.extend(file.filter(|(_, mode)| is_private(*mode)).map(|(_, mode)| (index, mode)));
        }
        let (mut top_mode, mut private_folders) = (None, Vec::new());
        for (path, mode) in folders.filter(|(_, mode)| is_private(*mode)) {
            if path.is_empty() {
                top_mode = Some(mode);
            }
            private_folders.extend(PackagePath::new(&path).ok().map(|path| (path, mode)));
        }
        Self {
            modified_ns: times.into(),
            private_files: private_files.into(),
            private_folders: private_folders.into(),
            top_mode,
            for_all,
            ..Self::default()
        }
    }

    /// Adds the exact `modes` of the files of `manifest`, and the paths, modes and times of `entries`, which are folders
    /// and symbolic links. They are left out if they would make the attributes larger than a manifest may be.
    #[must_use]
    pub fn with_exact(
        self,
        manifest: &Manifest,
        modes: impl Iterator<Item = u32>,
        entries: Vec<(String, u32, i64)>,
    ) -> Self {
        let exact_files: Vec<u8> =
            modes.flat_map(|mode| ((mode & (MODE_BITS | NO_RIGHTS)) as u16).to_be_bytes()).collect();
        let exact = Self { exact_files: exact_files.into(), exact_entries: entries.into(), ..self.clone() };
        if exact.encode().len() <= Self::exact_bytes_max(manifest).min(MANIFEST_BYTES_MAX) { exact } else { self }
    }

    /// The modification time of the manifest's file with the index `file`, in nanoseconds since 1970.
    pub(crate) fn modified_ns(&self, file: usize) -> Option<i64> {
        (*self.modified_ns.get(file)?).into()
    }

    /// The exact mode of the manifest's file with the index `file`, if that is known.
    pub(crate) fn exact_mode(&self, file: usize) -> Option<u32> {
        let mode = u16::from_be_bytes(*self.exact_files.as_chunks().0.get(file)?);
        (mode != 0).then_some(mode.into())
    }

    /// Adds the sender's terms, and sets `has_options`.
    #[must_use]
    pub fn with_terms(self, terms: Terms) -> Self {
        Self { terms: Some(terms), has_options: true, ..self }
    }

    /// Adds the options received from the sender.
    #[must_use]
    pub fn with_options(self, options: TransferOptions) -> Self {
        Self { options: Some(options), ..self }
    }

    /// The path in its package of the file or folder that was sent as `name`.
    #[must_use]
    pub fn source_in_package(&self, name: &str) -> String {
        if self.nested || self.single_file { nested_path(name) } else { String::new() }
    }

    /// What the transfer with these attributes has changed at this receiver. `None` unless `repeat` has the same terms,
    /// and so comes from the same command.
    #[must_use]
    pub fn changes_of(&self, repeat: &Self) -> Option<Changes> {
        if self.terms.is_some() && self.terms == repeat.terms { self.changes } else { None }
    }

    /// What a receiver of the transfer may remove.
    #[must_use]
    pub fn removal(&self) -> Removal {
        self.terms.map(|terms| terms.removal).unwrap_or_default()
    }

    /// Marks these attributes as received directly from the node that pushes the transfer.
    #[must_use]
    pub fn into_pushed(self) -> Self {
        Self { pushed: true, changes: None, options: None, ..self }
    }

    /// These attributes as they are sent to, or taken from, a node that only passes the package on.
    #[must_use]
    pub fn into_relayed(self) -> Self {
        Self { pushed: false, changes: None, has_options: false, options: None, ..self }
    }

    /// Whether `other` differs at most in what belongs to one command: its serial, and what it may remove.
    pub(crate) fn is_repeated_by(&self, other: &Self) -> bool {
        let lasting =
            |it: &Self| (it.terms.map(|terms| terms.source), Self { terms: None, changes: None, ..it.clone() });
        lasting(self) == lasting(other)
    }

    /// Encodes the attributes as CBOR.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        crate::cbor::encode(self)
    }

    /// Decodes attributes. `None` if they are malformed or do not match the files and folders of `manifest`.
    #[must_use]
    pub fn decode(bytes: &[u8], manifest: &Manifest) -> Option<Self> {
        // Check the size first: a decoded number takes up to sixteen times its encoded size.
        if bytes.len() > Self::exact_bytes_max(manifest) + RECEIVER_BYTES_MAX {
            return None;
        }
        Self::decode_saved(bytes, manifest)
    }

    /// Decodes attributes that this node has saved, and that may have options of any size.
    pub(crate) fn decode_saved(bytes: &[u8], manifest: &Manifest) -> Option<Self> {
        let files = manifest.files();
        let attributes: Self = ciborium::de::from_reader_with_recursion_limit(bytes, 8).ok()?;
        let folders = folders_of(files.iter().map(|file| file.path.as_str()));
        let fits = attributes.modified_ns.len() == files.len()
            && attributes.private_files.len() <= files.len()
            && attributes.private_files.iter().all(|(index, _)| (*index as usize) < files.len())
            && attributes.private_folders.iter().all(|(path, _)| folders.contains(path.as_str()));
        fits.then_some(attributes)
    }

    /// Maximum encoded size in bytes without exact modes and times. It is reached if every file and folder is private.
    fn bytes_max(manifest: &Manifest) -> usize {
        let folders = folders_of(manifest.files().iter().map(|file| file.path.as_str()));
        128 + 20 * manifest.files().len() + folders.iter().map(|folder| folder.len() + 10).sum::<usize>()
    }

    /// Maximum encoded size in bytes, with the exact modes and times of everything.
    fn exact_bytes_max(manifest: &Manifest) -> usize {
        let list = manifest.files().iter().find(|file| file.path.as_str() == LINK_LIST);
        3 * (Self::bytes_max(manifest) + list.map_or(0, |list| list.size.min(LINK_LIST_BYTES_MAX as u64) as usize))
    }

    /// Applies the private modes to a download in `dir`. `place` maps a file's index to its path in the store.
    pub(crate) fn restrict<S: Store>(
        &self,
        store: &S,
        dir: &str,
        place: impl Fn(usize) -> Option<String>,
    ) -> Result<(), StoreError> {
        let folders = self.private_folders.iter().map(|(path, mode)| (path_of(dir, path.as_str()), *mode));
        let mut files = self.private_files.iter().filter_map(|(index, mode)| Some((place(*index as usize)?, *mode)));
        let top = self.top_mode.map(|mode| (dir.to_owned(), mode));
        for (path, mode) in top.into_iter().chain(folders) {
            match store.restrict(&path, mode) {
                // All files of that folder are in place already.
                Err(error) if error.is_not_found() => {}
                restricted => restricted?,
            }
        }
        files.try_for_each(|(path, mode)| store.restrict(&path, mode))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::manifest::FileEntry;

    fn manifest() -> Manifest {
        Manifest::new(vec![FileEntry::empty_folder("a/b").expect("short enough")]).expect("valid")
    }

    #[test]
    fn attributes_of_other_files_than_the_packages_are_refused() {
        let folder = |path: &str| vec![(path.parse().expect("valid"), 0o700)].into();
        let right = Attributes {
            modified_ns: vec![Time(-1)].into(),
            private_files: vec![(0, 0o600)].into(),
            private_folders: folder("a"),
            top_mode: Some(0o700),
            for_all: true,
            ..Attributes::default()
        };
        assert_eq!(Attributes::decode(&right.encode(), &manifest()), Some(right.clone()));
        for wrong in [
            Attributes { modified_ns: Vec::new().into(), ..right.clone() },
            Attributes { private_files: vec![(1, 0o600)].into(), ..right.clone() },
            Attributes { private_files: vec![(0, 0o600); 100].into(), ..right.clone() },
            Attributes { private_folders: folder("local"), ..right },
        ] {
            assert_eq!(Attributes::decode(&wrong.encode(), &manifest()), None, "{wrong:?}");
        }
    }

    #[test]
    fn exact_modes_of_many_private_folders_are_kept() {
        let manifest = Manifest::new(vec![FileEntry::empty_folder(&["folder"; 20].join("/")).expect("short enough")]);
        let manifest = manifest.expect("valid");
        let folders = folders_of(manifest.files().iter().map(|file| file.path.as_str()));
        let private = folders.iter().chain(&[""]).map(|path| ((*path).to_owned(), 0o700));
        let plain = Attributes::of_transfer([Some((i64::MAX, 0o400))].into_iter(), private.clone(), true);
        let plain = Attributes { single_file: true, stored_bytes: Some(u64::MAX), ..plain };
        let entries = private.map(|(path, mode)| (path, mode, i64::MAX)).collect();
        let exact = plain.with_exact(&manifest, [0o400].into_iter(), entries);
        assert_eq!(Attributes::decode(&exact.encode(), &manifest).map(|it| it.exact_entries.len()), Some(21));
    }

    #[test]
    fn terms_fit_beside_the_largest_attributes_and_are_passed_on() {
        for count in [1, 30, 300] {
            let file = |number| FileEntry::empty_folder(&format!("{number}")).expect("short enough");
            let manifest = Manifest::new((0..=count).map(file).collect()).expect("valid");
            // The version file has neither date nor mode.
            let files = (0..=count).map(|number| (number > 0).then_some((i64::MAX, 0o400)));
            let folders = (0..=count).map(|number| number.to_string()).chain([String::new()]);
            let attributes = Attributes::of_transfer(files, folders.map(|path| (path, 0o700)), true);
            let attributes = Attributes { single_file: true, nested: true, stored_bytes: Some(u64::MAX), ..attributes }
                .with_terms(Terms { removal: Removal::Allowed, source: u64::MAX, serial: u32::MAX });
            assert!(attributes.encode().len() <= Attributes::bytes_max(&manifest), "{count}");
            let passed_on = attributes.into_pushed().into_relayed();
            assert_eq!((passed_on.removal(), passed_on.pushed), (Removal::Allowed, false));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_attributes_or_none(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let decoded = Attributes::decode(&bytes, &manifest());
            prop_assert!(decoded.is_none_or(|attributes| attributes.modified_ns.len() == 1));
        }
    }
}
