//! Rolling-checksum search, as in rsync: finds the pieces of a file that lie at other offsets in its old version.
//!
//! Pieces move after an insertion, for example. A piece's hash depends on its offset, so it cannot be searched for. A
//! source therefore names each piece's *anchor*: a rolling checksum of its first bytes. The receiver rolls that checksum
//! over the old file. Anchors are only hints, since each piece that is found is verified against its hash.

use std::collections::{BTreeMap, BTreeSet};

use crate::piece::PIECE_BYTES;

/// The number of bytes at the start of a piece that its anchor covers. Shorter pieces have no anchor.
pub const ANCHOR_BYTES: usize = 4096;
/// The base of the polynomial checksum: an odd number with well mixed bits.
const BASE: u64 = 0x9e37_79b9_7f4a_7c15;
/// Maximum number of places at which a piece is tried because of its anchor. Each try hashes a whole piece.
const TRIES_MAX: u8 = 2;
/// The search ends after this many bytes in a row without a piece: the file is then a different one.
const FRUITLESS_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// A table indexed by this many top bits of a checksum rules out most offsets quickly.
const FILTER_BITS: u32 = 18;

/// The old version of a file, and the new one that is being put together. Pieces are counted from the file's start.
pub trait Versions {
    /// The error that ends the search.
    type Error;

    /// Fills `buffer` from `offset` of the old file. Returns `false` if that fails, or the search is to stop.
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> bool;

    /// Takes the bytes at `offset` of the old file for `piece`, if they are that piece. Returns whether they are.
    ///
    /// # Errors
    /// The piece cannot be stored.
    fn take(&mut self, piece: u32, offset: u64) -> Result<bool, Self::Error>;
}

/// The anchor of a piece that begins with `start`, which has [`ANCHOR_BYTES`] bytes.
#[must_use]
pub fn anchor(start: &[u8]) -> u64 {
    start.iter().fold(0, |sum: u64, byte| sum.wrapping_add(u64::from(*byte)).wrapping_mul(BASE))
}

/// Searches the old file of `old_bytes` bytes for the `missing` pieces, each with its anchor if that is known. The new
/// file has `pieces` pieces, and those that are not missing are taken to lie at their own offsets.
///
/// # Errors
/// Those of [`Versions::take`].
pub fn search<V: Versions>(
    versions: &mut V,
    old_bytes: u64,
    pieces: u32,
    missing: &BTreeMap<u32, Option<u64>>,
) -> Result<(), V::Error> {
    let (step, slot) = (u64::from(PIECE_BYTES), |sum: u64| (sum >> (u64::BITS - FILTER_BITS)) as usize);
    let (mut filter, mut by_anchor) = (vec![false; 1 << FILTER_BITS], BTreeMap::<u64, Vec<(u32, u8)>>::new());
    for (piece, anchor) in missing.iter().rev().filter_map(|(piece, anchor)| Some((*piece, (*anchor)?))) {
        filter[slot(anchor)] = true;
        by_anchor.entry(anchor).or_default().push((piece, TRIES_MAX));
    }
    let mut left: BTreeSet<u32> = missing.keys().copied().collect();
    let (mut at, mut fruitless, mut buffer) = (0, 0, Vec::new());
    let oldest_factor = BASE.wrapping_pow(ANCHOR_BYTES as u32);
    'file: while !left.is_empty()
        && !by_anchor.is_empty()
        && fruitless < FRUITLESS_BYTES_MAX
        && at + ANCHOR_BYTES as u64 <= old_bytes
    {
        let end = (at / step + 1) * step;
        if u32::try_from(at / step).is_ok_and(|piece| piece < pieces && !missing.contains_key(&piece)) {
            at = end;
            continue;
        }
        buffer.resize(((end + ANCHOR_BYTES as u64 - 1).min(old_bytes) - at) as usize, 0);
        if !versions.read(at, &mut buffer) {
            break;
        }
        let mut sum = anchor(&buffer[..ANCHOR_BYTES]);
        for (offset, index) in (at..).zip(0..=buffer.len() - ANCHOR_BYTES) {
            if filter[slot(sum)]
                && let Some(piece) = next_try(&mut by_anchor, sum, &left)
            {
                // The pieces after one that has moved have mostly moved with it, whatever their anchors are.
                let mut next = piece;
                while left.contains(&next) && versions.take(next, offset + u64::from(next - piece) * step)? {
                    left.remove(&next);
                    next += 1;
                }
                if next > piece {
                    (at, fruitless) = (offset + u64::from(next - piece) * step, 0);
                    continue 'file;
                }
            }
            let (oldest, newest) = (buffer[index], buffer.get(index + ANCHOR_BYTES).copied().unwrap_or(0));
            sum = sum
                .wrapping_sub(u64::from(oldest).wrapping_mul(oldest_factor))
                .wrapping_add(newest.into())
                .wrapping_mul(BASE);
        }
        (fruitless, at) = (fruitless + end - at, end);
    }
    Ok(())
}

