//! AAC: its configuration (ISO/IEC 14496-3, 1.6.2.1), and the frames that MPEG-TS carries (ADTS).

use bytes::Bytes;

use super::{Codec, Stream, bits::Bits};

const RATES: [u32; 13] = [96000, 88200, 64000, 48000, 44100, 32000, 24000, 22050, 16000, 12000, 11025, 8000, 7350];
/// Samples of sound in a frame.
pub(super) const FRAME_SAMPLES: u32 = 1024;
const HEAD_BYTES: usize = 7;

/// A frame of ADTS at the front of some bytes.
pub(super) struct Frame<'a> {
    pub(super) stream: Stream,
    pub(super) data: &'a [u8],
    /// With its head, in bytes.
    pub(super) length: usize,
}

/// The frame that begins here; `None` if none does, or not all of it is there.
pub(super) fn frame(bytes: &[u8]) -> Option<Frame<'_>> {
    let head = bytes.first_chunk::<HEAD_BYTES>()?;
    if head[0] != 0xFF || head[1] & 0xF6 != 0xF0 {
        return None;
    }
    let object_type = (head[2] >> 6) + 1;
    let rate_index = head[2] >> 2 & 0xF;
    let channels = (head[2] & 1) << 2 | head[3] >> 6;
    let length = usize::from(head[3] & 3) << 11 | usize::from(head[4]) << 3 | usize::from(head[5] >> 5);
    let head_bytes = if head[1] & 1 == 1 { HEAD_BYTES } else { HEAD_BYTES + 2 };
    let config = [object_type << 3 | rate_index >> 1, rate_index << 7 | channels << 3];
    let stream = from_config(Bytes::copy_from_slice(&config))?;
    Some(Frame { stream, data: bytes.get(head_bytes..length)?, length })
}

/// The stream that a configuration describes.
pub(super) fn from_config(config: Bytes) -> Option<Stream> {
    let mut bits = Bits::new(&config);
    if bits.number(5)? == 31 {
        bits.number(6)?;
    }
    let rate = match bits.number(4)? {
        15 => bits.number(24)?,
        index => *RATES.get(index as usize)?,
    };
    let channels = match bits.number(4)? {
        7 => 8,
        // Said elsewhere.
        0 => 2,
        channels => u16::try_from(channels).ok()?,
    };
    (rate > 0).then_some(Stream { codec: Codec::Aac, config, size: (0, 0), rate, channels })
}

/// The head of a frame with so many bytes of data.
pub(super) fn head(config: &[u8], data_bytes: usize) -> Option<[u8; HEAD_BYTES]> {
    let mut bits = Bits::new(config);
    // ADTS knows the first four types alone; what extends them plays as the plain one.
    let object_type = match bits.number(5)? {
        kind @ 1..=4 => kind as u8,
        _ => 2,
    };
    let rate_index = match bits.number(4)? {
        15 => {
            let rate = bits.number(24)?;
            u8::try_from(RATES.iter().position(|known| *known == rate)?).ok()?
        }
        index => index as u8,
    };
    let channels = bits.number(4)? as u8 & 7;
    let length = u16::try_from(data_bytes + HEAD_BYTES).ok().filter(|length| *length < 1 << 13)?;
    Some([
        0xFF,
        0xF1,
        (object_type - 1) << 6 | rate_index << 2 | channels >> 2,
        channels << 6 | (length >> 11) as u8,
        (length >> 3) as u8,
        (length << 5) as u8 | 0x1F,
        0xFC,
    ])
}
