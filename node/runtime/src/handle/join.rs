//! Redeeming an invitation for the mesh key and the mesh's addresses.
//!
//! An invitation often stays in a node's settings, so it is redeemed only at the first start, or if the inviting node refuses
//! this node's keys and the invitation is [fresh](is_fresh).

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use banyan_gossip::PeerId;
use banyan_proto::{
    admission::{Keyring, MeshKey, Token},
    unstable::invite_id_text,
};
use banyan_system::{
    logging,
    platform::files::{can_replace, make_private_dir, write_private},
    state_file::StateFile,
};
use banyan_transport::{
    host::{self, Multiaddr, Protocol, RedeemError},
    keys::{self, KeyFileError, KeyStore},
};

use super::builder::Builder;
use crate::{state::data_dir::DataDir, types::JoinError};

/// Maximum number of invitations that a node remembers having been given. The oldest is forgotten first.
const GIVEN_MAX: usize = 64;
/// Bound of their file, in bytes. The largest valid one has under 2 KiB.
const GIVEN_BYTES_MAX: u64 = 4 * 1024;

/// Redeems an invitation: asks the inviting node for the mesh key, and stores the key and the addresses in `data_dir`.
/// Returns whether it has done so.
///
/// A node that has joined before redeems the invitation only if the inviting node refuses its keys, and its key has not changed
/// since it was first given this invitation. The granted key then replaces its keys, which are kept in `mesh.key.replaced`. If
/// that fails, the reason is logged and the result is `false`, so that the node can start with the keys that it has.
///
/// # Errors
/// See [`JoinError`].
pub async fn join(token: &Token, data_dir: &Path) -> Result<bool, JoinError> {
    Builder::default().join(token, data_dir).await
}

impl Builder {
    /// As [`join`], for a node that may have its keys from [`Builder::key_file`] or [`Builder::keys`].
    ///
    /// # Errors
    /// See [`JoinError`].
    #[doc(hidden)]
    pub async fn join(&self, token: &Token, data_dir: &Path) -> Result<bool, JoinError> {
        let own_file = keys::key_file(data_dir);
        let stored = load_keys(&own_file, true)?;
        let is_first = stored.keys().is_empty() && !keys::bootstrap_file(data_dir).exists();
        let (keys, key_file) = match (&self.keys, &self.key_file) {
            (Some(keys), _) => (keys.clone(), None),
            (None, Some(file)) => (load_keys(file, false)?, Some(file.clone())),
            (None, None) => (stored, Some(own_file)),
        };
        let addresses = token.addresses.iter().filter_map(|text| host::parse_address(text).ok()).collect();
        let joining = Joining { token, addresses, data_dir, keys, key_file };
        if is_first {
            return joining.join_first().await.map(|()| true);
        }
        Ok(joining.join_again().await.unwrap_or_else(|error| {
            logging::warn!("the invitation was not redeemed, and the node keeps its keys: {error}");
            false
        }))
    }
}

/// An invitation, and the node that is given it.
struct Joining<'a> {
    token: &'a Token,
    /// The addresses of the inviting node.
    addresses: Vec<Multiaddr>,
    data_dir: &'a Path,
    /// The keys with which the node would start.
    keys: Keyring,
    /// Their file; `None` if they are given as a setting.
    key_file: Option<PathBuf>,
}

