//! Names of the library's files and folders, and the markers that prove ownership.

use std::fmt;

use super::TransactionError;
use crate::{
    manifest::PackageId,
    path::PackagePath,
    store::{Kind, Metadata, Store, StoreError, create_dirs, path_of, read_all, read_if_valid, replace_file},
};

/// The library's own folder.
pub const OWN_DIR: &str = ".banyan";
/// The subfolder of a package that holds its installation.
pub const INSTALLED_DIR: &str = "local";
/// The marker file in a package that this library has fetched.
pub const PACKAGE_MARKER: &str = ".banyan-package";
/// The marker file in an installation that this library has unpacked.
pub const INSTALLED_MARKER: &str = ".banyan-installed";
/// The marker file in a folder that is about to be swapped with its new version.
pub(super) const OUTGOING_MARKER: &str = ".banyan-outgoing";
/// The version file's temporary name, until all other files are durable.
pub(super) const STAGED_VERSION_FILE: &str = ".banyan-sentinel";

/// The file that marks a folder as a library, and holds the library's id.
pub const OWNER: &str = ".banyan/owner";
const OWNER_DAMAGED: &str = ".banyan/owner.damaged";
const LOCK: &str = ".banyan/lock";
const OWNER_KIND: &str = "banyan library 1";
const MARKER_BYTES_MAX: u64 = 256;

/// A random id that distinguishes this library's markers from another library's.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct LibraryId(pub [u8; 16]);

impl fmt::Debug for LibraryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// The parent of the work folders: `Get` for downloads, `Do` for installs, uninstalls and removals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Area {
    Get,
    Do,
}

impl Area {
    pub(super) const ALL: [Self; 2] = [Self::Get, Self::Do];

    pub(super) const fn dir(self) -> &'static str {
        match self {
            Self::Get => ".banyan/get",
            Self::Do => ".banyan/do",
        }
    }
}

/// The work folder of one package.
#[derive(Debug, Clone)]
pub(super) struct Work {
    pub(super) area: Area,
    pub(super) name: String,
    pub(super) dir: String,
}

impl Work {
    pub(super) fn new(area: Area, name: &str) -> Self {
        Self { area, name: name.to_owned(), dir: path_of(area.dir(), name) }
    }

    fn child_path(&self, name: &str) -> String {
        path_of(&self.dir, name)
    }

    pub(super) fn fresh(&self) -> String {
        self.child_path("new")
    }

    pub(super) fn old(&self) -> String {
        self.child_path("old")
    }

    /// The folder that is exchanged with the target: the new version before that, and the old one afterwards.
    pub(super) fn swap(&self) -> String {
        self.child_path("swap")
    }

    /// A path for temporary use: to test whether files can be moved into the work folder, and for new hard links.
    pub(super) fn probe(&self) -> String {
        self.child_path("probe")
    }

    /// The commit record of a received folder's update.
    pub(super) fn plan(&self) -> String {
        self.child_path("plan")
    }

    /// The folder with the files that travel under substitute names, once a received folder's update is committed.
    pub(super) fn substitutes(&self) -> String {
        self.child_path("substitutes")
    }

    /// The file that says that `new/` may hold [stale links](super::legacy::links).
    pub(super) fn has_links(&self) -> String {
        self.child_path("has-links")
    }

    pub(super) fn intent(&self) -> String {
        self.child_path("intent")
    }

    pub(super) fn manifest(&self) -> String {
        self.child_path("manifest")
    }

    pub(super) fn attributes(&self) -> String {
        self.child_path("attributes")
    }

    pub(super) fn journal(&self) -> String {
        self.child_path("journal")
    }

    /// Makes the folder, durably.
    pub(super) fn create<S: Store>(&self, store: &S) -> Result<(), StoreError> {
        create_dirs(store, &self.dir)?;
        ["", OWN_DIR, self.area.dir()].into_iter().rev().try_for_each(|dir| store.sync_dir(dir))
    }
}

/// The path of a package's installation.
pub(super) fn local(name: &str) -> String {
    path_of(name, INSTALLED_DIR)
}

