//! Redeeming an invitation for the mesh key and the mesh's addresses.
//!
//! An invitation often stays in a node's settings. So a node that starts redeems it only if the inviting node refuses this
//! node's keys, and the node has not changed its key since it was first given the invitation.

use std::{fs, io, path::Path};

use banyan_files::library::{leave_transfers, set_records_aside};
use banyan_gossip::PeerId;
use banyan_proto::admission::{Fingerprint, Keyring, KeyringError, MeshKey, Token, invite_id_text};
use banyan_system::{logging, platform::files::write_private, state_file::StateFile};
use banyan_transport::{
    host::{self, Authenticator, Multiaddr, Protocol, RedeemError},
    keys::{self, KeyError, KeyFileError, KeySetting, KeyStore, UserKey},
};

use super::node::Node;
use crate::{
    core::MemberState,
    state::data_dir::{DataDir, PastPeers},
    types::{JoinError, NodeError},
};

/// Maximum number of invitations that a node remembers having been given. The oldest is forgotten first.
const GIVEN_MAX: usize = 64;
/// Maximum size of their file, in bytes. The largest valid one has under 2 KiB.
const GIVEN_BYTES_MAX: u64 = 4 * 1024;

/// Redeems an invitation for a node that is not running, as [`Builder::join`](crate::Builder::join) does at its start.
/// Stores the key and the addresses in `data_dir`, and returns whether the invitation was used.
///
/// # Errors
/// See [`JoinError`].
pub async fn join(token: &Token, data_dir: &Path) -> Result<bool, JoinError> {
    let unusable = |reason: String| KeyFileError { path: data_dir.to_owned(), reason };
    let (dir, identity) = DataDir::open(data_dir).map_err(|error| unusable(error.to_string()))?;
    let has_had_peers = dir.past_peers(&token.mesh) == PastPeers::InThisMesh;
    let user_key = UserKey::of_this_user(token.mesh.clone());
    let mut store = KeyStore::new(Some(data_dir.to_owned()), KeySetting::Unset, user_key);
    let keyring = store.load(has_had_peers).map_err(|error| unusable(error.to_string()))?;
    let joining =
        Joining { token, authenticator: &Authenticator::new(keyring, store), data_dir: Some(data_dir), is_open: false };
    joining.at_start(identity.seed, has_had_peers).await
}

impl Node {
    /// Joins the mesh of an invitation, and returns the inviting node. The invitation's key replaces this node's keys, so
    /// the node leaves any other mesh that it was in.
    ///
    /// # Errors
    /// [`NodeError::Invitation`]: the keys are unchanged. [`NodeError::NotJoined`]: the node has the key, and keeps trying to
    /// connect. [`NodeError::Shutdown`].
    pub async fn join_invited(&self, token: &Token) -> Result<PeerId, NodeError> {
        let admission = self.admission();
        if token.mesh != admission.mesh {
            return Err(JoinError::OtherMesh(token.mesh.clone()).into());
        }
        let members = self.core.call(|core| core.known_members()).await?;
        if members.get(&token.inviter).is_some_and(|inviter| inviter.state == MemberState::Live) {
            return Ok(token.inviter);
        }
        let is_open = admission.authenticator.keyring().keys().is_empty();
        let joining = Joining {
            token,
            authenticator: &admission.authenticator,
            data_dir: admission.data_dir.as_deref(),
            is_open,
        };
        let key_before = joining.key_in_use();
        let has_moved = joining.redeem().await?;
        joining.record(key_before).map_err(JoinError::File)?;
        let addresses = joining.addresses();
        self.core.call(move |core| core.on_invited(addresses, has_moved)).await?;
        if has_moved {
            // The file was emptied before the key changed, in case of a crash. The library may have saved its records since.
            leave_transfers(&self.sender()).await;
        }
        self.dial(joining.addresses(), &token.inviter.to_string()).await
    }
}

/// An invitation, and the node that is given it.
pub(super) struct Joining<'a> {
    pub(super) token: &'a Token,
    pub(super) authenticator: &'a Authenticator,
    pub(super) data_dir: Option<&'a Path>,
    /// Whether the node may run without a key.
    pub(super) is_open: bool,
}

