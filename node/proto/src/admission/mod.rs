//! Admission to the mesh: mesh keys, the handshake that proves a key, and invitations.
//!
//! Both ends of a new, authenticated connection prove on its first stream that they know a key of the mesh. No other
//! protocol is served before that. A proof is a keyed BLAKE3 hash over both peer ids, both nonces, the mesh name and the
//! role. So it cannot be replayed on another connection, in the other direction or in another mesh. A mesh without a key is
//! open: there the proof shows only that both ends use the same mesh name.
//!
//! | message | bytes |
//! |---|---|
//! | dialer: hello | `banyan`, version (1), id of an invitation or zeros (8), nonce (32) |
//! | listener: answer | nonce (32), proof (32) |
//! | dialer: proof | proof (32) |
//! | listener, to the invited only: grant | whether the mesh has a key (1), the key or zeros (32) |
//!
//! The dialer's nonce contains a hint for each of its keys. The listener sends its proof first. It takes the first of its
//! keys that matches a hint, or else the key that it *uses*. The dialer responds with a proof for the same key, if it
//! *accepts* that key. So two nodes that accept a common key admit each other, and keys can be rotated without an outage:
//! accept the new key everywhere, then use it everywhere, then remove the old one.
//!
//! Removing a key revokes the access that it granted. The node repeats hello and answer on each open connection, and closes those
//! on which no remaining key is proved. Open invitations are revoked when a key is removed, or another key comes into use.

mod handshake;
mod invite;
mod key;
mod keyring;
mod limiter;
mod masked;

#[cfg(test)]
mod tests;

pub use handshake::{
    ANSWER_BYTES, Admitted, Binding, Dialing, GRANT_BYTES, HELLO_BYTES, Listening, NotAdmitted, PROOF_BYTES, grant,
    hinting_nonce, read_grant,
};
pub use invite::{InvalidToken, Invite, InviteId, Token, invite_id_text, parse_invite_id};
pub use key::{Fingerprint, InvalidKey, MeshKey};
pub use keyring::{INVITES_MAX, InvalidKeys, KEYS_MAX, Keyring, KeyringError};
pub use limiter::FailureLimiter;
pub use masked::without_secrets;
