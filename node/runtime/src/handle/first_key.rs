//! Selects the mesh keys with which a node starts: its stored keys, those from its settings or invitation, or else its user's.

use banyan_transport::{
    host::{self, Authenticator, Multiaddr},
    keys::{self, KeySetting, KeyStore, UserKey},
};
use futures::future::join_all;

use super::{admission::Admission, builder::Builder, join::Joining};
use crate::{
    state::data_dir::{DataDir, Identity, PastPeers},
    types::{BuildError, MissingKey},
};

/// Maximum number of addresses of one bootstrap name that are checked for being this machine's.
const IPS_MAX: usize = 16;

impl Builder {
    /// Loads, fetches or generates the node's keys. Adds the addresses from an invitation to `bootstraps`.
    pub(super) async fn admission(
        &self,
        data_dir: Option<&DataDir>,
        identity: &Identity,
        bootstraps: &mut Vec<Multiaddr>,
    ) -> Result<Admission, BuildError> {
        let past_peers = data_dir.map_or(PastPeers::None, |dir| dir.past_peers(&self.mesh));
        let has_had_peers = past_peers == PastPeers::InThisMesh;
        let user_key = UserKey::of_this_user(self.mesh.clone());
        let mut store = KeyStore::new(self.data_dir.clone(), self.key_setting(), user_key);
        // Renaming the mesh does not make the node's data less private.
        let has_shared_key = past_peers != PastPeers::None;
        let authenticator = Authenticator::new(store.load(has_shared_key)?, store);
        if let Some(token) = &self.invitation {
            let joining = Joining {
                token,
                authenticator: &authenticator,
                data_dir: self.data_dir.as_deref(),
                is_open: self.is_open,
            };
            joining.at_start(identity.seed, has_had_peers).await?;
            if self.data_dir.is_none() {
                bootstraps.extend(joining.addresses());
            }
        }
        let is_keyless = authenticator.keyring().keys().is_empty();
        if is_keyless && !self.is_open {
            // A new key would leave these nodes alone, while they look as if they were running well.
            if has_had_peers {
                return Err(BuildError::NoKey(MissingKey::WasOpen));
            }
            if !authenticator.adopt_user_key(false)? {
                if let Some(address) = self.bootstrap_elsewhere(bootstraps).await {
                    return Err(BuildError::NoKey(MissingKey::Bootstrap(address)));
                }
                authenticator.adopt_user_key(true)?;
            }
        }
        let is_new_mesh = authenticator.is_key_generated() && !has_had_peers && self.invitation.is_none();
        Ok(Admission { mesh: self.mesh.clone(), authenticator, data_dir: self.data_dir.clone(), is_new_mesh })
    }

    /// Checks the key file of the settings.
    pub(super) fn check_key_file(&self) -> Result<(), BuildError> {
        if let KeySetting::File(path) = self.key_setting() {
            keys::load_keys(&path)?;
        }
        Ok(())
    }

    fn key_setting(&self) -> KeySetting {
        match (&self.keys, &self.key_file) {
            (Some(keys), _) if !keys.keys().is_empty() => KeySetting::Keys(keys.clone()),
            (_, Some(path)) => KeySetting::File(path.clone()),
            _ if self.is_open => KeySetting::Open,
            _ => KeySetting::Unset,
        }
    }

    /// The first bootstrap address, as it was given, that may lead to another machine.
    async fn bootstrap_elsewhere(&self, bootstraps: &[Multiaddr]) -> Option<String> {
        let resolved = join_all(bootstraps.iter().map(|address| host::resolve_all(address.clone(), IPS_MAX))).await;
        let is_here = |addresses: &Vec<Multiaddr>| !addresses.is_empty() && addresses.iter().all(host::is_this_machine);
        self.bootstrap.get(resolved.iter().position(|addresses| !is_here(addresses))?).cloned()
    }
}
