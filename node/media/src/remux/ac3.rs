//! AC-3 and E-AC-3 (ETSI TS 102 366). The stream is a [`Codec::Other`](super::Codec::Other) with the sample entry of
//! annex F.

use super::{
    bits::{Bits, Writer},
    event_queue::EventQueue,
    frames::{Frame, HEAD_BYTES},
    mp4_out::{put_box, sound_stream},
};

const RATES: [u32; 3] = [48_000, 44_100, 32_000];
/// The bit rates of AC-3 in kbit/s. The index is the frame size code divided by 2.
const BIT_RATES: [u32; 19] = [32, 40, 48, 56, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320, 384, 448, 512, 576, 640];
/// The number of full-range channels, by audio coding mode.
const CHANNELS: [u16; 8] = [2, 1, 2, 3, 3, 4, 4, 5];
/// Audio samples in a block. An AC-3 frame has six blocks; an E-AC-3 frame has up to six.
const BLOCK_SAMPLES: u32 = 256;

/// The length of the frame that begins with `head`, if that is a valid header.
pub(super) fn frame_bytes(head: &[u8; HEAD_BYTES]) -> Option<usize> {
    let words = match (head[0], head[1], version(head)) {
        (0x0B, 0x77, 0..=8) => {
            let (rate, code) = (*RATES.get(usize::from(head[4] >> 6))?, head[4] & 0x3F);
            let padding = if rate == 44_100 { code & 1 } else { 0 };
            BIT_RATES.get(usize::from(code / 2))? * 96_000 / rate + u32::from(padding)
        }
        (0x0B, 0x77, 11..=16) => (u32::from(head[2] & 7) << 8 | u32::from(head[3])) + 1,
        _ => return None,
    };
    Some(2 * words as usize)
}

/// The bit stream identification, which has the same place in both codecs.
const fn version(head: &[u8; HEAD_BYTES]) -> u8 {
    head[5] >> 3
}

/// Parses a whole frame. Frames of additional substreams are dropped: the first substream is a complete program of up
/// to 5.1 channels.
pub(super) fn frame<'a>(queue: &mut EventQueue, bytes: &'a [u8]) -> Option<Frame<'a>> {
    let head = bytes.first_chunk()?;
    if version(head) <= 8 {
        return ac3_frame(bytes);
    }
    let (is_dependent, substream) = (head[2] >> 6 == 1, head[2] >> 3 & 7);
    if is_dependent || substream > 0 {
        queue.leave_out("further channels of E-AC-3 sound");
        return None;
    }
    eac3_frame(bytes)
}

fn ac3_frame(bytes: &[u8]) -> Option<Frame<'_>> {
    let mut bits = Bits::new(bytes.get(4..)?);
    let (rate_code, size_code) = (bits.number(2)?, bits.number(6)?);
    let (version, service, mode) = (bits.number(5)?, bits.number(3)?, bits.number(3)?);
    // The mix levels of the centre and surround channels, and the Dolby Surround mode.
    let optional_fields = [mode & 1 == 1 && mode != 1, mode & 4 != 0, mode == 2];
    bits.skip(2 * optional_fields.iter().filter(|is_there| **is_there).count());
    let low = bits.number(1)?;
    let config = fields(&[(rate_code, 2), (version, 5), (service, 3), (mode, 3), (low, 1), (size_code / 2, 5), (0, 5)]);
    let (rate, channels) = (*RATES.get(rate_code as usize)?, CHANNELS[mode as usize] + low as u16);
    let stream = sound_stream(b"ac-3", rate, channels, |out| put_box(out, b"dac3", |out| out.extend(config)));
    Some(Frame { stream, samples: 6 * BLOCK_SAMPLES, data: bytes.into() })
}

fn eac3_frame(bytes: &[u8]) -> Option<Frame<'_>> {
    let mut bits = Bits::new(bytes.get(4..)?);
    let (rate_code, code) = (bits.number(2)?, bits.number(2)? as usize);
    let (rate, blocks) = match RATES.get(rate_code as usize) {
        Some(rate) => (*rate, [1, 2, 3, 6][code]),
        None => (RATES.get(code)? / 2, 6),
    };
    let (mode, low, version) = (bits.number(3)?, bits.number(1)?, bits.number(5)?);
    // The data rate stays 0: frame sizes may vary, and a changed configuration makes players restart.
    let config = fields(&[(0, 16), (rate_code, 2), (version, 5), (0, 5), (mode, 3), (low, 1), (0, 8)]);
    let channels = CHANNELS[mode as usize] + low as u16;
    let stream = sound_stream(b"ec-3", rate, channels, |out| put_box(out, b"dec3", |out| out.extend(config)));
    Some(Frame { stream, samples: blocks * BLOCK_SAMPLES, data: bytes.into() })
}

/// Packs fields, each given as its value and its number of bits.
fn fields(fields: &[(u32, u32)]) -> Vec<u8> {
    let mut out = Writer::default();
    fields.iter().for_each(|(value, bits)| out.put(*value, *bits));
    out.finish()
}
