//! The pieces that are *passing*: a target of a push hands them on while they arrive.
//!
//! Waiting for each whole piece would cost a ring of 48 the time of 48 pieces. The last bytes of a piece go on only once
//! it has matched its hash, so an honest node never completes a wrong piece, and is not blamed for one.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex},
};

use banyan_gossip::PeerId;
use banyan_library::{
    bitfield::PieceSet,
    manifest::Manifest,
    piece::{Piece, verify},
    serve::BLOCK_BYTES,
};
use banyan_system::lock;
use tokio::sync::watch;

/// The first bytes of a piece. They grow to the whole piece, or else the channel closes.
pub(crate) type Beginning = watch::Receiver<Vec<u8>>;

/// The passing pieces of one download. They take as much memory again as the pieces that wait for the disk.
#[derive(Debug)]
pub(crate) struct Passing {
    manifest: Arc<Manifest>,
    state: Mutex<State>,
    /// Wakes the sessions that tell followers of new pieces.
    news: watch::Sender<()>,
}

#[derive(Debug)]
struct State {
    is_in_ring: bool,
    pieces: BTreeMap<Piece, Arriving>,
    /// The pieces that have been requested.
    requested: PieceSet,
    /// The sources of which a piece was overtaken. Their pieces go on only from the disk.
    slow: BTreeSet<PeerId>,
    /// The number of pieces that have begun to pass.
    count: u64,
}

#[derive(Debug)]
struct Arriving {
    source: PeerId,
    number: u64,
    size: usize,
    bytes: watch::Sender<Vec<u8>>,
}

impl Passing {
    pub(crate) fn new(manifest: Arc<Manifest>, news: watch::Sender<()>) -> Self {
        let requested = PieceSet::empty(manifest.piece_count());
        let state = State { is_in_ring: false, pieces: BTreeMap::new(), requested, slow: BTreeSet::new(), count: 0 };
        Self { manifest, state: Mutex::new(state), news }
    }

    /// Sets whether the download is in a ring. Otherwise nothing begins to pass.
    pub(super) fn set_in_ring(&self, is_in_ring: bool) {
        lock(&self.state).is_in_ring = is_in_ring;
    }

    pub(super) fn is_in_ring(&self) -> bool {
        lock(&self.state).is_in_ring
    }

    /// Notes a request. The next target hears of its pieces at once, so that no link waits for a round trip. That holds only
    /// for a piece's first request: a later one may go to a peer that waits for this node.
    pub(super) fn on_requested(&self, source: PeerId, pieces: Range<u32>) {
        let mut state = lock(&self.state);
        for piece in pieces.map(Piece) {
            if state.requested.insert(piece) {
                self.begin(&mut state, source, piece);
            }
        }
    }

    /// Notes that `source` has begun to send `piece`. An earlier attempt at that piece ends.
    pub(super) fn on_begun(&self, source: PeerId, piece: Piece) {
        let mut state = lock(&self.state);
        if !state.pieces.get(&piece).is_some_and(|it| it.source == source && it.bytes.borrow().is_empty()) {
            state.pieces.remove(&piece);
            self.begin(&mut state, source, piece);
        }
    }

    fn begin(&self, state: &mut State, source: PeerId, piece: Piece) {
        if !state.is_in_ring || state.slow.contains(&source) {
            return;
        }
        // A single block arrives too quickly to be worth it.
        let Some(at) = self.manifest.locate(piece).filter(|at| at.bytes > BLOCK_BYTES) else { return };
        state.count += 1;
        let bytes = watch::Sender::new(Vec::new());
        state.pieces.insert(piece, Arriving { source, number: state.count, size: at.bytes as usize, bytes });
        self.news.send_replace(());
    }

    /// Takes what `source` has sent of a piece `so_far`.
    pub(super) fn grow(&self, source: PeerId, piece: Piece, so_far: &[u8]) {
        let state = &mut *lock(&self.state);
        let Some(arriving) = state.pieces.get(&piece).filter(|arriving| arriving.source == source) else { return };
        let (is_whole, number) = (so_far.len() == arriving.size, arriving.number);
        if is_whole && verify(&self.manifest, piece, so_far).is_err() {
            state.pieces.remove(&piece);
            return;
        }
        arriving.bytes.send_modify(|bytes| {
            bytes.reserve_exact(arriving.size - bytes.len());
            bytes.extend_from_slice(so_far.get(bytes.len()..).unwrap_or_default());
        });
        if is_whole {
            // A stream carries one piece after the other, so the rest of the ring would wait behind a piece that crawls.
            let is_overtaken = |it: &&Arriving| it.number < number && it.bytes.borrow().len() < it.size / 2;
            let overtaken = state.pieces.values().filter(is_overtaken).map(|it| it.source);
            state.slow.extend(overtaken.filter(|other| *other != source));
            state.pieces.retain(|_, it| !state.slow.contains(&it.source));
        }
    }

