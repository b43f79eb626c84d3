//! Compression of pieces on the wire. Hashes, journals and disks know only the plain bytes.
//!
//! A piece is compressed as a whole, so the small files in it share one dictionary. [`Adapter`] chooses the level.

mod adapter;

use std::cell::RefCell;

use zstd::zstd_safe::{CCtx, CParameter, DCtx, ErrorCode, compress_bound};

pub use self::adapter::{Adapter, Cost, Level};
use crate::store::ops::is_zero;

/// The number of byte planes. Four suit numbers of two and of four bytes, at any alignment.
const PLANES: usize = 4;
/// The sample by which the encoding is chosen: (stretches, bytes of each).
const SAMPLE: (usize, usize) = (4, 4096);
/// An encoding must save this part of the bytes to be worth the receivers' work.
const SAVING_DIVISOR: usize = 32;

thread_local! {
    // A new context asks the processor for its features, which traps in a virtual machine, and fills fresh tables.
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::default();
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::default();
}

/// How the bytes of a piece are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// As they are.
    Plain,
    /// As a zstd frame.
    Zstd,
    /// Split into four *planes*, of which each has every fourth byte, and is a zstd frame. The exponents of floating-point
    /// numbers then lie together, apart from the mantissas, which do not shrink (Hershcovitch and others, "ZipNN", 2024).
    Planes,
}

/// Bytes that do not decode to a piece of the expected size; their sender is at fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it does not decompress to {0} bytes")]
pub struct Undecodable(pub usize);

/// The encoding and the compressed bytes of `plain`. `None` if it is to be sent as it is.
#[must_use]
pub fn compress(plain: &[u8], level: Level) -> Option<(Encoding, Vec<u8>)> {
    let (encoding, level) = match level.number() {
        // The library fails only if it lacks memory.
        Some(level) => (choose(plain).ok()?, level),
        // Zeros cost nearly nothing, and a hole in a disk image is faster than any link.
        None => (if is_zero(plain) { Encoding::Zstd } else { Encoding::Plain }, 1),
    };
    let encoded = match encoding {
        Encoding::Plain => return None,
        Encoding::Zstd => compress_whole(plain, level).ok()?,
        Encoding::Planes => compress_planes(plain).ok()?,
    };
    // The copy frees the room for the worst case.
    is_worth(encoded.len(), plain.len()).then(|| (encoding, encoded.as_slice().to_vec()))
}

/// Fills `plain` from the compressed bytes `encoded`. Nothing larger than `plain` is allocated, whatever the frames claim.
///
/// # Errors
/// The bytes are damaged, or decode to more or fewer bytes than `plain` has.
pub fn decompress(encoding: Encoding, encoded: &[u8], plain: &mut [u8]) -> Result<(), Undecodable> {
    let fill = |out: &mut [u8]| match DECOMPRESSOR.with_borrow_mut(|context| context.decompress(out, encoded)) {
        Ok(bytes) if bytes == out.len() => Ok(()),
        _ => Err(Undecodable(out.len())),
    };
    if encoding != Encoding::Planes {
        return fill(plain);
    }
    let mut planes = vec![0; plain.len()];
    fill(&mut planes)?;
    join_planes(&planes, plain);
    Ok(())
}

const fn is_worth(bytes: usize, before: usize) -> bool {
    bytes < before - before / SAVING_DIVISOR
}

/// The encoding in which a sample of `plain` shrinks most.
fn choose(plain: &[u8]) -> Result<Encoding, ErrorCode> {
    let (stretches, bytes) = SAMPLE;
    let step = plain.len() / stretches / PLANES * PLANES;
    if step < bytes {
        return Ok(Encoding::Zstd);
    }
    let sample = plain.chunks_exact(step).map(|part| &part[step - bytes..]).collect::<Vec<_>>().concat();
    Ok(match compress_whole(&sample, 1)?.len() {
        // Numbers whose planes would shrink have a skewed mix of bytes, which shows as they are too.
        whole if whole >= sample.len() => Encoding::Plain,
        whole if is_worth(compress_planes(&sample)?.len(), whole) => Encoding::Planes,
        _ => Encoding::Zstd,
    })
}

fn compress_whole(plain: &[u8], level: i32) -> Result<Vec<u8>, ErrorCode> {
    let mut encoded = Vec::with_capacity(compress_bound(plain.len()));
    // This call ignores the parameters that are set for planes.
    COMPRESSOR.with_borrow_mut(|context| context.compress(&mut encoded, plain, level)).map(|_| encoded)
}

