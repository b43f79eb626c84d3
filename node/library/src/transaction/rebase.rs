//! Moving a paused download to a newer version of its package, keeping the files that both versions share.

use std::{collections::BTreeSet, sync::Arc};

use super::{Area, Library, TransactionError, Work, download::is_version_file, layout};
use crate::{
    journal,
    manifest::Manifest,
    piece::Extent,
    store::{
        Kind, Store, StoreError, parent, path_of, read_all, remove_tree, replace_file, replace_with, sync_dirs, walk,
    },
    version_file::VERSION_FILE,
};

impl<S: Store> Library<S> {
    /// Switches a paused download, if any, to `manifest`. The extents of files that are the same in both versions stay.
    ///
    /// # Errors
    /// The package is busy, or the disk fails.
    pub fn rebase(self: &Arc<Self>, name: &str, manifest: &Manifest) -> Result<(), TransactionError> {
        let _claim = self.claim(name, "a download")?;
        let (store, work) = (&self.store, Work::new(Area::Get, name));
        if store.metadata(&work.manifest())?.is_none() {
            return Ok(());
        }
        let Some(old) = self.paused_manifest(name)? else { return Ok(self.clean(&work)?) };
        let journal = read_all(store, &work.journal(), journal::bytes_max(old.extent_count()))?.unwrap_or_default();
        let have = journal::read(old.id(), old.extent_count(), &journal);
        let new = work.fresh();
        // Remove the leftovers of an attempt to commit the old version.
        for own in [layout::INSTALLED_DIR, layout::STAGED_VERSION_FILE, VERSION_FILE] {
            remove_tree(store, &path_of(&new, own))?;
        }
        remove_tree(store, &work.attributes())?;
        let mut kept = BTreeSet::new();
        for (index, file) in old.files().iter().enumerate().filter(|(_, file)| !is_version_file(file)) {
            let same = manifest.files().binary_search_by(|other| other.path.cmp(&file.path)).ok();
            let same = same.filter(|same| manifest.files()[*same].root == file.root && file.size > 0);
            match same {
                Some(same) if old.extents_of(index).any(|extent| have.contains(Extent(extent))) => {
                    let pairs = old.extents_of(index).zip(manifest.extents_of(same));
                    kept.extend(pairs.filter(|(old, _)| have.contains(Extent(*old))).map(|(_, new)| Extent(new)));
                }
                _ => remove_tree(store, &self.staged(name, file))?,
            }
        }
        // Nothing of the old version may come back after a crash, not even an empty folder.
        let mut dirs = BTreeSet::new();
        if store.metadata(&new)?.is_some() {
            walk(store, &new, &mut |path, kind| match kind {
                Kind::Dir => match store.remove_dir(path) {
                    Ok(()) => {
                        dirs.remove(path);
                        dirs.insert(parent(path).to_owned());
                        Ok(())
                    }
                    Err(StoreError::NotEmpty(_)) => {
                        dirs.insert(path.to_owned());
                        Ok(())
                    }
                    Err(error) => Err(error),
                },
                Kind::File | Kind::Other => Ok(()),
            })?;
        }
        sync_dirs(store, &work.dir, dirs.iter().map(String::as_str))?;
        // After a crash between these two writes, the old journal does not match the new manifest and counts as empty.
        replace_with(store, &work.manifest(), |out| manifest.write(out))?;
        let mut text = journal::header(manifest.id());
        text.extend(journal::record(manifest.id(), text.len() as u64, kept));
        Ok(replace_file(store, &work.journal(), &text)?)
    }
}
