//! Cut-through forwarding: a target of a push forwards pieces from memory while they arrive. Such pieces are *in transit*.
//!
//! The targets of a push form a ring, in which each fetches from the one before it. Store-and-forward would cost a ring of 48
//! nodes the time of 48 pieces. The last bytes of a piece are forwarded only once it has matched its hash, so an honest node
//! never completes a wrong piece, and is not blamed for one. The bytes stay in the encoding in which they have come.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use banyan_gossip::PeerId;
use banyan_library::{
    Verified,
    bitfield::{ExtentSet, PieceSet},
    manifest::Manifest,
    piece::{Piece, Selection},
    wire::Format,
};
use banyan_system::{lock, logging};
use bytes::Bytes;
use tokio::sync::watch;

use super::encoded::{Codec, Encoded, rest_of_segment};

/// The in-transit pieces of one download. They share their memory with the pieces that wait for the disk.
#[derive(Debug)]
pub(crate) struct CutThrough {
    /// The extents that were here at the start, with the deferred ones. They are left out of the requests.
    pub(super) had: ExtentSet,
    /// The pieces that will not be whole here, and so are never forwarded.
    deferred: PieceSet,
    state: Mutex<State>,
    /// Wakes the sessions that announce new pieces to subscribed peers.
    news: watch::Sender<()>,
}

#[derive(Debug)]
struct State {
    is_in_ring: bool,
    pieces: BTreeMap<Piece, Arriving>,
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

/// The first bytes of a piece, as far as they may be forwarded. They stay in memory for the sessions that have subscribed.
#[derive(Debug, Default)]
pub(crate) struct Prefix {
    /// The extents and the encoding of the bytes, once they have begun to arrive.
    of: Option<(Selection, Format)>,
    segments: Vec<Bytes>,
    bytes: usize,
    /// Whether no more bytes will come.
    is_over: bool,
}

/// The result of a session's read at an offset of a piece.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Forward {
    Bytes(Format, Bytes),
    NotYet,
    /// The bytes will not come from here. Those from elsewhere may be encoded differently, and must not complete the piece.
    Over,
}

/// A whole piece from a peer, not yet verified. If it is in transit, it stays so until this is dropped.
#[derive(Debug)]
pub(crate) struct Received {
    pub(super) source: PeerId,
    pub(super) selection: Selection,
    pub(super) encoded: Encoded,
    pub(super) attempt: Option<Attempt>,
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
    /// The next bytes of `selection` from `offset`. A peer that lacks other extents than this node waits until the piece is stored.
    pub(crate) fn read(&self, selection: Selection, offset: usize) -> Forward {
        let format = self.of.filter(|(own, _)| *own == selection).map(|(_, format)| format);
        match format.zip(rest_of_segment(&self.segments, offset)) {
            Some((format, bytes)) => Forward::Bytes(format, bytes),
            None if self.is_over => Forward::Over,
            None => Forward::NotYet,
        }
    }

    pub(super) fn is_whole(&self) -> bool {
        self.of.is_some_and(|(_, format)| self.bytes == format.bytes as usize)
    }

    fn is_half_there(&self) -> bool {
        self.of.is_some_and(|(_, format)| self.bytes >= format.bytes as usize / 2)
    }
}

fn abandon(prefix: &watch::Sender<Prefix>) {
    prefix.send_replace(Prefix { is_over: true, ..Prefix::default() });
}

impl Drop for Arriving {
    fn drop(&mut self) {
        if self.stage != Stage::Received {
            abandon(&self.prefix);
        }
    }
}

