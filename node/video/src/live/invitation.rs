//! Invitations, which open one track of a port with a password, and nothing else.
//!
//! An invitation is `EXPIRY.HASH`: a Unix time, and a keyed hash of that time and the track. It comes as `/watch/{track}?only=…`,
//! and a cookie carries it to the page's other requests. The key comes from the password and from a secret in the data directory.
//! So an invitation outlives a restart but not the password, and is of no use in guessing the password.

use std::{io, path::Path};

use banyan_gossip::TrackName;
use banyan_system::{
    random,
    state_file::{Loss, StateFile},
};

/// The lifetime of an invitation: a school day.
pub const LIFETIME_S: u64 = 12 * 3600;
const KEY_CONTEXT: &str = "banyan 2026 invitation of a viewer";
/// The bytes of the hash that an invitation has. More would make its QR code hard to scan from the last row.
const HASH_BYTES: usize = 16;
/// The length of the secret, in bytes.
const SECRET_BYTES: usize = 32;

/// Makes and checks the invitations of a port.
#[derive(Debug)]
pub struct Invitations {
    key: [u8; 32],
}

impl Invitations {
    /// Reads the secret in `data_dir`, or makes it. A damaged one is replaced, which revokes all invitations.
    pub fn load(data_dir: &Path, password: &str) -> io::Result<Self> {
        let file = StateFile::new(data_dir.join("viewers.secret"), SECRET_BYTES as u64);
        let secret = match file.read(|bytes| <[u8; SECRET_BYTES]>::try_from(bytes).map_err(|_| "it is too short")) {
            Ok(Some(secret)) => secret,
            Ok(None) | Err(Loss::Damaged { .. }) => {
                let secret = random()?;
                file.write(&secret)?;
                secret
            }
            Err(loss) => return Err(io::Error::other(loss)),
        };
        Ok(Self { key: blake3::derive_key(KEY_CONTEXT, &[&secret, password.as_bytes()].concat()) })
    }

    /// An invitation to `track`.
    pub fn issue(&self, track: &TrackName, now_s: u64) -> String {
        self.sign(track, now_s + LIFETIME_S)
    }

    /// A name for `track` that says nothing of it.
    pub fn alias(&self, track: &TrackName) -> String {
        blake3::keyed_hash(&self.key, track.as_str().as_bytes()).to_hex()[..8].to_owned()
    }

    fn sign(&self, track: &TrackName, expiry_s: u64) -> String {
        let hash = blake3::keyed_hash(&self.key, format!("{expiry_s} {track}").as_bytes());
        format!("{expiry_s}.{}", bs58::encode(&hash.as_bytes()[..HASH_BYTES]).into_string())
    }

    /// Whether `invitation` opens `track` at the Unix time `now_s`.
    pub fn is_valid(&self, invitation: &str, track: &TrackName, now_s: u64) -> bool {
        let Some(Ok(expiry_s)) = invitation.split('.').next().map(str::parse) else { return false };
        // Hashes are compared in constant time.
        now_s < expiry_s && blake3::hash(self.sign(track, expiry_s).as_bytes()) == blake3::hash(invitation.as_bytes())
    }
}