/// Checks the name of a package's folder: one part of a path, not hidden.
pub(super) fn check_name(name: &str) -> Result<(), TransactionError> {
    let valid = PackagePath::new(name).is_ok() && !name.contains('/') && !name.starts_with('.');
    if valid { Ok(()) } else { Err(TransactionError::Name(name.chars().take(256).collect())) }
}

/// Creates or opens the folder `.banyan`, and locks it. Returns the library's stored id, or `id` for a new library.
pub(super) fn own<S: Store>(store: &S, id: LibraryId) -> Result<LibraryId, TransactionError> {
    let text = format!("{OWNER_KIND}\n{id:?}\n");
    // The lock file tells a library with a damaged id from somebody else's folder of that name.
    if matches!(owner(store), Err(TransactionError::NotOwned(_) | TransactionError::Store(StoreError::TooMuch(..))))
        && store.metadata(LOCK)?.is_some()
    {
        store.lock(LOCK)?;
        let damaged = read_all(store, OWNER, MARKER_BYTES_MAX).ok().flatten().unwrap_or_default();
        replace_file(store, OWNER_DAMAGED, &damaged)?;
        replace_file(store, OWNER, text.as_bytes())?;
        return Ok(id);
    }
    if owner(store)?.is_none() && store.metadata(OWN_DIR)?.is_some() {
        // Without an owner file, the folder may hold only the leftovers of an interrupted attempt.
        for entry in store.list(OWN_DIR)? {
            let path = path_of(OWN_DIR, &entry.name);
            let bytes_max = match &*path {
                LOCK => 0,
                path if path == format!("{OWNER}.tmp") => text.len() as u64,
                _ => return Err(TransactionError::NotOwned(path)),
            };
            let left_over = |metadata: Metadata| metadata.kind == Kind::File && metadata.size <= bytes_max;
            if !store.metadata(&path)?.is_none_or(left_over) {
                return Err(TransactionError::NotOwned(path));
            }
        }
    }
    create_dirs(store, OWN_DIR)?;
    store.lock(LOCK)?;
    // Another process may have created the owner file before this one got the lock.
    if let Some(found) = owner(store)? {
        return Ok(found);
    }
    replace_file(store, OWNER, text.as_bytes())?;
    store.sync_dir("")?;
    Ok(id)
}

/// The id of the library in `store`. `None` if there is none.
pub(super) fn owner<S: Store>(store: &S) -> Result<Option<LibraryId>, TransactionError> {
    let Some(text) = read_all(store, OWNER, MARKER_BYTES_MAX)? else { return Ok(None) };
    let found = std::str::from_utf8(&text).ok().and_then(parse_owner);
    found.map(Some).ok_or_else(|| TransactionError::NotOwned(OWNER.to_owned()))
}

fn parse_owner(text: &str) -> Option<LibraryId> {
    parse_id(text.strip_prefix(OWNER_KIND)?.strip_prefix('\n')?.strip_suffix('\n')?)
}

fn parse_id(digits: &str) -> Option<LibraryId> {
    if digits.len() != 32 {
        return None;
    }
    u128::from_str_radix(digits, 16).ok().map(|number| LibraryId(number.to_be_bytes()))
}

/// The text of a marker.
pub(super) fn marker(library: LibraryId, package: PackageId) -> String {
    format!("{library:?}\n{package}\n")
}

/// The package named by the marker file `name` in `dir`. `None` if there is no marker, or it is another library's.
pub(super) fn read_marker<S: Store>(
    store: &S,
    library: LibraryId,
    dir: &str,
    name: &str,
) -> Result<Option<PackageId>, StoreError> {
    Ok(read_any_marker(store, dir, name)?.filter(|(owner, _)| *owner == library).map(|(_, package)| package))
}

/// The library and the package named by a marker. `None` if there is no marker.
pub(super) fn read_any_marker<S: Store>(
    store: &S,
    dir: &str,
    name: &str,
) -> Result<Option<(LibraryId, PackageId)>, StoreError> {
    let text = read_if_valid(store, &path_of(dir, name), MARKER_BYTES_MAX)?;
    let text = text.and_then(|text| String::from_utf8(text).ok()).unwrap_or_default();
    let lines = text.strip_suffix('\n').and_then(|text| text.split_once('\n'));
    Ok(lines.and_then(|(library, package)| parse_id(library).zip(package.parse().ok())))
}
