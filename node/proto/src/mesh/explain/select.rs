//! Finds the peer that a user names: by id, by label, or by a unique part of the id.

use banyan_gossip::{PeerId, sort, table::Status};

use super::inspect;
use crate::{mesh::Mesh, views::peers::PeerName};

/// Minimum length of an id prefix or suffix.
const ID_PART_CHARS_MIN: usize = 3;

/// Maximum number of peers listed for an ambiguous name.
const LISTED_MAX: usize = 16;

/// The error for a name that does not identify exactly one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoUniqueMatch {
    /// No peer matches the name.
    Unknown,
    /// Several peers match; holds some of them.
    Ambiguous(Vec<PeerName>),
}

/// The peer that `text` names. A full id is tried first, then a label, then a prefix or suffix of an id. If several peers
/// have the label, live peers are preferred, because a replaced machine stays in the table with its label.
///
/// # Errors
/// [`NoUniqueMatch`].
pub fn peer(mesh: &Mesh, text: &str) -> Result<PeerId, NoUniqueMatch> {
    let ids: Vec<PeerId> = mesh.table().iter().map(|(_, row)| row.peer).chain([mesh.me()]).collect();
    let by_id = ids.iter().copied().filter(|peer| peer.to_string() == text);
    if let Some(result) = unique_match(mesh, by_id.collect()) {
        return result;
    }
    let by_label = ids.iter().copied().filter(|peer| inspect::name(mesh, peer).label.as_deref() == Some(text));
    if let Some(result) = unique_match(mesh, prefer_live(mesh, by_label.collect())) {
        return result;
    }
    let by_part = ids.iter().copied().filter(|peer| abbreviates(text, &peer.to_string()));
    unique_match(mesh, by_part.collect()).unwrap_or(Err(NoUniqueMatch::Unknown))
}

/// Whether `text` is a long enough start or end of `id`.
fn abbreviates(text: &str, id: &str) -> bool {
    text.len() >= ID_PART_CHARS_MIN && (id.starts_with(text) || id.ends_with(text))
}

/// Returns the live peers among `peers`. If none is live, returns the suspected peers, or failing that, all peers.
fn prefer_live(mesh: &Mesh, mut peers: Vec<PeerId>) -> Vec<PeerId> {
    let best = peers.iter().map(|peer| liveness_rank(mesh, peer)).min();
    peers.retain(|peer| Some(liveness_rank(mesh, peer)) == best);
    peers
}

/// The rank of a peer among those of one label; the least is preferred.
fn liveness_rank(mesh: &Mesh, peer: &PeerId) -> u8 {
    match mesh.table().status(peer) {
        None | Some(Status::Alive) => 0,
        Some(Status::Suspect) => 1,
        Some(Status::Dead | Status::Left) => 2,
    }
}

fn unique_match(mesh: &Mesh, mut peers: Vec<PeerId>) -> Option<Result<PeerId, NoUniqueMatch>> {
    sort::ascending(&mut peers);
    peers.dedup();
    match peers[..] {
        [] => None,
        [peer] => Some(Ok(peer)),
        _ => {
            let names = peers.iter().take(LISTED_MAX).map(|peer| inspect::name(mesh, peer));
            Some(Err(NoUniqueMatch::Ambiguous(names.collect())))
        }
    }
}
