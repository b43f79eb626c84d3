//! The labels and tags of the peers on which the topics have notes. These peers are named long after their rows have gone.

use std::collections::BTreeMap;

use banyan_gossip::{PeerId, Row};
use banyan_topics::{Packer, Tags, Topics, Unpacker};

/// What a peer's last row has called it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Names {
    pub(crate) label: Option<String>,
    pub(crate) tags: Tags,
}

/// The names of the noted peers.
#[derive(Debug, Default)]
pub(super) struct Directory {
    names: BTreeMap<PeerId, Names>,
    pub(super) is_unsaved: bool,
}

impl Directory {
    /// Takes the names in `rows`, and drops those of the peers that `topics` have forgotten.
    pub(super) fn update<'a>(&mut self, topics: &Topics, rows: impl Iterator<Item = &'a Row>) {
        self.names.retain(|peer, _| topics.has_noted(*peer));
        for row in rows.filter(|row| topics.has_noted(row.peer)) {
            let label = row.label.as_ref().map(|label| label.as_str());
            let names = self.names.entry(row.peer).or_default();
            if names.label.as_deref() != label || names.tags != row.tags {
                *names = Names { label: label.map(str::to_owned), tags: row.tags.clone() };
                self.is_unsaved = true;
            }
        }
    }

    /// The names of `peer`; empty if it is not noted.
    pub(super) fn get(&self, peer: &PeerId) -> Names {
        self.names.get(peer).cloned().unwrap_or_default()
    }

    pub(super) fn pack(&mut self, out: &mut Packer) {
        self.is_unsaved = false;
        for (peer, Names { label, tags }) in &self.names {
            out.bytes(peer.key_bytes()).bytes(label.as_deref().unwrap_or_default()).number(tags.len() as u64);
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
            let mut names = Names { label: (!label.is_empty()).then(|| label.to_owned()), tags: Tags::new() };
            for _ in 0..input.number::<u64>()? {
                names.tags.insert(input.text()?.to_owned(), input.text()?.to_owned());
            }
            directory.names.insert(peer, names);
        }
        Some(directory)
    }
}
