//! Requests of the local user: publish, subscribe, offer slots, leave.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{
    LibraryDigest, PeerId, Role, Row, TrackEntry, TrackName,
    op::{UserEvent, UserEventError},
};
use banyan_tree::{REPAIR_SLOTS, Right, Rules, Tree};

use super::{CAPACITY_CEILING, Control, Mesh, RequestError, TRACKS_MAX};
use crate::relay::{Mode, Terms};

/// Maximum random step from the greatest known epoch (publication number) to a new one. It is short, so that epochs do not run
/// ahead of the clock.
const EPOCH_STEP_MAX: u64 = 16_000;
/// Maximum random step from the clock to a new epoch: a millisecond, so that the later of two publishers wins.
const CLOCK_STEP_MAX: u64 = 1_000;
/// Peers' epochs from this value up are ignored: no clock gets that far, and there must be room for greater epochs.
const EPOCH_SEEN_MAX: u64 = 1 << 62;
/// Timeout for leaving the mesh.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

impl Mesh {
    /// Becomes the origin of a track. Returns the publishing epoch.
    ///
    /// # Errors
    /// [`RequestError`]: nothing has changed.
    pub fn publish(&mut self, now: Instant, track: &TrackName, terms: Terms) -> Result<u64, RequestError> {
        self.check_may_publish(track)?;
        let epoch = self.next_epoch(now, track);
        self.begin_publication(now, track, epoch, terms, Duration::ZERO)?;
        self.last_epoch = epoch;
        Ok(epoch)
    }

    /// Makes new epochs exceed one that this node has used before its restart. Its clock may have been set back since.
    pub fn recall_epoch(&mut self, epoch: u64) {
        if epoch < EPOCH_SEEN_MAX {
            self.last_epoch = self.last_epoch.max(epoch + self.rng.u64(..EPOCH_STEP_MAX));
        }
    }

    /// Tells the node the Unix time, for the epochs of its next publications. A clock that was set back is ignored.
    pub fn set_wall_clock(&mut self, now: Instant, unix_time: Duration) {
        self.clock_lead = unix_time.saturating_sub(self.clock_since_start(now));
    }

    /// The Unix time as it follows from the first incarnation (restart counter, as in SWIM), which is the time of the node's
    /// start in milliseconds. It lags by as long as the start has taken and the machine has slept, but it never runs backwards.
    fn clock_since_start(&self, now: Instant) -> Duration {
        Duration::from_millis(self.life) + now.saturating_duration_since(self.started)
    }

    /// The epoch of a new publication: the Unix time in microseconds, unless a known epoch is greater. So epochs ascend even
    /// where the origins know nothing of each other, as far as their clocks agree.
    fn next_epoch(&mut self, now: Instant, track: &TrackName) -> u64 {
        let clock = self.clock_since_start(now).saturating_add(self.clock_lead);
        let clock = u64::try_from(clock.as_micros()).unwrap_or(u64::MAX);
        let seen = self.table().iter_live().filter_map(|row| row.tracks.get(track)).map(|entry| entry.epoch);
        let seen = seen.filter(|epoch| *epoch > self.last_epoch);
        let seen = seen.filter(|epoch| *epoch < EPOCH_SEEN_MAX).max().unwrap_or(0);
        // The random step keeps two nodes that publish at once from choosing the same epoch: ring buffers and resumed streams
        // identify a publication by its epoch alone. After this node's own epoch, only the clock's small step is taken.
        let step = self.rng.u64(1..=EPOCH_STEP_MAX);
        let by_clock = if clock < EPOCH_SEEN_MAX { clock + step % CLOCK_STEP_MAX } else { 0 };
        by_clock.max(seen + step).max(self.incarnation()).max(self.last_epoch + 1)
    }

    /// Becomes the origin of a publication that began `age` ago, before this node's restart. Its members attach again, and
    /// continue with their next objects.
    ///
    /// # Errors
    /// [`RequestError`]: nothing has changed.
    pub fn resume(
        &mut self,
        now: Instant,
        track: &TrackName,
        epoch: u64,
        terms: Terms,
        age: Duration,
    ) -> Result<(), RequestError> {
        self.check_may_publish(track)?;
        self.begin_publication(now, track, epoch, terms, age)?;
        if epoch < EPOCH_SEEN_MAX {
            self.last_epoch = self.last_epoch.max(epoch);
        }
        Ok(())
    }

