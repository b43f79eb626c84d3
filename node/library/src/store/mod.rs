//! The file system abstraction: the few operations that the library needs, and their durability guarantees.
//!
//! A [`Store`] is one folder, the library's root. Paths are relative to it, with `/` between parts;
//! the empty path is the root itself. No operation ever follows a symbolic link.
//!
//! A change is *durable* if it survives a power loss. The guarantees are:
//! - The content, length and mode of a file: after [`Store::sync`] of the file.
//! - The names in a folder (made, removed, renamed): after [`Store::sync_dir`] of that folder. A
//!   rename is durable as a whole or not at all, once either of its two folders is synced.
//! - Nothing else. Without a sync, each write and each name may be lost or kept on its own, in any
//!   combination. A file whose sync failed may have lost everything since the previous sync, even if
//!   a later sync succeeds. After a failed [`Store::sync_dir`] it is unknown which names are durable.

pub(crate) mod conformance;
pub(crate) mod ops;
pub mod raw_names;
mod stream;

#[cfg(test)]
pub(crate) mod sim;

use std::io;

use crate::write_mode::WriteMode;
pub use ops::{
    ReadAt, TREE_DEPTH_MAX, create_dirs, keeps_modes, path_of, read_all, remove_tree, replace_file, sync_dirs,
    sync_tree, write_new,
};
pub(crate) use ops::{SYNC_BATCH, data_ranges, is_zero, parent, read_if_valid, status_batch, status_batches, walk};
pub(crate) use stream::{read_with, replace_with};

/// Longest path, in bytes.
pub const PATH_BYTES_MAX: usize = 8192;
/// Maximum number of entries in one folder: all files of a package, and some of the user's. Each takes about 100 bytes.
pub const DIR_ENTRIES_MAX: usize = crate::manifest::FILES_MAX + 100_000;

/// The kind of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A regular file.
    File,
    /// A folder.
    Dir,
    /// A symbolic link, a socket, a device or the like: never opened.
    Other,
}

/// The metadata of a path, which is read without opening the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metadata {
    /// The entry's kind.
    pub kind: Kind,
    /// Bytes of a file.
    pub size: u64,
    /// Whether the owner may execute the file.
    pub executable: bool,
    /// Last change of the content, in nanoseconds since 1970.
    pub modified_ns: i128,
    /// The inode number, which changes when the file is replaced. 0 if the file system has no stable inode numbers.
    pub inode: u64,
}

/// The [`Metadata`] of a path, with the fields that only some file systems have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// The fields that every file system has.
    pub found: Metadata,
    /// The permission bits.
    pub mode: Option<u32>,
    /// The time of the last change to the inode (ctime) in nanoseconds, which no program can set back. 0 if there is none.
    pub changed_ns: i64,
    /// The space that a file takes on the disk, in bytes.
    pub stored_bytes: u64,
    /// Whether a file has more than one hard link.
    pub is_linked: bool,
    /// Whether this process has the owner's rights, such as to set the mode.
    pub is_own: bool,
    /// The id of the owning group.
    pub group: Option<u32>,
}

/// One name in a folder.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The name. If the real name is not UTF-8, `nameable` is false, and this has escapes or is a lossy conversion.
    pub name: String,
    /// Whether `name` is the real name.
    pub nameable: bool,
}

impl DirEntry {
    /// Whether `name` can be used in a path: it is the real name, or that name with [escapes](raw_names).
    pub(crate) fn is_reachable(&self) -> bool {
        self.nameable || self.name.contains('\0')
    }
}

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Reading only.
    Read,
    /// Reading and writing; the content stays.
    Write,
    /// Create a new file for reading and writing. Fails if the name is taken.
    Create,
}

