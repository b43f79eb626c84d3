//! Pulls: what comes from parents, and what they are told of it.

use banyan_gossip::{PeerId, TrackName};
use banyan_proto::{
    mesh::Input,
    relay::{AckStep, Acks, Begin, Frame, Integrity, Opening, Pull, Terms, TrackConfig, epochs::Publication},
};

use super::{Line, partings::Parting};
use crate::{
    conn::{ConnId, Packet, Use},
    host::Arrival,
    queue::Nanos,
    world::{Event, World},
};

#[derive(Debug)]
pub(super) struct Pulling {
    pub(super) conn: ConnId,
    pub(super) epoch: u64,
    /// From the parent's first frame on.
    pull: Option<(Pull, Line)>,
    /// The parent's newest object at that time.
    newest: Option<u64>,
    acks: Acks,
    ack_due: Option<Nanos>,
}

impl World {
    pub(crate) fn open_pull(
        &mut self,
        host: u32,
        track: TrackName,
        parent: &PeerId,
        ticket: u64,
        publication: Publication,
        terms: Terms,
    ) {
        let (now, epoch) = (self.instant(), publication.epoch);
        self.local(host, &track);
        let Some(other) = self.host_of(parent) else {
            return self.input(host, parent_closed(track, *parent, ticket));
        };
        let skips = self.mesh(host).is_some_and(|mesh| mesh.may_skip_beginning(&track, epoch));
        let Some(local) = self.track(host, &track) else {
            return;
        };
        local.epochs.set_may_fetch(terms.integrity == Integrity::None);
        local.epochs.follow(now, publication);
        local.epochs.set_skips_beginning(skips);
        let header = local.epochs.known_header(epoch);
        let from = local.epochs.start_of(now, epoch).into();
        let opening = Opening { track: track.clone(), ticket: Some(ticket), epoch, from, header };
        let conn = self.open_stream(host, other, &opening);
        if let Some(local) = self.track(host, &track) {
            let pulling = Pulling { conn, epoch, pull: None, newest: None, acks: Acks::default(), ack_due: None };
            local.pulls.insert((other, ticket), pulling);
        }
    }

    pub(super) fn open_stream(&mut self, host: u32, other: u32, opening: &Opening) -> ConnId {
        let Opening { track, ticket, epoch, .. } = opening.clone();
        let lives = [self.hosts[host as usize].life, self.hosts[other as usize].life];
        let runs = self.hosts[other as usize].process.is_some();
        let on_link = self.mesh(host).is_some_and(|mesh| mesh.is_light_in_large_mesh(&track));
        let conn = self.conns.add([host, other], lives, Use::Data { track, ticket: ticket.unwrap_or(u64::MAX), epoch });
        let handshake = self.now + 3 * self.net.base_latency(host, other);
        if let Some(conn) = self.conns.get_mut(conn) {
            conn.open[1] = runs;
            conn.pipes[1].last = handshake;
        }
        if self.costs && !on_link {
            self.open_when_connected(host, other, conn, opening.encode());
        } else {
            self.send_opening(host, conn, opening.encode());
        }
        conn
    }

    pub(crate) fn close_pull(&mut self, host: u32, track: &TrackName, parent: &PeerId, ticket: u64, owed: bool) {
        let (now, other) = (self.now, self.host_of(parent));
        let Some((local, other)) = self.track(host, track).zip(other) else { return };
        let Some(mut pulling) = local.pulls.remove(&(other, ticket)) else { return };
        let Some((_, line)) = pulling.pull.take().filter(|_| !owed) else { return self.close_end(pulling.conn, host) };
        let until = local.pulls.values().filter_map(|other| other.newest).max().unwrap_or_else(|| line.lock().newest());
        let moved = pulling.acks.moved();
        local.partings.push(Parting::new(now, pulling.conn, line, pulling.acks, until));
        if let Some(frame) = moved {
            self.send_upstream(pulling.conn, frame);
        }
        self.poll_partings(host, track);
    }

    /// A stream from a parent ended by itself.
    pub(super) fn end_pull(&mut self, host: u32, track: &TrackName, key: (u32, u64)) {
        if let Some(pulling) = self.track(host, track).and_then(|local| local.pulls.remove(&key)) {
            self.close_end(pulling.conn, host);
            let parent = self.peer(key.0);
            self.input(host, parent_closed(track.clone(), parent, key.1));
        }
    }

