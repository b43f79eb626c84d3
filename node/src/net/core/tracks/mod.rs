//! The tracks of the node: publishing, subscribing, and what becomes of them in time.

mod loans;
mod routes;
mod traffic;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::Tree;
use tokio::task::AbortHandle;

pub(super) use self::routes::Publication;
use self::routes::{Feeding, Pulling};
use super::{Core, QUIET_TICK, TRACK_TICK};
use crate::{
    mesh::{self, RequestError, inspect, offload::Volume},
    net::{
        feeder::Sent,
        host::Stream,
        line::{Line, SharedTrack},
        publisher::Publisher,
        sealer::Sealer,
        subscriber::Subscriber,
        types::{End, From, NodeError},
    },
    relay::{
        Integrity, Mode, Opening, Terms, Track,
        epochs::YOUNG,
        memory::{Holding, RINGS_BYTES_MAX, Shares},
        pull::Begin,
        seal::Scope,
        track::Switch,
    },
    views::{Event, Tracks, ms},
};

/// How long a node whose subscribers are done goes on feeding children that are not.
const LINGER: Duration = Duration::from_secs(5);
/// How long an ended track is served to latecomers.
const ENDED_LINGER: Duration = Duration::from_secs(60);

/// How long it may take until every node knows who follows a track.
const HEARD: Duration = Duration::from_millis(500);

/// How long a publication that has ended may hold up the next one of the track.
pub(in crate::net) const THROUGH_MAX: Duration = Duration::from_secs(2);

/// Between two questions to Kademlia for a track of which no origin is known; doubled each time, up to 64 times.
const SEEK_INTERVAL: Duration = Duration::from_secs(5);

/// Between two reports of what was forwarded.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Names a data stream: the peer at the other end and the parent's ticket.
type StreamKey = (PeerId, u64);

/// A track in which this node has a part.
#[derive(Debug)]
pub(super) struct LocalTrack {
    shared: Arc<SharedTrack>,
    /// What this node publishes.
    published: Option<Arc<Line>>,
    /// When this node's publication ended.
    ended: Option<Instant>,
    pulls: BTreeMap<StreamKey, Pulling>,
    feeds: BTreeMap<StreamKey, Feeding>,
    /// What was sent to each child.
    sent: BTreeMap<PeerId, Arc<Sent>>,
    /// What was sent to those that are fed no more.
    sent_before: Volume,
    /// Who borrows stripes here, what all of them ever got, and how many bytes that were at the last sample of traffic.
    borrowers: Vec<(PeerId, AbortHandle)>,
    lent: Arc<Sent>,
    lent_sampled: u64,
    /// When the tree was told what was sent.
    reported: Instant,
    /// The epoch, and what had arrived of it and for how long its publisher had waited at the last sample of traffic.
    sampled: (u64, u64, Duration),
    /// Streams of children that the tree has not judged yet.
    waiting: BTreeMap<StreamKey, (Stream, Opening)>,
    /// The epoch and the ring's bounds as the tree knows them.
    told: (u64, u64, u64),
    /// When the last local subscriber left.
    unused: Option<Instant>,
    leaving: bool,
    /// When Kademlia was last asked for the track, and how often.
    sought: (Instant, u32),
    /// Whether Kademlia names this node as a provider.
    provided: bool,
    pub(super) repair: Option<Repair>,
    switch: Option<Switch>,
}

