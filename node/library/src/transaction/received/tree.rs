//! The tree of a transfer as its user sees it, made from its manifest, its link list and its attributes.
//!
//! The manifest lists the plain files, the link list the links, and the attributes the modes and dates. The *top* is the
//! tree's root.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{GeneratedFiles, Receipt};
use crate::{
    attributes::{Attributes, MODE_BITS, folders_of, is_private},
    changes::Item,
    link_list::{LINKS_DIR, Link, LinkList},
    manifest::MODE_PROGRAM,
    store::{parent, path_of},
    version_file::VERSION_FILE,
};

/// The location of a received folder in its library.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderLocation {
    /// The path of the received folder's *top*: a folder, or a single file.
    pub top: String,
    /// The path in the transfer's manifest that the top stands for. Empty for the package's own folder.
    pub inner: String,
}

/// The entries of a transfer, by path from the top. The empty path is the top.
#[derive(Debug, Default)]
pub(in crate::transaction) struct Tree {
    pub(in crate::transaction) wanted: BTreeMap<String, Wanted>,
    /// For each file of the manifest, its primary path. Its other paths are hard links to that one.
    pub(in crate::transaction) names: Vec<Option<String>>,
}

/// One entry of a transfer.
#[derive(Debug, Clone)]
pub(in crate::transaction) struct Wanted {
    pub(in crate::transaction) item: Item,
    /// The index of a file in the manifest.
    pub(in crate::transaction) file: Option<usize>,
    pub(super) permissions: Permissions,
    pub(super) modified_ns: Option<i64>,
}

/// The permissions that a transfer gives an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Permissions {
    /// The whole mode, from the node that pushed the transfer.
    Exact(u32),
    /// Only what a package records: the executable bit, and a private mode.
    Rough {
        /// `None` for a folder or a link.
        is_program: Option<bool>,
        /// The mode, if it keeps other users out.
        private: Option<u32>,
    },
}

impl FolderLocation {
    /// The path in the store of `path`, which begins at the top.
    #[must_use]
    pub fn place(&self, path: &str) -> String {
        if path.is_empty() { self.top.clone() } else { path_of(&self.top, path) }
    }

    /// The path from the top for `path` of the manifest. `None` if that lies outside of the top.
    #[must_use]
    pub fn path<'a>(&self, path: &'a str) -> Option<&'a str> {
        below(path, &self.inner)
    }

    /// The path from the top for `place` in the store. `None` if that lies outside of the top.
    pub(super) fn within<'a>(&self, place: &'a str) -> Option<&'a str> {
        below(place, &self.top)
    }

    /// `path` for a message. The top goes by its name.
    pub(super) fn shown(&self, path: &str) -> String {
        if path.is_empty() { self.top.rsplit('/').next().unwrap_or_default().to_owned() } else { path.to_owned() }
    }

    /// The path in the manifest for `path` from the top.
    pub(super) fn in_package(&self, path: &str) -> String {
        if path.is_empty() { self.inner.clone() } else { path_of(&self.inner, path) }
    }
}

/// The rest of `path` after the folder `above`; empty if the two are the same.
pub(in crate::transaction) fn below<'a>(path: &'a str, above: &str) -> Option<&'a str> {
    if above.is_empty() {
        return Some(path);
    }
    match path.strip_prefix(above)? {
        "" => Some(""),
        rest => rest.strip_prefix('/'),
    }
}

impl Permissions {
    const UNKNOWN: Self = Self::Rough { is_program: None, private: None };

    /// The mode for an entry that has the mode `found`.
    pub(super) const fn applied_to(self, found: u32) -> u32 {
        match self {
            Self::Exact(mode) => mode,
            Self::Rough { is_program, private } => {
                let mode = match is_program {
                    Some(true) if found & 0o100 == 0 => found | 0o100 | ((found & 0o044) >> 2),
                    Some(false) if found & 0o100 != 0 => found & !0o111,
                    _ => found,
                };
                match private {
                    Some(allowed) => mode & (allowed | !0o077),
                    None => mode,
                }
            }
        }
    }
}

impl Wanted {
    const fn plain(item: Item) -> Self {
        Self { item, file: None, permissions: Permissions::UNKNOWN, modified_ns: None }
    }
}

impl Tree {
    /// The primary path of the file at `path`, if `path` is a hard link to it.
    pub(super) fn first_name(&self, path: &str, wanted: &Wanted) -> Option<&str> {
        self.names[wanted.file?].as_deref().filter(|first| *first != path)
    }

    /// Whether the tree has something at `path`, or a file or link in the place of a folder above it.
    pub(super) fn reaches(&self, path: &str) -> bool {
        self.displacer(path).is_some()
    }

