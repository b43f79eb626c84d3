//! Cut-through forwarding: a target of a push forwards pieces from memory while they arrive. Such pieces are *in transit*.
//!
//! The targets of a push form a ring, in which each fetches from the one before it. Store-and-forward would cost a ring of 48
//! nodes the time of 48 pieces. The last bytes of a piece are forwarded only once it has matched its hash, so an honest node
//! never completes a wrong piece, and is not blamed for one.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex},
};

use banyan_gossip::PeerId;
use banyan_library::{Verified, bitfield::PieceSet, manifest::Manifest, piece::Piece, serve::BLOCK_BYTES};
use banyan_system::lock;
use bytes::Bytes;
use tokio::sync::watch;

/// Maximum number of stored pieces that stay in memory for a peer that has asked for them. It gets the others from the disk.
const RETAINED_MAX: usize = 16;

/// The in-transit pieces of one download. They share their memory with the pieces that wait for the disk.
#[derive(Debug)]
pub(crate) struct CutThrough {
    manifest: Arc<Manifest>,
    state: Mutex<State>,
    /// Wakes the sessions that announce new pieces to subscribed peers.
    news: watch::Sender<()>,
}

#[derive(Debug)]
struct State {
    is_in_ring: bool,
    pieces: BTreeMap<Piece, Arriving>,
    /// The pieces that are on the disk, and that a session has yet to forward.
    retained: Vec<watch::Sender<Prefix>>,
    /// The pieces that have been requested.
    requested: PieceSet,
    /// The sources of which a piece was overtaken by a later one. Their pieces are forwarded only from the disk.
    slow: BTreeSet<PeerId>,
    /// The number of pieces whose forwarding has begun.
    count: u64,
}

#[derive(Debug)]
struct Arriving {
    source: PeerId,
    number: u64,
    size: usize,
    stage: Stage,
    prefix: watch::Sender<Prefix>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Requested,
    Begun,
    /// All bytes are here. From now on only the piece's [`Attempt`] decides whether it is completed.
    Received,
}

/// The first bytes of a piece, as far as they may be forwarded.
#[derive(Debug, Default)]
pub(crate) struct Prefix {
    /// Each with its offset in the piece.
    chunks: Vec<(usize, Bytes)>,
    bytes: usize,
    /// What a reader finds, once the chunks are gone.
    end: Option<Forward>,
}

/// What a session finds at an offset of an in-transit piece.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Forward {
    Chunk(Bytes),
    NotYet,
    /// The same bytes are on the disk.
    FromDisk,
    /// These bytes will never be a whole piece. What comes from another source must not complete them.
    Abandoned,
}

/// One attempt to receive an in-transit piece. It travels with the piece's bytes, and abandons the piece if it is dropped
/// before they were verified.
#[derive(Debug)]
pub(crate) struct Attempt {
    cut_through: Arc<CutThrough>,
    piece: Piece,
    number: u64,
    prefix: watch::Sender<Prefix>,
    /// The number of bytes that were added to the prefix.
    bytes: usize,
    is_verified: bool,
}

impl Prefix {
    /// Up to `bytes_max` bytes from `offset`.
    pub(crate) fn read(&self, offset: usize, bytes_max: usize) -> Forward {
        if let Some(end) = &self.end {
            return end.clone();
        }
        if offset >= self.bytes {
            return Forward::NotYet;
        }
        let (start, chunk) = &self.chunks[self.chunks.partition_point(|(start, _)| *start <= offset) - 1];
        Forward::Chunk(chunk.slice(offset - start..chunk.len().min(offset - start + bytes_max)))
    }
}

fn close(prefix: &watch::Sender<Prefix>, end: Forward) {
    prefix.send_replace(Prefix { end: Some(end), ..Prefix::default() });
}

impl Drop for Arriving {
    fn drop(&mut self) {
        if self.stage != Stage::Received {
            close(&self.prefix, Forward::Abandoned);
        }
    }
}

impl CutThrough {
    pub(crate) fn new(manifest: Arc<Manifest>, news: watch::Sender<()>) -> Self {
        let state = State {
            is_in_ring: false,
            pieces: BTreeMap::new(),
            retained: Vec::new(),
            requested: PieceSet::empty(manifest.piece_count()),
            slow: BTreeSet::new(),
            count: 0,
        };
        Self { manifest, state: Mutex::new(state), news }
    }

    /// Sets whether the download is in a ring. Otherwise no piece is forwarded from memory.
    pub(super) fn set_in_ring(&self, is_in_ring: bool) {
        lock(&self.state).is_in_ring = is_in_ring;
    }

    pub(super) fn is_in_ring(&self) -> bool {
        lock(&self.state).is_in_ring
    }

