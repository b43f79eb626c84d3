//! Keeps the files that a new version shares with the folder that it replaces, as hard links. Such a file stays the same
//! file for programs that have it open, and takes no additional space.
//!
//! A linked file is still the user's to change, so nothing is ever written to it. Its pieces are not in the journal, and
//! a download that is opened again removes the link. On a disk without hard links the pieces are copied like any others.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Audit, Library, TransactionError, Work,
    download::is_version_file,
    inventory::{self, Written},
};
use crate::{
    attributes::Attributes,
    manifest::{MODE_PROGRAM, Manifest},
    store::{Kind, Store, StoreError, parent, path_of, remove_tree, sync_dirs},
};

impl<S: Store> Library<S> {
    /// The indices of the files of `manifest` that seem to be in the fetched folder `name` already, by their size and
    /// time. A file whose private mode differs in `attributes` is not among them.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn unchanged(
        &self,
        name: &str,
        manifest: &Manifest,
        attributes: Option<&Attributes>,
    ) -> Result<Vec<usize>, TransactionError> {
        let Some(receipt) = self.owned(name)?.and(self.receipt(name)?) else { return Ok(Vec::new()) };
        let private = |manifest: &Manifest, attributes: Option<&Attributes>| -> BTreeMap<_, _> {
            let files = attributes.into_iter().flat_map(|attributes| attributes.private_files.iter());
            files
                .filter_map(|(index, mode)| Some((manifest.files().get(*index as usize)?.path.clone(), *mode)))
                .collect()
        };
        let (before, after) = (private(&receipt.manifest, receipt.attributes.as_ref()), private(manifest, attributes));
        let mut unchanged = Vec::new();
        for written in inventory::read(&self.store, name)?.unwrap_or_default() {
            let path = &written.file.path;
            let Ok(index) = manifest.files().binary_search_by(|file| file.path.cmp(path)) else { continue };
            let file = &manifest.files()[index];
            let is_same = receipt.manifest.file(path) == Some(file) && before.get(path) == after.get(path);
            if is_same
                && !is_version_file(file)
                && let Some(found) = inventory::look(&self.store, &path_of(name, path.as_str()))?
                && written.matches(&found) != Some(false)
                && (found.executable || file.mode != MODE_PROGRAM)
            {
                unchanged.push(index);
            }
        }
        Ok(unchanged)
    }

    /// Replaces the file `to` by a hard link to `from`. Returns `false` if the disk makes no link, and `to` stays.
    pub(super) fn link_over(&self, work: &Work, from: &str, to: &str) -> Result<bool, StoreError> {
        let link = work.probe();
        remove_tree(&self.store, &link)?;
        if self.store.hard_link(from, &link).is_err() {
            return Ok(false);
        }
        self.store.rename(&link, to).map(|()| true)
    }

    /// Whether each of the `linked` paths is still one file in the folders `old` and `new`, and intact by the `audit`
    /// of `old`.
    pub(super) fn are_links_intact(
        &self,
        (old, new): (&str, &str),
        linked: &BTreeSet<&str>,
        audit: Option<&Audit>,
    ) -> Result<bool, StoreError> {
        for path in linked {
            let look = |dir| inventory::look(&self.store, &path_of(dir, path));
            if look(old)? != look(new)? {
                return Ok(false);
            }
        }
        let differs = |audit: &Audit| audit.changed.iter().chain(&audit.edited).any(|path| linked.contains(&**path));
        Ok(linked.is_empty() || audit.is_some_and(|audit| !differs(audit)))
    }

    /// Replaces each file that was just unpacked into `new` by a link to the file of the installation `old`, if both
    /// have the same content, mode and date. The inventory of `old` must be up to date. The result is durable.
    pub(super) fn link_installed(&self, work: &Work, old: &str, new: &str) -> Result<(), StoreError> {
        let Some(before) = inventory::read(&self.store, old)? else { return Ok(()) };
        let before: BTreeMap<_, &Written> = before.iter().map(|written| (&written.file.path, written)).collect();
        let mut linked = Vec::new();
        for fresh in inventory::read(&self.store, new)?.unwrap_or_default() {
            let Some(written) = before.get(&fresh.file.path).filter(|written| written.file == fresh.file) else {
                continue;
            };
            let [from, to] = [old, new].map(|dir| path_of(dir, fresh.file.path.as_str()));
            let Some(found) = inventory::look(&self.store, &from)?.filter(|found| found.kind == Kind::File) else {
                continue;
            };
            let is_same = written.matches(&found) == Some(true)
                && fresh.matches(&found) == Some(true)
                && self.store.mode(&from)? == self.store.mode(&to)?;
            if is_same {
                if !self.link_over(work, &from, &to)? {
                    break;
                }
                linked.push(to);
            }
        }
        sync_dirs(&self.store, new, linked.iter().map(|path| parent(path)))
    }
}
