//! Request scheduling: the part of [`Download`] that assigns pieces to sources.
//!
//! A request covers a *span*: a run of consecutive pieces. The *window* limits the bytes in flight. A source is *near* if it is
//! in this node's site (no bottleneck link lies between them), and *outside* otherwise.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::{Download, Output, PIPELINE_DEPTH, RequestId, pieces::Order, source::Source, starved::JUDGED_AFTER};
use crate::{
    bitfield::PieceSet,
    piece::{PIECE_BYTES, Piece},
};

/// (factor, margin) by which a source must be slower before a faster source takes over one of its unstarted pieces. The
/// piece may already be in flight, so the strict threshold applies once the duplicate budget is spent.
const TAKE_OVER_THRESHOLD: (f64, Duration) = (1.5, Duration::from_millis(50));
const TAKE_OVER_THRESHOLD_STRICT: (f64, Duration) = (2.0, Duration::from_millis(500));
/// (factor, margin) by which a source must be slower before a piece that it has begun is also requested from a faster source.
const DUPLICATE_THRESHOLD: (f64, Duration) = (2.0, Duration::from_millis(100));
/// A source outside the site takes over or duplicates a piece only if that saves at least this much time. Such sources
/// mostly share one link, so their rates fluctuate against each other, and every duplicate delays the whole site.
const OUTSIDE_GAIN_MIN: Duration = Duration::from_secs(2);
/// A source that delivers a piece within this time is always used, even if the rest of the job would finish sooner.
const FAST_PIECE_TIME: Duration = Duration::from_secs(1);

/// After this many consecutive stalls, even pieces that only the stalled source has are cancelled and requested again.
/// The stall timeout doubles with each stall.
const STALLS_MAX: u32 = 3;
/// The budget for bytes that arrive twice is the package's size divided by this number, but at least one piece.
const DUPLICATE_BUDGET_DIVISOR: u64 = 100;

/// A piece that is pending at a slower source.
#[derive(Clone, Copy)]
struct Overdue {
    source: PeerId,
    request: RequestId,
    piece: u32,
    /// Estimated time until the slower source delivers the piece.
    time: Duration,
}

impl Download {
    /// Fills the window with requests. Sources that are furthest below their target of outstanding bytes come first.
    pub(super) fn plan(&mut self, now: Instant) {
        if self.paused || self.complete {
            return;
        }
        self.review_site(now);
        for (peer, target) in self.room() {
            if let Some(piece) = self.release_starved(now, peer) {
                self.request(now, peer, piece..piece + 1);
            }
            if !self.start_allows(now, &peer) {
                continue;
            }
            // Requests go out a span at a time, not piece by piece.
            while self.sources[&peer].outstanding < target && self.sources[&peer].is_ready() {
                let asked = self.request_span(now, peer, target) || self.take_over(now, peer);
                if !asked && !self.repeat(now, peer) {
                    break;
                }
            }
        }
    }

    /// The sources that have room for more requests, each with its target of outstanding bytes. The targets are scaled
    /// to fit the window, but a source gets one piece even if its target is smaller.
    fn room(&self) -> Vec<(PeerId, u64)> {
        let ready = || self.sources.iter().filter(|(_, source)| source.is_ready());
        let wanted: u64 = ready().map(|(_, source)| source.target(self.window_bytes)).sum();
        let scale = (self.window_bytes as f64 / wanted as f64).min(1.0);
        let mut room: Vec<(PeerId, u64, u64)> = ready()
            .map(|(peer, source)| {
                (*peer, source.outstanding, (source.target(self.window_bytes) as f64 * scale).max(1.0) as u64)
            })
            .filter(|(_, outstanding, target)| *outstanding * u64::from(PIPELINE_DEPTH) <= *target)
            .collect();
        room.sort_by_key(|(peer, outstanding, target)| (self.is_outside(peer), outstanding * 1024 / target));
        room.into_iter().map(|(peer, _, target)| (peer, target)).collect()
    }

    /// Requests a span of unrequested pieces from `peer`, up to its `target` of outstanding bytes but at least one
    /// piece. Returns whether a request was made.
    fn request_span(&mut self, now: Instant, peer: PeerId, target: u64) -> bool {
        let source = &self.sources[&peer];
        let room = self.window_bytes - self.in_flight_bytes();
        let due = (target - source.outstanding).min(target.div_ceil(PIPELINE_DEPTH.into()));
        let picked = if self.is_outside(&peer) {
            self.pick_outside(now, peer, due, room)
        } else if let Some(oldest) = self.pick_oldest(peer, due, room) {
            Some(oldest)
        } else {
            self.pick(now, peer, due, room)
        };
        let Some(pieces) = picked.filter(|pieces| self.is_worth_requesting(peer, pieces.start)) else {
            return false;
        };
        let most = pieces.start.saturating_add(self.sources[&peer].room() as u32);
        self.request(now, peer, pieces.start..pieces.end.min(most));
        true
    }

