//! What the program does between its machine and the data streams: a host's tracks, and time.

mod connections;
mod feeds;
mod followers;
mod history;
mod line;
mod partings;
mod publications;
mod pulls;
mod resumable;
mod subscriptions;
mod traffic;

use std::{collections::BTreeMap, ops::Bound, time::Instant};

use banyan_gossip::TrackName;
use banyan_proto::{
    mesh::{Input, OrphanWatch},
    relay::{Epochs, Opening, epochs::SubscriberId, history::Follow},
};

pub(crate) use self::{connections::DataConnections, resumable::Resumption};
use self::{
    feeds::Feeding, history::History, line::Line, pulls::Pulling, subscriptions::Subscription, traffic::Sampled,
};
use crate::{
    conn::{ConnId, Use},
    host::Arrival,
    queue::{MS, Nanos},
    world::{Event, World},
};

/// A track in which a host has a part.
#[derive(Debug, Default)]
pub(crate) struct LocalTrack {
    epochs: Epochs<Line>,
    subscription: Option<Subscription>,
    followers: BTreeMap<SubscriberId, Follow<Line>>,
    history: History,
    published: bool,
    /// Whether the host has had a follower, or has been an heir. It then gives the track up as soon as it is not needed.
    leaves_if_unneeded: bool,
    /// Whether the own publication began on an earlier process.
    is_resumed: bool,
    /// When the own publication ended.
    ended: Option<Instant>,
    /// When the own publication began, as long as its first objects are kept for followers that are on their way.
    awaited_since: Option<Nanos>,
    pulls: BTreeMap<(u32, u64), Pulling>,
    partings: Vec<partings::Parting>,
    feeds: BTreeMap<(u32, u64), Feeding>,
    /// Streams of children that the tree has not judged yet.
    waiting: BTreeMap<(u32, u64), (ConnId, Opening)>,
    orphan_watch: OrphanWatch,
    told: (u64, u64, u64, bool),
    sampled: Sampled,
    /// When the mesh was last told what was forwarded.
    reported: Nanos,
}

/// How often tracks are looked after.
const TICK: Nanos = 50 * MS;
/// The same while nothing happens on any track, where computing costs time.
const QUIET_TICK: Nanos = 200 * MS;

impl LocalTrack {
    /// Stops being the origin, and stays a member for what is kept.
    fn give_way(&mut self, now: Instant) {
        self.published = false;
        self.history.replica.take_charge(now, &self.epochs);
    }

    /// Whether nothing has come or gone since the last tick, and nobody is waited for.
    fn is_quiet(&self) -> bool {
        self.epochs.buffer().is_none_or(|line| {
            let (oldest, next, is_partial) = line.bounds();
            let track = line.lock();
            self.told == (line.epoch, oldest, next, is_partial) && track.has_consumed(next) && !track.is_awaited()
        })
    }
}

impl World {
    fn track(&mut self, host: u32, track: &TrackName) -> Option<&mut LocalTrack> {
        self.process(host)?.tracks.get_mut(track)
    }

    /// The tracks of a host that a stream may belong to: one, or all if the stream is closed and forgotten.
    fn tracks_of(&self, host: u32, conn: ConnId) -> impl Iterator<Item = (&TrackName, &LocalTrack)> {
        let bound = match self.conns.get(conn).map(|conn| &conn.what) {
            Some(Use::Data { track, .. }) => Bound::Included(track),
            _ => Bound::Unbounded,
        };
        self.hosts[host as usize]
            .process
            .iter()
            .flat_map(move |process| process.tracks.range::<TrackName, _>((bound, bound)))
    }

    fn local(&mut self, host: u32, track: &TrackName) {
        let (now, life) = (self.now, self.hosts[host as usize].life);
        let Some(process) = self.process(host) else {
            return;
        };
        process.tracks.entry(track.clone()).or_default();
        if process.tick_due.is_none() {
            process.tick_due = Some(now + TICK);
            self.queue.push(now + TICK, Event::Arrive { host, life, arrival: Arrival::Tick });
        }
    }

    /// The track of a host has something new: whoever reads it gets it.
    pub(crate) fn stir(&mut self, host: u32, track: &TrackName) {
        self.read_locally(host, track);
        let Some(local) = self.track(host, track) else {
            return;
        };
        for conn in local.feeds.values().map(|feeding| feeding.conn).collect::<Vec<_>>() {
            self.pump(host, conn);
        }
        self.poll_acks(host, track);
    }

