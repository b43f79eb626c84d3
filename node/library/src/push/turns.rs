//! Round-robin choice of the target at which the source feeds new pieces into the ring.
//!
//! Two streams would share the uplink unevenly, and the whole ring would wait behind the pieces of the slower one. But a
//! slow target can be recognised only by comparison, so the targets take *turns*, each four times as long as the one
//! before. A target that is less than half as fast as the previous one gets only a turn of the initial length.
//!
//! The ring is the chain in which the receivers of a push (the targets) forward pieces to each other.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::{Offers, PEER_AHEAD_BYTES_MIN, Peer};
use crate::{download::WINDOW_BYTES_MAX, serve::connections::extra_depth_bytes};

/// The length of the first turn, and the time that a target gets after its turn to fetch and pass on what it was offered.
const FIRST_TURN: Duration = Duration::from_secs(3);
/// A change of turns stalls the ring for about half a second, which is too much for a push that ends within this time.
const LAST_TURN: Duration = Duration::from_secs(10);
/// A target is offered what it fetches in this time.
pub(super) const AHEAD_TIME: Duration = Duration::from_millis(500);

/// The turn of one target.
#[derive(Debug, Clone, Copy)]
pub(super) struct Turn {
    peer: PeerId,
    begun: Instant,
    length: Duration,
    pub(super) fetched_bytes: u64,
    /// The rate of the turn before, in bytes a second.
    rate_before: f64,
}

impl Turn {
    pub(super) fn is_of(&self, peer: &PeerId) -> bool {
        self.peer == *peer
    }

    fn rate(&self, now: Instant) -> f64 {
        self.fetched_bytes as f64 / now.saturating_duration_since(self.begun).max(AHEAD_TIME / 2).as_secs_f64()
    }

    fn ahead_bytes(&self, now: Instant) -> u64 {
        ((self.rate(now) * AHEAD_TIME.as_secs_f64()) as u64).clamp(PEER_AHEAD_BYTES_MIN, WINDOW_BYTES_MAX)
    }
}

impl Offers {
    /// The target that is to get pieces that were never offered, and how many bytes of them.
    pub(super) fn next_fed(&mut self, now: Instant) -> Option<(PeerId, u64)> {
        for peer in self.peers.values_mut() {
            while peer.unforwarded.pop_front_if(|piece| self.had[piece.0 as usize] > 1).is_some() {}
        }
        if let Some(turn) = &mut self.turn
            && now >= turn.begun + FIRST_TURN
            && turn.rate(now) < turn.rate_before / 2.0
        {
            turn.length = FIRST_TURN;
        }
        let mut length = FIRST_TURN;
        if let Some(turn) = self.turn
            && let Some((_, peer)) = self.offered().find(|(id, _)| turn.is_of(id))
            && !self.is_late(now, peer)
        {
            let (ahead_bytes, spent) = (
                turn.ahead_bytes(now) + extra_depth_bytes(self.connections),
                now.saturating_duration_since(turn.begun),
            );
            let is_alone = self.offered().nth(1).is_none();
            let unforwarded_bytes = self.unforwarded_bytes(peer);
            let is_backed_up = unforwarded_bytes > 2 * ahead_bytes;
            let is_ending = || self.unoffered_bytes() as f64 <= turn.rate(now) * LAST_TURN.as_secs_f64();
            if is_alone || (!is_backed_up && (spent < turn.length || is_ending())) {
                // Half, so that the next offer arrives before the peer has fetched this one.
                return (peer.open_bytes < ahead_bytes).then_some((turn.peer, ahead_bytes / 2));
            }
            // Wait until all earlier pieces have reached the next target, or it would receive two streams at once.
            if (peer.open_bytes > 0 || (unforwarded_bytes > 0 && !is_backed_up)) && spent < turn.length + FIRST_TURN {
                return None;
            }
            length = if spent < turn.length { turn.length } else { turn.length.saturating_mul(4) };
        }
        // Pieces flow towards the lower ids.
        let before = self.turn.map(|turn| turn.peer);
        let able = self.offered().filter(|(_, peer)| !self.is_late(now, peer)).map(|(id, _)| *id);
        let peer = able.max_by_key(|id| (before.is_some_and(|before| *id < before), *id))?;
        let rate_before = self.turn.map_or(0.0, |turn| turn.rate(now));
        self.turn = Some(Turn { peer, begun: now, length, fetched_bytes: 0, rate_before });
        (self.peers[&peer].open_bytes < PEER_AHEAD_BYTES_MIN).then_some((peer, PEER_AHEAD_BYTES_MIN / 2))
    }

    /// The size of the pieces that no target has or was offered.
    fn unoffered_bytes(&self) -> u64 {
        self.sizes.iter().zip(&self.copies).filter(|(_, copies)| **copies == 0).map(|(size, _)| u64::from(*size)).sum()
    }

    /// The bytes that `peer` has fetched and has not passed on. They pile up if its uplink is slow.
    fn unforwarded_bytes(&self, peer: &Peer) -> u64 {
        let alone = peer.unforwarded.iter().filter(|piece| self.had[piece.0 as usize] == 1);
        alone.map(|piece| u64::from(self.sizes[piece.0 as usize])).sum()
    }
}
