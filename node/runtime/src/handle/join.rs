//! Redeeming an invitation for the mesh key and the mesh's addresses.

use std::{fs, io, path::Path};

use banyan_gossip::PeerId;
use banyan_proto::admission::{Keyring, Token};
use banyan_system::platform::files::{make_private_dir, write_private};
use banyan_transport::{
    host::{self, Multiaddr, Protocol, RedeemError},
    keys::{self, KeyFileError, KeyStore},
};

use crate::types::JoinError;

/// Redeems an invitation: asks the inviting node for the mesh key, and stores the key and the addresses in `data_dir`.
/// Returns `false`, and does nothing, if a key is already there.
///
/// # Errors
/// See [`JoinError`].
pub async fn join(token: &Token, data_dir: &Path) -> Result<bool, JoinError> {
    let store = KeyStore { keys: Some(keys::key_file(data_dir)), invites: None, ..KeyStore::default() };
    if !store.load(true)?.keys().is_empty() || keys::bootstrap_file(data_dir).exists() {
        return Ok(false);
    }
    // An invitation may be single-use, so check before redeeming it that the key can be stored.
    check_writable(data_dir).map_err(|error| keys::file_error(data_dir, &error))?;
    let addresses: Vec<Multiaddr> = token.addresses.iter().filter_map(|text| host::parse_address(text).ok()).collect();
    let inviter: PeerId = token.inviter;
    let key = host::redeem(token, &addresses).await.map_err(|error| match error {
        RedeemError::Refused => JoinError::Refused,
        RedeemError::Unreachable(reason) => JoinError::Unreachable { inviter, reason },
    })?;
    if let Some(key) = key {
        let keys = Keyring::new([key]).expect("one key is not too many");
        keys::save_keys(&keys::key_file(data_dir), &keys)?;
    }
    save_bootstraps(data_dir, inviter, &addresses)?;
    Ok(true)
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
