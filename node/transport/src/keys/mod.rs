//! The files that hold mesh keys, invitations, and the addresses from a redeemed invitation.
//!
//! A key file holds one key per line, the active key first; `#` begins a comment. Other users of the machine must not be
//! able to read the file.

mod history;
mod invites;
mod store;
#[cfg(test)]
mod tests;
mod user;

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
};

use banyan_proto::admission::{InvalidKeys, Keyring};
use banyan_system::{
    platform::files::{open_secret, write_private},
    text,
};
use libp2p::Multiaddr;

use self::history::History;
pub use self::{
    store::{KeySetting, KeyStore, LoadError},
    user::UserKey,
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

/// Reads a key file that the user has named.
pub fn load_keys(path: &Path) -> Result<Keyring, KeyFileError> {
    let text = read(path, false, FILE_BYTES_MAX)?.unwrap_or_default();
    text.parse().map_err(|error: InvalidKeys| KeyFileError::new(path, error.to_string()))
}

/// Writes a key file, with the active key first.
pub fn save_keys(path: &Path, keys: &Keyring) -> Result<(), KeyFileError> {
    write(path, &keys.to_text())
}

/// Reads a key file that a node has written. `None` if it is missing.
fn read_state(path: &Path) -> Result<Option<(Keyring, History)>, KeyFileError> {
    let Some(text) = read(path, true, FILE_BYTES_MAX)? else { return Ok(None) };
    History::parse(&text).map(Some).map_err(|error| KeyFileError::new(path, error.to_string()))
}

/// The file with the addresses from an invitation.
pub fn bootstrap_file(data_dir: &Path) -> PathBuf {
    data_dir.join("bootstrap")
}

/// The path of the key file in `data_dir`.
fn key_file(data_dir: &Path) -> PathBuf {
    data_dir.join("mesh.key")
}

/// Loads the bootstrap addresses that were saved from an invitation.
pub fn load_bootstraps(data_dir: &Path) -> Result<Vec<String>, KeyFileError> {
    let text = read(&bootstrap_file(data_dir), true, FILE_BYTES_MAX)?.unwrap_or_default();
    Ok(text.lines().map(str::to_owned).collect())
}

/// Saves the addresses from an invitation.
pub fn save_bootstraps(data_dir: &Path, addresses: &[Multiaddr]) -> Result<(), KeyFileError> {
    write(&bootstrap_file(data_dir), &addresses.iter().map(|address| format!("{address}\n")).collect::<String>())
}

/// Adds `path` to an I/O error.
pub fn file_error(path: &Path, error: &io::Error) -> KeyFileError {
    KeyFileError::new(path, error.to_string())
}

fn write(path: &Path, text: &str) -> Result<(), KeyFileError> {
    write_private(path, text.as_bytes()).map_err(|error| file_error(path, &error))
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
