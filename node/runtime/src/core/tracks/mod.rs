//! The tracks of the node: publishing and subscribing.
//!
//! An *epoch* is the number of a publication (one run of a track's publisher). The *ring* is the ring buffer that holds a
//! track's recent objects. A track's *members* are the nodes that subscribe to it or relay it. A *pull* receives a track from a
//! parent, and a *feed* sends it to a child. A publisher's *store*, such as a log's files, can supply objects again that are no
//! longer in memory.

pub(crate) mod health;
mod history;
mod idle;
pub(super) mod lag;
mod maintenance;
pub(crate) mod named_subscribers;
mod retained;
mod routes;
mod traffic;
mod trial;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant, UNIX_EPOCH},
};

use banyan_gossip::{Backoff, PeerId, TrackName};
use banyan_proto::{
    mesh::{Mesh, OrphanWatch, RequestError, inspect, offload::Volume},
    relay::{Integrity, Mode, Opening, Terms, Track, epochs::YOUNG, history::Position, seal::Scope, track::Switch},
    views::Tracks,
};
use banyan_transport::host::Stream;
use banyan_tree::Right;

use self::{
    history::History,
    idle::IdleState,
    routes::{Feeding, Pulling},
};
pub(super) use self::{retained::Retained, routes::Publication};
use super::{Core, TRACK_TICK};
use crate::{
    data::{
        buffer::{SharedTrack, TrackBuffer},
        feeder::Sent,
        sealer::Sealer,
    },
    delivery::collection::Watch,
    follower::{FollowFrom, Follower},
    publisher::Publisher,
    resumable::{Publishing, Resumption},
    store::Store,
    subscriber::Subscriber,
    types::{NodeError, Start},
};

/// Time allowed for gossip to tell every node who subscribes to a track.
const GOSSIP_DELAY: Duration = Duration::from_millis(500);

/// Maximum time for which an ended publication, here or at a peer, may delay the next publication of the track.
pub(crate) const REPUBLISH_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long an ended track is still served to late subscribers.
const ENDED_LINGER: Duration = Duration::from_secs(60);

/// Identifies a data stream as `(remote peer, ticket)`. The *ticket* is a number that the parent issues when it accepts
/// the child.
pub(super) type StreamKey = (PeerId, u64);

/// A track that this node publishes, subscribes to or relays.
#[derive(Debug)]
pub(super) struct LocalTrack {
    shared: Arc<SharedTrack>,
    /// This node's publication.
    published: Option<Arc<TrackBuffer>>,
    /// When this node's publication ended.
    ended: Option<Instant>,
    /// When this node resumed its publication; `None` if the publication began here.
    resumed: Option<Instant>,
    /// Whether the publisher resumes the publication after a restart of this node.
    is_resumable: bool,
    /// When a publisher with a store was found to have disconnected.
    detached: Option<Instant>,
    /// The number of objects in that store, as reported by a publisher that stopped gracefully; otherwise 0.
    stored_objects: u64,
    /// How long the publication is served after its end.
    served_for: Duration,
    /// When this node began to take part in the track.
    joined: Instant,
    /// `(due, backoff)`: the time of the next search for a node that has the newest object, and the pause after that
    /// search. `None` unless a subscriber waits for that object.
    newest_search: Option<(Instant, Backoff)>,
    /// Which subscribers have lost their parent, and how long the origin waits for them.
    orphan_watch: OrphanWatch,
    lag: lag::TrackLag,
    health: health::Health,
    pulls: BTreeMap<StreamKey, Pulling>,
    feeds: BTreeMap<StreamKey, Feeding>,
    /// The counters of the objects and bytes sent to each child.
    sent: BTreeMap<PeerId, Arc<Sent>>,
    /// The objects and bytes sent to former children, in total.
    sent_before: Volume,
    /// The time at which the amounts sent were last reported to the tree.
    reported: Instant,
    /// `(epoch, bytes received, total time that the publisher was blocked)` at the last traffic sample.
    sampled: (u64, u64, Duration),
    /// Streams of children that the tree has not yet accepted or rejected.
    waiting: BTreeMap<StreamKey, (Stream, Opening)>,
    /// `(epoch, id of the ring's oldest object, id of its next object, whether the newest is partial)`, as last reported to the
    /// tree.
    reported_bounds: (u64, u64, u64, bool),
    /// When the last local subscriber left.
    unused_since: Option<Instant>,
    leaving: bool,
    /// The time of the last Kademlia lookup for the track, and the number of lookups so far.
    lookups: (Instant, u32),
    /// Whether this node has announced itself in Kademlia as a provider of the track.
    provided: bool,
    pub(super) repair: Option<Repair>,
    /// The latest change of the parent that delivers the objects, and how long delivery paused.
    switch: Option<Switch>,
    history: History,
    memory: Memory,
    /// Set while the track is idle.
    idle: Option<IdleState>,
    /// `(time, bytes)`: when the track was last active, and the total bytes received until that time.
    active: (Instant, u64),
}

