//! Carries out the [link list](crate::link_list) of a sending, and gives its folders and links their modes and dates.
//!
//! Links are made in `new/` before the commit. The store follows no link, so none can lead a later one out of the folder.

use std::collections::BTreeSet;

use super::{Library, Listing, TransactionError, Work, inventory::look, layout};
use crate::{
    attributes::{Attributes, folders_of},
    changes::Changes,
    link_list::{LINK_LIST, LINK_LIST_BYTES_MAX, Link, LinkList},
    manifest::Manifest,
    sending,
    sentinel::{SENTINEL, SENTINEL_BYTES_MAX},
    store::{
        Kind, Metadata, Store, StoreError, create_dirs, glance, parent, path_of, read_all, remove_tree, sync_dirs,
        walk, write_new,
    },
    unpack::UnpackError,
};

/// The link list of the package in `dir`; empty if that is no sending or has none. `None` if it is damaged.
pub(super) fn read<S: Store>(store: &S, dir: &str) -> Result<Option<LinkList>, StoreError> {
    let file = |path, bytes_max: usize| match read_all(store, &path_of(dir, path), bytes_max as u64) {
        Err(StoreError::WrongKind(..) | StoreError::TooMuch(..)) => Ok(Some(Vec::new())),
        bytes => bytes,
    };
    match file(LINK_LIST, LINK_LIST_BYTES_MAX)? {
        Some(bytes) if file(SENTINEL, SENTINEL_BYTES_MAX)?.is_some_and(|text| sending::is_sentinel(&text)) => {
            Ok(LinkList::decode(&bytes))
        }
        _ => Ok(Some(LinkList::default())),
    }
}

/// Whether `path` in `dir` is what `link` says.
pub(super) fn is_there<S: Store>(store: &S, dir: &str, path: &str, link: &Link) -> Result<bool, StoreError> {
    let place = path_of(dir, path);
    let Some(found) = look(store, &place)? else { return Ok(false) };
    Ok(match link {
        Link::Folder => found.kind == Kind::Dir,
        Link::Symbolic(text) => found.kind == Kind::Other && store.link_text(&place)?.as_ref() == Some(text),
        Link::Hard(file) => found.kind == Kind::File && look(store, &path_of(dir, file.as_str()))? == Some(found),
    })
}

impl<S: Store> Library<S> {
    /// Makes the links of the complete download in `work`, durably. Fails with all names that the disk cannot hold.
    pub(super) fn make_links(
        &self,
        work: &Work,
        manifest: &Manifest,
        attributes: Option<&Attributes>,
    ) -> Result<(), TransactionError> {
        let refused = |reason: String| UnpackError::Archive { path: work.name.clone(), reason };
        let (store, new) = (&self.store, work.fresh());
        let list = read(store, &new)?.filter(|list| list.fits(manifest));
        let LinkList(links) = list.ok_or_else(|| refused("its list of links is not valid".to_owned()))?;
        if links.is_empty() {
            return Ok(());
        }
        write_new(store, &work.has_links(), b"")?;
        store.sync_dir(&work.dir)?;
        let (mut unheld, mut dirs) = (Listing::default(), BTreeSet::new());
        for (path, link) in &links {
            let place = path_of(&new, path);
            let made = create_dirs(store, parent(&place)).and_then(|()| match link {
                Link::Folder => store.create_dir(&place),
                Link::Symbolic(text) => store.symbolic_link(text, &place),
                Link::Hard(file) => store.hard_link(&path_of(&new, file.as_str()), &place),
            });
            match made {
                Err(error @ StoreError::Full(_)) => return Err(error.into()),
                Err(_) => unheld.push_fault(path),
                Ok(()) => drop(dirs.insert(parent(&place).to_owned())),
            }
        }
        if let Some(reason) = unheld.after("this disk cannot hold these links or names:") {
            return Err(refused(reason).into());
        }
        // Private folders must be so before the package is in place.
        let folders: BTreeSet<&str> =
            links.iter().filter(|(_, link)| *link == Link::Folder).map(|(path, _)| &**path).collect();
        for (path, mode, _) in
            attributes.iter().flat_map(|it| &it.exact_entries).filter(|(path, ..)| folders.contains(&**path))
        {
            store.restrict(&path_of(&new, path), *mode)?;
        }
        Ok(sync_dirs(store, &new, dirs.iter().map(String::as_str))?)
    }

    /// Removes the links that an unfinished commit has left in the download in `work`, whose files are `staged`.
    pub(super) fn remove_stale_links(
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

    /// Whether the package in the folder `name` has all links of its list, and the empty folders of its `manifest`.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    #[doc(hidden)]
    pub fn has_its_links(&self, name: &str, manifest: &Manifest) -> Result<bool, TransactionError> {
        layout::check_name(name)?;
        let Some(LinkList(links)) = read(&self.store, name)? else { return Ok(false) };
        let empty = (0..manifest.files().len()).filter_map(|file| Some((manifest.empty_folder(file)?, &Link::Folder)));
        for (path, link) in links.iter().map(|(path, link)| (&**path, link)).chain(empty) {
            if !is_there(&self.store, name, path, link)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Gives the sending in the folder `name` the exact modes, and its folders and links the dates, that `attributes`
    /// has. This comes after the renames of a commit, which change the dates of folders, and is not synced. The owner keeps
    /// the rights that the library needs to serve and to replace the package. Returns how many modes have changed.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    #[doc(hidden)]
    pub fn apply_exact(
        &self,
        name: &str,
        manifest: &Manifest,
        attributes: &Attributes,
    ) -> Result<Changes, TransactionError> {
        layout::check_name(name)?;
        let (store, mut changes) = (&self.store, Changes::default());
        let set_mode = |place: &str, mode: u32| match store.mode(place)? {
            Some(found) if found != mode & 0o777 => store.set_mode(place, mode & 0o777).map(|()| 1),
            _ => Ok(0),
        };
        let seen = glance(store, name, manifest.files().iter().map(|file| file.path.as_str()));
        for ((file, mode), seen) in manifest.files().iter().zip(attributes.exact_modes()).zip(seen) {
            if let Some(mode) = mode.filter(|mode| mode & 0o100 == file.mode & 0o100)
                && seen.is_none_or(|(_, found)| found != mode | 0o400)
            {
                changes.changed += set_mode(&path_of(name, file.path.as_str()), mode | 0o400)?;
            }
        }
        let LinkList(links) = read(store, name)?.unwrap_or_default();
        let mut own = folders_of(manifest.files().iter().map(|file| file.path.as_str()));
        own.extend(links.iter().map(|(path, _)| &**path));
        let seen = glance(store, name, attributes.exact_entries.iter().map(|(path, ..)| &**path));
        for ((path, mode, modified_ns), seen) in attributes.exact_entries.iter().zip(seen) {
            let is_right = |(found, bits): (Metadata, u32)| {
                found.modified_ns == i128::from(*modified_ns) && (found.kind != Kind::Dir || bits == mode | 0o700)
            };
            // The mode of the package's own folder is only ever restricted.
            if path.is_empty() {
                store.set_time(name, *modified_ns);
            } else if own.contains(&**path) && !seen.is_some_and(is_right) {
                let place = path_of(name, path);
                match look(store, &place)?.map(|found| found.kind) {
                    Some(Kind::Dir) => changes.folders += set_mode(&place, mode | 0o700)?,
                    Some(Kind::Other) => {}
                    Some(Kind::File) | None => continue,
                }
                store.set_time(&place, *modified_ns);
            }
        }
        Ok(changes)
    }
}
