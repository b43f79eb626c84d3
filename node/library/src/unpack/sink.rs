//! The sink for unpacked files, which validates their paths and enforces the limits.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, Read},
};

use super::{
    Limits, PATH_BYTES_SUM_MAX, RATIO_FREE_BYTES, UnpackError, Unpacked,
    links::{Copy, Links},
};
use crate::{
    attributes::is_private,
    cancel::Cancel,
    path::{Collision, OWN_PREFIX, PackagePath, check_collisions},
    piece::Hash,
    store::{Access, Store, StoreError, create_dirs, is_zero, parent, path_of},
};

const CHUNK_BYTES: usize = 256 * 1024;

/// The files in which macOS keeps the icon of a folder. No package may have such names, so they are left out.
const FOLDER_ICONS: [&str; 2] = ["Icon\r", "._Icon\r"];

/// The destination of an unpacker's output. It enforces the limits and checks all paths.
pub struct Sink<'a> {
    target: &'a mut dyn Target,
    limits: Limits,
    /// The remaining byte budget.
    room: u64,
    bytes_max: u64,
    files: BTreeMap<PackagePath, FileRecord>,
    /// Archives that files have come from.
    archives: Vec<String>,
    links: Links,
    entries: u64,
    path_bytes: u64,
    cancel: &'a Cancel,
    /// The folder that paths are relative to.
    folder: String,
    buffer: Vec<u8>,
}

/// A file's mode and modification time.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FileAttributes {
    pub(super) executable: bool,
    /// Permission bits. Only restrictions for the group and others are applied.
    pub(super) mode: Option<u32>,
    /// Nanoseconds since 1970.
    pub(super) modified_ns: Option<i64>,
}

/// The record of an unpacked file.
#[derive(Debug, Clone, Copy)]
struct FileRecord {
    attributes: FileAttributes,
    /// The index of the file's archive. `None` for a file copied from the package.
    archive: Option<u32>,
    size: u64,
    /// The hash of the content.
    hash: Hash,
}

impl FileRecord {
    /// A file that nothing was written to yet.
    const fn new(attributes: FileAttributes, archive: Option<u32>) -> Self {
        Self { attributes, archive, size: 0, hash: [0; 32] }
    }
}

/// The operations of a store that a sink needs.
pub trait Target {
    /// Makes a folder and those above it, if they are not there.
    ///
    /// # Errors
    /// The disk fails.
    fn create_dirs(&mut self, path: &str) -> Result<(), StoreError>;
    /// Creates a file, which receives the following writes.
    ///
    /// # Errors
    /// The disk fails, or the file already exists.
    fn create(&mut self, path: &str, executable: bool) -> Result<(), StoreError>;
    /// Writes to the most recently created file.
    ///
    /// # Errors
    /// The disk fails.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), StoreError>;
    /// Sets the length of the most recently created file. Added bytes read as zeros.
    ///
    /// # Errors
    /// The disk is full or fails.
    fn set_len(&mut self, bytes: u64) -> Result<(), StoreError>;
    /// Reads from a file that was created earlier; returns 0 only at the end of the file. Archives with links cannot be
    /// unpacked into a target that does not implement this method.
    ///
    /// # Errors
    /// The disk fails.
    fn read(&mut self, path: &str, offset: u64, buffer: &mut [u8]) -> Result<usize, StoreError> {
        let _ = (offset, buffer);
        Err(StoreError::WrongKind(path.to_owned(), "file that can be read again"))
    }
    /// Limits the group and other permissions of a file or folder to those in `mode`. The owner's are unchanged.
    ///
    /// # Errors
    /// The disk fails.
    fn restrict(&mut self, path: &str, mode: u32) -> Result<(), StoreError> {
        let _ = (path, mode);
        Ok(())
    }
    /// Sets the modification time of the most recently created file, in nanoseconds since 1970.
    fn set_modified(&mut self, modified_ns: i64) {
        let _ = modified_ns;
    }
    /// Whether this target discards all writes.
    fn is_dry(&self) -> bool {
        false
    }
}

