//! The *roster*: the nodes that this one has lately sent something to, and that did not refuse it, kept in its data directory.
//!
//! The mesh forgets a node that is gone after some minutes. A machine that has been off all night is still meant by a
//! sending, and is known from here.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use banyan_gossip::PeerId;
use banyan_library::unstable::Names;
use banyan_system::state_file::{Loss, StateFile};

const FILE: &str = "receivers";
/// Bound of the file; enough for a full roster of rows of the largest size.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum number of nodes. Beyond it, the one that took something longest ago is forgotten.
const NODES_MAX: usize = 1024;
/// A node is forgotten if it has taken nothing for this long.
const REMEMBERED_S: u64 = 14 * 24 * 3600;

/// The nodes that have lately taken something. Times are in seconds since 1970.
#[derive(Debug, Clone, Default)]
pub(crate) struct Roster {
    /// `None`: the node has no data directory.
    file: Option<StateFile>,
    /// The names of each node and when it last took something, by its id.
    nodes: BTreeMap<String, (Names, u64)>,
    /// The nodes that the user has retired. The peer table still has them for some minutes.
    retired: BTreeSet<PeerId>,
}

impl Roster {
    /// Loads the roster from `data_dir`. If that fails it begins empty, and has a [loss](Self::loss).
    pub(crate) fn load(data_dir: Option<&Path>) -> Self {
        let Some(data_dir) = data_dir else { return Self::default() };
        let file = StateFile::new(data_dir.join(FILE), FILE_BYTES_MAX);
        let nodes = file.read(|bytes| serde_json::from_slice(bytes)).unwrap_or_default().unwrap_or_default();
        Self { file: Some(file), nodes, retired: BTreeSet::new() }
    }

    /// Why the roster may lack nodes. It outlasts restarts, until the user removes the damaged file. Blocks briefly.
    pub(super) fn loss(&self) -> Option<Loss> {
        self.file.as_ref()?.loss()
    }

    pub(super) fn nodes(&self, now_s: u64) -> impl Iterator<Item = (PeerId, &Names)> {
        let recent = self.nodes.iter().filter(move |(_, (_, took_s))| now_s.saturating_sub(*took_s) < REMEMBERED_S);
        recent.filter_map(|(peer, (names, _))| Some((peer.parse().ok()?, names)))
    }

    /// Records that `peer` has taken something. It takes the place of an earlier node with its label, except of a twin.
    pub(crate) fn note(&mut self, now_s: u64, peer: PeerId, names: Names) {
        self.nodes.retain(|_, (known, _)| known.label.is_none() || known.has_twin || known.label != names.label);
        self.retired.remove(&peer);
        self.nodes.insert(peer.to_string(), (Names { lacks_library: false, ..names }, now_s));
        if self.nodes.len() > NODES_MAX
            && let Some(oldest) = self.nodes.iter().min_by_key(|(_, (_, took_s))| *took_s).map(|(peer, _)| peer.clone())
        {
            self.nodes.remove(&oldest);
        }
    }

    /// Forgets `peer` until it is on again.
    pub(crate) fn retire(&mut self, peer: PeerId) {
        self.nodes.remove(&peer.to_string());
        if self.retired.len() == NODES_MAX {
            self.retired.pop_first();
        }
        self.retired.insert(peer);
    }

    pub(super) fn is_retired(&self, peer: &PeerId) -> bool {
        self.retired.contains(peer)
    }

    /// Writes the roster to its file. Blocks.
    pub(crate) fn save(&self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| file.write(&serde_json::to_vec(&self.nodes)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receivers_are_remembered_across_restarts_for_a_while_and_not_too_many() {
        let dir = tempfile::tempdir().expect("a folder");
        let peer = |number: usize| PeerId::from_key_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes());
        let mut roster = Roster::load(Some(dir.path()));
        (0..=NODES_MAX).for_each(|number| roster.note(number as u64, peer(number), Names::default()));
        roster.save().expect("writes");
        let roster = Roster::load(Some(dir.path()));
        assert!(roster.nodes(0).count() == NODES_MAX && roster.nodes(0).all(|(known, _)| known != peer(0)));
        assert_eq!(roster.nodes(REMEMBERED_S + 10).count(), NODES_MAX - 10);
    }
}