/// An operation on the store failed. Nothing has changed unless the variant says so.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// No such file or folder.
    #[error("{0}: not found")]
    NotFound(String),
    /// The name is taken.
    #[error("{0}: exists already")]
    Exists(String),
    /// The folder is not empty.
    #[error("{0}: the folder is not empty")]
    NotEmpty(String),
    /// The entry is of the wrong kind, such as a file instead of a folder, or a symbolic link: (path, expected kind).
    #[error("{0}: not a {1}")]
    WrongKind(String, &'static str),
    /// The path is absolute, leads out of the store, or is too long.
    #[error("{0:?}: not a path within the library")]
    BadPath(String),
    /// A limit is exceeded: (path, limit, unit).
    #[error("{0}: more than {1} {2}")]
    TooMuch(String, u64, &'static str),
    /// The file system cannot represent the name, such as `what?` on Windows.
    #[error("{0}: this disk cannot hold such a name")]
    Name(String),
    /// Another process has the store open, here or on another machine.
    #[error("another process has it open")]
    Held,
    /// The disk is full, or a quota is used up. A write may have been done in part.
    #[error("{0}: no space left on the disk")]
    Full(String),
    /// The disk or the file system failed. A write may have been done in part.
    #[error("{path}: {source}")]
    Io {
        /// The path of the failed operation.
        path: String,
        /// The operating system's error.
        source: io::Error,
    },
}

impl StoreError {
    /// Maps an operating system error on `path` to the matching variant.
    #[must_use]
    pub fn from_io(path: &str, source: io::Error) -> Self {
        use io::ErrorKind as E;
        let path = path.to_owned();
        match source.kind() {
            E::NotFound => Self::NotFound(path),
            E::AlreadyExists => Self::Exists(path),
            E::DirectoryNotEmpty => Self::NotEmpty(path),
            E::NotADirectory => Self::WrongKind(path, "folder"),
            E::IsADirectory => Self::WrongKind(path, "file"),
            E::StorageFull | E::QuotaExceeded => Self::Full(path),
            _ => Self::Io { path, source },
        }
    }

    /// Whether the error means that the disk works but cannot be changed safely now.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        use io::ErrorKind as E;
        match self {
            Self::Full(_) => true,
            Self::Io { source, .. } => {
                matches!(source.kind(), E::ReadOnlyFilesystem | E::PermissionDenied | E::Unsupported)
            }
            _ => false,
        }
    }

    /// Whether the name is simply not there.
    #[must_use]
    pub const fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound(_))
    }
}

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> Self {
        Self::other(error)
    }
}

/// A folder on a disk. All calls block.
pub trait Store {
    /// An open file; dropping it closes it.
    type File: Send;

    /// The reason why the store is read-only. `None` if it seems writable.
    fn read_only(&self) -> Option<String> {
        None
    }

    /// Locks the store against other processes, also on other machines that share the disk. The lock file `path` is
    /// created if missing, and held until the store is dropped.
    ///
    /// # Errors
    /// [`StoreError::Held`]; or the disk has no locks, or cannot be written.
    fn lock(&self, path: &str) -> Result<(), StoreError> {
        let _ = path;
        Ok(())
    }

    /// Opens a file.
    ///
    /// # Errors
    /// The file is missing, already exists (`Create`), or is not a regular file.
    fn open(&self, path: &str, access: Access) -> Result<Self::File, StoreError>;

    /// Reads at `offset`. Returns the number of bytes read, which is 0 only at the end of the file.
    ///
    /// # Errors
    /// The disk fails.
    fn read_at(&self, file: &Self::File, offset: u64, buffer: &mut [u8]) -> Result<usize, StoreError>;

    /// Writes all of `bytes` at `offset`. A gap after the old end of the file reads as zeros.
    ///
    /// # Errors
    /// The disk is full or fails.
    fn write_at(&self, file: &Self::File, offset: u64, bytes: &[u8]) -> Result<(), StoreError>;

    /// Writes `parts` in a row from `offset`. They are large, and have no holes. A store that has no `mode` ignores it.
    ///
    /// # Errors
    /// The disk is full or fails.
    fn write_parts(
        &self,
        file: &Self::File,
        mut offset: u64,
        parts: &[&[u8]],
        mode: WriteMode,
    ) -> Result<(), StoreError> {
        let _ = mode;
        for part in parts {
            self.write_at(file, offset, part)?;
            offset += part.len() as u64;
        }
        Ok(())
    }

    /// Sets the file's length. Added bytes read as zeros and take no space.
    ///
    /// # Errors
    /// The disk is full or fails.
    fn set_len(&self, file: &Self::File, len: u64) -> Result<(), StoreError>;

    /// Sets the execute bit for everyone who may read the file, or clears it for all.
    ///
    /// # Errors
    /// The disk fails.
    fn set_executable(&self, file: &Self::File, executable: bool) -> Result<(), StoreError>;

    /// The permission bits of a file or folder; `None` if the path does not exist or the store has no permissions.
    ///
    /// # Errors
    /// The disk fails.
    fn mode(&self, path: &str) -> Result<Option<u32>, StoreError> {
        let _ = path;
        Ok(None)
    }