/// The memory of a track's rings, as of the last visit.
#[derive(Debug, Default)]
struct Memory {
    bytes: usize,
    is_live: bool,
    /// Whether any of the rings is of a kept publication.
    is_kept: bool,
    /// Whether the user was told that the history fills its share.
    was_full: bool,
}

/// A repair (a change of parent after a loss) that waits for the first object from the new parent.
#[derive(Debug)]
pub(super) struct Repair {
    pub(super) ticket: u64,
    pub(super) reason: String,
    pub(super) attach: Duration,
}

impl LocalTrack {
    fn new(name: TrackName, now: Instant) -> Self {
        Self {
            shared: Arc::new(SharedTrack::new(name)),
            published: None,
            ended: None,
            resumed: None,
            is_resumable: false,
            detached: None,
            stored_objects: 0,
            served_for: ENDED_LINGER,
            joined: now,
            newest_search: None,
            orphan_watch: OrphanWatch::default(),
            lag: lag::TrackLag::default(),
            health: health::Health::default(),
            pulls: BTreeMap::new(),
            feeds: BTreeMap::new(),
            sent: BTreeMap::new(),
            sent_before: Volume::default(),
            reported: now,
            sampled: (0, 0, Duration::ZERO),
            waiting: BTreeMap::new(),
            reported_bounds: (0, 0, 0, false),
            unused_since: None,
            leaving: false,
            // Delay the first lookup, since gossip may still bring the origin into the peer table.
            lookups: (now, 0),
            provided: false,
            repair: None,
            switch: None,
            history: History::default(),
            memory: Memory::default(),
            idle: None,
            active: (now, 0),
        }
    }

    /// See [`Replica::is_needed`](banyan_proto::mesh::Replica::is_needed).
    fn is_needed(&mut self, now: Instant, mesh: &Mesh) -> bool {
        self.history.replica.is_needed(now, mesh, &self.shared.name, &self.shared.lock().epochs)
    }

    /// Whether this node knows that the track has had an origin. A restarted node has no ring, and knows that only from a durable
    /// subscriber's position.
    fn expects_origin(&self, now: Instant) -> bool {
        let state = self.shared.lock();
        let is_overdue = now >= self.joined + YOUNG && state.epochs.is_object_awaited();
        state.origin_lost || state.epochs.buffer().is_some() || is_overdue
    }

    /// Makes `buffer` this node's publication.
    fn set_published(&mut self, buffer: &Arc<TrackBuffer>, resumed: Option<Instant>, is_resumable: bool) {
        // Retention by size has no time limit, so such a publication is served until the next one.
        let kept_for = buffer.lock().keep().map_or(Duration::ZERO, |keep| keep.time().unwrap_or(Duration::MAX));
        self.published = Some(Arc::clone(buffer));
        self.resumed = resumed;
        self.is_resumable = is_resumable;
        self.detached = None;
        self.stored_objects = 0;
        self.ended = None;
        self.served_for = ENDED_LINGER.max(kept_for);
        self.leaving = false;
    }