impl Joining<'_> {
    /// Redeems the invitation of a node that starts, if that is needed, and returns whether it was. `seed` is the node's
    /// identity. A member of a mesh starts even if this fails.
    pub(super) async fn at_start(&self, seed: [u8; 32], has_had_peers: bool) -> Result<bool, JoinError> {
        let key = self.key_in_use();
        if !has_had_peers || key.is_none() && !self.is_open {
            let is_redeemed = self.redeem_if_refused(seed).await?;
            self.record(key)?;
            return Ok(is_redeemed);
        }
        // An invitation from before the node's present key must not replace that key: its issuer may be the very machine that
        // the change has shut out.
        if !self.record(key)? {
            logging::info!("the invitation is ignored, because the node has got its key with it or after it");
            return Ok(false);
        }
        Ok(self.redeem_if_refused(seed).await.unwrap_or_else(|error| {
            logging::warn!("the invitation was not redeemed, and the node keeps its keys: {error}");
            false
        }))
    }

    /// The addresses of the inviting node, each with its peer id.
    pub(super) fn addresses(&self) -> Vec<Multiaddr> {
        let suffix: Multiaddr =
            format!("/p2p/{}", self.token.inviter).parse().expect("a peer id is part of an address");
        let with_id = |address: Multiaddr| match address.iter().last() {
            Some(Protocol::P2p(_)) => address,
            _ => address.iter().chain(&suffix).collect(),
        };
        self.token.addresses.iter().filter_map(|text| host::parse_address(text).ok()).map(with_id).collect()
    }

    fn key_in_use(&self) -> Option<Fingerprint> {
        self.authenticator.keyring().keys().first().map(MeshKey::fingerprint)
    }

    async fn redeem_if_refused(&self, seed: [u8; 32]) -> Result<bool, JoinError> {
        let keyring = self.authenticator.keyring().clone();
        if self.is_open || !keyring.keys().is_empty() {
            let is_admitted = host::is_admitted(seed, keyring, self.token, &self.addresses()).await;
            if is_admitted.map_err(|error| self.join_error(error))? {
                logging::info!("the inviting node admits this node: the invitation was not needed");
                self.save_addresses()?;
                return Ok(false);
            }
        }
        self.redeem().await?;
        Ok(true)
    }

    /// Uses the invitation, and stores its key and addresses. Returns whether the node's keys were replaced.
    async fn redeem(&self) -> Result<bool, JoinError> {
        // An invitation may be single-use, so check before redeeming it that the key can be stored.
        if let Some(data_dir) = self.data_dir {
            check_writable(data_dir).map_err(|error| keys::file_error(data_dir, &error))?;
        }
        let granted = host::redeem(self.token, &self.addresses()).await.map_err(|error| self.join_error(error))?;
        let is_replaced = match granted {
            Some(key) => self.take_key(key)?,
            None if self.is_open && self.key_in_use().is_none() => false,
            None => return Err(JoinError::OpenMesh),
        };
        self.save_addresses()?;
        logging::info!(inviter = %self.token.inviter, "the invitation was accepted");
        Ok(is_replaced)
    }

    /// Makes `key` the only key, unless the node accepts it already. If the node kept a key that the mesh has removed, it
    /// would let the holders of that key back in.
    fn take_key(&self, key: MeshKey) -> Result<bool, JoinError> {
        if self.authenticator.keyring().keys().contains(&key) {
            return Ok(false);
        }
        if self.authenticator.has_removed(key.fingerprint()) {
            return Err(JoinError::RemovedKey(key.fingerprint()));
        }
        // In the new mesh, the old mesh's standing transfers would distribute files, and its withdrawals would delete files.
        if let Some(data_dir) = self.data_dir {
            set_records_aside(data_dir).map_err(|error| keys::file_error(data_dir, &error))?;
        }
        let replace = |keyring: &mut Keyring| {
            *keyring = Keyring::from(key);
            Ok::<_, KeyringError>(())
        };
        match self.authenticator.change(replace) {
            Err(KeyError::File(error)) => Err(error.into()),
            // Only `replace` could give another error.
            _ => Ok(true),
        }
    }

    fn join_error(&self, error: RedeemError) -> JoinError {
        match error {
            RedeemError::Refused => JoinError::Refused,
            RedeemError::Unreachable(reason) => JoinError::Unreachable { inviter: self.token.inviter, reason },
        }
    }

    /// Records that the node uses `key` when it is given this invitation, unless it was given it before. Returns whether `key`
    /// is the recorded one.
    fn record(&self, key: Option<Fingerprint>) -> Result<bool, KeyFileError> {
        let Some(data_dir) = self.data_dir else { return Ok(true) };
        let file = StateFile::new(data_dir.join("joined"), GIVEN_BYTES_MAX);
        let failed = |error| keys::file_error(file.path(), &error);
        let bytes = file.read_in_place().map_err(failed)?.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let id = invite_id_text(self.token.id);
        let line = format!("{id} {}", key.map_or("none".to_owned(), |key| key.to_string()));
        if let Some(known) = text.lines().find(|known| known.starts_with(&id)) {
            return Ok(known == line);
        }
        let lines: Vec<&str> = [line.as_str()].into_iter().chain(text.lines()).take(GIVEN_MAX).collect();
        file.write((lines.join("\n") + "\n").as_bytes()).map_err(failed)?;
        Ok(true)
    }

    fn save_addresses(&self) -> Result<(), KeyFileError> {
        self.data_dir.map_or(Ok(()), |data_dir| keys::save_bootstraps(data_dir, &self.addresses()))
    }
}

/// Tests that a file of a key's size can be written in `data_dir`.
fn check_writable(data_dir: &Path) -> io::Result<()> {
    let probe = data_dir.join("joining");
    write_private(&probe, &[b'.'; 4096])?;
    let _ = fs::remove_file(&probe);
    Ok(())
}
