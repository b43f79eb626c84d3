//! Owner-only files and folders, and free disk space.

use std::{
    collections::BTreeSet,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Access, OFlags, access, statvfs},
    process::geteuid,
};

use crate::{logging, platform::Identity};

/// Creates a folder and its missing parents, accessible only to the owner.
pub fn make_private_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Options for opening a file for writing. A newly created file is readable only by its owner.
pub fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600);
    options
}

/// Atomically replaces the file at `path` with an owner-only file. After a crash, it has either the old or the new content.
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = private().create(true).truncate(true).open(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    File::open(folder_of(path))?.sync_all()
}

/// Opens a file for reading, with a lock that lasts while any process has this handle or has inherited it. Fails with
/// [`io::ErrorKind::WouldBlock`] if another handle has the lock.
pub fn open_locked(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    file.try_lock()?;
    Ok(file)
}

/// Whether files can be created and replaced in the folder that contains `path`.
pub fn can_replace(path: &Path) -> bool {
    access(folder_of(path), Access::WRITE_OK).is_ok()
}

/// The folder that contains `path`; `.` for a bare name.
pub(super) fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Opens a secret file, and checks that other users cannot read it. Set `own` for a file that the node writes itself; a
/// missing file then gives `None`. The error is a message for the user.
pub fn open_secret(path: &Path, own: bool) -> Result<Option<File>, String> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound && own => return Ok(None),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Err(format!("{error}: the node runs as user {}", geteuid().as_raw()));
        }
        Err(error) => return Err(error.to_string()),
    };
    let about = file.metadata().map_err(|error| error.to_string())?;
    let (mode, owner, user) = (about.mode(), about.uid(), geteuid().as_raw());
    // Remove group access from the node's own file: Kubernetes grants it to the pod's group at each start.
    let mode = if own && owner == user && mode & 0o077 != 0 && mode & 0o007 == 0 {
        logging::warn!(path = %path.display(), "the group of this file could read it; now only its owner can");
        file.set_permissions(fs::Permissions::from_mode(0o600)).map_err(|error| error.to_string())?;
        0o600
    } else {
        mode
    };
    check_private(path, mode, owner, user)?;
    Ok(Some(file))
}

/// Checks that other users cannot read `file`, which was opened at `path`. The error is a message for the user.
pub fn check_secret(file: &File, path: &Path) -> Result<(), String> {
    let about = file.metadata().map_err(|error| error.to_string())?;
    check_private(path, about.mode(), about.uid(), geteuid().as_raw())
}

/// Makes a regular `file` pass [`check_secret`]. If root has given the file to a group, that group may still read it.
pub fn make_secret(file: &File) -> io::Result<()> {
    let about = file.metadata()?;
    if !about.is_file() {
        return Ok(());
    }
    let is_for_a_service = about.uid() == 0 && about.gid() != 0;
    let kept = if is_for_a_service { 0o640 } else { 0o600 };
    file.set_permissions(fs::Permissions::from_mode(about.mode() & kept))
}

/// Checks that only the node's `user` and root can read a key file. If root owns the file, its group may read it too, as
/// with secret volumes and systemd credentials.
fn check_private(path: &Path, mode: u32, owner: u32, user: u32) -> Result<(), String> {
    const ROOT: u32 = 0;
    let path = path.display();
    if owner != user && owner != ROOT && user != ROOT {
        Err("it belongs to another user".to_owned())
    } else if owner == ROOT && user != ROOT && mode & 0o027 != 0 {
        Err(format!("others may read or write it: chmod 640 {path}, or mode 0440 for a volume"))
    } else if mode & if owner == ROOT { 0o027 } else { 0o077 } != 0 {
        Err(format!("others may read or write it: chmod 600 {path}"))
    } else {
        Ok(())
    }
}

/// The bytes available to this user on the disk that holds `path`.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let disk = statvfs(path)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// The absolute form of `path`, with symbolic links resolved.
pub fn canonical(path: &Path) -> io::Result<PathBuf> {
    path.canonicalize()
}

/// The parts of `metadata` that not every system has.
pub fn identity(metadata: &fs::Metadata) -> Identity {
    let changed_ns = metadata.ctime().saturating_mul(1_000_000_000).saturating_add(metadata.ctime_nsec());
    Identity {
        mode: metadata.mode() & 0o1777,
        device: metadata.dev(),
        inode: metadata.ino(),
        names: metadata.nlink(),
        changed_ns,
        hole_bytes: metadata.size().saturating_sub(metadata.blocks().saturating_mul(512)),
    }
}

