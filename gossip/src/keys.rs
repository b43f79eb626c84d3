//! Ed25519 signing and verification, with domain separation by message kind and mesh.

use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};

use crate::{MeshName, PeerId};

/// The data that a signature covers: the kind of message, the mesh name and a body.
#[derive(Debug, Clone, Copy)]
pub struct Signed<'a> {
    kind: &'static str,
    mesh: &'a MeshName,
    body: &'a [u8],
}

impl<'a> Signed<'a> {
    /// The data to sign for an encoded op (signed gossip update).
    #[must_use]
    pub const fn op(mesh: &'a MeshName, op: &'a [u8]) -> Self {
        Self { kind: "op", mesh, body: op }
    }

    /// The data to sign for an encoded announcement (an origin's statement that it publishes a track).
    #[must_use]
    pub const fn track(mesh: &'a MeshName, announcement: &'a [u8]) -> Self {
        Self { kind: "track", mesh, body: announcement }
    }

    /// The data to sign for a seal. `digest` is the hash of a group of frames of a track.
    #[must_use]
    pub const fn seal(mesh: &'a MeshName, digest: &'a [u8]) -> Self {
        Self { kind: "seal", mesh, body: digest }
    }

    /// The data to sign for an encoded transfer record.
    #[must_use]
    pub const fn transfer(mesh: &'a MeshName, record: &'a [u8]) -> Self {
        Self { kind: "transfer", mesh, body: record }
    }

    /// The bytes to sign. They begin with the kind and the mesh, so a signature is not valid in any other context.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        [b"banyan ", self.kind.as_bytes(), b" 1\0", self.mesh.as_str().as_bytes(), b"\0", self.body].concat()
    }
}

/// Signs with this node's key and verifies other peers' signatures. A simulator may use a cheaper implementation than
/// [`Ed25519Keys`].
pub trait Keys: Send + Sync {
    /// Signs with this node's key.
    fn sign(&self, message: &Signed<'_>) -> [u8; 64];
    /// Whether this peer signed this message.
    fn verify(&self, peer: &PeerId, message: &Signed<'_>, signature: &[u8; 64]) -> bool;
}

/// The production keys: Ed25519, verified strictly (RFC 8032 without its malleable cases).
pub struct Ed25519Keys(SigningKey);

impl Ed25519Keys {
    /// The key pair of this secret seed.
    #[must_use]
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self(SigningKey::from_bytes(seed))
    }

    /// The peer id of this key.
    #[must_use]
    pub fn peer_id(&self) -> PeerId {
        PeerId::from_key_bytes(self.0.verifying_key().to_bytes())
    }
}

impl std::fmt::Debug for Ed25519Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Ed25519Keys({})", self.peer_id())
    }
}

impl Keys for Ed25519Keys {
    fn sign(&self, message: &Signed<'_>) -> [u8; 64] {
        self.0.sign(&message.to_bytes()).to_bytes()
    }

    fn verify(&self, peer: &PeerId, message: &Signed<'_>, signature: &[u8; 64]) -> bool {
        let key = VerifyingKey::from_bytes(peer.key_bytes());
        key.is_ok_and(|key| key.verify_strict(&message.to_bytes(), &Signature::from_bytes(signature)).is_ok())
    }
}
