//! The files that hold mesh keys, invitations, and the addresses from a redeemed invitation.
//!
//! A key file holds one key per line, the active key first; `#` begins a comment. Other users of the machine must not be
//! able to read the file.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
};

use banyan_proto::admission::{Fingerprint, InvalidKeys, Invite, InviteId, Keyring};
use banyan_system::{
    logging,
    platform::files::{can_replace, open_secret, write_private},
    text,
};
use serde::{Deserialize, Serialize};

/// Maximum size of a file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024;
/// Maximum size of the file of invitations, in bytes. The largest valid one has 80 KiB.
const INVITES_BYTES_MAX: u64 = 128 * 1024;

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

/// An entry of the file of invitations.
#[derive(Serialize, Deserialize)]
struct StoredInvite {
    #[serde(flatten)]
    invite: Invite,
    /// The fingerprints of the node's keys when the file was written. Older versions neither write nor read them.
    keys: Option<Vec<String>>,
}

impl KeyStore {
    /// Loads the keyring. `own` means that the key file is the node's default file: if it is missing, the mesh is open.
    /// Otherwise the user named the file, and a missing file is an error.
    pub fn load(&self, own: bool) -> Result<Keyring, KeyFileError> {
        let mut keyring = self.load_keys(own)?;
        self.load_invites(&mut keyring)?;
        Ok(keyring)
    }

    fn load_keys(&self, own: bool) -> Result<Keyring, KeyFileError> {
        let Some(path) = &self.keys else { return Ok(Keyring::default()) };
        let Some(text) = read(path, own, FILE_BYTES_MAX)? else { return Ok(Keyring::default()) };
        text.parse().map_err(|error: InvalidKeys| KeyFileError::new(path, error.to_string()))
    }

    /// Adds the stored invitations to `keyring`, except those that a change of its keys has ended while the node was off.
    pub fn load_invites(&self, keyring: &mut Keyring) -> Result<(), KeyFileError> {
        let Some(path) = &self.invites else { return Ok(()) };
        let Some(text) = read(path, true, INVITES_BYTES_MAX)? else { return Ok(()) };
        let bad = |error: &dyn std::fmt::Display| KeyFileError::new(path, error.to_string());
        let stored: Vec<(InviteId, StoredInvite)> = serde_json::from_str(&text).map_err(|error| bad(&error))?;
        let current = keyring.fingerprints();
        let mut is_outdated = false;
        for (id, StoredInvite { invite, keys }) in stored {
            let keys: Result<Option<Vec<Fingerprint>>, ()> =
                keys.map(|keys| keys.iter().map(|key| key.parse()).collect()).transpose();
            let keys = keys.map_err(|()| bad(&"a fingerprint is malformed"))?;
            is_outdated |= keys.as_ref() != Some(&current);
            if keys.is_none_or(|keys| keyring.honours_invites_from(&keys)) {
                keyring.invite(id, invite, 0).map_err(|error| bad(&error))?;
            }
        }
        // Record the present keys, so that the next change is noticed, and undoing this one revives nothing.
        if is_outdated {
            self.save_invites_or_warn(keyring);
        }
        Ok(())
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
        self.save_invites(keyring)
    }

    fn save_invites(&self, keyring: &Keyring) -> Result<(), KeyFileError> {
        let Some(path) = &self.invites else { return Ok(()) };
        let keys: Vec<String> = keyring.fingerprints().iter().map(ToString::to_string).collect();
        let stored =
            |(id, invite): (&InviteId, &Invite)| (*id, StoredInvite { invite: *invite, keys: Some(keys.clone()) });
        let invites: Vec<_> = keyring.invites().iter().map(stored).collect();
        let text = serde_json::to_vec(&invites).expect("invitations have text keys");
        write_private(path, &text).map_err(|error| file_error(path, &error))
    }