impl<'a> Sink<'a> {
    /// A sink for a package of `packed` bytes.
    #[must_use]
    pub fn new(target: &'a mut dyn Target, limits: Limits, packed: u64, cancel: &'a Cancel) -> Self {
        let by_ratio = packed.saturating_mul(limits.ratio_max).saturating_add(RATIO_FREE_BYTES);
        let bytes_max = limits.bytes_max.min(by_ratio);
        Self {
            target,
            limits,
            room: bytes_max,
            bytes_max,
            files: BTreeMap::new(),
            archives: Vec::new(),
            links: Links::default(),
            entries: 0,
            path_bytes: 0,
            cancel,
            folder: String::new(),
            buffer: vec![0; CHUNK_BYTES],
        }
    }

    /// Maximum bytes to decompress from one archive, including its headers.
    #[must_use]
    pub fn decoded_max(&self) -> u64 {
        self.bytes_max.saturating_add(self.limits.entries_max.saturating_mul(4096))
    }

    /// Creates a folder and its parents, unless they exist. Applies `mode` if that keeps other users out.
    pub(crate) fn dir(&mut self, path: &str, mode: Option<u32>) -> Result<(), UnpackError> {
        let path = self.admit(path)?;
        self.target.create_dirs(path.as_str())?;
        self.restrict(&path, mode)?;
        self.links.add_folder(path);
        Ok(())
    }

    /// Runs `unpack` with all paths relative to `folder`.
    pub(super) fn within<T>(&mut self, folder: &str, unpack: impl FnOnce(&mut Self) -> T) -> T {
        let above = std::mem::replace(&mut self.folder, folder.to_owned());
        let done = unpack(self);
        self.folder = above;
        done
    }

    fn restrict(&mut self, path: &PackagePath, mode: Option<u32>) -> Result<(), StoreError> {
        mode.filter(|mode| is_private(*mode)).map_or(Ok(()), |mode| self.target.restrict(path.as_str(), mode))
    }

    /// Creates a file and its parent folders, and fills it from `content`. Returns the file's size in bytes. `archive` is
    /// the name of the input, for error messages.
    pub(crate) fn file(
        &mut self,
        path: &str,
        attributes: FileAttributes,
        archive: &str,
        content: &mut dyn Read,
    ) -> Result<u64, UnpackError> {
        if FOLDER_ICONS.contains(&path.rsplit('/').next().unwrap_or(path)) {
            return self.leave_out(path, archive, content);
        }
        let path = self.admit(path)?;
        let made = FileRecord::new(attributes, self.archive(path.as_str(), archive));
        self.create(path.clone(), made)?;
        self.fill(&path, |_, _, buffer| {
            loop {
                match content.read(buffer) {
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    read => return read.map_err(|error| UnpackError::reading(archive, error)),
                }
            }
        })
    }

    /// Reads a file without creating it. It counts towards the limits like any other. Returns its size in bytes.
    fn leave_out(&mut self, path: &str, archive: &str, content: &mut dyn Read) -> Result<u64, UnpackError> {
        self.count(path)?;
        let read = io::copy(&mut content.take(self.room.saturating_add(1)), &mut io::sink());
        let bytes = read.map_err(|error| UnpackError::reading(archive, error))?;
        self.room = self.room.checked_sub(bytes).ok_or(UnpackError::TooMuch(self.bytes_max, "bytes"))?;
        Ok(bytes)
    }

    /// Records a link at `path` whose target `to` is relative to the folder `dir`.
    /// The link becomes a copy of its target once all files are unpacked.
    ///
    /// # Errors
    /// [`UnpackError`].
    pub fn link(&mut self, path: &str, dir: &str, to: &str, archive: &str) -> Result<(), UnpackError> {
        let path = self.admit(path)?;
        self.path_bytes += to.len() as u64;
        let archive = self.archive("", archive);
        self.links.add(path, &path_of(&self.folder, dir), to, archive)
    }