    /// Notes a request. Its pieces are announced to the next target at once, so that no link waits for a round trip. That
    /// holds only for a piece's first request: a later one may go to a peer that waits for this node.
    pub(super) fn on_requested(&self, source: PeerId, pieces: Range<u32>) {
        let mut state = lock(&self.state);
        for piece in pieces.map(Piece) {
            if state.requested.insert(piece) {
                self.add(&mut state, source, piece);
            }
        }
    }

    /// Notes that `source` has begun to send `piece`. An earlier attempt that is incomplete ends. `None` if the piece is
    /// not forwarded from memory.
    pub(crate) fn begin(self: &Arc<Self>, source: PeerId, piece: Piece) -> Option<Attempt> {
        let mut state = lock(&self.state);
        match state.pieces.get(&piece) {
            Some(it) if it.stage == Stage::Received => return None,
            Some(it) if it.stage == Stage::Requested && it.source == source => {}
            _ => {
                state.pieces.remove(&piece);
                self.add(&mut state, source, piece);
            }
        }
        let arriving = state.pieces.get_mut(&piece)?;
        arriving.stage = Stage::Begun;
        let (number, prefix) = (arriving.number, arriving.prefix.clone());
        Some(Attempt { cut_through: Arc::clone(self), piece, number, prefix, bytes: 0, is_verified: false })
    }

    fn add(&self, state: &mut State, source: PeerId, piece: Piece) {
        if !state.is_in_ring || state.slow.contains(&source) {
            return;
        }
        // A single block arrives too quickly to be worth it.
        let Some(at) = self.manifest.locate(piece).filter(|at| at.bytes > BLOCK_BYTES) else { return };
        state.count += 1;
        let (size, prefix) = (at.bytes as usize, watch::Sender::default());
        state.pieces.insert(piece, Arriving { source, number: state.count, size, stage: Stage::Requested, prefix });
        self.news.send_replace(());
    }

    /// Ends the incomplete pieces from `source` for which `is_over` holds: they will not get to the disk.
    pub(crate) fn end(&self, source: PeerId, is_over: impl Fn(Piece) -> bool) {
        lock(&self.state)
            .pieces
            .retain(|piece, it| it.stage == Stage::Received || it.source != source || !is_over(*piece));
    }

    /// Ends a piece that is on the disk. A cancelled request for it may have begun to arrive beside the one that has brought it.
    pub(super) fn on_stored(&self, piece: Piece) {
        let mut state = lock(&self.state);
        state.pieces.remove(&piece);
        if state.is_in_ring {
            self.news.send_replace(());
        }
    }

    pub(crate) fn pieces(&self) -> Vec<Piece> {
        lock(&self.state).pieces.keys().copied().collect()
    }

    /// Those of `pieces` that are in transit. Their bytes stay in memory for the caller, within [`RETAINED_MAX`].
    pub(crate) fn subscribe(&self, pieces: Range<u32>) -> Vec<(Piece, watch::Receiver<Prefix>)> {
        let state = lock(&self.state);
        state
            .pieces
            .range(Piece(pieces.start)..Piece(pieces.end))
            .map(|(piece, it)| (*piece, it.prefix.subscribe()))
            .collect()
    }
}

impl Attempt {
    /// The number of bytes that were forwarded.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a peer has asked for the piece.
    pub(super) fn is_awaited(&self) -> bool {
        self.prefix.receiver_count() > 0
    }

    /// Forwards the next `chunk`, which must not end the piece.
    pub(super) fn forward(&mut self, chunk: Bytes) {
        let start = self.bytes;
        self.bytes += chunk.len();
        self.prefix.send_modify(|prefix| {
            if prefix.end.is_none() {
                prefix.chunks.push((start, chunk));
                prefix.bytes = self.bytes;
            }
        });
    }

    /// Notes that the piece's last byte has arrived.
    pub(super) fn on_received(&self) {
        let state = &mut *lock(&self.cut_through.state);
        let Some(arriving) = state.pieces.get_mut(&self.piece).filter(|it| it.number == self.number) else { return };
        arriving.stage = Stage::Received;
        let source = arriving.source;
        // A stream carries one piece after the other, so the rest of the ring would wait behind a slow piece.
        let earlier = state.pieces.values().filter(|it| it.number < self.number && it.source != source);
        let overtaken = earlier.filter(|it| it.stage != Stage::Received && it.prefix.borrow().bytes < it.size / 2);
        state.slow.extend(overtaken.map(|it| it.source));
        state.pieces.retain(|_, it| it.stage == Stage::Received || !state.slow.contains(&it.source));
    }

    /// Forwards the rest of the piece.
    pub(super) fn complete(&mut self, verified: &Verified<Bytes>) {
        let mut start = 0;
        for segment in verified.parts() {
            if self.bytes < start + segment.len() {
                self.forward(segment.slice(self.bytes - start..));
            }
            start += segment.len();
        }
        self.is_verified = true;
    }