    /// Limits the group and other permissions of a file or folder to those in `mode`.
    ///
    /// # Errors
    /// The path does not exist, or the disk fails.
    fn restrict(&self, path: &str, mode: u32) -> Result<(), StoreError> {
        let _ = (path, mode);
        Ok(())
    }

    /// Sets the modification time, in nanoseconds since 1970, as far as the disk allows it.
    fn set_modified(&self, file: &Self::File, modified_ns: i64) {
        let _ = (file, modified_ns);
    }

    /// Lets the disk begin to write `bytes` bytes from `offset`, so that a later sync waits less. Makes nothing durable.
    fn begin_sync(&self, file: &Self::File, offset: u64, bytes: u64) {
        let _ = (file, offset, bytes);
    }

    /// Lets the system drop the synced content of a file from its cache.
    fn uncache(&self, file: &Self::File) {
        let _ = file;
    }

    /// Makes the file's content, length and mode durable, but not its name.
    ///
    /// # Errors
    /// The disk fails. All writes since the previous sync may then be lost, even if a later sync succeeds.
    fn sync(&self, file: &Self::File) -> Result<(), StoreError>;

    /// The metadata of a path; `None` if nothing is there.
    ///
    /// # Errors
    /// The path leads through something that is no folder, or the disk fails.
    fn metadata(&self, path: &str) -> Result<Option<Metadata>, StoreError>;

    /// The status of a path other than the root; `None` if nothing is there.
    ///
    /// # Errors
    /// As [`Store::metadata`].
    fn status(&self, path: &str) -> Result<Option<Status>, StoreError> {
        let Some(found) = self.metadata(path)? else { return Ok(None) };
        Ok(Some(Status {
            found,
            mode: self.mode(path)?,
            changed_ns: 0,
            stored_bytes: found.size,
            is_linked: false,
            is_own: true,
            group: None,
        }))
    }

    /// Checks that this process may make and remove names in the folder `dir`, and changes nothing.
    ///
    /// # Errors
    /// The error that such a change would meet, as far as the store can tell.
    fn check_writable(&self, dir: &str) -> Result<(), StoreError> {
        let _ = dir;
        Ok(())
    }

    /// Whether new entries in the two folders inherit the same group and default ACL, as far as the store can tell.
    fn inherits_alike(&self, one: &str, other: &str) -> bool {
        let _ = (one, other);
        true
    }

    /// Whether what this process makes in the folder `dir` gets `group`, or can be given it.
    fn can_give_group(&self, dir: &str, group: u32) -> bool {
        let _ = (dir, group);
        true
    }

    /// Gives a file or folder `group`, as far as this process may.
    fn set_group(&self, path: &str, group: u32) {
        let _ = (path, group);
    }

    /// A batched `stat`: the status of many `paths` below `dir`, faster than one by one if they are sorted. This is only
    /// an optimisation: the result may be incomplete, and the caller must look up the remaining paths itself.
    fn status_batch(&self, dir: &str, paths: &[&str]) -> Vec<Option<Status>> {
        let _ = (dir, paths);
        Vec::new()
    }

    /// The target of a symbolic link: relative to the link's folder, or to the store's root if it begins with `/`.
    /// `None` if it lies outside of the store.
    ///
    /// # Errors
    /// The path is no link, or the disk fails.
    fn read_link(&self, path: &str) -> Result<Option<String>, StoreError> {
        Err(StoreError::WrongKind(path.to_owned(), "link"))
    }

    /// The names in a folder, sorted, at most [`DIR_ENTRIES_MAX`].
    ///
    /// # Errors
    /// The path is missing or not a folder, or the folder has too many entries.
    fn list(&self, dir: &str) -> Result<Vec<DirEntry>, StoreError>;

    /// Whether a folder has no entries.
    ///
    /// # Errors
    /// As [`Store::list`].
    fn is_empty(&self, dir: &str) -> Result<bool, StoreError> {
        Ok(self.list(dir)?.is_empty())
    }

    /// Creates a folder whose parent exists.
    ///
    /// # Errors
    /// The name is taken, or the folder above is not there.
    fn create_dir(&self, path: &str) -> Result<(), StoreError>;

    /// Makes the names in a folder durable, not those in the folders below.
    ///
    /// # Errors
    /// The disk fails.
    fn sync_dir(&self, path: &str) -> Result<(), StoreError>;