/// The next piece to try where the checksum is `sum`, among those that are `left`. Counts the try.
fn next_try(by_anchor: &mut BTreeMap<u64, Vec<(u32, u8)>>, sum: u64, left: &BTreeSet<u32>) -> Option<u32> {
    let pieces = by_anchor.get_mut(&sum)?;
    while let Some((piece, tries)) = pieces.last_mut() {
        if *tries > 0 && left.contains(piece) {
            *tries -= 1;
            return Some(*piece);
        }
        pieces.pop();
    }
    by_anchor.remove(&sum);
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: usize = PIECE_BYTES as usize;

    struct Pair {
        old: Vec<u8>,
        new: Vec<u8>,
        found: BTreeSet<u32>,
        tries: usize,
    }

    impl Versions for Pair {
        type Error = ();

        fn read(&mut self, offset: u64, buffer: &mut [u8]) -> bool {
            buffer.copy_from_slice(&self.old[offset as usize..][..buffer.len()]);
            true
        }

        fn take(&mut self, piece: u32, offset: u64) -> Result<bool, ()> {
            self.tries += 1;
            let wanted = self.new.chunks(PIECE).nth(piece as usize).ok_or(())?;
            Ok(self.old.get(offset as usize..).is_some_and(|rest| rest.starts_with(wanted)) && self.found.insert(piece))
        }
    }

    /// The number of pieces of `new` that are not found in `old`, and the number of tries.
    fn unfound(old: Vec<u8>, new: Vec<u8>) -> (usize, usize) {
        let differs = |(piece, bytes): &(u32, &[u8])| old.chunks(PIECE).nth(*piece as usize) != Some(bytes);
        let with_anchor = |(piece, bytes): (u32, &[u8])| (piece, bytes.get(..ANCHOR_BYTES).map(anchor));
        let missing: BTreeMap<_, _> = (0..).zip(new.chunks(PIECE)).filter(differs).map(with_anchor).collect();
        let (old_bytes, pieces) = (old.len() as u64, new.len().div_ceil(PIECE) as u32);
        let mut pair = Pair { old, new, found: BTreeSet::new(), tries: 0 };
        search(&mut pair, old_bytes, pieces, &missing).expect("asks only for pieces that there are");
        (missing.len() - pair.found.len(), pair.tries)
    }

    #[test]
    fn insertion_or_deletion_costs_only_the_pieces_that_it_touches() {
        for _ in 0..6 {
            for seed in banyan_testkit::fresh_seeds(1) {
                let mut rng = fastrand::Rng::with_seed(seed);
                let mut old = vec![0; 7 * PIECE + rng.usize(..PIECE)];
                rng.fill(&mut old);
                let (mut new, at, bytes) = (old.clone(), rng.usize(..3 * PIECE), rng.usize(1..PIECE));
                if rng.bool() {
                    new.splice(at..at, vec![7; bytes]);
                } else {
                    new.drain(at..at + bytes);
                }
                assert!(unfound(old, new).0 <= 2, "seed {seed}");
            }
        }
    }

    #[test]
    fn anchors_that_match_everywhere_cost_a_bounded_number_of_tries() {
        let mut new = vec![0; 3 * PIECE];
        new.chunks_mut(PIECE).for_each(|piece| piece[PIECE - 1] = 1);
        assert_eq!(unfound(vec![0; 3 * PIECE], new), (3, 3 * usize::from(TRIES_MAX)));
    }
}
