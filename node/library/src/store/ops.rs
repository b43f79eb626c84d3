//! Operations composed of those of a [`Store`].

use std::{
    collections::BTreeSet,
    io::{self, Read, Seek, SeekFrom},
    ops::Range,
};

use super::{Access, Kind, Status, Store, StoreError};

/// Number of paths synced in one batch.
pub(crate) const SYNC_BATCH: usize = 4096;
/// Number of paths that are looked at in one batch.
const STATUS_BATCH: usize = 8192;
/// Deepest nesting of folders that is walked.
pub const TREE_DEPTH_MAX: usize = 256;

/// Joins `dir` and `name` into a path.
#[must_use]
pub fn path_of(dir: &str, name: &str) -> String {
    if dir.is_empty() { name.to_owned() } else { [dir, "/", name].concat() }
}

/// Whether all bytes are zero, so that they can be left as a hole in a file.
pub fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(4096).all(|chunk| chunk.iter().fold(0, |all, byte| all | byte) == 0)
}

/// The ranges of `bytes` that have to be written to a sparse file. Between them are holes of 32 KiB or more.
pub fn data_ranges(bytes: &[u8]) -> Vec<Range<usize>> {
    const BLOCK_BYTES: usize = 4096;
    // Shorter holes would cut a file into more extents than the saved space is worth.
    const HOLE_BYTES_MIN: usize = 32 * 1024;
    let mut all: Vec<Range<usize>> = Vec::new();
    for (start, block) in (0..).step_by(BLOCK_BYTES).zip(bytes.chunks(BLOCK_BYTES)) {
        if block[0] != 0 || !is_zero(block) {
            match all.last_mut().filter(|last| start - last.end < HOLE_BYTES_MIN) {
                Some(last) => last.end = start + block.len(),
                None => all.push(start..start + block.len()),
            }
        }
    }
    all
}

/// The folder that a path is in.
pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// The result of [`Store::status_batch`] for each of `paths`, followed by `None` without end.
pub(crate) fn status_batch<'a, S: Store>(
    store: &S,
    dir: &str,
    paths: impl IntoIterator<Item = &'a str>,
) -> std::iter::Chain<std::vec::IntoIter<Option<Status>>, std::iter::Repeat<Option<Status>>> {
    store.status_batch(dir, &paths.into_iter().collect::<Vec<_>>()).into_iter().chain(std::iter::repeat(None))
}

/// The result of [`Store::status_batch`] for each of `paths`, with the value that belongs to it. Only one batch is in memory
/// at a time. Without `dir`, nothing is looked at.
pub(crate) fn status_batches<'a, S: Store, T>(
    store: &S,
    dir: Option<&str>,
    mut paths: impl Iterator<Item = (&'a str, T)>,
) -> impl Iterator<Item = (&'a str, T, Option<Status>)> {
    let batches = std::iter::from_fn(move || {
        let batch: Vec<_> = paths.by_ref().take(STATUS_BATCH).collect();
        let asked: Vec<&str> = batch.iter().map(|(path, _)| *path).collect();
        let seen = dir.map(|dir| store.status_batch(dir, &asked)).unwrap_or_default();
        (!batch.is_empty()).then(|| batch.into_iter().zip(seen.into_iter().chain(std::iter::repeat(None))))
    });
    batches.flatten().map(|((path, value), seen)| (path, value, seen))
}

/// Creates a folder and any missing parents. The new folders are not durable until [`sync_dirs`] is called.
///
/// # Errors
/// A file is in the way, or the disk fails.
pub fn create_dirs<S: Store>(store: &S, path: &str) -> Result<(), StoreError> {
    match store.metadata(path)? {
        Some(metadata) if metadata.kind == Kind::Dir => Ok(()),
        Some(_) => Err(StoreError::WrongKind(path.to_owned(), "folder")),
        None => {
            create_dirs(store, parent(path))?;
            store.create_dir(path)
        }
    }
}

/// Makes the entries durable in all of `dirs`, and in their parent folders up to `top`.
///
/// # Errors
/// The disk fails.
pub fn sync_dirs<'a, S: Store>(
    store: &S,
    top: &str,
    dirs: impl IntoIterator<Item = &'a str>,
) -> Result<(), StoreError> {
    let mut all = BTreeSet::from([top]);
    for dir in dirs {
        let mut dir = dir;
        while dir.len() > top.len() && all.insert(dir) {
            dir = parent(dir);
        }
    }
    // A folder sorts before what is in it.
    let all: Vec<(String, Kind)> = all.into_iter().rev().map(|dir| (dir.to_owned(), Kind::Dir)).collect();
    store.sync_all(&all)
}

/// Makes a folder and all its contents durable, but not its entry in the parent folder.
///
/// # Errors
/// The disk fails, or the folder contains an entry that is neither a file nor a folder.
pub fn sync_tree<S: Store>(store: &S, dir: &str) -> Result<(), StoreError> {
    let mut batch = Vec::new();
    walk(store, dir, &mut |path, kind| {
        if kind == Kind::Other {
            return Err(StoreError::WrongKind(path.to_owned(), "file"));
        }
        batch.push((path.to_owned(), kind));
        if batch.len() == SYNC_BATCH { store.sync_all(&std::mem::take(&mut batch)) } else { Ok(()) }
    })?;
    store.sync_all(&batch)
}

