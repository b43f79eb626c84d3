//! Selects the targets of a push, and separates those that can receive it from those that cannot.

use banyan_gossip::PeerId;
use banyan_library::{Availability, push::Targets};
use banyan_proto::views::Peer;

use crate::library::port::PeerRow;

/// A selected node that cannot receive the push.
#[derive(Debug)]
pub(crate) struct Absent {
    pub(crate) peer: PeerId,
    pub(crate) label: Option<String>,
    pub(crate) availability: Availability,
    /// The end of a sentence that begins with the node's name.
    why: &'static str,
}

impl Absent {
    /// The node's name and the reason for its absence, for a message.
    pub(super) fn describe(&self) -> String {
        let who = self.label.clone().unwrap_or_else(|| self.peer.to_string());
        format!("{who} {}", self.why)
    }
}

/// Selects the nodes that match `to`, from the `live` peers and all `known` peers. Returns (live nodes with a library,
/// nodes that cannot receive the push). A departed node is not selected if a live node has the same label.
pub(crate) fn select(to: &Targets, live: &[PeerRow], known: &[Peer]) -> (Vec<PeerId>, Vec<Absent>) {
    let meant = live.iter().filter(|row| to.matches(&row.peer, row.label.as_deref()));
    let (able, unable): (Vec<&PeerRow>, Vec<&PeerRow>) = meant.partition(|row| row.library.is_some());
    let unable = unable.iter().map(|row| Absent {
        peer: row.peer,
        label: row.label.clone(),
        availability: Availability::NoLibrary,
        why: "has no library",
    });
    let gone = known.iter().filter_map(|known| {
        let why = match &*known.state {
            "dead" => "is dead",
            "left" => "has left",
            _ => return None,
        };
        let (peer, label): (PeerId, _) = (known.peer_id.parse().ok()?, known.label.clone());
        let has_successor =
            !matches!(to, Targets::Peer(_)) && label.is_some() && live.iter().any(|row| row.label == label);
        let is_back = live.iter().any(|row| row.peer == peer);
        let is_selected = to.matches(&peer, label.as_deref()) && !has_successor && !is_back;
        is_selected.then_some(Absent { peer, label, availability: Availability::Gone, why })
    });
    (able.iter().map(|row| row.peer).collect(), unable.chain(gone).collect())
}
