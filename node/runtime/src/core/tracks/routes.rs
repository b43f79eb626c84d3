//! The data streams of tracks: from parents, and to children.
//!
//! A *pull* receives a track from a parent, and a *feed* sends it to a child. A *ticket* is the number that a parent issues
//! when it accepts a child. An *epoch* is the number of a publication (one run of a track's publisher). A child's *claim* makes
//! its parent keep the objects of a reliable track that the child has not acknowledged. A track is *light* if it sends less
//! than 16 kB/s to each child, and otherwise *heavy*.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, TrackName};
use banyan_proto::{
    mesh,
    relay::{Begin, Integrity, Opening, Terms, epochs, track::ReaderId},
};
use banyan_system::logging;
use banyan_transport::host::{Multiaddr, Stream};
use banyan_tree::Tree;
use tokio::{
    sync::oneshot,
    task::{self, AbortHandle},
    time::timeout,
};

use super::{
    super::{Core, CoreQueue},
    StreamKey,
};
use crate::data::{
    buffer::{SharedTrack, TrackBuffer},
    feed::{self, Child},
    pull::{self, PullEvents, Wanted},
};

/// The timeout for opening the data stream to a new parent.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The publication to request from a parent.
#[derive(Debug, Clone, Copy)]
pub(in crate::core) struct Publication {
    pub(in crate::core) epoch: u64,
    pub(in crate::core) origin: PeerId,
    pub(in crate::core) terms: Terms,
    pub(in crate::core) depth: u8,
}

/// A stream to a child.
#[derive(Debug)]
pub(super) struct Feeding {
    pub(super) task: AbortHandle,
    buffer: Arc<TrackBuffer>,
    reader: ReaderId,
    /// Whether the child is on another machine.
    pub(super) remote: bool,
    /// The total bytes written to the child's connections at the last traffic sample.
    pub(super) written: u64,
    /// The total time for which the child's connections had been blocked, as of the last traffic sample.
    pub(super) blocked: Duration,
    /// Whether the child gets only the bandwidth that the other children do not use.
    pub(super) deferred: bool,
}

impl Feeding {
    /// Returns `(lag, maximum lag)`. The child's lag is the age of the next object to send to it. The maximum is the age
    /// of the ring's oldest object, or `None` on a reliable track.
    pub(super) fn behind(&self, now: Instant) -> (Duration, Option<Duration>) {
        let track = self.buffer.lock();
        (track.behind(now, self.reader), track.reach(now))
    }

    /// Suspends (`lapsed`) or restores the child's claim, so that an unresponsive child delays the others no longer than
    /// a lost child would.
    pub(super) fn set_lapsed(&self, lapsed: bool) {
        self.buffer.acking(|track| track.set_lapsed(self.reader, lapsed));
    }
}

/// A stream from a parent.
#[derive(Debug)]
pub(super) struct Pulling {
    pub(super) task: AbortHandle,
    /// Tells the pull task to leave the parent. The task releases its claim once all objects below the sent id are consumed.
    leave: oneshot::Sender<Option<u64>>,
    /// Where the stream began, once it is open.
    pub(super) begin: Option<Begin>,
    publication: Publication,
    /// Whether the stream uses the link's connection.
    on_link: bool,
    /// Whether a new stream would use a better network path.
    outdated: bool,
    /// The old stream, on another connection, that this stream replaces. The old stream ends once this stream is open.
    pub(super) replaced: Option<Box<Self>>,
}

impl Pulling {
    pub(super) fn abort(&self) {
        self.task.abort();
        self.replaced.iter().for_each(|replaced| replaced.abort());
    }
}

impl Core {
    // --- Pulling from parents ----------------------------------------------------------------

