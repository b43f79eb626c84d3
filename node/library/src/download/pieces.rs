//! The state of a job's pieces: which are stored, which are requested, and how many sources have each piece.

use std::ops::Range;

use banyan_gossip::{PeerId, mix_peer};

use crate::{
    bitfield::PieceSet,
    piece::{PIECE_BYTES, Piece},
};

/// Maximum number of candidates examined to find the rarest piece. This covers a package of up to 4 GiB. In a larger
/// package, the search starts at a random piece and sees only a sample.
const CANDIDATES_MAX: u32 = 4096;

/// Which of the rarest pieces comes next.
#[derive(Debug, Clone, Copy)]
pub(super) enum Order {
    /// Prefer this piece if it is among the rarest, so that disks read and write sequentially.
    After(Piece),
    /// Prefer the piece with this node's highest [`score`]. Otherwise nodes that fetch a package together would all request
    /// the same next piece, and the only source would send it to each of them.
    Scored(PeerId),
    /// As `Scored`, but among all pieces. Nodes behind a link that is not yet known would all fetch the same rarest piece.
    ScoredOnly(PeerId),
}

/// The rendezvous-hashing score of `node` for a group of pieces, its `lot`. All versions of Banyan must compute the same score.
pub(super) fn score(node: &PeerId, lot: u64) -> u64 {
    mix_peer(lot, node)
}

/// The state of each piece of a job. Takes about 12 bytes a piece.
#[derive(Debug)]
pub(super) struct Pieces {
    sizes: Box<[u32]>,
    /// For each piece, its [`lot`](Self::lot).
    lots: Box<[u32]>,
    /// For each piece, the number of sources that have it.
    holders: Box<[u16]>,
    /// For each piece, the number of pending requests.
    requests: Box<[u8]>,
    stored: PieceSet,
    /// Pieces that are received but not stored yet.
    arrived: PieceSet,
    /// Pieces that are neither received nor requested.
    pool: PieceSet,
    bytes: u64,
    stored_bytes: u64,
    arrived_bytes: u64,
    /// The bytes of all requests for pieces that have more than one.
    repeated_bytes: u64,
}

impl Pieces {
    pub(super) fn new(sizes: Box<[u32]>, stored: PieceSet) -> Self {
        let len = stored.len();
        assert_eq!(sizes.len(), len as usize, "the set is one of this package's pieces");
        let mut pool = PieceSet::empty(len);
        for piece in stored.missing() {
            pool.insert(piece);
        }
        let sum =
            |pieces: &mut dyn Iterator<Item = Piece>| pieces.map(|piece| u64::from(sizes[piece.0 as usize])).sum();
        let (bytes, stored_bytes) = (sum(&mut (0..len).map(Piece)), sum(&mut stored.iter()));
        let offsets = sizes.iter().scan(0, |offset, size| Some(std::mem::replace(offset, *offset + u64::from(*size))));
        Self {
            lots: offsets.map(|offset| (offset / u64::from(PIECE_BYTES)) as u32).collect(),
            holders: vec![0; sizes.len()].into(),
            requests: vec![0; sizes.len()].into(),
            sizes,
            stored,
            arrived: PieceSet::empty(len),
            pool,
            bytes,
            stored_bytes,
            arrived_bytes: 0,
            repeated_bytes: 0,
        }
    }

    pub(super) fn size(&self, piece: u32) -> u32 {
        self.sizes[piece as usize]
    }

    /// The number of the piece's *lot*: adjacent pieces of about [`PIECE_BYTES`] together. Small pieces are divided among
    /// nodes by lots, so that one request covers many of them.
    pub(super) fn lot(&self, piece: u32) -> u64 {
        self.lots[piece as usize].into()
    }

    pub(super) const fn stored(&self) -> &PieceSet {
        &self.stored
    }

    /// The pieces that are neither received nor requested.
    pub(super) const fn pool(&self) -> &PieceSet {
        &self.pool
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) const fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// Received bytes that wait for the disk.
    pub(super) const fn arrived_bytes(&self) -> u64 {
        self.arrived_bytes
    }

    pub(super) fn requests(&self, piece: u32) -> u8 {
        self.requests[piece as usize]
    }

    /// Whether the piece has been received, stored or not.
    pub(super) fn is_received(&self, piece: u32) -> bool {
        self.stored.contains(Piece(piece)) || self.arrived.contains(Piece(piece))
    }