    fn check_may_publish(&self, track: &TrackName) -> Result<(), RequestError> {
        self.check_not_leaving()?;
        self.check_right(Right::Publish, track)?;
        if self.own_entry(track).is_some_and(|entry| entry.role == Role::Origin) {
            return Err(RequestError::AlreadyPublished);
        }
        match self.other_origin(track) {
            Some(origin) => Err(RequestError::PublishedBy(origin)),
            None => Ok(()),
        }
    }

    fn begin_publication(
        &mut self,
        now: Instant,
        track: &TrackName,
        epoch: u64,
        terms: Terms,
        age: Duration,
    ) -> Result<(), RequestError> {
        self.open_tree(now, track)?;
        self.sign_announcement(now, track, epoch, terms, age);
        self.note_recent(track);
        self.prefixes.note_publication(track);
        self.tree_input(now, track, banyan_tree::Input::Publish { epoch });
        self.tree_input(now, track, banyan_tree::Input::Reliable(terms.mode == Mode::Reliable));
        self.settle(now);
        Ok(())
    }

    /// Serves one of this node's publications again after it has ended and was withdrawn. `age` is the time since it began.
    /// Returns `false` if that is not possible, for example because the track has another origin.
    pub fn serve_again(&mut self, now: Instant, track: &TrackName, epoch: u64, terms: Terms, age: Duration) -> bool {
        let may = self.leaving.is_none() && self.check_right(Right::Publish, track).is_ok();
        if !may || super::explain::inspect::has_origin(self, track) || self.open_tree(now, track).is_err() {
            return false;
        }
        self.sign_announcement(now, track, epoch, terms, age);
        self.prefixes.note_publication(track);
        self.tree_input(now, track, banyan_tree::Input::Publish { epoch });
        self.end_publish(now, track);
        true
    }

    /// Whether another live peer has a publication of `track` that subscribers prefer. If this node's publication has ended,
    /// the peer's ended publication counts too, because it may have been brief. Another origin of the same epoch is no
    /// rival: it is the publisher's former node, whose death is not known yet.
    #[must_use]
    pub fn is_overtaken(&self, track: &TrackName) -> bool {
        let Some(entry) = self.own_entry(track) else { return false };
        if entry.role == Role::Member {
            return false;
        }
        for (epoch, origin, _) in self.table().publications(track).rev().take_while(|(epoch, ..)| *epoch > entry.epoch)
        {
            let Some(other) = self.table().live(&origin).and_then(|row| row.tracks.get(track)) else { continue };
            let counts = other.role == Role::Origin || (other.role == Role::Ended && entry.role == Role::Ended);
            if counts && other.epoch == epoch && self.allows(Right::Publish, track, &origin) {
                return true;
            }
        }
        false
    }

    /// The epoch that the tree of `track` follows, or is about to: the greatest that a live peer serves with the right to do so.
    #[must_use]
    pub fn latest_epoch(&self, track: &TrackName) -> Option<u64> {
        for (epoch, origin, publication) in self.table().publications(track).rev() {
            if publication.is_published() && self.allows(Right::Publish, track, &origin) {
                return Some(epoch);
            }
        }
        None
    }

    /// Another live peer that publishes `track`, and has not ended that publication.
    #[must_use]
    pub fn other_origin(&self, track: &TrackName) -> Option<PeerId> {
        self.table().publications(track).map(|(_, origin, _)| origin).find(|origin| {
            let entry = self.table().live(origin).and_then(|row| row.tracks.get(track));
            let is_running = entry.is_some_and(|entry| entry.role == Role::Origin);
            *origin != self.me && is_running && self.allows(Right::Publish, track, origin)
        })
    }