    /// Opens the stream from a parent. `age` is the publication's age, if the parent has told it.
    pub(in crate::core) fn open_pull(
        &mut self,
        track: TrackName,
        parent: PeerId,
        ticket: u64,
        publication: Publication,
        age: Duration,
    ) {
        let Publication { epoch, origin, .. } = publication;
        let ended = self.mesh.table().live(&origin).and_then(|row| row.tracks.get(&track));
        let ended = ended.is_some_and(|entry| entry.role == Role::Ended && entry.epoch == epoch);
        // `may_skip_beginning` reads the whole table, and matters only for a young publication.
        let skips_beginning = age < epochs::YOUNG && self.mesh.may_skip_beginning(&track, epoch);
        let may_fetch = publication.terms.integrity == Integrity::None;
        let mut state = self.local_track(&track).shared.lock();
        state.epochs.set_may_fetch(may_fetch);
        state.epochs.follow(Instant::now(), epochs::Publication { epoch, age, ended });
        state.epochs.set_skips_beginning(skips_beginning);
        drop(state);
        let on_link = self.mesh.is_light_in_large_mesh(&track);
        self.spawn_pull(&track, (parent, ticket), publication, on_link);
    }

    /// Moves the streams of a heavy `track` from links to data connections, where they cannot delay heartbeats.
    pub(super) fn move_pulls_off_links(&mut self, track: &TrackName) {
        let pulls = self.tracks.get(track).into_iter().flat_map(|local| &local.pulls);
        let open = pulls.filter(|(_, pulling)| pulling.on_link && pulling.begin.is_some());
        for (key, publication) in open.map(|(key, pulling)| (*key, pulling.publication)).collect::<Vec<_>>() {
            self.spawn_pull(track, key, publication, false);
        }
    }

    /// The peers that this node pulls tracks from over data connections.
    pub(in crate::core) fn parents(&self) -> impl Iterator<Item = PeerId> {
        let pulls = self.tracks.values().flat_map(|local| &local.pulls);
        pulls.filter(|(_, pulling)| !pulling.on_link).map(|((parent, _), _)| *parent)
    }

    /// Marks the streams from `parent` as outdated, so that [`Self::move_pulls`] reopens them on a better network path.
    pub(in crate::core) fn outdate_pulls(&mut self, parent: &PeerId) {
        let pulls = self.tracks.values_mut().flat_map(|local| &mut local.pulls);
        pulls.filter(|((peer, _), _)| peer == parent).for_each(|(_, pulling)| pulling.outdated = !pulling.on_link);
    }

    /// Reopens the outdated streams from parents on a better network path. Skips streams that are still opening.
    pub(in crate::core) fn move_pulls(&mut self) {
        let pulls = self.tracks.iter().flat_map(|(track, local)| local.pulls.iter().map(move |pull| (track, pull)));
        let due =
            pulls.filter(|(_, (_, pulling))| pulling.outdated && pulling.begin.is_some() && pulling.replaced.is_none());
        let due: Vec<_> = due.map(|(track, (key, pulling))| (track.clone(), *key, pulling.publication)).collect();
        for (track, key, publication) in due {
            self.spawn_pull(&track, key, publication, false);
        }
    }

