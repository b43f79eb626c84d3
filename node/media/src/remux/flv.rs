//! Demuxing H.264, H.265, AAC, Opus, MP3 and AC-3 from FLV, and from RTMP messages, which are FLV tag bodies.
//!
//! Enhanced RTMP names codecs by four-character codes, and may carry several tracks of a kind. Only track 0 is used.

use bytes::{Buf, Bytes, BytesMut};

use super::{
    super::{fields::u32_at, nal},
    Event, Kind, SAMPLE_BYTES_MAX, Sample, aac,
    event_queue::EventQueue,
    frames::{Frames, Framing},
    opus,
    pictures::{self, Pictures},
    rescale, sound_sample,
};

const HEAD_BYTES: usize = 11;
const SOUND_TAG: u8 = 8;
const VIDEO_TAG: u8 = 9;
/// Packet types, in both legacy and enhanced RTMP.
const CONFIGURATION: u8 = 0;
const FRAMES: u8 = 1;
const FRAMES_WITHOUT_DELAY: u8 = 3;

/// Reads FLV.
#[derive(Debug, Default)]
pub struct FlvReader {
    buffer: BytesMut,
    /// Whether `buffer` may begin in the middle of a tag.
    is_out_of_sync: bool,
    pictures: Option<Pictures>,
    /// The reader of MP3, AC-3 or E-AC-3, with the four-character code of its codec.
    frames: Option<([u8; 4], Frames)>,
    /// The last picture, buffered until the next one gives its duration. Meanwhile it has the previous picture's duration.
    last_picture: Option<Sample>,
    pub(super) queue: EventQueue,
}

/// The reason why a tag was not used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FlvError {
    /// The video is neither H.264 nor H.265.
    #[error("the video is neither H.264 nor H.265")]
    Video,
    /// The audio is not AAC, Opus or MP3.
    #[error("the sound is not AAC, Opus or MP3")]
    Sound,
    /// The tag is too short, or its configuration is invalid.
    #[error("a part of the stream is broken")]
    Broken,
}

