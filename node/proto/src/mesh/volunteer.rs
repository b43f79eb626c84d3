//! Relaying tracks that this node does not follow, at the request of a peer that finds no free slot.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{Participation, PeerId, RelayPolicy, Role, TrackKey, TrackName};
use banyan_tree::{RelayRefusal, Right, Source, Tree, VOLUNTEER_SLOTS_MIN};

use super::{Mesh, TRACKS_MAX};

/// Maximum number of tracks relayed for others; their object buffers count against the node's shared memory limit.
const VOLUNTEERED_MAX: usize = 256;
/// Maximum number of relay requests from one peer, over all tracks, in each [`RATE_WINDOW`].
const REQUESTS_MAX: u16 = 512;
/// The period of the rate limit [`REQUESTS_MAX`].
const RATE_WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of peers that may send relay requests in one `RATE_WINDOW`. Each takes about 40 bytes.
const REQUESTERS_MAX: usize = 1024;

/// The per-peer rate limiter for relay requests.
#[derive(Debug)]
pub(super) struct RelayRequestLimiter {
    since: Instant,
    requests: BTreeMap<PeerId, u16>,
}

impl RelayRequestLimiter {
    pub(super) const fn new(now: Instant) -> Self {
        Self { since: now, requests: BTreeMap::new() }
    }

    /// Counts a request from `peer`. Returns `false` if it exceeds a limit.
    fn admit(&mut self, now: Instant, peer: PeerId) -> bool {
        if now.saturating_duration_since(self.since) >= RATE_WINDOW {
            *self = Self::new(now);
        }
        if self.requests.len() >= REQUESTERS_MAX && !self.requests.contains_key(&peer) {
            return false;
        }
        let requests = self.requests.entry(peer).or_default();
        *requests = requests.saturating_add(1);
        *requests <= REQUESTS_MAX
    }
}

impl Mesh {
    /// Whether this node relays `track` only for others, without following it.
    #[must_use]
    pub fn is_volunteer(&self, track: &TrackName) -> bool {
        self.trees.get(track).is_some_and(Tree::is_volunteer)
    }

    /// Handles a relay request: starts relaying `track` for `from`, or returns the reason for refusing.
    pub(super) fn volunteer(
        &mut self,
        now: Instant,
        from: PeerId,
        track: &TrackName,
        source: Source,
    ) -> Result<(), RelayRefusal> {
        let publication = self.table().publication(track, source.epoch, source.origin);
        let key = TrackKey::of(track);
        let published = publication.is_some_and(|publication| publication.is_published())
            || self.table().live(&source.origin).is_some_and(|row| row.may_contain(key, Participation::Publishes));
        let allowed = self.allows(Right::Publish, track, &source.origin)
            && [&self.me, &from].into_iter().all(|peer| self.allows(Right::Subscribe, track, peer));
        let volunteered = self.trees.values().filter(|tree| tree.is_volunteer()).count();
        let refused = if self.leaving.is_some() {
            Some(RelayRefusal::Leaving)
        } else if self.table().live(&from).is_none() {
            Some(RelayRefusal::Stranger)
        } else if !self.relay_request_limiter.admit(now, from) {
            Some(RelayRefusal::TooOften)
        } else if !allowed {
            Some(RelayRefusal::Forbidden)
        } else if self.config.relay == RelayPolicy::Never {
            Some(RelayRefusal::Never)
        } else if self.slots.free() < VOLUNTEER_SLOTS_MIN {
            Some(RelayRefusal::Full)
        } else if volunteered >= VOLUNTEERED_MAX || self.trees.len() >= TRACKS_MAX {
            Some(RelayRefusal::TooManyTracks)
        } else if !published {
            Some(RelayRefusal::NoOrigin)
        } else {
            None
        };
        if let Some(refused) = refused {
            return Err(refused);
        }
        self.add_tree(now, track);
        self.tree_input(now, track, banyan_tree::Input::Volunteer);
        Ok(())
    }

    /// Leaves one track that has ended or is only relayed for others. Returns `false` if there is no such track.
    pub(super) fn make_room(&mut self, now: Instant) -> bool {
        let given = self.trees.iter().find(|(_, tree)| (tree.is_volunteer() || has_ended(tree)) && !tree.is_leaving());
        let Some(track) = given.map(|(track, _)| track.clone()) else {
            return false;
        };
        self.tree_input(now, &track, banyan_tree::Input::Unsubscribe);
        true
    }
}

/// Whether this node has ended its publication in `tree`.
fn has_ended(tree: &Tree) -> bool {
    tree.entry().is_some_and(|entry| entry.role == Role::Ended)
}