    fn spawn_pull(&mut self, track: &TrackName, (parent, ticket): StreamKey, publication: Publication, on_link: bool) {
        let Publication { epoch, origin, terms, depth } = publication;
        let scope = self.scope(track, epoch, origin);
        let wanted = Wanted { ticket, scope, terms, depth, keys: Arc::clone(&self.keys) };
        // With an empty list of addresses, the host dials no data connection and falls back to the link's connection.
        let addresses = if on_link { Vec::new() } else { self.addresses_of(&parent) };
        let spare = self.spares.take(&parent);
        let activity = self.links.get(&parent).map(|link| Arc::clone(&link.activity)).unwrap_or_default();
        let (host, tasks, config) = (self.host.clone(), self.tasks.clone(), self.track_config);
        let local = self.local_track(track);
        let shared = Arc::clone(&local.shared);
        let (name, (leave, left)) = (track.clone(), oneshot::channel());
        let task = banyan_system::spawn(async move {
            let report = Report { tasks: tasks.clone(), shared: Arc::clone(&shared), epoch, peer: parent, ticket };
            let open = async {
                match spare {
                    Some(stream) => Ok(stream),
                    None => host.open_data(parent, addresses).await,
                }
            };
            let reason = match timeout(OPEN_TIMEOUT, open).await {
                Ok(Ok(mut stream)) => {
                    stream.drive();
                    let error = pull::pull(shared, config, wanted, stream, activity, left, report).await;
                    if error.is_lie() {
                        let input = mesh::Input::ParentForged { track: name.clone(), peer: parent };
                        tasks.post(|core| core.mesh.handle_input(Instant::now(), input)).await;
                    }
                    error.to_string()
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "opening the data stream timed out".to_owned(),
            };
            let task = task::id();
            tasks.post(move |core| core.on_pull_ended(name, (parent, ticket), task, reason)).await;
        });
        let replaced = local.pulls.remove(&(parent, ticket)).map(Box::new);
        let task = task.abort_handle();
        let begin = replaced.as_ref().and_then(|replaced| replaced.begin);
        let pulling = Pulling { task, leave, begin, publication, on_link, outdated: false, replaced };
        local.pulls.insert((parent, ticket), pulling);
    }

    pub(in crate::core) fn addresses_of(&self, peer: &PeerId) -> Vec<Multiaddr> {
        let row = self.mesh.table().row(peer);
        row.into_iter().flat_map(|row| &row.addresses).filter_map(|address| address.parse().ok()).collect()
    }

    /// Ends the stream from `parent`. If `owed`, the parent keeps this node's claim; otherwise the claim is released.
    pub(in crate::core) fn close_pull(&mut self, track: &TrackName, parent: PeerId, ticket: u64, owed: bool) {
        let Some(local) = self.tracks.get_mut(track) else { return };
        match local.pulls.remove(&(parent, ticket)) {
            Some(pulling) if owed => pulling.abort(),
            // The new parent may no longer have the objects from before this node joined it. So keep the claim at the old
            // parent until those objects are consumed.
            Some(pulling) => {
                let begun = local.pulls.values().filter_map(|other| other.begin);
                // An error means that the pull task has already ended.
                let _ = pulling.leave.send(begun.map(|begin| begin.newest).max());
            }
            None => {}
        }
    }

    /// Handles the first frame of the stream from the parent `peer`.
    fn on_pull_opened(&mut self, track: &TrackName, (peer, ticket): StreamKey, begin: Begin) {
        if let Some(pulling) = self.tracks.get_mut(track).and_then(|local| local.pulls.get_mut(&(peer, ticket))) {
            pulling.begin = Some(begin);
            pulling.replaced = None;
        }
        let now = Instant::now();
        self.mesh
            .handle_input(now, mesh::Input::Tree(track.clone(), banyan_tree::Input::ParentOpened { peer, ticket }));
        // Peers may ask to become children at once, so the tree must know where the ring begins.
        self.maintain_track(now, track);
    }

    fn on_pull_ended(&mut self, track: TrackName, key: StreamKey, task: task::Id, reason: String) {
        let Some(local) = self.tracks.get_mut(&track) else { return };
        if local.pulls.get(&key).is_some_and(|pulling| pulling.task.id() == task) {
            local.pulls.remove(&key);
            let (peer, ticket) = key;
            logging::debug!(%track, parent = %peer, reason, "the stream from the parent ended");
            let input = mesh::Input::Tree(track, banyan_tree::Input::ParentClosed { peer, ticket });
            self.mesh.handle_input(Instant::now(), input);
        }
    }

    // --- Feeding children --------------------------------------------------------------------

    pub(in crate::core) fn on_child_opening(&mut self, peer: PeerId, stream: Stream, opening: Opening) {
        let Some(ticket) = opening.ticket else {
            return self.on_fetch_opening(peer, stream, opening);
        };
        let track = opening.track.clone();
        let Some(local) = self.tracks.get_mut(&track) else {
            return;
        };
        if local.waiting.contains_key(&(peer, ticket)) {
            return;
        }
        local.waiting.insert((peer, ticket), (stream, opening));
        if local.feeds.contains_key(&(peer, ticket)) {
            // The child is moving its stream to another connection. The tree need not be told.
            return self.serve(track, peer, ticket);
        }
        self.mesh
            .handle_input(Instant::now(), mesh::Input::Tree(track, banyan_tree::Input::ChildOpened { peer, ticket }));
    }

    /// Starts feeding `child` on the stream that it has opened with `ticket`.
    pub(in crate::core) fn serve(&mut self, track: TrackName, child: PeerId, ticket: u64) {
        let link = self.links.get(&child);
        let activity = link.map(|link| Arc::clone(&link.activity)).unwrap_or_default();
        let owner = link.map(|link| (child, link.instance()));
        let tasks = self.tasks.clone();
        let pace = self.bulk_pace.clone();
        let levels = self.mesh.tree(&track).map_or(0, Tree::height);
        let local = self.local_track(&track);
        let waiting = local.waiting.remove(&(child, ticket));
        let buffer = local.shared.buffer();
        let (Some((mut stream, opening)), Some(buffer)) = (waiting, buffer) else {
            self.mesh.handle_input(
                Instant::now(),
                mesh::Input::Tree(track, banyan_tree::Input::ChildClosed { peer: child, ticket }),
            );
            return;
        };
        if opening.epoch != buffer.epoch {
            logging::debug!(%track, %child, opening.epoch, ours = buffer.epoch, "the child follows another epoch");
            self.mesh.handle_input(
                Instant::now(),
                mesh::Input::Tree(track, banyan_tree::Input::ChildClosed { peer: child, ticket }),
            );
            return;
        }
        let sent = Arc::clone(local.sent.entry(child).or_default());
        let (remote, written) = (!stream.is_same_machine(), sent.written());
        let blocked = sent.blocked.total(Instant::now());
        stream.drive();
        let fed = Child::new(Arc::clone(&buffer), owner, &opening);
        let reader = fed.reader();
        let task = banyan_system::spawn(async move {
            let reason = feed::feed(fed, stream, activity, sent, pace, remote).await.to_string();
            let task = task::id();
            tasks.post(move |core| core.on_feed_ended(track, (child, ticket), task, &reason)).await;
        });
        let replaced = local.feeds.remove(&(child, ticket)).inspect(|replaced| replaced.task.abort());
        let (task, deferred) = (task.abort_handle(), replaced.is_some_and(|replaced| replaced.deferred));
        buffer.lock().set_deferred(reader, deferred);
        let feeding = Feeding { task, buffer: Arc::clone(&buffer), reader, remote, written, blocked, deferred };
        local.feeds.insert((child, ticket), feeding);
        buffer.lock().set_path(local.has_remote_child(), levels);
        // The publisher may have waited for its first child.
        buffer.acks.notify();
    }

    /// Sets whether a child is deferred. On a live track, a deferred child is sent nothing while another child is behind.
    pub(in crate::core) fn defer_child(&mut self, track: &TrackName, child: PeerId, ticket: u64, deferred: bool) {
        let feeding = self.tracks.get_mut(track).and_then(|local| local.feeds.get_mut(&(child, ticket)));
        if let Some(feeding) = feeding {
            feeding.deferred = deferred;
            feeding.buffer.lock().set_deferred(feeding.reader, deferred);
            feeding.buffer.announce(Instant::now());
        }
    }

    pub(in crate::core) fn drop_child(&mut self, track: &TrackName, child: PeerId, ticket: u64) {
        if let Some(local) = self.tracks.get_mut(track) {
            local.waiting.remove(&(child, ticket));
            if let Some(feeding) = local.feeds.remove(&(child, ticket)) {
                feeding.task.abort();
            }
        }
    }

    fn on_feed_ended(&mut self, track: TrackName, key: StreamKey, task: task::Id, reason: &str) {
        let Some(local) = self.tracks.get_mut(&track) else { return };
        if local.feeds.get(&key).is_some_and(|feeding| feeding.task.id() == task) {
            local.feeds.remove(&key);
            let (peer, ticket) = key;
            logging::debug!(%track, child = %peer, reason, "the stream to the child ended");
            self.mesh.handle_input(
                Instant::now(),
                mesh::Input::Tree(track, banyan_tree::Input::ChildClosed { peer, ticket }),
            );
        }
    }
}

/// A report from a pull task to the core task.
struct Report {
    tasks: CoreQueue,
    shared: Arc<SharedTrack>,
    epoch: u64,
    peer: PeerId,
    ticket: u64,
}

impl PullEvents for Report {
    async fn opened(&mut self, begin: Begin) {
        let (track, key) = (self.shared.name.clone(), (self.peer, self.ticket));
        self.tasks.post(move |core| core.on_pull_opened(&track, key, begin)).await;
    }

    fn gap(&mut self, from: u64, to: u64) {
        self.shared.note_gap(self.epoch, from, to);
        // This call only adds to the log of repairs, and may be dropped.
        let track = self.shared.name.clone();
        let _ = self.tasks.0.try_send(Box::new(move |core| core.repairs.missing(Instant::now(), &track, to - from)));
    }
}
