//! Feeds: what goes to children.

use banyan_gossip::{PeerId, TrackName};
use banyan_proto::{
    mesh::{Input, offload::Volume},
    relay::{Feed, Frame, Opening, TrackConfig, take_ack},
};

use super::{Line, LocalTrack, traffic::Stopwatch};
use crate::{
    conn::{ConnId, Packet},
    world::World,
};

#[derive(Debug)]
pub(super) struct Feeding {
    pub(super) conn: ConnId,
    pub(super) line: Line,
    pub(super) feed: Feed,
    /// Bytes given to the connection since traffic was last sampled.
    pub(super) given: u64,
    /// All that the child was sent; each chunk counts as an object.
    pub(super) sent: Volume,
    /// Runs while the connection takes no more, or the child must acknowledge first.
    pub(super) blocked: Stopwatch,
    pub(super) is_deferred: bool,
}

/// Bytes that are sent in one go. They arrive together, as a record of TLS does.
const BATCH_BYTES: usize = 16 * 1024;

impl World {
    pub(crate) fn on_opening(&mut self, host: u32, other: u32, conn: ConnId, bytes: &[u8]) {
        self.charge_stream(host);
        let linked = self.process(host).is_some_and(|process| process.links.contains_key(&other));
        let Some(opening) = Opening::decode(bytes).ok().filter(|_| linked) else {
            return self.close_end(conn, host);
        };
        let Some(ticket) = opening.ticket else {
            if self.on_fetch_opening(host, other, conn, &opening).is_none() {
                self.close_end(conn, host);
            }
            return;
        };
        let track = opening.track.clone();
        let key = (other, ticket);
        let fresh = |local: &&mut LocalTrack| !local.feeds.contains_key(&key) && !local.waiting.contains_key(&key);
        let Some(local) = self.track(host, &track).filter(fresh) else {
            return self.close_end(conn, host);
        };
        local.waiting.insert(key, (conn, opening));
        let peer = self.peer(other);
        self.input(host, Input::Tree(track, banyan_tree::Input::ChildOpened { peer, ticket }));
    }

    pub(crate) fn serve(&mut self, host: u32, track: &TrackName, child: &PeerId, ticket: u64) {
        let (now, Some(other)) = (self.instant(), self.host_of(child)) else {
            return;
        };
        let key = (other, ticket);
        let link = self.process(host).and_then(|process| process.links.get(&other).copied());
        let levels = self.mesh(host).and_then(|mesh| mesh.tree(track)).map_or(0, banyan_tree::Tree::height);
        let Some(local) = self.track(host, track) else {
            return;
        };
        let waiting = local.waiting.remove(&key);
        let line = local.epochs.buffer().cloned();
        let matching = waiting.as_ref().zip(line).filter(|((_, opening), line)| opening.epoch == line.epoch);
        if let Some(((conn, opening), line)) = matching {
            let (conn, feed) = (*conn, Feed::answer(now, &mut line.lock(), opening));
            line.lock().set_path(true, levels);
            if let Some(link) = link {
                line.lock().set_owner(feed.reader(), (*child, link.session.instance));
            }
            let (sent, blocked) = Default::default();
            local.feeds.insert(key, Feeding { conn, line, feed, given: 0, sent, blocked, is_deferred: false });
            return self.pump(host, conn);
        }
        if let Some((conn, _)) = waiting {
            self.close_end(conn, host);
        }
        self.input(host, Input::Tree(track.clone(), banyan_tree::Input::ChildClosed { peer: *child, ticket }));
    }

    pub(crate) fn defer_child(&mut self, host: u32, track: &TrackName, child: &PeerId, ticket: u64, deferred: bool) {
        let key = self.host_of(child).map(|other| (other, ticket));
        if let Some(feeding) = key.and_then(|key| self.track(host, track)?.feeds.get_mut(&key)) {
            feeding.is_deferred = deferred;
            feeding.line.lock().set_deferred(feeding.feed.reader(), deferred);
        }
    }

    /// A child that does not answer holds nobody up for longer than one that is gone.
    pub(super) fn lapse_claims(&mut self, host: u32, track: &TrackName) -> Option<()> {
        let (process, now) = (self.hosts[host as usize].process.as_ref()?, self.instant());
        let mut any = false;
        for ((child, _), feeding) in &process.tracks.get(track)?.feeds {
            let silence = process.mesh.links().link(&self.peer(*child)).and_then(|link| link.unanswered_for(now));
            let lapsed = silence.is_some_and(|silence| silence >= TrackConfig::default().hold);
            feeding.line.lock().set_lapsed(feeding.feed.reader(), lapsed);
            any |= lapsed;
        }
        any.then(|| self.poll_acks(host, track))
    }

