//! Pipelined broadcast: the targets of a push (one node sending a package to many) pass its pieces around a *ring*.
//! The targets are its *members*, and to *follow* one is to subscribe to its announcements of pieces.
//!
//! Each target fetches from its upstream neighbour, in the order in which that one got the pieces. So every link carries
//! one stream in each direction, and a target's work does not depend on the number of targets.
//!
//! A target also follows the next few members upstream, but sees their pieces later, by [`BYPASS_DELAY`] for each member
//! in between.
//! While its neighbour keeps up, it has those pieces by then. A neighbour that is slow, silent or gone is thus bypassed.
//!
//! The members come up in any order. A target that began with the first to answer would share that member's uplink with
//! its real downstream neighbour, and all behind them would get their first pieces at half the rate or less. So it waits
//! briefly for its neighbour.
//!
//! A saturated link never catches up after a pause. So a target that has fallen behind would use several members
//! permanently, and their streams would slow each other all around the ring. It therefore waits longer, unless another
//! member is twice as fast as the neighbour.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::Download;
use crate::{bitfield::PieceSet, piece::Piece};

/// The number of the ring's members that a target follows.
pub const FOLLOWED: usize = 3;
/// The time that a member gets to pass a piece on, or to answer at all. A piece takes a second at 10 Mbit/s.
pub(super) const BYPASS_DELAY: Duration = Duration::from_secs(3);
/// The wait for a neighbour that has not come up ends when the next member has announced more pieces than this. It announces two
/// before it has any, so a neighbour that has refused costs the time of two pieces, which is next to nothing on a fast link.
const HEAD_START_PIECES: u32 = 3;

/// A target's view of the ring. Takes up to 28 bytes a piece for each member that is a source.
#[derive(Debug, Default)]
pub(super) struct Ring {
    /// The other members, the nearest upstream first.
    members: Vec<PeerId>,
    /// When each member was first chosen to be followed, or last went down.
    awaited_since: BTreeMap<PeerId, Instant>,
    upstreams: BTreeMap<PeerId, Upstream>,
    /// How far this target has fallen behind through no fault of its neighbour. The pieces of the other members are held
    /// back for this much longer.
    lateness: Duration,
    /// Whether even the nearest source is held back, because a member nearer than that one may still come up.
    awaits_neighbour: bool,
}

/// A member that is a source.
#[derive(Debug)]
struct Upstream {
    /// The pieces that it has announced and that are still hidden from the planner, each with the time of its announcement.
    held_back: VecDeque<(Instant, Piece)>,
    /// The pieces of `held_back`.
    is_held_back: PieceSet,
    /// The pieces that the planner may see and may still want, the oldest first.
    seen: VecDeque<Piece>,
    /// The number of pieces that it has announced.
    announced: u32,
}

impl Ring {
    /// Notes that `peer` is a source for a package of `pieces`. Returns whether it is a member.
    pub(super) fn on_up(&mut self, peer: PeerId, pieces: u32) -> bool {
        if !self.members.contains(&peer) {
            return false;
        }
        let is_held_back = PieceSet::empty(pieces);
        let upstream = Upstream { held_back: VecDeque::new(), is_held_back, seen: VecDeque::new(), announced: 0 };
        self.upstreams.insert(peer, upstream);
        true
    }

    pub(super) fn on_down(&mut self, now: Instant, peer: PeerId) {
        if self.upstreams.remove(&peer).is_some() {
            self.awaited_since.insert(peer, now);
        }
    }

    pub(super) fn has_source(&self, peer: &PeerId) -> bool {
        self.upstreams.contains_key(peer)
    }

    /// Holds back a piece that `peer` has announced. Returns whether `peer` is a member.
    pub(super) fn hold_back(&mut self, now: Instant, peer: &PeerId, piece: Piece) -> bool {
        let Some(upstream) = self.upstreams.get_mut(peer) else { return false };
        if upstream.is_held_back.insert(piece) {
            upstream.held_back.push_back((now, piece));
            upstream.announced = upstream.announced.saturating_add(1);
        }
        true
    }

    /// When the next piece that is held back becomes visible to the planner.
    pub(super) fn due(&self) -> Option<Instant> {
        let due = |(peer, delay)| Some(self.upstreams.get(&peer)?.held_back.front()?.0 + delay);
        self.delays().filter_map(due).min()
    }

    /// The members that are sources, each with the time for which its pieces are held back. With the same delay for all,
    /// two targets would bypass a slow member together, and halve the rate of the member before it.
    fn delays(&self) -> impl Iterator<Item = (PeerId, Duration)> {
        let sources = self.members.iter().filter(|member| self.has_source(member));
        let delay = |between| if between == 0 { Duration::ZERO } else { self.lateness + BYPASS_DELAY * between };
        let awaited = u32::from(self.awaits_neighbour);
        sources.take(self.upstreams.len()).zip(awaited..).map(move |(peer, between)| (*peer, delay(between)))
    }