/// Removes a file, or a folder with all that it holds. Nothing happens if it is not there. Symbolic
/// links are removed, not followed.
///
/// # Errors
/// The disk fails, or a name cannot be used in a path. Some entries may have been removed already.
pub fn remove_tree<S: Store>(store: &S, path: &str) -> Result<(), StoreError> {
    match store.metadata(path)? {
        None => Ok(()),
        Some(metadata) if metadata.kind == Kind::Dir => walk(store, path, &mut |path, kind| match kind {
            Kind::Dir => store.remove_dir(path),
            Kind::File | Kind::Other => store.remove_file(path),
        }),
        Some(_) => store.remove_file(path),
    }
}

/// Walks a folder in post-order: its contents first, then the folder.
///
/// # Errors
/// The disk fails, a name cannot be used in a path, or `visit` fails.
pub(crate) fn walk<S: Store>(
    store: &S,
    dir: &str,
    visit: &mut impl FnMut(&str, Kind) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    if dir.split('/').count() > TREE_DEPTH_MAX {
        return Err(StoreError::TooMuch(dir.to_owned(), TREE_DEPTH_MAX as u64, "nested folders"));
    }
    for entry in store.list(dir)? {
        let path = path_of(dir, &entry.name);
        if !entry.is_reachable() {
            return Err(StoreError::BadPath(path));
        }
        match store.metadata(&path)?.map(|metadata| metadata.kind) {
            Some(Kind::Dir) => walk(store, &path, visit)?,
            Some(kind) => visit(&path, kind)?,
            None => {}
        }
    }
    visit(dir, Kind::Dir)
}

/// Whether the disk stores the execute bit, which Windows file systems do not. Tests it on the file `path`, whose mode
/// the caller must set afterwards.
///
/// # Errors
/// The disk fails.
pub fn keeps_modes<S: Store>(store: &S, path: &str) -> Result<bool, StoreError> {
    let file = store.open(path, Access::Write)?;
    for executable in [true, false] {
        store.set_executable(&file, executable)?;
        if store.metadata(path)?.is_none_or(|metadata| metadata.executable != executable) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads a whole file; `None` if the file does not exist.
///
/// # Errors
/// The file is longer than `bytes_max` or not a regular file, or the disk fails.
pub fn read_all<S: Store>(store: &S, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, StoreError> {
    let file = match store.open(path, Access::Read) {
        Ok(file) => file,
        Err(error) if error.is_not_found() => return Ok(None),
        Err(error) => return Err(error),
    };
    let (mut bytes, mut chunk) = (Vec::new(), vec![0; 64 * 1024]);
    loop {
        let read = store.read_at(&file, bytes.len() as u64, &mut chunk)?;
        if read == 0 {
            return Ok(Some(bytes));
        }
        if (bytes.len() + read) as u64 > bytes_max {
            return Err(StoreError::TooMuch(path.to_owned(), bytes_max, "bytes"));
        }
        bytes.extend_from_slice(&chunk[..read]);
    }
}

/// As [`read_all`], for one of the library's own files. An entry of the wrong kind or size is not that file, and counts
/// as missing.
pub(crate) fn read_if_valid<S: Store>(store: &S, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, StoreError> {
    match read_all(store, path, bytes_max) {
        Err(StoreError::WrongKind(..) | StoreError::TooMuch(..)) => Ok(None),
        bytes => bytes,
    }
}

/// Creates a new file with the content `bytes`. Makes the content durable, but not the file's name.
///
/// # Errors
/// The name is taken, or the disk is full or fails; then a part of the file may be left.
pub fn write_new<S: Store>(store: &S, path: &str, bytes: &[u8]) -> Result<(), StoreError> {
    let file = store.open(path, Access::Create)?;
    store.write_at(&file, 0, bytes)?;
    store.sync(&file)
}

/// Replaces a file atomically, by writing `PATH.tmp` and renaming it. After a crash the file has either the old or the
/// new content. After success the new content is durable.
///
/// # Errors
/// The disk is full or fails. The file then has its old content. If only the final sync of the folder failed,
/// it may have the new content.
pub fn replace_file<S: Store>(store: &S, path: &str, bytes: &[u8]) -> Result<(), StoreError> {
    let temporary = format!("{path}.tmp");
    remove_tree(store, &temporary)?;
    write_new(store, &temporary, bytes)?;
    store.rename(&temporary, path)?;
    store.sync_dir(parent(path))
}

/// A file of a store as [`Read`] and [`Seek`].
#[derive(Debug)]
pub struct ReadAt<'a, S: Store> {
    store: &'a S,
    file: S::File,
    offset: u64,
    len: u64,
}

impl<'a, S: Store> ReadAt<'a, S> {
    /// Opens a file to read.
    ///
    /// # Errors
    /// The path does not exist or is not a regular file, or the disk fails.
    pub fn open(store: &'a S, path: &str) -> Result<Self, StoreError> {
        let file = store.open(path, Access::Read)?;
        let len = store.metadata(path)?.map_or(0, |metadata| metadata.size);
        Ok(Self { store, file, offset: 0, len })
    }
}

impl<S: Store> Read for ReadAt<'_, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.store.read_at(&self.file, self.offset, buffer)?;
        self.offset += read as u64;
        Ok(read)
    }
}

impl<S: Store> Seek for ReadAt<'_, S> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let offset = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(delta) => self.len.checked_add_signed(delta),
            SeekFrom::Current(delta) => self.offset.checked_add_signed(delta),
        };
        self.offset = offset.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}
