use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::{
    manifest::{FileEntry, MODE_FILE},
    path::PackagePath,
    piece::FileHashes,
};

const KIB: u64 = 1024;

/// A package of `pieces` files of `bytes` bytes each, one piece to a file.
fn package(pieces: u32, bytes: u64) -> Arc<Manifest> {
    let entry = |index: u32| {
        let hashes = FileHashes { size: bytes, root: [0; 32], pieces: Box::default() };
        FileEntry::new(PackagePath::new(&format!("{index:05}")).expect("valid"), MODE_FILE, hashes)
    };
    Arc::new(Manifest::new((0..pieces).map(entry).collect()).expect("valid"))
}

/// Polls until the queue is empty. Returns the blocks as (request, piece, offset, bytes); an end has no bytes.
fn drain(serve: &mut Serve, bytes_max: u64) -> Vec<(u64, u32, u32, u32)> {
    let outputs = std::iter::from_fn(|| serve.poll_output(bytes_max));
    let outputs = outputs.map(|output| match output {
        Output::Block { request, piece, offset, bytes, .. } => (request.0, piece.0, offset, bytes),
        Output::End { request } => (request.0, 0, 0, 0),
    });
    outputs.collect()
}

#[test]
fn pieces_come_in_order_in_blocks_and_then_the_end() {
    let (mut serve, package) = (Serve::default(), package(3, 200 * KIB));
    assert_eq!(serve.handle_request(RequestId(4), &package, 1..3), Ok(()));
    assert_eq!(serve.queued_bytes(), 400 * KIB);
    let (whole, rest) = (BLOCK_BYTES, 200 * KIB as u32 - BLOCK_BYTES);
    let block = |piece, offset, bytes| (4, piece, offset, bytes);
    let expected =
        [block(1, 0, whole), block(1, whole, rest), block(2, 0, whole), block(2, whole, rest), block(0, 0, 0)];
    assert_eq!(drain(&mut serve, u64::MAX), expected);
    assert_eq!(serve.queued_bytes(), 0);
    assert!(serve.requests.is_empty());
}

#[test]
fn a_peer_on_a_slow_link_gets_smaller_blocks() {
    let (mut serve, package) = (Serve::default(), package(1, 40 * KIB));
    serve.handle_request(RequestId(0), &package, 0..1).expect("served");
    let blocks: Vec<_> =
        drain(&mut serve, 16 * KIB).into_iter().map(|(.., offset, bytes)| (offset / 1024, bytes / 1024)).collect();
    assert_eq!(blocks, [(0, 16), (16, 16), (32, 8), (0, 0)]);
}

#[test]
fn what_waits_is_bounded() {
    let config = Config { peer_requests: 2, request_pieces: 8, peer_bytes: 8 * KIB, ..Config::default() };
    let (mut serve, package) = (Serve::new(config.clone()), package(16, KIB));
    let busy = Err(Refused::Busy(config.retry_after));
    let mut ask = |request, pieces| serve.handle_request(RequestId(request), &package, pieces);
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
    drain(&mut serve, u64::MAX);
    assert_eq!(serve.handle_request(RequestId(0), &package, 0..8), Ok(()));
}

#[test]
fn what_is_cancelled_is_not_sent_to_its_end() {
    let (mut serve, package) = (Serve::default(), package(4, 256 * KIB));
    serve.handle_request(RequestId(1), &package, 0..4).expect("served");
    assert!(matches!(serve.poll_output(u64::MAX), Some(Output::Block { piece: Piece(0), .. })));
    for piece in [0, 2, 2, 9] {
        serve.handle_cancel(RequestId(1), Piece(piece));
    }
    serve.handle_cancel(RequestId(2), Piece(1));
    assert_eq!(serve.queued_bytes(), 512 * KIB);
    let sent: Vec<_> =
        drain(&mut serve, u64::MAX).into_iter().map(|(_, piece, offset, bytes)| (piece, offset, bytes)).collect();
    let half = BLOCK_BYTES;
    assert_eq!(sent, [(1, 0, half), (1, half, half), (3, 0, half), (3, half, half), (0, 0, 0)]);
}

proptest! {
    /// After any mix of requests and cancellations, the counters are right and each queued piece is sent
    /// once.
    #[test]
    fn the_books_balance(steps in prop::collection::vec((0u8..4, 0u64..6, 0u32..6, 1u32..4), 0..80)) {
        let (mut serve, package) = (Serve::default(), package(9, 300 * KIB));
        let mut owed: BTreeMap<(u64, u32), u32> = BTreeMap::new();
        let on_block = |owed: &mut BTreeMap<(u64, u32), u32>, output: &Output| {
            if let Output::Block { request, piece, offset, bytes, .. } = output {
                let left = owed.get_mut(&(request.0, piece.0)).expect("it is owed");
                assert_eq!(300 * KIB as u32 - *left, *offset);
                *left -= bytes;
            }
        };
        for (step, request, first, count) in steps {
            match step {
                0 | 1 => {
                    if serve.handle_request(RequestId(request), &package, first..first + count).is_ok() {
                        owed.extend((first..first + count).map(|piece| ((request, piece), 300 * KIB as u32)));
                    }
                }
                2 => {
                    serve.handle_cancel(RequestId(request), Piece(first));
                    owed.remove(&(request, first));
                }
                _ => {
                    if let Some(output) = serve.poll_output(u64::MAX) {
                        on_block(&mut owed, &output);
                    }
                }
            }
            let bytes: u64 = owed.values().map(|left| u64::from(*left)).sum();
            prop_assert_eq!(serve.bytes, bytes);
        }
        while let Some(output) = serve.poll_output(u64::MAX) {
            on_block(&mut owed, &output);
        }
        prop_assert!(owed.values().all(|left| *left == 0));
        prop_assert!(serve.requests.is_empty());
    }
}
