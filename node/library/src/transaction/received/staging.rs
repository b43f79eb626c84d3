//! Makes the folders of `new/` so that a downloaded file gets the group and the ACL that its folder in the received folder gives.
//!
//! The system decides both when a file is made, and a rename keeps them. So a folder of `new/` is made within its
//! counterpart in the received folder, inherits from that, and is moved to `new/` while it is empty.
//!
//! A received folder is one that `banyan send` keeps up to date, and `new/` is where its downloads are staged.

use super::{
    FolderLocation,
    survey::{is_folder_at, nearest_folder},
};
use crate::{
    attributes::folders_of,
    store::{Store, StoreError, create_dirs, parent, path_of, sync_dirs},
    transaction::Work,
};

/// Makes those folders in the `new/` of `work` that would otherwise give the wrong rights to `files`, which are paths of a
/// manifest that is to lie at `location`.
pub(in crate::transaction) fn stage_folders<'a, S: Store>(
    store: &S,
    (work, location): (&Work, &FolderLocation),
    files: impl IntoIterator<Item = &'a str>,
) -> Result<(), StoreError> {
    // A retry uses the same temporary name, and so clears away what a crash has left.
    let name = format!(".banyan-{}", &blake3::hash(work.name.as_bytes()).to_hex()[..8]);
    let top = if location.inner.is_empty() { &location.top } else { parent(&location.top) };
    let mut models = vec![(work.fresh(), nearest_folder(store, top)?.to_owned())];
    for folder in folders_of(files) {
        // A new folder inherits from the one above it, in `new/` as in the received folder.
        if let Some(place) = location.path(folder).map(|path| location.place(path))
            && is_folder_at(store, &place)?
        {
            models.push((path_of(&work.fresh(), folder), place));
        }
    }
    let mut made = Vec::new();
    for (staged, model) in &models {
        create_dirs(store, parent(staged))?;
        if store.metadata(staged)?.is_some() || store.inherits_alike(model, parent(staged)) {
            continue;
        }
        let passing = path_of(model, &name);
        let _ = store.remove_dir(&passing);
        // If the received folder is on another disk, its files are copied there, and inherit then.
        if store.create_dir(&passing).and_then(|()| store.rename(&passing, staged)).is_ok() {
            made.push(parent(staged));
        } else {
            let _ = store.remove_dir(&passing);
        }
    }
    // After a power cut, no downloaded file may turn up in the received folder.
    if made.is_empty() { Ok(()) } else { sync_dirs(store, &work.dir, made) }
}
