//! The nodes that a push means: those that can take it, and those that get nothing.

use banyan_gossip::PeerId;

use super::port::PeerRow;
use crate::{library::push::Targets, views::Peer};

/// Why a node that is meant gets nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Absence {
    NoLibrary,
    Dead,
    /// It has left the mesh in order, and so is not missed.
    Left,
}

/// A node that is meant and gets nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Absent {
    pub(super) peer: PeerId,
    pub(super) label: Option<String>,
    pub(super) why: Absence,
}

impl Absent {
    /// Its name and why it gets nothing.
    pub(super) fn describe(&self) -> String {
        let who = self.label.clone().unwrap_or_else(|| self.peer.to_string());
        match self.why {
            Absence::NoLibrary => format!("{who} has no library"),
            Absence::Dead => format!("{who} is dead"),
            Absence::Left => format!("{who} has left"),
        }
    }
}

/// The nodes that `to` means among the `live` ones and all that are `known`: those with a library, and the others. A
/// node that is gone is not meant if a live one has its label.
pub(super) fn select(to: &Targets, live: &[PeerRow], known: &[Peer]) -> (Vec<PeerId>, Vec<Absent>) {
    let meant = live.iter().filter(|row| to.matches(&row.peer, row.label.as_deref()));
    let (able, unable): (Vec<&PeerRow>, Vec<&PeerRow>) = meant.partition(|row| row.library.is_some());
    let unable = unable.iter().map(|row| Absent { peer: row.peer, label: row.label.clone(), why: Absence::NoLibrary });
    let gone = known.iter().filter_map(|known| {
        let why = match &*known.state {
            "dead" => Absence::Dead,
            "left" => Absence::Left,
            _ => return None,
        };
        let (peer, label): (PeerId, _) = (known.peer_id.parse().ok()?, known.label.clone());
        let has_successor =
            !matches!(to, Targets::Peer(_)) && label.is_some() && live.iter().any(|row| row.label == label);
        let is_back = live.iter().any(|row| row.peer == peer);
        (to.matches(&peer, label.as_deref()) && !has_successor && !is_back).then_some(Absent { peer, label, why })
    });
    (able.iter().map(|row| row.peer).collect(), unable.chain(gone).collect())
}
