//! Partial-view membership: the choice of the peers that a table holds once it is *full* (at its row limit).
//!
//! Linked peers come first, then peers that are useful for this node's tracks, then a random sample of the rest. An op (signed
//! gossip update) about any other peer is forwarded once, and not stored.

use std::time::Instant;

use super::{Gossip, push::id_hash, versions::version_of};
use crate::{
    PeerId, Presence, Role, Row, TrackEntry, TrackName,
    io::Applied,
    mix::{mix, mix_peer},
    op::{Claim, Op, SignedOp},
};

/// A full table admits one in this many of the new peers that are neither linked nor useful.
const ADMIT_ONE_IN: u8 = 16;
/// The version recorded for a dead incarnation, so that none of its rows (gossiped peer-table entries) counts as new.
const DEAD: u32 = u32::MAX;
/// Maximum number of rows sampled to find one to evict.
const PROBES_MAX: usize = 32;
/// Possible parents on one track count as useful until the table holds `table_rows_max / PARENT_SHARE_DIVISOR` of them.
const PARENT_SHARE_DIVISOR: usize = 4;

impl Gossip {
    /// Whether the table is full. This node's own row is not counted.
    pub(super) const fn is_full(&self) -> bool {
        self.table.live_len() > self.config.table_rows_max
    }

    /// Checks whether an op about a peer outside the table is new. Without this check duplicates would circulate forever.
    pub(super) fn judge_outside(&self, op: &Op) -> Applied {
        match op {
            Op::Row(row) => {
                let row_is = (row.incarnation, version_of(row.version));
                let known = self.outside.newest(&row.peer).unwrap_or_default();
                // This node may have forwarded the row earlier without storing it. If the row is useful now, store it.
                let wanted = row_is == known && self.is_wanted(row);
                if row_is > known || wanted { Applied::Applied } else { Applied::AlreadySeen }
            }
            Op::Death(claim)
                if self.outside.newest(&claim.suspect).unwrap_or_default() >= (claim.suspect_incarnation, DEAD) =>
            {
                Applied::AlreadySeen
            }
            Op::Suspicion(_) if self.forwarded_suspicions.contains(id_hash(self.salt, &op.id())) => {
                Applied::AlreadySeen
            }
            Op::Death(_) | Op::Suspicion(_) | Op::UserEvent(_) => Applied::Applied,
        }
    }

    /// Whether `row` was left out when the table was full, and the table has room for it now.
    pub(super) fn has_room_at_last(&self, row: &Row) -> bool {
        !self.is_full()
            && self.outside.newest(&row.peer) == Some((row.incarnation, version_of(row.version)))
            && self.table.entry(&row.peer).is_none()
    }

    /// Handles an op about a peer outside the table: forwards the op once, and may admit the peer's row.
    pub(super) fn apply_outside(&mut self, now: Instant, op: &Op, signed: &SignedOp) {
        let first = match op {
            Op::Row(row) => {
                let first = self.outside.note(&row.peer, row.incarnation, version_of(row.version));
                if self.make_room(row) {
                    self.apply_row(now, row, signed);
                }
                first
            }
            Op::Death(claim) => self.outside.note(&claim.suspect, claim.suspect_incarnation, DEAD),
            Op::Suspicion(claim) => {
                self.forwarded_suspicions.insert(id_hash(self.salt, &op.id())) && self.is_among_first_accusers(claim)
            }
            Op::UserEvent(_) => false,
        };
        if first {
            self.queue_push(now, signed);
        }
    }

    /// Whether `claim` is among the first few accusations of its suspect. Later accusations are not forwarded.
    fn is_among_first_accusers(&mut self, claim: &Claim) -> bool {
        let suspect = mix_peer(self.salt, &claim.suspect);
        let mut accusers = 0..=u64::from(self.config.suspicion.confirmations);
        accusers.any(|nth| self.forwarded_suspicions.insert(mix(suspect, [claim.suspect_incarnation, nth, 1])))
    }

    fn is_wanted(&self, row: &Row) -> bool {
        row.presence == Presence::Alive && (self.push.is_linked(&row.peer) || self.is_useful(row))
    }

    /// Whether `row` belongs to an origin, or to a possible parent on a track with too few known parents.
    /// An origin's row is always useful: an origin announces a track only once, and this node may subscribe later.
    fn is_useful(&self, row: &Row) -> bool {
        row.tracks.iter().any(|(track, entry)| entry.role != Role::Member || self.lacks_parents(row.peer, track, entry))
    }

    fn lacks_parents(&self, peer: PeerId, track: &TrackName, entry: &TrackEntry) -> bool {
        if entry.depth.is_none() || entry.free == 0 || !self.own.body.tracks.contains_key(track) {
            return false;
        }
        let known = entry.publisher(peer).and_then(|origin| self.table.publication(track, entry.epoch, origin));
        known.is_none_or(|known| known.candidates() < self.config.table_rows_max / PARENT_SHARE_DIVISOR)
    }

    /// Tries to evict a peer to make room for `row`; returns whether `row` may be added. If none can be evicted, the
    /// table grows beyond its limit in two cases: `row` belongs to a linked peer, or to the origin of a wanted track.
    fn make_room(&mut self, row: &Row) -> bool {
        let wanted = self.is_wanted(row);
        if row.presence != Presence::Alive || (!wanted && self.rng.u8(..ADMIT_ONE_IN) != 0) {
            return false;
        }
        let Some(victim) = self.draw_peer_to_evict(wanted) else {
            return self.push.is_linked(&row.peer) || self.is_requested_origin(row);
        };
        self.evict(victim);
        true
    }

    /// Evicts a peer if the table exceeds its limit after a link has closed. Only linked peers may exceed the limit.
    pub(super) fn evict_if_over_limit(&mut self) {
        if self.table.live_len() > self.config.table_rows_max + 1 + self.push.links().count()
            && let Some(victim) = self.draw_peer_to_evict(true)
        {
            self.evict(victim);
        }
    }

    fn evict(&mut self, peer: PeerId) {
        if let Some(row) = self.table.row(&peer) {
            self.outside.note(&peer, row.incarnation, version_of(row.version));
        }
        self.suspicions.forget(&peer);
        self.table.remove(&peer);
    }

    /// Whether `row` is the origin of a track that this node follows or wants, and so must not be evicted. Only the newest
    /// origin of a track counts, so at most one row per track is protected.
    fn is_needed_origin(&self, row: &Row) -> bool {
        row.tracks.iter().any(|(track, entry)| {
            entry.role == Role::Origin
                && self.own.body.tracks.contains_key(track)
                && self.table.publications(track).next_back().is_some_and(|(_, newest, _)| newest == row.peer)
        })
    }

    /// Picks a random peer to evict, one that is neither linked nor useful. With `or_useful`, falls back on a useful peer.
    fn draw_peer_to_evict(&mut self, or_useful: bool) -> Option<PeerId> {
        let mut useful = None;
        for _ in 0..PROBES_MAX {
            let row = self.table.sample_live(&mut self.rng)?;
            if row.peer == self.me || self.push.is_linked(&row.peer) || self.is_needed_origin(row) {
                continue;
            }
            if !self.is_useful(row) {
                return Some(row.peer);
            }
            useful.get_or_insert(row.peer);
        }
        if or_useful { useful } else { None }
    }
}
