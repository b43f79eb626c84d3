//! The parameter sets of H.265 (ITU-T H.265, 7.3.2.2), and their configuration record in MP4 (ISO/IEC 14496-15).

use bytes::Bytes;

use super::{
    super::nal::unescaped,
    Codec, Stream,
    bits::Bits,
    geometry::read_aspect,
    nals::{put_units, take_units},
};

/// The size of the general profile, tier and level in a parameter set or a configuration record, in bytes.
const PROFILE_BYTES: usize = 12;
/// The NAL unit type of a video parameter set, the first of the three kinds.
const VIDEO_SET: u8 = 32;

struct Sequence {
    id: u32,
    aspect: Option<(u32, u32)>,
    profile: [u8; PROFILE_BYTES],
    layers: u8,
    nested: bool,
    size: (u16, u16),
    chroma: u8,
    luma_depth: u8,
    chroma_depth: u8,
}

/// Builds a stream from its parameter sets, grouped by kind: video, sequence, picture.
pub(super) fn stream(sets: &[Vec<Bytes>; 3]) -> Option<Stream> {
    if sets.iter().any(Vec::is_empty) {
        return None;
    }
    let sequence = parse_sps(sets[1].first()?)?;
    let mut config = vec![1];
    config.extend(sequence.profile);
    config.extend([0xF0, 0, 0xFC, 0xFC | sequence.chroma, 0xF8 | sequence.luma_depth, 0xF8 | sequence.chroma_depth]);
    config.extend([0, 0, sequence.layers << 3 | u8::from(sequence.nested) << 2 | 3, 3]);
    for (kind, sets) in (VIDEO_SET..).zip(sets) {
        config.extend([0x80 | kind, 0, u8::try_from(sets.len()).ok()?]);
        put_units(&mut config, sets);
    }
    Some(Stream { codec: Codec::H265, config: config.into(), size: sequence.size, rate: 0, channels: 0 })
}

/// The pixel aspect ratio in a sequence parameter set.
pub(super) fn aspect(set: &[u8]) -> Option<(u32, u32)> {
    parse_sps(set)?.aspect
}

/// The id of the parameter set `set` of the given `kind`. `None` if the set is malformed.
pub(super) fn set_id(kind: u8, set: &[u8]) -> Option<u32> {
    match kind {
        0 => set.get(2).map(|byte| u32::from(byte >> 4)),
        1 => parse_sps(set).map(|sequence| sequence.id).filter(|id| *id < 16),
        _ => Bits::new(set.get(2..)?).golomb().filter(|id| *id < 64),
    }
}

/// Whether a slice refers to pictures before the random access point that it follows (RASL).
pub(super) fn is_skipped_leading(slice: &[u8]) -> bool {
    slice.first().is_some_and(|head| matches!(head >> 1 & 0x3F, 8 | 9))
}

/// The parameter sets in a configuration record.
pub(super) fn parameter_sets(record: &[u8]) -> Option<Vec<Bytes>> {
    let mut rest = record.get(23..)?;
    let mut sets = Vec::new();
    for _ in 0..record[22] {
        let (head, units) = rest.split_first_chunk::<3>()?;
        rest = units;
        sets.extend(take_units(&mut rest, usize::from(u16::from_be_bytes([head[1], head[2]])))?);
    }
    Some(sets)
}

fn parse_sps(unit: &[u8]) -> Option<Sequence> {
    let payload = unescaped(unit.get(..unit.len().min(4096))?);
    let head = *payload.get(2)?;
    let layers_more = usize::from(head >> 1 & 7);
    let profile = *payload.get(3..)?.first_chunk::<PROFILE_BYTES>()?;
    let mut bits = Bits::new(payload.get(3 + PROFILE_BYTES..)?);
    if layers_more > 0 {
        let mut present = [(false, false); 8];
        for layer in &mut present {
            *layer = (bits.bit()?, bits.bit()?);
        }
        for (profile, level) in &present[..layers_more] {
            bits.skip(if *profile { 88 } else { 0 } + if *level { 8 } else { 0 });
        }
    }
    let id = bits.golomb()?;
    let chroma = bits.golomb()?;
    if chroma == 3 {
        bits.bit()?;
    }
    let (width, height) = (bits.golomb()?, bits.golomb()?);
    let mut cut = [0; 4];
    if bits.bit()? {
        for side in &mut cut {
            *side = bits.golomb()?;
        }
    }
    let across = if matches!(chroma, 1 | 2) { 2 } else { 1 };
    let down = if chroma == 1 { 2 } else { 1 };
    let length = |whole: u32, cut: [u32; 2], unit: u32| {
        let cut = cut[0].checked_add(cut[1])?.checked_mul(unit)?;
        u16::try_from(whole.checked_sub(cut)?).ok()
    };
    Some(Sequence {
        id,
        profile,
        layers: u8::try_from(layers_more + 1).ok()? & 7,
        nested: head & 1 == 1,
        size: (length(width, [cut[0], cut[1]], across)?, length(height, [cut[2], cut[3]], down)?),
        chroma: u8::try_from(chroma).ok()? & 3,
        luma_depth: u8::try_from(bits.golomb()?).ok()? & 7,
        chroma_depth: u8::try_from(bits.golomb()?).ok()? & 7,
        aspect: skip_to_vui(&mut bits, layers_more).and_then(|()| read_aspect(&mut bits)),
    })
}

/// Skips from the bit depths of a sequence parameter set to its video usability information (VUI).
fn skip_to_vui(bits: &mut Bits<'_>, layers_more: usize) -> Option<()> {
    let skip_numbers = |bits: &mut Bits<'_>, count: usize| (0..count).try_for_each(|_| bits.golomb().map(drop));
    let order_bits = bits.golomb()?.min(12) as usize + 4;
    let layers = if bits.bit()? { layers_more + 1 } else { 1 };
    skip_numbers(bits, 3 * layers + 6)?;
    if bits.bit()? && bits.bit()? {
        // Scaling lists: six for each block size, except for the largest size, which has two.
        for (lists, numbers) in [(6, 16), (6, 64), (6, 65), (2, 65)] {
            for _ in 0..lists {
                let count = if bits.bit()? { numbers } else { 1 };
                skip_numbers(bits, count)?;
            }
        }
    }
    bits.skip(2);
    if bits.bit()? {
        bits.skip(8);
        skip_numbers(bits, 2)?;
        bits.skip(1);
    }
    // Short-term reference picture sets (7.3.7), each of which may be derived from the one before.
    let mut pictures = 0;
    for index in 0..bits.golomb()?.min(64) {
        if index > 0 && bits.bit()? {
            bits.skip(1);
            bits.golomb()?;
            pictures = (0..=pictures).try_fold(0, |kept, _| Some(kept + u32::from(bits.bit()? || bits.bit()?)))?;
        } else {
            pictures = bits.golomb()?.min(16) + bits.golomb()?.min(16);
            (0..pictures).try_for_each(|_| bits.golomb().map(|_| bits.skip(1)))?;
        }
    }
    if bits.bit()? {
        let long_term = bits.golomb()?.min(32) as usize;
        bits.skip(long_term * (order_bits + 1));
    }
    bits.skip(2);
    Some(())
}