    /// Makes many files and folders durable in any order, as [`Store::sync`] and [`Store::sync_dir`] would.
    ///
    /// # Errors
    /// A path is missing, or the disk fails. It is then unknown which paths are durable.
    fn sync_all(&self, paths: &[(String, Kind)]) -> Result<(), StoreError> {
        paths.iter().try_for_each(|(path, kind)| match kind {
            Kind::Dir => self.sync_dir(path),
            Kind::File | Kind::Other => self.sync(&self.open(path, Access::Read)?),
        })
    }

    /// Renames a file or folder. A file may replace a file; otherwise the new name must be free. Close all files in a
    /// folder first, since some systems cannot rename it otherwise.
    ///
    /// # Errors
    /// Nothing is there, or the new name is taken.
    fn rename(&self, from: &str, to: &str) -> Result<(), StoreError>;

    /// Swaps two folders in one atomic step, which is durable like a rename. Returns `false`, and changes nothing, if the
    /// disk cannot do that.
    ///
    /// # Errors
    /// One of them is missing, or the disk fails.
    fn exchange(&self, one: &str, other: &str) -> Result<bool, StoreError> {
        let _ = (one, other);
        Ok(false)
    }

    /// Creates `to`, which must be free, as a hard link to the file `from`. The name is durable like that of a new file.
    ///
    /// # Errors
    /// The disk has no hard links, or fails.
    fn hard_link(&self, from: &str, to: &str) -> Result<(), StoreError> {
        let _ = from;
        Err(StoreError::from_io(to, io::ErrorKind::Unsupported.into()))
    }

    /// Makes a symbolic link with `text` at `path`, which must be free. The name is durable like that of a new file.
    ///
    /// # Errors
    /// The disk has no symbolic links, or fails.
    fn symbolic_link(&self, text: &str, path: &str) -> Result<(), StoreError> {
        let _ = text;
        Err(StoreError::from_io(path, io::ErrorKind::Unsupported.into()))
    }

    /// The text of the symbolic link at `path`, as it was written. `None` if that is no link.
    ///
    /// # Errors
    /// The disk fails.
    fn link_text(&self, path: &str) -> Result<Option<String>, StoreError> {
        let _ = path;
        Ok(None)
    }

    /// Sets the permission bits of a file or folder, if the disk has any.
    ///
    /// # Errors
    /// The path does not exist or is a link, or the disk fails.
    fn set_mode(&self, path: &str, mode: u32) -> Result<(), StoreError> {
        let _ = (path, mode);
        Ok(())
    }

    /// As [`Store::set_mode`], for an open file.
    ///
    /// # Errors
    /// The disk fails.
    fn set_file_mode(&self, file: &Self::File, mode: u32) -> Result<(), StoreError> {
        let _ = (file, mode);
        Ok(())
    }

    /// Sets the modification time of a folder or of a symbolic link itself, as far as the disk allows it.
    fn set_time(&self, path: &str, modified_ns: i64) {
        let _ = (path, modified_ns);
    }

    /// Removes a file or symbolic link.
    ///
    /// # Errors
    /// The path does not exist, or is a folder.
    fn remove_file(&self, path: &str) -> Result<(), StoreError>;

    /// Removes an empty folder.
    ///
    /// # Errors
    /// The path is missing, not a folder, or not empty.
    fn remove_dir(&self, path: &str) -> Result<(), StoreError>;
}

/// Splits `path` into its parts. No part may be empty, `.` or `..`, or contain a NUL, except in the escape of a
/// byte that is not UTF-8.
///
/// # Errors
/// [`StoreError::BadPath`].
pub fn parts(path: &str) -> Result<Vec<&str>, StoreError> {
    Ok(checked_path(path)?.split_terminator('/').collect())
}

/// `path`, if its [`parts`] are valid.
///
/// # Errors
/// [`StoreError::BadPath`].
pub fn checked_path(path: &str) -> Result<&str, StoreError> {
    let has_bad_part = || path.as_bytes().split(|byte| *byte == b'/').any(|part| matches!(part, b"" | b"." | b".."));
    if !path.is_empty() && (path.len() > PATH_BYTES_MAX || has_bad_part() || !raw_names::is_canonical(path)) {
        return Err(StoreError::BadPath(path.chars().take(256).collect()));
    }
    Ok(path)
}
