//! Rotation and pixel aspect ratio of a video.

use super::{super::nal, Stream, bits::Bits, h264, h265, nals};

const ONE: i32 = 0x1_0000;
/// The first five fields of a track's matrix in MP4, indexed by the number of quarter turns clockwise.
const TURNS: [[i32; 5]; 4] = [[ONE, 0, 0, 0, ONE], [0, ONE, 0, -ONE, 0], [-ONE, 0, 0, 0, -ONE], [0, -ONE, 0, ONE, 0]];
/// Pixel aspect ratios by `aspect_ratio_idc` from 1 on (ITU-T H.264, table E-1).
#[rustfmt::skip]
const ASPECTS: [(u32, u32); 16] = [
    (1, 1), (12, 11), (10, 11), (16, 11), (40, 33), (24, 11), (20, 11), (32, 11),
    (80, 33), (18, 11), (15, 11), (64, 33), (160, 99), (4, 3), (3, 2), (2, 1),
];

/// The rotation and pixel aspect ratio that a container declares for a video, in addition to its [`Stream`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Geometry {
    /// Quarter turns clockwise, 0 to 3.
    pub(crate) turns: u8,
    /// Width and height of a pixel.
    pub(crate) aspect: Option<(u32, u32)>,
}

impl Geometry {
    /// The rotation that an MP4 track matrix describes, in quarter turns clockwise.
    pub(super) fn turns_of(matrix: [i32; 5]) -> u8 {
        TURNS.iter().position(|turn| turn.map(i32::signum) == matrix.map(i32::signum)).unwrap_or(0) as u8
    }

    /// The matrix of a track in MP4.
    pub(super) const fn matrix(self) -> [i32; 9] {
        let [a, b, u, c, d] = TURNS[self.turns as usize % 4];
        [a, b, u, c, d, 0, 0, 0, 0x4000_0000]
    }

    /// The pixel aspect ratio from the container, or else from the sequence parameter set. `None` for square pixels.
    pub(super) fn aspect_of(self, stream: &Stream) -> Option<(u32, u32)> {
        let coded = || {
            let codec = nals::codec(stream)?;
            let is_sequence =
                |set: &&bytes::Bytes| codec.base_unit(set) == nal::Unit::Parameters(codec.parameter_kinds() - 2);
            let (sets, _) = nals::record(codec, &stream.config)?;
            let sequence = sets.iter().find(is_sequence)?;
            if codec == nal::Codec::H264 { h264::aspect(sequence) } else { h265::aspect(sequence) }
        };
        self.aspect.or_else(coded).filter(|(width, height)| width != height && *width > 0 && *height > 0)
    }

    /// The rotation as a display orientation SEI unit, since MPEG-TS has no field for it. `None` without rotation.
    pub(super) fn orientation(self, codec: nal::Codec) -> Option<Vec<u8>> {
        let anticlockwise = (4 - self.turns % 4) << 3;
        (self.turns != 0).then(|| match codec {
            nal::Codec::H264 => vec![6, 47, 3, anticlockwise, 0, 0b0_1001, 0x80],
            nal::Codec::H265 => vec![39 << 1, 1, 47, 3, anticlockwise, 0, 0b1_1000, 0x80],
        })
    }
}

/// Reads the aspect ratio, starting at a sequence parameter set's `vui_parameters_present_flag`.
pub(super) fn read_aspect(bits: &mut Bits<'_>) -> Option<(u32, u32)> {
    if !(bits.bit()? && bits.bit()?) {
        return None;
    }
    match bits.number(8)? {
        255 => Some((bits.number(16)?, bits.number(16)?)),
        index => ASPECTS.get(index.checked_sub(1)? as usize).copied(),
    }
}