/// Opens a file for reading, without waiting if it turns out to be a named pipe.
pub fn open_plain(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path)
}

/// Fills `buffer` from `offset` of `file`, which no other thread reads.
pub fn read_exact_at(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    file.read_exact_at(buffer, offset)
}

/// Whether the `bytes` bytes from `offset` lie in a hole of `file`, and so need not be read. Short ranges are not looked up.
#[cfg(any(target_os = "linux", target_os = "macos", target_os = "freebsd"))]
pub fn is_hole(file: &File, offset: u64, bytes: usize) -> bool {
    /// For a shorter range, the read costs no more than the lookup.
    const BYTES_MIN: usize = 64 * 1024;
    if bytes < BYTES_MIN {
        return false;
    }
    let end = offset.saturating_add(bytes as u64);
    match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(offset)) {
        Ok(data) => data >= end,
        // No data follows, or the file ends before.
        Err(rustix::io::Errno::NXIO) => file.metadata().is_ok_and(|metadata| metadata.len() >= end),
        Err(_) => false,
    }
}

/// Always `false`: this system does not tell where a file's holes are.
#[cfg(not(any(target_os = "linux", target_os = "macos", target_os = "freebsd")))]
pub const fn is_hole(_: &File, _offset: u64, _bytes: usize) -> bool {
    false
}

/// The inode numbers of the files that a process has mapped so that it can write to them, as far as `/proc` shows this
/// user. Such writes need not give a file a new date.
pub fn mapped_for_writing() -> BTreeSet<u64> {
    let mut inodes = BTreeSet::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let maps = fs::read(process.path().join("maps")).unwrap_or_default();
        for line in String::from_utf8_lossy(&maps).lines().filter(|line| !line.ends_with(" (deleted)")) {
            // The fields are the addresses, the rights, the offset, the device and the inode.
            let mut fields = line.split_ascii_whitespace().skip(1);
            if matches!(fields.next().map(str::as_bytes), Some([_, b'w', _, b's'])) {
                inodes.extend(fields.nth(2).and_then(|inode| inode.parse::<u64>().ok()));
            }
        }
    }
    inodes
}

/// File helpers for the tests of all crates.
pub mod testing {
    use super::*;

    pub use std::os::unix::fs::symlink;

    /// Sets a file's permission bits.
    pub fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("changed");
    }

    /// Whether a file has the permission bits `mode`.
    pub fn has_mode(path: &Path, mode: u32) -> bool {
        fs::symlink_metadata(path).expect("is there").mode() & 0o777 == mode
    }

    /// Whether only its owner can read a file.
    pub fn is_private(path: &Path) -> bool {
        has_mode(path, 0o600)
    }

    /// The disk space that a file uses, in bytes.
    pub fn space(path: &Path) -> u64 {
        fs::metadata(path).expect("is there").blocks() * 512
    }
}

#[cfg(test)]
mod tests {
    use super::{testing::*, *};

    #[test]
    fn a_key_file_is_read_by_its_owner_by_root_and_by_the_group_that_root_gave_it_to() {
        let (root, node, other) = (0, 10_001, 1_000);
        for (mode, owner, user, read) in [
            (0o600, node, node, true),
            (0o640, node, node, false),
            // A secret volume, a systemd credential, a file of the service's group.
            (0o440, root, node, true),
            (0o640, root, node, true),
            (0o440, root, root, true),
            (0o660, root, node, false),
            (0o644, root, node, false),
            (0o644, root, root, false),
            (0o600, other, root, true),
            (0o640, other, root, false),
            (0o640, other, node, false),
        ] {
            assert_eq!(
                check_private(Path::new("k"), mode, owner, user).is_ok(),
                read,
                "{mode:o} of {owner} for {user}"
            );
        }
    }

    #[test]
    fn own_files_are_taken_back_from_a_group_and_not_read_if_all_can() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("k");
        assert!(open_secret(&path, true).expect("may be missing").is_none());
        assert!(open_secret(&path, false).is_err(), "a file that was named must be there");
        write_private(&path, b"k").expect("writes");
        assert!(is_private(&path));
        set_mode(&path, 0o644);
        let error = open_secret(&path, true).expect_err("others may read it");
        assert!(error.contains("chmod 600"), "{error}");
        // As Kubernetes does it with the files of a volume.
        set_mode(&path, 0o660);
        assert!(open_secret(&path, true).expect("the node takes its own file back").is_some());
        assert!(is_private(&path));
    }
}
