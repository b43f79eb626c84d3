//! The announcement: an origin's signed statement that it publishes a track under an epoch (publication number).

use serde::{Deserialize, Serialize};

use crate::{Keys, MeshName, PeerId, Signed, TrackName};

/// The origin's signed statement that it publishes a track under an epoch, with the publication's flags.
/// Parents pass the announcement down with the root path, so that no node pulls objects of a forged publication.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// Flags that say how the track is published. This crate does not interpret them.
    #[serde(rename = "t")]
    pub terms: u8,
    #[serde(rename = "s", with = "serde_bytes")]
    signature: [u8; 64],
}

impl Announcement {
    /// Creates an announcement that is signed with this node's key.
    #[must_use]
    pub fn sign(keys: &dyn Keys, mesh: &MeshName, track: &TrackName, epoch: u64, terms: u8) -> Self {
        let signature = keys.sign(&Signed::track(mesh, &body(track, epoch, terms)));
        Self { terms, signature }
    }

    /// Creates an announcement from an existing signature, without verifying it.
    #[must_use]
    pub const fn new(terms: u8, signature: [u8; 64]) -> Self {
        Self { terms, signature }
    }

    /// Verifies that `origin` has signed this announcement for `mesh`, `track` and `epoch`.
    #[must_use]
    pub fn is_of(&self, keys: &dyn Keys, mesh: &MeshName, track: &TrackName, epoch: u64, origin: &PeerId) -> bool {
        keys.verify(origin, &Signed::track(mesh, &body(track, epoch, self.terms)), &self.signature)
    }
}

fn body(track: &TrackName, epoch: u64, terms: u8) -> Vec<u8> {
    [&epoch.to_be_bytes()[..], &[terms], track.as_str().as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Ed25519Keys;

    #[test]
    fn a_announcement_holds_for_its_mesh_track_epoch_terms_and_origin_alone() {
        let keys = [1, 2].map(|seed| Ed25519Keys::from_seed(&[seed; 32]));
        let meshes = ["a", "b"].map(|name| MeshName::new(name).expect("valid"));
        let tracks = ["x", "y"].map(|name| TrackName::new(name).expect("valid"));
        let announcement = Announcement::sign(&keys[0], &meshes[0], &tracks[0], 7, 1);
        let origin = keys[0].peer_id();
        assert!(announcement.is_of(&keys[1], &meshes[0], &tracks[0], 7, &origin));
        assert!(!announcement.is_of(&keys[1], &meshes[1], &tracks[0], 7, &origin));
        assert!(!announcement.is_of(&keys[1], &meshes[0], &tracks[1], 7, &origin));
        assert!(!announcement.is_of(&keys[1], &meshes[0], &tracks[0], 8, &origin));
        assert!(!announcement.is_of(&keys[1], &meshes[0], &tracks[0], 7, &keys[1].peer_id()));
        let other = Announcement { terms: 0, ..announcement };
        assert!(!other.is_of(&keys[1], &meshes[0], &tracks[0], 7, &origin));
    }
}
