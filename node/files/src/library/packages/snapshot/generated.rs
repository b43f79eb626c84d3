//! What a snapshot has beside the listed files: the version file, the link list, and the files that stand for empty folders.

use std::collections::{BTreeMap, BTreeSet};

use banyan_library::{
    LINK_LIST, Link, LinkList,
    manifest::{FileEntry, MODE_FILE},
    path::PackagePath,
    piece::FileHasher,
    version_file::VERSION_FILE,
};
use bytes::Bytes;

use super::listing::{Listing, Unread};

/// The parts of a snapshot that follow from its listing, without reading a file.
pub(super) struct Generated {
    /// The manifest's entries for `made` and for the empty folders, sorted by path.
    pub(super) entries: Vec<FileEntry>,
    /// The paths and contents of the version file and the link list.
    pub(super) made: Vec<(&'static str, Bytes)>,
    /// The encoded link list; empty if there are no links.
    pub(super) link_list: Bytes,
    /// The paths from the source that are not sent, sorted, each with the reason.
    pub(super) skipped: Vec<(String, String)>,
}

impl Generated {
    /// The parts for `listing` without the `unread` files, which are given by their indices.
    pub(super) fn new(listing: &Listing, version_file: &str, unread: &BTreeMap<usize, Unread>) -> Self {
        let (links, skipped) = without_unread(listing, unread);
        let link_list = if links.0.is_empty() { Bytes::new() } else { links.encode().into() };
        let mut made = vec![(VERSION_FILE, Bytes::from(version_file.to_owned()))];
        made.extend((!link_list.is_empty()).then(|| (LINK_LIST, link_list.clone())));
        let read = listing.files.iter().enumerate().filter(|(index, _)| !unread.contains_key(index));
        let paths = read.map(|(_, file)| file.in_package).chain(made.iter().map(|(path, _)| *path));
        let mut entries = empty_folders(listing, paths);
        for (path, bytes) in &made {
            let mut hasher = FileHasher::new();
            hasher.update(bytes);
            entries.push(FileEntry::new(
                PackagePath::new(path).expect("the name is valid"),
                MODE_FILE,
                hasher.finish(),
            ));
        }
        entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Self { entries, made, link_list, skipped }
    }
}

/// The links of `listing` without the names of the `unread` files. Also returns all that is skipped, sorted.
fn without_unread(listing: &Listing, unread: &BTreeMap<usize, Unread>) -> (LinkList, Vec<(String, String)>) {
    let unread = unread.iter().map(|(index, why)| (listing.files.at(*index), why));
    let mut skipped: BTreeMap<String, String> = listing.skipped.iter().cloned().collect();
    skipped.extend(unread.clone().map(|(file, why)| (file.path.to_owned(), why.to_string())));
    let unread: BTreeMap<&str, &Unread> = unread.map(|(file, why)| (file.in_package, why)).collect();
    let mut links = LinkList::default();
    for (path, link) in &listing.links.0 {
        if let Link::Hard(file) = link
            && let Some(why) = unread.get(file.as_str())
        {
            let from_source = path.strip_prefix(&listing.place).unwrap_or(path).trim_start_matches('/');
            skipped.insert(from_source.to_owned(), why.to_string());
        } else {
            links.0.push((path.clone(), link.clone()));
        }
    }
    (links, skipped.into_iter().collect())
}

/// The entries that stand for the folders of `listing` that hold none of the `files`, and no folder.
fn empty_folders<'a>(listing: &'a Listing, files: impl Iterator<Item = &'a str>) -> Vec<FileEntry> {
    let folders = || listing.folders.iter().filter(|folder| folder.is_plain).map(|folder| folder.path.as_str());
    let (mut filled, mut last) = (BTreeSet::new(), None);
    for (parent, _) in files.chain(folders()).filter_map(|path| path.rsplit_once('/')) {
        // Most files are in the same folder as the one before.
        if last.replace(parent) != Some(parent) {
            filled.insert(parent);
        }
    }
    folders().filter(|folder| !filled.contains(folder)).filter_map(FileEntry::empty_folder).collect()
}
