//! The store for Unix, built on `openat` and related calls.

use std::{
    borrow::Cow,
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{ffi::OsStringExt, fs::FileExt},
    },
    path::{Path, PathBuf},
    sync::OnceLock,
};

use banyan_library::{
    Status, checked_path as checked,
    raw_names::{escape, unescape},
    store::{Access, DIR_ENTRIES_MAX, DirEntry, Kind, Metadata, Store, StoreError, path_of},
};
use banyan_system::{logging, platform::files::is_hole};
use rustix::{
    fs::{self, AtFlags, Dir, FileType, FlockOperation, Mode, OFlags, RawMode, Timespec, Timestamps, UTIME_OMIT},
    io::Errno,
    process::{Gid, Uid, getegid, geteuid, getgroups},
};

#[cfg(target_os = "linux")]
use {super::large_writes, banyan_library::write_mode::WriteMode};

use super::{disk_sync::DiskSync, sync_together};
use crate::parallel::in_parts;

/// A store in a folder on disk. A writable folder is locked exclusively by this process.
#[derive(Debug)]
pub struct FsStore {
    root: OwnedFd,
    path: PathBuf,
    read_only: Option<String>,
    /// The lock file.
    lock: OnceLock<OwnedFd>,
    has_lasting_inodes: bool,
    /// The user whose rights this process has.
    user: Uid,
    disk_sync: DiskSync,
    /// Whether the file system gains by the [`WriteMode`]s.
    #[cfg(target_os = "linux")]
    has_write_modes: bool,
}

/// An open file of the store.
#[derive(Debug)]
pub struct FsFile {
    file: File,
    path: String,
}

/// A batched `stat` uses one thread for at least this many paths.
const STATS_PER_THREAD_MIN: usize = 1024;
const DIR_FLAGS: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// The flags for a folder that is only passed through. On Linux, watchers of the folder then hear nothing.
#[cfg(target_os = "linux")]
const PARENT_FLAGS: OFlags = DIR_FLAGS.union(OFlags::PATH);
#[cfg(not(target_os = "linux"))]
const PARENT_FLAGS: OFlags = DIR_FLAGS;

impl FsStore {
    /// Opens an existing folder. A writable folder is locked until the store is dropped.
    ///
    /// # Errors
    /// The path does not exist or is not a folder, or another process holds the lock ([`io::ErrorKind::WouldBlock`]).
    pub fn open(path: &Path) -> io::Result<Self> {
        let root = fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let access = fs::accessat(&root, ".", fs::Access::WRITE_OK | fs::Access::EXEC_OK, AtFlags::empty());
        let read_only = access.err().map(|error| io::Error::from(error).to_string());
        if read_only.is_none()
            && let Err(Errno::WOULDBLOCK) = fs::flock(&root, FlockOperation::NonBlockingLockExclusive)
        {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Self {
            has_lasting_inodes: has_lasting_inodes(&root),
            disk_sync: DiskSync::new(&root),
            #[cfg(target_os = "linux")]
            has_write_modes: large_writes::is_suited(&root),
            root,
            path: path.to_owned(),
            read_only,
            lock: OnceLock::new(),
            user: geteuid(),
        })
    }

