//! AAC: its configuration (ISO/IEC 14496-3, 1.6.2.1), and the frames that MPEG-TS carries (ADTS).
//!
//! A channel layout without a standard number is described by a program config element (PCE). MP4 and FLV store the PCE
//! in the configuration; ADTS stores it at the beginning of a frame.

use bytes::Bytes;

use super::{
    Codec, Stream,
    bits::{Bits, Writer},
    frames::{Frame, HEAD_BYTES},
};

const RATES: [u32; 13] = [96000, 88200, 64000, 48000, 44100, 32000, 24000, 22050, 16000, 12000, 11025, 8000, 7350];
/// The number of audio samples in a frame.
pub(super) const FRAME_SAMPLES: u32 = 1024;
/// The three-bit element id of a PCE in a frame.
const PCE: u32 = 5;

/// The state of a stream of ADTS.
#[derive(Debug, Default)]
pub(super) struct Adts {
    /// The last configuration with a PCE. Some muxers write the PCE only once.
    pce_config: Option<Bytes>,
}

/// The fields of a configuration, up to its PCE.
struct Config<'a> {
    object_type: u32,
    rate: u32,
    layout: u32,
    rest: Bits<'a>,
}

impl Adts {
    /// Parses a whole frame, whose header is valid.
    pub(super) fn frame<'a>(&mut self, frame: &'a [u8]) -> Option<Frame<'a>> {
        let (object_type, rate_index) = ((frame[2] >> 6) + 1, frame[2] >> 2 & 0xF);
        let layout = (frame[2] & 1) << 2 | frame[3] >> 6;
        let mut data = &frame[if frame[1] & 1 == 1 { HEAD_BYTES } else { HEAD_BYTES + 2 }..];
        let mut config = Bytes::from(vec![object_type << 3 | rate_index >> 1, rate_index << 7 | layout << 3]);
        if layout == 0 {
            let (mut bits, mut out) = (Bits::new(data), Writer::appending_to(config.to_vec()));
            if bits.number(3) == Some(PCE) && copy_pce(&mut bits, &mut out).is_some() {
                (data, self.pce_config) = (bits.rest(), Some(out.finish().into()));
            }
            config = self.pce_config.clone().unwrap_or(config);
        }
        let samples = FRAME_SAMPLES * u32::from((frame[6] & 3) + 1);
        Some(Frame { stream: from_config(config)?, samples, data: data.into() })
    }
}

/// The length of the frame that begins with `head`, if that is a valid header.
pub(super) fn frame_bytes(head: &[u8; HEAD_BYTES]) -> Option<usize> {
    let length = usize::from(head[3] & 3) << 11 | usize::from(head[4]) << 3 | usize::from(head[5] >> 5);
    let is_header = head[0] == 0xFF && head[1] & 0xF6 == 0xF0 && usize::from(head[2] >> 2 & 0xF) < RATES.len();
    (is_header && length > HEAD_BYTES + if head[1] & 1 == 1 { 0 } else { 2 }).then_some(length)
}

impl<'a> Config<'a> {
    fn read(config: &'a [u8]) -> Option<Self> {
        let object_type = |bits: &mut Bits<'_>| match bits.number(5)? {
            31 => Some(32 + bits.number(6)?),
            short => Some(short),
        };
        let rate = |bits: &mut Bits<'_>| match bits.number(4)? {
            15 => bits.number(24),
            index => RATES.get(index as usize).copied(),
        };
        let mut bits = Bits::new(config);
        let (first, core_rate, layout) = (object_type(&mut bits)?, rate(&mut bits)?, bits.number(4)?);
        // HE-AAC adds its own sample rate, followed by the object type of its core codec.
        let core = matches!(first, 5 | 29).then(|| rate(&mut bits).and_then(|_| object_type(&mut bits))).flatten();
        bits.skip(1);
        if bits.bit() == Some(true) {
            bits.skip(14);
        }
        bits.skip(1);
        Some(Self { object_type: core.unwrap_or(first), rate: core_rate, layout, rest: bits })
    }
}

/// The stream that a configuration describes.
pub(super) fn from_config(config: Bytes) -> Option<Stream> {
    let Config { rate, layout, mut rest, .. } = Config::read(&config)?;
    let channels = match layout {
        0 => copy_pce(&mut rest, &mut Writer::default()).unwrap_or(2),
        7 | 12 | 14 => 8,
        11 => 7,
        channels => channels as u16,
    };
    (rate > 0).then_some(Stream { codec: Codec::Aac, config, size: (0, 0), rate, channels })
}

/// The length in bits of the configuration at the beginning of `bytes`.
pub(super) fn config_bits(bytes: &[u8]) -> Option<usize> {
    let Config { layout, mut rest, .. } = Config::read(bytes)?;
    if layout == 0 {
        copy_pce(&mut rest, &mut Writer::default())?;
    }
    Some(rest.position())
}

/// Wraps `data` in an ADTS frame; `None` if ADTS cannot hold it. The PCE is repeated, so that a viewer can join anywhere.
pub(super) fn with_head(config: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    let Config { object_type, rate, layout, mut rest } = Config::read(config)?;
    // ADTS can signal only object types 1 to 4. Any other type is signalled as AAC-LC.
    let object_type = if (1..=4).contains(&object_type) { object_type as u8 } else { 2 };
    let rate_index = (0..RATES.len()).min_by_key(|index| RATES[*index].abs_diff(rate))? as u8;
    let mut pce = Writer::default();
    pce.put(PCE, 3);
    let pce = if layout == 0 && copy_pce(&mut rest, &mut pce).is_some() { pce.finish() } else { Vec::new() };
    let length = u16::try_from(HEAD_BYTES + pce.len() + data.len()).ok().filter(|length| *length < 1 << 13)?;
    let layout = layout as u8 & 7;
    let head = [
        0xFF,
        0xF1,
        (object_type - 1) << 6 | rate_index << 2 | layout >> 2,
        layout << 6 | (length >> 11) as u8,
        (length >> 3) as u8,
        (length << 5) as u8 | 0x1F,
        0xFC,
    ];
    Some([&head[..], &pce, data].concat())
}

/// Copies a PCE (4.4.1.1), and returns its number of channels. Its comment field is byte-aligned in both `from` and `to`.
fn copy_pce(from: &mut Bits<'_>, to: &mut Writer) -> Option<u16> {
    let mut copy = |bits: u32| from.number(bits).inspect(|number| to.put(*number, bits));
    copy(10)?;
    let elements = copy(4)? + copy(4)? + copy(4)?;
    let (low, data, coupling) = (copy(2)?, copy(3)?, copy(4)?);
    for mixdown_bits in [4, 4, 3] {
        if copy(1)? == 1 {
            copy(mixdown_bits)?;
        }
    }
    let mut channels = low;
    for _ in 0..elements {
        channels += 1 + (copy(5)? >> 4);
    }
    for _ in 0..4 * (low + data) + 5 * coupling {
        copy(1)?;
    }
    from.align();
    to.align();
    let comment_bytes = from.number(8)?;
    (0..comment_bytes).try_for_each(|_| from.number(8).map(drop))?;
    to.put(0, 8);
    Some(channels as u16)
}
