//! The store for Windows, built on paths since there is no `openat`.
//!
//! Each folder on a path is held open, so that other processes cannot rename or remove it. A folder that was checked
//! therefore cannot become a link before the path is used.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File, Metadata as FileMetadata, OpenOptions},
    io,
    os::windows::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::{Component, Path, PathBuf},
    sync::OnceLock,
};

use banyan_library::{
    path::PackagePath,
    store::{Access, DIR_ENTRIES_MAX, DirEntry, Kind, Metadata, Store, StoreError, parts},
};
use banyan_system::platform::files::retry_while_in_use;

use super::sync_together;

/// A folder on a disk, which cannot be moved or removed while the store is open.
#[derive(Debug)]
pub struct FsStore {
    /// The root as an absolute verbatim path, so that it may exceed 260 characters and no component is read as a device
    /// name.
    root: PathBuf,
    path: PathBuf,
    held: File,
    read_only: Option<String>,
    /// The lock file.
    lock: OnceLock<File>,
}

/// An open file of the store.
#[derive(Debug)]
pub struct FsFile {
    file: File,
    path: String,
    /// The file's path, needed to sync a file that was opened read-only.
    at: PathBuf,
    can_write: bool,
}

/// A path whose parent folders are held open.
struct Place {
    at: PathBuf,
    _above: Vec<File>,
}

const SHARE_READ: u32 = 1;
const SHARE_WRITE: u32 = 2;
const SHARE_DELETE: u32 = 4;
/// The flag that is required to open a folder.
const BACKUP_SEMANTICS: u32 = 0x0200_0000;
/// The flag that opens a link itself instead of its target.
const OPEN_REPARSE_POINT: u32 = 0x0020_0000;
/// The attribute of links, and also of some compressed or offloaded files.
const REPARSE_POINT: u32 = 0x400;
/// The Unix epoch, in units of 100 ns since 1601.
const EPOCH: i128 = 116_444_736_000_000_000;
/// The errors for a folder that cannot be synced: invalid function, access denied, invalid handle, invalid parameter.
const UNSUPPORTED: [i32; 4] = [1, 5, 6, 87];

impl FsStore {
    /// Opens an existing folder. Use [`Store::lock`] to exclude other processes.
    ///
    /// # Errors
    /// The path does not exist or is not a folder.
    pub fn open(path: &Path) -> io::Result<Self> {
        let root = path.canonicalize()?;
        let held = open_dir(&root, false)?;
        let read_only = tempfile::tempfile_in(&root).err().map(|error| error.to_string());
        Ok(Self { root, path: path.to_owned(), held, read_only, lock: OnceLock::new() })
    }

    /// The store's root folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the root's path now leads to a different folder, because the disk was swapped.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.held.metadata().is_err() && self.root.is_dir()
    }

    /// Resolves the folder with the path components `parts`, holding each folder on the way open.
    fn dir(&self, path: &str, parts: &[&str]) -> Result<Place, StoreError> {
        let (mut at, mut above) = (self.root.clone(), Vec::with_capacity(parts.len()));
        for part in parts {
            at.push(check_name(path, part)?);
            let dir = open_dir(&at, false).map_err(to_store_error(path))?;
            if !is_dir(&dir.metadata().map_err(to_store_error(path))?) {
                return Err(StoreError::WrongKind(path.to_owned(), "folder"));
            }
            above.push(dir);
        }
        Ok(Place { at, _above: above })
    }

    /// Resolves `path`, whose parent folder must exist.
    fn place(&self, path: &str) -> Result<Place, StoreError> {
        let parts = parts(path)?;
        let (name, above) = parts.split_last().ok_or_else(|| StoreError::BadPath(path.to_owned()))?;
        let mut place = self.dir(path, above)?;
        place.at.push(check_name(path, name)?);
        Ok(place)
    }
}

/// The text of a name or a link's target. `None` if it is not valid Unicode.
pub(crate) fn text_of(name: &OsStr) -> Option<String> {
    name.to_str().map(str::to_owned)
}

/// The name that [`text_of`] has written as `text`.
pub(crate) fn name_of(text: &str) -> OsString {
    text.into()
}

/// Whether the disk at a path has stable inode numbers. None are read on Windows.
pub(crate) const fn keeps_inodes(_: &Path) -> bool {
    false
}

/// Opens a folder, or a link to one. It cannot be renamed or removed while the handle is open.
fn open_dir(at: &Path, write: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(write).share_mode(SHARE_READ | SHARE_WRITE);
    retry_while_shared(|| options.custom_flags(BACKUP_SEMANTICS | OPEN_REPARSE_POINT).open(at))
}

/// Retries `open` while another process renames or removes the file, but not after an "access denied" error.
fn retry_while_shared<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    const ACCESS_DENIED: i32 = 5;
    let opened = retry_while_in_use(|| match open() {
        Err(error) if error.raw_os_error() == Some(ACCESS_DENIED) => Ok(Err(error)),
        opened => opened.map(Ok),
    });
    opened.flatten()
}

