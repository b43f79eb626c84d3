//! The files that hold mesh keys, invitations, and the addresses from a redeemed invitation.
//!
//! A key file holds one key per line, the active key first; `#` begins a comment. Other users of the machine must not be
//! able to read the file.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
};

use banyan_proto::admission::{InvalidKeys, Invite, InviteId, Keyring};
use banyan_system::{
    platform::files::{can_replace, open_secret, write_private},
    text,
};

/// Maximum size of a file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// Why keys, invitations or addresses cannot be read or stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", .path.display())]
pub struct KeyFileError {
    /// The file.
    pub path: PathBuf,
    /// The fault, in words.
    pub reason: String,
}

impl KeyFileError {
    pub(crate) fn new(path: &Path, reason: impl Into<String>) -> Self {
        Self { path: path.to_owned(), reason: reason.into() }
    }
}

/// Why the keys of a node were not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The keyring rejects the change.
    #[error(transparent)]
    Keyring(#[from] banyan_proto::admission::KeyringError),
    /// The change cannot be stored, and was not made.
    #[error(transparent)]
    File(#[from] KeyFileError),
}

/// The files of a node's keyring.
#[derive(Debug, Clone, Default)]
pub struct KeyStore {
    /// The key file. Without one, the keys are kept in memory only.
    pub keys: Option<PathBuf>,
    /// The key file, if it is read-only.
    pub read_only_keys: Option<PathBuf>,
    /// The file of pending invitations.
    pub invites: Option<PathBuf>,
}

impl KeyStore {
    /// Loads the keyring. `own` means that the key file is the node's default file: if it is missing, the mesh is open.
    /// Otherwise the user named the file, and a missing file is an error.
    pub fn load(&self, own: bool) -> Result<Keyring, KeyFileError> {
        let mut keyring = match &self.keys {
            Some(path) => match read(path, own)? {
                Some(text) => text.parse().map_err(|error: InvalidKeys| KeyFileError::new(path, error.to_string()))?,
                None => Keyring::default(),
            },
            None => Keyring::default(),
        };
        if let Some(path) = &self.invites
            && let Some(text) = read(path, true)?
        {
            let invites: Vec<(InviteId, Invite)> =
                serde_json::from_str(&text).map_err(|error| KeyFileError::new(path, error.to_string()))?;
            for (id, invite) in invites {
                keyring.invite(id, invite, 0).map_err(|error| KeyFileError::new(path, error.to_string()))?;
            }
        }
        Ok(keyring)
    }

    /// Marks the key file as read-only if it cannot be replaced, as in secret volumes and systemd credentials. Changes
    /// of keys then last only until the node stops.
    pub fn writable(mut self) -> Self {
        self.read_only_keys = self.keys.take_if(|path| !can_replace(path));
        self
    }

    /// Reads the key file again. Returns `None` if there is no such file.
    pub(crate) fn reread(&self) -> Result<Option<Keyring>, KeyFileError> {
        let keys = self.keys.clone().or_else(|| self.read_only_keys.clone()).filter(|path| path.exists());
        keys.map(|path| Self { keys: Some(path), ..Self::default() }.load(false)).transpose()
    }

    /// Saves `keyring` durably.
    pub fn save(&self, keyring: &Keyring) -> Result<(), KeyFileError> {
        if let Some(path) = &self.keys
            && !keyring.keys().is_empty()
        {
            save_keys(path, keyring)?;
        }
        if let Some(path) = &self.invites {
            let invites: Vec<_> = keyring.invites().iter().collect();
            let text = serde_json::to_vec(&invites).expect("invitations have text keys");
            write_private(path, &text).map_err(|error| file_error(path, &error))?;
        }
        Ok(())
    }
}

/// Writes a key file, with the active key first.
pub fn save_keys(path: &Path, keys: &Keyring) -> Result<(), KeyFileError> {
    write_private(path, keys.to_text().as_bytes()).map_err(|error| file_error(path, &error))
}

/// The file with the addresses from an invitation.
pub fn bootstrap_file(data_dir: &Path) -> PathBuf {
    data_dir.join("bootstrap")
}

/// The path of the key file in `data_dir`.
pub fn key_file(data_dir: &Path) -> PathBuf {
    data_dir.join("mesh.key")
}

/// Loads the bootstrap addresses that were saved from an invitation.
pub fn load_bootstraps(data_dir: &Path) -> Result<Vec<String>, KeyFileError> {
    let text = read(&bootstrap_file(data_dir), true)?.unwrap_or_default();
    Ok(text.lines().map(str::to_owned).collect())
}

/// Adds `path` to an I/O error.
pub fn file_error(path: &Path, error: &io::Error) -> KeyFileError {
    KeyFileError::new(path, error.to_string())
}

/// Reads a file that other users must not be able to read. `own` means that the node writes the file itself. Only such a
/// file may be missing, which gives `None`.
fn read(path: &Path, own: bool) -> Result<Option<String>, KeyFileError> {
    let bad = |reason: String| KeyFileError::new(path, reason);
    open_secret(path, own).and_then(|file| file.map(read_text).transpose()).map_err(bad)
}

/// Reads the text of keys from a file or standard input. Fails above [`FILE_BYTES_MAX`].
pub fn read_text(file: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err("it is over 64 KiB".to_owned());
    }
    text::decode(&bytes).ok_or_else(|| "it is no text".to_owned())
}