    /// Records that a source has gained (`has`) or lost the piece.
    pub(super) fn on_holder(&mut self, piece: Piece, has: bool) {
        let holders = &mut self.holders[piece.0 as usize];
        *holders = if has { holders.saturating_add(1) } else { holders.saturating_sub(1) };
    }

    /// Whether at most one source has the piece, so that a request for it cannot move to another source.
    pub(super) fn has_one_holder(&self, piece: u32) -> bool {
        self.holders[piece as usize] <= 1
    }

    /// The bytes of all requests for pieces that have more than one.
    pub(super) const fn repeated_bytes(&self) -> u64 {
        self.repeated_bytes
    }

    fn set_requests(&mut self, piece: u32, requests: u8) {
        let size = u64::from(self.size(piece));
        let repeated = |requests: u8| if requests > 1 { u64::from(requests) * size } else { 0 };
        let before = std::mem::replace(&mut self.requests[piece as usize], requests);
        self.repeated_bytes = self.repeated_bytes + repeated(requests) - repeated(before);
    }

    pub(super) fn on_requested(&mut self, piece: u32) {
        self.set_requests(piece, self.requests(piece) + 1);
        self.pool.remove(Piece(piece));
    }

    /// Records that a request for the piece was cancelled or fulfilled.
    pub(super) fn on_request_over(&mut self, piece: u32) {
        self.set_requests(piece, self.requests(piece) - 1);
        self.pool_if_wanted(piece);
    }

    /// Records that the piece was fully received.
    pub(super) fn on_arrived(&mut self, piece: u32) {
        self.arrived.insert(Piece(piece));
        self.arrived_bytes += u64::from(self.size(piece));
        self.pool.remove(Piece(piece));
    }

    /// Records that a received piece was `stored` or dropped. Returns whether the piece was waiting for the disk.
    pub(super) fn on_settled(&mut self, piece: u32, stored: bool) -> bool {
        if !self.arrived.remove(Piece(piece)) {
            return false;
        }
        let bytes = u64::from(self.size(piece));
        self.arrived_bytes -= bytes;
        if stored {
            self.stored.insert(Piece(piece));
            self.stored_bytes += bytes;
        } else {
            self.pool_if_wanted(piece);
        }
        true
    }

    fn pool_if_wanted(&mut self, piece: u32) {
        if self.requests(piece) == 0 && !self.is_received(piece) {
            self.pool.insert(Piece(piece));
        }
    }

    /// Whether any piece in `have` is not stored yet.
    pub(super) fn lacks_any(&self, have: &PieceSet) -> bool {
        have.iter().any(|piece| !self.stored.contains(piece))
    }

    /// Picks the next pieces to request from a source that has the pieces `have`. Returns a run of the rarest pieces,
    /// of at most `bytes` in total. `None` if there is no candidate, or the first piece is already too large.
    pub(super) fn pick(
        &self,
        have: &PieceSet,
        bytes: u64,
        order: Order,
        rng: &mut fastrand::Rng,
    ) -> Option<Range<u32>> {
        let rarity = |piece: &Piece| self.holders[piece.0 as usize];
        let from = rng.u32(0..self.pool.len().max(1));
        let candidates = || self.pool.both_from(have, from).take(CANDIDATES_MAX as usize);
        let rarest = candidates().min_by_key(rarity)?;
        let is_as_rare = |piece: &Piece| matches!(order, Order::ScoredOnly(_)) || rarity(piece) <= rarity(&rarest);
        let first = match order {
            Order::After(next) => {
                Some(next).filter(|next| self.pool.contains(*next) && have.contains(*next) && is_as_rare(next))
            }
            Order::Scored(me) | Order::ScoredOnly(me) => {
                candidates().filter(is_as_rare).min_by_key(|piece| (!score(&me, self.lot(piece.0)), piece.0))
            }
        };
        let first = first.unwrap_or(rarest);
        let mut room = bytes;
        let run = (first.0..self.pool.len()).map(Piece).take_while(|piece| {
            let size = u64::from(self.size(piece.0));
            let fits = size <= room;
            room = room.saturating_sub(size);
            fits && self.pool.contains(*piece) && have.contains(*piece) && rarity(piece) == rarity(&first)
        });
        let count = run.count() as u32;
        (count > 0).then_some(first.0..first.0 + count)
    }
}