    /// The index of `archive`, from which the file `path` comes. `None` if the file is copied directly from the package.
    fn archive(&mut self, path: &str, archive: &str) -> Option<u32> {
        if path == archive {
            return None;
        }
        if self.archives.last().is_none_or(|last| last != archive) {
            self.archives.push(archive.to_owned());
        }
        Some(self.archives.len() as u32 - 1)
    }

    fn create(&mut self, path: PackagePath, made: FileRecord) -> Result<(), UnpackError> {
        if self.files.contains_key(&path) {
            return Err(self.clash(&path, &path, made));
        }
        let dirs = self.target.create_dirs(parent(path.as_str()));
        match dirs.and_then(|()| self.target.create(path.as_str(), made.attributes.executable)) {
            Err(error @ (StoreError::Exists(_) | StoreError::WrongKind(..))) => {
                Err(self.clash_with(&path, made).unwrap_or(UnpackError::Store(error)))
            }
            outcome => {
                outcome?;
                self.restrict(&path, made.attributes.mode)?;
                self.files.insert(path, made);
                Ok(())
            }
        }
    }

    /// Copies the output of `read` into the newest file, `path`. Returns the number of bytes.
    fn fill(
        &mut self,
        path: &PackagePath,
        mut read: impl FnMut(&mut dyn Target, u64, &mut [u8]) -> Result<usize, UnpackError>,
    ) -> Result<u64, UnpackError> {
        let (buffer, mut offset, mut hole) = (&mut self.buffer, 0, false);
        let mut hasher = blake3::Hasher::new();
        loop {
            if self.cancel.is_cancelled() {
                return Err(UnpackError::Cancelled);
            }
            let read = read(self.target, offset, buffer)?;
            if read == 0 {
                if hole {
                    self.target.set_len(offset)?;
                }
                let made = self.files.get_mut(path).expect("it was made");
                (made.size, made.hash) = (offset, hasher.finalize().into());
                if let Some(modified_ns) = made.attributes.modified_ns {
                    self.target.set_modified(modified_ns);
                }
                return Ok(offset);
            }
            self.room = self.room.checked_sub(read as u64).ok_or(UnpackError::TooMuch(self.bytes_max, "bytes"))?;
            hasher.update(&buffer[..read]);
            hole = is_zero(&buffer[..read]);
            if !hole {
                self.target.write(offset, &buffer[..read])?;
            }
            offset += read as u64;
        }
    }

    /// Creates a copy of each link's target in place of the link. Returns all unpacked files, sorted by path.
    pub(super) fn finish(mut self) -> Result<Vec<Unpacked>, UnpackError> {
        let copies = std::mem::take(&mut self.links).copies(&self.files, self.limits.entries_max)?;
        for Copy { path, from, archive } in copies {
            self.count(&path)?;
            let Some(from) = from else {
                self.target.create_dirs(PackagePath::new(&path)?.as_str())?;
                continue;
            };
            let (made, path) = (FileRecord { archive, ..self.files[&from] }, PackagePath::new(&path)?);
            self.create(path.clone(), made)?;
            if self.target.is_dry() {
                self.room = self.room.checked_sub(made.size).ok_or(UnpackError::TooMuch(self.bytes_max, "bytes"))?;
            } else {
                self.fill(&path, |target, offset, buffer| Ok(target.read(from.as_str(), offset, buffer)?))?;
            }
        }
        check_collisions(self.files.keys()).map_err(|Collision(a, b)| self.clash(&a, &b, self.files[&b]))?;
        let unpacked = |(path, FileRecord { size, hash, .. })| Unpacked { path, size, hash };
        Ok(self.files.into_iter().map(unpacked).collect())
    }

    /// The error that names the existing file which collides with `path`, if there is one.
    fn clash_with(&self, path: &PackagePath, made: FileRecord) -> Option<UnpackError> {
        let other = self.files.keys().find(|other| check_collisions([*other, path]).is_err())?;
        Some(self.clash(other, path, made))
    }

