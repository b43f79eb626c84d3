//! Finds the peer that a user names: by id, by label, or by a unique part of the id.

use banyan_gossip::{PeerId, table::Status};

use super::{Mesh, inspect};
use crate::views::peers::PeerName;

/// Least characters of a part of an id.
const PART_MIN: usize = 3;

/// Most peers that are listed when a name may mean several.
const LISTED_MAX: usize = 16;

/// No peer is meant for sure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotOne {
    /// None has this name.
    Unknown,
    /// Several do; some of them.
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
    let part = |id: &str| text.len() >= PART_MIN && (id.starts_with(text) || id.ends_with(text));
    let first = only(mesh, ids().filter(|peer| peer.to_string() == text).collect());
    first.or_else(|| only(mesh, liveliest(mesh, ids().filter(called).collect()))).unwrap_or_else(|| {
        only(mesh, ids().filter(|peer| part(&peer.to_string())).collect()).unwrap_or(Err(NotOne::Unknown))
    })
}

/// The peers that are alive; else those under suspicion; else all.
fn liveliest(mesh: &Mesh, mut peers: Vec<PeerId>) -> Vec<PeerId> {
    let rank = |peer: &PeerId| match mesh.table().status(peer) {
        None | Some(Status::Alive) => 0,
        Some(Status::Suspect) => 1,
        Some(Status::Dead | Status::Left) => 2,
    };
    let best = peers.iter().map(rank).min();
    peers.retain(|peer| Some(rank(peer)) == best);
    peers
}

fn only(mesh: &Mesh, mut peers: Vec<PeerId>) -> Option<Result<PeerId, NotOne>> {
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
