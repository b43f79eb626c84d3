//! The history of a track at a host: its replica, and the streams that fetch kept objects. As `core/tracks/history.rs`.

use std::collections::BTreeMap;

use banyan_gossip::{PeerId, TrackName};
use banyan_proto::{
    mesh::{HandoverState, Replica},
    relay::{
        Decoder, Frame, Opening, TrackConfig,
        history::{Fetch, FetchServer, HistoryMessage},
        memory::{RINGS_BYTES_MAX, history_share},
    },
};

use super::{Line, LocalTrack};
use crate::{
    conn::{ConnId, Packet},
    queue::{MS, Nanos, SECOND},
    world::World,
};

/// How long a fetch waits for the holder's next frame, and a holder for the asker to read on.
const SILENCE_MAX: Nanos = 10 * SECOND;
/// The size of a holder's writes.
const WRITE_BYTES: usize = 64 * 1024;
/// Maximum number of fetches that a host serves to one peer on a track.
const LENDINGS_OF_PEER_MAX: usize = 2;

/// The history of one track, and the streams that move it.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) replica: Replica,
    fetching: Option<Fetching>,
    lendings: BTreeMap<ConnId, Serving>,
}

#[derive(Debug)]
struct Fetching {
    conn: ConnId,
    fetch: Fetch,
    decoder: Decoder,
    deadline: Nanos,
}

#[derive(Debug)]
struct Serving {
    asker: u32,
    line: Line,
    /// `None` after the last frame.
    lending: Option<FetchServer>,
    deadline: Nanos,
}

impl History {
    /// The open streams.
    pub(super) fn into_conns(self) -> impl Iterator<Item = ConnId> {
        self.lendings.into_keys().chain(self.fetching.map(|fetching| fetching.conn))
    }
}

