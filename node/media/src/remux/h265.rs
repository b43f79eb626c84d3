//! The parameter sets of H.265 (ITU-T H.265, 7.3.2.2), and the record that MP4 keeps them in (ISO/IEC 14496-15).

use bytes::Bytes;

use super::{
    Codec, Stream,
    bits::{Bits, unescaped},
    nals::{put_units, take_units},
};

/// General profile, tier and level, as they stand in a parameter set and in the record, in bytes.
const PROFILE_BYTES: usize = 12;
/// The NAL unit type of the first kind of parameter sets.
const VIDEO_SET: u8 = 32;

struct Sequence {
    profile: [u8; PROFILE_BYTES],
    layers: u8,
    nested: bool,
    size: (u16, u16),
    chroma: u8,
    luma_depth: u8,
    chroma_depth: u8,
}

/// A stream with these parameter sets: video, sequence, picture.
pub(super) fn stream(sets: &[Vec<Bytes>; 3]) -> Option<Stream> {
    if sets.iter().any(Vec::is_empty) {
        return None;
    }
    let sequence = sequence(sets[1].first()?)?;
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

/// The stream that a record describes.
pub(super) fn from_record(record: Bytes) -> Option<Stream> {
    let sets = parameter_sets(&record)?;
    let sequence_set = sets.iter().find(|unit| unit.first().is_some_and(|head| head >> 1 & 0x3F == VIDEO_SET + 1))?;
    let size = sequence(sequence_set)?.size;
    Some(Stream { codec: Codec::H265, config: record, size, rate: 0, channels: 0 })
}

/// The parameter sets in a record.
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

fn sequence(unit: &[u8]) -> Option<Sequence> {
    let payload = unescaped(unit.get(..unit.len().min(512))?);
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
    bits.golomb()?;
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
        profile,
        layers: u8::try_from(layers_more + 1).ok()? & 7,
        nested: head & 1 == 1,
        size: (length(width, [cut[0], cut[1]], across)?, length(height, [cut[2], cut[3]], down)?),
        chroma: u8::try_from(chroma).ok()? & 3,
        luma_depth: u8::try_from(bits.golomb()?).ok()? & 7,
        chroma_depth: u8::try_from(bits.golomb()?).ok()? & 7,
    })
}