/// Rejects path components that Windows would reinterpret. `a:b` names a data stream of `a`, `a.` means `a`,
/// and `BANYAN~1` may mean `.banyan`.
fn check_name<'a>(path: &str, part: &'a str) -> Result<&'a str, StoreError> {
    match PackagePath::new(part) {
        Ok(name) if !name.is_foreign_to_windows() => Ok(part),
        _ => Err(StoreError::Name(path.to_owned())),
    }
}

/// Returns a function that converts an OS error on `path` into a `StoreError`.
fn to_store_error(path: &str) -> impl FnOnce(io::Error) -> StoreError {
    move |error| StoreError::from_io(path, error)
}

fn is_dir(metadata: &FileMetadata) -> bool {
    kind(metadata) == Kind::Dir
}

fn kind(metadata: &FileMetadata) -> Kind {
    let file_type = metadata.file_type();
    if file_type.is_file() {
        Kind::File
    } else if file_type.is_dir() {
        Kind::Dir
    } else {
        Kind::Other
    }
}

impl Store for FsStore {
    type File = FsFile;

    fn read_only(&self) -> Option<String> {
        self.read_only.clone()
    }

    fn lock(&self, path: &str) -> Result<(), StoreError> {
        let place = self.place(path)?;
        let options = OpenOptions::new().read(true).write(true).create(true).truncate(false).to_owned();
        let file = retry_while_shared(|| options.open(&place.at)).map_err(to_store_error(path))?;
        match file.try_lock() {
            Ok(()) => {
                let _ = self.lock.set(file);
                Ok(())
            }
            Err(fs::TryLockError::WouldBlock) => Err(StoreError::Held),
            Err(fs::TryLockError::Error(error)) => {
                let reason = format!("the file system does not support locks: {error}");
                Err(StoreError::from_io(path, io::Error::new(io::ErrorKind::Unsupported, reason)))
            }
        }
    }

    fn open(&self, path: &str, access: Access) -> Result<FsFile, StoreError> {
        let place = self.place(path)?;
        let can_write = access != Access::Read;
        let mut options = OpenOptions::new();
        options.read(true).write(can_write).create_new(access == Access::Create);
        let open = |flags: u32, share: u32| {
            let mut options = options.clone();
            options.custom_flags(flags).share_mode(SHARE_READ | SHARE_WRITE | share);
            retry_while_shared(|| options.open(&place.at))
        };
        let not_a_file = || StoreError::WrongKind(path.to_owned(), "file");
        let mut file = match open(OPEN_REPARSE_POINT, SHARE_DELETE) {
            Err(_)
                if access != Access::Create && place.at.symlink_metadata().is_ok_and(|it| kind(&it) != Kind::File) =>
            {
                return Err(not_a_file());
            }
            file => file.map_err(to_store_error(path))?,
        };
        let metadata = file.metadata().map_err(to_store_error(path))?;
        if kind(&metadata) != Kind::File {
            return Err(not_a_file());
        }
        if metadata.file_attributes() & REPARSE_POINT != 0 {
            // A compressed or offloaded file, not a link: reopen it normally so that Windows supplies its content.
            file = open(0, SHARE_DELETE).map_err(to_store_error(path))?;
        }
        Ok(FsFile { file, path: path.to_owned(), at: place.at, can_write })
    }

    fn read_at(&self, file: &FsFile, offset: u64, buffer: &mut [u8]) -> Result<usize, StoreError> {
        file.file.seek_read(buffer, offset).map_err(to_store_error(&file.path))
    }

    fn write_at(&self, file: &FsFile, mut offset: u64, mut bytes: &[u8]) -> Result<(), StoreError> {
        while !bytes.is_empty() {
            let written = file.file.seek_write(bytes, offset).map_err(to_store_error(&file.path))?;
            if written == 0 {
                return Err(StoreError::from_io(&file.path, io::ErrorKind::WriteZero.into()));
            }
            bytes = &bytes[written..];
            offset += written as u64;
        }
        Ok(())
    }

    fn set_len(&self, file: &FsFile, len: u64) -> Result<(), StoreError> {
        file.file.set_len(len).map_err(to_store_error(&file.path))
    }

    /// Does nothing: Windows has no execute bit.
    fn set_executable(&self, _: &FsFile, _executable: bool) -> Result<(), StoreError> {
        Ok(())
    }

    fn set_modified(&self, file: &FsFile, modified_ns: i64) {
        super::set_modified(&file.file, modified_ns);
    }

    fn sync(&self, file: &FsFile) -> Result<(), StoreError> {
        if file.can_write {
            return file.file.sync_all().map_err(to_store_error(&file.path));
        }
        // Syncing requires a handle with write access.
        let writer = retry_while_shared(|| File::options().write(true).open(&file.at));
        writer.and_then(|writer| writer.sync_all()).map_err(to_store_error(&file.path))
    }