impl FlvReader {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
        loop {
            if self.buffer.starts_with(b"FLV\x01") {
                let Some(length) = u32_at(&self.buffer, 5) else { return };
                // The file header is followed by a four-byte previous tag size, although no tag precedes it.
                let length = length.clamp(9, 256) as usize + 4;
                if self.buffer.len() < length {
                    return;
                }
                self.buffer.advance(length);
            }
            let Some(head) = self.buffer.first_chunk::<HEAD_BYTES>().copied() else { return };
            let length = u32::from_be_bytes([0, head[1], head[2], head[3]]) as usize;
            // After a loss of sync, check more than the tag type: a chance match could swallow up to 16 MiB.
            let is_plausible = !self.is_out_of_sync || head[0] >> 5 == 0 && head[8..] == [0; 3] && length > 0;
            self.is_out_of_sync = !(matches!(head[0] & 0x1F, SOUND_TAG | VIDEO_TAG | 18) && is_plausible);
            if self.is_out_of_sync {
                self.buffer.advance(1);
                continue;
            }
            if self.buffer.len() < HEAD_BYTES + length + 4 {
                return;
            }
            let tag = self.buffer.split_to(HEAD_BYTES + length + 4).freeze();
            let time = u32::from_be_bytes([head[7], head[4], head[5], head[6]]);
            let body = tag.slice(HEAD_BYTES..HEAD_BYTES + length);
            // Errors can be ignored here: each is also recorded in the list of dropped streams.
            let _ = match head[0] & 0x1F {
                SOUND_TAG => self.sound(time, &body),
                VIDEO_TAG => self.video(time, &body),
                _ => Ok(()),
            };
        }
    }

    /// Handles a gap in the input: drops the incomplete tag, and the pictures up to the next key frame.
    pub(super) fn handle_loss(&mut self) {
        self.flush();
        (self.buffer, self.is_out_of_sync) = (BytesMut::new(), true);
        self.frames.iter_mut().for_each(|(_, frames)| frames.handle_loss());
        self.pictures.iter_mut().for_each(Pictures::handle_loss);
    }

    /// Emits the buffered last picture.
    pub(super) fn flush(&mut self) {
        if let (Some(pictures), Some(last_picture)) = (&mut self.pictures, self.last_picture.take()) {
            pictures.sample(&mut self.queue, &last_picture);
        }
    }

    /// The next event.
    #[expect(clippy::should_implement_trait, reason = "there may be more later")]
    pub fn next(&mut self) -> Option<Event> {
        self.queue.next()
    }

    /// Adds an audio message with its timestamp in milliseconds.
    ///
    /// # Errors
    /// [`FlvError`]; the message was left out.
    pub fn sound(&mut self, time_ms: u32, body: &Bytes) -> Result<(), FlvError> {
        let Some((head, rest)) = body.split_first() else { return Ok(()) };
        let (name, packet, data) = match (head >> 4, rest) {
            (10, [packet, data @ ..]) => (*b"mp4a", *packet, data),
            (10, []) => return self.refuse(FlvError::Broken, "broken messages"),
            (9, _) => match parse_enhanced(head & 0xF, 5, rest) {
                Some(Some(first)) => first,
                Some(None) => return self.refuse(FlvError::Sound, "further sound").or(Ok(())),
                None => return self.refuse(FlvError::Broken, "broken messages"),
            },
            (2 | 14, _) => (*b".mp3", FRAMES, rest),
            (7 | 8, _) => return self.refuse(FlvError::Sound, "G.711 sound"),
            _ => return self.refuse(FlvError::Sound, "sound of another codec"),
        };
        let (samples, rate) = match (&name, packet) {
            (b".mp3" | b"ac-3" | b"ec-3", FRAMES) => {
                self.frames.take_if(|(known, _)| *known != name);
                let framing = if name == *b".mp3" { Framing::Mpeg } else { Framing::Ac3 };
                let (_, frames) = self.frames.get_or_insert_with(|| (name, Frames::new(framing)));
                frames.stamp(ticks(time_ms));
                frames.push(&mut self.queue, data);
                return Ok(());
            }
            // ffmpeg sends an empty configuration first if its source has none.
            (b"mp4a" | b"Opus", _) if data.is_empty() => return Ok(()),
            (b"mp4a" | b"Opus", CONFIGURATION) => {
                let stream = if name == *b"Opus" {
                    opus::from_head(data)
                } else {
                    aac::from_config(Bytes::copy_from_slice(data))
                };
                let Some(stream) = stream else { return self.refuse(FlvError::Broken, "broken messages") };
                self.queue.set_stream(Kind::Sound, stream);
                return Ok(());
            }
            (b"mp4a", FRAMES) => (aac::FRAME_SAMPLES, self.queue.audio_rate().unwrap_or(48_000)),
            (b"Opus", FRAMES) => (opus::samples(data), opus::RATE),
            (b"mp4a" | b"Opus" | b".mp3" | b"ac-3" | b"ec-3", _) => return Ok(()),
            _ => return self.refuse(FlvError::Sound, "sound of another codec"),
        };
        self.queue.push_sample(sound_sample(ticks(time_ms), rescale(samples.into(), rate, 90_000), data));
        Ok(())
    }

    /// Adds a video message with its timestamp in milliseconds.
    ///
    /// # Errors
    /// [`FlvError`]; the message was left out.
    pub fn video(&mut self, time_ms: u32, body: &Bytes) -> Result<(), FlvError> {
        // Frame type 5 is a command.
        let Some((head, rest)) = body.split_first().filter(|(head, _)| *head >> 4 & 7 != 5) else { return Ok(()) };
        let (name, packet, data) = match (head & 0x80 != 0, head & 0xF, rest) {
            (true, packet, _) => match parse_enhanced(packet, 6, rest) {
                Some(Some(first)) => first,
                Some(None) => return self.refuse(FlvError::Video, "further video").or(Ok(())),
                None => return self.refuse(FlvError::Broken, "broken messages"),
            },
            (false, codec @ (7 | 12), [packet, data @ ..]) => {
                let data = if *packet == CONFIGURATION { data.get(3..).unwrap_or_default() } else { data };
                (if codec == 7 { *b"avc1" } else { *b"hvc1" }, *packet, data)
            }
            (false, 7 | 12, []) => return self.refuse(FlvError::Broken, "broken messages"),
            _ => return self.refuse(FlvError::Video, "video of another codec"),
        };
        let codec = match &name {
            b"avc1" => nal::Codec::H264,
            b"hvc1" => nal::Codec::H265,
            _ => return self.refuse(FlvError::Video, "video of another codec"),
        };
        if packet == CONFIGURATION || self.pictures.as_ref().is_some_and(|pictures| pictures.codec() != codec) {
            self.flush();
            self.pictures.take_if(|pictures| pictures.codec() != codec);
        }
        let pictures = self.pictures.get_or_insert_with(|| Pictures::new(codec));
        let (delay_ms, data) = match (packet, data) {
            (_, []) => return Ok(()),
            (CONFIGURATION, _) if pictures.configure(&mut self.queue, &Bytes::copy_from_slice(data)) => return Ok(()),
            _ if data.len() > SAMPLE_BYTES_MAX => return self.refuse(FlvError::Broken, "pictures of more than 8 MiB"),
            (FRAMES, [high, middle, low, data @ ..]) => (i32::from_be_bytes([*high, *middle, *low, 0]) >> 8, data),
            (FRAMES_WITHOUT_DELAY, _) => (0, data),
            (CONFIGURATION | FRAMES, _) => return self.refuse(FlvError::Broken, "broken messages"),
            _ => return Ok(()),
        };
        let (time, delay, key) = (ticks(time_ms), delay_ms.clamp(-10_000, 10_000) * 90, head >> 4 & 7 == 1);
        let mut duration = pictures::duration(time, None, None);
        if let Some(last_picture) = &mut self.last_picture {
            last_picture.duration = pictures::duration(last_picture.time, Some(time), Some(last_picture.duration));
            duration = Some(last_picture.duration).filter(|ticks| (2..=90_000).contains(ticks)).unwrap_or(duration);
        }
        self.flush();
        self.last_picture = Some(Sample { kind: Kind::Video, time, delay, duration, key, data: body.slice_ref(data) });
        Ok(())
    }

    /// Records `name` as left out, and returns `error`.
    fn refuse(&mut self, error: FlvError, name: &str) -> Result<(), FlvError> {
        self.queue.leave_out(name);
        Err(error)
    }
}

