//! Raw H.264 and H.265: NAL units separated by start codes (annex B of both standards).
//!
//! An access unit is a picture with the delimiter, parameter sets and SEI that precede it. The header is the first
//! access unit up to its last parameter set; a new header begins when the parameter sets change. Most encoders repeat
//! them before each key frame, and decoders accept the duplicates.

use super::{
    Format, Kind, Step,
    nal::{Codec, Unit, units},
};

/// Maximum number of trailing zero bytes that may belong to the next start code.
const ZEROS_MAX: usize = 3;

/// Finds access units that are key frames.
#[derive(Debug)]
pub(super) struct AnnexB {
    codec: Codec,
    /// The parameter sets of the last header.
    parameters: Vec<u8>,
    preamble: Preamble,
}

/// The NAL units seen before the next picture.
#[derive(Debug, Default)]
struct Preamble {
    /// The number of bytes scanned so far. 0 within a picture.
    scanned: usize,
    /// The start offset of the first parameter set, and the end offset of the last one once that is known.
    parameters: Option<(usize, Option<usize>)>,
    /// A bit for each kind of parameter set seen.
    kinds: u8,
}

/// Detects the codec at the beginning of a stream. `None` if more bytes are needed, `Some(None)` if it is neither
/// codec.
pub(super) fn codec(bytes: &[u8]) -> Option<Option<Codec>> {
    let zeros = bytes.iter().take(ZEROS_MAX).take_while(|byte| **byte == 0).count();
    match *bytes.get(zeros..)? {
        [] => None,
        [1] | [1, _] if zeros >= 2 => None,
        // A parameter set, a delimiter or SEI of the base layer.
        [1, 0x40 | 0x42 | 0x44 | 0x46 | 0x4E, 1, ..] if zeros >= 2 => Some(Some(Codec::H265)),
        [1, 0x27 | 0x47 | 0x67 | 0x09 | 0x06, _, ..] if zeros >= 2 => Some(Some(Codec::H264)),
        _ => Some(None),
    }
}

impl AnnexB {
    pub(super) fn new(codec: Codec) -> Self {
        Self { codec, parameters: Vec::new(), preamble: Preamble::default() }
    }

    /// Whether all kinds of parameter sets have been seen before the next picture.
    fn has_parameters(&self) -> bool {
        self.preamble.kinds + 1 == 1 << self.codec.parameter_kinds()
    }

    /// If the parameter sets before the picture form a new header, stores them and returns their end offset.
    fn new_header(&mut self, bytes: &[u8]) -> Option<usize> {
        let (begin, end) = self.preamble.parameters?;
        let parameters = &bytes[begin..end?];
        let is_new = self.has_parameters() && self.parameters != parameters;
        if is_new {
            self.parameters = parameters.to_vec();
        }
        is_new.then_some(end?)
    }
}

impl Format for AnnexB {
    fn scan(&mut self, bytes: &[u8]) -> Step {
        while let Some(head) = units(&bytes[self.preamble.scanned..]).next().map(|at| at + self.preamble.scanned) {
            // A zero byte before the start code is part of the start code.
            let begin = head - 3 - usize::from(head > 3 && bytes[head - 4] == 0);
            let is_within = self.preamble.scanned == 0;
            if is_within && begin > 0 {
                return Step::take(begin, Kind::Plain);
            }
            let Some(unit) = bytes[head..].first_chunk::<3>() else { return Step::More };
            if let Some((_, end @ None)) = &mut self.preamble.parameters {
                *end = Some(begin);
            }
            let picture = match self.codec.unit(unit[0]) {
                Unit::Slice { key } => Some((head, key && self.codec.is_first_slice(unit))),
                // A second group of parameter sets begins, although no picture followed the first group.
                Unit::Parameters(0) if self.has_parameters() => Some((begin, false)),
                Unit::Parameters(kind) => {
                    self.preamble.kinds |= 1 << kind;
                    self.preamble.parameters = Some((self.preamble.parameters.map_or(begin, |(begin, _)| begin), None));
                    None
                }
                Unit::Other if is_within => Some((head, false)),
                Unit::Prefix | Unit::Other => None,
            };
            if let Some((end, is_key)) = picture {
                let header = self.new_header(bytes);
                self.preamble = Preamble::default();
                return match header {
                    Some(end) => Step::take(end, Kind::Header),
                    None => Step::take(end, if is_key { Kind::Start } else { Kind::Plain }),
                };
            }
            self.preamble.scanned = head;
        }
        if self.preamble.scanned > 0 {
            // The last two bytes may be the beginning of a start code.
            self.preamble.scanned = self.preamble.scanned.max(bytes.len().saturating_sub(2));
            return Step::More;
        }
        let zeros = bytes.iter().rev().take(ZEROS_MAX).take_while(|byte| **byte == 0).count();
        if zeros == bytes.len() { Step::More } else { Step::take(bytes.len() - zeros, Kind::Plain) }
    }
}
