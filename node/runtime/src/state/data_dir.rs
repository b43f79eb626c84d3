//! A node's persistent state: its identity, its incarnation, the addresses of peers, and the ids of user events.
//!
//! An *incarnation* is a number that grows with each start of a node.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use banyan_gossip::MeshName;
use banyan_proto::mesh::{AddressBook, History};
use banyan_system::{
    now_ms,
    platform::files::{make_private_dir, private},
    random,
    state_file::{Loss, StateFile},
};
use data_encoding::HEXLOWER_PERMISSIVE;

use crate::types::BuildError;

/// Maximum size of the address book, in bytes. The largest valid one has 45 KiB.
const BOOK_BYTES_MAX: u64 = 64 * 1024;
/// Maximum size of the event history, in bytes. The largest valid one has 32 KiB.
const HISTORY_BYTES_MAX: u64 = 64 * 1024;
/// Maximum size of the files that have one short line, in bytes.
const LINE_BYTES_MAX: u64 = 4 * 1024;
/// First word of an identity file; the hexadecimal seed follows.
const IDENTITY_KIND: &str = "banyan-ed25519-v1";

/// An open and locked data directory. Dropping this value releases the lock.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    lock_file: File,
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

impl Drop for DataDir {
    fn drop(&mut self) {
        // A child process that another thread is starting shares the lock until it runs its program.
        let _ = self.lock_file.unlock();
    }
}

/// Where a node has joined or met peers before this start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PastPeers {
    None,
    InThisMesh,
    InOtherMesh,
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
        let dir = Self { path: path.to_owned(), lock_file: lock };
        let seed = dir.identity()?;
        let stored = dir.stored_incarnation()?;
        let incarnation = stored.map_or(0, |stored| stored.saturating_add(1)).max(now_ms());
        dir.store_incarnation(incarnation).map_err(failed(dir.incarnation_file().path()))?;
        Ok((dir, Identity { seed, incarnation }))
    }

    /// The directory's path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Stores the incarnation durably.
    pub(crate) fn store_incarnation(&self, incarnation: u64) -> io::Result<()> {
        let (file, text) = (self.incarnation_file(), format!("{incarnation}\n"));
        file.write(text.as_bytes()).or_else(|error| {
            if !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
                return Err(error);
            }
            // A full disk has no room for a second file, but the old one can be overwritten. The number never gets shorter.
            let mut file = private().open(file.path()).map_err(|_| error)?;
            io::Write::write_all(&mut file, text.as_bytes()).and_then(|()| file.sync_all())
        })
    }

    /// The file of the address book.
    pub(crate) fn address_book_file(&self) -> StateFile {
        StateFile::new(self.path.join("peers"), BOOK_BYTES_MAX)
    }

    /// The address book of a mesh, as far as it can be read.
    pub(crate) fn address_book(&self, mesh: &MeshName) -> AddressBook {
        let text = read_lines(&self.address_book_file(), |text| {
            // The book of another mesh is not damaged.
            let named = text.lines().next().and_then(|line| MeshName::new(line.split_once(' ')?.1).ok());
            let mesh = named.as_ref().unwrap_or(mesh);
            AddressBook::parse(text, mesh).to_text(mesh)
        });
        AddressBook::parse(&text, mesh)
    }

    /// Whether the node has had peers, in `mesh` or in another one.
    pub(crate) fn past_peers(&self, mesh: &MeshName) -> PastPeers {
        let with_members = super::members::mesh_with_members(self);
        if with_members.as_ref() == Some(mesh)
            || banyan_transport::keys::bootstrap_file(&self.path).exists()
            || self.address_book(mesh).contacts().next().is_some()
        {
            PastPeers::InThisMesh
        } else if with_members.is_some() {
            PastPeers::InOtherMesh
        } else {
            PastPeers::None
        }
    }

    /// The file of the history of user events.
    pub(crate) fn event_history_file(&self) -> StateFile {
        StateFile::new(self.path.join("events"), HISTORY_BYTES_MAX)
    }

    /// The history of user events, as far as it can be read. Events that it lacks may be shown twice.
    pub(crate) fn event_history(&self) -> String {
        // No time is in the future of this clock, so none is corrected: a clock that was set back is no damage.
        read_lines(&self.event_history_file(), |text| History::parse(text, u64::MAX).to_text())
    }

    fn incarnation_file(&self) -> StateFile {
        StateFile::new(self.path.join("incarnation"), LINE_BYTES_MAX)
    }

    /// The path of the identity file.
    pub(crate) fn identity_path(&self) -> PathBuf {
        self.path.join("identity")
    }

    /// The seed. A damaged file is kept and fails the start, because a new seed would change the node's identity.
    fn identity(&self) -> Result<[u8; 32], BuildError> {
        let file = StateFile::new(self.identity_path(), LINE_BYTES_MAX);
        let failed = |source| BuildError::DataDir { path: self.identity_path(), source };
        let parsed = match file.read_in_place() {
            Ok(Some(bytes)) => parse_identity(&bytes),
            Ok(None) => {
                let seed = random().map_err(failed)?;
                file.write(format!("{IDENTITY_KIND} {}\n", HEXLOWER_PERMISSIVE.encode(&seed)).as_bytes())
                    .map_err(failed)?;
                Ok(seed)
            }
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err("it is too long"),
            Err(error) => return Err(failed(error)),
        };
        parsed.map_err(|reason| BuildError::Identity { path: self.identity_path(), reason: reason.to_owned() })
    }

    /// The stored incarnation. `None` if the file is missing or damaged; the incarnation is then taken from the clock.
    fn stored_incarnation(&self) -> Result<Option<u64>, BuildError> {
        match self.incarnation_file().read(|bytes| String::from_utf8_lossy(bytes).trim().parse::<u64>()) {
            Ok(stored) => Ok(stored),
            Err(Loss::Damaged { .. }) => Ok(None),
            Err(Loss::Unreadable { path, reason }) => {
                Err(BuildError::DataDir { path, source: io::Error::other(reason) })
            }
        }
    }
}

