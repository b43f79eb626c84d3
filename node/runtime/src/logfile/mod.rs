//! The files at the two ends of a feed: the log that a publisher tails, and the output that a durable subscriber writes.
//!
//! | type | promise |
//! |---|---|
//! | [`Tail`] | gives each line of a log one id, through rotations, kills and power cuts, and can read the recent lines again |
//! | [`OutputFile`] | appends each object once, whatever is delivered again after a kill, a full disk or a power cut |
//!
//! Both are deterministic: the disk is behind [`Folder`], and time is an argument. Both identify a file by its content, because a
//! rotation may rename, copy or compress it. Every call blocks.
//!
//! A *feed* is a track that outlives restarts, such as the lines of a log.

mod checkpoint_file;
mod dedup;
mod disk;
mod history;
pub(crate) mod journal;
mod lines;
mod names;
mod output;
mod overlap;
mod rotated;
mod scan;
mod tail;
#[cfg(test)]
mod tests;

use std::io;

use serde::{Deserialize, Serialize};

pub use self::{
    checkpoint_file::{parse_plain_position, track_of_position},
    disk::{DiskFile, DiskFolder, keep_damaged},
    history::History,
    journal::Publication,
    lines::{CUT_LINE_BYTES, CUT_MARK},
    names::log_name,
    output::OutputFile,
    overlap::Overlap,
    scan::Start,
    tail::{Tail, Warning},
};

/// The folder of a log. Each name is a path relative to it.
pub trait Folder {
    /// An open file.
    type File: File;

    /// Opens a file for reading; `None` if it is missing. One whose name ends with `.gz` reads as its decompressed content.
    fn open(&self, name: &str) -> io::Result<Option<Self::File>>;
    /// Opens a file for reading and appending, and creates it if it is missing. Only its owner may read a new file.
    fn create(&self, name: &str) -> io::Result<Self::File>;
    /// The metadata of a regular file; `None` if there is none.
    fn about(&self, name: &str) -> io::Result<Option<FileStat>>;
    /// The names of the entries of the folder `path` that are not folders. `path` is empty, or ends with a separator.
    fn files(&self, path: &str) -> io::Result<Vec<String>>;
    /// The names of the folders in the folder `path`.
    fn folders(&self, path: &str) -> io::Result<Vec<String>>;
    /// The real path of `name`; `None` if neither it nor a folder above it is a symbolic link, or if that leads nowhere.
    fn link_target(&self, name: &str) -> io::Result<Option<String>>;
}

/// An open file.
pub trait File {
    /// The bytes from `offset` on: `length` of them, or fewer at the end.
    fn read_at(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>>;
    /// Writes at `offset`. A file that was opened for appending writes at its end.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Shortens the file to `length` bytes.
    fn cut(&mut self, length: u64) -> io::Result<()>;
    /// Waits until the content is on the disk, whoever has written it.
    fn sync(&mut self) -> io::Result<()>;
    /// The file's metadata.
    fn about(&self) -> io::Result<FileStat>;
    /// Keeps `bytes`, which the file has held, in a copy beside it. Returns the copy's path.
    fn set_aside(&self, bytes: &[u8]) -> io::Result<String>;
}

/// A file's metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStat {
    /// Which file it is.
    pub id: FileId,
    /// The size on the disk, in bytes.
    pub length: u64,
    /// The time of the last write, in nanoseconds since 1970.
    pub modified_ns: u64,
}

/// What identifies a file while it exists, whatever its name is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileId {
    /// The file's number; 0 on a system that has none.
    pub inode: u64,
    /// The time of its creation, in nanoseconds since 1970, which tells it from a former file with that number; 0 if unknown.
    pub born_ns: u64,
}

impl FileId {
    /// Whether both are known to be the same file.
    const fn is(self, other: Self) -> bool {
        let is_born_alike = self.born_ns == other.born_ns || self.born_ns == 0 || other.born_ns == 0;
        self.inode != 0 && self.inode == other.inode && is_born_alike
    }
}

/// The most bytes that a [`Fingerprint`] covers.
const FINGERPRINT_BYTES: u64 = 1024;

/// A fingerprint of a file: an offset, and the hash of the bytes just before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint(u64, u64);

impl Fingerprint {
    /// The fingerprint at `end`, computed from bytes that end there and include all that it covers.
    fn new(end: u64, bytes: &[u8]) -> Self {
        Self(end, hash(&bytes[bytes.len().saturating_sub(covered(end))..]))
    }

    fn of(file: &mut impl File, end: u64) -> io::Result<Self> {
        Ok(Self::new(end, &file.read_at(end - covered(end) as u64, covered(end))?))
    }

    pub(crate) const fn end(self) -> u64 {
        self.0
    }

    /// Whether `file` has this fingerprint. One that cannot be read has none.
    fn is_in(self, file: &mut impl File) -> bool {
        Self::of(file, self.end()).is_ok_and(|found| found == self)
    }
}

/// The number of bytes that the fingerprint at `end` covers.
fn covered(end: u64) -> usize {
    end.min(FINGERPRINT_BYTES) as usize
}

fn hash(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*blake3::hash(bytes).as_bytes().first_chunk().expect("a hash has 32 bytes"))
}