/// A repair whose first object is awaited.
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
            pulls: BTreeMap::new(),
            feeds: BTreeMap::new(),
            sent: BTreeMap::new(),
            sent_before: Volume::default(),
            borrowers: Vec::new(),
            lent: Arc::default(),
            lent_sampled: 0,
            reported: now,
            sampled: (0, 0, Duration::ZERO),
            waiting: BTreeMap::new(),
            told: (0, 0, 0),
            unused: None,
            leaving: false,
            // The table has a moment to know the origin first.
            sought: (now, 0),
            provided: false,
            repair: None,
            switch: None,
        }
    }

    /// What was sent to all children and borrowers ever, and to each that is fed now.
    fn forwarded(&mut self) -> (Volume, Vec<(PeerId, Volume)>) {
        let feeds = &self.feeds;
        let before = &mut self.sent_before;
        self.sent.retain(|child, sent| {
            let fed = feeds.keys().any(|(peer, _)| peer == child);
            // A feed that was told to end may still count.
            let kept = fed || Arc::strong_count(sent) > 1;
            *before = if kept { *before } else { before.plus(sent.volume()) };
            kept
        });
        let children: Vec<_> = self.sent.iter().map(|(child, sent)| (*child, sent.volume())).collect();
        (children.iter().fold(before.plus(self.lent.volume()), |sum, (_, volume)| sum.plus(*volume)), children)
    }

    /// What the parent had already when the stream from it opened.
    pub(super) fn replayed(&self, parent: &PeerId) -> Option<u64> {
        let begin = self.pulls.get(&(*parent, self.ticket_of(parent)?))?.begin?;
        Some(begin.newest - begin.from)
    }

    pub(super) fn note_begin(&mut self, parent: PeerId, ticket: u64, begin: Begin) {
        if let Some(pulling) = self.pulls.get_mut(&(parent, ticket)) {
            pulling.begin = Some(begin);
        }
    }

    /// The ticket under which objects are pulled from a peer.
    pub(super) fn ticket_of(&self, parent: &PeerId) -> Option<u64> {
        self.pulls.keys().rev().find(|(peer, _)| peer == parent).map(|(_, ticket)| *ticket)
    }
}

impl Drop for LocalTrack {
    fn drop(&mut self) {
        self.pulls.values().for_each(|pulling| pulling.task.abort());
        self.feeds.values().for_each(|feeding| feeding.task.abort());
        self.borrowers.iter().for_each(|(_, task)| task.abort());
    }
}

impl Core {
    fn local_track(&mut self, track: &TrackName) -> &mut LocalTrack {
        let now = Instant::now();
        self.next_tick.get_or_insert(now + TRACK_TICK);
        self.tracks.entry(track.clone()).or_insert_with(|| LocalTrack::new(track.clone(), now))
    }

    // --- Requests ----------------------------------------------------------------------------

    pub(super) fn publish(&mut self, track: TrackName, terms: Terms) -> Result<Publisher, NodeError> {
        let now = Instant::now();
        let former = self.tracks.get(&track).and_then(|local| local.published.as_ref());
        if former.is_some_and(|line| line.lock().end().is_some()) {
            // Nobody may have looked after the track since.
            self.mesh.end_publish(now, &track);
        }
        let epoch = self.mesh.publish(now, &track, terms).map_err(|error| node_error(error, &track))?;
        let signed = terms.integrity == Integrity::Signed;
        let new = if signed { Track::new_signing_origin } else { Track::new_origin };
        let line = Arc::new(Line::new(epoch, new(self.track_config, terms.mode)));
        let scope = self.scope(&track, epoch, self.mesh.me());
        let sealer = signed.then(|| Sealer::start(Arc::clone(&line), scope, Arc::clone(&self.keys)));
        let (me, table) = (self.mesh.me(), self.mesh.table());
        line.lock().set_awaited(table.iter_live().any(|row| row.peer != me));
        if self.mesh.is_awaited(&track, epoch) {
            line.lock().expect_child(now + HEARD);
        }
        let local = self.local_track(&track);
        local.shared.begin(now, &line);
        local.published = Some(Arc::clone(&line));
        (local.ended, local.leaving) = (None, false);
        self.next_tick = Some(now + TRACK_TICK);
        Ok(Publisher::new(track, line, sealer))
    }