impl Received {
    /// Decompresses and verifies the piece. If it is right, its last bytes are forwarded, and it is cached for later requests.
    pub(super) fn verify(&mut self, manifest: &Manifest, codec: &Codec) -> Option<Verified<Bytes>> {
        let verified = self.encoded.verify((manifest, self.selection), codec);
        let verified = verified
            .inspect_err(|error| logging::warn!(source = %self.source, %error, "a source sent a wrong piece"))
            .ok()?;
        if let Some(attempt) = &mut self.attempt {
            attempt.complete(&self.encoded.segments);
        }
        codec.cache.insert((manifest.id(), self.selection), &self.encoded);
        Some(verified)
    }
}

impl CutThrough {
    pub(crate) fn new(had: ExtentSet, deferred: PieceSet, news: watch::Sender<()>) -> Self {
        let state = State {
            is_in_ring: false,
            pieces: BTreeMap::new(),
            requested: PieceSet::empty(deferred.len()),
            slow: BTreeSet::new(),
            count: 0,
        };
        Self { had, deferred, state: Mutex::new(state), news }
    }

    /// Whether `selection` of `manifest` was here at the start, although the rest of its piece may be missing. Two nodes that
    /// have lost different files of a piece repair each other by that.
    pub(super) fn had_at_start(&self, manifest: &Manifest, selection: Selection) -> bool {
        !self.deferred.contains(selection.piece) && selection.extents(manifest).all(|extent| self.had.contains(extent))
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
    pub(super) fn on_requested(&self, source: PeerId, selections: &[Selection]) {
        let mut state = lock(&self.state);
        for piece in selections.iter().map(|selection| selection.piece) {
            if state.requested.insert(piece) {
                self.add(&mut state, source, piece);
            }
        }
    }

    /// Notes that `source` has begun to send a piece. An earlier attempt that is incomplete ends. `None` if the piece is
    /// not forwarded from memory.
    pub(crate) fn begin(self: &Arc<Self>, source: PeerId, selection: Selection, format: Format) -> Option<Attempt> {
        let (piece, mut state) = (selection.piece, lock(&self.state));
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
        arriving.prefix.send_modify(|prefix| prefix.of = Some((selection, format)));
        let (number, prefix) = (arriving.number, arriving.prefix.clone());
        Some(Attempt { cut_through: Arc::clone(self), piece, number, prefix, bytes: 0, is_verified: false })
    }

    fn add(&self, state: &mut State, source: PeerId, piece: Piece) {
        if !state.is_in_ring || state.slow.contains(&source) || self.deferred.contains(piece) {
            return;
        }
        state.count += 1;
        let prefix = watch::Sender::default();
        state.pieces.insert(piece, Arriving { source, number: state.count, stage: Stage::Requested, prefix });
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

    /// The bytes of `piece`, if it is in transit.
    pub(crate) fn subscribe(&self, piece: Piece) -> Option<watch::Receiver<Prefix>> {
        Some(lock(&self.state).pieces.get(&piece)?.prefix.subscribe())
    }
}

impl Attempt {
    /// Forwards the next `bytes`, which must not end the piece.
    pub(super) fn forward(&mut self, bytes: Bytes) {
        self.bytes += bytes.len();
        self.prefix.send_modify(|prefix| {
            if !prefix.is_over {
                prefix.segments.push(bytes);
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
        let overtaken = earlier.filter(|it| it.stage != Stage::Received && !it.prefix.borrow().is_half_there());
        state.slow.extend(overtaken.map(|it| it.source));
        state.pieces.retain(|_, it| it.stage == Stage::Received || !state.slow.contains(&it.source));
    }

    /// Forwards the rest of the verified piece, which consists of `segments`.
    fn complete(&mut self, segments: &[Bytes]) {
        while let Some(rest) = rest_of_segment(segments, self.bytes) {
            self.forward(rest);
        }
        self.is_verified = true;
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let mut state = lock(&self.cut_through.state);
        if state.pieces.get(&self.piece).is_some_and(|it| it.number == self.number) {
            state.pieces.remove(&self.piece);
        }
        if self.is_verified {
            self.prefix.send_modify(|prefix| prefix.is_over = true);
        } else {
            abandon(&self.prefix);
        }
    }
}

#[cfg(test)]
mod tests {
    use banyan_library::compression::Encoding;

    use super::*;
    use crate::library::exchange::samples::{ONE, OTHER};

    const RIGHT: Bytes = Bytes::from_static(b"the right bytes");
    const FORMAT: Format = Format { encoding: Encoding::Zstd, bytes: 15 };

    /// A download of three pieces in a ring.
    fn cut_through() -> Arc<CutThrough> {
        let cut_through = CutThrough::new(ExtentSet::empty(3), PieceSet::empty(3), watch::Sender::new(()));
        cut_through.set_in_ring(true);
        Arc::new(cut_through)
    }

    const fn whole(piece: u32) -> Selection {
        Selection::whole(Piece(piece))
    }

    fn receive(cut_through: &Arc<CutThrough>, source: PeerId, piece: u32) -> (Attempt, watch::Receiver<Prefix>) {
        let mut attempt = cut_through.begin(source, whole(piece), FORMAT).expect("it passes");
        attempt.on_received();
        attempt.complete(&[RIGHT]);
        (attempt, cut_through.subscribe(Piece(piece)).expect("it passes"))
    }

    #[test]
    fn only_a_verified_piece_is_ever_whole() {
        let (cut_through, wrong) = (cut_through(), Bytes::from_static(b"wrong"));
        cut_through.on_requested(ONE, &[whole(0)]);
        let first = cut_through.subscribe(Piece(0)).expect("it passes");
        let mut attempt = cut_through.begin(ONE, whole(0), FORMAT).expect("it passes");
        attempt.forward(wrong.clone());
        attempt.on_received();
        let found = [2, 5].map(|at| first.borrow().read(whole(0), at));
        assert_eq!(found, [Forward::Bytes(FORMAT, wrong.slice(2..)), Forward::NotYet]);
        drop(attempt);
        assert_eq!(first.borrow().read(whole(0), 2), Forward::Over);
        cut_through.on_requested(ONE, &[whole(0)]);
        assert_eq!(cut_through.pieces(), [], "a second request promises nothing");

        // A right end from another source does not complete a wrong beginning.
        let mut slow = cut_through.begin(ONE, whole(0), FORMAT).expect("it passes");
        let second = cut_through.subscribe(Piece(0)).expect("it passes");
        slow.forward(wrong.clone());
        let (_attempt, third) = receive(&cut_through, OTHER, 0);
        slow.forward(wrong);
        drop(slow);
        cut_through.end(OTHER, |_| true);
        assert_eq!(second.borrow().read(whole(0), 5), Forward::Over);
        assert_eq!(third.borrow().read(whole(0), 0), Forward::Bytes(FORMAT, RIGHT));
    }

    #[test]
    fn the_pieces_of_an_overtaken_source_pass_no_more() {
        let cut_through = cut_through();
        cut_through.on_requested(ONE, &[whole(0)]);
        cut_through.on_requested(OTHER, &[whole(1)]);
        let mut slow = cut_through.begin(ONE, whole(0), FORMAT).expect("it passes");
        slow.forward(RIGHT.slice(..2));
        let _quick = receive(&cut_through, OTHER, 1);
        cut_through.on_requested(ONE, &[whole(2)]);
        assert_eq!(cut_through.pieces(), [Piece(1)]);
    }

    #[test]
    fn a_peer_that_lacks_other_files_waits_until_the_piece_is_stored() {
        let (attempt, prefix) = receive(&cut_through(), ONE, 0);
        let other = Selection { skipped: [1; _], ..whole(0) };
        assert_eq!(prefix.borrow().read(other, 0), Forward::NotYet);
        drop(attempt);
        let found = [other, whole(0)].map(|selection| prefix.borrow().read(selection, 0));
        assert_eq!(found, [Forward::Over, Forward::Bytes(FORMAT, RIGHT)]);
    }
}
