//! Super-seeding: to push a package to many peers, the source hands different pieces to different peers, which fetch the
//! rest from each other. One peer at a time is *fed* (`turns.rs`), and passes the pieces around the ring of targets.
//!
//! The source offers a fed peer a few pieces that no other peer was offered, and more once it has fetched those. A
//! piece is offered a second time in two cases only: the peer that was offered it is much slower than the others, or a
//! peer gets nothing from other peers. So every piece leaves the source once before any piece leaves it twice.
//!
//! Targets in other sites are *exempt*: they see all pieces, and divide them within their site as in any download. If
//! they were the only targets to get a piece, that piece would have to cross the link between the sites a second time.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, sort};

use self::turns::Turn;
use super::{
    bitfield::PieceSet,
    piece::{PIECE_BYTES, Piece},
};
pub(crate) use policy::is_like;
pub use policy::{Accept, NoTarget, Targets};

mod policy;
mod turns;

/// Maximum number of peers in one push. Each peer takes two bits of memory per piece.
pub const PEERS_MAX: usize = 4096;

/// Minimum bytes that a peer is offered beyond those that it has fetched.
const PEER_AHEAD_BYTES_MIN: u64 = 2 * 1024 * 1024;

/// (factor, minimum): a peer is late after this multiple of the average time per piece, but not before the minimum.
const LATE_THRESHOLD: (u32, Duration) = (3, Duration::from_secs(1));
/// The time assumed for a piece before any was fetched.
const INITIAL_PIECE_TIME: Duration = Duration::from_secs(3);

/// The pieces that a package's source offers to each peer. Takes about 8 bytes a piece.
#[derive(Debug)]
pub struct Offers {
    sizes: Box<[u32]>,
    /// For each piece, the number of peers that have it or were offered it.
    copies: Box<[u16]>,
    /// No piece before this one lacks copies, so the search for a piece that was never offered begins here.
    fresh_from: usize,
    /// For each piece, the number of peers that have it.
    had: Box<[u16]>,
    /// The pieces that a peer has got after it was offered them.
    sent: PieceSet,
    /// The time that a peer waits for a piece from the source, as an exponentially weighted moving average.
    time: Duration,
    peers: BTreeMap<PeerId, Peer>,
    /// The targets of the push, which may see only the pieces that they are offered.
    targets: BTreeSet<PeerId>,
    /// Targets that see all pieces and are offered none. Their pieces count neither in `copies` nor in `had`.
    exempt: BTreeSet<PeerId>,
    none: PieceSet,
    /// Whether the targets form a ring. A single target does not, and is offered everything at once.
    is_ring: bool,
    turn: Option<Turn>,
    /// The number of parallel connections on which the source sends.
    connections: usize,
}

#[derive(Debug)]
struct Peer {
    have: PieceSet,
    have_bytes: u64,
    /// The pieces that the peer has or was offered.
    known: PieceSet,
    /// Bytes that the peer was offered and still lacks.
    open_bytes: u64,
    /// The start of the peer's current wait: when it last got an offered piece, or got an offer while none was pending.
    waiting_since: Instant,
    /// Time at which the peer last got a piece from another peer.
    last_from_peer_at: Instant,
    /// The pieces that it has fetched from the source, from the oldest one on that no second peer has.
    unforwarded: VecDeque<Piece>,
}

impl Peer {
    /// Records an offer. Returns whether the piece is new to the peer.
    fn offer(&mut self, now: Instant, piece: Piece, bytes: u32) -> bool {
        let new = self.known.insert(piece);
        if new {
            if self.open_bytes == 0 {
                self.waiting_since = now;
            }
            self.open_bytes += u64::from(bytes);
        }
        new
    }

    /// The offered pieces that the peer still lacks.
    fn open(&self) -> impl Iterator<Item = Piece> {
        self.known.without(&self.have)
    }
}

impl Offers {
    /// Creates the state of a push to the targets `targets`, for a package with pieces of `sizes`.
    #[must_use]
    pub fn new(sizes: impl IntoIterator<Item = u32>, targets: impl IntoIterator<Item = PeerId>) -> Self {
        let targets: BTreeSet<PeerId> = targets.into_iter().collect();
        let sizes: Box<[u32]> = sizes.into_iter().collect();
        let counts: Box<[u16]> = vec![0; sizes.len()].into();
        Self {
            copies: counts.clone(),
            fresh_from: 0,
            had: counts,
            sent: PieceSet::empty(sizes.len() as u32),
            none: PieceSet::empty(sizes.len() as u32),
            sizes,
            time: INITIAL_PIECE_TIME,
            peers: BTreeMap::new(),
            is_ring: targets.len() != 1,
            targets,
            exempt: BTreeSet::new(),
            turn: None,
            connections: 1,
        }
    }