    /// Whether a publication that has just ended here has reached everyone who waited for it: if the next one began before,
    /// they would follow that one, and never know of this.
    pub(super) fn is_through(&self, track: &TrackName) -> bool {
        let Some(local) = self.tracks.get(track) else { return true };
        let Some(line) = local.published.as_ref().filter(|line| line.lock().end().is_some()) else { return true };
        local.ended.is_some_and(|at| at.elapsed() >= THROUGH_MAX)
            || !self.mesh.is_awaited(track, line.epoch) && line.lock().is_read()
    }

    fn scope(&self, track: &TrackName, epoch: u64, origin: PeerId) -> Scope {
        Scope { mesh: self.mesh.config().mesh.clone(), track: track.clone(), epoch, origin }
    }

    pub(super) fn subscribe(&mut self, track: TrackName, from: From) -> Result<Subscriber, NodeError> {
        let now = Instant::now();
        // The place first: the tree may find a parent at once, and where the pull starts depends on it.
        let known = self.tracks.contains_key(&track);
        let published = inspect::has_origin(&self.mesh, &track);
        let shared = Arc::clone(&self.local_track(&track).shared);
        let place = shared.join(now, from, published);
        if let Err(error) = self.mesh.subscribe(now, &track) {
            shared.lock().epochs.part(now, place);
            if !known {
                self.tracks.remove(&track);
            }
            return Err(node_error(error, &track));
        }
        let local = self.local_track(&track);
        (local.unused, local.leaving) = (None, false);
        Ok(Subscriber::new(shared, place))
    }

    pub(super) fn close_tracks(&mut self) {
        for local in self.tracks.values() {
            local.shared.close(End::Shutdown);
            if let Some(line) = &local.published {
                line.shut();
            }
        }
    }

    pub(super) fn track_views(&mut self) -> Tracks {
        let mut views = inspect::tracks(&self.mesh);
        for view in &mut views.tracks {
            let local = view.track.parse().ok().and_then(|track: TrackName| self.tracks.get_mut(&track));
            let (Some(local), Some(here)) = (local, &mut view.here) else { continue };
            let (sent, _) = local.forwarded();
            (here.sent_objects, here.sent_bytes) = (sent.objects, sent.bytes);
            here.subscribers = local.shared.lock().epochs.subscribers();
            let Some(line) = local.shared.line() else { continue };
            let track = line.lock();
            here.mode = Some(if track.mode() == Mode::Live { "live" } else { "reliable" }.to_owned());
            let signed = track.integrity() == Integrity::Signed;
            here.integrity = Some(if signed { "signed" } else { "none" }.to_owned());
            (here.ring_oldest, here.ring_next) = (track.ring().oldest(), track.newest());
            here.ring_bytes = track.ring().bytes() as u64;
            let counters = track.counters();
            (here.objects, here.bytes) = (counters.objects, counters.bytes);
            (here.duplicates, here.missing) = (counters.duplicates, counters.missing);
        }
        views
    }

    // --- Time --------------------------------------------------------------------------------

    /// Looks after every track: tells the trees what the rings hold, ages the rings, notices what
    /// publishers and subscribers have dropped.
    pub(super) fn tend_tracks(&mut self, now: Instant) {
        let names: Vec<TrackName> = self.tracks.keys().cloned().collect();
        self.provide_next();
        self.share_memory();
        let mut quiet = true;
        for track in &names {
            quiet &= self.tend_track(now, track);
        }
        self.sample_traffic(now);
        self.tend_spares(now);
        self.next_tick = (!self.tracks.is_empty()).then(|| now + if quiet { QUIET_TICK } else { TRACK_TICK });
    }

    /// Lets the rings of all tracks keep as much as there is memory for them.
    fn share_memory(&mut self) {
        let bytes_max = self.track_config.ring.bytes_max;
        if self.tracks.len() * bytes_max <= RINGS_BYTES_MAX {
            self.shares = Shares::default();
        } else {
            let held = |line: Arc<Line>| {
                let track = line.lock();
                Holding { bytes: track.ring().bytes(), live: track.mode() == Mode::Live }
            };
            let holdings: Vec<Holding> =
                self.tracks.values().filter_map(|local| local.shared.line()).map(held).collect();
            self.shares = self.shares.next(&holdings, bytes_max, RINGS_BYTES_MAX);
        }
    }