    /// The store's root folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the root's path now leads to a different folder, because a disk was mounted or removed.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        let (Ok(own), Ok(there)) = (fs::fstat(&self.root), fs::stat(&self.path)) else { return false };
        (own.st_dev, own.st_ino) != (there.st_dev, there.st_ino)
    }

    /// Opens the valid `path` in one call that follows no link. `None` if that fails, as it does before Linux 5.6.
    #[cfg(target_os = "linux")]
    fn open_at_once(&self, path: &str, flags: OFlags, mode: Mode) -> Option<OwnedFd> {
        let resolve = fs::ResolveFlags::BENEATH | fs::ResolveFlags::NO_SYMLINKS;
        fs::openat2(&self.root, on_disk(path), flags, mode, resolve).ok()
    }

    #[cfg(not(target_os = "linux"))]
    const fn open_at_once(&self, _: &str, _: OFlags, _: Mode) -> Option<OwnedFd> {
        None
    }

    /// Opens the folder at the valid path `dir`. `path` is used in errors.
    fn dir(&self, path: &str, dir: &str, flags: OFlags) -> Result<OwnedFd, StoreError> {
        if let Some(dir) = self.open_at_once(if dir.is_empty() { "." } else { dir }, flags, Mode::empty()) {
            return Ok(dir);
        }
        let mut open = fs::openat(&self.root, ".", flags, Mode::empty()).map_err(to_store_error(path))?;
        for part in dir.split_terminator('/') {
            open = fs::openat(&open, on_disk(part), flags, Mode::empty()).map_err(to_store_error(path))?;
        }
        Ok(open)
    }

    fn described(&self, stat: &fs::Stat) -> Metadata {
        Metadata {
            kind: kind(stat.st_mode),
            size: u64::try_from(stat.st_size).unwrap_or(0),
            executable: stat.st_mode & 0o100 != 0,
            modified_ns: i128::from(stat.st_mtime) * 1_000_000_000 + i128::from(stat.st_mtime_nsec),
            inode: if self.has_lasting_inodes { stat.st_ino } else { 0 },
        }
    }

    fn status_of(&self, stat: &fs::Stat) -> Status {
        let changed_ns = i128::from(stat.st_ctime) * 1_000_000_000 + i128::from(stat.st_ctime_nsec);
        Status {
            found: self.described(stat),
            mode: Some(permissions(stat)),
            // File systems that invent inode numbers invent the ctime too.
            changed_ns: if self.has_lasting_inodes { i64::try_from(changed_ns).unwrap_or(0) } else { 0 },
            stored_bytes: u64::try_from(stat.st_blocks).unwrap_or(0).saturating_mul(512),
            is_linked: stat.st_nlink > 1,
            is_own: self.user.is_root() || self.user.as_raw() == stat.st_uid,
            group: Some(stat.st_gid),
        }
    }

    /// The group and the default ACL that new entries in the folder `dir` inherit.
    fn inherited_rights(&self, dir: &str) -> Option<(Option<u32>, Vec<u8>)> {
        let open = self.dir(dir, checked(dir).ok()?, DIR_FLAGS).ok()?;
        let stat = fs::fstat(&open).ok()?;
        // The BSDs and macOS always give the folder's group.
        let gives_group = !cfg!(target_os = "linux") || Mode::from_raw_mode(stat.st_mode).contains(Mode::SGID);
        Some((gives_group.then_some(stat.st_gid), default_acl(&open)))
    }

    /// Opens a file or folder, to change its mode.
    fn open_any(&self, path: &str) -> Result<OwnedFd, StoreError> {
        let (dir, name) = self.open_parent(path)?;
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
        fs::openat(&dir, name, flags, Mode::empty()).map_err(to_store_error(path))
    }

    /// Opens the parent folder of `path`, and returns it with the last component.
    fn open_parent<'a>(&self, path: &'a str) -> Result<(OwnedFd, Cow<'a, OsStr>), StoreError> {
        if path.is_empty() {
            return Err(StoreError::BadPath(String::new()));
        }
        let (above, name) = checked(path)?.rsplit_once('/').unwrap_or(("", path));
        Ok((self.dir(path, above, PARENT_FLAGS)?, on_disk(name)))
    }
}

/// The text for a name or a link's target, with escapes for bytes that are not UTF-8. Never `None` on Unix.
pub(crate) fn text_of(name: &OsStr) -> Option<String> {
    Some(escape(name.as_encoded_bytes()))
}

/// The name that [`text_of`] has written as `text`.
pub(crate) fn name_of(text: &str) -> OsString {
    on_disk(text).into_owned()
}

/// The name or path that `text` stands for, which may have [escaped](escape) bytes.
fn on_disk(text: &str) -> Cow<'_, OsStr> {
    match unescape(text) {
        Cow::Borrowed(_) => OsStr::new(text).into(),
        Cow::Owned(bytes) => OsString::from_vec(bytes).into(),
    }
}

/// Returns a function that converts an OS error on `path` into a `StoreError`.
fn to_store_error(path: &str) -> impl FnOnce(Errno) -> StoreError {
    move |error| match error {
        // `O_NOFOLLOW` reports a symbolic link as `ELOOP`.
        Errno::LOOP => StoreError::WrongKind(path.to_owned(), "folder"),
        error => StoreError::from_io(path, error.into()),
    }
}

/// Whether the disk of the file or folder at `path` has stable inode numbers.
pub(crate) fn keeps_inodes(path: &Path) -> bool {
    let dir = if path.is_dir() { path } else { path.parent().unwrap_or(path) };
    fs::open(dir, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).map_or(true, |dir| has_lasting_inodes(&dir))
}

