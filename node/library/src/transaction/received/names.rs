//! The paths that the files of a manifest have in a received folder, from its *top* (its root).
//!
//! Nearly every file is *plain*: it has the path that the manifest gives it. What is known of such a file is kept by its index
//! in the manifest, so that its path and its hash are stored only once. Only the other paths need maps.

use std::{
    collections::BTreeMap,
    iter,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use super::tree::below;
use crate::{changes::Item, link_list::LINKS_DIR, manifest::Manifest, shared::SharedStr, version_file::VERSION_FILE};

/// The primary path of each file of a manifest. A file's other paths are hard links to that one.
#[derive(Debug, Clone)]
pub(in crate::transaction) struct Names {
    manifest: Arc<Manifest>,
    /// The files that lie at or below the top.
    inside: Range<usize>,
    /// The length of what their paths in the manifest have before those from the top.
    prefix_bytes: usize,
    /// The primary paths of the files that are not plain. These come from the link list.
    pub(super) listed: BTreeMap<usize, String>,
    /// The position of the last search. Most searches come in order, and then take one or two comparisons.
    last: Arc<AtomicUsize>,
}

/// Whether `file` of `manifest` keeps its path: it is not generated, and stands neither for a folder nor for another name.
pub(super) fn is_plain(manifest: &Manifest, file: usize) -> bool {
    let path = manifest.files()[file].path.as_str();
    path != VERSION_FILE && below(path, LINKS_DIR).is_none() && manifest.empty_folder(file).is_none()
}

impl Names {
    /// The names of the plain files of `manifest`, whose path `inner` stands for the top.
    pub(in crate::transaction) fn new(manifest: &Arc<Manifest>, inner: &str) -> Self {
        let files = manifest.files();
        let first_from = |from: &str| files.partition_point(|file| file.path.as_str() < from);
        let (inside, prefix_bytes) = match files.binary_search_by(|file| file.path.as_str().cmp(inner)) {
            Ok(single) => (single..single + 1, inner.len()),
            Err(_) if inner.is_empty() => (0..files.len(), 0),
            // The digit follows the slash in ASCII.
            Err(_) => (first_from(&format!("{inner}/"))..first_from(&format!("{inner}0")), inner.len() + 1),
        };
        Self { inside, prefix_bytes, ..Self::none(manifest) }
    }

    /// No file of `manifest` has a name.
    pub(super) fn none(manifest: &Arc<Manifest>) -> Self {
        let manifest = Arc::clone(manifest);
        Self { manifest, inside: 0..0, prefix_bytes: 0, listed: BTreeMap::new(), last: Arc::default() }
    }

    pub(super) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// The content of `file`.
    pub(super) fn item(&self, file: usize) -> Item {
        let file = &self.manifest.files()[file];
        Item::File(file.size, file.root)
    }

    /// The primary path of `file`.
    pub(super) fn get(&self, file: usize) -> Option<&str> {
        self.plain(file).or_else(|| Some(self.listed.get(&file)?))
    }

    /// Each file that has a primary path, with that.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &str)> {
        (0..self.manifest.files().len()).filter_map(|file| Some((file, self.get(file)?)))
    }

    /// The path of `file`, if that is plain.
    pub(super) fn plain(&self, file: usize) -> Option<&str> {
        (self.inside.contains(&file) && is_plain(&self.manifest, file)).then(|| self.path(file))
    }

    /// The plain files whose paths begin with `prefix`, in order.
    pub(super) fn plain_with<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, usize)> + Clone {
        let files = (self.position(prefix)..self.inside.end).filter_map(|file| Some((self.plain(file)?, file)));
        files.take_while(move |(path, _)| path.starts_with(prefix))
    }

    /// The plain file at `path`.
    pub(super) fn find(&self, path: &str) -> Option<usize> {
        let file = self.position(path);
        (self.plain(file)? == path).then_some(file)
    }

    /// `path`, without a copy if it is that of a plain file.
    pub(super) fn share(&self, path: &str) -> SharedStr {
        match self.find(path) {
            Some(file) => self.manifest.files()[file].path.shared().after(self.prefix_bytes),
            None => path.into(),
        }
    }

    fn path(&self, file: usize) -> &str {
        &self.manifest.files()[file].path.as_str()[self.prefix_bytes..]
    }

    /// The index of the first file inside whose path does not sort before `path`.
    fn position(&self, path: &str) -> usize {
        let last = self.last.load(Ordering::Relaxed);
        let near = [last, last + 1].into_iter().find(|file| self.inside.contains(file) && self.path(*file) == path);
        let position = near.unwrap_or_else(|| {
            let files = &self.manifest.files()[self.inside.clone()];
            self.inside.start + files.partition_point(|file| &file.path.as_str()[self.prefix_bytes..] < path)
        });
        self.last.store(position, Ordering::Relaxed);
        position
    }
}

/// Merges the `plain` files with those of the `others` whose paths begin with `prefix`, in the order of their paths.
pub(super) fn merge<'a, V: Clone>(
    plain: impl Iterator<Item = (&'a str, V)>,
    others: &'a BTreeMap<String, V>,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a str, V)> {
    let others = others.range(prefix.to_owned()..).take_while(move |(path, _)| path.starts_with(prefix));
    let (mut plain, mut others) = (plain.peekable(), others.peekable());
    iter::from_fn(move || {
        let next = plain.peek().map(|(path, _)| *path);
        match others.next_if(|(path, _)| next.is_none_or(|next| path.as_str() < next)) {
            Some((path, value)) => Some((path.as_str(), value.clone())),
            None => plain.next(),
        }
    })
}