    /// Keeps this node a member of the track, to serve the objects that it holds. Call it when the node stops being the origin.
    fn take_charge(&mut self, now: Instant) {
        self.history.replica.take_charge(now, &self.shared.lock().epochs);
    }

    /// The total sent to all children, and the amount for each current child.
    fn forwarded(&mut self) -> (Volume, Vec<(PeerId, Volume)>) {
        let feeds = &self.feeds;
        let before = &mut self.sent_before;
        self.sent.retain(|child, sent| {
            let fed = feeds.keys().any(|(peer, _)| peer == child);
            // A feed that was aborted may still update its counters.
            let kept = fed || Arc::strong_count(sent) > 1;
            *before = if kept { *before } else { before.plus(sent.volume()) };
            kept
        });
        let children: Vec<_> = self.sent.iter().map(|(child, sent)| (*child, sent.volume())).collect();
        (children.iter().fold(*before, |sum, (_, volume)| sum.plus(*volume)), children)
    }

    /// The number of objects that `parent` already held when its stream opened.
    pub(super) fn replayed(&self, parent: &PeerId) -> Option<u64> {
        let begin = self.pulls.get(&(*parent, self.ticket_of(parent)?))?.begin?;
        Some(begin.newest - begin.from)
    }

    /// The ticket of the stream from `parent`: the number that `parent` issued when it accepted this node.
    pub(super) fn ticket_of(&self, parent: &PeerId) -> Option<u64> {
        self.pulls.keys().rev().find(|(peer, _)| peer == parent).map(|(_, ticket)| *ticket)
    }
}

impl Drop for LocalTrack {
    fn drop(&mut self) {
        self.pulls.values().for_each(Pulling::abort);
        self.feeds.values().for_each(|feeding| feeding.task.abort());
    }
}

impl Core {
    fn local_track(&mut self, track: &TrackName) -> &mut LocalTrack {
        let now = Instant::now();
        self.next_tick.get_or_insert(now + TRACK_TICK);
        let local = self.tracks.entry(track.clone()).or_insert_with(|| LocalTrack::new(track.clone(), now));
        local.idle = None;
        local
    }

    /// Makes the next tick a fast one. It is never postponed, or a series of publications would hold up all periodic work.
    fn tick_soon(&mut self, now: Instant) {
        self.next_tick = Some(self.next_tick.map_or(now + TRACK_TICK, |at| at.min(now + TRACK_TICK)));
    }

    /// Includes `track` in the periodic work of the next tick, even if the track is idle.
    pub(super) fn wake_track(&mut self, track: &TrackName) {
        if let Some(local) = self.tracks.get_mut(track) {
            local.idle = None;
        }
    }