    /// Whether some subscriber of `track` has not yet joined the tree of `epoch`. Nodes that only relay, and peers that this
    /// node's rules forbid to subscribe, do not count.
    #[must_use]
    pub fn is_awaited(&self, track: &TrackName, epoch: u64) -> bool {
        let mut others = self.table().iter_live().filter(|row| row.peer != self.me);
        self.has_waiting_asker(track, epoch)
            || others.any(|row| {
                row.tracks.get(track).is_some_and(|entry| waits_for(entry, epoch))
                    && self.allows(Right::Subscribe, track, &row.peer)
            })
    }

    /// Whether a new publication should expect a child. Sparse rows (gossiped peer-table entries) do not show the subscribers
    /// that wait.
    #[must_use]
    pub fn may_be_awaited(&self, track: &TrackName, epoch: u64) -> bool {
        self.table().sparse_len() > 0 || self.is_awaited(track, epoch)
    }

    /// Whether this node, as a late joiner, need not fetch the beginning of a young publication for other subscribers. That is
    /// the case if no subscriber is awaited and uplinks are the bottleneck. The beginning would then delay everybody behind the
    /// same link.
    #[must_use]
    pub fn may_skip_beginning(&self, track: &TrackName, epoch: u64) -> bool {
        self.are_members_listed(track)
            && !self.is_awaited(track, epoch)
            && self.table().iter_live().any(|row| row.uplink.is_some() || self.is_full_with_free_slots(row, track))
    }

    /// Whether `row` shows a relay that has free slots, but none for `track`, which means that its uplink is the limit. A
    /// full-speed chain forms without any uplink estimate, and can be recognised only in this way.
    fn is_full_with_free_slots(&self, row: &Row, track: &TrackName) -> bool {
        let Some(entry) = row.tracks.get(track) else { return false };
        let is_full = entry.role == Role::Member && entry.children > 0 && entry.free == 0;
        is_full && row.free > REPAIR_SLOTS
    }

    /// Marks this node's publication of `track` as ended. Its objects are still served.
    pub fn end_publish(&mut self, now: Instant, track: &TrackName) {
        self.note_recent(track);
        self.tree_input(now, track, banyan_tree::Input::EndPublish);
        self.settle(now);
    }

    /// Gives up this node's publication of `track` without ending it. For the members that is an outage of the origin.
    pub fn abandon(&mut self, now: Instant, track: &TrackName) {
        self.tree_input(now, track, banyan_tree::Input::Leave);
        self.settle(now);
    }

    fn note_recent(&mut self, track: &TrackName) {
        if self.table().sparse_len() > 0 {
            self.listing.note_recent(track);
        }
    }

    /// Subscribes to a track.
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

    /// Unsubscribes from a track; children are handed over first.
    pub fn unsubscribe(&mut self, now: Instant, track: &TrackName) {
        self.tree_input(now, track, banyan_tree::Input::Unsubscribe);
        self.settle(now);
    }

    /// Keeps the link to `peer` open from now on, and dials it if needed. Returns `false` if there is no link and no known
    /// address.
    pub fn hold_link(&mut self, now: Instant, peer: PeerId) -> bool {
        self.held.insert(peer);
        if self.links.link(&peer).is_some() || self.connector.is_dialling(&peer) {
            return true;
        }
        let Some(dial) = self.connector.dial_now(now, self.gossip.table(), peer) else { return false };
        self.outputs.push_back(dial);
        true
    }

    /// Releases the hold on the link to `peer`, so that the link may be closed when idle.
    pub fn let_go(&mut self, peer: &PeerId) {
        self.held.remove(peer);
    }

    /// Asks a linked peer to open the multiplexed stream that carries the typed streams.
    pub fn ask_for_streams(&mut self, peer: PeerId) {
        self.send(peer, Control::Streams);
    }

    /// Sets the number of slots that this node offers.
    pub fn set_capacity(&mut self, now: Instant, capacity: u16) {
        self.slots.set_capacity(capacity.min(CAPACITY_CEILING));
        self.row_changed = true;
        // Notify the trees twice. In the second pass, each tree drops the children that another tree shed in the first.
        self.all_trees(now, || banyan_tree::Input::CapacityChanged);
        self.all_trees(now, || banyan_tree::Input::CapacityChanged);
        self.settle(now);
    }

