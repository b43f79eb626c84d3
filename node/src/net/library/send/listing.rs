//! The *listing* of a file or folder that is to be sent: its names, and what identifies each file's content.
//!
//! The command makes the listing with its user's rights. The node, which may run as another user, reads by it.

use std::{
    collections::BTreeMap,
    fs::{self, File, Metadata},
    io,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use banyan_library::unstable::fold;
use serde::{Deserialize, Serialize};

use crate::{
    library::{
        manifest::FILES_MAX,
        path::PackagePath,
        sentinel::{SENTINEL, is_called},
        store::{TREE_DEPTH_MAX, path_of},
    },
    net::fs_store::keeps_inodes,
    platform::{
        Identity,
        files::{canonical, identity, open_plain, read_exact_at},
    },
    text::some_of,
};

/// Maximum number of problems that a message names.
const PROBLEMS_NAMED_MAX: usize = 100;

/// A file or folder, with all that it holds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// The absolute path of the file or folder.
    pub(crate) source: PathBuf,
    /// The name under which it is sent.
    pub(crate) name: String,
    /// Its path within the package. Empty if it is the package's folder.
    pub(crate) place: String,
    pub(super) files: Vec<ListedFile>,
    pub(super) folders: Vec<ListedFolder>,
    /// The symbolic links, which are listed as their targets.
    pub(crate) links: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ListedFile {
    /// The path from the source; empty for the source itself.
    pub(super) path: String,
    pub(super) stamp: Stamp,
    /// The permission bits; 0 on systems without them.
    pub(super) mode: u32,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ListedFolder {
    /// The path from the source; empty for the source itself.
    pub(super) path: String,
    pub(super) mode: u32,
    pub(super) is_empty: bool,
}

/// The metadata by which a change of a file is noticed. Times are in nanoseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) size: u64,
    pub(super) modified_ns: i64,
    /// The last change of the content or the metadata, which no program can set back. 0 if it is unknown.
    pub(super) changed_ns: i64,
    /// 0 if the disk has no stable inode numbers.
    inode: u64,
}

/// Why a listed file was not read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unread {
    /// The file is not as it was listed.
    Changed,
    /// The system's error.
    Failed(String),
}

impl Stamp {
    fn of(metadata: &Metadata, Identity { inode, changed_ns, .. }: Identity) -> Self {
        let since = |time: std::time::SystemTime| match time.duration_since(UNIX_EPOCH) {
            Ok(after) => i64::try_from(after.as_nanos()).ok(),
            Err(before) => i64::try_from(before.duration().as_nanos()).ok().map(|ns| -ns),
        };
        Self {
            size: metadata.len(),
            modified_ns: metadata.modified().ok().and_then(since).unwrap_or(0),
            changed_ns,
            inode,
        }
    }

    /// Checks that the open `file` is the listed one. A new hard link or mode is no change of the content.
    fn check(&self, file: &File) -> Result<(), Unread> {
        let metadata = file.metadata()?;
        let now = Self::of(&metadata, identity(&metadata));
        let is_same =
            (now.size, now.modified_ns) == (self.size, self.modified_ns) && [0, now.inode].contains(&self.inode);
        if is_same && metadata.is_file() { Ok(()) } else { Err(Unread::Changed) }
    }
}

impl From<io::Error> for Unread {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Listing {
    /// Lists the file or folder at the canonical path `source`, to be sent as `name`. A folder becomes the package's
    /// folder, or a subfolder of it if it has a name that packages keep for themselves. Blocks.
    ///
    /// # Errors
    /// A message that names everything that cannot be sent.
    pub(crate) fn of(source: PathBuf, name: String) -> Result<Self, String> {
        let mut walk = Walk {
            keeps_inodes: keeps_inodes(&source),
            listing: Self {
                source: source.clone(),
                name,
                place: String::new(),
                files: Vec::new(),
                folders: Vec::new(),
                links: Vec::new(),
            },
            within: Vec::new(),
            problems: Vec::new(),
        };
        walk.visit(String::new(), &source, source.metadata());
        let Walk { mut listing, mut problems, .. } = walk;
        let is_taken =
            |name: &str| is_called(name, SENTINEL) || PackagePath::new(name).is_ok_and(|it| it.is_reserved());
        let mut paths = listing.files.iter().map(|it| &it.path).chain(listing.folders.iter().map(|it| &it.path));
        if listing.folders.is_empty() || paths.any(|path| !path.contains('/') && is_taken(path)) {
            listing.place = path_of(if is_taken(&listing.name) { "files" } else { "" }, &listing.name);
            problems.extend(PackagePath::new(&listing.place).err().map(|error| error.to_string()));
        }
        if problems.is_empty() { Ok(listing) } else { Err(some_of(&problems, PROBLEMS_NAMED_MAX, "; ")) }
    }

