//! The inputs and outputs of a step of the bandwidth model.

use std::collections::BTreeMap;

use banyan_gossip::{PeerId, TrackName, table::PeerTable};
use banyan_tree::{Input, Tree};

use super::{Flow, Traffic, gauge::SlowPath};
use crate::{
    mesh::{
        Control, Event, Links,
        announcements::{Announcements, DatedAnnouncement, signed_terms},
        sites::Paths,
        trees::Trees,
    },
    relay::Mode,
};

/// The rest of the node, which a step may read but not change.
pub(super) struct Context<'a> {
    pub(super) me: PeerId,
    pub(super) table: &'a PeerTable,
    pub(super) links: &'a Links,
    pub(super) paths: Paths<'a>,
    pub(super) trees: &'a Trees,
    pub(super) announcements: &'a BTreeMap<TrackName, Announcements>,
    pub(super) max_depth: u8,
    pub(super) rng: &'a mut fastrand::Rng,
}

impl Context<'_> {
    pub(super) fn linked(&self) -> impl Iterator<Item = PeerId> {
        self.links.iter().map(|(peer, _)| *peer)
    }

    /// The announcement of the publication that `tree` follows.
    pub(super) fn announcement(&self, tree: &Tree) -> Option<&DatedAnnouncement> {
        self.announcements.get(tree.track())?.get(&tree.source()?)
    }

    /// The mode of the publication that `tree` follows.
    pub(super) fn mode(&self, tree: &Tree) -> Option<Mode> {
        if tree.source().is_some() { Some(signed_terms(self.announcement(tree)).mode) } else { None }
    }

    /// Whether `child` is shed (told to find another parent), and gets nothing while a sibling lags.
    pub(super) fn is_waiting(&self, tree: &Tree, child: &PeerId) -> bool {
        tree.is_deferred(child) && self.mode(tree) == Some(Mode::Live)
    }

    /// The flows of unpaced (full-speed) tracks.
    pub(super) fn unpaced_flows<'t>(&self, traffic: &'t Traffic) -> impl Iterator<Item = &'t Flow> {
        let unpaced = traffic
            .tracks
            .iter()
            .filter(move |carried| self.trees.get(&carried.track).is_some_and(|tree| tree.load().is_unpaced()));
        unpaced.flat_map(|carried| &carried.flows)
    }
}

/// An action that the node carries out after a step.
#[derive(Debug)]
pub(super) enum Action {
    Dial(PeerId),
    Send(PeerId, Control),
    Event(Event),
    /// Look for a saturated link between sites.
    Survey,
    /// Ask all members of a track to list it in their rows (gossiped peer-table entries).
    CallRoll(TrackName),
    Tree(TrackName, Input),
    /// Leave the chains of these tracks.
    StepAside(Vec<TrackName>),
    /// Send a far child to another site.
    Redirect(SlowPath),
}
