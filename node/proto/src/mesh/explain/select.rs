//! Finds the peer that a user names: by id, by label, or by a unique part of the id.

use banyan_gossip::{PeerId, table::Status};

use super::inspect;
use crate::{mesh::Mesh, views::peers::PeerName};

/// Minimum length of an id prefix or suffix.
const ID_PART_CHARS_MIN: usize = 3;

/// Maximum number of peers listed for an ambiguous name.
const LISTED_MAX: usize = 16;

/// The error for a name that does not identify exactly one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotOne {
    /// No peer matches the name.
    Unknown,
    /// Several peers match; holds some of them.
    Ambiguous(Vec<PeerName>),
}

/// The peer that `text` names. A full id is tried first, then a label, then a prefix or suffix of an id. If several peers
/// have the label, live peers are preferred, because a replaced machine stays in the table with its label.
///
/// # Errors
/// [`NotOne`].
pub fn peer(mesh: &Mesh, text: &str) -> Result<PeerId, NotOne> {
    let ids = || mesh.table().iter().map(|(_, row)| row.peer).chain([mesh.me()]);
    let called = |peer: &PeerId| inspect::name(mesh, peer).label.is_some_and(|label| label == text);
    let part = |id: &str| text.len() >= ID_PART_CHARS_MIN && (id.starts_with(text) || id.ends_with(text));
    let first = unique_match(mesh, ids().filter(|peer| peer.to_string() == text).collect());
    first.or_else(|| unique_match(mesh, prefer_live(mesh, ids().filter(called).collect()))).unwrap_or_else(|| {
        unique_match(mesh, ids().filter(|peer| part(&peer.to_string())).collect()).unwrap_or(Err(NotOne::Unknown))
    })
}

/// Returns the live peers among `peers`. If none is live, returns the suspected peers, or failing that, all peers.
fn prefer_live(mesh: &Mesh, mut peers: Vec<PeerId>) -> Vec<PeerId> {
    let rank = |peer: &PeerId| match mesh.table().status(peer) {
        None | Some(Status::Alive) => 0,
        Some(Status::Suspect) => 1,
        Some(Status::Dead | Status::Left) => 2,
    };
    let best = peers.iter().map(rank).min();
    peers.retain(|peer| Some(rank(peer)) == best);
    peers
}

fn unique_match(mesh: &Mesh, mut peers: Vec<PeerId>) -> Option<Result<PeerId, NotOne>> {
    peers.sort_unstable();
    peers.dedup();
    match peers[..] {
        [] => None,
        [peer] => Some(Ok(peer)),
        _ => {
            let names = peers.iter().take(LISTED_MAX).map(|peer| inspect::name(mesh, peer));
            Some(Err(NotOne::Ambiguous(names.collect())))
        }
    }
}
