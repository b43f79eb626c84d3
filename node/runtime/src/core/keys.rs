//! Which members accept which mesh keys, so that a user can tell whether a key rotation is complete.
//!
//! A *row* is one node's entry in the gossiped peer table.

use std::{collections::BTreeMap, time::Instant};

use banyan_proto::{
    admission::Fingerprint,
    views::{keys::OtherKey, peers::PeerName},
};

use super::{Core, forgetting::MemberState};

impl Core {
    /// Puts this node's keys into its row, and records those in the rows of its peers.
    pub(super) fn note_keys(&mut self, own: &[Fingerprint]) {
        self.mesh.set_mesh_keys(Instant::now(), own);
        self.roster.note_keys(self.mesh.table());
    }

    /// The keys that other members accept, apart from this node's active key, which is the first of `own`.
    pub(crate) fn other_keys(&mut self, own: &[Fingerprint]) -> Vec<OtherKey> {
        self.note_keys(own);
        let mut keys = BTreeMap::new();
        for (peer, member) in self.known_members() {
            if peer == self.mesh.me() || member.state == MemberState::Forgotten {
                continue;
            }
            for key in self.roster.keys_of(&peer).filter(|key| Some(key) != own.first()) {
                let new = || OtherKey { key: key.to_string(), online: Vec::new(), offline: Vec::new() };
                let other = keys.entry(key).or_insert_with(new);
                let names = if member.state == MemberState::Live { &mut other.online } else { &mut other.offline };
                names.push(PeerName { peer_id: peer.to_string(), label: member.label.clone() });
            }
        }
        keys.into_values().collect()
    }
}