    pub(crate) fn publish(&mut self, track: TrackName, publishing: Publishing) -> Result<Publisher, NodeError> {
        if self.stopping {
            return Err(NodeError::Shutdown);
        }
        let now = Instant::now();
        let Publishing { terms, keep, is_resumable, resumption } = publishing;
        // The publisher's store was rolled back, although this node was not.
        if let Some(resumed) = resumption.as_ref().filter(|resumed| resumed.track.is_stored())
            && self.followers.is_any_beyond(&track, Position::new(resumed.epoch, resumed.track.newest()))
        {
            return Err(NodeError::TakenOver(track));
        }
        // The periodic work may not have noticed yet that the previous publication has ended.
        self.note_end(now, &track);
        let signed = terms.integrity == Integrity::Signed;
        let age = resumption.as_ref().map(|resumption| resumption.age);
        let current =
            self.buffer_of(&track).filter(|buffer| resumption.as_ref().is_some_and(|it| it.epoch == buffer.epoch));
        if current.is_none() && self.published(&track).is_some_and(TrackBuffer::is_detached) {
            // The publisher has come back without its publication, or another one has come.
            self.mesh.end_publish(now, &track);
        }
        let (epoch, mut state) = match (resumption, current) {
            (Some(resumption), Some(buffer)) => return self.readopt(now, track, buffer, terms, *resumption),
            (Some(resumption), None) => {
                let resumed = self.mesh.resume(now, &track, resumption.epoch, terms, resumption.age);
                resumed.map_err(|error| node_error(error, &track))?;
                (resumption.epoch, resumption.track)
            }
            (None, _) => {
                self.mesh.set_wall_clock(Instant::now(), UNIX_EPOCH.elapsed().unwrap_or_default());
                let epoch = self.mesh.publish(now, &track, terms).map_err(|error| node_error(error, &track))?;
                let new = if signed { Track::new_signing_origin } else { Track::new_origin };
                (epoch, new(self.track_config, terms.mode))
            }
        };
        state.set_keep(keep);
        state.set_framing(terms.framing);
        state.set_cut_by_rate(!is_resumable);
        if !is_resumable {
            state.extend_window();
        }
        let buffer = Arc::new(TrackBuffer::new(epoch, state));
        let scope = self.scope(&track, epoch, self.mesh.me());
        let sealer = signed.then(|| Sealer::start(Arc::clone(&buffer), scope, Arc::clone(&self.keys)));
        let (me, table) = (self.mesh.me(), self.mesh.table());
        buffer.lock().set_awaited(age.is_some() || table.iter_live().any(|row| row.peer != me));
        if age.is_none() && self.mesh.may_be_awaited(&track, epoch) {
            buffer.lock().expect_child(now + GOSSIP_DELAY);
        }
        let retained = self.retained.forget(&track);
        let shared = Arc::clone(&self.local_track(&track).shared);
        self.publications.begin(now, &track, &shared, epoch, age.unwrap_or_default());
        let local = self.local_track(&track);
        if let Some(retained) = retained {
            // A durable subscriber that was away learns from this how the former publication ended.
            local.shared.lock().epochs.remember(retained);
        }
        match age {
            Some(age) => local.shared.resume(now, &buffer, age),
            None => local.shared.begin(now, &buffer),
        }
        local.set_published(&buffer, age.map(|_| now), is_resumable);
        self.tick_soon(now);
        Ok(Publisher::new(track, buffer, sealer, self.receipt_collector.clone()).resumable(is_resumable))
    }

    /// Lets a publisher with a store continue the publication `buffer`, which this node still has. Its readers notice nothing.
    fn readopt(
        &mut self,
        now: Instant,
        track: TrackName,
        buffer: Arc<TrackBuffer>,
        terms: Terms,
        resumption: Resumption,
    ) -> Result<Publisher, NodeError> {
        let is_origin = self.published(&track).is_some();
        if !resumption.track.is_stored() || is_origin && !buffer.is_detached() && buffer.lock().end().is_none() {
            return Err(NodeError::NotResumable(track));
        }
        if buffer.is_taken_over() || !buffer.lock().may_adopt(&resumption.track) {
            return Err(NodeError::TakenOver(track));
        }
        if !is_origin {
            let resumed = self.mesh.resume(now, &track, buffer.epoch, terms, resumption.age);
            resumed.map_err(|error| node_error(error, &track))?;
        }
        buffer.set_detached(false);
        buffer.lock().adopt(now, resumption.track);
        buffer.announce(now);
        let local = self.local_track(&track);
        local.set_published(&buffer, Some(now), true);
        local.shared.set_origin_lost(false);
        self.tick_soon(now);
        Ok(Publisher::new(track, buffer, None, self.receipt_collector.clone()).resumable(true))
    }

    /// The publication that this node serves as the origin of a track.
    pub(super) fn published(&self, track: &TrackName) -> Option<&TrackBuffer> {
        self.tracks.get(track)?.published.as_deref()
    }

