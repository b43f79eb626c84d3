//! The *listing* of a file or folder that is to be sent: its names, and what identifies each file's content.
//!
//! The `send` command makes the listing with its user's permissions. The node, which may run as another user, reads the
//! listed files.

use std::{
    fs::{File, Metadata},
    io,
    path::PathBuf,
    time::UNIX_EPOCH,
};

use banyan_library::LinkList;
use banyan_system::platform::{
    Identity,
    files::{identity, is_hole, open_plain, read_exact_at},
};
use serde::{Deserialize, Serialize};

use super::{file_table::FileTable, outward::Outward, walk::Links};
use crate::fs_store::name_of;

/// A file or folder, with all that it holds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Listing {
    /// The absolute path of the file or folder.
    pub source: PathBuf,
    /// The name under which it is sent.
    pub name: String,
    /// Its path within the package. Empty if it is the package's folder.
    pub place: String,
    /// How the links were treated. Some saved orders do not say it: see `legacy`.
    #[serde(default)]
    pub(super) treatment: Option<Links>,
    pub(super) files: FileTable,
    pub(crate) folders: Vec<ListedFolder>,
    /// The links, and the names that no package may have.
    pub(crate) links: LinkList,
    /// The path in the package and the modification time of each symbolic link in `links`.
    pub(super) link_times: Vec<(String, i64)>,
    /// The total size of the files' holes.
    pub(super) hole_bytes: u64,
    /// The symbolic links that are listed as copies of their targets.
    pub copied_links: Vec<String>,
    /// The symbolic links that are kept, and lead out of the source by a relative path.
    #[serde(default)]
    pub stray_links: Vec<String>,
    #[serde(default)]
    pub(super) outward_links: Vec<Outward>,
    /// The names of the other listings of the command that outward links lead into.
    #[serde(default)]
    pub(super) companions: Vec<String>,
    /// The paths from the source that cannot be sent, each with the reason.
    #[serde(default)]
    pub skipped: Vec<(String, String)>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ListedFolder {
    /// The path in the package; empty for the package's own folder.
    pub(crate) path: String,
    pub(super) mode: u32,
    pub(in crate::library::packages) modified_ns: i64,
    /// Whether the manifest has the folder. Otherwise the link list has it.
    pub(super) is_plain: bool,
}

/// The metadata by which a change of a file is noticed. Times are in nanoseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StampFields", into = "StampFields")]
pub(crate) struct Stamp {
    pub(crate) size: u64,
    pub(in crate::library::packages) modified_ns: i64,
    /// The last change of the content or the metadata, which no program can set back. 0 if it is unknown.
    pub(crate) changed_ns: i64,
    /// 0 if the disk has no stable inode numbers.
    pub(super) inode: u64,
}

/// A [`Stamp`] as it is encoded. The names of its fields would be a third of a listing.
type StampFields = (u64, i64, i64, u64);

impl From<StampFields> for Stamp {
    fn from((size, modified_ns, changed_ns, inode): StampFields) -> Self {
        Self { size, modified_ns, changed_ns, inode }
    }
}

impl From<Stamp> for StampFields {
    fn from(Stamp { size, modified_ns, changed_ns, inode }: Stamp) -> Self {
        (size, modified_ns, changed_ns, inode)
    }
}

/// Why a listed file could not be read. The text follows the name of the file in a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Unread {
    /// The file is not as it was listed.
    #[error("it has changed or vanished while it was being sent")]
    Changed,
    /// The system's error.
    #[error("{0}")]
    Failed(String),
}

impl Stamp {
    pub(crate) fn of(metadata: &Metadata, Identity { inode, changed_ns, .. }: Identity) -> Self {
        let since = |time: std::time::SystemTime| match time.duration_since(UNIX_EPOCH) {
            Ok(after) => i64::try_from(after.as_nanos()).ok(),
            Err(before) => i64::try_from(before.duration().as_nanos()).ok().map(|ns| -ns),
        };
        Self {
            size: metadata.len(),
            modified_ns: metadata.modified().ok().and_then(since).unwrap_or(0),
            changed_ns,
            inode,
        }
    }

