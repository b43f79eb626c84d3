//! A cache of the labels and tags of the peers that the topics remember, so that these can be named after their rows are gone.
//!
//! A *row* is one node's entry in the gossiped peer table.

use std::collections::BTreeMap;

use banyan_gossip::{
    PeerId,
    table::{PeerTable, Status},
};
use banyan_topics::{Packer, Tags, Topics, Unpacker};

/// The label and tags from a peer's last row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    pub label: Option<String>,
    pub tags: Tags,
    /// Whether another node has had the label at the same time, as clones of one machine do.
    pub(crate) is_shared: bool,
}

/// The names of the remembered peers.
#[derive(Debug, Default)]
pub(super) struct Directory {
    names: BTreeMap<PeerId, Names>,
    pub(super) is_unsaved: bool,
}

impl Directory {
    /// Takes the names in `table`, and drops those of the peers that `topics` have forgotten.
    pub(super) fn update(&mut self, topics: &Topics, table: &PeerTable) {
        self.names.retain(|peer, _| topics.has_noted(*peer));
        let me = topics.me().0;
        let rows: Vec<_> = table.iter().filter(|(_, row)| row.peer == me || topics.has_noted(row.peer)).collect();
        let mut bearers = BTreeMap::<&str, usize>::new();
        for (status, row) in &rows {
            if let (Status::Alive, Some(label)) = (status, &row.label) {
                *bearers.entry(label.as_str()).or_default() += 1;
            }
        }
        for (status, row) in rows.iter().filter(|(_, row)| topics.has_noted(row.peer)) {
            let label = row.label.as_ref().map(|label| label.as_str());
            let names = self.names.entry(row.peer).or_default();
            let is_same = names.label.as_deref() == label;
            let has_namesake = *status == Status::Alive && label.and_then(|label| bearers.get(label)) > Some(&1);
            let is_shared = has_namesake || (is_same && names.is_shared);
            if !is_same || names.tags != row.tags || names.is_shared != is_shared {
                *names = Names { label: label.map(str::to_owned), tags: row.tags.clone(), is_shared };
                self.is_unsaved = true;
            }
        }
    }

    /// The names of `peer`; empty if it is not remembered.
    pub(super) fn get(&self, peer: &PeerId) -> Names {
        self.names.get(peer).cloned().unwrap_or_default()
    }

    /// All remembered peers, with their labels.
    pub(super) fn labels(&self) -> Vec<(PeerId, Option<String>)> {
        self.names.iter().map(|(peer, names)| (*peer, names.label.clone())).collect()
    }

    pub(super) fn pack(&mut self, out: &mut Packer) {
        self.is_unsaved = false;
        for (peer, Names { label, tags, is_shared }) in &self.names {
            out.bytes(peer.key_bytes()).bytes(label.as_deref().unwrap_or_default());
            out.number(u64::from(*is_shared)).number(tags.len() as u64);
            for (key, value) in tags {
                out.bytes(key).bytes(value);
            }
        }
    }

    /// Reads the rest of `input`. Returns `None` if it is malformed.
    pub(super) fn unpack(input: &mut Unpacker<'_>) -> Option<Self> {
        let mut directory = Self::default();
        while !input.is_empty() {
            let peer = PeerId::from_key_bytes(input.bytes()?.try_into().ok()?);
            let label = input.text()?;
            let is_shared = input.number::<u64>()? != 0;
            let mut names =
                Names { label: (!label.is_empty()).then(|| label.to_owned()), tags: Tags::new(), is_shared };
            for _ in 0..input.number::<u64>()? {
                names.tags.insert(input.text()?.to_owned(), input.text()?.to_owned());
            }
            directory.names.insert(peer, names);
        }
        Some(directory)
    }
}