    /// The current publication of a track that this node takes part in.
    pub(super) fn buffer_of(&self, track: &TrackName) -> Option<Arc<TrackBuffer>> {
        self.tracks.get(track)?.shared.buffer()
    }

    /// Connects the publisher's store to the publication `epoch`; `None` if there is no such publication with a store.
    pub(crate) fn attach_store(&self, track: &TrackName, epoch: u64) -> Option<Store> {
        self.buffer_of(track).filter(|buffer| buffer.epoch == epoch && buffer.lock().has_store()).map(Store::attach)
    }

    /// Stops accepting objects from publishers. Returns the publications that may not have been fully delivered.
    pub(super) fn shut_publications(&self) -> Vec<Arc<Watch>> {
        let in_transit = |(track, local): (&TrackName, &LocalTrack)| {
            let buffer = local.published.as_ref()?;
            buffer.shut();
            if local.is_resumable && !buffer.is_detached() {
                buffer.lock().suspend();
                buffer.announce(Instant::now());
            }
            let state = buffer.lock();
            let has_ended = state.end().is_some();
            // A publication that has just ended may be undelivered: a receiver may not have found a parent yet. Also, the
            // end marker is sent only after the last acknowledgement.
            let is_fresh = has_ended && local.ended.is_none_or(|at| at.elapsed() < YOUNG);
            let is_owed = match state.mode() {
                Mode::Reliable => state.stable() < state.ring().newest() || state.is_awaited(),
                Mode::Live => has_ended && !local.feeds.is_empty(),
            };
            if buffer.is_delivered() || state.is_stored() && !has_ended || !is_fresh && !is_owed {
                return None;
            }
            Some(Watch::new(track.clone(), Some(Arc::clone(buffer)), None, false))
        };
        self.tracks.iter().filter_map(in_transit).collect()
    }

    /// Whether `track` may be published now: this node's previous publication has reached its subscribers, and no peer seems to
    /// publish the track. The news that a peer's publication has ended may come later than the next publisher, so that one
    /// waits for it before it is refused.
    pub(crate) fn may_publish(&mut self, track: &TrackName) -> bool {
        let has_rivals = self.mesh.checks_rivals(Instant::now(), track) || self.mesh.other_origin(track).is_some();
        self.may_republish(track) && !has_rivals
    }

    /// Whether `track` may be published again. This node's ended publication must first reach all waiting subscribers.
    /// Otherwise they would follow the new publication and miss the ended one.
    fn may_republish(&self, track: &TrackName) -> bool {
        let Some(local) = self.tracks.get(track) else { return true };
        let Some(buffer) = local.published.as_ref().filter(|buffer| buffer.lock().end().is_some()) else { return true };
        let is_heard =
            local.shared.lock().epochs.age(Instant::now()).is_none_or(|age| age >= self.mesh.propagation_delay());
        local.ended.is_some_and(|at| at.elapsed() >= REPUBLISH_WAIT_MAX)
            || !self.mesh.is_awaited(track, buffer.epoch) && is_heard && buffer.lock().is_read()
    }

    fn scope(&self, track: &TrackName, epoch: u64, origin: PeerId) -> Scope {
        Scope { mesh: self.mesh.config().mesh.clone(), track: track.clone(), epoch, origin }
    }

    pub(crate) fn subscribe(&mut self, track: TrackName, from: Start) -> Result<Subscriber, NodeError> {
        let shared = self.take_part(&track, from == Start::Newest)?;
        let place = shared.join(Instant::now(), from, self.mesh.latest_epoch(&track));
        Ok(Subscriber::new(shared, place, &self.ledger))
    }

    pub(crate) fn follow(&mut self, track: TrackName, from: FollowFrom) -> Result<Follower, NodeError> {
        let shared = self.take_part(&track, from == FollowFrom::Start(Start::Newest))?;
        Ok(Follower::new(shared, from, &self.ledger))
    }

