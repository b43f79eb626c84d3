//! The parameter sets of H.264 (ITU-T H.264, 7.3.2.1), and their configuration record in MP4 and FLV
//! (ISO/IEC 14496-15).

use bytes::Bytes;

use super::{
    super::nal::unescaped,
    Codec, Stream,
    bits::Bits,
    geometry::read_aspect,
    nals::{put_units, take_units},
};

/// The profiles whose sequence parameter sets include a chroma format.
const HIGH_PROFILES: [u8; 13] = [100, 110, 122, 244, 44, 83, 86, 118, 128, 138, 139, 134, 135];

struct Sequence {
    id: u32,
    aspect: Option<(u32, u32)>,
    size: (u16, u16),
    chroma: u8,
    luma_depth: u8,
    chroma_depth: u8,
    frames_only: bool,
    /// The number of bits in a slice header between the parameter set id and the field flag.
    frame_number_bits: u32,
}

/// One of the two fields of an interlaced frame.
#[derive(Debug, Clone, Copy)]
pub(super) struct Field {
    frame_number: u32,
    is_bottom: bool,
}

impl Field {
    /// Whether this is the second field of the frame that `first` begins.
    pub(super) const fn completes(self, first: Self) -> bool {
        self.frame_number == first.frame_number && self.is_bottom != first.is_bottom
    }
}

/// The id of the parameter set `set` of the given `kind`. `None` if the set is malformed.
pub(super) fn set_id(kind: u8, set: &[u8]) -> Option<u32> {
    match kind {
        0 => parse_sps(set).map(|sequence| sequence.id).filter(|id| *id < 32),
        _ => Bits::new(set.get(1..)?).golomb().filter(|id| *id < 256),
    }
}

/// Whether a slice refers to no other picture.
pub(super) fn is_intra(slice: &[u8]) -> bool {
    let header = unescaped(&slice[..slice.len().min(16)]);
    let mut bits = Bits::new(header.get(1..).unwrap_or_default());
    bits.golomb().and_then(|_| bits.golomb()).is_some_and(|kind| matches!(kind % 5, 2 | 4))
}

/// The field that `slice` belongs to. `None` for a frame.
pub(super) fn field(sequence_set: &[u8], slice: &[u8]) -> Option<Field> {
    let sequence = parse_sps(sequence_set).filter(|sequence| !sequence.frames_only)?;
    let header = unescaped(&slice[..slice.len().min(32)]);
    let mut bits = Bits::new(header.get(1..)?);
    (0..3).try_for_each(|_| bits.golomb().map(drop))?;
    let frame_number = bits.number(sequence.frame_number_bits)?;
    bits.bit()?.then_some(Field { frame_number, is_bottom: bits.bit()? })
}

/// Builds a stream from its parameter sets, grouped by kind: sequence, picture.
pub(super) fn stream(sets: &[Vec<Bytes>; 3]) -> Option<Stream> {
    // A configuration record holds at most 31 sequence and 255 picture parameter sets.
    let [sequences, pictures] = [(&sets[0], 31), (&sets[1], 255)].map(|(sets, most)| &sets[..sets.len().min(most)]);
    let first = sequences.first()?;
    let sequence = parse_sps(first)?;
    if pictures.is_empty() {
        return None;
    }
    let mut config = vec![1, first[1], first[2], first[3], 0xFF, 0xE0 | u8::try_from(sequences.len()).ok()? & 0x1F];
    put_units(&mut config, sequences);
    config.push(u8::try_from(pictures.len()).ok()?);
    put_units(&mut config, pictures);
    if HIGH_PROFILES.contains(&first[1]) {
        config.extend([0xFC | sequence.chroma, 0xF8 | sequence.luma_depth, 0xF8 | sequence.chroma_depth, 0]);
    }
    Some(Stream { codec: Codec::H264, config: config.into(), size: sequence.size, rate: 0, channels: 0 })
}

/// The pixel aspect ratio in a sequence parameter set.
pub(super) fn aspect(set: &[u8]) -> Option<(u32, u32)> {
    parse_sps(set)?.aspect
}

/// The parameter sets in a configuration record.
pub(super) fn parameter_sets(record: &[u8]) -> Option<Vec<Bytes>> {
    let mut rest = record.get(6..)?;
    let mut sets = take_units(&mut rest, usize::from(record[5] & 0x1F))?;
    let (count, mut rest) = rest.split_first()?;
    sets.extend(take_units(&mut rest, usize::from(*count))?);
    Some(sets)
}

/// Mends the parameter sets of Firefox's encoder, each of which has its first byte twice. Returns whether they were such.
/// A sequence parameter set shows it for sure, because no profile has the number of its header byte.
pub(super) fn mend_doubled_headers(sets: &mut [Bytes]) -> bool {
    let is_doubled = |set: &Bytes| set.len() > 2 && set[0] == set[1];
    if !sets.first().is_some_and(|set| is_doubled(set) && set[0] & 0x1F == 7) {
        return false;
    }
    for set in sets.iter_mut().filter(|set| is_doubled(set)) {
        *set = set.slice(1..);
    }
    true
}

fn parse_sps(unit: &[u8]) -> Option<Sequence> {
    let payload = unescaped(unit.get(..unit.len().min(4096))?);
    let profile = *payload.get(1)?;
    let mut bits = Bits::new(payload.get(4..)?);
    let id = bits.golomb()?;
    let (mut chroma, mut luma_depth, mut chroma_depth, mut plane_bits) = (1, 0, 0, 0);
    if HIGH_PROFILES.contains(&profile) {
        chroma = bits.golomb()?;
        if chroma == 3 && bits.bit()? {
            plane_bits = 2;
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
    let frame_number_bits = plane_bits + 4 + bits.golomb()?.min(12);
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
        id,
        aspect: read_aspect(&mut bits),
        frames_only,
        frame_number_bits,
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