/// A codec's four-character code, a packet type, and the payload.
type Packet<'a> = ([u8; 4], u8, &'a [u8]);

/// The packet of track 0 in an enhanced message. `Some(None)` if the message has only other tracks, `None` if it is
/// malformed. `multitrack` is the packet type of a multitrack message.
fn parse_enhanced(mut packet: u8, multitrack: u8, mut rest: &[u8]) -> Option<Option<Packet<'_>>> {
    // Skip the modifiers that precede the actual packet type.
    while packet == 7 {
        let (length, behind) = match rest {
            [0xFF, high, low, behind @ ..] => (usize::from(u16::from_be_bytes([*high, *low])), behind),
            _ => rest.split_first().map(|(length, behind)| (usize::from(*length), behind))?,
        };
        (packet, rest) = behind.get(length + 1..)?.split_first().map(|(next, behind)| (next & 0xF, behind))?;
    }
    if packet != multitrack {
        return rest.split_first_chunk().map(|(name, data)| Some((*name, packet, data)));
    }
    let (about, mut rest) = rest.split_first()?;
    let (is_single, has_own_codecs) = (about >> 4 == 0, about >> 4 == 2);
    let mut name = None;
    while !rest.is_empty() {
        if name.is_none() || has_own_codecs {
            (name, rest) = rest.split_first_chunk().map(|(name, behind)| (Some(*name), behind))?;
        }
        let (track, behind) = rest.split_first()?;
        let data;
        (data, rest) = match behind {
            _ if is_single => (behind, &[][..]),
            [high, middle, low, behind @ ..] => {
                behind.split_at_checked(u32::from_be_bytes([0, *high, *middle, *low]) as usize)?
            }
            _ => return None,
        };
        if *track == 0 {
            return Some(Some((name?, about & 0xF, data)));
        }
    }
    Some(None)
}

fn ticks(time_ms: u32) -> i64 {
    i64::from(time_ms) * 90
}