    /// Makes this node a member of `track`. The caller must add its subscriber before the mesh's outputs are carried out,
    /// since a pull starts at the subscribers' position.
    fn take_part(&mut self, track: &TrackName, wants_newest: bool) -> Result<Arc<SharedTrack>, NodeError> {
        if self.stopping {
            return Err(NodeError::Shutdown);
        }
        let now = Instant::now();
        self.mesh.subscribe(now, track).map_err(|error| node_error(error, track))?;
        let local = self.local_track(track);
        (local.unused_since, local.leaving) = (None, false);
        if wants_newest {
            local.newest_search = Some((now, retained::SEARCH_PAUSE));
        }
        Ok(Arc::clone(&local.shared))
    }

    /// Whether the subscribers of `track` were told that its origin is gone.
    pub(super) fn is_origin_lost(&self, track: &TrackName) -> bool {
        self.tracks.get(track).is_some_and(|local| local.shared.lock().origin_lost)
    }

    /// Whether a durable subscriber of `track` waits for a member that is unreachable.
    pub(super) fn awaits_holder(&self, track: &TrackName) -> bool {
        self.tracks.get(track).is_some_and(|local| local.shared.lock().epochs.awaits_holder())
    }

    pub(super) fn close_tracks(&mut self) {
        for (track, local) in &self.tracks {
            local.shared.close();
            if let Some(buffer) = &local.published {
                buffer.shut();
                self.publications.end(track, buffer);
            }
        }
    }

    pub(crate) fn track_views(&mut self) -> Tracks {
        // A client that has just ended its publication must not see it as live until the next tick.
        self.note_ends(Instant::now());
        let mut views = inspect::tracks(&self.mesh);
        for view in &mut views.tracks {
            let local = view.track.parse().ok().and_then(|track: TrackName| self.tracks.get_mut(&track));
            let (Some(local), Some(here)) = (local, &mut view.here) else { continue };
            let (sent, _) = local.forwarded();
            (here.sent_objects, here.sent_bytes) = (sent.objects, sent.bytes);
            here.subscribers = local.shared.lock().epochs.subscribers();
            here.missing = local.shared.losses().total();
            // Without an origin, a node may still hold earlier publications.
            here.ring_bytes = local.memory.bytes as u64;
            let Some(buffer) = local.shared.buffer() else { continue };
            let track = buffer.lock();
            here.mode = Some(if track.mode() == Mode::Live { "live" } else { "reliable" }.to_owned());
            let signed = track.integrity() == Integrity::Signed;
            here.integrity = Some(if signed { "signed" } else { "none" }.to_owned());
            (here.ring_oldest, here.ring_next) = (track.ring().oldest(), track.newest());
            here.ring_bytes = track.ring().bytes() as u64;
            let counters = track.counters();
            (here.objects, here.bytes) = (counters.objects, counters.bytes);
            here.duplicates = counters.duplicates;
        }
        views
    }

    /// Those of `tracks` to which the rules let this node subscribe.
    pub(crate) fn subscribable(&self, mut tracks: Vec<String>) -> Vec<String> {
        let (me, config) = (self.mesh.me(), self.mesh.config());
        tracks.retain(|name| config.tree.rules.allow_name(Right::Subscribe, name, &me, Some(&config.tags)));
        tracks
    }
}

fn node_error(error: RequestError, track: &TrackName) -> NodeError {
    match error {
        RequestError::AlreadyPublished => NodeError::AlreadyPublished(track.clone()),
        RequestError::PublishedBy(origin) => NodeError::Conflict { track: track.clone(), origin },
        RequestError::TooManyTracks => NodeError::TooManyTracks,
        RequestError::Leaving => NodeError::Shutdown,
        RequestError::Forbidden(right) => NodeError::Forbidden { track: track.clone(), right },
    }
}