    /// The path of the entry by which the tree [reaches](Self::reaches) `path`.
    pub(super) fn displacer<'a>(&self, path: &'a str) -> Option<&'a str> {
        let mut nearest = path;
        while !nearest.is_empty() && !self.wanted.contains_key(nearest) {
            nearest = parent(nearest);
        }
        (nearest == path || self.wanted[nearest].item != Item::Folder).then_some(nearest)
    }

    /// Adds an entry. `None` if its path is taken.
    fn add(&mut self, path: &str, wanted: Wanted) -> Option<()> {
        if let Some(file) = wanted.file {
            self.names[file].get_or_insert_with(|| path.to_owned());
        }
        self.wanted.insert(path.to_owned(), wanted).is_none().then_some(())
    }

    /// Adds the folders above all entries. `None` if a file or a link has the path of one.
    fn add_folders(&mut self) -> Option<()> {
        let mut folders: Vec<String> =
            folders_of(self.wanted.keys().map(String::as_str)).into_iter().map(str::to_owned).collect();
        if self.wanted.len() != 1 || !self.wanted.contains_key("") {
            folders.push(String::new());
        }
        for folder in folders {
            if self.wanted.entry(folder).or_insert(Wanted::plain(Item::Folder)).item != Item::Folder {
                return None;
            }
        }
        Some(())
    }

    /// Gives the folders and links their modes and dates.
    fn describe(&mut self, location: &FolderLocation, attributes: &Attributes) {
        let top = attributes.top_mode.map(|mode| ("", mode));
        for (path, mode) in attributes.private_folders.iter().map(|(path, mode)| (path.as_str(), *mode)).chain(top) {
            if let Some(wanted) = self.other_than_file(location, path) {
                wanted.permissions = Permissions::Rough { is_program: None, private: Some(mode) };
            }
        }
        for (path, mode, modified_ns) in &attributes.exact_entries {
            let Some(wanted) = self.other_than_file(location, path) else { continue };
            wanted.modified_ns = Some(*modified_ns);
            if attributes.pushed {
                wanted.permissions = Permissions::Exact(mode & MODE_BITS);
            } else if is_private(*mode) {
                wanted.permissions = Permissions::Rough { is_program: None, private: Some(*mode) };
            }
        }
    }

    fn other_than_file(&mut self, location: &FolderLocation, in_package: &str) -> Option<&mut Wanted> {
        self.wanted.get_mut(location.path(in_package)?).filter(|wanted| wanted.file.is_none())
    }
}

/// The tree of the transfer with `receipt` at `location`. `None` if its link list is not valid, or its paths contradict
/// each other.
pub(in crate::transaction) fn build(
    location: &FolderLocation,
    receipt: &Receipt,
    made: &GeneratedFiles,
) -> Option<Tree> {
    let manifest = &receipt.manifest;
    let none = Attributes::default();
    let attributes = receipt.attributes.as_ref().unwrap_or(&none);
    let files = files(receipt, attributes);
    let mut tree = Tree { wanted: BTreeMap::new(), names: vec![None; files.len()] };
    for (index, (file, wanted)) in manifest.files().iter().zip(&files).enumerate() {
        let path = file.path.as_str();
        if let Some(folder) = manifest.empty_folder(index) {
            tree.add(location.path(folder)?, Wanted::plain(Item::Folder))?;
        } else if path != VERSION_FILE && below(path, LINKS_DIR).is_none() {
            tree.add(location.path(path)?, wanted.clone())?;
        }
    }
    let links = if made.link_list.is_empty() { LinkList::default() } else { LinkList::decode(&made.link_list)? };
    for (path, link) in links.0 {
        let wanted = match link {
            Link::Folder => Wanted::plain(Item::Folder),
            Link::Symbolic(text) => Wanted::plain(Item::Link(text)),
            Link::Hard(file) => files[manifest.files().binary_search_by(|it| it.path.cmp(&file)).ok()?].clone(),
        };
        tree.add(location.path(&path)?, wanted)?;
    }
    tree.add_folders()?;
    tree.describe(location, attributes);
    Some(tree)
}

/// The entry for each file of the manifest.
pub(super) fn files(receipt: &Receipt, attributes: &Attributes) -> Vec<Wanted> {
    let private: BTreeMap<u32, u32> = attributes.private_files.iter().copied().collect();
    let mut exact = attributes.exact_modes();
    let mut files = Vec::new();
    for (index, file) in receipt.manifest.files().iter().enumerate() {
        let permissions = match exact.next().flatten() {
            Some(mode) if attributes.pushed => Permissions::Exact(mode & MODE_BITS),
            _ => Permissions::Rough {
                is_program: Some(file.mode == MODE_PROGRAM),
                private: private.get(&(index as u32)).copied(),
            },
        };
        let modified_ns = attributes.modified_ns.get(index).copied().flatten();
        files.push(Wanted { item: Item::File(file.size, file.root), file: Some(index), permissions, modified_ns });
    }
    files
}
