//! MPEG audio of all three layers: MP1, MP2 and MP3 (ISO/IEC 11172-3 and 13818-3).
//!
//! The stream is a [`Codec::Other`]. Its configuration is the MP4 sample entry, which is the same for all layers.

use bytes::BufMut;

use super::{
    super::mp4::{boxes, child},
    Codec, Kind, Stream,
    event_queue::EventQueue,
    frames::{Frame, HEAD_BYTES},
    mp4_out::{put_box, sound_stream},
    mp4_tracks::descriptor,
};

/// Bit rates in kbit/s by index, starting at 1. MPEG-1 has a table for each layer. The lower sample rates have one
/// for layer I, and one for the other layers.
const BIT_RATES: [[u32; 14]; 5] = [
    [32, 64, 96, 128, 160, 192, 224, 256, 288, 320, 352, 384, 416, 448],
    [32, 48, 56, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320, 384],
    [32, 40, 48, 56, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320],
    [32, 48, 56, 64, 80, 96, 112, 128, 144, 160, 176, 192, 224, 256],
    [8, 16, 24, 32, 40, 48, 56, 64, 80, 96, 112, 128, 144, 160],
];
/// The MP4 object type ids of MPEG-1 audio, and of MPEG-2 audio (the lower sample rates).
const OBJECT_TYPES: [u8; 2] = [0x6B, 0x69];

struct Header {
    is_low_rate: bool,
    /// Whether the standard allows this bit rate for this number of channels.
    is_allowed: bool,
    rate: u32,
    channels: u16,
    samples: u32,
    frame_bytes: usize,
}

impl Header {
    fn read(head: &[u8; HEAD_BYTES]) -> Option<Self> {
        let layer = 4 - usize::from(head[1] >> 1 & 3);
        if head[0] != 0xFF || head[1] & 0xE0 != 0xE0 || layer > 3 {
            return None;
        }
        let divisor = [Some(4), None, Some(2), Some(1)][usize::from(head[1] >> 3 & 3)]?;
        let (rate, is_low_rate) = ([44_100, 48_000, 32_000].get(usize::from(head[2] >> 2 & 3))? / divisor, divisor > 1);
        let table = if is_low_rate { 2 + layer.min(2) } else { layer - 1 };
        let kbits = BIT_RATES[table].get(usize::from(head[2] >> 4).checked_sub(1)?)?;
        let (samples, slot_bytes) = match (layer, is_low_rate) {
            (1, _) => (384, 4),
            (3, true) => (576, 1),
            _ => (1152, 1),
        };
        let slots = samples / 8 / slot_bytes * 1000 * kbits / rate + u32::from(head[2] >> 1 & 1);
        let channels = if head[3] >> 6 == 3 { 1 } else { 2 };
        let is_allowed = table != 1 || if channels == 1 { *kbits <= 192 } else { *kbits >= 64 && *kbits != 80 };
        Some(Self { is_low_rate, is_allowed, rate, channels, samples, frame_bytes: (slots * slot_bytes) as usize })
    }
}

/// The length of the frame that begins with `head`, if that is a valid header.
pub(super) fn frame_bytes(head: &[u8; HEAD_BYTES]) -> Option<usize> {
    Header::read(head).map(|header| header.frame_bytes)
}

/// Parses a whole frame. Drops a frame that the standard forbids, because it would make Chromium stop audio and video.
pub(super) fn frame<'a>(queue: &mut EventQueue, bytes: &'a [u8]) -> Option<Frame<'a>> {
    let header = Header::read(bytes.first_chunk()?)?;
    if !header.is_allowed {
        queue.abandon_stream(Kind::Sound, "MP2 sound whose bit rate does not fit its channels (try 192 kbit/s)");
        return None;
    }
    let stream = sound_stream(b"mp4a", header.rate, header.channels, |out| {
        put_box(out, b"esds", |out| {
            out.put_slice(&[0, 0, 0, 0, 3, 21, 0, 0, 0, 4, 13, OBJECT_TYPES[usize::from(header.is_low_rate)], 0x15]);
            out.put_bytes(0, 11);
            out.put_slice(&[6, 1, 2]);
        });
    });
    Some(Frame { stream, samples: header.samples, data: bytes.into() })
}

/// Whether `stream` is MPEG audio.
pub(super) fn is_mpeg_audio(stream: &Stream) -> bool {
    let object_type = |entry: &[u8]| descriptor(child(entry.get(28..)?, b"esds")?, 4)?.first().copied();
    stream.codec == Codec::Other
        && boxes(&stream.config).next().is_some_and(|(name, entry)| match &name {
            b".mp2" | b".mp3" => true,
            b"mp4a" => object_type(entry).is_some_and(|kind| OBJECT_TYPES.contains(&kind)),
            _ => false,
        })
}
