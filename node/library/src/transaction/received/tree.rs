//! The tree of a transfer as its user sees it, made from its manifest, its link list and its attributes.
//!
//! The manifest lists the plain files, the link list the links, and the attributes the modes and dates. The *top* is the
//! tree's root.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    GeneratedFiles, Receipt,
    names::{Names, is_plain, merge},
};
use crate::{
    attributes::{Attributes, MODE_BITS, folders_of, is_private},
    changes::Item,
    link_list::{Link, LinkList},
    manifest::MODE_PROGRAM,
    path::fold,
    store::{parent, path_of},
};

/// The location of a received folder in its library.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderLocation {
    /// The path of the received folder's *top*: a folder, or a single file.
    pub top: String,
    /// The path in the transfer's manifest that the top stands for. Empty for the package's own folder.
    pub inner: String,
}

/// The entries of a transfer, by path from the top. The empty path is the top.
#[derive(Debug)]
pub(in crate::transaction) struct Tree {
    pub(in crate::transaction) names: Names,
    attributes: Attributes,
    /// The private modes of the files that have no exact ones, by their indices in the manifest.
    private: BTreeMap<u32, u32>,
    /// The entries that are not [plain](super::names) files: folders, links and unusual names.
    pub(super) others: BTreeMap<String, Wanted>,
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
    /// The tree of only the plain files of the transfer with `receipt` at `location`.
    pub(super) fn of_plain_files(location: &FolderLocation, receipt: &Receipt) -> Self {
        let attributes = receipt.attributes.clone().unwrap_or_default();
        let is_rough = |file: u32| !attributes.pushed || attributes.exact_mode(file as usize).is_none();
        let private = attributes.private_files.iter().copied().filter(|(file, _)| is_rough(*file)).collect();
        Self { names: Names::new(&receipt.manifest, &location.inner), attributes, private, others: BTreeMap::new() }
    }

    /// The entry for the manifest's file with the index `file`.
    pub(super) fn file(&self, file: usize) -> Wanted {
        let permissions = match self.attributes.exact_mode(file) {
            Some(mode) if self.attributes.pushed => Permissions::Exact(mode & MODE_BITS),
            _ => Permissions::Rough {
                is_program: Some(self.names.manifest().files()[file].mode == MODE_PROGRAM),
                private: self.private.get(&(file as u32)).copied(),
            },
        };
        Wanted {
            item: self.names.item(file),
            file: Some(file),
            permissions,
            modified_ns: self.attributes.modified_ns(file),
        }
    }

    pub(super) fn get(&self, path: &str) -> Option<Wanted> {
        self.names.find(path).map(|file| self.file(file)).or_else(|| self.others.get(path).cloned())
    }

    /// The entry at a `path` that the tree has.
    pub(super) fn at(&self, path: &str) -> Wanted {
        self.get(path).expect("the path comes from the tree")
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        self.names.find(path).is_some() || self.others.contains_key(path)
    }

    /// All entries, sorted by path.
    pub(in crate::transaction) fn iter(&self) -> impl Iterator<Item = (&str, Wanted)> {
        self.starting_with("")
    }

    fn starting_with<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, Wanted)> {
        merge(self.names.plain_with(prefix).map(|(path, file)| (path, self.file(file))), &self.others, prefix)
    }

    /// The paths that begin with `prefix` and are [folded](fold) like one of `paths`, by their folded forms.
    pub(super) fn spellings<'a>(&self, prefix: &str, paths: impl Iterator<Item = &'a str>) -> BTreeMap<String, String> {
        let folded: BTreeSet<String> = paths.map(fold).collect();
        if folded.is_empty() {
            return BTreeMap::new();
        }
        let all = self.starting_with(prefix).map(|(path, _)| (fold(path), path));
        all.filter(|(form, _)| folded.contains(form)).map(|(form, path)| (form, path.to_owned())).collect()
    }

    /// The primary path of the file at `path`, if `path` is a hard link to it.
    pub(super) fn first_name(&self, path: &str, wanted: &Wanted) -> Option<&str> {
        self.names.get(wanted.file?).filter(|first| *first != path)
    }

    /// Whether the tree has something at `path`, or a file or link in the place of a folder above it.
    pub(super) fn reaches(&self, path: &str) -> bool {
        self.displacer(path).is_some()
    }

    /// The path of the entry by which the tree [reaches](Self::reaches) `path`.
    pub(super) fn displacer<'a>(&self, path: &'a str) -> Option<&'a str> {
        let mut nearest = path;
        while !nearest.is_empty() && !self.contains(nearest) {
            nearest = parent(nearest);
        }
        (nearest == path || self.at(nearest).item != Item::Folder).then_some(nearest)
    }

    /// Adds an entry. `None` if its path is taken.
    fn add(&mut self, path: &str, wanted: Wanted) -> Option<()> {
        if let Some(file) = wanted.file.filter(|file| self.names.get(*file).is_none()) {
            self.names.listed.insert(file, path.to_owned());
        }
        (self.names.find(path).is_none() && self.others.insert(path.to_owned(), wanted).is_none()).then_some(())
    }

    /// Adds the folders above all entries. `None` if a file or a link has the path of one.
    fn add_folders(&mut self) -> Option<()> {
        let paths = self.names.plain_with("").map(|(path, _)| path).chain(self.others.keys().map(String::as_str));
        let mut folders: Vec<String> = folders_of(paths.clone()).into_iter().map(str::to_owned).collect();
        if !paths.eq([""]) {
            folders.push(String::new());
        }
        for folder in folders {
            match self.get(&folder) {
                None => drop(self.others.insert(folder, Wanted::plain(Item::Folder))),
                Some(wanted) if wanted.item == Item::Folder => {}
                Some(_) => return None,
            }
        }
        Some(())
    }

    /// Gives the folders and links their modes and dates.
    fn describe(&mut self, location: &FolderLocation) {
        let attributes = self.attributes.clone();
        let top = attributes.top_mode.map(|mode| ("", mode));
        for (path, mode) in attributes.private_folders.iter().map(|(path, mode)| (path.as_str(), *mode)).chain(top) {
            if let Some(wanted) = self.other_than_file(location, path) {
                wanted.permissions = Permissions::Rough { is_program: None, private: Some(mode) };
            }
        }
        for (path, mode, modified_ns) in attributes.exact_entries.iter() {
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
        self.others.get_mut(location.path(in_package)?).filter(|wanted| wanted.file.is_none())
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
    let mut tree = Tree::of_plain_files(location, receipt);
    for file in 0..manifest.files().len() {
        if let Some(folder) = manifest.empty_folder(file) {
            tree.add(location.path(folder)?, Wanted::plain(Item::Folder))?;
        } else if tree.names.plain(file).is_none() && is_plain(manifest, file) {
            // It lies outside of the top.
            return None;
        }
    }
    let links = if made.link_list.is_empty() { LinkList::default() } else { LinkList::decode(&made.link_list)? };
    for (path, link) in links.0 {
        let wanted = match link {
            Link::Folder => Wanted::plain(Item::Folder),
            Link::Symbolic(text) => Wanted::plain(Item::Link(text)),
            Link::Hard(file) => tree.file(manifest.files().binary_search_by(|it| it.path.cmp(&file)).ok()?),
        };
        tree.add(location.path(&path)?, wanted)?;
    }
    tree.add_folders()?;
    tree.describe(location);
    Some(tree)
}
