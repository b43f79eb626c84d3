//! MP3 (ISO/IEC 11172-3 and 13818-3, layer III). Its stream is a [`Codec::Other`] with the sample entry of MP4.
//!
//! MPEG-TS has one stream type for all layers. Browsers play only the third, so the others are left out.

use bytes::BufMut;

use super::{
    super::mp4::{boxes, child},
    Codec, Kind, Stream,
    gather::Gather,
    mp4_out::put_box,
    mp4_tracks::descriptor,
    rescale, sound_sample,
};

/// Bit rates in kbit/s by index, starting at 1: one table for MPEG-1, one for the lower sample rates.
const BIT_RATES: [[u32; 14]; 2] = [
    [32, 40, 48, 56, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320],
    [8, 16, 24, 32, 40, 48, 56, 64, 80, 96, 112, 128, 144, 160],
];
/// The object types of MP4, in the same order.
const OBJECT_TYPES: [u8; 2] = [0x6B, 0x69];

/// Reader of a byte stream of frames. It holds two frames, of at most 1,441 bytes each.
#[derive(Debug, Default)]
pub(super) struct Frames {
    held: Vec<u8>,
    /// The newest stamp without a frame, and its offset in `held`.
    stamp: Option<(usize, i64)>,
    /// The last stamp that a frame had, and the samples of sound since.
    clock: Option<(i64, i64)>,
    /// Whether a frame ended where `held` begins. Else a header may be chance.
    in_step: bool,
    /// Whether any frame has come, and whether the stream is of another layer.
    has_frames: bool,
    pub(super) is_other_layer: bool,
}

#[derive(Debug, Clone, Copy)]
struct Header {
    is_low_rate: bool,
    rate: u32,
    channels: u16,
    frame_bytes: usize,
}

impl Frames {
    pub(super) fn stamp(&mut self, time: i64) {
        // A stamp whose frame has begun stays with that frame.
        if let Some((0, earlier)) = self.stamp.filter(|_| !self.held.is_empty()) {
            self.clock = Some((earlier, 0));
        }
        self.in_step |= self.held.is_empty();
        self.stamp = Some((self.held.len(), time));
    }

    /// Drops everything up to the next stamp.
    pub(super) fn lose(&mut self) {
        *self = Self { has_frames: self.has_frames, is_other_layer: self.is_other_layer, ..Self::default() };
    }

    pub(super) fn push(&mut self, gather: &mut Gather, bytes: &[u8]) {
        if self.is_other_layer {
            return;
        }
        self.held.extend_from_slice(bytes);
        let mut at = 0;
        while let Some(head) = self.held[at..].first_chunk::<4>() {
            let Some(header) = Header::read(head) else {
                if self.in_step && !self.has_frames && head[0] == 0xFF && head[1] & 0xE4 == 0xE4 {
                    self.is_other_layer = true;
                    return gather.give_up(Kind::Sound, "MP2 sound");
                }
                (at, self.in_step) = (at + 1, false);
                continue;
            };
            let Some((frame, behind)) = self.held[at..].split_at_checked(header.frame_bytes) else { break };
            if !self.in_step {
                let Some(next) = behind.first_chunk::<4>() else { break };
                // A frame and its neighbour agree in version, layer and sample rate.
                if Header::read(next).is_none_or(|next| next.rate != header.rate) {
                    at += 1;
                    continue;
                }
            }
            self.clock = self.stamp.take_if(|(offset, _)| *offset <= at).map(|(_, time)| (time, 0)).or(self.clock);
            if let Some((stamp, samples)) = &mut self.clock {
                let time = stamp.saturating_add(rescale(*samples, header.rate, 90_000));
                let length = if header.is_low_rate { 576 } else { 1152 };
                *samples += length;
                gather.stream(Kind::Sound, header.stream());
                gather.sample(sound_sample(time, rescale(length, header.rate, 90_000), frame));
            }
            (at, self.in_step, self.has_frames) = (at + header.frame_bytes, true, true);
        }
        self.held.drain(..at);
        self.stamp = self.stamp.map(|(offset, time)| (offset.saturating_sub(at), time));
    }
}

impl Header {
    fn read(head: &[u8; 4]) -> Option<Self> {
        if head[0] != 0xFF || head[1] & 0xE6 != 0xE2 {
            return None;
        }
        let divisor = [Some(4), None, Some(2), Some(1)][usize::from(head[1] >> 3 & 3)]?;
        let (rate, is_low_rate) = ([44_100, 48_000, 32_000].get(usize::from(head[2] >> 2 & 3))? / divisor, divisor > 1);
        let kbits = BIT_RATES[usize::from(is_low_rate)].get(usize::from(head[2] >> 4).checked_sub(1)?)?;
        let frame_bytes = if is_low_rate { 72_000 } else { 144_000 } * kbits / rate + u32::from(head[2] >> 1 & 1);
        Some(Self {
            is_low_rate,
            rate,
            channels: if head[3] >> 6 == 3 { 1 } else { 2 },
            frame_bytes: frame_bytes as usize,
        })
    }

    fn stream(self) -> Stream {
        let mut entry = Vec::new();
        put_box(&mut entry, b"mp4a", |out| {
            [0, 1, 0, 0, u32::from(self.channels) << 16 | 16, 0, self.rate << 16]
                .into_iter()
                .for_each(|field| out.put_u32(field));
            put_box(out, b"esds", |out| {
                out.put_slice(&[0, 0, 0, 0, 3, 21, 0, 0, 0, 4, 13, OBJECT_TYPES[usize::from(self.is_low_rate)], 0x15]);
                out.put_bytes(0, 11);
                out.put_slice(&[6, 1, 2]);
            });
        });
        Stream { codec: Codec::Other, config: entry.into(), size: (0, 0), rate: self.rate, channels: self.channels }
    }
}

/// Whether a stream is MP3.
pub(crate) fn is_mp3(stream: &Stream) -> bool {
    let object_type = |entry: &[u8]| descriptor(child(entry.get(28..)?, b"esds")?, 4)?.first().copied();
    stream.codec == Codec::Other
        && boxes(&stream.config).next().is_some_and(|(name, entry)| {
            name == *b".mp3" || name == *b"mp4a" && object_type(entry).is_some_and(|kind| OBJECT_TYPES.contains(&kind))
        })
}