impl World {
    /// Holds the rings of `track` to their memory, ends silent streams, and tends the replica.
    pub(super) fn tend_history(&mut self, host: u32, track: &TrackName) -> Option<()> {
        let instant = self.instant();
        let now = self.now;
        let local = self.track(host, track)?;
        let share = TrackConfig::default().ring.bytes_max;
        let (memory, _) = local.epochs.memory();
        local.epochs.set_room(instant, share, history_share(&[memory], 0, share, RINGS_BYTES_MAX));
        let history = &mut local.history;
        let is_silent = history.fetching.as_ref().is_some_and(|fetching| now >= fetching.deadline);
        let overdue = history.lendings.iter().filter(|(_, serving)| now >= serving.deadline);
        for conn in overdue.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.on_kept_stream_closed(host, conn);
            self.close_end(conn, host);
        }
        if is_silent { self.end_fetch(host, track) } else { self.tend_replica(host, track) }
    }

    fn tend_replica(&mut self, host: u32, track: &TrackName) -> Option<()> {
        let now = self.instant();
        let place = &mut self.hosts[host as usize];
        let process = place.process.as_mut()?;
        let local = process.tracks.get_mut(track)?;
        local.history.replica.recall((now, self.now / MS), &process.mesh, (track, &mut local.epochs), &place.register);
        let fetch = local.history.replica.advance(now, &mut process.mesh, track, &mut local.epochs).fetch?;
        let holder = self.host_of(&fetch.holder())?;
        self.say(|| format!("{host} fetches from {holder}: {fetch:?}"));
        let conn = self.open_stream(host, holder, &fetch.opening(track.clone()));
        let fetching = Fetching { conn, fetch, decoder: Decoder::with_runs(), deadline: self.now + SILENCE_MAX };
        self.track(host, track)?.history.fetching = Some(fetching);
        Some(())
    }

    pub(crate) fn on_history_message(&mut self, host: u32, from: PeerId, track: &TrackName, message: HistoryMessage) {
        self.say(|| format!("{host} hears from {}: {message:?}", self.name(&from)));
        let now = self.instant();
        if message == HistoryMessage::Take {
            self.inherit(host, from, track);
        }
        let place = &mut self.hosts[host as usize];
        let Some(process) = &mut place.process else { return };
        let mut outsider = LocalTrack::default();
        let LocalTrack { history, epochs, .. } = process.tracks.get_mut(track).unwrap_or(&mut outsider);
        history.replica.recall((now, self.now / MS), &process.mesh, (track, epochs), &place.register);
        history.replica.on_message(now, &mut process.mesh, (track, epochs), from, message);
        self.tend_replica(host, track);
    }

    // --- The handover --------------------------------------------------------------------------

    /// Makes a host a member of `track` for the stopping peer `from`, if it is willing.
    fn inherit(&mut self, host: u32, from: PeerId, track: &TrackName) -> Option<()> {
        let now = self.instant();
        let process = self.process(host)?;
        if !process.is_stopping && process.mesh.may_inherit(track, &from) {
            process.mesh.subscribe(now, track).ok()?;
            self.local(host, track);
            self.track(host, track)?.leaves_if_unneeded = true;
        }
        Some(())
    }

    /// Stops a node in order: it serves no program any more, and leaves when its kept objects have heirs.
    pub(crate) fn hand_over_and_leave(&mut self, host: u32) {
        self.say(|| format!("{host} stops in order"));
        let now = self.instant();
        let Some(process) = self.process(host) else { return };
        process.is_stopping = true;
        for (track, local) in &mut process.tracks {
            local.history.replica.begin_handover(now, &mut process.mesh, track, &local.epochs);
        }
        self.after(host);
        self.leave_if_handed_over(host);
    }

    pub(super) fn leave_if_handed_over(&mut self, host: u32) -> Option<()> {
        let process = self.process(host)?;
        let is_pending = |local: &LocalTrack| local.history.replica.handover_state() == Some(HandoverState::Pending);
        if process.is_stopping && !process.tracks.values().any(is_pending) {
            process.is_stopping = false;
            self.leave(host);
        }
        Some(())
    }

    // --- The asker -----------------------------------------------------------------------------

    /// The track that a host fetches on `conn`.
    pub(super) fn fetch_of(&self, host: u32, conn: ConnId) -> Option<TrackName> {
        let mut tracks = self.tracks_of(host, conn);
        let (track, _) = tracks.find(|(_, local)| local.history.fetching.as_ref().is_some_and(|it| it.conn == conn))?;
        Some(track.clone())
    }

    /// Takes a holder's frames. They pass through the wire format, whose decoder cuts runs anew and checks the order.
    pub(super) fn on_fetched_frames(&mut self, host: u32, track: &TrackName, frames: &[Frame]) -> Option<()> {
        let deadline = self.now + SILENCE_MAX;
        let fetching = self.track(host, track)?.history.fetching.as_mut()?;
        fetching.deadline = deadline;
        let mut wire = Default::default();
        for frame in frames {
            frame.encode(&mut wire);
        }
        while let Some(frame) = fetching.decoder.decode(&mut wire).expect("a holder sends valid frames") {
            if !fetching.fetch.take(frame).expect("a holder keeps to the protocol") {
                return self.end_fetch(host, track);
            }
        }
        Some(())
    }

    fn end_fetch(&mut self, host: u32, track: &TrackName) -> Option<()> {
        let now = self.instant();
        let local = self.track(host, track)?;
        let Fetching { conn, fetch, .. } = local.history.fetching.take()?;
        local.history.replica.on_fetched(now, &mut local.epochs, fetch, (TrackConfig::default(), Line::new));
        self.close_end(conn, host);
        self.stir(host, track);
        self.tend_replica(host, track)
    }

    pub(super) fn on_kept_stream_closed(&mut self, host: u32, conn: ConnId) {
        if let Some(track) = self.fetch_of(host, conn) {
            self.end_fetch(host, &track);
        }
        for local in self.process(host).into_iter().flat_map(|process| process.tracks.values_mut()) {
            local.history.lendings.remove(&conn);
        }
    }

    // --- The holder ----------------------------------------------------------------------------

    /// Begins to answer a fetch. `None` if the host refuses.
    pub(super) fn on_fetch_opening(&mut self, host: u32, asker: u32, conn: ConnId, opening: &Opening) -> Option<()> {
        let deadline = self.now + SILENCE_MAX;
        let may_read = self.mesh(host)?.may_read_history(&opening.track, &self.peer(asker));
        let local = self.track(host, &opening.track)?;
        let of_peer = local.history.lendings.values().filter(|serving| serving.asker == asker).count();
        if !may_read || of_peer >= LENDINGS_OF_PEER_MAX {
            return None;
        }
        let line = local.epochs.stored(opening.epoch)?.clone();
        local
            .history
            .lendings
            .insert(conn, Serving { asker, line, lending: Some(FetchServer::new(opening)), deadline });
        self.pump_kept(host, conn);
        Some(())
    }

    /// Sends an asker as much as its stream takes.
    pub(super) fn pump_kept(&mut self, host: u32, conn: ConnId) -> Option<()> {
        let deadline = self.now + SILENCE_MAX;
        let (track, _) = self.tracks_of(host, conn).find(|(_, local)| local.history.lendings.contains_key(&conn))?;
        let track = track.clone();
        while self.takes_more(conn, 0) {
            let serving = self.track(host, &track)?.history.lendings.get_mut(&conn)?;
            let mut frames = Vec::new();
            if !serving.lending.as_mut()?.fill(&mut serving.line.lock(), WRITE_BYTES, |frame| frames.push(frame)) {
                serving.lending = None;
            }
            serving.deadline = deadline;
            let size = frames.iter().map(Frame::wire_bytes).sum();
            self.hosts[host as usize].traffic.data_bytes += size as u64;
            self.transmit(conn, 0, Packet::Frames(frames), size);
        }
        Some(())
    }
}