    /// Saves the invitations after the key file has changed. If that fails, the next start sees the change again.
    pub(crate) fn save_invites_or_warn(&self, keyring: &Keyring) {
        if let Err(error) = self.save_invites(keyring) {
            logging::warn!("the invitations cannot be saved: {error}");
        }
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
    let text = read(&bootstrap_file(data_dir), true, FILE_BYTES_MAX)?.unwrap_or_default();
    Ok(text.lines().map(str::to_owned).collect())
}

/// Adds `path` to an I/O error.
pub fn file_error(path: &Path, error: &io::Error) -> KeyFileError {
    KeyFileError::new(path, error.to_string())
}

/// Reads a file that other users must not be able to read. `own` means that the node writes the file itself. Only such a
/// file may be missing, which gives `None`.
fn read(path: &Path, own: bool, bytes_max: u64) -> Result<Option<String>, KeyFileError> {
    let bad = |reason: String| KeyFileError::new(path, reason);
    open_secret(path, own).and_then(|file| file.map(|file| read_at_most(file, bytes_max)).transpose()).map_err(bad)
}

/// Reads the text of keys from a file or standard input. Fails above [`FILE_BYTES_MAX`].
pub fn read_text(file: impl Read) -> Result<String, String> {
    read_at_most(file, FILE_BYTES_MAX)
}

fn read_at_most(file: impl Read, bytes_max: u64) -> Result<String, String> {
    let mut bytes = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > bytes_max {
        return Err(format!("it is over {} KiB", bytes_max / 1024));
    }
    text::decode(&bytes).ok_or_else(|| "it is not text".to_owned())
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

        save_keys(&path, &ring(&[1, 9, 2])).expect("written");
        assert!(door.reload().expect("it is read"));
        write_private(&path, b"broken").expect("written");
        assert!(door.reload().is_err());
        std::fs::remove_file(&path).expect("removed");
        assert!(!door.reload().expect("nothing is read"));
        let keyring = door.keyring();
        assert_eq!((keyring.keys(), keyring.invites().len()), (ring(&[1, 9, 2]).keys(), 1));
    }

    const INVITE: Invite = Invite { secret: [255; 32], expires_ms: u64::MAX, uses: 10_000 };

    fn ring(keys: &[u8]) -> Keyring {
        Keyring::new(keys.iter().copied().map(key)).expect("few keys")
    }

    #[test]
    fn an_edited_key_file_ends_invitations_for_good_unless_keys_were_only_added() {
        for (edited, kept) in [(&[1, 2][..], 1), (&[1, 3, 2], 1), (&[2, 1], 0), (&[1], 0), (&[3], 0)] {
            for is_running in [false, true] {
                let dir = tempfile::tempdir().expect("temporary directory");
                let (store, path) = (store(&dir), key_file(dir.path()));
                let door = Door::new(ring(&[1, 2]), store.clone());
                door.change(|keyring| keyring.invite([1; 8], INVITE, 0)).expect("room");
                save_keys(&path, &ring(edited)).expect("written");
                let changed = match is_running {
                    true => door.reload().map(|_| door.keyring().clone()).expect("it is read"),
                    false => store.load(true).expect("it is read"),
                };
                assert_eq!(changed.invites().len(), kept, "{edited:?}");
                if kept == 0 {
                    save_keys(&path, &ring(&[1, 2])).expect("written");
                    assert!(store.load(true).expect("it is read").invites().is_empty(), "{edited:?} was undone");
                }
            }
        }
    }

    #[test]
    fn invitations_of_an_older_version_hold_until_the_next_change_and_it_can_read_ours() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (store, file) = (store(&dir), dir.path().join("invites"));
        let older = vec![([1u8; 8], INVITE)];
        write_private(&file, &serde_json::to_vec(&older).expect("JSON")).expect("written");
        save_keys(&key_file(dir.path()), &ring(&[1])).expect("written");
        assert_eq!(store.load(true).expect("it is read").invited([1; 8], 0), Some(&INVITE));
        let rewritten = std::fs::read(&file).expect("it is there");
        assert_eq!(serde_json::from_slice::<Vec<(InviteId, Invite)>>(&rewritten).expect("as before"), older);
        save_keys(&key_file(dir.path()), &ring(&[2])).expect("written");
        assert!(store.load(true).expect("it is read").invites().is_empty());
    }

    #[test]
    fn the_largest_keyring_is_read_again() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut keyring = ring(&[1, 2, 3, 4, 5, 6, 7, 8]);
        for number in 0..=255 {
            keyring.invite([255, 255, 255, 255, 255, 255, 255, number], INVITE, 0).expect("room");
        }
        store(&dir).save(&keyring).expect("saved");
        assert_eq!(store(&dir).load(true), Ok(keyring));
    }
}
