//! The part of a plan that makes an [exact](crate::options::TransferOptions::exact) copy: it also removes what no
//! transfer has put into the received folder, and what users have changed there.
//!
//! A received folder is one that `banyan send` keeps up to date. Its *record* lists what was sent, and its *top* is its root.

use std::collections::BTreeSet;

use super::{Entry, TransactionError, inner_folder_of, plan::Planner, removals::is_spared, survey::stat};
use crate::{
    changes::Item,
    link_list::is_taken,
    manifest::FILES_MAX,
    path::fold,
    store::{Kind, Status, Store, StoreError, TREE_DEPTH_MAX, parent, path_of},
};

/// The state of a search for paths that were not sent.
struct Search<'a> {
    /// The path of the sender's folder in the manifest.
    source: &'a str,
    /// The paths whose removal is planned already.
    planned: BTreeSet<String>,
}

impl<S: Store> Planner<'_, S> {
    /// Plans to remove all that is on the disk and is neither sent, excluded nor kept on record.
    pub(super) fn plan_exact(&mut self, source: &str) -> Result<(), TransactionError> {
        // Remove nothing if the sender could not read a path: a file may have been renamed to it.
        if !self.options.exact || self.options.unread().next().is_some() {
            return Ok(());
        }
        self.steps.is_exact = true;
        let top = self.inspector.location.path(source).unwrap_or_default();
        let Some(seen) = self.seen.get(top) else { return Ok(()) };
        let search = Search { source, planned: self.steps.removals.iter().map(|(path, _)| path.clone()).collect() };
        self.search(&search, top, &seen)?;
        self.steps.removals.sort_by(|(one, _), (other, _)| other.cmp(one));
        Ok(())
    }

    /// Plans the removals at and below `path`, where `seen` is. Returns whether `path` itself is removed.
    fn search(&mut self, search: &Search<'_>, path: &str, seen: &Status) -> Result<bool, TransactionError> {
        let is_folder = seen.found.kind == Kind::Dir;
        let is_wanted = self.tree.get(path).map(|wanted| (wanted.item == Item::Folder) == is_folder);
        // The update itself removes the hidden files of a former package.
        let is_marker = self.steps.has_markers && parent(path).is_empty() && is_taken(path);
        if is_wanted.is_none()
            && (is_marker
                || inner_folder_of(self.inner, path).is_some()
                || is_spared(self.inspector.location, (self.options, search.source), path, is_folder))
        {
            return Ok(false);
        }
        let is_emptied = !is_folder || self.search_folder(search, path)?;
        if is_wanted == Some(true) || !is_emptied || self.entries.contains(path) {
            return Ok(false);
        }
        if !search.planned.contains(path) {
            self.plan_unsent(path, seen)?;
        }
        Ok(true)
    }

    /// Searches the folder `path`. Returns whether all its contents are removed.
    fn search_folder(&mut self, search: &Search<'_>, path: &str) -> Result<bool, TransactionError> {
        let (store, place) = (self.inspector.store, self.inspector.location.place(path));
        if !(self.inspector.progress)(0) {
            return Err(TransactionError::Cancelled);
        }
        if place.split('/').count() > TREE_DEPTH_MAX {
            return Err(StoreError::TooMuch(place, TREE_DEPTH_MAX as u64, "nested folders").into());
        }
        let names = match store.list(&place) {
            Ok(names) => names,
            // Its removal fails, and says why.
            Err(_) if !self.tree.contains(path) => return Ok(true),
            Err(error) => return Err(error.into()),
        };
        let listed: BTreeSet<String> = names.iter().map(|entry| path_of(path, &entry.name)).collect();
        let unknown = listed.iter().map(String::as_str).filter(|inner| !self.tree.contains(inner));
        let folded = self.tree.spellings(&path_of(path, ""), unknown);
        let mut is_emptied = true;
        for mut inner in listed.iter().map(String::as_str) {
            // A disk that ignores case lists a sent path under the spelling that it had first.
            if let Some(sent) = folded.get(&fold(inner))
                && parent(sent) == path
                && !listed.contains(sent)
                && self.seen.contains(sent)
            {
                inner = sent;
            }
            let seen = match self.seen.get(inner) {
                Some(seen) => Some(seen),
                None => stat(store, &self.inspector.location.place(inner))?,
            };
            if let Some(seen) = seen {
                is_emptied &= self.search(search, inner, &seen)?;
            }
        }
        Ok(is_emptied)
    }

    fn plan_unsent(&mut self, path: &str, seen: &Status) -> Result<(), TransactionError> {
        if self.steps.unsent.len() == FILES_MAX {
            let top = self.inspector.location.top.clone();
            return Err(StoreError::TooMuch(top, FILES_MAX as u64, "files to remove").into());
        }
        // Its content does not matter, so it is not read.
        let item = if seen.found.kind == Kind::Dir { Item::Folder } else { Item::Link(String::new()) };
        self.push_removal(path, Entry::new(item, None));
        self.steps.unsent.insert(path.to_owned());
        if !self.seen.contains(path) {
            self.unsent_seen.insert(path.to_owned(), *seen);
        }
        Ok(())
    }
}
