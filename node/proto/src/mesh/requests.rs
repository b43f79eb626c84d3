//! What the node's own user asks for: publish, subscribe, offer slots, leave.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{
    LibraryDigest, PeerId, Role, TrackEntry, TrackName,
    op::{UserEvent, UserEventError},
};
use banyan_tree::{Right, Rules, Tree};

use super::{CAPACITY_CEILING, Control, Mesh, Output, RequestError, TRACKS_MAX, connector::Dial};
use crate::relay::Terms;

/// How far above the epochs in sight a new one may be.
const EPOCH_STEP_MAX: u64 = 1 << 20;
/// No clock comes to such an epoch: whoever claims it is wrong, and there must be room above it.
const EPOCH_SEEN_MAX: u64 = 1 << 62;

impl Mesh {
    /// Becomes the origin of a track. Returns the publishing epoch.
    ///
    /// # Errors
    /// [`RequestError`]: nothing has changed.
    pub fn publish(&mut self, now: Instant, track: &TrackName, terms: Terms) -> Result<u64, RequestError> {
        self.check_not_leaving()?;
        self.check_right(Right::Publish, track)?;
        if self.own_entry(track).is_some_and(|entry| entry.role == Role::Origin) {
            return Err(RequestError::AlreadyPublished);
        }
        let others = || self.table().iter_live().filter_map(|row| Some((row.peer, row.tracks.get(track)?)));
        let publishes = |peer: &PeerId, entry: &TrackEntry| {
            *peer != self.me && entry.role == Role::Origin && self.allows(Right::Publish, track, peer)
        };
        if let Some((peer, _)) = others().find(|(peer, entry)| publishes(peer, entry)) {
            return Err(RequestError::PublishedBy(peer));
        }
        // Greater than any epoch in sight, and than what this node used before, also before a restart. Two nodes
        // that see the same and publish at once should not come to the same epoch: rings and resumed
        // streams know a publication by its epoch alone.
        let seen = others().map(|(_, entry)| entry.epoch).filter(|epoch| *epoch > self.last_epoch);
        let seen = seen.filter(|epoch| *epoch < EPOCH_SEEN_MAX).max().unwrap_or(0);
        let above = seen + self.rng.u64(1..=EPOCH_STEP_MAX);
        // One above one's own last is enough: epochs are to stay near the clock, which counts after a restart.
        let epoch = self.incarnation().max(above).max(self.last_epoch + 1);
        self.open_tree(now, track)?;
        self.last_epoch = epoch;
        self.sign_deed(now, track, epoch, terms, Duration::ZERO);
        self.note_recent(track);
        self.tree_input(now, track, banyan_tree::Input::Publish { epoch });
        self.settle(now);
        Ok(epoch)
    }

    /// Serves a publication of this node again that began `age` ago, has ended and was withdrawn. Returns whether it does: not
    /// if the track has another origin.
    #[doc(hidden)]
    pub fn serve_again(&mut self, now: Instant, track: &TrackName, epoch: u64, terms: Terms, age: Duration) -> bool {
        let may = self.leaving.is_none() && self.check_right(Right::Publish, track).is_ok();
        if !may || super::inspect::has_origin(self, track) || self.open_tree(now, track).is_err() {
            return false;
        }
        self.sign_deed(now, track, epoch, terms, age);
        self.tree_input(now, track, banyan_tree::Input::Publish { epoch });
        self.end_publish(now, track);
        true
    }

    /// Whether another live peer publishes the track as well, and everyone follows that one. Once this node's own publication
    /// has ended, one that has ended too is enough: it may have been short.
    #[must_use]
    pub fn is_overtaken(&self, track: &TrackName) -> bool {
        let Some(entry) = self.own_entry(track).filter(|entry| entry.role != Role::Member) else {
            return false;
        };
        let greater = self.table().publications(track).rev();
        let mut greater = greater.take_while(|(epoch, origin, _)| (*epoch, *origin) > (entry.epoch, self.me));
        greater.any(|(epoch, origin, _)| {
            let other = self.table().live(&origin).and_then(|row| row.tracks.get(track));
            let counts = |role| role == Role::Origin || (role == Role::Ended && entry.role == Role::Ended);
            other.is_some_and(|other| counts(other.role) && other.epoch == epoch)
                && self.allows(Right::Publish, track, &origin)
        })
    }

    /// Whether somebody who follows a track has no place yet in the tree of this publication. Who may not follow it, by this
    /// node's rules, does not count, nor does who relays it for others alone.
    #[must_use]
    pub fn is_awaited(&self, track: &TrackName, epoch: u64) -> bool {
        let waits = |entry: &TrackEntry| {
            entry.role == Role::Member && !entry.volunteer && (entry.epoch != epoch || entry.depth.is_none())
        };
        let mut others = self.table().iter_live().filter(|row| row.peer != self.me);
        self.is_asked_by_waiting(track, epoch)
            || others
                .any(|row| row.tracks.get(track).is_some_and(waits) && self.allows(Right::Subscribe, track, &row.peer))
    }

    /// The track that this node publishes has come to its end; it is served on.
    pub fn end_publish(&mut self, now: Instant, track: &TrackName) {
        self.note_recent(track);
        self.tree_input(now, track, banyan_tree::Input::EndPublish);
        self.settle(now);
    }

    fn note_recent(&mut self, track: &TrackName) {
        if self.table().sparse_len() > 0 {
            self.listing.note_recent(track);
        }
    }