    /// Ends the pieces from `source` for which `is_over` holds: they will not get to the disk.
    pub(crate) fn end(&self, source: PeerId, is_over: impl Fn(Piece) -> bool) {
        self.end_where(|piece, arriving| arriving.source == source && is_over(piece));
    }

    /// Ends a piece that is on the disk. A cancelled request for it may have begun to arrive after the one that has brought it.
    pub(super) fn on_stored(&self, piece: Piece) {
        self.end_where(|other, _| other == piece);
    }

    fn end_where(&self, is_over: impl Fn(Piece, &Arriving) -> bool) {
        let mut state = lock(&self.state);
        state.pieces.retain(|piece, arriving| !is_over(*piece, arriving));
        if state.is_in_ring {
            self.news.send_replace(());
        }
    }

    pub(crate) fn pieces(&self) -> Vec<Piece> {
        lock(&self.state).pieces.keys().copied().collect()
    }

    pub(super) fn beginning(&self, piece: Piece) -> Option<Beginning> {
        Some(lock(&self.state).pieces.get(&piece)?.bytes.subscribe())
    }
}

#[cfg(test)]
mod tests {
    use banyan_library::{
        manifest::{FileEntry, MODE_FILE},
        path::PackagePath,
        piece::{FileHasher, PIECE_BYTES},
    };

    use super::*;

    const SIZE: usize = PIECE_BYTES as usize;
    const ONE: PeerId = PeerId::from_key_bytes([1; 32]);
    const OTHER: PeerId = PeerId::from_key_bytes([2; 32]);

    /// A download of three pieces, and the content of each.
    fn passing() -> (Passing, Vec<u8>) {
        let (mut hasher, content) = (FileHasher::new(), vec![7; SIZE]);
        (0..3).for_each(|_| hasher.update(&content));
        let file = FileEntry::new(PackagePath::new("file").expect("valid"), MODE_FILE, hasher.finish());
        let passing = Passing::new(Arc::new(Manifest::new(vec![file]).expect("valid")), watch::Sender::new(()));
        passing.set_in_ring(true);
        (passing, content)
    }

    #[test]
    fn only_a_right_piece_is_ever_whole() {
        let ((passing, right), piece, wrong) = (passing(), Piece(0), vec![8; SIZE]);
        passing.on_requested(ONE, 0..1);
        let first = passing.beginning(piece).expect("it passes");
        passing.on_begun(ONE, piece);
        passing.grow(ONE, piece, &wrong[..5]);
        passing.grow(ONE, piece, &wrong);
        assert_eq!((first.borrow().len(), first.has_changed().is_err()), (5, true));
        passing.on_requested(ONE, 0..1);
        assert_eq!(passing.pieces(), [], "a second request promises nothing");

        // A right end from another source does not complete a wrong beginning.
        passing.on_begun(ONE, piece);
        let second = passing.beginning(piece).expect("it passes");
        passing.grow(ONE, piece, &wrong[..5]);
        passing.on_begun(OTHER, piece);
        let third = passing.beginning(piece).expect("it passes");
        passing.grow(ONE, piece, &wrong[..9]);
        passing.grow(OTHER, piece, &right);
        passing.end(OTHER, |_| true);
        assert_eq!(second.borrow().len(), 5);
        assert!(*third.borrow() == right);
    }

    #[test]
    fn the_pieces_of_an_overtaken_source_pass_no_more() {
        let (passing, content) = passing();
        passing.on_requested(ONE, 0..1);
        passing.on_requested(OTHER, 1..2);
        passing.grow(ONE, Piece(0), &content[..SIZE / 10]);
        passing.grow(OTHER, Piece(1), &content);
        passing.on_requested(ONE, 2..3);
        assert_eq!(passing.pieces(), [Piece(1)]);
    }
}