    /// Sets the tags in this node's row. The caller must have checked their size limits.
    pub fn set_tags(&mut self, now: Instant, tags: BTreeMap<String, String>) {
        self.row_changed |= self.config.tags != tags;
        self.config.tags = tags;
        self.settle(now);
    }

    /// Replaces the access rules, and ends the peers' sessions that the new rules forbid. This node's own publications and
    /// subscriptions continue until they end or have no parent.
    pub fn set_rules(&mut self, now: Instant, rules: Arc<Rules>) {
        self.config.tree.rules = Arc::clone(&rules);
        self.all_trees(now, || banyan_tree::Input::Rules(Arc::clone(&rules)));
        self.settle(now);
    }

    /// Broadcasts a user event to every node of the mesh, including this one.
    ///
    /// # Errors
    /// [`UserEventError`]: nothing was sent.
    pub fn tell(&mut self, now: Instant, name: String, payload: String) -> Result<UserEvent, UserEventError> {
        let told = self.gossip.tell(now, name, payload);
        self.settle(now);
        told
    }

    /// Replaces the bootstrap addresses; `bootstraps` is their new number.
    pub fn set_bootstraps(&mut self, now: Instant, bootstraps: usize) {
        self.config.bootstraps = bootstraps;
        self.connector.set_bootstraps(now, bootstraps);
    }

    /// Sets the library digest in this node's row.
    pub fn set_library(&mut self, now: Instant, library: Option<LibraryDigest>) {
        self.row_changed |= self.library != library;
        self.library = library;
        self.settle(now);
    }

    /// Puts the digest of this node's transfer records into its row.
    pub fn set_records(&mut self, now: Instant, digest: u64) {
        self.row_changed |= self.records.replace(digest) != Some(digest);
        self.settle(now);
    }

    /// Puts the encoded summary of this node's topics and requests into its row.
    pub fn set_topics(&mut self, now: Instant, advert: Vec<u8>) {
        self.row_changed |= self.topics != advert;
        self.topics = advert;
        self.settle(now);
    }

    /// Puts the fingerprints of the mesh keys that this node accepts into its row.
    pub fn set_mesh_keys(&mut self, now: Instant, keys: &[crate::admission::Fingerprint]) {
        let keys: Vec<u32> = keys.iter().map(|key| key.0).collect();
        if self.mesh_keys != keys {
            self.mesh_keys = keys;
            self.row_changed = true;
            self.settle(now);
        }
    }

    /// Leaves the mesh gracefully, after handing children over. Ends with [`super::Output::Left`].
    pub fn leave(&mut self, now: Instant) {
        if self.leaving.is_none() {
            self.leaving = Some(now + LEAVE_TIMEOUT);
            self.all_trees(now, || banyan_tree::Input::Leave);
            self.settle(now);
        }
    }

    const fn check_not_leaving(&self) -> Result<(), RequestError> {
        if self.leaving.is_some() { Err(RequestError::Leaving) } else { Ok(()) }
    }

    /// Whether the rules give `peer` the `right` to `track`, based on the tags that the peer advertises.
    pub(crate) fn allows(&self, right: Right, track: &TrackName, peer: &PeerId) -> bool {
        let tags = if *peer == self.me {
            // This node's row may be out of date.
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
        // At the limit, evict a track that has ended or is only relayed for others.
        if self.trees.len() >= TRACKS_MAX && !self.make_room(now) {
            return Err(RequestError::TooManyTracks);
        }
        self.add_tree(now, track);
        Ok(())
    }

    pub(super) fn add_tree(&mut self, now: Instant, track: &TrackName) {
        let tree = Tree::new(self.me, track.clone(), self.config.tree.clone(), self.rng.fork(), now);
        self.trees.insert(track.clone(), tree);
        self.narrow_tree(now, track);
        self.note_demand(now, track);
    }
}

/// Whether `entry` is that of a subscriber without a place in the tree of `epoch`.
fn waits_for(entry: &TrackEntry, epoch: u64) -> bool {
    entry.role == Role::Member && !entry.volunteer && (entry.epoch != epoch || entry.depth.is_none())
}
