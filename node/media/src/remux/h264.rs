//! The parameter sets of H.264 (ITU-T H.264, 7.3.2.1), and the record that MP4 and FLV keep them in
//! (ISO/IEC 14496-15).

use bytes::Bytes;

use super::{
    Codec, Stream,
    bits::{Bits, unescaped},
    nals::{put_units, take_units},
};

/// Profiles whose parameter sets say how colours are kept.
const HIGH: [u8; 13] = [100, 110, 122, 244, 44, 83, 86, 118, 128, 138, 139, 134, 135];

struct Sequence {
    size: (u16, u16),
    chroma: u8,
    luma_depth: u8,
    chroma_depth: u8,
}

/// A stream with these parameter sets: sequence, picture.
pub(super) fn stream(sets: &[Vec<Bytes>; 3]) -> Option<Stream> {
    let [sequences, pictures, _] = sets;
    let first = sequences.first()?;
    let sequence = sequence(first)?;
    if pictures.is_empty() {
        return None;
    }
    let mut config = vec![1, first[1], first[2], first[3], 0xFF, 0xE0 | u8::try_from(sequences.len()).ok()? & 0x1F];
    put_units(&mut config, sequences);
    config.push(u8::try_from(pictures.len()).ok()?);
    put_units(&mut config, pictures);
    if HIGH.contains(&first[1]) {
        config.extend([0xFC | sequence.chroma, 0xF8 | sequence.luma_depth, 0xF8 | sequence.chroma_depth, 0]);
    }
    Some(Stream { codec: Codec::H264, config: config.into(), size: sequence.size, rate: 0, channels: 0 })
}

/// The stream that a record describes.
pub(super) fn from_record(record: Bytes) -> Option<Stream> {
    let size = sequence(parameter_sets(&record)?.first()?)?.size;
    Some(Stream { codec: Codec::H264, config: record, size, rate: 0, channels: 0 })
}

/// The parameter sets in a record.
pub(super) fn parameter_sets(record: &[u8]) -> Option<Vec<Bytes>> {
    let mut rest = record.get(6..)?;
    let mut sets = take_units(&mut rest, usize::from(record[5] & 0x1F))?;
    let (count, mut rest) = rest.split_first()?;
    sets.extend(take_units(&mut rest, usize::from(*count))?);
    Some(sets)
}

fn sequence(unit: &[u8]) -> Option<Sequence> {
    let payload = unescaped(unit.get(..unit.len().min(512))?);
    let profile = *payload.get(1)?;
    let mut bits = Bits::new(payload.get(4..)?);
    bits.golomb()?;
    let (mut chroma, mut luma_depth, mut chroma_depth) = (1, 0, 0);
    if HIGH.contains(&profile) {
        chroma = bits.golomb()?;
        if chroma == 3 {
            bits.bit()?;
        }
        luma_depth = bits.golomb()?;
        chroma_depth = bits.golomb()?;
        bits.bit()?;
        if bits.bit()? {
            for index in 0..if chroma == 3 { 12 } else { 8 } {
                if bits.bit()? {
                    skip_scaling_list(&mut bits, if index < 6 { 16 } else { 64 })?;
                }
            }
        }
    }
    bits.golomb()?;
    match bits.golomb()? {
        0 => {
            bits.golomb()?;
        }
        1 => {
            bits.bit()?;
            bits.signed()?;
            bits.signed()?;
            for _ in 0..bits.golomb()?.min(255) {
                bits.signed()?;
            }
        }
        _ => {}
    }
    bits.golomb()?;
    bits.bit()?;
    let (columns, rows) = (bits.golomb()?, bits.golomb()?);
    let frames_only = bits.bit()?;
    if !frames_only {
        bits.bit()?;
    }
    bits.bit()?;
    let fields = if frames_only { 1 } else { 2 };
    let mut cut = [0; 4];
    if bits.bit()? {
        for side in &mut cut {
            *side = bits.golomb()?;
        }
    }
    let across = if matches!(chroma, 1 | 2) { 2 } else { 1 };
    let down = fields * if chroma == 1 { 2 } else { 1 };
    let length = |blocks: u32, cut: u32, unit: u32| {
        let whole = blocks.checked_add(1)?.checked_mul(16)?;
        u16::try_from(whole.checked_sub(cut.checked_mul(unit)?)?).ok()
    };
    let rows = rows.checked_add(1)?.checked_mul(fields)?.checked_sub(1)?;
    let size =
        (length(columns, cut[0].checked_add(cut[1])?, across)?, length(rows, cut[2].checked_add(cut[3])?, down)?);
    Some(Sequence {
        size,
        chroma: u8::try_from(chroma).ok()? & 3,
        luma_depth: u8::try_from(luma_depth).ok()? & 7,
        chroma_depth: u8::try_from(chroma_depth).ok()? & 7,
    })
}

fn skip_scaling_list(bits: &mut Bits<'_>, length: usize) -> Option<()> {
    let (mut last, mut next) = (8i64, 8i64);
    for _ in 0..length {
        if next != 0 {
            next = (last + bits.signed()?).rem_euclid(256);
        }
        last = if next == 0 { last } else { next };
    }
    Some(())
}