    /// Whether gossip may not tell everybody of everybody: only then Kademlia is of use, and each question and each
    /// announcement costs messages to dozens of peers.
    fn is_wide(&self) -> bool {
        self.mesh.table().live_len() > self.mesh.config().gossip.table_rows_max / 2
    }

    /// Announces one of the tracks that this node publishes, if that is to be done: hundreds at once would drown others.
    fn provide_next(&mut self) {
        if self.is_wide()
            && let Some((track, local)) =
                self.tracks.iter_mut().find(|(_, local)| local.published.is_some() && !local.provided)
        {
            local.provided = self.host.provide(track_key(track));
        }
    }

    fn stop_providing(&mut self, track: &TrackName) {
        if self.tracks.get_mut(track).is_some_and(|local| std::mem::take(&mut local.provided)) {
            self.host.stop_providing(track_key(track));
        }
    }

    /// Returns whether nothing happens on it: nothing has come or gone, and nobody is waited for.
    fn tend_track(&mut self, now: Instant, track: &TrackName) -> bool {
        let Some(local) = self.tracks.get_mut(track) else {
            return true;
        };
        for ((child, _), feeding) in &local.feeds {
            let silence = self.mesh.links().link(child).and_then(|link| link.unanswered_for(now));
            feeding.tend(silence.is_some_and(|silence| silence >= self.track_config.hold));
        }
        let (mut finished, mut quiet) = (false, local.repair.is_none());
        let age = local.shared.lock().epochs.age(now);
        if let Some(line) = local.shared.line() {
            let mut state = line.lock();
            finished = state.end().is_some();
            local.switch = state.take_switch().or(local.switch);
            let share = self.shares.of(state.mode() == Mode::Live);
            state.set_share(share);
            let mut news = state.handle_timeout(now);
            if state.is_awaited() {
                let awaited = match age {
                    Some(age) if age < YOUNG => age < HEARD || self.mesh.is_awaited(track, line.epoch),
                    _ => false,
                };
                state.set_awaited(awaited);
                (news, quiet) = (news || !awaited, quiet && !awaited);
            }
            let bounds = (line.epoch, state.ring().oldest(), state.newest());
            quiet &= local.told == bounds && state.acked() >= state.newest();
            let trial = self.mesh.tree(track).is_some_and(Tree::on_trial);
            let brought: Vec<_> = if trial { state.brought().collect() } else { Vec::new() };
            drop(state);
            if news {
                line.announce(now);
                line.acks.ring();
            }
            for (ticket, next) in brought {
                self.mesh.handle_input(now, mesh::Input::Brought { track: track.clone(), ticket, next });
            }
            // The ring of the epoch before says nothing about the one that the tree looks for now.
            let followed =
                self.mesh.tree(track).and_then(Tree::source).is_some_and(|source| source.epoch == line.epoch);
            if followed && std::mem::replace(&mut local.told, bounds) != bounds {
                let (_, oldest, next) = bounds;
                self.mesh.handle_input(now, mesh::Input::Ring { track: track.clone(), oldest, next });
            }
        }
        self.tend_loans(track);
        self.report_forwarded(now, track);
        self.report_repair(track);
        self.yield_if_overtaken(now, track);
        self.close_if_done(now, track, finished);
        let (lost, wide) = (!inspect::has_origin(&self.mesh, track), self.is_wide());
        if let Some(local) = self.tracks.get_mut(track) {
            let (last, times) = local.sought;
            if !lost {
                local.sought.1 = 0;
            } else if wide && now.saturating_duration_since(last) >= SEEK_INTERVAL * (1 << times.min(6)) {
                local.sought = (now, times + 1);
                self.host.find_providers(track_key(track));
            }
            let known = local.shared.line().is_some();
            local.shared.set_origin_lost(lost && known && local.published.is_none() && !finished);
        }
        quiet
    }