    /// Takes part in a track.
    ///
    /// # Errors
    /// [`RequestError`]: nothing has changed.
    pub fn subscribe(&mut self, now: Instant, track: &TrackName) -> Result<(), RequestError> {
        self.check_not_leaving()?;
        self.check_right(Right::Subscribe, track)?;
        if self.own_entry(track).is_none_or(|entry| entry.role == Role::Member) {
            self.open_tree(now, track)?;
            self.tree_input(now, track, banyan_tree::Input::Subscribe);
            self.settle(now);
        }
        Ok(())
    }

    /// No longer takes part in a track; children are handed over first.
    pub fn unsubscribe(&mut self, now: Instant, track: &TrackName) {
        self.tree_input(now, track, banyan_tree::Input::Unsubscribe);
        self.settle(now);
    }

    /// Needs the link to a peer from now on: it is not offered for closing, and dialled now if it is not
    /// there. `false`: it is not, and no address is known.
    pub fn hold_link(&mut self, now: Instant, peer: PeerId) -> bool {
        self.held.insert(peer);
        if self.links.link(&peer).is_some() || self.connector.is_dialling(&peer) {
            return true;
        }
        let dial = self.connector.dial_now(now, self.gossip.table(), peer);
        let Some(Dial::Peer(peer, addresses)) = dial else { return false };
        self.outputs.push_back(Output::Dial { peer, addresses });
        true
    }

    /// No longer needs the link to a peer.
    pub fn let_go(&mut self, peer: &PeerId) {
        self.held.remove(peer);
    }

    /// Asks a linked peer to open the stream that carries typed streams.
    pub fn ask_for_streams(&mut self, peer: PeerId) {
        self.send(peer, Control::Streams);
    }

    /// Offers another number of slots.
    pub fn set_capacity(&mut self, now: Instant, capacity: u16) {
        self.slots.set_capacity(capacity.min(CAPACITY_CEILING));
        self.row_changed = true;
        // The second time for those who feed a peer that another tree has sent away.
        self.all_trees(now, || banyan_tree::Input::CapacityChanged);
        self.all_trees(now, || banyan_tree::Input::CapacityChanged);
        self.settle(now);
    }

    /// Says other things of this node in its row; the caller has checked the bounds of tags.
    pub fn set_tags(&mut self, now: Instant, tags: BTreeMap<String, String>) {
        self.row_changed |= self.config.tags != tags;
        self.config.tags = tags;
        self.settle(now);
    }

    /// Goes by these rules from now on. What they forbid of others ends; what this node publishes and follows itself goes
    /// on until it ends or nobody feeds it any more.
    pub fn set_rules(&mut self, now: Instant, rules: Arc<Rules>) {
        self.config.tree.rules = Arc::clone(&rules);
        self.all_trees(now, || banyan_tree::Input::Rules(Arc::clone(&rules)));
        self.settle(now);
    }

    /// Tells every node of the mesh, this one included.
    ///
    /// # Errors
    /// [`UserEventError`]: nothing was told.
    pub fn tell(&mut self, now: Instant, name: String, payload: String) -> Result<UserEvent, UserEventError> {
        let told = self.gossip.tell(now, name, payload);
        self.settle(now);
        told
    }

    /// There are other bootstrap addresses now, so many.
    pub fn set_bootstraps(&mut self, now: Instant, bootstraps: usize) {
        self.config.bootstraps = bootstraps;
        self.connector.set_bootstraps(now, bootstraps);
    }

    /// Says what this node offers in its library.
    pub fn set_library(&mut self, now: Instant, library: Option<LibraryDigest>) {
        self.row_changed |= self.library != library;
        self.library = library;
        self.settle(now);
    }

    /// Puts the advert of this node's topics and questions into its row.
    #[doc(hidden)]
    pub fn set_topics(&mut self, now: Instant, advert: Vec<u8>) {
        self.row_changed |= self.topics != advert;
        self.topics = advert;
        self.settle(now);
    }

    /// Leaves the mesh: hands children over, says goodbye. Ends with [`super::Output::Left`].
    pub fn leave(&mut self, now: Instant) {
        if self.leaving.is_none() {
            self.leaving = Some(now + self.config.leave_timeout);
            self.all_trees(now, || banyan_tree::Input::Leave);
            self.settle(now);
        }
    }

    const fn check_not_leaving(&self) -> Result<(), RequestError> {
        if self.leaving.is_some() { Err(RequestError::Leaving) } else { Ok(()) }
    }

    /// Whether the rules give a peer a right to a track, by the tags that it says of itself.
    pub(super) fn allows(&self, right: Right, track: &TrackName, peer: &PeerId) -> bool {
        let tags = if *peer == self.me {
            // Its row may be behind.
            Some(&self.config.tags)
        } else {
            self.table().row(peer).map(|row| &row.tags)
        };
        self.config.tree.rules.allow(right, track, peer, tags)
    }

    fn check_right(&self, right: Right, track: &TrackName) -> Result<(), RequestError> {
        if self.allows(right, track, &self.me) { Ok(()) } else { Err(RequestError::Forbidden(right)) }
    }

    fn own_entry(&self, track: &TrackName) -> Option<TrackEntry> {
        self.trees.get(track)?.entry()
    }

    fn open_tree(&mut self, now: Instant, track: &TrackName) -> Result<(), RequestError> {
        if self.trees.contains_key(track) {
            return Ok(());
        }
        // What has ended, or is relayed for others, makes room.
        if self.trees.len() >= TRACKS_MAX && !self.make_room(now) {
            return Err(RequestError::TooManyTracks);
        }
        self.add_tree(now, track);
        Ok(())
    }

    pub(super) fn add_tree(&mut self, now: Instant, track: &TrackName) {
        let tree = Tree::new(self.me, track.clone(), self.config.tree.clone(), self.rng.fork(), now);
        self.trees.insert(track.clone(), tree);
        self.note_demand(track);
    }
}
