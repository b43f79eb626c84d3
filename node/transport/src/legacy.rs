//! Readers of what earlier releases have stored.

use banyan_proto::admission::{Fingerprint, Keyring};

/// Whether `keyring` honours an invitation that was stored with the fingerprints `keys`. Versions before 0.5.0 stored none, and
/// their invitations stay valid.
pub(crate) fn honours_invite(keyring: &Keyring, keys: Option<&[Fingerprint]>) -> bool {
    keys.is_none_or(|keys| keyring.honours_invites_from(keys))
}
