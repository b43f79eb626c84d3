//! Keeps a node in a track without a local subscriber, while it may be the only holder of retained objects.
//!
//! The origin is responsible for a track's history. Another node *takes charge* of the objects that it holds in three cases: it
//! stops being the origin, it becomes the heir in a handover, or its last subscriber leaves while the track has no origin.

use std::time::Instant;

use banyan_gossip::{PeerId, TrackName};

use super::{
    HandoverState, Replica,
    handover::{Handover, SILENCE_MAX},
    search::is_trusted,
};
use crate::{
    mesh::{Mesh, explain::inspect},
    relay::{
        Epochs,
        epochs::Buffer,
        history::{HistoryMessage, TakeReply},
    },
};

/// The failed fetches after which an heir lets the stopping node try another peer.
const FAILURES_MAX: u32 = 3;

impl Replica {
    /// Whether this node must stay a member, if it is not the origin.
    pub fn is_needed<B: Buffer>(&mut self, now: Instant, mesh: &Mesh, name: &TrackName, epochs: &Epochs<B>) -> bool {
        if epochs.subscribers() > 0 || !self.givers.is_empty() || self.handover_state() == Some(HandoverState::Pending)
        {
            return true;
        }
        self.charge.retain(|end| {
            let kept = epochs.stored(end.epoch()).and_then(|buffer| buffer.with(|track| track.kept_range(now)));
            kept.is_some_and(|(first, _)| Some(first) < end.id())
        });
        if self.charge.is_empty() && !inspect::has_origin(mesh, name) {
            self.take_charge(now, epochs);
        }
        !self.charge.is_empty()
    }

    /// Keeps this node a member until the kept objects that it holds now have expired.
    pub fn take_charge<B: Buffer>(&mut self, now: Instant, epochs: &Epochs<B>) {
        self.charge = epochs.archive.kept_ends(now, epochs.buffer());
    }

    /// Begins to look for an heir of the kept objects, because the node stops.
    pub fn begin_handover<B: Buffer>(&mut self, now: Instant, mesh: &mut Mesh, name: &TrackName, epochs: &Epochs<B>) {
        let has_objects = !epochs.archive.kept_ends(now, epochs.buffer()).is_empty();
        self.handover =
            Some(Handover::new(now, if has_objects { HandoverState::Pending } else { HandoverState::Done }));
        self.givers.clear();
        self.advance_handovers(now, mesh, name);
    }

    /// The state of this node's handover; `None` unless the node stops.
    #[must_use]
    pub fn handover_state(&self) -> Option<HandoverState> {
        self.handover.as_ref().map(|handover| handover.state)
    }

    /// Advances the handovers. Returns whether this node takes part in one, on either side.
    pub(super) fn advance_handovers(&mut self, now: Instant, mesh: &mut Mesh, name: &TrackName) -> bool {
        self.givers.retain(|giver, heard| now < *heard + SILENCE_MAX && mesh.links.link(giver).is_some());
        if let Some(handover) = &mut self.handover {
            handover.advance(now, mesh, name);
        }
        !self.givers.is_empty() || self.handover_state() == Some(HandoverState::Pending)
    }

    /// Answers a stopping peer that asks this node to be its heir.
    pub(super) fn on_take<B: Buffer>(
        &mut self,
        now: Instant,
        mesh: &Mesh,
        name: &TrackName,
        epochs: &Epochs<B>,
        giver: PeerId,
    ) -> TakeReply {
        let is_new = self.givers.remove(&giver).is_none();
        if self.handover.is_some() || mesh.tree(name).is_none() || !is_trusted(mesh, name, epochs, &giver) {
            return TakeReply::Refused;
        }
        if let Some(search) = &mut self.search {
            if is_new {
                // An earlier answer may lack the last objects of the stopping peer.
                search.members.remove(&giver);
            } else if search.members.get(&giver).is_some_and(|member| member.failures >= FAILURES_MAX) {
                return TakeReply::Refused;
            }
        }
        self.givers.insert(giver, now);
        TakeReply::Copying
    }

    /// Takes charge of the objects of each stopping peer (*giver*) once all are copied, and tells that peer that it may stop.
    /// Call it only when nothing is left to fetch.
    pub(super) fn release_givers<B: Buffer>(
        &mut self,
        now: Instant,
        mesh: &mut Mesh,
        name: &TrackName,
        epochs: &Epochs<B>,
    ) {
        let Some(search) = &self.search else { return };
        let givers = self.givers.keys().copied();
        let served: Vec<PeerId> = givers.filter(|giver| search.has_all_of(mesh, name, epochs, giver)).collect();
        for giver in served {
            self.givers.remove(&giver);
            self.take_charge(now, epochs);
            mesh.send_history(giver, name, HistoryMessage::Taking(TakeReply::Done));
        }
    }
}