impl Joining<'_> {
    async fn join_first(&self) -> Result<(), JoinError> {
        // An invitation may be single-use, so check before redeeming it that the key can be stored.
        check_writable(self.data_dir).map_err(|error| keys::file_error(self.data_dir, &error))?;
        let is_fresh = is_fresh(self.token, &self.keys, self.data_dir)?;
        let is_refused = is_fresh && !self.keys.keys().is_empty() && !self.is_admitted().await?;
        if let Some(key) = self.redeem().await? {
            keys::save_keys(&keys::key_file(self.data_dir), &keyring_of(key.clone()))?;
            if is_refused && let Err(error) = self.replaceable_file().and_then(|file| self.replace_keys(file, key)) {
                logging::warn!("the inviting node refuses this node's keys: {error}");
            }
        }
        Ok(save_bootstraps(self.data_dir, self.token.inviter, &self.addresses)?)
    }

    async fn join_again(&self) -> Result<bool, JoinError> {
        if !is_fresh(self.token, &self.keys, self.data_dir)? {
            logging::info!(
                "this node was given the invitation before it got its key: if it is refused, it needs a new one"
            );
            return Ok(false);
        }
        if self.is_admitted().await? {
            logging::info!("the inviting node admits this node: the invitation was not needed");
            return Ok(false);
        }
        let file = self.replaceable_file()?;
        check_writable(self.data_dir).map_err(|error| keys::file_error(self.data_dir, &error))?;
        // An invitation never takes the keys away, which would open the node to everybody.
        let is_open =
            || KeyFileError { path: file.to_owned(), reason: "remove it to join a mesh without a key".to_owned() };
        let key = self.redeem().await?.ok_or_else(is_open)?;
        self.replace_keys(file, key)?;
        save_bootstraps(self.data_dir, self.token.inviter, &self.addresses)?;
        Ok(true)
    }

    async fn is_admitted(&self) -> Result<bool, JoinError> {
        let (_lock, identity) = DataDir::open(self.data_dir)
            .map_err(|error| KeyFileError { path: self.data_dir.to_owned(), reason: error.to_string() })?;
        let admitted = host::is_admitted(identity.seed, self.keys.clone(), self.token, &self.addresses).await;
        admitted.map_err(|error| self.join_error(error))
    }

    async fn redeem(&self) -> Result<Option<MeshKey>, JoinError> {
        host::redeem(self.token, &self.addresses).await.map_err(|error| self.join_error(error))
    }

    fn join_error(&self, error: RedeemError) -> JoinError {
        match error {
            RedeemError::Refused => JoinError::Refused,
            RedeemError::Unreachable(reason) => JoinError::Unreachable { inviter: self.token.inviter, reason },
        }
    }

    /// The file of the node's keys, if another key can be stored there.
    fn replaceable_file(&self) -> Result<&Path, KeyFileError> {
        let (path, reason) = match &self.key_file {
            Some(file) if can_replace(file) => return Ok(file),
            Some(file) => {
                (file.clone(), "it is read-only; put the current key into it, or start without this key file")
            }
            None => ("BANYAN_KEY".into(), "an invitation cannot change it; set it to the current key, or unset it"),
        };
        Err(KeyFileError { path, reason: reason.to_owned() })
    }

    /// Makes `key` the only key in `file`. If the node still accepted a key that the mesh has removed, it would let the holders
    /// of that key back in.
    fn replace_keys(&self, file: &Path, key: MeshKey) -> Result<(), KeyFileError> {
        if !self.keys.keys().is_empty() {
            let copy = self.data_dir.join("mesh.key.replaced");
            keys::save_keys(&copy, &self.keys)?;
            logging::info!(copy = %copy.display(), "the invitation's key replaces the keys that were refused");
        }
        keys::save_keys(file, &keyring_of(key))
    }
}

/// Whether the node still uses the key with which it was first given this invitation. Records that key at the first time.
///
/// An invitation from before the node's present key must not replace that key: its issuer may be the very machine that the
/// change has shut out.
fn is_fresh(token: &Token, keys: &Keyring, data_dir: &Path) -> Result<bool, KeyFileError> {
    let file = StateFile::new(data_dir.join("joined"), GIVEN_BYTES_MAX);
    let failed = |error| keys::file_error(file.path(), &error);
    let bytes = file.read_in_place().map_err(failed)?.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let id = invite_id_text(token.id);
    let key = keys.keys().first().map_or("none".to_owned(), |key| key.fingerprint().to_string());
    let line = format!("{id} {key}");
    if let Some(known) = text.lines().find(|known| known.starts_with(&id)) {
        return Ok(known == line);
    }
    let lines: Vec<&str> = [line.as_str()].into_iter().chain(text.lines()).take(GIVEN_MAX).collect();
    file.write((lines.join("\n") + "\n").as_bytes()).map_err(failed)?;
    Ok(true)
}

/// Reads a key file. Only the node's `own` may be missing.
fn load_keys(file: &Path, own: bool) -> Result<Keyring, KeyFileError> {
    KeyStore { keys: Some(file.to_owned()), ..KeyStore::default() }.load(own)
}

fn keyring_of(key: MeshKey) -> Keyring {
    Keyring::new([key]).expect("one key is not too many")
}

/// Creates the folder, and tests that a file of a key's size can be written there.
fn check_writable(data_dir: &Path) -> io::Result<()> {
    make_private_dir(data_dir)?;
    let probe = data_dir.join("joining");
    write_private(&probe, &[b'.'; 4096])?;
    let _ = fs::remove_file(&probe);
    Ok(())
}

/// Saves the addresses of the inviting node.
fn save_bootstraps(data_dir: &Path, inviter: PeerId, addresses: &[Multiaddr]) -> Result<(), KeyFileError> {
    let path = keys::bootstrap_file(data_dir);
    let suffix: Multiaddr = format!("/p2p/{inviter}").parse().expect("a peer id is part of an address");
    let line = |address: &Multiaddr| {
        let named = address.iter().any(|part| matches!(part, Protocol::P2p(_)));
        if named { format!("{address}\n") } else { format!("{address}{suffix}\n") }
    };
    let text: String = addresses.iter().map(line).collect();
    write_private(&path, text.as_bytes()).map_err(|error| keys::file_error(&path, &error))
}