    /// Notes that the piece is on the disk. It stays in memory only for a peer that is close behind.
    pub(super) fn on_stored(self) {
        let retained = &mut lock(&self.cut_through.state).retained;
        retained.retain(|prefix| prefix.receiver_count() > 0);
        if self.is_awaited() && retained.len() < RETAINED_MAX {
            retained.push(self.prefix.clone());
        } else if self.prefix.borrow().end.is_none() {
            close(&self.prefix, Forward::FromDisk);
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let mut state = lock(&self.cut_through.state);
        if state.pieces.get(&self.piece).is_some_and(|it| it.number == self.number) {
            state.pieces.remove(&self.piece);
        }
        if !self.is_verified {
            close(&self.prefix, Forward::Abandoned);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::library::exchange::samples::{self, ONE, OTHER};

    const SIZE: usize = 1 << 20;

    /// A download in a ring, and the content of each of its `count` pieces.
    fn cut_through(count: usize) -> (Arc<CutThrough>, Bytes) {
        let content = Bytes::from(vec![7; SIZE]);
        let cut_through = CutThrough::new(samples::manifest(&content.repeat(count)), watch::Sender::new(()));
        cut_through.set_in_ring(true);
        (Arc::new(cut_through), content)
    }

    fn follow(cut_through: &CutThrough, piece: u32) -> watch::Receiver<Prefix> {
        cut_through.subscribe(piece..piece + 1).pop().expect("it passes").1
    }

    fn receive(
        cut_through: &Arc<CutThrough>,
        source: PeerId,
        piece: u32,
        content: &Bytes,
    ) -> (Attempt, watch::Receiver<Prefix>) {
        let mut attempt = cut_through.begin(source, Piece(piece)).expect("it passes");
        attempt.on_received();
        attempt.complete(&Verified::new(&cut_through.manifest, Piece(piece), vec![content.clone()]).expect("right"));
        (attempt, follow(cut_through, piece))
    }

    #[test]
    fn only_a_verified_piece_is_ever_whole() {
        let ((cut_through, right), wrong) = (cut_through(2), Bytes::from_static(b"wrong"));
        cut_through.on_requested(ONE, 0..1);
        let first = follow(&cut_through, 0);
        let mut attempt = cut_through.begin(ONE, Piece(0)).expect("it passes");
        attempt.forward(wrong.clone());
        attempt.on_received();
        assert_eq!([2, 5].map(|at| first.borrow().read(at, 2)), [Forward::Chunk(wrong.slice(2..4)), Forward::NotYet]);
        drop(attempt);
        assert_eq!(first.borrow().read(5, SIZE), Forward::Abandoned);
        cut_through.on_requested(ONE, 0..1);
        assert_eq!(cut_through.pieces(), [], "a second request promises nothing");

        // A right end from another source does not complete a wrong beginning.
        let mut slow = cut_through.begin(ONE, Piece(0)).expect("it passes");
        let second = follow(&cut_through, 0);
        slow.forward(wrong.clone());
        let (_attempt, third) = receive(&cut_through, OTHER, 0, &right);
        slow.forward(wrong);
        drop(slow);
        cut_through.end(OTHER, |_| true);
        assert_eq!(second.borrow().read(5, SIZE), Forward::Abandoned);
        assert!(third.borrow().read(0, SIZE) == Forward::Chunk(right));
    }

    #[test]
    fn the_pieces_of_an_overtaken_source_pass_no_more() {
        let (cut_through, content) = cut_through(3);
        cut_through.on_requested(ONE, 0..1);
        cut_through.on_requested(OTHER, 1..2);
        let mut slow = cut_through.begin(ONE, Piece(0)).expect("it passes");
        slow.forward(content.slice(..SIZE / 10));
        let _quick = receive(&cut_through, OTHER, 1, &content);
        cut_through.on_requested(ONE, 2..3);
        assert_eq!(cut_through.pieces(), [Piece(1)]);
    }

    #[test]
    fn a_peer_that_does_not_read_holds_few_pieces_in_memory() {
        let (cut_through, content) = cut_through(RETAINED_MAX + 2);
        let store = |piece: usize| {
            let (attempt, follower) = receive(&cut_through, ONE, piece as u32, &content);
            attempt.on_stored();
            follower
        };
        let is_in_memory = |follower: &watch::Receiver<Prefix>| follower.borrow().read(0, 1) != Forward::FromDisk;
        let mut followers: Vec<_> = (0..=RETAINED_MAX).map(store).collect();
        assert_eq!(followers.iter().position(|it| !is_in_memory(it)), Some(RETAINED_MAX));
        followers.remove(0);
        assert!(is_in_memory(&store(RETAINED_MAX + 1)));
    }
}