    /// Picks the rarest pieces of `peer`: a run of at most `due` bytes, or else a single piece of at most `room` bytes.
    fn pick(&mut self, now: Instant, peer: PeerId, due: u64, room: u64) -> Option<std::ops::Range<u32>> {
        let source = &self.sources[&peer];
        let order = match self.is_starting(now) {
            true if !source.have.is_full() => Order::ScoredOnly(self.me),
            false if !self.others_fetch() => Order::After(Piece(source.next)),
            _ => Order::Scored(self.me),
        };
        // A longer run would reach into the next lot, which another node will probably own.
        let is_proven = source.goodput.rate().is_some();
        let due = if self.is_starting(now) && !is_proven { due.min(PIECE_BYTES.into()) } else { due };
        let pick = |bytes, rng: &mut _| self.pieces.pick(&source.have, bytes, order, rng);
        let mut rng = self.rng.fork();
        pick(due.min(room), &mut rng).or_else(|| {
            // `due` may be less than one piece, but a source always gets at least one.
            let picked = pick(room, &mut rng)?;
            Some(picked.start..picked.start + 1)
        })
    }

    /// Whether `peer` would deliver `piece` soon, or before the job is over, or before any other source would.
    fn is_worth_requesting(&self, peer: PeerId, piece: u32) -> bool {
        let bytes = self.pieces.size(piece).into();
        let Some(time) = self.sources[&peer].time(bytes).filter(|time| *time > FAST_PIECE_TIME) else { return true };
        let ready = || self.sources.values().filter(|source| source.is_ready());
        let rate: f64 = ready().filter_map(|source| source.goodput.rate()).sum();
        let rest = (self.pieces.bytes() - self.pieces.stored_bytes() - self.pieces.arrived_bytes()) as f64;
        // Compare near sources only with near ones, and outside sources with outside ones.
        // The other group may not be asked for this piece.
        let mut alike = self.sources.iter().filter(|(other, _)| self.is_outside(other) == self.is_outside(&peer));
        let is_faster = |source: &Source| source.is_ready() && source.time(bytes).is_some_and(|other| other < time);
        time.as_secs_f64() <= rest / rate
            || !alike.any(|(_, source)| is_faster(source) && source.have.contains(Piece(piece)))
    }

    /// Moves a request to the source `faster`, if a much slower source has not begun that piece.
    /// Returns whether one was moved.
    fn take_over(&mut self, now: Instant, faster: PeerId) -> bool {
        let overdue = |source: PeerId, slow: &Source, have: &PieceSet| {
            // Through a full link the first bytes take a while, and until then a source's rate says little.
            if self.is_outside(&source) && slow.sending_for(now) < JUDGED_AFTER {
                return None;
            }
            let mut pieces = slow.pending_pieces().rev().take_while(|(_, _, got)| *got == 0);
            let (request, piece, _) = pieces.find(|(_, piece, _)| self.can_take(have, *piece))?;
            Some(Overdue { source, request, piece, time: slow.time(0)? })
        };
        let steal =
            if self.affords_duplicate(PIECE_BYTES.into()) { TAKE_OVER_THRESHOLD } else { TAKE_OVER_THRESHOLD_STRICT };
        let Some(overdue) = self.slowest(faster, steal, overdue) else { return false };
        self.give_up(now, overdue.source, overdue.request, overdue.piece);
        self.request(now, faster, overdue.piece..overdue.piece + 1);
        true
    }

    /// Near the end, also requests from `second` a piece that a much slower source has begun.
    /// Returns whether a request was made.
    fn repeat(&mut self, now: Instant, second: PeerId) -> bool {
        if !self.pieces.pool().is_empty() {
            return false;
        }
        let overdue = |source: PeerId, slow: &Source, have: &PieceSet| {
            let (request, piece, got) = slow.pending_pieces().find(|(_, piece, _)| self.can_take(have, *piece))?;
            let time = slow.goodput.time(u64::from(self.pieces.size(piece) - got))?;
            Some(Overdue { source, request, piece, time })
        };
        let Some(overdue) = self.slowest(second, DUPLICATE_THRESHOLD, overdue) else { return false };
        let bytes = u64::from(self.pieces.size(overdue.piece));
        // The last pieces of a slow near source delay the whole site, so the duplicate budget does not apply to them.
        let affords = self.is_slow_neighbour(&overdue.source) || self.affords_duplicate(bytes);
        if self.in_flight_bytes() + bytes > self.window_bytes || !affords {
            return false;
        }
        self.request(now, second, overdue.piece..overdue.piece + 1);
        true
    }

    /// Whether `piece` is in `have` and is pending at exactly one source.
    pub(super) fn can_take(&self, have: &PieceSet, piece: u32) -> bool {
        self.pieces.requests(piece) == 1 && have.contains(Piece(piece))
    }

