//! Access units of H.264 and H.265, from start codes to lengths and back.

use bytes::{BufMut, Bytes};

use super::{
    super::nal::{self, Unit},
    Codec, Stream, h264, h265,
};

/// Most parameter sets of a kind that are kept.
const SETS_MAX: usize = 16;
/// Bytes of the length before a unit.
const LENGTH_BYTES: usize = 4;

/// Turns access units with start codes into samples, and follows the parameter sets.
#[derive(Debug)]
pub(super) struct Units {
    codec: nal::Codec,
    /// By kind, the most general first.
    sets: [Vec<Bytes>; 3],
    changed: bool,
}

/// An access unit with lengths.
#[derive(Debug)]
pub(super) struct AccessUnit {
    /// The stream, if it is another one from here on.
    pub(super) stream: Option<Stream>,
    pub(super) key: bool,
    pub(super) data: Bytes,
}

impl Units {
    pub(super) const fn new(codec: nal::Codec) -> Self {
        Self { codec, sets: [const { Vec::new() }; 3], changed: false }
    }

    /// Takes an access unit; `None` if there is no picture in it.
    pub(super) fn take(&mut self, bytes: &[u8]) -> Option<AccessUnit> {
        let mut data = Vec::with_capacity(bytes.len() + 4 * LENGTH_BYTES);
        let (mut key, mut has_slice) = (false, false);
        let mut fresh = [false; 3];
        for unit in split(bytes) {
            match self.codec.unit(unit[0]) {
                Unit::Parameters(kind) => {
                    self.keep(usize::from(kind), unit, &mut fresh);
                    continue;
                }
                Unit::Slice { key: is_key } => {
                    has_slice = true;
                    key |= is_key;
                }
                // Delimiters are of no use behind lengths, and filling never is.
                Unit::Prefix | Unit::Other if self.is_filling(unit[0]) => continue,
                Unit::Prefix | Unit::Other => {}
            }
            data.put_u32(u32::try_from(unit.len()).ok()?);
            data.put_slice(unit);
        }
        let stream = if has_slice && std::mem::take(&mut self.changed) { self.stream() } else { None };
        has_slice.then(|| AccessUnit { stream, key, data: data.into() })
    }

    fn stream(&self) -> Option<Stream> {
        match self.codec {
            nal::Codec::H264 => h264::stream(&self.sets),
            nal::Codec::H265 => h265::stream(&self.sets),
        }
    }

    /// Keeps a parameter set. The first of its kind in an access unit replaces those before if it is new.
    fn keep(&mut self, kind: usize, unit: &[u8], fresh: &mut [bool; 3]) {
        let Some(sets) = self.sets.get_mut(kind) else { return };
        if sets.iter().any(|set| set == unit) {
            return;
        }
        if !std::mem::replace(&mut fresh[kind], true) {
            sets.clear();
        }
        if sets.len() < SETS_MAX && unit.len() <= usize::from(u16::MAX) {
            sets.push(Bytes::copy_from_slice(unit));
            self.changed = true;
        }
    }

    fn is_filling(&self, head: u8) -> bool {
        match self.codec {
            nal::Codec::H264 => matches!(head & 0x1F, 9 | 12),
            nal::Codec::H265 => matches!(head >> 1 & 0x3F, 35 | 38),
        }
    }
}

/// The units between start codes; none is empty.
fn split(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut begins = nal::units(bytes).peekable();
    std::iter::from_fn(move || {
        let begin = begins.next()?;
        let end = begins.peek().map_or(bytes.len(), |next| next - 3);
        Some(trimmed(bytes.get(begin..end).unwrap_or_default()))
    })
    .filter(|unit| !unit.is_empty())
}

/// Without the zeros behind it, which belong to the next start code.
fn trimmed(unit: &[u8]) -> &[u8] {
    &unit[..unit.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

/// Writes a sample with start codes, behind a delimiter and, of a key frame, the parameter sets of its stream.
pub(super) fn with_start_codes(stream: &Stream, key: bool, data: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(data.len() + 256);
    let (delimiter, sets, length_bytes): (&[u8], _, _) = match stream.codec {
        Codec::H265 => (&[0x46, 1, 0x50], h265::parameter_sets(&stream.config), stream.config.get(21)),
        _ => (&[9, 0xF0], h264::parameter_sets(&stream.config), stream.config.get(4)),
    };
    let mut put = |unit: &[u8]| {
        out.put_slice(&[0, 0, 0, 1]);
        out.put_slice(unit);
    };
    put(delimiter);
    if key {
        sets.unwrap_or_default().iter().for_each(|set| put(set));
    }
    let length_bytes = length_bytes.map_or(LENGTH_BYTES, |byte| usize::from(byte & 3) + 1);
    let mut rest = data;
    while let Some((length, behind)) = rest.split_at_checked(length_bytes) {
        let length = length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
        let Some((unit, behind)) = behind.split_at_checked(length) else { break };
        if !unit.is_empty() {
            put(unit);
        }
        rest = behind;
    }
    out
}

/// Writes units behind lengths of two bytes, as records have them.
pub(super) fn put_units(out: &mut Vec<u8>, units: &[Bytes]) {
    for unit in units {
        out.put_u16(u16::try_from(unit.len()).expect("longer ones are not kept"));
        out.put_slice(unit);
    }
}

/// Reads so many units behind lengths of two bytes.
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
