//! Scanning a package's folder to build its manifest.

use super::{
    manifest::{
        FILES_MAX, FileEntry, MANIFEST_BYTES_MAX, MODE_FILE, MODE_PROGRAM, Manifest, ManifestError, check_size,
    },
    path::{InvalidPath, PackagePath},
    piece::{FileHasher, FileHashes, PIECE_BYTES},
    store::{Access, Kind, Metadata, Store, StoreError, TREE_DEPTH_MAX, path_of, read_if_valid},
    version_file::{VERSION_FILE, is_version_file_name},
};

pub mod index;
mod links;

pub use index::Index;

/// The file that holds a package's manifest, and so its file modes, on a disk that cannot store modes.
pub(super) const KEPT_MANIFEST: &str = ".banyan-manifest";

/// A folder that cannot be a package, or cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    /// A name that no package may have.
    #[error(transparent)]
    Path(#[from] InvalidPath),
    /// A name that is not valid UTF-8.
    #[error("{0}: its name is not UTF-8; rename it")]
    Name(String),
    /// Neither file nor folder.
    #[error("{0}: neither a file nor a folder")]
    Kind(String),
    /// A link that does not lead to a file or folder of the package: (path, reason).
    #[error("{0}: a link that {1}; replace it with its target")]
    Link(String, &'static str),
    /// A limit is exceeded: (path, limit, unit).
    #[error("{0}: more than {1} {2}")]
    TooMuch(String, usize, &'static str),
    /// The file was written to while it was read.
    #[error("{0}: changed while it was read")]
    Changed(String),
    /// The files do not make up a package.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The disk fails.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The contents of a package's folder, without the node's own files.
#[derive(Debug, Default)]
pub struct Contents {
    /// The files, sorted by path.
    pub files: Vec<Found>,
    /// The empty folders.
    pub empty_folders: Vec<String>,
}

/// A file of a package.
#[derive(Debug)]
pub struct Found {
    /// The file's path in the package.
    pub path: PackagePath,
    /// The file's path in the store. It differs from `path` if it goes through a link, or for a version file in another case.
    pub place: String,
    /// The file's metadata.
    pub metadata: Metadata,
}

/// The contents of the package in `dir`. Links that stay inside are replaced by their targets.
///
/// # Errors
/// [`ScanError`].
pub fn contents<S: Store>(store: &S, dir: &str) -> Result<Contents, ScanError> {
    let mut walk = Walk { store, top: dir, within: Vec::new(), folders: 0, contents: Contents::default() };
    walk.folder("", dir.to_owned())?;
    let mut contents = walk.contents;
    contents.files.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    Ok(contents)
}

/// The path in the store of a file of the package in `dir`.
///
/// # Errors
/// [`ScanError::Link`]: the file is not there.
pub fn place<S: Store>(store: &S, dir: &str, path: &PackagePath) -> Result<String, ScanError> {
    if path.as_str() == VERSION_FILE
        && let Some(name) = find_version_file(store, dir)?
    {
        return Ok(path_of(dir, &name));
    }
    Ok(links::follow(store, dir, dir, path.as_str())?.0)
}

/// The actual name of the version file in `dir`, which may be in any letter case. `None` if there is no match, or several.
///
/// # Errors
/// The disk fails.
pub fn find_version_file<S: Store>(store: &S, dir: &str) -> Result<Option<String>, StoreError> {
    let is_file = |name: &str| match store.metadata(&path_of(dir, name)) {
        Err(StoreError::WrongKind(..)) => Ok(false),
        metadata => Ok(metadata?.is_some_and(|metadata| metadata.kind == Kind::File)),
    };
    if is_file(VERSION_FILE)? {
        return Ok(Some(VERSION_FILE.to_owned()));
    }
    let entries = match store.list(dir) {
        Err(StoreError::NotFound(_) | StoreError::WrongKind(..)) => return Ok(None),
        entries => entries?,
    };
    let mut alike = entries.into_iter().filter(|entry| entry.nameable && is_version_file_name(&entry.name));
    match (alike.next(), alike.next()) {
        (Some(entry), None) if is_file(&entry.name)? => Ok(Some(entry.name)),
        _ => Ok(None),
    }
}

/// A walk through a package's folder.
struct Walk<'a, S> {
    store: &'a S,
    top: &'a str,
    /// The store paths of the folders that enclose the current one.
    within: Vec<String>,
    /// The number of folders visited so far.
    folders: usize,
    contents: Contents,
}

impl<S: Store> Walk<'_, S> {
    /// Visits the folder whose path is `below` in the package and `place` in the store.
    fn folder(&mut self, below: &str, place: String) -> Result<(), ScanError> {
        if self.within.len() > TREE_DEPTH_MAX {
            return Err(ScanError::TooMuch(path_of(self.top, below), TREE_DEPTH_MAX, "nested folders"));
        }
        self.folders += 1;
        if self.folders > FILES_MAX {
            return Err(ScanError::TooMuch(self.top.to_owned(), FILES_MAX, "folders"));
        }
        let entries = self.store.list(&place)?;
        let version_file = if below.is_empty() { find_version_file(self.store, &place)? } else { None };
        let before = (self.contents.files.len(), self.contents.empty_folders.len());
        self.within.push(place.clone());
        for entry in entries {
            let at = path_of(&place, &entry.name);
            if !entry.nameable {
                return Err(ScanError::Name(crate::store::raw_names::shown(&at)));
            }
            let name = if Some(&entry.name) == version_file.as_ref() { VERSION_FILE } else { &entry.name };
            let path = PackagePath::new(&path_of(below, name))?;
            if path.is_reserved() {
                continue;
            }
            // Skip entries that were removed since the listing.
            let Some(metadata) = self.store.metadata(&at)? else { continue };
            self.visit(path, at, metadata)?;
        }
        self.within.pop();
        if before == (self.contents.files.len(), self.contents.empty_folders.len()) && !below.is_empty() {
            self.contents.empty_folders.push(below.to_owned());
        }
        Ok(())
    }

    fn visit(&mut self, path: PackagePath, place: String, metadata: Metadata) -> Result<(), ScanError> {
        match metadata.kind {
            Kind::Dir if self.within.contains(&place) => {
                Err(ScanError::Link(path_of(self.top, path.as_str()), "leads to a folder that it is in"))
            }
            Kind::Dir => self.folder(path.as_str(), place),
            Kind::File if self.contents.files.len() == FILES_MAX => {
                Err(ScanError::TooMuch(self.top.to_owned(), FILES_MAX, "files"))
            }
            Kind::File => {
                self.contents.files.push(Found { path, place, metadata });
                Ok(())
            }
            Kind::Other => {
                let (place, metadata) = links::follow_link(self.store, self.top, &place)?;
                self.visit(path, place, metadata)
            }
        }
    }
}

/// Hashes the package in `dir`, skipping unchanged files that are in `index`. `now_ns` is the current Unix time on the
/// clock that sets file times. `progress` is called with the bytes hashed; if it returns `false`, the scan ends with
/// [`ScanError::Changed`].
///
/// # Errors
/// [`ScanError`]. The hashes computed until then stay in the index.
pub fn scan<S: Store>(
    store: &S,
    dir: &str,
    index: &mut Index,
    now_ns: i128,
    progress: impl FnMut(u64) -> bool,
) -> Result<Manifest, ScanError> {
    scan_contents(store, dir, &contents(store, dir)?, index, now_ns, progress)
}

/// As [`scan`], for [`contents`] that were listed already.
///
/// # Errors
/// [`ScanError`].
pub fn scan_contents<S: Store>(
    store: &S,
    dir: &str,
    Contents { files, empty_folders }: &Contents,
    index: &mut Index,
    now_ns: i128,
    mut progress: impl FnMut(u64) -> bool,
) -> Result<Manifest, ScanError> {
    let room = FILES_MAX.saturating_sub(files.len());
    let folders: Vec<_> =
        empty_folders.iter().filter_map(|folder| FileEntry::empty_folder(folder)).take(room).collect();
    let counted = folders.iter().filter(|_| index.has_folders(dir)).map(|folder| (folder.path.as_str(), 0));
    check_size(files.iter().map(|file| (file.path.as_str(), file.metadata.size)).chain(counted))?;
    let modes = kept_modes(store, dir, files)?;
    let mut entries = Vec::with_capacity(files.len() + empty_folders.len());
    for file in files {
        let hashes = hash_file(store, dir, file, index, now_ns, &mut progress)?;
        let kept = modes.as_ref().and_then(|manifest| manifest.file(&file.path)).map(|file| file.mode);
        let mode = kept.unwrap_or(if file.metadata.executable { MODE_PROGRAM } else { MODE_FILE });
        entries.push(FileEntry::new(file.path.clone(), mode, hashes));
    }
    index.retain(dir, |path| files.binary_search_by(|file| file.path.as_str().cmp(path)).is_ok());
    if index.has_folders(dir) {
        entries.extend(folders);
    }
    Ok(Manifest::new(entries)?)
}

/// The hashes of a file of the package in `dir`: from the index, or read and added to it.
pub(crate) fn hash_file<S: Store>(
    store: &S,
    dir: &str,
    Found { path, place, metadata }: &Found,
    index: &mut Index,
    now_ns: i128,
    progress: &mut impl FnMut(u64) -> bool,
) -> Result<FileHashes, ScanError> {
    let at = path_of(dir, path.as_str());
    if let Some(hashes) = index.lookup(&at, metadata) {
        return Ok(hashes.clone());
    }
    let file = store.open(place, Access::Read)?;
    // Read one byte beyond the size, to detect that the file has grown.
    let mut buffer = vec![0; metadata.size.saturating_add(1).min(PIECE_BYTES.into()) as usize];
    let (mut hasher, mut offset) = (FileHasher::new(), 0);
    loop {
        let read = store.read_at(&file, offset, &mut buffer)?;
        if read == 0 {
            break;
        }
        hasher.update(&buffer[..read]);
        offset += read as u64;
        if offset > metadata.size || !progress(read as u64) {
            return Err(ScanError::Changed(at));
        }
    }
    if store.metadata(place)?.as_ref() != Some(metadata) || offset != metadata.size {
        return Err(ScanError::Changed(at));
    }
    let hashes = hasher.finish();
    if path.as_str() == VERSION_FILE && index.has_changed(&at, &hashes) {
        index.set_folders(dir, true);
    }
    index.insert(&at, metadata, &hashes, now_ns);
    Ok(hashes)
}

/// The manifest that was saved with a package on a disk without file modes. On such a disk all files have the same
/// executable bit, so the result is `None` if the bits of `files` differ.
pub(crate) fn kept_modes<S: Store>(store: &S, dir: &str, files: &[Found]) -> Result<Option<Manifest>, ScanError> {
    let is_mixed = files.windows(2).any(|pair| pair[0].metadata.executable != pair[1].metadata.executable);
    if is_mixed {
        return Ok(None);
    }
    let bytes = read_if_valid(store, &path_of(dir, KEPT_MANIFEST), MANIFEST_BYTES_MAX as u64)?;
    Ok(bytes.and_then(|bytes| Manifest::decode(&bytes).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{create_dirs, remove_tree, sim::SimStore, write_new};

    const LATER: i128 = 1 << 60;

    fn package(disk: &SimStore) {
        for (path, bytes) in [
            ("p/version.ini", &b"name=P\nversion=1\n"[..]),
            ("p/a/big", &vec![7; 3 * PIECE_BYTES as usize + 1]),
            ("p/a/empty", b""),
            ("p/a-b", b"sorts between"),
            ("p/local/x", b"installed"),
            ("p/.banyan-package", b"marker"),
        ] {
            create_dirs(disk, crate::store::parent(path)).expect("makes");
            write_new(disk, path, bytes).expect("writes");
        }
    }

    #[test]
    fn scan_hashes_only_what_has_changed() {
        let disk = SimStore::new();
        package(&disk);
        let mut index = Index::default();
        let mut hashed = 0;
        let mut scan = |index: &mut Index| {
            hashed = 0;
            let manifest = scan(&disk, "p", index, LATER, |bytes| {
                hashed += bytes;
                true
            });
            (manifest.expect("scans"), hashed)
        };
        let (first, hashed) = scan(&mut index);
        assert_eq!(hashed, first.bytes());
        let paths: Vec<_> = first.files().iter().map(|file| file.path.as_str()).collect();
        assert_eq!(paths, ["a-b", "a/big", "a/empty", "version.ini"]);
        let mut index = Index::decode(&index.encode());
        assert_eq!(scan(&mut index), (first.clone(), 0));
        let file = disk.open("p/a-b", Access::Write).expect("opens");
        disk.write_at(&file, 0, b"S").expect("writes");
        let (second, hashed) = scan(&mut index);
        assert_eq!(hashed, 13);
        assert_ne!(first.id(), second.id());
        remove_tree(&disk, "p/a").expect("removes");
        assert_eq!(scan(&mut index).0.files().len(), 2);
        assert_eq!(index.len(), 2, "what is gone leaves the index");
    }

    #[test]
    fn file_that_has_just_changed_is_hashed_again() {
        let disk = SimStore::new();
        package(&disk);
        let mut index = Index::default();
        scan(&disk, "p", &mut index, 10, |_| true).expect("scans");
        assert_eq!(index.len(), 0, "another write in the same tick of the clock would not show");
    }

    #[test]
    fn empty_folders_are_a_part_of_the_package() {
        let disk = SimStore::new();
        package(&disk);
        let bare = scan(&disk, "p", &mut Index::default(), LATER, |_| true).expect("scans");
        create_dirs(&disk, "p/logs/old").expect("makes");
        let with = scan(&disk, "p", &mut Index::default(), LATER, |_| true).expect("scans");
        let folders: Vec<_> = (0..with.files().len()).filter_map(|file| with.empty_folder(file)).collect();
        assert_eq!((folders, with.bytes()), (vec!["logs/old"], bare.bytes()));
        assert_ne!(with.id(), bare.id());
        // As a node leaves it that does not know of empty folders.
        write_new(&disk, "p/logs/old/.banyan-folder", b"").expect("writes");
        assert_eq!(scan(&disk, "p", &mut Index::default(), LATER, |_| true).expect("scans").id(), with.id());
    }

    #[test]
    fn package_of_before_keeps_its_id_until_its_version_file_changes() {
        let disk = SimStore::new();
        package(&disk);
        let mut index = Index::default();
        let bare = scan(&disk, "p", &mut index, LATER, |_| true).expect("scans");
        create_dirs(&disk, "p/logs").expect("makes");
        // An index without the row that says what it counts.
        let rows = {
            let bytes = index.encode();
            let mut rows: Vec<ciborium::Value> = ciborium::from_reader(&bytes[32..]).expect("reads");
            rows.remove(0);
            let mut payload = Vec::new();
            ciborium::into_writer(&rows, &mut payload).expect("writes");
            [&blake3::hash(&payload).as_bytes()[..], &payload].concat()
        };
        let mut index = Index::decode(&rows);
        assert_eq!(index.len(), 4);
        for _ in 0..2 {
            assert_eq!(scan(&disk, "p", &mut index, LATER, |_| true).expect("scans").id(), bare.id());
            assert_eq!(scan(&disk, "p", &mut index.without_hashes(), 0, |_| true).expect("scans").id(), bare.id());
            index = Index::decode(&index.encode());
        }
        let file = disk.open("p/version.ini", Access::Write).expect("opens");
        disk.write_at(&file, 15, b"2").expect("writes");
        let next = scan(&disk, "p", &mut index, LATER, |_| true).expect("scans");
        assert!((0..next.files().len()).any(|file| next.empty_folder(file) == Some("logs")));
        index.retain_packages(|_| false);
        assert_eq!(index, Index::default());
    }

    #[test]
    fn version_file_may_be_spelt_in_any_case() {
        let disk = SimStore::new();
        package(&disk);
        let id = scan(&disk, "p", &mut Index::default(), LATER, |_| true).expect("scans").id();
        disk.rename("p/version.ini", "p/Version.INI").expect("renames");
        assert_eq!(find_version_file(&disk, "p").expect("looks").as_deref(), Some("Version.INI"));
        assert_eq!(scan(&disk, "p", &mut Index::default(), LATER, |_| true).expect("scans").id(), id);
        let version_file = PackagePath::new(VERSION_FILE).expect("valid");
        assert_eq!(place(&disk, "p", &version_file).expect("is there"), "p/Version.INI");
        write_new(&disk, "p/version.ini", b"version=2").expect("writes");
        let outcome = scan(&disk, "p", &mut Index::default(), LATER, |_| true);
        std::assert_matches!(outcome, Err(ScanError::Manifest(ManifestError::Collision(_))));
    }

    #[test]
    fn package_beyond_the_limits_is_refused_before_a_file_is_read() {
        let disk = SimStore::new();
        package(&disk);
        let mut contents = contents(&disk, "p").expect("lists");
        contents.files[1].metadata.size = 1 << 50;
        let outcome = scan_contents(&disk, "p", &contents, &mut Index::default(), LATER, |_| panic!("a file is read"));
        std::assert_matches!(outcome, Err(ScanError::Manifest(ManifestError::Large)));
    }

    #[test]
    fn package_with_a_bad_name_is_refused() {
        let disk = SimStore::new();
        package(&disk);
        write_new(&disk, "p/CON", b"").expect("writes");
        assert!(matches!(scan(&disk, "p", &mut Index::default(), LATER, |_| true), Err(ScanError::Path(_))));
        disk.remove_file("p/CON").expect("removes");
        write_new(&disk, "p/A-B", b"").expect("writes");
        let error = scan(&disk, "p", &mut Index::default(), LATER, |_| true).expect_err("one name on some systems");
        assert!(matches!(error, ScanError::Manifest(_)));
    }
}