    /// Whether to wait for a member that is nearer than every source. `pieces` is the number of the package's pieces.
    fn should_await_neighbour(&self, now: Instant, pieces: u32) -> bool {
        let mut is_awaited = false;
        for member in &self.members {
            if let Some(nearest) = self.upstreams.get(member) {
                return is_awaited && nearest.announced <= HEAD_START_PIECES && nearest.announced < pieces;
            }
            is_awaited |= self.counts(now, member);
        }
        false
    }

    /// Whether `member` is a source, or may still become one in time.
    fn counts(&self, now: Instant, member: &PeerId) -> bool {
        self.upstreams.contains_key(member)
            || self.awaited_since.get(member).is_none_or(|since| now < *since + BYPASS_DELAY)
    }
}

impl Download {
    /// Makes this node a member of a ring. `members` are the others, the nearest upstream first. The caller disconnects
    /// the sources that are not to be followed.
    pub fn join_ring(&mut self, members: Vec<PeerId>) {
        self.ring.members = members;
    }

    /// The members of the ring to follow now. `None` without a ring, and while this node divides the pieces within a site.
    pub fn ring_sources(&mut self, now: Instant) -> Option<Vec<PeerId>> {
        if self.ring.members.is_empty() || self.site.is_some() {
            return None;
        }
        // Most targets may have refused the push. Trying them three at a time would then take long.
        let is_cut_off = self.ring.upstreams.is_empty()
            && !self.ring.members.iter().take(FOLLOWED).any(|it| self.ring.counts(now, it));
        let (mut followed, mut counted) = (Vec::new(), 0);
        for member in &self.ring.members {
            followed.push(*member);
            counted += usize::from(self.ring.counts(now, member));
            if counted == FOLLOWED && !is_cut_off {
                break;
            }
        }
        for member in &followed {
            self.ring.awaited_since.entry(*member).or_insert(now);
        }
        Some(followed)
    }

    /// Lets the planner see the pieces of the nearest member that is a source, and those of the others that are due.
    pub(super) fn release_held_back(&mut self, now: Instant) {
        self.ring.awaits_neighbour = self.ring.should_await_neighbour(now, self.pieces.stored().len());
        let mut released = Vec::new();
        for (peer, delay) in &self.ring.delays().collect::<Vec<_>>() {
            let Some(upstream) = self.ring.upstreams.get_mut(peer) else { continue };
            while let Some((at, piece)) = upstream.held_back.front().copied()
                && (at + *delay <= now || self.site.is_some())
            {
                upstream.held_back.pop_front();
                upstream.is_held_back.remove(piece);
                let is_known = self.sources.get(peer).is_none_or(|source| source.have.contains(piece));
                if self.pieces.pool().contains(piece) && !is_known {
                    upstream.seen.push_back(piece);
                }
                released.push((*peer, piece));
            }
        }
        for (peer, piece) in released {
            self.on_source_piece(now, &peer, piece);
        }
    }

    /// Handles a whole piece from `peer`. If that piece has bypassed a neighbour which is at least half as fast, the
    /// pieces of `peer` are held back for a while.
    pub(super) fn delay_after_bypass(&mut self, now: Instant, peer: PeerId) {
        let Some((_, delay)) = self.ring.delays().skip(1).find(|(other, _)| *other == peer) else { return };
        let Some(neighbour) = self.ring.delays().next().and_then(|(it, _)| self.sources.get(&it)) else { return };
        let rates = (neighbour.goodput.rate(), self.sources.get(&peer).and_then(|source| source.goodput.rate()));
        if let (Some(near), Some(far)) = rates
            && neighbour.outstanding > 0
            && near >= far / 2.0
            && let Some((at, _)) = self.ring.upstreams.get(&peer).and_then(|upstream| upstream.held_back.front())
        {
            self.ring.lateness += (now + BYPASS_DELAY).saturating_duration_since(*at + delay);
        }
    }

    /// The oldest pieces of the member `peer` that are still wanted: a run of at most `due` bytes, or else a single piece
    /// of at most `room` bytes. The newest piece may still be arriving there, and would leave the link half idle.
    pub(super) fn pick_oldest(&mut self, peer: PeerId, due: u64, room: u64) -> Option<Range<u32>> {
        if self.site.is_some() {
            return None;
        }
        let (seen, have) = (&mut self.ring.upstreams.get_mut(&peer)?.seen, &self.sources.get(&peer)?.have);
        let is_wanted = |piece: &Piece| self.pieces.pool().contains(*piece) && have.contains(*piece);
        while seen.pop_front_if(|piece| !is_wanted(piece)).is_some() {}
        let first = seen.front()?.0;
        let (mut end, mut bytes) = (first, 0);
        for piece in seen.iter() {
            bytes += u64::from(self.pieces.size(piece.0));
            if piece.0 != end || !is_wanted(piece) || bytes > room || (bytes > due && end > first) {
                break;
            }
            end += 1;
        }
        (end > first).then_some(first..end)
    }
}