fn parse_identity(bytes: &[u8]) -> Result<[u8; 32], &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not text")?;
    let (kind, digits) = text.trim_end().split_once(' ').ok_or("it does not hold a kind and a key")?;
    if kind != IDENTITY_KIND {
        return Err("it is of an unknown kind");
    }
    let seed = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok();
    seed.and_then(|seed| seed.try_into().ok()).ok_or("the key is not 64 hexadecimal digits")
}

/// The readable lines of a file that the node can do without. A damaged file is replaced by its readable lines.
///
/// `reprint` parses a text, skipping what it cannot read, and prints it again. The file is damaged if that loses a line, or has
/// to make up the first.
pub(super) fn read_lines(file: &StateFile, reprint: impl FnOnce(&str) -> String) -> String {
    let mut readable = String::new();
    let read = file.read(|bytes| {
        let text = String::from_utf8_lossy(bytes);
        readable = reprint(&text);
        let is_same =
            readable.lines().next() == text.lines().next() && readable.lines().count() == text.lines().count();
        if is_same && text.ends_with('\n') { Ok(()) } else { Err("a line is malformed or cut short") }
    });
    if matches!(read, Err(Loss::Damaged { .. })) && !readable.is_empty() {
        // The next change is written in any case, and reports a disk that fails.
        let _ = file.write(readable.as_bytes());
    }
    readable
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
    fn readable_peers_outlive_the_damage_of_their_file_and_another_mesh_is_no_damage() {
        let folder = tempfile::tempdir().expect("temporary directory");
        let (dir, _) = DataDir::open(folder.path()).expect("opens");
        let [lab, other] = ["lab", "other"].map(|name| MeshName::new(name).expect("a name"));
        let (file, peer) = (dir.address_book_file(), banyan_gossip::PeerId::from_key_bytes([1; 32]));
        let whole = format!("banyan-peers-v1 lab\n{peer} /ip4/10.0.0.1/tcp/1\n");
        file.write(whole.as_bytes()).expect("writes");
        assert_eq!((dir.address_book(&other), file.loss()), (AddressBook::default(), None));
        file.write(format!("{whole}\0\0").as_bytes()).expect("writes");
        assert_eq!(dir.address_book(&lab).contacts().count(), 1);
        assert!(file.loss().is_some());
        assert_eq!(fs::read_to_string(file.path()).expect("is there"), whole);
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