/// Whether inode numbers are stable. Windows file systems and FUSE may invent different ones at each lookup.
#[cfg(target_os = "linux")]
fn has_lasting_inodes(root: &OwnedFd) -> bool {
    const FAT: u32 = 0x4d44;
    const EXFAT: u32 = 0x2011_bab0;
    const FUSE: u32 = 0x6573_5546;
    const CIFS: u32 = 0xff53_4d42;
    const SMB2: u32 = 0xfe53_4d42;
    // The type of `f_type` varies: it is signed on some systems, and wider than 32 bits on others.
    fs::fstatfs(root).map_or(true, |stat| ![FAT, EXFAT, FUSE, CIFS, SMB2].contains(&(stat.f_type as u32)))
}

#[cfg(not(target_os = "linux"))]
const fn has_lasting_inodes(_: &OwnedFd) -> bool {
    true
}

/// The default ACL of the folder `dir` as the system stores it; empty if there is none.
#[cfg(target_os = "linux")]
fn default_acl(dir: &OwnedFd) -> Vec<u8> {
    // No extended attribute is larger.
    let mut acl = vec![0; 64 * 1024];
    let bytes = fs::fgetxattr(dir, "system.posix_acl_default", &mut acl[..]).unwrap_or(0);
    acl.truncate(bytes);
    acl
}

#[cfg(not(target_os = "linux"))]
const fn default_acl(_: &OwnedFd) -> Vec<u8> {
    Vec::new()
}

/// Whether `error` means that the file system does not support the operation.
const fn is_unsupported(error: Errno) -> bool {
    matches!(error, Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::NOTTY)
}

/// Whether `error`, from creating an entry in an open folder, means that the file system rejects the name.
const fn is_refused_name(error: Errno) -> bool {
    matches!(error, Errno::INVAL | Errno::ILSEQ | Errno::NOENT)
}

/// Changes the mode of an open file or folder, unless the disk has no modes.
fn change_mode(file: &impl AsFd, path: &str, change: impl FnOnce(RawMode) -> RawMode) -> Result<(), StoreError> {
    let mode = fs::fstat(file).map_err(to_store_error(path))?.st_mode & 0o7777;
    let changed = change(mode);
    // Any call clears the set-group-id bit of a folder whose group this process is not in.
    if changed == mode {
        return Ok(());
    }
    match fs::fchmod(file, Mode::from_raw_mode(changed)) {
        Err(error) if error == Errno::PERM || is_unsupported(error) => Ok(()),
        set => set.map_err(to_store_error(path)),
    }
}

// Modes have only 16 bits on macOS and the BSDs.
#[cfg_attr(target_os = "linux", expect(clippy::useless_conversion, reason = "other systems need it"))]
fn permissions(stat: &fs::Stat) -> u32 {
    u32::from(stat.st_mode & 0o1777)
}

fn kind(mode: RawMode) -> Kind {
    match FileType::from_raw_mode(mode) {
        FileType::RegularFile => Kind::File,
        FileType::Directory => Kind::Dir,
        _ => Kind::Other,
    }
}

impl Store for FsStore {
    type File = FsFile;

    fn read_only(&self) -> Option<String> {
        self.read_only.clone()
    }

