//! The authors of a package. They determine which other packages are accepted as updates of that package.
//!
//! An author is a node in whose library a user made the package's folder by hand. Nodes that fetch the package remember
//! its authors and pass them on. Nothing is signed: this guards against accidents, not against malicious peers.

use std::cmp::Ordering;

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

use super::transaction::LibraryId;

/// Maximum number of authors stored and sent for a package. A package has several if its files were copied by hand.
pub const AUTHORS_MAX: usize = 16;

/// A node and its library. A match of either id identifies the author,
/// since a node may get a new id and a library folder may be recreated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// The node.
    pub peer: PeerId,
    #[serde(with = "serde_bytes")]
    library: [u8; 16],
}

impl Author {
    /// The author that is node `peer` with the library `library`.
    #[must_use]
    pub const fn new(peer: PeerId, library: LibraryId) -> Self {
        Self { peer, library: library.0 }
    }

    /// The author of a transfer from the node `peer`. A transfer is in no library, so the library id is a placeholder
    /// that is unique to the node.
    #[must_use]
    pub fn of_sender(peer: PeerId) -> Self {
        let hash = blake3::hash(peer.to_string().as_bytes());
        Self { peer, library: std::array::from_fn(|at| hash.as_bytes()[at]) }
    }

    fn is(&self, other: &Self) -> bool {
        self.peer == other.peer || self.library == other.library
    }
}

/// Decodes a list of authors. A malformed or overlong list gives an empty one.
#[must_use]
pub fn decode(bytes: &[u8]) -> Vec<Author> {
    let authors: Option<Vec<Author>> = ciborium::de::from_reader_with_recursion_limit(bytes, 8).ok();
    authors.filter(|authors| authors.len() <= AUTHORS_MAX).unwrap_or_default()
}

/// Adds the authors in `more` that `known` lacks, up to `AUTHORS_MAX`.
pub fn merge(known: &mut Vec<Author>, more: impl IntoIterator<Item = Author>) {
    for author in more {
        if known.len() < AUTHORS_MAX && !known.contains(&author) {
            known.push(author);
        }
    }
}

/// Where a package comes from: its authors, and the peers that offer it.
#[derive(Debug, Clone, Default)]
pub struct Provenance {
    /// The authors. Empty if no peer has named any.
    pub authors: Vec<Author>,
    /// Peers that currently offer the complete package.
    pub holders: Vec<PeerId>,
}

/// The package that is to be updated.
#[derive(Debug, Clone, Default)]
pub struct Current {
    /// The package's authors and holders.
    pub provenance: Provenance,
    /// Peers that had the package when this node fetched it, and are still in the mesh.
    pub sources: Vec<PeerId>,
}

impl Current {
    /// Whether the package `other` is acceptable as an update. `version` is how its version compares to the current version.
    #[must_use]
    pub fn accepts(&self, other: &Provenance, version: Ordering) -> bool {
        let Provenance { authors, holders } = &self.provenance;
        let is_ours = |author: &Author| match &authors[..] {
            [] => self.sources.contains(&author.peer),
            ours => ours.iter().any(|our| our.is(author)),
        };
        match version {
            Ordering::Less => false,
            // With equal versions, accept `other` only if an author offers it and no author still offers the current package.
            Ordering::Equal => {
                let is_withdrawn = !authors.iter().any(|author| holders.contains(&author.peer));
                is_withdrawn && other.authors.iter().any(|it| is_ours(it) && other.holders.contains(&it.peer))
            }
            // No author or source is known that `other` could be checked against.
            Ordering::Greater if authors.is_empty() && self.sources.is_empty() => true,
            Ordering::Greater if !other.authors.is_empty() => other.authors.iter().any(is_ours),
            Ordering::Greater if authors.is_empty() => other.holders.iter().any(|peer| self.sources.contains(peer)),
            Ordering::Greater => authors.iter().any(|author| other.holders.contains(&author.peer)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Ordering::{Equal, Greater, Less};

    use super::*;
    use crate::cbor::encode;

    fn peer(number: u8) -> PeerId {
        PeerId::from_key_bytes([number; 32])
    }

    fn by(authors: &[u8], holders: &[u8]) -> Provenance {
        let authors = authors.iter().map(|number| Author::new(peer(*number), LibraryId([*number; 16]))).collect();
        Provenance { authors, holders: holders.iter().copied().map(peer).collect() }
    }

    fn current(provenance: Provenance, sources: &[u8]) -> Current {
        Current { provenance, sources: sources.iter().copied().map(peer).collect() }
    }

    #[test]
    fn newer_version_is_taken_from_the_author_through_anybody() {
        let current = current(by(&[1], &[]), &[2]);
        assert!(current.accepts(&by(&[1], &[3]), Greater));
        assert!(!current.accepts(&by(&[1], &[1]), Less));
        assert!(!current.accepts(&by(&[2], &[2]), Greater), "a former source is no author");
        assert!(!current.accepts(&by(&[], &[2]), Greater));
        assert!(current.accepts(&by(&[], &[1]), Greater), "the author did not answer in time");
        let renamed = Provenance { authors: vec![Author::new(peer(9), LibraryId([1; 16]))], holders: vec![peer(9)] };
        assert!(current.accepts(&renamed, Greater), "the same library under a new node id");
    }

    #[test]
    fn other_files_of_the_same_version_are_taken_only_from_the_author_in_person() {
        assert!(current(by(&[1], &[2]), &[]).accepts(&by(&[1], &[1]), Equal));
        assert!(!current(by(&[1], &[]), &[2]).accepts(&by(&[1], &[2]), Equal), "may be the earlier files");
        assert!(!current(by(&[1, 2], &[1]), &[]).accepts(&by(&[2], &[2]), Equal), "another author stands by ours");
        assert!(!current(by(&[], &[]), &[2]).accepts(&by(&[], &[2]), Equal), "may be a guest's damaged copy");
    }

    #[test]
    fn without_known_authors_the_sources_decide() {
        let known = current(by(&[], &[]), &[1, 2]);
        assert!(known.accepts(&by(&[], &[1]), Greater) && known.accepts(&by(&[1], &[3]), Greater));
        assert!(!known.accepts(&by(&[3], &[3]), Greater) && !known.accepts(&by(&[], &[3]), Greater));
        assert!(current(by(&[], &[]), &[]).accepts(&by(&[3], &[3]), Greater));
    }

    #[test]
    fn answer_with_too_many_authors_names_nobody() {
        let numbers: Vec<u8> = (0..=AUTHORS_MAX as u8).collect();
        let all = by(&numbers, &[]).authors;
        assert_eq!(decode(&encode(&all[1..])), all[1..]);
        assert!(decode(&encode(&all)).is_empty() && decode(b"\xff").is_empty());
    }
}