    fn clash(&self, first: &PackagePath, second: &PackagePath, made: FileRecord) -> UnpackError {
        let from = |path: &PackagePath, made: FileRecord| match made.archive {
            Some(archive) => format!("{path} in {}", self.archives[archive as usize]),
            None => format!("the file {path}"),
        };
        UnpackError::Clash { first: from(first, self.files[first]), second: from(second, made) }
    }

    fn admit(&mut self, path: &str) -> Result<PackagePath, UnpackError> {
        if self.cancel.is_cancelled() {
            return Err(UnpackError::Cancelled);
        }
        let path = &path_of(&self.folder, path);
        self.count(path)?;
        let checked = PackagePath::new(path)?;
        if path.to_ascii_lowercase().starts_with(OWN_PREFIX) {
            return Err(UnpackError::Reserved(path.to_owned()));
        }
        Ok(checked)
    }

    fn count(&mut self, path: &str) -> Result<(), UnpackError> {
        self.entries += 1;
        if self.entries > self.limits.entries_max {
            return Err(UnpackError::TooMuch(self.limits.entries_max, "files and folders"));
        }
        self.path_bytes += path.len() as u64;
        if self.path_bytes > PATH_BYTES_SUM_MAX {
            return Err(UnpackError::TooMuch(PATH_BYTES_SUM_MAX, "bytes of paths"));
        }
        Ok(())
    }
}

impl fmt::Debug for Sink<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sink").field("entries", &self.entries).field("room", &self.room).finish_non_exhaustive()
    }
}

/// A target that discards all writes, for dry runs.
pub(super) struct Discard;

impl Target for Discard {
    fn is_dry(&self) -> bool {
        true
    }

    fn create_dirs(&mut self, _: &str) -> Result<(), StoreError> {
        Ok(())
    }

    fn create(&mut self, _: &str, _: bool) -> Result<(), StoreError> {
        Ok(())
    }

    fn write(&mut self, _: u64, _: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }

    fn set_len(&mut self, _: u64) -> Result<(), StoreError> {
        Ok(())
    }
}

/// A folder of a store.
pub(super) struct StoreTarget<'a, S: Store> {
    store: &'a S,
    dir: &'a str,
    file: Option<S::File>,
    /// The link target that was last opened for copying, as (path, open file).
    source: Option<(String, S::File)>,
}

impl<'a, S: Store> StoreTarget<'a, S> {
    pub(super) const fn new(store: &'a S, dir: &'a str) -> Self {
        Self { store, dir, file: None, source: None }
    }
}

impl<S: Store> Target for StoreTarget<'_, S> {
    fn create_dirs(&mut self, path: &str) -> Result<(), StoreError> {
        if path.is_empty() { Ok(()) } else { create_dirs(self.store, &path_of(self.dir, path)) }
    }

    fn create(&mut self, path: &str, executable: bool) -> Result<(), StoreError> {
        let file = self.store.open(&path_of(self.dir, path), Access::Create)?;
        if executable {
            self.store.set_executable(&file, true)?;
        }
        self.file = Some(file);
        Ok(())
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let file = self.file.as_ref().expect("a file is made before it is written");
        self.store.write_at(file, offset, bytes)
    }

    fn set_len(&mut self, bytes: u64) -> Result<(), StoreError> {
        let file = self.file.as_ref().expect("a file is made before it is written");
        self.store.set_len(file, bytes)
    }

    fn restrict(&mut self, path: &str, mode: u32) -> Result<(), StoreError> {
        self.store.restrict(&path_of(self.dir, path), mode)
    }

    fn set_modified(&mut self, modified_ns: i64) {
        self.store.set_modified(self.file.as_ref().expect("a file is made before it is dated"), modified_ns);
    }

    fn read(&mut self, path: &str, offset: u64, buffer: &mut [u8]) -> Result<usize, StoreError> {
        if self.source.as_ref().is_none_or(|(open, _)| open != path) {
            self.source = Some((path.to_owned(), self.store.open(&path_of(self.dir, path), Access::Read)?));
        }
        let (_, file) = self.source.as_ref().expect("it was opened");
        self.store.read_at(file, offset, buffer)
    }
}