    fn lock(&self, path: &str) -> Result<(), StoreError> {
        let (dir, name) = self.open_parent(path)?;
        // NFS supports exclusive locks only on files that are open for writing, and not on folders.
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = fs::openat(&dir, name, flags, Mode::from_raw_mode(0o644)).map_err(to_store_error(path))?;
        match fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {
                let _ = self.lock.set(file);
                Ok(())
            }
            Err(Errno::WOULDBLOCK) => Err(StoreError::Held),
            Err(error) => {
                let reason = format!("the file system does not support locks: {error}");
                Err(StoreError::from_io(path, io::Error::new(io::ErrorKind::Unsupported, reason)))
            }
        }
    }

    fn open(&self, path: &str, access: Access) -> Result<FsFile, StoreError> {
        // Without NONBLOCK a named pipe would wait for its other end.
        let flags = OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let flags = flags
            | match access {
                Access::Read => OFlags::RDONLY,
                Access::Write => OFlags::RDWR,
                Access::Create => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
            };
        let not_a_file = || StoreError::WrongKind(path.to_owned(), "file");
        let mode = if access == Access::Create { Mode::from_raw_mode(0o644) } else { Mode::empty() };
        let file = match self.open_at_once(checked(path)?, flags, mode) {
            Some(file) => Ok(file),
            None => self.open_parent(path).map(|(dir, name)| fs::openat(&dir, name, flags, mode))?,
        };
        let file = match file {
            Err(error) if access == Access::Create && is_refused_name(error) => {
                return Err(StoreError::Name(path.to_owned()));
            }
            Err(Errno::LOOP | Errno::ISDIR | Errno::NXIO) => return Err(not_a_file()),
            file => file.map_err(to_store_error(path))?,
        };
        if access != Access::Create && kind(fs::fstat(&file).map_err(to_store_error(path))?.st_mode) != Kind::File {
            return Err(not_a_file());
        }
        Ok(FsFile { file: file.into(), path: path.to_owned() })
    }

    fn read_at(&self, file: &FsFile, offset: u64, buffer: &mut [u8]) -> Result<usize, StoreError> {
        if is_hole(&file.file, offset, buffer.len()) {
            buffer.fill(0);
            return Ok(buffer.len());
        }
        loop {
            match file.file.read_at(buffer, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => return read.map_err(|error| StoreError::from_io(&file.path, error)),
            }
        }
    }

    fn write_at(&self, file: &FsFile, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        file.file.write_all_at(bytes, offset).map_err(|error| StoreError::from_io(&file.path, error))
    }

    #[cfg(target_os = "linux")]
    fn write_parts(&self, file: &FsFile, offset: u64, parts: &[&[u8]], mode: WriteMode) -> Result<(), StoreError> {
        large_writes::write(&file.file, offset, parts, self.has_write_modes.then_some(mode))
            .map_err(|error| StoreError::from_io(&file.path, error))
    }

    fn set_len(&self, file: &FsFile, len: u64) -> Result<(), StoreError> {
        file.file.set_len(len).map_err(|error| StoreError::from_io(&file.path, error))
    }

    fn set_executable(&self, file: &FsFile, executable: bool) -> Result<(), StoreError> {
        // Derive the execute bits from the file's read bits, so that the umask applies.
        change_mode(&file.file, &file.path, |mode| {
            if executable { mode | 0o100 | ((mode & 0o044) >> 2) } else { mode & !0o111 }
        })
    }

    fn mode(&self, path: &str) -> Result<Option<u32>, StoreError> {
        Ok(self.status(path)?.and_then(|status| status.mode))
    }

    fn status(&self, path: &str) -> Result<Option<Status>, StoreError> {
        let stat = self
            .open_parent(path)
            .and_then(|(dir, name)| fs::statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW).map_err(to_store_error(path)));
        match stat {
            Err(error) if error.is_not_found() => Ok(None),
            stat => Ok(Some(self.status_of(&stat?))),
        }
    }

    fn check_writable(&self, dir: &str) -> Result<(), StoreError> {
        let open = self.dir(dir, checked(dir)?, PARENT_FLAGS)?;
        let rights = fs::Access::WRITE_OK | fs::Access::EXEC_OK;
        fs::accessat(&open, ".", rights, AtFlags::empty()).map_err(to_store_error(dir))
    }

    fn inherits_alike(&self, one: &str, other: &str) -> bool {
        one == other || self.inherited_rights(one) == self.inherited_rights(other)
    }

    fn can_give_group(&self, dir: &str, group: u32) -> bool {
        self.user.is_root()
            || getegid().as_raw() == group
            || getgroups().is_ok_and(|groups| groups.iter().any(|it| it.as_raw() == group))
            || self.inherited_rights(dir).is_some_and(|(given, _)| given == Some(group))
    }

    fn set_group(&self, path: &str, group: u32) {
        let set = self.open_parent(path).and_then(|(dir, name)| {
            fs::chownat(&dir, name, None, Some(Gid::from_raw(group)), AtFlags::SYMLINK_NOFOLLOW)
                .map_err(to_store_error(path))
        });
        if let Err(error) = set {
            logging::debug!(%error, "cannot set the group of a file or folder");
        }
    }

    fn restrict(&self, path: &str, allowed: u32) -> Result<(), StoreError> {
        change_mode(&self.open_any(path)?, path, |mode| mode & ((allowed & 0o077) as RawMode | !0o077))
    }

    fn set_modified(&self, file: &FsFile, modified_ns: i64) {
        super::set_modified(&file.file, modified_ns);
    }

    #[cfg(target_os = "linux")]
    fn begin_sync(&self, file: &FsFile, offset: u64, bytes: u64) {
        // Linux begins to write the range, and drops only clean pages. So what was just written stays cached for peers.
        let _ = fs::fadvise(&file.file, offset, std::num::NonZero::new(bytes), fs::Advice::DontNeed);
    }

    #[cfg(target_os = "linux")]
    fn uncache(&self, file: &FsFile) {
        let _ = fs::fadvise(&file.file, 0, None, fs::Advice::DontNeed);
    }

    fn sync(&self, file: &FsFile) -> Result<(), StoreError> {
        file.file.sync_all().map_err(|error| StoreError::from_io(&file.path, error))
    }

    fn metadata(&self, path: &str) -> Result<Option<Metadata>, StoreError> {
        if path.is_empty() {
            return match fs::fstat(&self.root) {
                Err(Errno::NOENT) => Ok(None),
                stat => Ok(Some(self.described(&stat.map_err(to_store_error(path))?))),
            };
        }
        Ok(self.status(path)?.map(|status| status.found))
    }

    fn status_batch(&self, dir: &str, paths: &[&str]) -> Vec<Option<Status>> {
        in_parts(paths, STATS_PER_THREAD_MIN, |paths| {
            let mut last: Option<(&str, Option<OwnedFd>)> = None;
            let look = |&path| {
                let (above, name) = checked(path).ok()?.rsplit_once('/').unwrap_or(("", path));
                if last.as_ref().is_none_or(|(last, _)| *last != above) {
                    last = Some((above, self.open_parent(&path_of(dir, path)).ok().map(|(open, _)| open)));
                }
                let stat = fs::statat(last.as_ref()?.1.as_ref()?, on_disk(name), AtFlags::SYMLINK_NOFOLLOW).ok()?;
                Some(self.status_of(&stat))
            };
            paths.iter().map(look).collect()
        })
    }

    fn read_link(&self, path: &str) -> Result<Option<String>, StoreError> {
        let (dir, name) = self.open_parent(path)?;
        let to = match fs::readlinkat(&dir, name, Vec::new()) {
            Err(Errno::INVAL) => return Err(StoreError::WrongKind(path.to_owned(), "link")),
            to => to.map_err(to_store_error(path))?,
        };
        let Ok(to) = to.into_string() else { return Ok(None) };
        if !to.starts_with('/') {
            return Ok(Some(to));
        }
        let inside = Path::new(&to).strip_prefix(&self.path).ok().and_then(Path::to_str);
        Ok(inside.map(|inside| format!("/{inside}")))
    }

    fn list(&self, dir: &str) -> Result<Vec<DirEntry>, StoreError> {
        let open = self.dir(dir, checked(dir)?, DIR_FLAGS)?;
        let mut entries = Vec::new();
        for entry in Dir::read_from(&open).map_err(to_store_error(dir))? {
            let entry = entry.map_err(to_store_error(dir))?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            if entries.len() == DIR_ENTRIES_MAX {
                return Err(StoreError::TooMuch(dir.to_owned(), DIR_ENTRIES_MAX as u64, "entries"));
            }
            entries.push(DirEntry { nameable: name.to_str().is_ok(), name: escape(name.to_bytes()) });
        }
        entries.sort_unstable();
        Ok(entries)
    }

    fn is_empty(&self, dir: &str) -> Result<bool, StoreError> {
        let open = self.dir(dir, checked(dir)?, DIR_FLAGS)?;
        for entry in Dir::read_from(&open).map_err(to_store_error(dir))? {
            if ![c".", c".."].contains(&entry.map_err(to_store_error(dir))?.file_name()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn create_dir(&self, path: &str) -> Result<(), StoreError> {
        let (dir, name) = self.open_parent(path)?;
        match fs::mkdirat(&dir, name, Mode::from_raw_mode(0o755)) {
            Err(error) if is_refused_name(error) => Err(StoreError::Name(path.to_owned())),
            made => made.map_err(to_store_error(path)),
        }
    }

    fn sync_dir(&self, path: &str) -> Result<(), StoreError> {
        match fs::fsync(self.dir(path, checked(path)?, DIR_FLAGS)?) {
            // This file system cannot sync folders; it writes their entries on its own schedule.
            Err(error) if is_unsupported(error) => Ok(()),
            synced => synced.map_err(to_store_error(path)),
        }
    }

    fn sync_all(&self, paths: &[(String, Kind)]) -> Result<(), StoreError> {
        if self.disk_sync.try_sync(&self.root, paths.len()) {
            return Ok(());
        }
        let each = |path: &str, kind| match kind {
            Kind::Dir => self.sync_dir(path),
            Kind::File | Kind::Other => self.sync(&self.open(path, Access::Read)?),
        };
        sync_together(paths, each)
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), StoreError> {
        let ((old_dir, old_name), (new_dir, new_name)) = (self.open_parent(from)?, self.open_parent(to)?);
        let moved = self.metadata(from)?.ok_or_else(|| StoreError::NotFound(from.to_owned()))?;
        if let Some(taken) = self.metadata(to)?
            && (moved.kind == Kind::Dir || taken.kind == Kind::Dir)
        {
            return Err(StoreError::Exists(to.to_owned()));
        }
        fs::renameat(&old_dir, old_name, &new_dir, new_name).map_err(to_store_error(to))
    }

    #[cfg(any(target_os = "linux", target_os = "macos"))]
    fn exchange(&self, one: &str, other: &str) -> Result<bool, StoreError> {
        let ((one_dir, one_name), (other_dir, other_name)) = (self.open_parent(one)?, self.open_parent(other)?);
        match fs::renameat_with(&one_dir, one_name, &other_dir, other_name, fs::RenameFlags::EXCHANGE) {
            Ok(()) => Ok(true),
            // A sandbox may forbid the call. Any other cause of `EPERM` shows in the plain renames that follow.
            Err(error) if is_unsupported(error) || [Errno::NOTSUP, Errno::PERM].contains(&error) => Ok(false),
            Err(error) => Err(to_store_error(other)(error)),
        }
    }

    fn hard_link(&self, from: &str, to: &str) -> Result<(), StoreError> {
        let ((old_dir, old_name), (new_dir, new_name)) = (self.open_parent(from)?, self.open_parent(to)?);
        fs::linkat(&old_dir, old_name, &new_dir, new_name, AtFlags::empty()).map_err(to_store_error(to))
    }

    fn symbolic_link(&self, text: &str, path: &str) -> Result<(), StoreError> {
        let (dir, name) = self.open_parent(path)?;
        fs::symlinkat(on_disk(text), &dir, name).map_err(to_store_error(path))
    }

    fn link_text(&self, path: &str) -> Result<Option<String>, StoreError> {
        let (dir, name) = self.open_parent(path)?;
        match fs::readlinkat(&dir, name, Vec::new()) {
            Err(Errno::INVAL) => Ok(None),
            text => Ok(Some(escape(text.map_err(to_store_error(path))?.as_bytes()))),
        }
    }

    fn set_mode(&self, path: &str, mode: u32) -> Result<(), StoreError> {
        // The set-group-id bit that a folder has inherited stays.
        change_mode(&self.open_any(path)?, path, |before| (before & !0o1777) | (mode & 0o1777) as RawMode)
    }

    fn set_file_mode(&self, file: &FsFile, mode: u32) -> Result<(), StoreError> {
        change_mode(&file.file, &file.path, |before| (before & !0o1777) | (mode & 0o1777) as RawMode)
    }

    fn set_time(&self, path: &str, modified_ns: i64) {
        let (tv_sec, tv_nsec) = (modified_ns.div_euclid(1_000_000_000), modified_ns.rem_euclid(1_000_000_000) as _);
        let times = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            last_modification: Timespec { tv_sec, tv_nsec },
        };
        let set = self.open_parent(path).and_then(|(dir, name)| {
            fs::utimensat(&dir, name, &times, AtFlags::SYMLINK_NOFOLLOW).map_err(to_store_error(path))
        });
        if let Err(error) = set {
            logging::debug!(%error, "cannot set the date of a folder or link");
        }
    }

    fn remove_file(&self, path: &str) -> Result<(), StoreError> {
        let (dir, name) = self.open_parent(path)?;
        match fs::unlinkat(&dir, name, AtFlags::empty()) {
            // Unlinking a folder fails with `EISDIR` on Linux, and with `EPERM` under POSIX.
            Err(Errno::ISDIR) => Err(StoreError::WrongKind(path.to_owned(), "file")),
            Err(Errno::PERM) if self.metadata(path)?.is_some_and(|metadata| metadata.kind == Kind::Dir) => {
                Err(StoreError::WrongKind(path.to_owned(), "file"))
            }
            removed => removed.map_err(to_store_error(path)),
        }
    }

    fn remove_dir(&self, path: &str) -> Result<(), StoreError> {
        let (dir, name) = self.open_parent(path)?;
        fs::unlinkat(&dir, name, AtFlags::REMOVEDIR).map_err(to_store_error(path))
    }
}