#[cfg(test)]
mod tests {
    use banyan_proto::admission::MeshKey;
    use banyan_system::platform::files::testing::is_private;

    use super::*;
    use crate::host::Door;

    fn key(byte: u8) -> MeshKey {
        MeshKey::from_bytes([byte; 32])
    }

    fn store(dir: &tempfile::TempDir) -> KeyStore {
        KeyStore { keys: Some(key_file(dir.path())), invites: Some(dir.path().join("invites")), read_only_keys: None }
    }

    #[test]
    fn a_keyring_comes_back_and_only_its_owner_can_read_it() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let store = store(&dir);
        assert_eq!(store.load(true), Ok(Keyring::default()));
        assert!(store.load(false).is_err(), "a file that was named must be there");
        let mut keyring = Keyring::new([key(1), key(2)]).expect("two keys");
        keyring.select(key(2).fingerprint()).expect("accepted");
        keyring.invite([1; 8], Invite { secret: [3; 32], expires_ms: 9, uses: 4 }, 0).expect("room");
        store.save(&keyring).expect("saved");
        assert_eq!(store.load(false), Ok(keyring));
        for name in ["mesh.key", "invites"] {
            assert!(is_private(&dir.path().join(name)), "{name}");
        }
    }

    #[test]
    fn a_key_file_may_have_been_saved_on_windows() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let text = format!("\u{feff}{}", Keyring::new([key(1)]).expect("one key").to_text().replace('\n', "\r\n"));
        let wide = text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        for content in [text.as_bytes(), &wide] {
            write_private(&key_file(dir.path()), content).expect("written");
            assert_eq!(store(&dir).load(false).expect("it is read").keys(), [key(1)]);
        }
    }

    #[test]
    fn a_broken_file_is_refused_with_its_line() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let good = key(1).to_text();
        for (content, reason) in [
            (String::new(), "holds no key"),
            ("# nothing\n".to_owned(), "holds no key"),
            (format!("{good} # the key\n\nbnykx\n"), "line 3"),
            (format!("{good}\n{good}\n"), "line 2"),
            ("x".repeat(70_000), "over 64 KiB"),
        ] {
            write_private(&key_file(dir.path()), content.as_bytes()).expect("written");
            let error = store(&dir).load(true).expect_err(reason);
            assert!(error.to_string().contains(reason), "{error}");
        }
    }

    #[test]
    fn a_changed_key_file_is_taken_up_and_a_missing_or_broken_one_changes_nothing() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (path, ring) =
            (key_file(dir.path()), |keys: &[u8]| Keyring::new(keys.iter().copied().map(key)).expect("few"));
        save_keys(&path, &ring(&[1])).expect("written");
        let door = Door::new(ring(&[1]), KeyStore { read_only_keys: Some(path.clone()), ..KeyStore::default() });
        door.change(|keyring| keyring.install(key(9))).expect("room");
        door.change(|keyring| keyring.invite([1; 8], Invite { secret: [3; 32], expires_ms: 9, uses: 4 }, 0))
            .expect("room");
        assert!(!door.reload().expect("it is read"), "a key that could not be filed stays");

        save_keys(&path, &ring(&[2, 1])).expect("written");
        assert!(door.reload().expect("it is read"));
        write_private(&path, b"broken").expect("written");
        assert!(door.reload().is_err());
        std::fs::remove_file(&path).expect("removed");
        assert!(!door.reload().expect("nothing is read"));
        let keyring = door.keyring();
        assert_eq!((keyring.keys(), keyring.invites().len()), (ring(&[2, 1]).keys(), 1));
    }
}
