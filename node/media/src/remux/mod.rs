//! Remuxing: MPEG-TS, MP4, FLV and RTP in, MPEG-TS and fragmented MP4 out. Nothing is decoded, and the coded data is
//! unchanged.
//!
//! ```text
//! bytes ─► Reader ─► Event: Streams, Sample, Sample, … ─► Timeline ─► Mp4Writer or TsWriter ─► bytes
//! ```
//!
//! A [`Sample`] is one picture or one audio packet. Times are in ticks of 90 kHz. Video is stored as in MP4, as
//! length-prefixed NAL units. Parameter sets are in the stream's configuration; a sample carries only those that differ
//! from it. If a container has several video or audio streams, the first supported one of each kind is used.

mod aac;
mod ac3;
mod access_units;
mod bits;
pub(crate) mod convert;
mod dts;
mod event_queue;
mod flv;
pub(crate) mod flv_to_ts;
mod frames;
pub(crate) mod geometry;
mod h264;
mod h265;
pub(crate) mod inspector;
mod latm;
mod mp4_in;
mod mp4_out;
mod mp4_samples;
mod mp4_tracks;
mod mpeg_audio;
pub(crate) mod muxer;
mod nals;
mod opus;
mod pace;
mod parameter_sets;
mod pictures;
pub(crate) mod playback;
mod programs;
mod reader;
pub(crate) mod rtp;
pub(crate) mod rtp_out;
pub(crate) mod rtp_sound;
pub(crate) mod segmenter;
mod timeline;
pub(crate) mod track_demuxer;
mod ts_in;
mod ts_out;

#[cfg(test)]
mod tests;

use bytes::Bytes;

pub use flv::{FlvError, FlvReader};
pub use mp4_out::Mp4Writer;
pub use muxer::TsMuxer;
pub use reader::Reader;
pub(crate) use rtp::{RtpPacket, RtpReader};
pub use timeline::Timeline;
pub use ts_out::TsWriter;

use super::container::{Container, Guess, guess};

/// Ticks per second.
pub const TICKS_PER_S: i64 = 90_000;
/// Maximum size of a sample, in bytes. Larger samples are dropped.
pub const SAMPLE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The default duration of a picture, in ticks: 40 ms.
const PICTURE_TICKS: u32 = 3_600;
/// Maximum duration of a picture, in ticks. A longer step counts as a clock jump.
const PAUSE_MAX: i64 = 120 * TICKS_PER_S;

/// Video or sound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Pictures.
    Video,
    /// Sound.
    Sound,
}

/// How samples are coded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Codec {
    /// H.264. The configuration is an `AVCDecoderConfigurationRecord`.
    H264,
    /// H.265. The configuration is an `HEVCDecoderConfigurationRecord`.
    H265,
    /// AAC. The configuration is an `AudioSpecificConfig`.
    Aac,
    /// Opus. The configuration is the content of a `dOps` box.
    Opus,
    /// Any other codec. The configuration is its whole MP4 sample entry. MPEG audio, AC-3 and E-AC-3 can be written to MP4
    /// and MPEG-TS. Other codecs can be written only to MP4.
    Other,
}

/// The decoder configuration of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stream {
    /// The codec.
    pub codec: Codec,
    /// The configuration of the codec.
    pub config: Bytes,
    /// The width and height of the pictures. 0 for audio.
    pub size: (u16, u16),
    /// The audio sample rate in Hz. 0 for video.
    pub rate: u32,
    /// The number of audio channels. 0 for video.
    pub channels: u16,
}

/// The video and audio streams of one source.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Streams {
    /// The video stream, if there is one.
    pub video: Option<Stream>,
    /// The audio stream, if there is one.
    pub sound: Option<Stream>,
}

/// A picture or a packet of sound.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// The stream that the sample belongs to.
    pub kind: Kind,
    /// The decoding time, in ticks.
    pub time: i64,
    /// The presentation time minus the decoding time, in ticks.
    pub delay: i32,
    /// The duration, in ticks.
    pub duration: u32,
    /// Whether this is a key frame.
    pub key: bool,
    /// The coded data.
    pub data: Bytes,
}

/// An item demuxed from a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The streams of the following samples.
    Streams(Streams),
    /// The next sample. The samples of each stream come in decoding order.
    Sample(Sample),
}

/// The reason why a stream cannot be demuxed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RemuxError {
    /// The container is unsupported or unknown.
    #[error("it is {}", .0.map_or("no video or sound that is known here", Container::name))]
    Container(Option<Container>),
    /// None of the codecs is supported.
    #[error("there is neither H.264 nor H.265, AAC or Opus in it")]
    Codecs,
}

impl Container {
    /// Detects whether the stream that starts with `begun` is WebM or Matroska, and returns that container.
    ///
    /// # Errors
    /// The stream is neither WebM nor Matroska.
    pub fn webm(begun: &[u8]) -> Result<Self, RemuxError> {
        match guess(begun) {
            Guess::Known(found @ (Self::WebM | Self::Matroska)) => Ok(found),
            Guess::Known(other) => Err(RemuxError::Container(Some(other))),
            Guess::More | Guess::Unknown => Err(RemuxError::Container(None)),
        }
    }
}

impl Stream {
    /// The MPEG-TS stream type. `None` if MPEG-TS cannot carry this stream.
    fn ts_type(&self) -> Option<u8> {
        Some(match (self.codec, self.config.get(4..8)) {
            (Codec::H264, _) => 0x1B,
            (Codec::H265, _) => 0x24,
            (Codec::Aac, _) => 0x0F,
            (Codec::Opus, _) => 0x06,
            (Codec::Other, Some(b"ac-3")) => 0x81,
            (Codec::Other, Some(b"ec-3")) => 0x87,
            (Codec::Other, _) => return mpeg_audio::is_mpeg_audio(self).then_some(0x03),
        })
    }

    /// Whether MPEG-TS can carry this stream.
    pub(crate) fn fits_ts(&self) -> bool {
        self.ts_type().is_some()
    }
}

impl Streams {
    /// The stream of the given `kind`, if there is one.
    #[must_use]
    pub const fn of(&self, kind: Kind) -> Option<&Stream> {
        match kind {
            Kind::Video => self.video.as_ref(),
            Kind::Sound => self.sound.as_ref(),
        }
    }

    const fn of_mut(&mut self, kind: Kind) -> &mut Option<Stream> {
        match kind {
            Kind::Video => &mut self.video,
            Kind::Sound => &mut self.sound,
        }
    }
}

impl Sample {
    /// The end time, in ticks.
    #[must_use]
    pub fn end(&self) -> i64 {
        self.time.saturating_add(self.duration.into())
    }
}

/// Builds an audio sample. `time` and `duration` are in ticks.
fn sound_sample(time: i64, duration: i64, data: &[u8]) -> Sample {
    let duration = u32::try_from(duration).unwrap_or(0);
    Sample { kind: Kind::Sound, time, delay: 0, duration, key: true, data: Bytes::copy_from_slice(data) }
}

/// Converts `time` from the clock rate `from` to the clock rate `to`, rounding to the nearest unit.
fn rescale(time: i64, from: u32, to: u32) -> i64 {
    let (from, to) = (i128::from(from.max(1)), i128::from(to));
    i64::try_from((i128::from(time) * to + from / 2).div_euclid(from)).unwrap_or(0)
}