    fn metadata(&self, path: &str) -> Result<Option<Metadata>, StoreError> {
        let metadata = if path.is_empty() {
            self.held.metadata()
        } else {
            match self.place(path) {
                Err(error) if error.is_not_found() => return Ok(None),
                place => place?.at.symlink_metadata(),
            }
        };
        let metadata = match metadata {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            metadata => metadata.map_err(to_store_error(path))?,
        };
        Ok(Some(Metadata {
            kind: kind(&metadata),
            size: metadata.file_size(),
            executable: false,
            modified_ns: (i128::from(metadata.last_write_time()) - EPOCH) * 100,
            inode: 0,
        }))
    }

    fn read_link(&self, path: &str) -> Result<Option<String>, StoreError> {
        let place = self.place(path)?;
        if !place.at.symlink_metadata().map_err(to_store_error(path))?.is_symlink() {
            return Err(StoreError::WrongKind(path.to_owned(), "link"));
        }
        let to = fs::read_link(&place.at).map_err(to_store_error(path))?;
        let (start, rest) = if to.has_root() {
            let inside = [&self.root, &self.path].into_iter().find_map(|root| to.strip_prefix(root).ok());
            let Some(inside) = inside else { return Ok(None) };
            ("/", inside)
        } else {
            ("", to.as_path())
        };
        let parts = rest.components().map(|part| match part {
            Component::Prefix(_) | Component::RootDir => None,
            part => part.as_os_str().to_str(),
        });
        Ok(parts.collect::<Option<Vec<_>>>().map(|parts| format!("{start}{}", parts.join("/"))))
    }

    fn list(&self, dir: &str) -> Result<Vec<DirEntry>, StoreError> {
        let place = self.dir(dir, &parts(dir)?)?;
        let mut entries = Vec::new();
        for entry in fs::read_dir(&place.at).map_err(to_store_error(dir))? {
            let name = entry.map_err(to_store_error(dir))?.file_name();
            if entries.len() == DIR_ENTRIES_MAX {
                return Err(StoreError::TooMuch(dir.to_owned(), DIR_ENTRIES_MAX as u64, "entries"));
            }
            entries.push(DirEntry { nameable: name.to_str().is_some(), name: name.to_string_lossy().into_owned() });
        }
        entries.sort_unstable();
        Ok(entries)
    }

    fn create_dir(&self, path: &str) -> Result<(), StoreError> {
        let place = self.place(path)?;
        retry_while_shared(|| fs::create_dir(&place.at)).map_err(to_store_error(path))
    }

    /// Syncs a folder if the system supports it. NTFS journals names in order, so an earlier name is never lost while a
    /// later one survives.
    fn sync_dir(&self, path: &str) -> Result<(), StoreError> {
        let place = self.dir(path, &parts(path)?)?;
        match open_dir(&place.at, true).and_then(|dir| dir.sync_all()) {
            Err(error) if error.raw_os_error().is_some_and(|code| UNSUPPORTED.contains(&code)) => Ok(()),
            synced => synced.map_err(to_store_error(path)),
        }
    }

    fn sync_all(&self, paths: &[(String, Kind)]) -> Result<(), StoreError> {
        sync_together(paths, |path, kind| match kind {
            Kind::Dir => self.sync_dir(path),
            Kind::File | Kind::Other => self.sync(&self.open(path, Access::Write)?),
        })
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), StoreError> {
        if to.strip_prefix(from).is_some_and(|below| below.starts_with('/')) {
            return Err(StoreError::BadPath(to.to_owned()));
        }
        let (old, new) = (self.place(from)?, self.place(to)?);
        let moved = self.metadata(from)?.ok_or_else(|| StoreError::NotFound(from.to_owned()))?;
        if let Some(taken) = self.metadata(to)?
            && (moved.kind == Kind::Dir || taken.kind == Kind::Dir)
        {
            return Err(StoreError::Exists(to.to_owned()));
        }
        // A folder cannot be moved while anything in it is open.
        retry_while_in_use(|| fs::rename(&old.at, &new.at)).map_err(to_store_error(to))
    }

    fn remove_file(&self, path: &str) -> Result<(), StoreError> {
        let place = self.place(path)?;
        let metadata = place.at.symlink_metadata().map_err(to_store_error(path))?;
        if is_dir(&metadata) {
            return Err(StoreError::WrongKind(path.to_owned(), "file"));
        }
        // A link to a folder must be removed like a folder.
        let is_dir_link = metadata.is_symlink() && metadata.file_attributes() & 0x10 != 0;
        retry_while_in_use(|| if is_dir_link { fs::remove_dir(&place.at) } else { fs::remove_file(&place.at) })
            .map_err(to_store_error(path))
    }

    fn remove_dir(&self, path: &str) -> Result<(), StoreError> {
        let place = self.place(path)?;
        if !is_dir(&place.at.symlink_metadata().map_err(to_store_error(path))?) {
            return Err(StoreError::WrongKind(path.to_owned(), "folder"));
        }
        retry_while_in_use(|| fs::remove_dir(&place.at)).map_err(to_store_error(path))
    }
}