    /// Notes the number of parallel connections on which the source sends.
    pub const fn set_connections(&mut self, count: usize) {
        self.connections = count;
    }

    /// Lets the target `peer` see all pieces for the rest of the push. The pieces that it was offered are offered to others.
    pub fn exempt(&mut self, now: Instant, peer: PeerId) {
        if self.exempt.contains(&peer) {
            return;
        }
        let have = self.peers.get(&peer).map(|peer| peer.have.clone());
        self.handle_down(&peer);
        self.exempt.insert(peer);
        if let Some(have) = have {
            self.handle_up(now, peer, have);
        }
    }

    /// Adds a peer that has the pieces `have`. Returns whether the peer was accepted.
    pub fn handle_up(&mut self, now: Instant, peer: PeerId, have: PieceSet) -> bool {
        self.handle_down(&peer);
        if self.peers.len() >= PEERS_MAX || have.len() as usize != self.sizes.len() {
            return false;
        }
        for piece in have.iter().filter(|_| !self.exempt.contains(&peer)) {
            self.copies[piece.0 as usize] += 1;
            self.had[piece.0 as usize] += 1;
        }
        let have_bytes = have.iter().map(|piece| u64::from(self.sizes[piece.0 as usize])).sum();
        self.peers.insert(
            peer,
            Peer {
                known: have.clone(),
                have,
                have_bytes,
                open_bytes: 0,
                waiting_since: now,
                last_from_peer_at: now,
                unforwarded: VecDeque::new(),
            },
        );
        true
    }

    /// Records that `peer` has announced more pieces.
    pub fn handle_has(&mut self, now: Instant, peer: &PeerId, pieces: Range<u32>) {
        let (late, is_exempt) = (self.late(), self.exempt.contains(peer));
        let mut turn = self.turn.as_mut().filter(|turn| turn.is_of(peer));
        let Some(peer) = self.peers.get_mut(peer) else { return };
        for piece in (pieces.start..pieces.end.min(peer.have.len())).map(Piece) {
            if !peer.have.insert(piece) {
                continue;
            }
            let bytes = u64::from(self.sizes[piece.0 as usize]);
            peer.have_bytes += bytes;
            if is_exempt {
                continue;
            }
            self.had[piece.0 as usize] += 1;
            if peer.known.insert(piece) {
                self.copies[piece.0 as usize] += 1;
                peer.last_from_peer_at = now;
            } else {
                peer.open_bytes -= bytes;
                self.sent.insert(piece);
                if let Some(turn) = &mut turn {
                    turn.fetched_bytes += bytes;
                    peer.unforwarded.push_back(piece);
                }
                let took = now.saturating_duration_since(peer.waiting_since).min(late);
                self.time = (self.time * 7 + took) / 8;
                peer.waiting_since = now;
            }
        }
    }

    /// Removes a peer that has declined the push. It is served like any other peer from now on.
    pub fn handle_out(&mut self, peer: &PeerId) {
        self.handle_down(peer);
        self.targets.remove(peer);
    }

    /// Removes a disconnected peer, which remains a target and may come back.
    pub fn handle_down(&mut self, peer: &PeerId) {
        if let Some(peer) = self.peers.remove(peer).filter(|_| !self.exempt.contains(peer)) {
            peer.known.iter().for_each(|piece| self.copies[piece.0 as usize] -= 1);
            peer.have.iter().for_each(|piece| self.had[piece.0 as usize] -= 1);
            self.fresh_from = 0;
        }
    }

    /// The pieces that `peer` may see: those that it has or was offered. `None` if the peer is not a target, or is exempt.
    #[must_use]
    pub fn known(&self, peer: &PeerId) -> Option<&PieceSet> {
        let targets = || self.targets.contains(peer).then_some(&self.none);
        self.peers.get(peer).map(|peer| &peer.known).or_else(targets).filter(|_| !self.exempt.contains(peer))
    }

    /// Whether `peer` is currently taking part in the push.
    #[must_use]
    pub fn is_up(&self, peer: &PeerId) -> bool {
        self.peers.contains_key(peer)
    }

    /// Bytes that a peer has.
    #[must_use]
    pub fn have_bytes(&self, peer: &PeerId) -> u64 {
        self.peers.get(peer).map_or(0, |peer| peer.have_bytes)
    }

