//! Owner-only files and folders, and free disk space.
//!
//! A file inherits the access control list of its folder. Folders below the user's profile are already private; a folder
//! created elsewhere gets its own list.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    os::windows::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread::park_timeout,
    time::{Duration, Instant},
};

use banyan_gossip::Backoff;

use super::process::user_sid;
use crate::{logging, platform::Identity};

/// How long to retry while another program, typically a virus scanner, has a file open.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(5);
/// The first and the longest pause between those retries.
const IN_USE_BACKOFF: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(200));
/// The errors for a file that is open elsewhere: access denied, sharing violation, lock violation.
const IN_USE: [i32; 3] = [5, 32, 33];

/// Creates a folder that only its owner may access, and its missing parents.
pub fn make_private_dir(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(path)?;
    let is_private = env::var_os("LOCALAPPDATA").is_some_and(|profile| path.starts_with(profile));
    if !is_private && let Err(error) = restrict_to_user(path) {
        logging::warn!(path = %path.display(), %error, "other users of this machine may be able to read this folder");
    }
    Ok(())
}

/// Restricts a folder and its future contents to the user and the system.
fn restrict_to_user(path: &Path) -> io::Result<()> {
    let user = user_sid().ok_or_else(|| io::Error::other("the system does not say who runs this program"))?;
    let system = env::var_os("SystemRoot").map_or_else(|| r"C:\Windows".into(), PathBuf::from);
    let done = Command::new(system.join(r"System32\icacls.exe"))
        .arg(path)
        .args(["/inheritance:r", "/grant:r", &format!("*{user}:(OI)(CI)F"), "*S-1-5-18:(OI)(CI)F"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()?;
    if done.success() { Ok(()) } else { Err(io::Error::other(format!("icacls failed: {done}"))) }
}

/// Options for opening a file for writing. The file is owner-only if its folder is.
pub fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true);
    options
}

/// Replaces a file, so that after a crash either the old or the new content is there.
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = retry_while_in_use(|| private().create(true).truncate(true).open(&temporary))?;
    file.write_all(content)?;
    file.sync_all()?;
    drop(file);
    retry_while_in_use(|| fs::rename(&temporary, path))
}

/// Retries `operation` for some seconds while another process holds the file. Blocks.
pub fn retry_while_in_use<T>(mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let (start, mut backoff) = (Instant::now(), Backoff::new(IN_USE_BACKOFF));
    loop {
        match operation() {
            Err(error)
                if error.raw_os_error().is_some_and(|code| IN_USE.contains(&code))
                    && start.elapsed() < IN_USE_TIMEOUT =>
            {
                park_timeout(backoff.wait());
                backoff.fail();
            }
            done => return done,
        }
    }
}

/// Whether files can be created and replaced in the folder that contains `path`.
pub fn can_replace(path: &Path) -> bool {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    tempfile::tempfile_in(folder).is_ok()
}

/// Opens a secret file. Set `own` for a file that the node writes itself; a missing file then gives `None`. The error is a
/// message for the user.
pub fn open_secret(path: &Path, own: bool) -> Result<Option<File>, String> {
    match retry_while_in_use(|| File::open(path)) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound && own => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

/// Checks that other users cannot read a file. Always succeeds on Windows, where that is up to the file's folder.
pub const fn check_secret(_: &File, _: &Path) -> Result<(), String> {
    Ok(())
}

/// Makes a file pass [`check_secret`]. Does nothing on Windows.
pub const fn make_secret(_: &File) -> io::Result<()> {
    Ok(())
}

/// The bytes available to this user on the disk that holds `path`.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    fs4::available_space(path)
}

/// A path with links resolved, and without the `\\?\` prefix where possible.
pub fn canonical(path: &Path) -> io::Result<PathBuf> {
    dunce::canonicalize(path)
}

/// The parts of `metadata` that not every system has.
pub fn identity(_: &fs::Metadata) -> Identity {
    Identity::default()
}

/// Opens a file for reading, with a lock that lasts while any process has this handle or has inherited it. Fails with
/// [`io::ErrorKind::WouldBlock`] if another handle has the lock.
pub fn open_locked(path: &Path) -> io::Result<File> {
    const SHARE_DELETE: u32 = 4;
    const SHARING_VIOLATION: i32 = 32;
    // A lock of a range would end with this process, so the handle shares nothing but the right to delete.
    match OpenOptions::new().read(true).share_mode(SHARE_DELETE).open(path) {
        Err(error) if error.raw_os_error() == Some(SHARING_VIOLATION) => Err(io::ErrorKind::WouldBlock.into()),
        opened => opened,
    }
}

/// Opens a file for reading, without waiting if it turns out to be a named pipe.
pub fn open_plain(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Fills `buffer` from `offset` of `file`, which no other thread reads.
pub fn read_exact_at(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    let mut file = file;
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(buffer)
}

/// Always `false`: holes are read like data here.
pub const fn is_hole(_: &File, _offset: u64, _bytes: usize) -> bool {
    false
}

/// Empty: Windows does not tell which files are mapped.
pub const fn mapped_for_writing() -> BTreeSet<u64> {
    BTreeSet::new()
}

/// File helpers for the tests of all crates.
pub mod testing {
    use std::os::windows::fs::symlink_file;

    use super::*;

    /// Makes a link, which needs the developer mode.
    pub fn symlink(to: impl AsRef<Path>, at: impl AsRef<Path>) -> io::Result<()> {
        symlink_file(to, at)
    }

    /// Does nothing: Windows has no modes.
    pub const fn set_mode(_: &Path, _mode: u32) {}

    /// Always true: Windows has no modes.
    pub const fn has_mode(_: &Path, _mode: u32) -> bool {
        true
    }

    /// The disk space that a file uses. Unknown on Windows.
    pub const fn space(_: &Path) -> u64 {
        0
    }

    /// Whether only its owner can read a file: that is up to its folder.
    pub const fn is_private(_: &Path) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_whole() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("private").join("k");
        make_private_dir(path.parent().expect("it has one")).expect("makes");
        for content in [&b"one"[..], b"two"] {
            write_private(&path, content).expect("writes");
            assert_eq!(fs::read(&path).expect("reads"), content);
        }
        assert!(free_bytes(dir.path()).expect("looks") > 0);
    }
}