    /// The path in the package of the entry whose path from the source is `path`.
    pub(super) fn in_package(&self, path: &str) -> String {
        if path.is_empty() { self.place.clone() } else { path_of(&self.place, path) }
    }

    /// The absolute path of the file with the index `file`.
    pub(super) fn path_of(&self, file: usize) -> PathBuf {
        let parts = self.files.get(file).into_iter().flat_map(|file| file.path.split_terminator('/'));
        parts.fold(self.source.clone(), |path, part| path.join(part))
    }

    /// Opens the file with the index `file`, if it still is as it was listed. Blocks.
    pub(crate) fn open(&self, file: usize) -> Result<File, Unread> {
        let stamp = self.files.get(file).ok_or(Unread::Changed)?.stamp;
        let opened = match open_plain(&self.path_of(file)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(Unread::Changed),
            opened => opened?,
        };
        stamp.check(&opened).map(|()| opened)
    }

    /// Fills `buffer` from `offset` of the `opened` file with the index `file`. Bytes of a changed file do not count. Blocks.
    pub(crate) fn read(&self, (file, opened): (usize, &File), offset: u64, buffer: &mut [u8]) -> Result<(), Unread> {
        let read = read_exact_at(opened, offset, buffer);
        self.files.get(file).ok_or(Unread::Changed)?.stamp.check(opened)?;
        Ok(read?)
    }
}

/// A walk through the source.
struct Walk {
    listing: Listing,
    keeps_inodes: bool,
    /// The canonical paths of the folders that enclose the current entry.
    within: Vec<PathBuf>,
    problems: Vec<String>,
}

impl Walk {
    fn problem(&mut self, path: &str, text: impl std::fmt::Display) {
        self.problems.push(format!("{}: {text}", if path.is_empty() { &self.listing.name } else { path }));
    }

    /// Whether the walk has seen as many entries as a package may have.
    const fn is_full(&self) -> bool {
        self.listing.files.len() + self.problems.len() > FILES_MAX || self.listing.folders.len() > FILES_MAX
    }

    /// Lists the entry at `place`, whose path from the source is `path`.
    fn visit(&mut self, path: String, place: &Path, metadata: io::Result<Metadata>) {
        let metadata = match metadata {
            Ok(metadata) => metadata,
            Err(error) => return self.problem(&path, error),
        };
        let mut identity = identity(&metadata);
        if metadata.is_file() {
            identity.inode *= u64::from(self.keeps_inodes);
            self.listing.files.push(ListedFile { path, stamp: Stamp::of(&metadata, identity), mode: identity.mode });
        } else if metadata.is_symlink() {
            match canonical(place) {
                Ok(target) if target.starts_with(&self.listing.source) => {
                    self.listing.links.push(path.clone());
                    self.visit(path, &target, target.symlink_metadata());
                }
                Ok(_) => self.problem(&path, "a link that leads out of the folder"),
                Err(_) => self.problem(&path, "a link that leads nowhere"),
            }
        } else if !metadata.is_dir() {
            self.problem(&path, "neither a file nor a folder");
        } else if self.within.iter().any(|above| above == place) {
            self.problem(&path, "a link to a folder that it is in");
        } else if self.within.len() >= TREE_DEPTH_MAX {
            self.problem(&path, format!("more than {TREE_DEPTH_MAX} nested folders"));
        } else {
            self.within.push(place.to_owned());
            match self.entries(&path, place) {
                Ok(count) => {
                    self.listing.folders.push(ListedFolder { path, mode: identity.mode, is_empty: count == 0 })
                }
                Err(error) => self.problem(&path, error),
            }
            self.within.pop();
        }
    }

    /// Lists the entries of a folder, and returns their number.
    fn entries(&mut self, path: &str, place: &Path) -> io::Result<usize> {
        let mut entries = fs::read_dir(place)?.take(FILES_MAX + 1).collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_cached_key(fs::DirEntry::file_name);
        let mut folded = BTreeMap::new();
        for entry in &entries {
            if self.is_full() {
                return Err(io::Error::other(format!("more than {FILES_MAX} files or folders")));
            }
            let name = entry.file_name();
            let below = path_of(path, &name.to_string_lossy());
            let Some(name) = name.to_str() else {
                self.problem(&below, "its name is not UTF-8");
                continue;
            };
            if let Err(error) = PackagePath::new(name) {
                self.problem(&below, format!("its path {}", error.rule));
            } else if let Some(other) = folded.insert(fold(name), name.to_owned()) {
                self.problem(
                    &below,
                    format!("its name differs from {other} only in case or in how accents are written"),
                );
            }
            self.visit(below, &entry.path(), entry.metadata());
        }
        Ok(entries.len())
    }
}