    /// Whether every target has more than half of what the best one has, and half of what the source has sent. Such a ring has no
    /// bottleneck link. In an update only the second test is meaningful, since all targets begin with most of the package.
    #[must_use]
    pub fn is_keeping_up(&self) -> bool {
        let best = self.peers.values().map(|peer| peer.have_bytes).max().unwrap_or(0);
        let size = |piece: Piece| u64::from(self.sizes[piece.0 as usize]);
        let sent_bytes: u64 = self.sent.iter().map(size).sum();
        let keeps_up = |peer: &Peer| {
            peer.have_bytes > best / 2 && self.sent.without(&peer.have).map(size).sum::<u64>() <= sent_bytes / 2
        };
        self.is_ring && self.exempt.is_empty() && best > 0 && self.peers.values().all(keeps_up)
    }

    /// The next offer, as (peer, pieces). Pieces that were never offered go first, to the peer whose turn
    /// it is. After that, overdue pieces are offered a second time.
    pub fn poll_offer(&mut self, now: Instant) -> Option<(PeerId, Range<u32>)> {
        self.fresh_from += self.copies[self.fresh_from..].iter().take_while(|copies| **copies > 0).count();
        let fresh = Some(self.fresh_from).filter(|first| *first < self.copies.len());
        let (id, first, most) = match fresh {
            Some(first) if self.is_ring => {
                let (id, bytes) = self.next_fed(now)?;
                (id, first as u32, bytes)
            }
            Some(first) => (*self.offered().next()?.0, first as u32, u64::MAX),
            None => {
                let (id, piece) = self.second(now)?;
                // The targets in a ring have few other sources for a run of small pieces, so offer the run at once.
                (id, piece.0, if self.is_ring { PIECE_BYTES.into() } else { 1 })
            }
        };
        let peer = self.peers.get_mut(&id)?;
        let copies = self.copies[first as usize];
        let (mut end, mut bytes) = (first, 0);
        while bytes < most
            && self.copies.get(end as usize) == Some(&copies)
            && peer.offer(now, Piece(end), self.sizes[end as usize])
        {
            self.copies[end as usize] += 1;
            bytes += u64::from(self.sizes[end as usize]);
            end += 1;
        }
        Some((id, first..end))
    }

    /// A peer and an overdue piece for a second offer.
    fn second(&self, now: Instant) -> Option<(PeerId, Piece)> {
        let late = self.late();
        let (had, copies) = (|piece: Piece| self.had[piece.0 as usize], |piece: Piece| self.copies[piece.0 as usize]);
        let waiting = || self.peers.values().filter(|peer| self.is_late(now, peer));
        // Find the pieces that no peer has and that were offered only to peers that are late.
        let mut stuck: BTreeMap<Piece, u16> = BTreeMap::new();
        for piece in waiting().flat_map(Peer::open).filter(|piece| had(*piece) == 0) {
            *stuck.entry(piece).or_default() += 1;
        }
        stuck.retain(|piece, late| *late == copies(*piece));
        let mut idle: Vec<_> =
            self.offered().filter(|(_, peer)| peer.open_bytes == 0 && !peer.known.is_full()).collect();
        if self.is_ring {
            // A pause starves all targets downstream. Serving them all at once would slow each piece, at the source and
            // around the ring.
            let served = self.offered().filter(|(_, peer)| peer.open_bytes > 0 && !self.is_late(now, peer)).count();
            if served > 0 && self.time.saturating_mul(served as u32) >= turns::AHEAD_TIME {
                return None;
            }
            sort::by_key(&mut idle, |(_, peer)| peer.last_from_peer_at);
        }
        idle.into_iter().find_map(|(id, peer)| {
            // If the peer gets nothing from other peers, offer it the pieces that they have and could have sent.
            let is_unfed = now.saturating_duration_since(peer.last_from_peer_at) >= late;
            let unfed = is_unfed.then(|| peer.known.missing().filter(|piece| had(*piece) > 0));
            let stuck = stuck.keys().copied().filter(|piece| !peer.known.contains(*piece));
            let piece = stuck.chain(unfed.into_iter().flatten()).min_by_key(|piece| (had(*piece), copies(*piece)))?;
            Some((*id, piece))
        })
    }

    /// The peers that get offers.
    fn offered(&self) -> impl Iterator<Item = (&PeerId, &Peer)> {
        self.peers.iter().filter(|(id, _)| !self.exempt.contains(id))
    }

    fn is_late(&self, now: Instant, peer: &Peer) -> bool {
        peer.open_bytes > 0 && now.saturating_duration_since(peer.waiting_since) >= self.late()
    }

    fn late(&self) -> Duration {
        (self.time * LATE_THRESHOLD.0).max(LATE_THRESHOLD.1)
    }
}

#[cfg(test)]
mod tests;
