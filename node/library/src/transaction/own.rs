//! What users have in `local/`: saved games, settings, additions. It goes on to the version that takes the place.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::layout::INSTALLED_MARKER;
use crate::{
    path::{OWN_PREFIX, fold},
    store::{Access, Kind, Metadata, Store, StoreError, parent, path_of, read_all, remove_tree, walk, write_new},
    unpack::Unpacked,
};

/// What an install has unpacked, beside its marker.
const UNPACKED: &str = ".banyan-unpacked";
/// More than the limits of an install let come out of a package.
const UNPACKED_BYTES_MAX: u64 = 256 * 1024 * 1024;
const CHUNK_BYTES: usize = 256 * 1024;
/// Of a name that gets `.old` after it. Most systems end at 255.
const NAME_BYTES_MAX: usize = 240;
/// Is made and moved to see whether a folder can be changed.
const PROBE: &str = ".banyan-probe";

/// A file that an install has written, and when it was changed last.
#[derive(Debug, Serialize, Deserialize)]
struct Installed {
    file: Unpacked,
    /// Nanoseconds since 1970.
    modified_ns: i64,
}

fn modified_ns(metadata: &Metadata) -> i64 {
    i64::try_from(metadata.modified_ns).unwrap_or(0)
}

/// Writes down what was unpacked into `local`.
pub(super) fn remember<S: Store>(store: &S, local: &str, files: Vec<Unpacked>) -> Result<(), StoreError> {
    let installed = |file: Unpacked| {
        let metadata = store.metadata(&path_of(local, file.path.as_str()))?;
        Ok(Installed { file, modified_ns: metadata.as_ref().map_or(0, modified_ns) })
    };
    let files = files.into_iter().map(installed).collect::<Result<Vec<_>, StoreError>>()?;
    let mut bytes = Vec::new();
    ciborium::into_writer(&files, &mut bytes).expect("writing to memory does not fail");
    write_new(store, &path_of(local, UNPACKED), &bytes)
}

/// What was unpacked into `local`, by folded path, since not every disk tells cases apart; `None`: an earlier release did it, which did not write it down.
fn installed<S: Store>(store: &S, local: &str) -> Result<Option<BTreeMap<String, Installed>>, StoreError> {
    let bytes = match read_all(store, &path_of(local, UNPACKED), UNPACKED_BYTES_MAX) {
        Err(StoreError::WrongKind(..) | StoreError::TooMuch(..)) => None,
        bytes => bytes?,
    };
    let files: Option<Vec<Installed>> = bytes.and_then(|bytes| ciborium::from_reader(&bytes[..]).ok());
    Ok(files.map(|files| files.into_iter().map(|file| (fold(file.file.path.as_str()), file)).collect()))
}

/// Moves what is the user's from `old` to `new`, durably. What a crash has interrupted goes on: a file that was moved is
/// not in `old` any more.
///
/// A file that the user has changed replaces one that is the same in both versions. Beside another one it gets `.old`
/// after its name.
pub(super) fn carry_over<S: Store>(store: &S, old: &str, new: &str, again: bool) -> Result<(), StoreError> {
    let before = Before {
        files: installed(store, old)?,
        made_ns: store.metadata(&path_of(old, INSTALLED_MARKER))?.map_or(0, |marker| marker.modified_ns),
    };
    let after = installed(store, new)?.unwrap_or_default();
    let (mut dirs, mut safe) = (BTreeSet::new(), BTreeSet::new());
    walk(store, old, &mut |place, kind| {
        let path = place[old.len()..].trim_start_matches('/');
        if kind == Kind::Dir || path.to_ascii_lowercase().starts_with(OWN_PREFIX) {
            return Ok(());
        }
        let Some(metadata) = store.metadata(place)? else { return Ok(()) };
        if before.has(store, place, path, &metadata)? {
            return Ok(());
        }
        let replaces = before.file(path).zip(after.get(&fold(path))).is_some_and(|(old, new)| old.file == new.file);
        let to = free_place(store, new, path, replaces, &mut safe)?;
        store.rename(place, &to)?;
        dirs.insert(parent(&to).to_owned());
        Ok(())
    })?;
    if again {
        // What was moved before may be in any of them.
        walk(store, new, &mut |path, kind| {
            if kind == Kind::Dir {
                dirs.insert(path.to_owned());
            }
            Ok(())
        })?;
    }
    let dirs: Vec<(String, Kind)> = dirs.into_iter().map(|dir| (dir, Kind::Dir)).collect();
    store.sync_all(&dirs)
}