    fn report_forwarded(&mut self, now: Instant, track: &TrackName) {
        let due = |local: &&mut LocalTrack| now.saturating_duration_since(local.reported) >= REPORT_INTERVAL;
        if let Some(local) = self.tracks.get_mut(track).filter(due) {
            local.reported = now;
            let (total, children) = local.forwarded();
            self.mesh.handle_input(now, mesh::Input::Forwarded { track: track.clone(), total, children });
        }
    }

    fn report_repair(&mut self, track: &TrackName) {
        let Some(local) = self.tracks.get_mut(track) else {
            return;
        };
        if let Some(switch) = local.switch
            && let Some((parent, _)) = local.pulls.keys().find(|(_, ticket)| *ticket == switch.ticket)
        {
            self.repairs.flows(track, *parent, switch.gap);
        }
        let matches = |repair: &mut Repair| local.switch.is_some_and(|switch| switch.ticket == repair.ticket);
        if let Some(repair) = local.repair.take_if(matches)
            && let Some(switch) = local.switch.take()
        {
            self.emit(Event::Repaired {
                track: track.to_string(),
                reason: repair.reason,
                gap_ms: ms(switch.gap),
                attach_ms: ms(repair.attach),
            });
        }
    }

    /// Of two origins the greater is followed by everyone; the other one's publisher is told, and its
    /// node takes part like any other.
    fn yield_if_overtaken(&mut self, now: Instant, track: &TrackName) {
        let Some(local) = self.tracks.get_mut(track).filter(|local| local.published.is_some()) else {
            return;
        };
        if !self.mesh.is_overtaken(track) {
            return;
        }
        if let Some(line) = local.published.take() {
            line.take_over();
        }
        local.leaving = true;
        self.stop_providing(track);
        self.mesh.end_publish(now, track);
        self.mesh.unsubscribe(now, track);
    }

    fn close_if_done(&mut self, now: Instant, track: &TrackName, finished: bool) {
        let Some(local) = self.tracks.get_mut(track).filter(|local| !local.leaving) else {
            return;
        };
        let fed = !local.feeds.is_empty();
        let done = if local.published.is_some() {
            if finished && local.ended.is_none() {
                local.ended = Some(now);
                self.mesh.end_publish(now, track);
            }
            let served = |at: Instant| now.saturating_duration_since(at) >= ENDED_LINGER;
            self.tracks.get(track).and_then(|local| local.ended).is_some_and(served) && !fed
        } else if self.mesh.is_volunteer(track) {
            // The tree knows when nobody needs it.
            false
        } else if local.shared.lock().epochs.subscribers() == 0 {
            let since = *local.unused.get_or_insert(now);
            // The leaves of an ended track go first, so that nobody has to look for a new parent.
            !(finished && fed && now.saturating_duration_since(since) < LINGER)
        } else {
            local.unused = None;
            false
        };
        if done && let Some(local) = self.tracks.get_mut(track) {
            local.leaving = true;
            local.published = None;
            self.stop_providing(track);
            self.mesh.unsubscribe(now, track);
        }
    }

    /// The tree has let go of a track.
    pub(super) fn on_track_closed(&mut self, track: &TrackName) {
        let Some(local) = self.tracks.get(track) else {
            return;
        };
        let wanted = local.shared.lock().epochs.subscribers() > 0;
        if wanted && self.mesh.subscribe(Instant::now(), track).is_ok() {
            self.local_track(track).leaving = false;
        } else if let Some(local) = self.tracks.remove(track) {
            local.shared.close(End::Shutdown);
        }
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

/// Under which Kademlia key the providers of a track are found.
fn track_key(track: &TrackName) -> [u8; 32] {
    *blake3::hash(track.as_str().as_bytes()).as_bytes()
}
