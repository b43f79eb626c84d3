//! Classifying the NAL units of H.264 and H.265 by their first bytes.

/// A video codec that is a sequence of NAL units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Codec {
    H264,
    H265,
}

/// The kind of a NAL unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    /// A delimiter or SEI, which precedes the slices of an access unit.
    Prefix,
    /// A parameter set; the most general kind of the codec has the lowest number.
    Parameters(u8),
    /// A slice of a picture.
    Slice {
        /// Whether the picture is a key frame.
        key: bool,
    },
    /// Anything else.
    Other,
}

impl Codec {
    /// The kind of a unit whose first byte is `head`.
    pub(super) fn unit(self, head: u8) -> Unit {
        match self {
            Self::H264 => match head & 0x1F {
                kind @ (1 | 2 | 5) => Unit::Slice { key: kind == 5 },
                6 | 9 | 14..=18 => Unit::Prefix,
                kind @ 7..=8 => Unit::Parameters(kind - 7),
                _ => Unit::Other,
            },
            Self::H265 => match head >> 1 & 0x3F {
                kind @ 0..=31 => Unit::Slice { key: (16..=23).contains(&kind) },
                kind @ 32..=34 => Unit::Parameters(kind - 32),
                35 | 39 | 41..=44 | 48..=55 => Unit::Prefix,
                _ => Unit::Other,
            },
        }
    }

    /// The kind of a unit of the base layer. Units of other layers, and empty ones, are [`Unit::Other`].
    pub(super) fn base_unit(self, unit: &[u8]) -> Unit {
        match (self, unit) {
            (Self::H264, [head, ..]) => self.unit(*head),
            (Self::H265, [head, layer, ..]) if head & 1 == 0 && layer >> 3 == 0 => self.unit(*head),
            _ => Unit::Other,
        }
    }

    /// Whether a slice is the first of its picture.
    pub(super) fn is_first_slice(self, slice: &[u8]) -> bool {
        slice.get(self.head_bytes()).is_some_and(|byte| byte & 0x80 != 0)
    }

    /// Whether a unit is an access unit delimiter.
    pub(super) const fn is_delimiter(self, head: u8) -> bool {
        match self {
            Self::H264 => head & 0x1F == 9,
            Self::H265 => head >> 1 & 0x3F == 35,
        }
    }

    /// Whether a unit is a delimiter or filler data. Length-prefixed samples need neither.
    pub(super) const fn is_delimiter_or_filler(self, head: u8) -> bool {
        match self {
            Self::H264 => matches!(head & 0x1F, 9 | 12),
            Self::H265 => matches!(head >> 1 & 0x3F, 35 | 38),
        }
    }

    /// Whether `unit` is an SEI with a recovery point, so that decoding can begin at its picture.
    pub(super) fn has_recovery_point(self, unit: &[u8]) -> bool {
        let is_information = unit.first().is_some_and(|head| match self {
            Self::H264 => head & 0x1F == 6,
            Self::H265 => head >> 1 & 0x3F == 39,
        });
        let payload = if is_information { unescaped(unit) } else { return false };
        let mut rest = payload.get(self.head_bytes()..).unwrap_or_default();
        // The type and the size of an SEI message are each coded as a sum of bytes, ending with the first byte below 255.
        let number = |rest: &mut &[u8]| {
            let last = rest.iter().position(|byte| *byte != 0xFF)?;
            let number = 0xFF * last + usize::from(rest[last]);
            *rest = &rest[last + 1..];
            Some(number)
        };
        while let (Some(kind), Some(size)) = (number(&mut rest), number(&mut rest)) {
            if kind == 6 {
                return true;
            }
            rest = rest.get(size..).unwrap_or_default();
        }
        false
    }

    /// Length of a unit's header, in bytes.
    pub(super) const fn head_bytes(self) -> usize {
        match self {
            Self::H264 => 1,
            Self::H265 => 2,
        }
    }

    /// How many kinds of parameter sets a decoder needs.
    pub(super) fn parameter_kinds(self) -> u8 {
        match self {
            Self::H264 => 2,
            Self::H265 => 3,
        }
    }
}

/// The offsets of the NAL units in `bytes`. Each follows a start code, `00 00 01`.
pub(super) fn units(bytes: &[u8]) -> impl Iterator<Item = usize> {
    let mut at = 2;
    std::iter::from_fn(move || {
        // After a non-zero byte, no start code can end in the next two bytes.
        while let Some(byte) = bytes.get(at) {
            let is_end = *byte == 1 && bytes[at - 1] == 0 && bytes[at - 2] == 0;
            at += if *byte == 0 { 1 } else { 3 };
            if is_end {
                return Some(at - 2);
            }
        }
        None
    })
}

/// The payload of a NAL unit without its emulation prevention bytes.
pub(super) fn unescaped(unit: &[u8]) -> Vec<u8> {
    let mut payload = Vec::with_capacity(unit.len());
    let mut zeros = 0;
    for byte in unit {
        if zeros >= 2 && *byte == 3 {
            zeros = 0;
            continue;
        }
        zeros = if *byte == 0 { zeros + 1 } else { 0 };
        payload.push(*byte);
    }
    payload
}