fn compress_planes(plain: &[u8]) -> Result<Vec<u8>, ErrorCode> {
    // Exponents hardly repeat in sequences. These settings leave little but the Huffman coder, which is faster and better here.
    for parameter in [CParameter::CompressionLevel(1), CParameter::HashLog(6), CParameter::MinMatch(7)] {
        COMPRESSOR.with_borrow_mut(|context| context.set_parameter(parameter))?;
    }
    let (numbers, rest) = plain.as_chunks::<PLANES>();
    let (mut encoded, mut plane) = (Vec::with_capacity(plain.len()), Vec::with_capacity(numbers.len() + PLANES));
    let mut frame = Vec::with_capacity(compress_bound(plane.capacity()));
    for index in 0..PLANES {
        plane.clear();
        plane.extend(numbers.iter().map(|number| (u32::from_le_bytes(*number) >> (8 * index)) as u8));
        if index == PLANES - 1 {
            plane.extend_from_slice(rest);
        }
        COMPRESSOR.with_borrow_mut(|context| context.compress2(&mut frame, &plane))?;
        encoded.extend_from_slice(&frame);
    }
    Ok(encoded)
}

/// Interleaves `planes` into `plain`. The bytes that make no whole number are at the end of both.
fn join_planes(planes: &[u8], plain: &mut [u8]) {
    let (numbers, rest) = plain.as_chunks_mut::<PLANES>();
    let [a, b, c, d] = std::array::from_fn(|index| &planes[index * numbers.len()..][..numbers.len()]);
    for (number, (((a, b), c), d)) in numbers.iter_mut().zip(a.iter().zip(b).zip(c).zip(d)) {
        *number = [*a, *b, *c, *d];
    }
    rest.copy_from_slice(&planes[planes.len() - rest.len()..]);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BYTES: usize = 200_000;

    /// Numbers around zero, as the weights of a model are, of which the upper `width` bytes are kept.
    fn weights(width: usize, rng: &mut fastrand::Rng) -> Vec<u8> {
        let mut number = || ((0..6).map(|_| rng.f32()).sum::<f32>() - 3.0) / 37.0;
        (0..BYTES / width).flat_map(|_| number().to_le_bytes().into_iter().skip(4 - width)).collect()
    }

    fn text(rng: &mut fastrand::Rng) -> Vec<u8> {
        (0..BYTES / 20).flat_map(|_| format!("{{\"id\": {}, \"ok\": 1}}\n", rng.u16(..)).into_bytes()).collect()
    }

    /// The encoding of `plain`, and its size in percent. Checks that it decodes.
    fn round_trip(plain: &[u8], level: Level) -> (Encoding, usize) {
        let Some((encoding, encoded)) = compress(plain, level) else { return (Encoding::Plain, 100) };
        let mut decoded = vec![7; plain.len()];
        assert_eq!(decompress(encoding, &encoded, &mut decoded), Ok(()));
        assert!(decoded == plain);
        (encoding, encoded.len() * 100 / plain.len())
    }

    #[test]
    fn the_encoding_follows_the_content_at_any_alignment() {
        let mut rng = fastrand::Rng::with_seed(1);
        let random: Vec<u8> = (0..BYTES).map(|_| rng.u8(..)).collect();
        for (plain, expected, percent_max) in [
            (weights(2, &mut rng), Encoding::Planes, 70),
            (weights(4, &mut rng), Encoding::Planes, 85),
            (text(&mut rng), Encoding::Zstd, 20),
            (random, Encoding::Plain, 100),
        ] {
            for skip in 0..PLANES {
                let (encoding, percent) = round_trip(&plain[skip..], Level::FASTEST);
                assert!(encoding == expected && percent <= percent_max, "{encoding:?}, {percent} % at {skip}");
            }
            assert_eq!(round_trip(&plain, Level::OFF).0, Encoding::Plain);
        }
        assert_eq!(round_trip(&vec![0; BYTES], Level::OFF), (Encoding::Zstd, 0));
    }

    #[test]
    fn a_piece_decodes_to_exactly_its_size() {
        let bomb = zstd::bulk::compress(&vec![0; 100 * BYTES], 1).expect("compresses");
        for encoding in [Encoding::Zstd, Encoding::Planes] {
            for bytes in [BYTES, 100 * BYTES - 1, 100 * BYTES + 1] {
                assert_eq!(decompress(encoding, &bomb, &mut vec![0; bytes]), Err(Undecodable(bytes)));
            }
        }
    }

    proptest! {
        #[test]
        fn planes_of_any_length_are_joined_again(plain: Vec<u8>) {
            let (encoded, mut decoded) = (compress_planes(&plain).expect("compresses"), vec![7; plain.len()]);
            prop_assert_eq!(decompress(Encoding::Planes, &encoded, &mut decoded), Ok(()));
            prop_assert_eq!(decoded, plain);
        }
    }
}
