use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::{
    manifest::{FileEntry, MODE_FILE},
    path::PackagePath,
    piece::FileHashes,
};

const KIB: u64 = 1024;

/// The size of a piece of the package.
const PIECE: u64 = 800 * KIB;

/// A package of `pieces` pieces, each with two files.
fn package(pieces: u32) -> Arc<Manifest> {
    let entry = |index: u32| {
        let hashes = FileHashes { size: PIECE / 2, root: [0; 32], pieces: Box::default() };
        FileEntry::new(PackagePath::new(&format!("{index:05}")).expect("valid"), MODE_FILE, hashes)
    };
    Arc::new(Manifest::new((0..2 * pieces).map(entry).collect()).expect("valid"))
}

/// The piece `piece` without the files whose bits are set in `skipped`.
fn without(piece: u32, skipped: u8) -> Selection {
    let mut selection = Selection::whole(Piece(piece));
    selection.skipped[0] = skipped;
    selection
}

/// Empties the queue. An end has no selection.
fn drain(serve: &mut Serve) -> Vec<(u64, Option<Selection>)> {
    std::iter::from_fn(|| serve.pop()).map(|entry| (entry.request.0, entry.piece.map(|(_, it)| it))).collect()
}

#[test]
fn pieces_come_in_order_and_then_the_end() {
    let (mut serve, package) = (Serve::default(), package(3));
    assert_eq!(serve.handle_request(RequestId(4), &package, 1..3, &[without(2, 1)]), Ok(()));
    assert_eq!(serve.queued_bytes(), PIECE + PIECE / 2);
    assert_eq!(drain(&mut serve), [(4, Some(without(1, 0))), (4, Some(without(2, 1))), (4, None)]);
    assert_eq!(serve.queued_bytes(), 0);
}

#[test]
fn what_waits_is_bounded() {
    let config = Config { peer_entries: 10, request_pieces: 8, peer_bytes: 8 * PIECE, ..Config::default() };
    let (mut serve, package) = (Serve::new(config.clone()), package(16));
    for partial in [&[without(0, 3)][..], &[without(2, 1)], &[without(1, 1), without(0, 1)]] {
        assert_eq!(serve.handle_request(RequestId(1), &package, 0..2, partial), Err(Refused::Invalid));
    }
    let busy = Err(Refused::Busy(config.retry_after));
    let mut ask = |request, pieces| serve.handle_request(RequestId(request), &package, pieces, &[]);
    assert_eq!(ask(1, 0..9), Err(Refused::Invalid));
    assert_eq!(ask(1, 3..3), Err(Refused::Invalid));
    #[expect(clippy::reversed_empty_ranges, reason = "a peer may ask for one")]
    let reversed = 3..2;
    assert_eq!(ask(1, reversed), Err(Refused::Invalid));
    assert_eq!(ask(1, 14..17), Err(Refused::Invalid));
    assert_eq!(ask(1, u32::MAX - 1..u32::MAX), Err(Refused::Invalid));
    assert_eq!(ask(1, 0..5), Ok(()));
    assert_eq!(ask(1, 5..6), Err(Refused::Invalid));
    assert_eq!(ask(2, 0..4), busy);
    assert_eq!(ask(2, 0..2), Ok(()));
    assert_eq!(ask(3, 0..1), busy);
    drain(&mut serve);
    assert_eq!(serve.handle_request(RequestId(0), &package, 0..8, &[]), Ok(()));
}

proptest! {
    /// After any mix of requests and cancellations, the counter is right, each piece that is still wanted is sent once, and
    /// each request ends.
    #[test]
    fn the_books_balance(steps in prop::collection::vec((0u8..4, 0u64..6, 0u32..6, 1u32..4), 0..80)) {
        let (mut serve, package) = (Serve::default(), package(9));
        let mut owed: BTreeSet<(RequestId, Piece)> = BTreeSet::new();
        for (step, request, first, count) in steps {
            let (request, pieces) = (RequestId(request), first..first + count);
            match step {
                0 | 1 => {
                    if serve.handle_request(request, &package, pieces.clone(), &[]).is_ok() {
                        owed.extend(pieces.chain([u32::MAX]).map(|piece| (request, Piece(piece))));
                    }
                }
                2 => {
                    serve.handle_cancel(request, Piece(first));
                    serve.handle_cancel(request, Piece(u32::MAX));
                    owed.remove(&(request, Piece(first)));
                }
                _ => prop_assert_eq!(serve.pop().map(|entry| entry.key()), owed.pop_first()),
            }
            prop_assert_eq!(serve.bytes, PIECE * owed.iter().filter(|(_, piece)| piece.0 < u32::MAX).count() as u64);
        }
    }
}