    pub(crate) fn drop_child(&mut self, host: u32, track: &TrackName, child: &PeerId, ticket: u64) {
        let Some(other) = self.host_of(child) else {
            return;
        };
        let key = (other, ticket);
        let waiting = self.track(host, track).and_then(|local| local.waiting.remove(&key));
        if let Some((conn, _)) = waiting {
            self.close_end(conn, host);
        }
        self.end_feed(host, track, key, true);
    }

    /// Ends a feed, whose claim stays for a while if the child is `owed` objects. Returns whether there was one.
    pub(super) fn end_feed(&mut self, host: u32, track: &TrackName, key: (u32, u64), owed: bool) -> bool {
        let now = self.instant();
        let Some(local) = self.track(host, track) else {
            return false;
        };
        let Some(feeding) = local.feeds.remove(&key) else {
            return false;
        };
        feeding.line.lock().close_reader(now, feeding.feed.reader(), owed);
        self.close_end(feeding.conn, host);
        self.poll_acks(host, track);
        true
    }

    pub(crate) fn on_ack(&mut self, host: u32, conn: ConnId, frame: Frame) {
        let now = self.instant();
        let Some((track, key)) = self.feed_of(host, conn) else {
            return;
        };
        let (peer, at) = (self.peer(key.0), self.instant());
        self.input(host, Input::Heard { peer, at, times: 1 });
        if matches!(frame, Frame::Leave) {
            self.end_feed(host, &track, key, false);
            return self.input(host, Input::Tree(track, banyan_tree::Input::ChildClosed { peer, ticket: key.1 }));
        }
        let Some(local) = self.track(host, &track) else {
            return;
        };
        if let Some(feeding) = local.feeds.get(&key) {
            let _ = take_ack(now, &mut feeding.line.lock(), feeding.feed.reader(), &frame);
        }
        self.stir(host, &track);
    }

    pub(super) fn feed_of(&self, host: u32, conn: ConnId) -> Option<(TrackName, (u32, u64))> {
        self.tracks_of(host, conn).find_map(|(track, local)| {
            let (key, _) = local.feeds.iter().find(|(_, feeding)| feeding.conn == conn)?;
            Some((track.clone(), *key))
        })
    }

    /// The streams that a host serves: track, child, ticket.
    pub(crate) fn streams_fed(&self, host: u32) -> impl Iterator<Item = (&TrackName, u32, u64)> {
        let tracks = self.hosts[host as usize].process.iter().flat_map(|process| &process.tracks);
        tracks.flat_map(|(track, local)| local.feeds.keys().map(move |(child, ticket)| (track, *child, *ticket)))
    }

    /// Sends a child what it may have, as much as its stream takes.
    pub(crate) fn pump(&mut self, host: u32, conn: ConnId) {
        let Some((track, key)) = self.feed_of(host, conn) else {
            self.pump_kept(host, conn);
            return;
        };
        loop {
            let Some(side) = self.conns.get(conn).map(|conn| 1 - conn.side(host)) else {
                return;
            };
            let (now, takes_more) = (self.now, self.takes_more(conn, side));
            let sends_pieces = self.sends_pieces;
            let Some(local) = self.track(host, &track) else {
                return;
            };
            let Some(Feeding { line, feed, given, sent, blocked, .. }) = local.feeds.get_mut(&key) else {
                return;
            };
            if !takes_more {
                return blocked.set(now, true);
            }
            let mut frames = Vec::new();
            let piece_bytes = if sends_pieces { line.lock().piece_bytes() } else { None };
            let budget_bytes = feed.batch_bytes(piece_bytes.unwrap_or(BATCH_BYTES).min(BATCH_BYTES));
            let filled = feed.fill(&mut line.lock(), budget_bytes, |frame| frames.push(frame));
            let size = frames.iter().map(Frame::wire_bytes).sum();
            *given += size as u64;
            blocked.set(now, frames.is_empty() && line.lock().waits_for_ack(feed.reader()));
            for chunk in frames.iter().filter(|frame| matches!(frame, Frame::Chunk(_))) {
                *sent = sent.plus(Volume { objects: 1, bytes: chunk.wire_bytes() as u64 });
            }
            if filled.acked {
                self.poll_acks(host, &track);
            }
            if frames.is_empty() {
                if filled.cut_off && self.end_feed(host, &track, key, true) {
                    let peer = self.peer(key.0);
                    self.input(
                        host,
                        Input::Tree(track.clone(), banyan_tree::Input::ChildClosed { peer, ticket: key.1 }),
                    );
                }
                return;
            }
            self.hosts[host as usize].traffic.data_bytes += size as u64;
            self.transmit(conn, side, Packet::Frames(frames), size);
        }
    }
}