    /// A hash of this stamp and the `path` of its file.
    pub(super) fn key(&self, path: &str) -> [u8; 16] {
        let fields = [self.size, self.modified_ns.cast_unsigned(), self.changed_ns.cast_unsigned(), self.inode];
        let hash = blake3::Hasher::new()
            .update(fields.map(u64::to_le_bytes).as_flattened())
            .update(path.as_bytes())
            .finalize();
        *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
    }

    /// Whether any change after `now_ns` gives the file another stamp. Disks whose times have fractions of a second count
    /// in 10 ms or less, the others in up to 2 s.
    pub(super) fn is_settled(&self, now_ns: i128) -> bool {
        let tick_ns = if self.changed_ns % 1_000_000_000 == 0 { 2_000_000_000 } else { 100_000_000 };
        i128::from(self.modified_ns.max(self.changed_ns)) + tick_ns <= now_ns
    }

    /// Checks that the open `file` is the listed one. A new hard link or mode is no change of the content.
    fn check(&self, file: &File) -> Result<(), Unread> {
        let metadata = file.metadata()?;
        let now = Self::of(&metadata, identity(&metadata));
        let is_same =
            (now.size, now.modified_ns) == (self.size, self.modified_ns) && [0, now.inode].contains(&self.inode);
        if is_same && metadata.is_file() { Ok(()) } else { Err(Unread::Changed) }
    }
}

impl From<io::Error> for Unread {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Listing {
    /// Whether the listing needs receivers that support link lists.
    pub const fn has_links(&self) -> bool {
        !self.links.0.is_empty()
    }

    /// Whether the source is a file, and no folder.
    pub(crate) const fn is_single_file(&self) -> bool {
        self.folders.is_empty()
    }

    /// The number of files and symbolic links. Further names of a file do not count.
    pub(crate) fn file_count(&self) -> u32 {
        (self.files.len() + self.link_times.len()) as u32
    }

    /// A number that tells the source from others of its name: a hash of its path.
    pub(crate) fn source_id(&self) -> u64 {
        let hash = blake3::hash(self.source.as_os_str().as_encoded_bytes());
        u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
    }

    /// The names in the path `into` that the source or a folder above it has too.
    pub(crate) fn folders_above_among(&self, into: &str) -> Vec<String> {
        let names = into.split(std::path::is_separator);
        names.filter(|name| self.source.iter().any(|above| above == *name)).map(str::to_owned).collect()
    }

    /// The absolute path of the file with the index `file`.
    pub(super) fn path_of(&self, file: usize) -> PathBuf {
        let below = self.files.get(file).map_or("", |file| file.path);
        let mut path = PathBuf::with_capacity(self.source.as_os_str().len() + 1 + below.len());
        path.push(&self.source);
        path.extend(below.split_terminator('/').map(name_of));
        path
    }

    /// Opens the file with the index `file`, if it still is as it was listed. Blocks.
    pub fn open(&self, file: usize) -> Result<File, Unread> {
        let stamp = self.files.get(file).ok_or(Unread::Changed)?.stamp;
        let opened = match open_plain(&self.path_of(file)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(Unread::Changed),
            opened => opened?,
        };
        stamp.check(&opened).map(|()| opened)
    }

    /// Fills `buffer` from `offset` of the `opened` file with the index `file`. Bytes of a changed file do not count. Blocks.
    pub fn read(&self, (file, opened): (usize, &File), offset: u64, buffer: &mut [u8]) -> Result<(), Unread> {
        let mut read = Ok(());
        if is_hole(opened, offset, buffer.len()) {
            buffer.fill(0);
        } else {
            read = read_exact_at(opened, offset, buffer);
        }
        self.files.get(file).ok_or(Unread::Changed)?.stamp.check(opened)?;
        Ok(read?)
    }
}
