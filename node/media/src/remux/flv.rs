//! Takes H.264, H.265 and AAC out of FLV, and out of the messages of RTMP, which are the bodies of its tags.

use bytes::{Buf, Bytes, BytesMut};

use super::{
    super::{fields::u32_at, nal},
    Event, Kind, SAMPLE_BYTES_MAX, Sample, TICKS_PER_S, aac,
    gather::Gather,
    h264, h265, rescale,
    ts_in::sound_sample,
};

const HEAD_BYTES: usize = 11;
const SOUND_TAG: u8 = 8;
const VIDEO_TAG: u8 = 9;
/// How long a picture is until two have come, in ticks: 40 ms.
const PICTURE_TICKS: u32 = 3_600;

/// Reads FLV.
#[derive(Debug, Default)]
pub struct FlvReader {
    held: BytesMut,
    /// The last picture, until it is known how long it is.
    before: Option<Sample>,
    gather: Gather,
}

/// What a tag cannot be taken for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FlvError {
    /// Its video is neither H.264 nor H.265.
    #[error("the video is neither H.264 nor H.265")]
    Video,
    /// Its sound is no AAC.
    #[error("the sound is no AAC")]
    Sound,
    /// It is too short, or its configuration is broken.
    #[error("a part of the stream is broken")]
    Broken,
}

impl FlvReader {
    /// A reader of messages that come without the head of a file.
    #[must_use]
    pub fn new() -> Self {
        let mut reader = Self::default();
        reader.gather.expect(vec![Kind::Video, Kind::Sound]);
        reader
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.held.extend_from_slice(bytes);
        loop {
            if self.held.starts_with(b"FLV\x01") {
                let Some(length) = u32_at(&self.held, 5) else { return };
                self.gather.expect(vec![Kind::Video, Kind::Sound]);
                // The length of the tag before, which there is none of, follows the head.
                self.held.advance((length as usize + 4).min(self.held.len()));
            }
            let Some(head) = self.held.first_chunk::<HEAD_BYTES>().copied() else { return };
            let length = u32::from_be_bytes([0, head[1], head[2], head[3]]) as usize;
            if !matches!(head[0] & 0x1F, SOUND_TAG | VIDEO_TAG | 18) {
                self.held.advance(1);
                continue;
            }
            if self.held.len() < HEAD_BYTES + length + 4 {
                return;
            }
            let tag = self.held.split_to(HEAD_BYTES + length + 4).freeze();
            let time = u32::from_be_bytes([head[7], head[4], head[5], head[6]]);
            let body = tag.slice(HEAD_BYTES..HEAD_BYTES + length);
            // What is unknown is left out.
            let _ = match head[0] & 0x1F {
                SOUND_TAG => self.sound(time, &body),
                VIDEO_TAG => self.video(time, &body),
                _ => Ok(()),
            };
        }
    }

    pub(super) fn lose(&mut self) {
        self.held.clear();
    }

    /// The next event.
    #[expect(clippy::should_implement_trait, reason = "there may be more later")]
    pub fn next(&mut self) -> Option<Event> {
        self.gather.next()
    }

    /// Takes a message with sound, with its time in milliseconds.
    ///
    /// # Errors
    /// [`FlvError`]; the message was left out.
    pub fn sound(&mut self, time_ms: u32, body: &Bytes) -> Result<(), FlvError> {
        let Some((head, rest)) = body.split_first() else { return Ok(()) };
        if head >> 4 != 10 {
            return Err(FlvError::Sound);
        }
        let (kind, data) = rest.split_first().ok_or(FlvError::Broken)?;
        if *kind == 0 {
            let stream = aac::from_config(body.slice_ref(data)).ok_or(FlvError::Broken)?;
            self.gather.stream(Kind::Sound, stream);
        } else if !data.is_empty() {
            let rate = self.gather.rate().unwrap_or(48_000);
            let duration = rescale(aac::FRAME_SAMPLES.into(), rate, 90_000);
            self.gather.sample(sound_sample(ticks(time_ms), duration, data));
        }
        Ok(())
    }

    /// Takes a message with video, with its time in milliseconds.
    ///
    /// # Errors
    /// [`FlvError`]; the message was left out.
    pub fn video(&mut self, time_ms: u32, body: &Bytes) -> Result<(), FlvError> {
        let Some(head) = body.first().copied() else { return Ok(()) };
        let key = head >> 4 & 7 == 1;
        // Newer writers name the codec by four letters, and have no delay where there is none.
        let (codec, packet, delay_at) = if head & 0x80 != 0 {
            let codec = match body.get(1..5).ok_or(FlvError::Broken)? {
                b"avc1" => nal::Codec::H264,
                b"hvc1" => nal::Codec::H265,
                _ => return Err(FlvError::Video),
            };
            match head & 0xF {
                0 => (codec, 0, 2),
                1 => (codec, 1, 5),
                3 => (codec, 1, 2),
                _ => return Ok(()),
            }
        } else {
            let codec = match head & 0xF {
                7 => nal::Codec::H264,
                12 => nal::Codec::H265,
                _ => return Err(FlvError::Video),
            };
            (codec, *body.get(1).ok_or(FlvError::Broken)?, 2)
        };
        if body.len() < delay_at + 3 || body.len() > SAMPLE_BYTES_MAX {
            return Err(FlvError::Broken);
        }
        let data = body.slice(delay_at + 3..);
        match packet {
            0 => {
                let stream = match codec {
                    nal::Codec::H264 => h264::from_record(data),
                    nal::Codec::H265 => h265::from_record(data),
                };
                self.gather.stream(Kind::Video, stream.ok_or(FlvError::Broken)?);
            }
            1 if !data.is_empty() => {
                let has_delay = delay_at == 5 || head & 0x80 == 0;
                let delay = u32::from_be_bytes([body[delay_at], body[delay_at + 1], body[delay_at + 2], 0]) as i32 >> 8;
                let delay = if has_delay { delay.clamp(-10_000, 10_000) * 90 } else { 0 };
                self.picture(Sample { kind: Kind::Video, time: ticks(time_ms), delay, duration: 0, key, data });
            }
            _ => {}
        }
        Ok(())
    }

    fn picture(&mut self, sample: Sample) {
        let time = sample.time;
        if let Some(mut before) = self.before.replace(sample) {
            let duration = u32::try_from(time - before.time).ok();
            before.duration = duration.filter(|ticks| (1..TICKS_PER_S as u32).contains(ticks)).unwrap_or(PICTURE_TICKS);
            self.gather.sample(before);
        }
    }
}

fn ticks(time_ms: u32) -> i64 {
    i64::from(time_ms) * 90
}
