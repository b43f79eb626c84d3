//! NAL units of H.264 and H.265 in three framings: start codes, length prefixes, and configuration records.

use bytes::{BufMut, Bytes};

use super::{
    super::nal::{self, Unit},
    Codec, Sample, Stream,
    geometry::Geometry,
    h264, h265,
};

/// The codec of a stream that is made of NAL units.
pub(super) const fn codec(stream: &Stream) -> Option<nal::Codec> {
    match stream.codec {
        Codec::H264 => Some(nal::Codec::H264),
        Codec::H265 => Some(nal::Codec::H265),
        Codec::Aac | Codec::Opus | Codec::Other => None,
    }
}

/// The parameter sets in a configuration record, and the size of the length prefix of NAL units.
pub(super) fn record(codec: nal::Codec, record: &[u8]) -> Option<(Vec<Bytes>, usize)> {
    let (sets, length_at) = match codec {
        nal::Codec::H264 => (h264::parameter_sets(record)?, 4),
        nal::Codec::H265 => (h265::parameter_sets(record)?, 21),
    };
    Some((sets, usize::from(record[length_at] & 3) + 1))
}

/// Whether the bytes begin with a start code.
pub(super) fn has_start_code(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0, 0, 1]) || bytes.starts_with(&[0, 0, 0, 1])
}

/// Splits `bytes` at start codes into non-empty NAL units.
pub(super) fn split(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut begins = nal::units(bytes).peekable();
    std::iter::from_fn(move || {
        let begin = begins.next()?;
        let end = begins.peek().map_or(bytes.len(), |next| next - 3);
        Some(trimmed(bytes.get(begin..end).unwrap_or_default()))
    })
    .filter(|unit| !unit.is_empty())
}

/// A NAL unit without trailing zeros, which belong to the next start code.
pub(super) fn trimmed(unit: &[u8]) -> &[u8] {
    &unit[..unit.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

/// The non-empty NAL units of a length-prefixed sample, and whether they fill it exactly.
pub(super) fn length_prefixed(mut rest: &[u8], length_bytes: usize) -> (Vec<&[u8]>, bool) {
    let mut units = Vec::new();
    while let Some((length, behind)) = rest.split_at_checked(length_bytes) {
        let length = length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
        let Some((unit, behind)) = behind.split_at_checked(length) else { break };
        if !unit.is_empty() {
            units.push(unit);
        }
        rest = behind;
    }
    (units, rest.is_empty())
}

/// Converts a sample to annex B: a delimiter, the parameter sets if it is a key frame, then its NAL units.
pub(super) fn with_start_codes(codec: nal::Codec, config: &[u8], geometry: Geometry, sample: &Sample) -> Vec<u8> {
    let mut out = Vec::with_capacity(sample.data.len() + 256);
    let (sets, length_bytes) = record(codec, config).unwrap_or((Vec::new(), 4));
    let mut put = |unit: &[u8]| {
        out.put_slice(&[0, 0, 0, 1]);
        out.put_slice(unit);
    };
    put(if codec == nal::Codec::H265 { &[0x46, 1, 0x50] } else { &[9, 0xF0] });
    if sample.key {
        sets.iter().for_each(|set| put(set));
    }
    let mut orientation = geometry.orientation(codec);
    for unit in length_prefixed(&sample.data, length_bytes).0 {
        if let Some(orientation) = orientation.take_if(|_| matches!(codec.unit(unit[0]), Unit::Slice { .. })) {
            put(&orientation);
        }
        put(unit);
    }
    out
}

/// The parameter sets of a stream, length-prefixed as in a sample.
pub(super) fn sets_with_lengths(stream: &Stream) -> Vec<u8> {
    let Some((sets, length_bytes)) = codec(stream).and_then(|codec| record(codec, &stream.config)) else {
        return Vec::new();
    };
    sets.iter().flat_map(|set| [&(set.len() as u32).to_be_bytes()[4 - length_bytes..], set].concat()).collect()
}

/// Writes NAL units with two-byte length prefixes, as in configuration records.
pub(super) fn put_units(out: &mut Vec<u8>, units: &[Bytes]) {
    for unit in units {
        out.put_u16(u16::try_from(unit.len()).expect("longer ones are not kept"));
        out.put_slice(unit);
    }
}

/// Reads `count` NAL units with two-byte length prefixes.
pub(super) fn take_units(rest: &mut &[u8], count: usize) -> Option<Vec<Bytes>> {
    let mut units = Vec::new();
    for _ in 0..count {
        let (length, behind) = rest.split_first_chunk::<2>()?;
        let (unit, behind) = behind.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
        units.push(Bytes::copy_from_slice(unit));
        *rest = behind;
    }
    Some(units)
}
