//! The piece scheduler of a download: rarest first, with pipelined requests and an endgame mode, as in BitTorrent.
//!
//! [`Download`] is the state machine of one job. It requests *spans*: runs of pieces that a source delivers in about a
//! quarter of a second at its measured rate. Each source has two spans outstanding, so a fast source never waits for a
//! slow one. One window limits all bytes that are requested or waiting for the disk. The rarest pieces come first
//! (Legout and others, "Rarest first and choke algorithms are enough", 2006). Equally rare pieces are requested in
//! order, or in an order of this node's own while other nodes may also fetch the package. Near the end, an idle source
//! takes over pieces that other sources have not begun. After that, pieces that they have begun are requested a second
//! time, within a budget of duplicate bytes.
//!
//! Each piece comes from a single source, so a wrong hash identifies the sender. A source that sends two corrupt
//! pieces, or an unrequested one, is *quarantined*: it is not used again. A source gets requests for at most two pieces
//! until one of its pieces has been verified. The stall timeout depends on the source's own rate. The outstanding
//! pieces of a stalled source are requested from other sources.
//!
//! The targets of a push (one node sending a package to many) form a ring, in which each fetches from the one before it
//! (`ring.rs`).
//! A site is a group of nodes with no bottleneck link between them.
//! In a mesh with several sites, the nodes of a site divide among themselves the pieces to fetch from outside (`site.rs`).
//! A congested source with a complete copy counts as being outside too (`seeders.rs`).
//! Until the sites can be known, a download asks few sources at once (`start.rs`).
//!
//! # Driving it
//! After each call of [`handle_input`](Download::handle_input) and [`handle_timeout`](Download::handle_timeout)
//! carry out everything that [`poll_output`](Download::poll_output) gives, then wait until
//! [`poll_timeout`](Download::poll_timeout) or the next input. The caller buffers the bytes of incoming pieces: at most
//! the window, plus one cancelled piece per source.

mod fetch_meter;
mod goodput;
mod io;
mod pieces;
mod plan;
mod progress;
pub(crate) mod ring;
pub(crate) mod seeders;
mod site;
mod source;
mod start;
mod starved;
pub(crate) mod topology;
mod turns;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use self::{
    goodput::Goodput,
    pieces::Pieces,
    ring::Ring,
    site::Site,
    source::{BackoffReason, Record, Slot, Source},
};
use super::{
    bitfield::PieceSet,
    piece::{PIECE_BYTES, Piece},
};
pub use io::{End, Fault, Input, Output, RequestId};
pub use progress::{Bottleneck, Progress, SourceProgress, SourceState};

/// Maximum number of sources of a job, including quarantined ones. Also limits the records of disconnected sources.
pub const SOURCES_MAX: usize = 256;
/// Number of corrupt pieces after which a source is quarantined.
pub const CORRUPT_MAX: u32 = 2;
/// The usual size of the window: the bytes that are requested or waiting for the disk.
pub const WINDOW_BYTES: u64 = 64 * 1024 * 1024;
/// The size up to which that window grows. It bounds the memory that the pieces of a download take.
pub const WINDOW_BYTES_MAX: u64 = WINDOW_GROWTH_MAX * WINDOW_BYTES;
const WINDOW_GROWTH_MAX: u64 = 8;
/// The window grows to hold what arrives in this time, so that it outlasts the hesitations of a disk.
const WINDOW_TIME: Duration = Duration::from_millis(50);
/// Target transfer time of a span (a run of pieces in one request).
const SPAN_TIME: Duration = Duration::from_millis(250);
/// Spans outstanding per source; at least 2, so that the source is not idle between requests.
const PIPELINE_DEPTH: u32 = 2;
/// Interval at which sources are checked while requests are outstanding.
const TICK: Duration = Duration::from_millis(50);

