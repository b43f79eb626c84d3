//! Rebuilds the manifest of a fetched folder that has no receipt, from its files and the package id in its marker file.
//!
//! Users may have added files since the fetch, so this module guesses which files belong to the package. Each guess is
//! checked against the id, so a manifest that is found is always the right one.

use banyan_gossip::sort;

use crate::{
    manifest::{FILES_MAX, FileEntry, MODE_FILE, MODE_PROGRAM, Manifest, PackageId},
    path::PackagePath,
    scan::{Found, Index, ScanError, hash_file, kept_modes},
    store::{Kind, Store, TREE_DEPTH_MAX, path_of},
};

/// Limit on the total number of files over all guesses: about a second of work.
const EFFORT_MAX: usize = 400_000;
/// Maximum number of uncertain files and folders. Every combination of them is tried.
const UNCERTAIN_MAX: usize = 10;

/// Finds the manifest with the id `package` among the files in `dir`, which were fetched at `fetched_ns`. `None` if
/// files of the package are changed or missing, or cannot be distinguished from the user's. The other arguments are
/// those of [`scan`](crate::scan::scan).
///
/// # Errors
/// [`ScanError`].
pub fn rebuild_manifest<S: Store>(
    store: &S,
    dir: &str,
    (package, fetched_ns): (PackageId, i128),
    index: &mut Index,
    now_ns: i128,
    mut progress: impl FnMut(u64) -> bool,
) -> Result<Option<Manifest>, ScanError> {
    let (mut files, mut folders) = (Vec::new(), Vec::new());
    list(store, dir, "", &mut files, &mut folders)?;
    let modes = kept_modes(store, dir, &files)?;
    if let Some(kept) = modes.as_ref().filter(|kept| kept.id() == package) {
        return Ok(Some(kept.clone()));
    }
    // Sort by age: first files that a user has copied here with their old dates, then the package, then later additions.
    sort::by_key(&mut files, |file| file.metadata.modified_ns);
    let fetched = files.partition_point(|file| file.metadata.modified_ns <= fetched_ns);
    let mut entries = Vec::with_capacity(files.len());
    for file in &files {
        let mode = if file.metadata.executable { MODE_PROGRAM } else { MODE_FILE };
        entries.push(FileEntry::new(
            file.path.clone(),
            mode,
            hash_file(store, dir, file, index, now_ns, &mut progress)?,
        ));
    }
    // Each guess is (range of files, thorough). A thorough guess tries every combination of empty folders;
    // other guesses try only all of them and none.
    let likely = [(0..fetched, false), (0..entries.len(), false), (0..fetched, true)];
    let without_oldest = (1..fetched).map(|first| (first..fetched, false));
    let mut effort = EFFORT_MAX.max(8 * entries.len());
    for (range, thorough) in likely.into_iter().chain(without_oldest) {
        let guess = &entries[range];
        let empty = empty_folders(guess, &folders);
        let doubtful = empty.len().min(if thorough { UNCERTAIN_MAX } else { 1 });
        for choice in 0..1usize << doubtful {
            let is_in = |at: usize| if thorough { at >= doubtful || (choice >> at) & 1 == 1 } else { choice == 0 };
            let chosen = empty.iter().enumerate().filter(|(at, _)| is_in(*at)).map(|(_, entry)| entry);
            let manifest = Manifest::new(guess.iter().chain(chosen).cloned().collect());
            if let Some(manifest) = manifest.ok().filter(|manifest| manifest.id() == package) {
                return Ok(Some(manifest));
            }
            effort = effort.saturating_sub(guess.len() + folders.len() + 1);
            if effort == 0 {
                return Ok(None);
            }
        }
    }
    Ok(None)
}

/// Placeholder entries for the `folders` that contain none of `files`, in the order of `folders`.
fn empty_folders(files: &[FileEntry], folders: &[(i128, String)]) -> Vec<FileEntry> {
    let mut paths: Vec<&str> = files.iter().map(|file| file.path.as_str()).collect();
    sort::ascending(&mut paths);
    let is_empty = |folder: &str| {
        let prefix = format!("{folder}/");
        paths.get(paths.partition_point(|path| **path < *prefix)).is_none_or(|path| !path.starts_with(&prefix))
    };
    folders.iter().filter(|(_, folder)| is_empty(folder)).filter_map(|(_, it)| FileEntry::empty_folder(it)).collect()
}

/// Collects the `files` that could belong to a package, and the `folders` that could be its empty folders. The folders
/// are sorted newest first. Links and invalid names are skipped, since they must be the user's.
fn list<S: Store>(
    store: &S,
    top: &str,
    below: &str,
    files: &mut Vec<Found>,
    folders: &mut Vec<(i128, String)>,
) -> Result<(), ScanError> {
    let dir = if below.is_empty() { top.to_owned() } else { path_of(top, below) };
    if below.split('/').count() > TREE_DEPTH_MAX || files.len() + folders.len() > 2 * FILES_MAX {
        return Err(ScanError::TooMuch(dir, 2 * FILES_MAX, "files and folders"));
    }
    for entry in store.list(&dir)?.into_iter().filter(|entry| entry.nameable) {
        let Some(path) = PackagePath::new(&path_of(below, &entry.name)).ok().filter(|path| !path.is_reserved()) else {
            continue;
        };
        let place = path_of(&dir, &entry.name);
        match store.metadata(&place)? {
            Some(metadata) if metadata.kind == Kind::File => files.push(Found { path, place, metadata }),
            Some(metadata) if metadata.kind == Kind::Dir => {
                let before = folders.len();
                list(store, top, path.as_str(), files, folders)?;
                if folders.len() == before {
                    folders.push((metadata.modified_ns, path.into()));
                }
            }
            _ => {}
        }
    }
    if below.is_empty() {
        sort::by(folders, |a, b| b.cmp(a));
    }
    Ok(())
}