    pub(crate) fn on_frames(&mut self, host: u32, conn: ConnId, frames: Vec<Frame>) {
        let Some((track, key)) = self.pull_of(host, conn) else {
            if let Some(track) = self.fetch_of(host, conn) {
                self.on_fetched_frames(host, &track, &frames);
            }
            return;
        };
        let (peer, at) = (self.peer(key.0), self.instant());
        self.input(host, Input::Heard { peer, at, times: 1 });
        let works = frames.into_iter().all(|frame| self.take_frame(host, &track, key, frame));
        self.stir(host, &track);
        if !works {
            self.end_pull(host, &track, key);
        }
    }

    pub(super) fn pull_of(&self, host: u32, conn: ConnId) -> Option<(TrackName, (u32, u64))> {
        self.tracks_of(host, conn).find_map(|(track, local)| {
            let (key, _) = local.pulls.iter().find(|(_, pulling)| pulling.conn == conn)?;
            Some((track.clone(), *key))
        })
    }

    /// Says whether the stream can go on.
    fn take_frame(&mut self, host: u32, track: &TrackName, key: (u32, u64), frame: Frame) -> bool {
        let now = self.instant();
        let Some(local) = self.track(host, track) else {
            return false;
        };
        let Some(pulling) = local.pulls.get_mut(&key) else {
            return false;
        };
        let Some((pull, line)) = &mut pulling.pull else {
            return self.take_start(host, track, key, &frame);
        };
        let mut ours = line.lock();
        let before = ours.ring().next();
        let taken = pull.take(now, &mut ours, frame).is_ok();
        let after = ours.ring().next();
        drop(ours);
        if after < before {
            // Readers skip what they have; the next parent would send it all again.
            self.violated(&format!("the ring of host {host} is at {after:?} after {before:?}"));
        }
        taken
    }

    fn take_start(&mut self, host: u32, track: &TrackName, key: (u32, u64), frame: &Frame) -> bool {
        let now = self.instant();
        let Some(local) = self.track(host, track) else {
            return false;
        };
        let Some(pulling) = local.pulls.get_mut(&key) else {
            return false;
        };
        let epoch = pulling.epoch;
        let Ok(begin) = Begin::read(frame, epoch) else {
            return false;
        };
        let line = || Line::new(epoch, begin.track(TrackConfig::default(), Integrity::None));
        let Some(line) = local.epochs.buffer_of(now, epoch, begin.late(), line) else {
            return false;
        };
        pulling.newest = Some(begin.newest);
        pulling.pull = Some((Pull::new(key.1), line.clone()));
        self.input(
            host,
            Input::Tree(track.clone(), banyan_tree::Input::ParentOpened { peer: self.peer(key.0), ticket: key.1 }),
        );
        if self.costs {
            // The next tick may be far, and others may ask for a place at once.
            self.tend(host, track);
        }
        true
    }

    pub(super) fn poll_acks(&mut self, host: u32, track: &TrackName) {
        let Some(local) = self.track(host, track) else {
            return;
        };
        for key in local.pulls.keys().copied().collect::<Vec<_>>() {
            self.poll_ack(host, track, key);
        }
        self.poll_partings(host, track);
    }

    fn poll_ack(&mut self, host: u32, track: &TrackName, key: (u32, u64)) {
        let (base, now, life) = (self.instant(), self.now, self.hosts[host as usize].life);
        loop {
            let Some(local) = self.track(host, track) else {
                return;
            };
            let Some(pulling) = local.pulls.get_mut(&key) else {
                return;
            };
            let Some((_, line)) = &pulling.pull else {
                return;
            };
            let conn = pulling.conn;
            let step = pulling.acks.poll(base, &line.lock());
            match step {
                AckStep::Wait => return,
                AckStep::At(at) => {
                    let at = now + at.saturating_duration_since(base).as_nanos() as Nanos;
                    if pulling.ack_due.is_none_or(|due| due <= now || due > at) {
                        pulling.ack_due = Some(at);
                        self.queue.push(at, Event::Arrive { host, life, arrival: Arrival::AckDue(conn) });
                    }
                    return;
                }
                AckStep::Send(frame) => {
                    pulling.ack_due = None;
                    self.send_upstream(conn, frame);
                }
            }
        }
    }

    /// Sends a frame to the parent of a stream.
    pub(super) fn send_upstream(&mut self, conn: ConnId, frame: Frame) {
        let size = frame.wire_bytes();
        self.transmit(conn, 1, Packet::Ack(frame), size);
    }

    pub(crate) fn send_ack(&mut self, host: u32, conn: ConnId) {
        if let Some((track, key)) = self.pull_of(host, conn) {
            self.poll_ack(host, &track, key);
        }
    }
}

fn parent_closed(track: TrackName, peer: PeerId, ticket: u64) -> Input {
    Input::Tree(track, banyan_tree::Input::ParentClosed { peer, ticket })
}