    pub(crate) fn on_stream_closed(&mut self, host: u32, conn: ConnId) {
        if let Some((track, key)) = self.pull_of(host, conn) {
            self.end_pull(host, &track, key);
        } else if let Some((track, key)) = self.feed_of(host, conn) {
            self.end_feed(host, &track, key, true);
            let peer = self.peer(key.0);
            self.input(host, Input::Tree(track, banyan_tree::Input::ChildClosed { peer, ticket: key.1 }));
        } else {
            self.on_kept_stream_closed(host, conn);
        }
    }

    pub(crate) fn on_tick(&mut self, host: u32) {
        let (now, life, costs) = (self.now, self.hosts[host as usize].life, self.costs);
        let Some(process) = self.process(host) else {
            return;
        };
        let tracks: Vec<TrackName> = process.tracks.keys().cloned().collect();
        process.tick_due = None;
        if !tracks.is_empty() {
            let is_slow =
                |(track, local): (_, &LocalTrack)| local.is_quiet() || process.mesh.is_slow_in_large_mesh(track);
            let pause = if costs && process.tracks.iter().all(is_slow) { QUIET_TICK } else { TICK };
            process.tick_due = Some(now + pause);
            self.queue.push(now + pause, Event::Arrive { host, life, arrival: Arrival::Tick });
        }
        for track in tracks {
            self.tend_awaited(host, &track);
            self.tend(host, &track);
            self.lapse_claims(host, &track);
            self.tend_history(host, &track);
            self.tend_ended(host, &track);
            self.leave_if_unneeded(host, &track);
            self.poll_partings(host, &track);
            if costs {
                self.report_forwarded(host, track);
            }
        }
        self.leave_if_handed_over(host);
        self.sample_traffic(host);
        if costs {
            self.tend_connections(host);
        }
    }

    fn tend(&mut self, host: u32, track: &TrackName) {
        let now = self.instant();
        let Some(process) = self.process(host) else {
            return;
        };
        let followed = process.mesh.tree(track).and_then(banyan_tree::Tree::source).map(|source| source.epoch);
        let overtaken = process.mesh.is_overtaken(track);
        let trial = process.mesh.tree(track).is_some_and(banyan_tree::Tree::on_trial);
        let Some(local) = process.tracks.get_mut(track) else {
            return;
        };
        if let Some(line) = local.epochs.buffer() {
            let mut news = local.orphan_watch.update(now, &process.mesh, track, line.epoch, &mut line.lock());
            news |= line.lock().handle_timeout(now);
            let (epoch, (oldest, next, is_partial)) = (line.epoch, line.bounds());
            let brought: Vec<_> = if trial { line.lock().stream_ends().collect() } else { Vec::new() };
            let bounds = (epoch, oldest, next, is_partial);
            // The ring of the epoch before says nothing about the one that the tree looks for now.
            if followed == Some(epoch) && std::mem::replace(&mut local.told, bounds) != bounds {
                self.input(host, Input::Tree(track.clone(), banyan_tree::Input::Ring { oldest, next }));
                if is_partial && let Some(process) = self.process(host) {
                    process.mesh.handle_input(now, Input::Tree(track.clone(), banyan_tree::Input::NewestIsPartial));
                }
            }
            for (ticket, next) in brought {
                self.input(host, Input::Tree(track.clone(), banyan_tree::Input::Delivered { ticket, next }));
            }
            if news {
                self.stir(host, track);
            }
        }
        if let Some(local) = self.track(host, track)
            && local.published
            && (overtaken || local.ended.is_none() && local.epochs.has_successor())
        {
            // Of two origins the greater is followed by everyone.
            local.give_way(now);
            self.with_mesh(host, |mesh, now| {
                mesh.end_publish(now, track);
                mesh.unsubscribe(now, track);
            });
        }
    }

    pub(crate) fn on_track_closed(&mut self, host: u32, track: &TrackName) {
        if self.is_needed(host, track) {
            let now = self.instant();
            if let Some(process) = self.process(host) {
                // A node that is leaving takes part in nothing any more.
                let _ = process.mesh.subscribe(now, track);
            }
        } else if let Some(local) = self.process(host).and_then(|process| process.tracks.remove(track)) {
            let partings = local.partings.into_iter().map(|parting| parting.conn);
            for conn in partings.chain(local.history.into_conns()) {
                self.close_end(conn, host);
            }
        }
    }
}