/// A job that fetches one package. Takes about 12 bytes of memory per piece, plus one bit per piece for each source.
#[derive(Debug)]
pub struct Download {
    /// Maximum bytes that are requested or waiting for the disk; at least one piece.
    window_bytes: u64,
    /// The size of the window at low rates.
    window_bytes_min: u64,
    rng: fastrand::Rng,
    /// The key of this node's order of pieces: the node's id, or a random key.
    me: PeerId,
    /// The time of the first request.
    started: Option<Instant>,
    pieces: Pieces,
    sources: BTreeMap<PeerId, Source>,
    /// Records of disconnected sources with corrupt or unverified pieces, which may still lead to quarantine.
    gone: BTreeMap<PeerId, Record>,
    /// Total size of the pending pieces. A piece counts in full, once for each request.
    requested_bytes: u64,
    /// Received bytes that were not needed.
    duplicate_bytes: u64,
    /// The combined goodput of all sources.
    goodput: Goodput,
    /// The state for sharing the download within this node's site. Set if the site has other nodes and there are other sites.
    site: Option<Site>,
    /// This node's view of the ring of a push. It has no members unless the package is pushed to several nodes.
    ring: Ring,
    next_request: u64,
    paused: bool,
    complete: bool,
    /// Whether the state has changed since requests were last planned.
    stale: bool,
    last_tick: Instant,
    outputs: VecDeque<Output>,
}

impl Download {
    /// A job for a package whose pieces have the given `sizes`, and of which the pieces in `stored` are on the disk.
    ///
    /// # Panics
    /// If `stored` is a set for a different number of pieces.
    #[must_use]
    pub fn new(
        sizes: impl IntoIterator<Item = u32>,
        stored: PieceSet,
        window_bytes: u64,
        mut rng: fastrand::Rng,
        now: Instant,
    ) -> Self {
        let window_bytes = window_bytes.max(PIECE_BYTES.into());
        let mut download = Self {
            window_bytes,
            window_bytes_min: window_bytes,
            me: PeerId::from_key_bytes(std::array::from_fn(|_| rng.u8(..))),
            rng,
            started: None,
            pieces: Pieces::new(sizes.into_iter().collect(), stored),
            sources: BTreeMap::new(),
            gone: BTreeMap::new(),
            requested_bytes: 0,
            duplicate_bytes: 0,
            goodput: Goodput::default(),
            site: None,
            ring: Ring::default(),
            next_request: 0,
            paused: false,
            complete: false,
            stale: true,
            last_tick: now,
            outputs: VecDeque::new(),
        };
        download.goodput.settle(now, true);
        download.check_complete();
        download
    }

