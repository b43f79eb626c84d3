//! A node's persistent state: its identity, its incarnation, the addresses of peers, and the ids of user events.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use banyan_gossip::MeshName;
use banyan_proto::mesh::AddressBook;
use banyan_system::{
    logging, now_ms,
    platform::files::{make_private_dir, private, write_private},
    random,
};

use crate::types::BuildError;

/// Read limit for the address book, in bytes. The largest valid one has 45 KiB.
const BOOK_BYTES_MAX: u64 = 64 * 1024;
/// Read limit for the event history, in bytes. The largest valid one has 32 KiB.
const HISTORY_BYTES_MAX: u64 = 64 * 1024;
/// First word of an identity file; the hexadecimal seed follows.
const IDENTITY_KIND: &str = "banyan-ed25519-v1";

/// An open and locked data directory. Dropping this value releases the lock.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    _lock: File,
}

/// A node's key and incarnation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Identity {
    /// Ed25519 secret key.
    pub(crate) seed: [u8; 32],
    /// Greater than the incarnation of any earlier start.
    pub(crate) incarnation: u64,
}

impl Identity {
    /// Generates an identity that is not stored.
    pub(crate) fn ephemeral() -> io::Result<Self> {
        Ok(Self { seed: random()?, incarnation: now_ms() })
    }
}

impl DataDir {
    /// Opens or creates a data directory, and loads or generates the identity in it.
    pub(crate) fn open(path: &Path) -> Result<(Self, Identity), BuildError> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| BuildError::DataDir { path, source }
        };
        make_private_dir(path).map_err(failed(path))?;
        let lock_path = path.join("lock");
        let lock = private().create(true).truncate(false).open(&lock_path).map_err(failed(&lock_path))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Err(BuildError::DataDirBusy(path.to_owned())),
            Err(fs::TryLockError::Error(error)) => return Err(failed(&lock_path)(error)),
        }
        let dir = Self { path: path.to_owned(), _lock: lock };
        let seed = dir.identity()?;
        let stored = dir.stored_incarnation()?;
        let incarnation = stored.map_or(0, |stored| stored.saturating_add(1)).max(now_ms());
        dir.store_incarnation(incarnation).map_err(failed(&dir.incarnation_path()))?;
        Ok((dir, Identity { seed, incarnation }))
    }

    /// The directory's path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Stores the incarnation durably.
    pub(crate) fn store_incarnation(&self, incarnation: u64) -> io::Result<()> {
        let (path, text) = (self.incarnation_path(), format!("{incarnation}\n"));
        write_private(&path, text.as_bytes()).or_else(|error| {
            if !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
                return Err(error);
            }
            // A full disk has no room for a second file, but the old one can be overwritten. The number never gets shorter.
            let mut file = private().open(&path).map_err(|_| error)?;
            io::Write::write_all(&mut file, text.as_bytes()).and_then(|()| file.sync_all())
        })
    }

    /// The path of the address book.
    pub(crate) fn address_book_path(&self) -> PathBuf {
        self.path.join("peers")
    }

    /// The address book of a mesh; empty if the file is missing or unreadable.
    pub(crate) fn address_book(&self, mesh: &MeshName) -> AddressBook {
        AddressBook::parse(&read_dispensable(&self.address_book_path(), BOOK_BYTES_MAX, "the addresses of peers"), mesh)
    }

    /// The path of the history of user events.
    pub(crate) fn event_history_path(&self) -> PathBuf {
        self.path.join("events")
    }

    /// Reads the history of user events. An error gives an empty text: at worst, a few events are shown twice.
    pub(crate) fn event_history(&self) -> String {
        let mut text = String::new();
        let _ = File::open(self.event_history_path())
            .and_then(|file| file.take(HISTORY_BYTES_MAX).read_to_string(&mut text));
        text
    }

    fn incarnation_path(&self) -> PathBuf {
        self.path.join("incarnation")
    }

    /// The path of the identity file.
    pub(crate) fn identity_path(&self) -> PathBuf {
        self.path.join("identity")
    }

    fn identity(&self) -> Result<[u8; 32], BuildError> {
        let path = self.identity_path();
        let failed = |source| BuildError::DataDir { path: path.clone(), source };
        match fs::read(&path) {
            Ok(bytes) => {
                parse_identity(&bytes).map_err(|reason| BuildError::Identity { path, reason: reason.to_owned() })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let seed = random().map_err(failed)?;
                write_private(&path, format!("{IDENTITY_KIND} {}\n", hex(&seed)).as_bytes()).map_err(failed)?;
                Ok(seed)
            }
            Err(error) => Err(failed(error)),
        }
    }

    /// The stored incarnation. `None` if the file is missing or damaged; the incarnation is then taken from the clock.
    fn stored_incarnation(&self) -> Result<Option<u64>, BuildError> {
        let path = self.incarnation_path();
        match fs::read(&path) {
            Ok(bytes) => {
                let stored = std::str::from_utf8(&bytes).ok().and_then(|text| text.trim().parse().ok());
                if stored.is_none() {
                    logging::warn!(path = %path.display(), "the incarnation file is damaged; going on by the clock");
                }
                Ok(stored)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(BuildError::DataDir { path, source }),
        }
    }
}

fn parse_identity(bytes: &[u8]) -> Result<[u8; 32], &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not text")?;
    let (kind, digits) = text.trim_end().split_once(' ').ok_or("it does not hold a kind and a key")?;
    if kind != IDENTITY_KIND {
        return Err("it is of an unknown kind");
    }
    unhex(digits).ok_or("the key is not 64 hexadecimal digits")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(digits: &str) -> Option<[u8; 32]> {
    if digits.len() != 64 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    let mut bytes = [0; 32];
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&digits[2 * index..2 * index + 2], 16).ok()?;
    }
    Some(bytes)
}

/// The text of a file that the node can do without, up to `bytes_max`. A missing file is empty, and other errors are logged.
pub(super) fn read_dispensable(path: &Path, bytes_max: u64, what: &str) -> String {
    let mut bytes = Vec::new();
    if let Err(error) = File::open(path).and_then(|file| file.take(bytes_max).read_to_end(&mut bytes))
        && error.kind() != io::ErrorKind::NotFound
    {
        logging::warn!(%error, path = %path.display(), "cannot read {what}; going on without");
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use banyan_system::platform::files::testing::is_private;

    use super::*;

    #[test]
    fn identity_lasts_and_incarnation_grows() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("a/b");
        let (open, first) = DataDir::open(&path).expect("opens");
        assert!(matches!(DataDir::open(&path), Err(BuildError::DataDirBusy(_))));
        // As if the clock had been far ahead once.
        open.store_incarnation(u64::MAX / 2).expect("stores");
        drop(open);
        let (_open, second) = DataDir::open(&path).expect("opens again");
        assert_eq!(first.seed, second.seed);
        assert_eq!(second.incarnation, u64::MAX / 2 + 1);
        assert!(is_private(&path.join("identity")));
    }

    #[test]
    fn corrupt_identity_is_refused_and_kept() {
        let dir = tempfile::tempdir().expect("temporary directory");
        for content in ["", "hello", "banyan-ed25519-v1 abc", "banyan-ed25519-v9 00", "\u{0}\u{1}"] {
            fs::write(dir.path().join("identity"), content).expect("writes");
            assert!(matches!(DataDir::open(dir.path()), Err(BuildError::Identity { .. })), "{content:?}");
            assert_eq!(fs::read(dir.path().join("identity")).expect("is there"), content.as_bytes());
        }
    }
}
