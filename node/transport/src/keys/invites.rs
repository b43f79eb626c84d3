//! The file of a node's open invitations: the tokens with which new nodes can still get the mesh key.

use std::path::Path;

use banyan_proto::admission::{Fingerprint, Invite, InviteId, Keyring};
use banyan_system::logging;
use serde::{Deserialize, Serialize};

use super::{KeyFileError, read, write};
use crate::legacy;

/// Maximum size of the file, in bytes. The largest valid one has 80 KiB.
const BYTES_MAX: u64 = 128 * 1024;
const FILE_NAME: &str = "invites";

/// An entry of the file.
#[derive(Serialize, Deserialize)]
struct StoredInvite {
    #[serde(flatten)]
    invite: Invite,
    /// The fingerprints of the node's keys when the file was written. `None` in [legacy] files.
    keys: Option<Vec<String>>,
}

/// Adds the stored invitations to `keyring`, except those that a change of its keys has ended while the node was off.
pub(super) fn load(data_dir: &Path, keyring: &mut Keyring) -> Result<(), KeyFileError> {
    let path = data_dir.join(FILE_NAME);
    let Some(text) = read(&path, true, BYTES_MAX)? else { return Ok(()) };
    let bad = |error: &dyn std::fmt::Display| KeyFileError::new(&path, error.to_string());
    let stored: Vec<(InviteId, StoredInvite)> = serde_json::from_str(&text).map_err(|error| bad(&error))?;
    let current = keyring.fingerprints();
    let mut is_outdated = false;
    for (id, StoredInvite { invite, keys }) in stored {
        let keys: Result<Option<Vec<Fingerprint>>, ()> =
            keys.map(|keys| keys.iter().map(|key| key.parse()).collect()).transpose();
        let keys = keys.map_err(|()| bad(&"a fingerprint is malformed"))?;
        is_outdated |= keys.as_ref() != Some(&current);
        if legacy::honours_invite(keyring, keys.as_deref()) {
            keyring.invite(id, invite, 0).map_err(|error| bad(&error))?;
        }
    }
    // Record the present keys, so that the next change is noticed, and undoing this one revives no invitation.
    if is_outdated {
        save_or_warn(data_dir, keyring);
    }
    Ok(())
}

/// Saves the invitations of `keyring` durably.
pub(super) fn save(data_dir: &Path, keyring: &Keyring) -> Result<(), KeyFileError> {
    let keys: Vec<String> = keyring.fingerprints().iter().map(ToString::to_string).collect();
    let stored = |(id, invite): (&InviteId, &Invite)| (*id, StoredInvite { invite: *invite, keys: Some(keys.clone()) });
    let invites: Vec<_> = keyring.invites().iter().map(stored).collect();
    write(&data_dir.join(FILE_NAME), &serde_json::to_string(&invites).expect("invitations have text keys"))
}

/// Saves the invitations after the keys have changed. If that fails, the next start sees the change again.
pub(super) fn save_or_warn(data_dir: &Path, keyring: &Keyring) {
    if let Err(error) = save(data_dir, keyring) {
        logging::warn!("the invitations cannot be saved: {error}");
    }
}
