//! Keys without cryptography: the signer's id stands in the signature.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use banyan_gossip::{Keys, PeerId, Signed};

/// The id of a simulated host: unpredictable but for its number, which stands at the end.
#[must_use]
pub(crate) fn peer_id(seed: u64, index: u32) -> PeerId {
    let mut rng = fastrand::Rng::with_seed(seed ^ (u64::from(index) << 32) ^ 0x9e37_79b9_7f4a_7c15);
    let mut key = [0; 32];
    rng.fill(&mut key[..28]);
    key[28..].copy_from_slice(&index.to_be_bytes());
    PeerId::from_key_bytes(key)
}

/// The number of a simulated host.
#[must_use]
pub(crate) fn index_of(peer: &PeerId) -> u32 {
    u32::from_be_bytes(*peer.key_bytes().last_chunk().expect("an id has 32 bytes"))
}

/// Nobody in a simulation can claim to be somebody else, at the price of a comparison.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SimKeys(pub(crate) PeerId);

impl SimKeys {
    /// Its signature of anything.
    pub(crate) fn signature(self) -> [u8; 64] {
        let mut signature = [0; 64];
        signature[..32].copy_from_slice(self.0.key_bytes());
        signature
    }
}

impl Keys for SimKeys {
    fn sign(&self, _: &Signed<'_>) -> [u8; 64] {
        self.signature()
    }

    fn verify(&self, peer: &PeerId, _: &Signed<'_>, signature: &[u8; 64]) -> bool {
        signature.starts_with(peer.key_bytes())
    }
}

/// Counts of signatures made and verified.
#[derive(Debug, Default)]
pub(crate) struct Signatures {
    signed: AtomicU64,
    verified: AtomicU64,
}

impl Signatures {
    /// Returns both counts, and resets them.
    pub(crate) fn take(&self) -> (u64, u64) {
        (self.signed.swap(0, Relaxed), self.verified.swap(0, Relaxed))
    }
}

/// [`SimKeys`] that count their use, so that it can be charged.
#[derive(Debug)]
pub(crate) struct CountedKeys(pub(crate) SimKeys, pub(crate) Arc<Signatures>);

impl Keys for CountedKeys {
    fn sign(&self, message: &Signed<'_>) -> [u8; 64] {
        self.1.signed.fetch_add(1, Relaxed);
        self.0.sign(message)
    }

    fn verify(&self, peer: &PeerId, message: &Signed<'_>, signature: &[u8; 64]) -> bool {
        self.1.verified.fetch_add(1, Relaxed);
        self.0.verify(peer, message, signature)
    }
}
