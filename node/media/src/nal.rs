//! NAL units of H.264 and H.265: what they are, told from their first bytes.

/// A video codec that is a sequence of NAL units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Codec {
    H264,
    H265,
}

/// What a NAL unit is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    /// It ends nothing and begins an access unit: a delimiter, or supplemental information.
    Prefix,
    /// A parameter set; the most general kind of the codec has the lowest number.
    Parameters(u8),
    /// Part of a picture: whether one can begin with it.
    Slice {
        /// No picture before it is needed.
        key: bool,
    },
    /// Anything else.
    Other,
}

impl Codec {
    /// What a unit is that begins with this byte.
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

    /// How many kinds of parameter sets a decoder needs.
    pub(super) fn parameter_kinds(self) -> u8 {
        match self {
            Self::H264 => 2,
            Self::H265 => 3,
        }
    }
}

/// Where units begin: behind each start code, `00 00 01`.
pub(super) fn units(bytes: &[u8]) -> impl Iterator<Item = usize> {
    bytes.windows(3).enumerate().filter(|(_, window)| *window == [0, 0, 1]).map(|(at, _)| at + 3)
}