    /// Whether all pieces are stored.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.complete
    }

    /// The pieces that are stored.
    #[must_use]
    pub const fn stored(&self) -> &PieceSet {
        self.pieces.stored()
    }

    /// The bytes that are requested or waiting for the disk; at most the window.
    /// A piece counts in full until it is stored or cancelled.
    #[must_use]
    pub const fn in_flight_bytes(&self) -> u64 {
        self.requested_bytes + self.pieces.arrived_bytes()
    }

    /// Notes the number of parallel connections on which `source` sends.
    pub fn set_connections(&mut self, source: &PeerId, count: usize) {
        if let Some(source) = self.sources.get_mut(source) {
            self.stale |= std::mem::replace(&mut source.connections, count) != count;
        }
    }

    /// Whether a source is itself fetching the package.
    fn others_fetch(&self) -> bool {
        self.sources.values().any(|source| source.fault.is_none() && !source.have.is_full())
    }

    /// Handles an event. No data from a peer can make this fail: invalid input is ignored, or counts as the peer's fault.
    pub fn handle_input(&mut self, now: Instant, input: Input) {
        // The two most frequent inputs seldom change the plan.
        self.stale |= !matches!(input, Input::Received { .. } | Input::SourceHas { .. });
        if let (Input::SourceUp { .. } | Input::SourceDown { .. }, Some(site)) = (&input, &mut self.site) {
            site.changed = true;
        }
        match input {
            Input::SourceUp { source, have } => self.on_source_up(now, source, have),
            Input::SourceHas { source, pieces } => self.on_source_has(now, source, pieces),
            Input::SourceDown { source } => self.on_source_down(now, source),
            Input::Received { source, request, piece, bytes } => self.on_received(now, source, request, piece.0, bytes),
            Input::Ended { source, request, end } => self.on_ended(now, source, request, end),
            Input::Misbehaved { source } => self.quarantine(now, source, Fault::Protocol),
            Input::Stored { source, piece } => self.on_stored(source, piece),
            Input::Corrupt { source, piece } => self.on_corrupt(now, source, piece),
            Input::StoreFailed { piece } => {
                self.pieces.on_settled(piece.0, false);
                // A failed write is not the sender's fault.
                let records = self.sources.values_mut().map(|source| &mut source.record).chain(self.gone.values_mut());
                records.for_each(|record| record.unchecked = 0);
                self.gone.retain(|_, record| !record.is_clean());
                self.pause(now);
            }
            Input::Pause => self.pause(now),
            Input::Resume => self.paused = false,
        }
    }

    /// Updates rates, backoffs and stalls of the sources. Call it when [`poll_timeout`](Self::poll_timeout) is reached.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.stale = true;
        let late = now.saturating_duration_since(self.last_tick + TICK);
        self.last_tick = now;
        self.goodput.settle(now, true);
        let wanted = (self.goodput.rate().unwrap_or(0.0) * WINDOW_TIME.as_secs_f64()) as u64;
        let (least, most) = (self.window_bytes_min, WINDOW_GROWTH_MAX * self.window_bytes_min);
        self.window_bytes = wanted.clamp(least, most).max(self.in_flight_bytes());
        let peers: Vec<PeerId> = self.sources.keys().copied().collect();
        let is_starting = self.is_starting(now);
        for peer in peers {
            // A link between sites may be congested. During the start any link may be such a link, and a ring saturates
            // all its links.
            let may_be_full = is_starting || self.is_outside(&peer) || self.ring.has_source(&peer);
            let Some(source) = self.sources.get_mut(&peer) else { continue };
            source.goodput.settle(now, source.outstanding > 0);
            if late > TICK {
                source.extend_stall_timer(now, late);
            }
            if source.backoff.is_some_and(|until| until <= now) {
                source.backoff = None;
            }
            if source.is_stalled(now, may_be_full) {
                source.back_off(now, BackoffReason::Stalled, Duration::ZERO, &mut self.rng);
                self.give_up_stalled(now, peer);
            }
        }
        self.shed_excess(now);
    }

    /// When [`handle_timeout`](Self::handle_timeout) is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.complete {
            return None;
        }
        let tick = (self.requested_bytes > 0).then_some(self.last_tick + TICK);
        let backoffs = self.sources.values().filter_map(|source| source.backoff);
        backoffs.chain(tick).chain(self.review_at()).chain(self.ring.due()).min()
    }

    /// The next action. `now` is the time of the preceding input.
    pub fn poll_output(&mut self, now: Instant) -> Option<Output> {
        self.release_held_back(now);
        if std::mem::take(&mut self.stale) {
            self.plan(now);
        }
        self.outputs.pop_front()
    }

    fn on_source_up(&mut self, now: Instant, peer: PeerId, have: PieceSet) {
        let quarantined = self.sources.get(&peer).is_some_and(|source| source.fault.is_some());
        if quarantined || have.len() != self.pieces.stored().len() {
            return;
        }
        self.on_source_down(now, peer);
        if self.sources.len() >= SOURCES_MAX || self.gone.len() >= SOURCES_MAX {
            return;
        }
        if self.ring.on_up(peer, have.len()) {
            self.add_source(now, peer, PieceSet::empty(have.len()));
            for piece in have.iter() {
                self.ring.hold_back(now, &peer, piece);
            }
            return;
        }
        have.iter().for_each(|piece| self.pieces.on_holder(piece, true));
        self.add_source(now, peer, have);
    }

    fn add_source(&mut self, now: Instant, peer: PeerId, have: PieceSet) {
        let record = self.gone.remove(&peer).unwrap_or_default();
        self.sources.insert(peer, Source::new(have, record, RequestId(self.next_request), now));
    }

    fn on_source_has(&mut self, now: Instant, peer: PeerId, pieces: Range<u32>) {
        for piece in (pieces.start..pieces.end.min(self.pieces.stored().len())).map(Piece) {
            if !self.ring.hold_back(now, &peer, piece) {
                self.on_source_piece(now, &peer, piece);
            }
        }
    }

    fn on_source_piece(&mut self, now: Instant, peer: &PeerId, piece: Piece) {
        self.credit(now, peer, piece.0);
        let Some(source) = self.sources.get_mut(peer).filter(|source| source.fault.is_none()) else { return };
        if source.have.insert(piece) {
            self.pieces.on_holder(piece, true);
            self.stale |= self.pieces.pool().contains(piece);
        }
    }

    /// Removes a source and drops its partly received pieces. Keeps its quarantine, or a record that may lead to quarantine.
    fn on_source_down(&mut self, now: Instant, peer: PeerId) {
        self.give_up_all(now, peer);
        self.ring.on_down(now, peer);
        if let Some(source) = self.sources.get_mut(&peer) {
            std::mem::replace(&mut source.have, PieceSet::empty(0))
                .iter()
                .for_each(|piece| self.pieces.on_holder(piece, false));
            let record = source.record;
            if source.fault.is_none() {
                self.sources.remove(&peer);
                self.gone.extend((!record.is_clean()).then_some((peer, record)));
            }
        }
    }

    fn on_received(&mut self, now: Instant, peer: PeerId, request: RequestId, piece: u32, bytes: u32) {
        if bytes == 0 {
            // An empty block must not reset the stall timer.
            return;
        }
        // Data from a removed or quarantined source may still be in flight; ignore it.
        let Some(source) = self.sources.get_mut(&peer).filter(|source| source.fault.is_none()) else { return };
        let Some(slot) = source.slots.get_mut(&(request, piece)) else {
            if request < source.since {
                return;
            }
            return self.quarantine(now, peer, Fault::Unasked);
        };
        let size = self.pieces.size(piece);
        let (got, given_up) = (slot.got.saturating_add(bytes), slot.given_up);
        if got > size {
            return self.quarantine(now, peer, Fault::Oversent);
        }
        if source.pending_pieces().next().is_some_and(|(first, number, _)| (first, number) < (request, piece)) {
            // The source skipped a piece that was requested earlier.
            return self.quarantine(now, peer, Fault::Protocol);
        }
        let Some(slot) = source.slots.get_mut(&(request, piece)) else { return };
        slot.got = got;
        source.on_bytes_received(now, bytes);
        self.goodput.add(bytes);
        if let Some(site) = &mut self.site {
            site.on_received(&peer, bytes);
        }
        if given_up {
            self.duplicate_bytes += u64::from(bytes);
        } else {
            source.on_less_outstanding(now, bytes);
        }
        if got == size {
            source.slots.remove(&(request, piece));
            source.on_piece(now);
            self.stale = true;
            self.delay_after_bypass(now, peer);
            self.on_piece(now, peer, request, piece, given_up);
        }
    }

    /// Handles a fully received piece.
    fn on_piece(&mut self, now: Instant, source: PeerId, request: RequestId, number: u32, given_up: bool) {
        let piece = Piece(number);
        let bytes = u64::from(self.pieces.size(number));
        if !given_up {
            self.requested_bytes -= bytes;
        }
        let needed = !self.pieces.is_received(number) && self.in_flight_bytes() + bytes <= self.window_bytes;
        if needed {
            self.pieces.on_arrived(number);
            self.settle(source, |record| record.unchecked += 1);
            self.outputs.push_back(Output::Store { source, request, piece });
        } else {
            self.outputs.push_back(Output::Discard { source, request, piece });
        }
        if !given_up {
            self.pieces.on_request_over(number);
        }
        if given_up && needed {
            // The piece's bytes were counted as duplicates while they arrived; undo that.
            self.duplicate_bytes -= bytes;
        }
        if needed && self.pieces.requests(number) > 0 {
            self.give_up_others(now, number);
        }
    }

    fn on_ended(&mut self, now: Instant, peer: PeerId, request: RequestId, end: End) {
        let Some(source) = self.sources.get_mut(&peer).filter(|source| source.fault.is_none()) else { return };
        let slots: Vec<(u32, Slot)> = {
            let slots = source.slots.range((request, 0)..=(request, u32::MAX));
            slots.map(|(&(_, piece), slot)| (piece, *slot)).collect()
        };
        let short = |slot: &Slot| end == End::Sent && !slot.given_up && slot.got > 0;
        if slots.iter().any(|(_, slot)| short(slot)) {
            return self.quarantine(now, peer, Fault::Protocol);
        }
        for (piece, slot) in slots {
            if !slot.given_up {
                self.give_up(now, peer, request, piece);
            }
            let Some(source) = self.sources.get_mut(&peer) else { return };
            source.slots.remove(&(request, piece));
            if end == End::Sent && !slot.given_up && source.have.remove(Piece(piece)) {
                self.pieces.on_holder(Piece(piece), false);
            }
        }
        if let (End::Busy(after), Some(source)) = (end, self.sources.get_mut(&peer))
            && source.backoff.is_none()
        {
            source.back_off(now, BackoffReason::Busy, after, &mut self.rng);
        }
    }

    /// Applies `change` to the record of a source, connected or not. Returns the updated record.
    fn settle(&mut self, peer: PeerId, change: impl FnOnce(&mut Record)) -> Record {
        if let Some(source) = self.sources.get_mut(&peer) {
            change(&mut source.record);
            return source.record;
        }
        let Some(record) = self.gone.get_mut(&peer) else { return Record::default() };
        change(record);
        let record = *record;
        if record.is_clean() {
            self.gone.remove(&peer);
        }
        record
    }

    fn on_stored(&mut self, source: PeerId, piece: Piece) {
        if self.pieces.on_settled(piece.0, true) {
            let bytes = u64::from(self.pieces.size(piece.0));
            self.settle(source, |record| {
                record.unchecked = record.unchecked.saturating_sub(1);
                record.stored_bytes += bytes;
            });
            self.check_complete();
        }
    }

    fn on_corrupt(&mut self, now: Instant, peer: PeerId, piece: Piece) {
        self.pieces.on_settled(piece.0, false);
        let record = self.settle(peer, |record| {
            record.unchecked = record.unchecked.saturating_sub(1);
            record.wrong += 1;
        });
        if record.wrong >= CORRUPT_MAX {
            self.quarantine(now, peer, Fault::Corrupt);
        } else if let Some(source) = self.sources.get_mut(&peer)
            && source.have.remove(piece)
        {
            self.pieces.on_holder(piece, false);
        }
    }

    fn check_complete(&mut self) {
        if self.pieces.stored().is_full() && !std::mem::replace(&mut self.complete, true) {
            self.outputs.push_back(Output::Complete);
        }
    }

    fn pause(&mut self, now: Instant) {
        self.paused = true;
        let peers: Vec<PeerId> = self.sources.keys().copied().collect();
        peers.into_iter().for_each(|peer| self.give_up_all(now, peer));
    }

    /// Excludes `peer` from the download, whether it is connected, disconnected or unknown.
    fn quarantine(&mut self, now: Instant, peer: PeerId, fault: Fault) {
        if !self.sources.contains_key(&peer) && self.sources.len() < SOURCES_MAX {
            self.add_source(now, peer, PieceSet::empty(0));
        }
        let Some(source) = self.sources.get_mut(&peer).filter(|source| source.fault.is_none()) else { return };
        source.fault = Some(fault);
        self.stale = true;
        self.on_source_down(now, peer);
        if let Some(source) = self.sources.get_mut(&peer) {
            source.slots = BTreeMap::new();
            source.backoff = None;
        }
        self.outputs.push_back(Output::Quarantine { source: peer, fault });
    }

    /// Asserts that the cached counters match the state that they summarize.
    #[cfg(test)]
    pub(crate) fn assert_invariants(&self) {
        let pending_pieces = || self.sources.values().flat_map(Source::pending_pieces);
        let repeated = pending_pieces().filter(|(_, piece, _)| self.pieces.requests(*piece) > 1);
        let repeated: u64 = repeated.map(|(_, piece, _)| u64::from(self.pieces.size(piece))).sum();
        assert_eq!(repeated, self.pieces.repeated_bytes());
        let asked: u64 = pending_pieces().map(|(_, piece, _)| u64::from(self.pieces.size(piece))).sum();
        assert_eq!(self.requested_bytes, asked, "bytes asked for are those of the pieces waited for");
        assert!(self.in_flight_bytes() <= self.window_bytes, "what is asked for fits the window");
        for source in self.sources.values() {
            let outstanding = source.pending_pieces().map(|(_, piece, got)| u64::from(self.pieces.size(piece) - got));
            assert_eq!(source.outstanding, outstanding.sum::<u64>(), "each source's count is its own");
            assert!(source.fault.is_none() || source.slots.is_empty(), "nothing is asked of who is left out");
        }
        for (_, piece, _) in pending_pieces() {
            assert!(!self.pieces.is_received(piece), "nothing is asked for that is here");
            assert!((1..=2).contains(&self.pieces.requests(piece)), "at most two are asked for a piece");
        }
    }
}