    /// The pending piece that another source would deliver last. `None` unless its delivery time exceeds `times` × the
    /// time that `faster` would need, plus `margin`.
    fn slowest(
        &self,
        faster: PeerId,
        (times, margin): (f64, Duration),
        overdue: impl Fn(PeerId, &Source, &PieceSet) -> Option<Overdue>,
    ) -> Option<Overdue> {
        let quick = &self.sources[&faster];
        let margin = if self.is_outside(&faster) { margin.max(OUTSIDE_GAIN_MIN) } else { margin };
        let much = |bytes| Some(quick.time(bytes)?.mul_f64(times) + margin);
        let least = much(0)?;
        let slow = self.sources.iter().filter(|(peer, source)| {
            **peer != faster && source.outstanding > 0 && source.time(0).is_some_and(|time| time > least)
        });
        let overdue = slow.filter_map(|(peer, source)| overdue(*peer, source, &quick.have));
        let allowed = overdue.filter(|overdue| self.may_take_over(&faster, overdue.piece));
        let overdue = allowed.max_by_key(|overdue| overdue.time)?;
        (overdue.time > much(self.pieces.size(overdue.piece).into())?).then_some(overdue)
    }

    /// Whether the duplicate budget has room for `bytes` more, counting the pieces that are now requested twice.
    fn affords_duplicate(&self, bytes: u64) -> bool {
        let open = self.pieces.repeated_bytes() / 2;
        let budget = (self.pieces.bytes() / DUPLICATE_BUDGET_DIVISOR).max(bytes);
        self.duplicate_bytes + open + bytes <= budget
    }

    fn request(&mut self, now: Instant, peer: PeerId, pieces: std::ops::Range<u32>) {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        self.started.get_or_insert(now);
        let source = self.sources.get_mut(&peer).expect("a source was chosen");
        for piece in pieces.clone() {
            let bytes = self.pieces.size(piece);
            source.on_requested(now, request, piece, bytes);
            self.pieces.on_requested(piece);
            self.requested_bytes += u64::from(bytes);
        }
        self.outputs.push_back(Output::Request { source: peer, request, pieces });
    }

    /// Cancels the surplus requests of sources that have slowed down, so that other sources can take those pieces.
    pub(super) fn shed_excess(&mut self, now: Instant) {
        let peers: Vec<PeerId> = self.sources.keys().copied().collect();
        for peer in peers {
            let source = &self.sources[&peer];
            let keep = 2 * source.target(self.window_bytes);
            let mut excess = source.outstanding.saturating_sub(keep);
            let others_have = source.pending_pieces().rev().filter(|(_, piece, _)| !self.pieces.has_one_holder(*piece));
            let tail = others_have.take_while(|(_, piece, got)| {
                let bytes = u64::from(self.pieces.size(*piece));
                let shed = *got == 0 && bytes <= excess;
                excess = excess.saturating_sub(bytes);
                shed
            });
            // Never cancel the piece that the source sends next.
            let first = source.pending_pieces().next();
            let tail: Vec<_> = tail.filter(|slot| Some(slot) != first.as_ref()).collect();
            for (request, piece, _) in tail {
                self.give_up(now, peer, request, piece);
            }
        }
    }

    /// Cancels a pending piece at `peer`.
    pub(super) fn give_up(&mut self, now: Instant, peer: PeerId, request: RequestId, piece: u32) {
        let Some(source) = self.sources.get_mut(&peer) else { return };
        let Some(slot) = source.slots.get_mut(&(request, piece)).filter(|slot| !slot.given_up) else { return };
        slot.given_up = true;
        let (size, got) = (self.pieces.size(piece), slot.got);
        source.on_less_outstanding(now, size - got);
        self.requested_bytes -= u64::from(size);
        self.duplicate_bytes += u64::from(got);
        self.pieces.on_request_over(piece);
        self.outputs.push_back(Output::Cancel { source: peer, request, piece: Piece(piece) });
    }

    /// Cancels all remaining requests for a piece that has arrived.
    pub(super) fn give_up_others(&mut self, now: Instant, piece: u32) {
        let asked: Vec<(PeerId, RequestId)> = {
            let slots =
                self.sources.iter().flat_map(|(peer, source)| source.pending_pieces().map(|slot| (*peer, slot)));
            slots.filter(|(_, (_, other, _))| *other == piece).map(|(peer, (request, ..))| (peer, request)).collect()
        };
        asked.into_iter().for_each(|(peer, request)| self.give_up(now, peer, request, piece));
    }

    /// Cancels the pending pieces of a stalled source, so that others can send them. Pieces that no other source has
    /// may still be in flight, and are cancelled only after several consecutive stalls.
    pub(super) fn give_up_stalled(&mut self, now: Instant, peer: PeerId) {
        let Some(source) = self.sources.get(&peer) else { return };
        let all = source.stalls() >= STALLS_MAX;
        let slots = source.pending_pieces().filter(|(_, piece, _)| all || !self.pieces.has_one_holder(*piece));
        let slots: Vec<_> = slots.collect();
        slots.into_iter().for_each(|(request, piece, _)| self.give_up(now, peer, request, piece));
    }

    pub(super) fn give_up_all(&mut self, now: Instant, peer: PeerId) {
        let Some(source) = self.sources.get(&peer) else { return };
        let slots: Vec<_> = source.pending_pieces().collect();
        slots.into_iter().for_each(|(request, piece, _)| self.give_up(now, peer, request, piece));
    }
}
