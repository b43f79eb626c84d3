//! The mesh keys and invitations of a running node.

use std::{path::PathBuf, time::Duration};

use banyan_gossip::{MeshName, PeerId};
use banyan_proto::{
    admission::{Fingerprint, Invite, InviteId, KeyringError, MeshKey, Token, invite_id_text},
    views::keys::{KeyView, KeysView, OpenInvitation},
};
use banyan_system::{now_ms, random};
use banyan_transport::{
    host::{Authenticator, RefusedPeer},
    keys::KeyError,
};

use super::node::Node;
use crate::types::NodeError;

/// Maximum lifetime of an invitation.
pub const INVITE_MAX: Duration = Duration::from_secs(365 * 86400);

/// The keys and invitations by which this node admits peers. Clones share them.
#[derive(Debug, Clone)]
pub struct Admission {
    pub(super) mesh: MeshName,
    pub(super) authenticator: Authenticator,
    pub(super) data_dir: Option<PathBuf>,
    pub(super) is_new_mesh: bool,
}

impl Admission {
    /// Whether the node has started with a key that was generated on this machine, and had never had a peer.
    #[must_use]
    pub const fn is_new_mesh(&self) -> bool {
        self.is_new_mesh
    }

    /// The fingerprints of the accepted keys, that of the key in use first. Empty in an open mesh.
    #[must_use]
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.authenticator.keyring().fingerprints()
    }

    /// The fingerprint of the key in use, or `open` if there is no key.
    #[must_use]
    pub fn summary(&self) -> String {
        self.authenticator
            .keyring()
            .keys()
            .first()
            .map_or_else(|| "open".to_owned(), |key| key.fingerprint().to_string())
    }

    /// Adds `key` to the accepted keys. In an open mesh it also becomes the active key, which ends all access
    /// without it, as [`Admission::remove`] does.
    ///
    /// # Errors
    /// See [`KeyError`].
    pub fn install(&self, key: MeshKey) -> Result<(), KeyError> {
        self.authenticator.change(|keyring| keyring.install(key))
    }

    /// Makes the accepted key with this fingerprint the active key. If another was active, this node's invitations end.
    ///
    /// # Errors
    /// See [`KeyError`].
    pub fn select(&self, key: Fingerprint) -> Result<(), KeyError> {
        self.authenticator.change(|keyring| keyring.select(key))
    }

    /// Removes `key` from the accepted keys. This node's invitations end, and every connection that does not prove one of
    /// the remaining keys within 5 s is closed.
    ///
    /// # Errors
    /// See [`KeyError`].
    pub fn remove(&self, key: Fingerprint) -> Result<(), KeyError> {
        self.authenticator.change(|keyring| keyring.remove(key))
    }

    /// The nodes that were refused recently.
    pub(crate) fn refused_peers(&self) -> Vec<RefusedPeer> {
        self.authenticator.refused_peers()
    }

    /// Reads the key file again. Returns whether the keys have changed.
    pub fn reload(&self) -> Result<bool, KeyError> {
        self.authenticator.reload()
    }

    /// Creates an invitation. The token names this node and its `addresses`, and admits `uses` nodes until it expires.
    ///
    /// # Errors
    /// See [`KeyError`].
    pub fn invite(&self, me: PeerId, addresses: Vec<String>, expires: Duration, uses: u32) -> Result<Token, KeyError> {
        let expires_ms = now_ms().saturating_add(u64::try_from(expires.min(INVITE_MAX).as_millis()).unwrap_or(0));
        let (id, secret) = (random().map_err(no_random)?, random().map_err(no_random)?);
        let id = *id.first_chunk().expect("32 bytes hold 8");
        self.authenticator.change(|keyring| keyring.invite(id, Invite { secret, expires_ms, uses }, now_ms()))?;
        Ok(Token::new(self.mesh.clone(), me, addresses, id, secret))
    }

    /// The invitations that can still be used, sorted by their expiry.
    #[must_use]
    pub fn invitations(&self) -> Vec<OpenInvitation> {
        let (now_ms, keyring) = (now_ms(), self.authenticator.keyring());
        let mut open = Vec::new();
        for id in keyring.invites().keys() {
            if let Some(invite) = keyring.invited(*id, now_ms) {
                let expires_s = (invite.expires_ms - now_ms).div_ceil(1000);
                open.push(OpenInvitation { id: invite_id_text(*id), expires_s, uses: invite.uses });
            }
        }
        open.sort_by_key(|invitation| invitation.expires_s);
        open
    }

    /// Revokes one invitation. Nodes that have joined with it stay members.
    ///
    /// # Errors
    /// [`KeyringError::Spent`] if this node has no such invitation that can still be used. See also [`KeyError`].
    pub fn revoke(&self, id: InviteId) -> Result<(), KeyError> {
        self.authenticator.change(|keyring| {
            keyring.invited(id, now_ms()).ok_or(KeyringError::Spent)?;
            keyring.revoke(|known| *known == id);
            Ok::<_, KeyringError>(())
        })
    }

    /// Revokes all invitations of this node.
    ///
    /// # Errors
    /// See [`KeyError`].
    pub fn revoke_all(&self) -> Result<(), KeyError> {
        self.authenticator.change(|keyring| {
            keyring.revoke(|_| true);
            Ok::<_, KeyringError>(())
        })
    }
}

impl Node {
    /// This node's keys, the members that accept others, and the counts of refused connections.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn keys(&self) -> Result<KeysView, NodeError> {
        let Admission { mesh, authenticator, .. } = self.admission();
        let own = self.admission().fingerprints();
        let key = |(place, key): (usize, &Fingerprint)| KeyView { key: key.to_string(), in_use: place == 0 };
        let keys = own.iter().enumerate().map(key).collect();
        let other_keys = self.core.call(move |core| core.other_keys(&own)).await?;
        let refusals = authenticator.refusals();
        Ok(KeysView {
            mesh: mesh.to_string(),
            keys,
            other_keys,
            kept_in: authenticator.kept_in().map(|path| path.display().to_string()),
            invitations: authenticator
                .keyring()
                .invites()
                .values()
                .filter(|invite| invite.expires_ms > now_ms())
                .count(),
            refused: refusals.refused,
            ignored: refusals.ignored,
        })
    }
}

fn no_random(error: std::io::Error) -> KeyError {
    banyan_transport::keys::file_error("/dev/urandom".as_ref(), &error).into()
}
