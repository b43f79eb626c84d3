//! The [links](crate::link_list) in transfers that version 0.2.0 has put in place as packages, or has begun to.

use std::collections::BTreeSet;

use super::is_version_file;
use crate::{
    attributes::folders_of,
    link_list::{LINK_LIST, LINK_LIST_BYTES_MAX, Link, LinkList},
    store::{Kind, Store, StoreError, path_of, read_all, remove_tree, walk},
    transaction::{Library, Work, inventory::look},
    version_file::{VERSION_FILE, VERSION_FILE_BYTES_MAX},
};

/// The link list of the package in `dir`; empty if that is no transfer or has none. `None` if it is damaged.
pub(in crate::transaction) fn read<S: Store>(store: &S, dir: &str) -> Result<Option<LinkList>, StoreError> {
    let file = |path, bytes_max: usize| match read_all(store, &path_of(dir, path), bytes_max as u64) {
        Err(StoreError::WrongKind(..) | StoreError::TooMuch(..)) => Ok(Some(Vec::new())),
        bytes => bytes,
    };
    match file(LINK_LIST, LINK_LIST_BYTES_MAX)? {
        Some(bytes) if file(VERSION_FILE, VERSION_FILE_BYTES_MAX)?.is_some_and(|text| is_version_file(&text)) => {
            Ok(LinkList::decode(&bytes))
        }
        _ => Ok(Some(LinkList::default())),
    }
}

/// Whether `path` in `dir` is what `link` says.
pub(in crate::transaction) fn is_there<S: Store>(
    store: &S,
    dir: &str,
    path: &str,
    link: &Link,
) -> Result<bool, StoreError> {
    let place = path_of(dir, path);
    let Some(found) = look(store, &place)? else { return Ok(false) };
    Ok(match link {
        Link::Folder => found.kind == Kind::Dir,
        Link::Symbolic(text) => found.kind == Kind::Other && store.link_text(&place)?.as_ref() == Some(text),
        Link::Hard(file) => found.kind == Kind::File && look(store, &path_of(dir, file.as_str()))? == Some(found),
    })
}

impl<S: Store> Library<S> {
    /// Removes the links that an unfinished commit has left in the download in `work`, whose files are `staged`.
    pub(in crate::transaction) fn remove_stale_links(
        &self,
        work: &Work,
        staged: impl Iterator<Item = String>,
    ) -> Result<(), StoreError> {
        let store = &self.store;
        if store.metadata(&work.has_links())?.is_none() {
            return Ok(());
        }
        let (staged, mut dirs): (BTreeSet<String>, _) = (staged.collect(), Vec::new());
        let kept = folders_of(staged.iter().map(String::as_str));
        walk(store, &work.fresh(), &mut |path, kind| {
            match kind {
                Kind::Dir if kept.contains(path) => dirs.push((path.to_owned(), kind)),
                Kind::File if staged.contains(path) => {}
                _ => remove_tree(store, path)?,
            }
            Ok(())
        })?;
        store.sync_all(&dirs)?;
        store.remove_file(&work.has_links())
    }
}
