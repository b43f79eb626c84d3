//! Audio that comes as a byte stream of frames with sync words: AAC in ADTS or LATM, MPEG audio, AC-3 and E-AC-3.
//!
//! This module finds the frames and gives them times. The codecs' modules parse the headers.

use std::borrow::Cow;

use super::{Kind, Stream, aac, ac3, event_queue::EventQueue, latm, mpeg_audio, rescale, sound_sample};

/// The number of header bytes needed to read a frame's length, in any of the formats.
pub(super) const HEAD_BYTES: usize = 7;
/// Maximum number of pending timestamps. Several are needed: a frame may wait for the next header, which has its own
/// timestamp.
const STAMPS_MAX: usize = 4;

/// The format of a stream's frames, with the state that lasts from frame to frame.
#[derive(Debug)]
pub(super) enum Framing {
    Adts(aac::Adts),
    Latm(latm::Latm),
    Mpeg,
    Ac3,
}

/// The content of a frame.
#[derive(Debug)]
pub(super) struct Frame<'a> {
    pub(super) stream: Stream,
    /// The duration, in audio samples.
    pub(super) samples: u32,
    /// The coded data, as MP4 stores it.
    pub(super) data: Cow<'a, [u8]>,
}

/// A reader of a byte stream of frames. It holds one frame, of at most 8 KiB, and the next header.
#[derive(Debug)]
pub(super) struct Frames {
    pub(super) framing: Framing,
    buffer: Vec<u8>,
    /// Timestamps not yet assigned to a frame, with their offsets in `buffer`.
    stamps: Vec<(usize, i64)>,
    /// The timestamp of the last stamped frame, and the audio samples since then.
    clock: Option<(i64, i64)>,
    /// Whether `buffer` begins at a frame boundary or a timestamp. Otherwise a sync word may be a coincidence.
    in_sync: bool,
}

impl Frames {
    pub(super) const fn new(framing: Framing) -> Self {
        Self { framing, buffer: Vec::new(), stamps: Vec::new(), clock: None, in_sync: false }
    }

    /// Notes the timestamp of the first frame that begins at or after the current offset.
    pub(super) fn stamp(&mut self, time: i64) {
        self.in_sync |= self.buffer.is_empty();
        self.stamps.push((self.buffer.len(), time));
        if self.stamps.len() > STAMPS_MAX {
            // Keep the first timestamp: it belongs to the frame that is still incomplete.
            self.stamps.remove(1);
        }
    }

    /// Drops all input up to the next timestamp.
    pub(super) fn handle_loss(&mut self) {
        (self.buffer, self.stamps, self.clock, self.in_sync) = (Vec::new(), Vec::new(), None, false);
    }

    pub(super) fn push(&mut self, queue: &mut EventQueue, bytes: &[u8]) {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.extend_from_slice(bytes);
        let mut at = 0;
        while let Some(head) = buffer[at..].first_chunk() {
            let Some(length) = self.framing.frame_bytes(head) else {
                (at, self.in_sync) = (at + 1, false);
                continue;
            };
            let Some(frame) = buffer.get(at..at + length) else { break };
            if !self.in_sync {
                let Some(next) = buffer[at + length..].first_chunk() else { break };
                if !self.framing.can_follow(head, next) {
                    at += 1;
                    continue;
                }
            }
            let due = self.stamps.iter().take_while(|(offset, _)| *offset <= at).count();
            self.clock = self.stamps.drain(..due).next_back().map(|(_, time)| (time, 0)).or(self.clock);
            self.emit_frame(queue, frame);
            (at, self.in_sync) = (at + length, true);
        }
        buffer.drain(..at);
        self.stamps.iter_mut().for_each(|(offset, _)| *offset = offset.saturating_sub(at));
        self.buffer = buffer;
    }

    fn emit_frame(&mut self, queue: &mut EventQueue, bytes: &[u8]) {
        let frame = match &mut self.framing {
            Framing::Adts(adts) => adts.frame(bytes),
            Framing::Latm(latm) => latm.frame(queue, bytes),
            Framing::Mpeg => mpeg_audio::frame(queue, bytes),
            Framing::Ac3 => ac3::frame(queue, bytes),
        };
        let (Some(frame), Some((stamp, samples))) = (frame, &mut self.clock) else { return };
        let ticks = |samples| rescale(samples, frame.stream.rate, 90_000);
        let sample = sound_sample(stamp.saturating_add(ticks(*samples)), ticks(frame.samples.into()), &frame.data);
        *samples += i64::from(frame.samples);
        queue.set_stream(Kind::Sound, frame.stream);
        queue.push_sample(sample);
    }
}

impl Framing {
    /// The length of the frame that begins with `head`, if that is a valid header.
    fn frame_bytes(&self, head: &[u8; HEAD_BYTES]) -> Option<usize> {
        let length = match self {
            Self::Adts(_) => aac::frame_bytes(head),
            Self::Latm(_) => latm::frame_bytes(head),
            Self::Mpeg => mpeg_audio::frame_bytes(head),
            Self::Ac3 => ac3::frame_bytes(head),
        };
        length.filter(|length| *length >= HEAD_BYTES)
    }

    /// Whether `next` is the header of a frame that can follow the one with `head`.
    fn can_follow(&self, head: &[u8; HEAD_BYTES], next: &[u8; HEAD_BYTES]) -> bool {
        // The sync word of MPEG audio is weak, so version, layer and sample rate must agree too.
        let agrees = !matches!(self, Self::Mpeg) || (head[1] ^ next[1]) & 0x1E == 0 && (head[2] ^ next[2]) & 0x0C == 0;
        agrees && self.frame_bytes(next).is_some()
    }
}
