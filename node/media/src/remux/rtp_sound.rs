//! Depacketizing sound from RTP: AAC (RFC 3640, RFC 6416), Opus (RFC 7587), MPEG audio (RFC 2250) and AC-3 (RFC 4184).

use bytes::Bytes;

use super::{
    Kind, RtpPacket,
    aac::{self, Adts},
    bits::Bits,
    event_queue::EventQueue,
    frames::{Frames, Framing},
    latm::{self, Latm},
    opus, rescale, sound_sample,
};

/// Maximum size of a frame that comes in several packets, in bytes.
const PARTIAL_BYTES_MAX: usize = 64 * 1024;

/// The payload format of a stream of sound.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SoundFormat {
    /// `MPEG4-GENERIC`. The configuration may be missing if the frames have ADTS headers.
    Aac(Option<Bytes>, FieldBits),
    /// `MP4A-LATM`, with its `StreamMuxConfig` unless that travels in the packets.
    Latm(Option<Bytes>),
    /// Opus, with its number of channels.
    Opus(u8),
    Mpeg,
    Ac3,
}

/// The widths in bits of the fields that describe each AAC frame of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FieldBits {
    pub(crate) size: u32,
    /// The index of the first frame.
    pub(crate) index: u32,
    /// The index of each further frame.
    pub(crate) index_delta: u32,
}

impl FieldBits {
    /// The mode `AAC-hbr`.
    pub(crate) const HIGH_RATE: Self = Self { size: 13, index: 3, index_delta: 3 };
}

/// Reads one stream of sound.
#[derive(Debug)]
pub(super) struct Sound {
    packing: Packing,
    /// The beginning of a frame that comes in several packets. All of them have the same time.
    partial: Vec<u8>,
    last_time: Option<i64>,
}

#[derive(Debug)]
enum Packing {
    Generic(FieldBits, Adts),
    /// LATM whose packets hold only lengths and frames.
    BareLatm,
    Latm(Latm),
    Opus,
    /// Frames with sync words, after a payload header of so many bytes.
    Frames(usize, Frames),
}

impl Sound {
    pub(super) fn new(format: SoundFormat, queue: &mut EventQueue) -> Self {
        let (packing, stream) = match format {
            SoundFormat::Aac(config, bits) => {
                (Packing::Generic(bits, Adts::default()), config.and_then(aac::from_config))
            }
            SoundFormat::Latm(Some(config)) => (Packing::BareLatm, latm::from_config(&config)),
            SoundFormat::Latm(None) => (Packing::Latm(Latm::default()), None),
            SoundFormat::Opus(channels) => (Packing::Opus, Some(opus::stream(channels.clamp(1, 2)))),
            SoundFormat::Mpeg => (Packing::Frames(4, Frames::new(Framing::Mpeg)), None),
            SoundFormat::Ac3 => (Packing::Frames(2, Frames::new(Framing::Ac3)), None),
        };
        stream.into_iter().for_each(|stream| queue.set_stream(Kind::Sound, stream));
        Self { packing, partial: Vec::new(), last_time: None }
    }

    pub(super) fn push(&mut self, queue: &mut EventQueue, packet: RtpPacket<'_>) {
        let is_new = self.last_time.replace(packet.time) != Some(packet.time);
        if is_new || packet.lost || self.partial.len() > PARTIAL_BYTES_MAX {
            self.partial.clear();
        }
        let mut time = packet.time;
        match &mut self.packing {
            // After a loss, the rest of a LATM frame cannot be told from its beginning.
            Packing::BareLatm | Packing::Latm(_) if packet.lost && !is_new => {}
            Packing::Generic(bits, adts) => {
                let Some((sizes, data)) = frame_sizes(*bits, packet.payload) else { return };
                self.partial.extend_from_slice(data);
                let mut rest = &self.partial[..];
                for size in sizes {
                    let Some((frame, behind)) = rest.split_at_checked(size) else { return };
                    let frame = without_adts(queue, adts, frame);
                    push_aac(queue, &mut time, &frame);
                    rest = behind;
                }
                self.partial.clear();
            }
            Packing::BareLatm => {
                self.partial.extend_from_slice(packet.payload);
                while let Some((frame, behind)) = split_latm(&self.partial) {
                    push_aac(queue, &mut time, frame);
                    self.partial = behind.to_vec();
                }
            }
            Packing::Latm(latm) => {
                self.partial.extend_from_slice(packet.payload);
                if packet.ends
                    && let Some(frame) = latm.element(queue, &std::mem::take(&mut self.partial))
                {
                    queue.set_stream(Kind::Sound, frame.stream);
                    push_aac(queue, &mut time, &frame.data);
                }
            }
            Packing::Opus => {
                let duration = rescale(opus::samples(packet.payload).into(), opus::RATE, 90_000);
                queue.push_sample(sound_sample(time, duration, packet.payload));
            }
            Packing::Frames(head_bytes, frames) => {
                if packet.lost {
                    frames.handle_loss();
                }
                if is_new {
                    frames.stamp(time);
                }
                frames.push(queue, packet.payload.get(*head_bytes..).unwrap_or_default());
            }
        }
    }
}

/// The sizes of the AAC frames that a packet announces, and the bytes after that list.
fn frame_sizes(widths: FieldBits, payload: &[u8]) -> Option<(Vec<usize>, &[u8])> {
    let (length, rest) = payload.split_first_chunk::<2>()?;
    let length = usize::from(u16::from_be_bytes(*length));
    let (list, data) = rest.split_at_checked(length.div_ceil(8))?;
    let (mut bits, mut sizes) = (Bits::new(list), Vec::new());
    while bits.position() + widths.size as usize <= length {
        sizes.push(bits.number(widths.size)? as usize);
        bits.skip(if sizes.len() == 1 { widths.index } else { widths.index_delta } as usize);
    }
    Some((sizes, data))
}

/// Strips the ADTS header that some cameras leave on a frame, and takes the configuration from it. No bare frame begins
/// like such a header: its first element would be the end mark.
fn without_adts(queue: &mut EventQueue, adts: &mut Adts, frame: &[u8]) -> Vec<u8> {
    let has_header = frame.first_chunk().and_then(aac::frame_bytes).is_some() && frame.len() > 9;
    match has_header.then(|| adts.frame(frame)).flatten() {
        Some(inner) => {
            queue.set_stream(Kind::Sound, inner.stream);
            inner.data.into_owned()
        }
        None => frame.to_vec(),
    }
}

/// Splits off a frame after its `PayloadLengthInfo`: bytes that add up to the length, of which all but the last are 255.
fn split_latm(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let count = bytes.iter().position(|byte| *byte != 0xFF)?;
    bytes[count + 1..].split_at_checked(255 * count + usize::from(bytes[count]))
}

/// Queues an AAC frame at `time`, and advances `time` to its end.
fn push_aac(queue: &mut EventQueue, time: &mut i64, frame: &[u8]) {
    let Some(rate) = queue.audio_rate().filter(|_| !frame.is_empty()) else { return };
    let ticks = rescale(aac::FRAME_SAMPLES.into(), rate, 90_000);
    queue.push_sample(sound_sample(*time, ticks, frame));
    *time = time.saturating_add(ticks);
}
