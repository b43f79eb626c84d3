//! A process-wide cache of verified signatures.
//!
//! Each node verifies each signed gossip update once, which takes 50 µs. A test, benchmark or simulation may run hundreds of
//! nodes in one process. Without the cache, such a process would spend most of its startup on verification. A process
//! with a single node, the usual case, bypasses the cache.

use std::sync::{
    Mutex,
    atomic::{AtomicUsize, Ordering},
};

use banyan_gossip::{Ed25519Keys, Keys, PeerId, Signed};
use banyan_system::lock;

/// The number of nodes in this process.
static NODES: AtomicUsize = AtomicUsize::new(0);

/// A direct-mapped cache of the hashes of verified signatures.
static VERIFIED: Mutex<Vec<[u8; 32]>> = Mutex::new(Vec::new());

/// The number of cache entries, of 32 bytes each.
const CACHE_ENTRIES: usize = 1 << 14;

/// A node's keys, with a verification cache shared by all nodes of the process.
#[derive(Debug)]
pub(super) struct SharedKeys(Ed25519Keys);

impl SharedKeys {
    pub(super) fn new(keys: Ed25519Keys) -> Self {
        NODES.fetch_add(1, Ordering::Relaxed);
        Self(keys)
    }
}

impl Drop for SharedKeys {
    fn drop(&mut self) {
        NODES.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Keys for SharedKeys {
    fn sign(&self, message: &Signed<'_>) -> [u8; 64] {
        self.0.sign(message)
    }

    fn verify(&self, peer: &PeerId, message: &Signed<'_>, signature: &[u8; 64]) -> bool {
        if NODES.load(Ordering::Relaxed) < 2 {
            return self.0.verify(peer, message, signature);
        }
        let mut hasher = blake3::Hasher::new();
        // The key and the signature have fixed lengths, so the concatenation is unambiguous.
        let hash = hasher.update(peer.key_bytes()).update(signature).update(&message.to_bytes()).finalize();
        let hash = *hash.as_bytes();
        is_known(&hash) || (self.0.verify(peer, message, signature) && remember(hash))
    }
}

fn cache_index(hash: &[u8; 32]) -> usize {
    usize::from(u16::from_le_bytes([hash[0], hash[1]])) % CACHE_ENTRIES
}

fn is_known(hash: &[u8; 32]) -> bool {
    let verified = lock(&VERIFIED);
    verified.get(cache_index(hash)) == Some(hash)
}

fn remember(hash: [u8; 32]) -> bool {
    let mut verified = lock(&VERIFIED);
    verified.resize(CACHE_ENTRIES, [0; 32]);
    verified[cache_index(&hash)] = hash;
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_signed_is_verified_however_often_it_is_asked() {
        let [a, b] = [1, 2].map(|byte| SharedKeys::new(Ed25519Keys::from_seed(&[byte; 32])));
        let mesh = "lab".parse().expect("valid");
        let message = Signed::op(&mesh, b"op");
        let (signature, peer) = (a.sign(&message), a.0.peer_id());
        for keys in [&a, &b, &a] {
            assert!(keys.verify(&peer, &message, &signature));
            assert!(!keys.verify(&b.0.peer_id(), &message, &signature), "somebody else's name");
            assert!(!keys.verify(&peer, &Signed::op(&mesh, b"no"), &signature), "other words");
            let mut forged = signature;
            forged[63] ^= 1;
            assert!(!keys.verify(&peer, &message, &forged));
        }
    }
}