/// What an install has made.
struct Before {
    files: Option<BTreeMap<String, Installed>>,
    /// When it was done.
    made_ns: i128,
}

impl Before {
    fn file(&self, path: &str) -> Option<&Installed> {
        self.files.as_ref()?.get(&fold(path))
    }

    /// Whether a file is as it came out of the package.
    fn has<S: Store>(&self, store: &S, place: &str, path: &str, found: &Metadata) -> Result<bool, StoreError> {
        if found.kind != Kind::File {
            return Ok(false);
        }
        if self.files.is_none() {
            return Ok(found.modified_ns <= self.made_ns);
        }
        let Some(Installed { file, modified_ns: before }) = self.file(path).filter(|it| it.file.size == found.size)
        else {
            return Ok(false);
        };
        // A program may have written what was there before. What cannot be read stays, as the user's.
        Ok(modified_ns(found) == *before || hash(store, place).is_ok_and(|found| found == file.hash))
    }
}

fn hash<S: Store>(store: &S, path: &str) -> Result<[u8; 32], StoreError> {
    let file = store.open(path, Access::Read)?;
    let (mut hasher, mut buffer, mut offset) = (blake3::Hasher::new(), vec![0; CHUNK_BYTES], 0);
    loop {
        let read = store.read_at(&file, offset, &mut buffer)?;
        if read == 0 {
            return Ok(hasher.finalize().into());
        }
        hasher.update(&buffer[..read]);
        offset += read as u64;
    }
}

/// Where a file can go that was at `path`; makes the folders above it, durably unless they are in `safe`.
fn free_place<S: Store>(
    store: &S,
    top: &str,
    path: &str,
    replaces: bool,
    safe: &mut BTreeSet<String>,
) -> Result<String, StoreError> {
    let mut place = top.to_owned();
    for dir in parent(path).split('/').filter(|dir| !dir.is_empty()) {
        let above = std::mem::take(&mut place);
        place = free_name(store, path_of(&above, dir), |kind| kind == Kind::Dir)?;
        if !safe.contains(&place) {
            if store.metadata(&place)?.is_none() {
                store.create_dir(&place)?;
            }
            // What is moved into a folder that a crash takes back is lost.
            store.sync_dir(&above)?;
            safe.insert(place.clone());
        }
    }
    let name = path.rsplit('/').next().unwrap_or(path);
    free_name(store, path_of(&place, name), |kind| replaces && kind == Kind::File)
}

/// The path; if something else is there already, with `.old`, `.old2`, … after it.
fn free_name<S: Store>(store: &S, path: String, suits: impl Fn(Kind) -> bool) -> Result<String, StoreError> {
    let is_free = |path: &str| Ok(store.metadata(path)?.is_none_or(|metadata| suits(metadata.kind)));
    if is_free(&path)? {
        return Ok(path);
    }
    let name = path.rsplit('/').next().unwrap_or(&path);
    let kept = (0..=name.len().min(NAME_BYTES_MAX)).rev().find(|at| name.is_char_boundary(*at)).unwrap_or(0);
    let stem = &path[..path.len() - name.len() + kept];
    let mut names = (1u32..).map(|count| if count == 1 { format!("{stem}.old") } else { format!("{stem}.old{count}") });
    names
        .find_map(|name| match is_free(&name) {
            Ok(free) => free.then_some(Ok(name)),
            Err(error) => Some(Err(error)),
        })
        .expect("there is always another one")
}

/// Whether everything in `local` can be moved to the place of `probe`: it may hold folders of another user, or another
/// disk. Leaves nothing, unless it is interrupted.
pub(super) fn check_movable<S: Store>(store: &S, local: &str, probe: &str) -> Result<(), StoreError> {
    if store.metadata(local)?.is_none() {
        return Ok(());
    }
    walk(store, local, &mut |path, kind| {
        if kind != Kind::Dir {
            return Ok(());
        }
        let here = path_of(path, PROBE);
        remove_tree(store, &here)?;
        drop(store.open(&here, Access::Create)?);
        store.rename(&here, probe)
    })
}
