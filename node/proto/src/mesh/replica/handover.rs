//! The handover of a track's retained objects, by a node that shuts down gracefully.
//!
//! The stopping node may be their only holder. So it asks one linked peer after the other to become its *heir* (the next holder).
//! The heir joins the track, copies the history by an ordinary search, and stays a member until those objects have expired.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, RelayPolicy, Role, TrackName, table::Status};

use crate::{
    mesh::{Mesh, TRACKS_MAX},
    relay::history::{HistoryMessage, TakeReply},
};

/// Interval at which the heir is asked for its progress.
const ASK_INTERVAL: Duration = Duration::from_millis(250);
/// Either side gives up on the other after this time without a message.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The longest handover.
const HANDOVER_MAX: Duration = Duration::from_secs(20);
/// A node with this many tracks joins no further one as an heir, so that its own users always find room.
const HEIR_TRACKS_MAX: usize = TRACKS_MAX / 2;

/// The state of a handover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandoverState {
    /// A peer is being asked, or is copying.
    Pending,
    /// An heir has the objects, or there were none.
    Done,
    /// No linked peer is able to take the objects, as when all nodes stop.
    NoHeir,
    /// A peer that might have taken the objects was silent or too slow.
    Failed,
}

/// The stopping node's side.
#[derive(Debug)]
pub(super) struct Handover {
    pub(super) state: HandoverState,
    began: Instant,
    heir: Option<Heir>,
    tried: BTreeSet<PeerId>,
    has_met_silence: bool,
}

#[derive(Debug)]
struct Heir {
    peer: PeerId,
    /// The time of the heir's last answer, or at which it was chosen.
    heard: Instant,
    next_query: Instant,
}

impl Handover {
    pub(super) const fn new(now: Instant, state: HandoverState) -> Self {
        Self { state, began: now, heir: None, tried: BTreeSet::new(), has_met_silence: false }
    }

    pub(super) fn on_answer(&mut self, now: Instant, from: PeerId, taking: TakeReply) {
        let Some(heir) = self.heir.as_mut().filter(|heir| heir.peer == from) else { return };
        match taking {
            TakeReply::Copying => heir.heard = now,
            TakeReply::Done => self.state = HandoverState::Done,
            TakeReply::Refused => self.heir = None,
        }
    }

    pub(super) fn advance(&mut self, now: Instant, mesh: &mut Mesh, name: &TrackName) {
        if self.state != HandoverState::Pending {
            return;
        }
        if now >= self.began + HANDOVER_MAX {
            self.state = HandoverState::Failed;
            return;
        }
        if let Some(heir) = &self.heir
            && (now >= heir.heard + SILENCE_MAX || mesh.links.link(&heir.peer).is_none())
        {
            self.has_met_silence |= mesh.table().status(&heir.peer) != Some(Status::Left);
            self.heir = None;
        }
        if self.heir.is_none() {
            self.heir = self.choose_heir(mesh, name).map(|peer| Heir { peer, heard: now, next_query: now });
        }
        match &mut self.heir {
            None if self.has_met_silence => self.state = HandoverState::Failed,
            None => self.state = HandoverState::NoHeir,
            Some(heir) if now >= heir.next_query => {
                heir.next_query = now + ASK_INTERVAL;
                mesh.send_history(heir.peer, name, HistoryMessage::Take);
            }
            Some(_) => {}
        }
    }

    /// Prefers the origin, then the other members, which have little to copy. Other peers are chosen at random, to spread the
    /// tracks.
    fn choose_heir(&mut self, mesh: &mut Mesh, name: &TrackName) -> Option<PeerId> {
        let mut rng = mesh.rng.fork();
        let mut candidates = Vec::new();
        for row in mesh.table().iter_live() {
            let peer = row.peer;
            if mesh.links.link(&peer).is_none() || self.tried.contains(&peer) {
                continue;
            }
            if mesh.may_read_history(name, &peer) {
                let role = row.tracks.get(name).map(|entry| entry.role);
                candidates.push((matches!(role, Some(Role::Origin | Role::Ended)), role.is_some(), rng.u32(..), peer));
            }
        }
        let (.., peer) = candidates.into_iter().max()?;
        self.tried.insert(peer);
        Some(peer)
    }
}

impl Mesh {
    /// Whether this node is willing to be a member of `track` as the heir of `peer`.
    #[must_use]
    pub fn may_inherit(&self, track: &TrackName, peer: &PeerId) -> bool {
        let may_join = self.config.relay != RelayPolicy::Never && self.trees.len() < HEIR_TRACKS_MAX;
        self.may_read_history(track, peer) && (may_join || self.tree(track).is_some())
    }
}
