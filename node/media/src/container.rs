//! Detecting the container format from a stream's first bytes.

use std::fmt;

use super::{
    Format,
    annexb::{self, AnnexB},
    flv::Flv,
    jpeg::Jpeg,
    matroska::{self, Matroska},
    mp4::Mp4,
    nal::Codec,
    ogg::Ogg,
    packets::{self, PROBE_BYTES},
    ts::{self, Ts},
    wav::Wav,
};

/// A container format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Container {
    /// MPEG transport stream.
    MpegTs,
    /// MP4, fragmented or not.
    Mp4,
    /// WebM.
    WebM,
    /// Matroska.
    Matroska,
    /// Ogg.
    Ogg,
    /// Flash video.
    Flv,
    /// WAV.
    Wav,
    /// H.264 without a container.
    H264,
    /// H.265 without a container.
    H265,
    /// JPEG pictures, one after the other: Motion JPEG.
    Jpeg,
}

/// The result of detecting the container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Guess {
    /// More bytes are needed.
    More,
    Unknown,
    Known(Container),
}

/// The bytes of a JPEG picture within which Exif data begins.
const JPEG_PROBE_BYTES: usize = 64;

/// Each container with its detection function.
const DETECTORS: [(Container, Detector); 10] = [
    (Container::MpegTs, ts::is_mpeg_ts),
    (Container::Mp4, is_mp4),
    (Container::WebM, |bytes| matroska::doc_type(bytes).map(|kind| kind == Some(b"webm"))),
    (Container::Matroska, |bytes| matroska::doc_type(bytes).map(|kind| kind == Some(b"matroska"))),
    (Container::Ogg, |bytes| begins_with(bytes, b"OggS\0")),
    (Container::Flv, |bytes| begins_with(bytes, b"FLV\x01")),
    (Container::Wav, is_wav),
    (Container::H264, |bytes| annexb::codec(bytes).map(|codec| codec == Some(Codec::H264))),
    (Container::H265, |bytes| annexb::codec(bytes).map(|codec| codec == Some(Codec::H265))),
    (Container::Jpeg, |bytes| begins_with(bytes, &[0xFF, 0xD8, 0xFF])),
];

/// Whether a stream has a given container format. `None` if more bytes are needed.
type Detection = Option<bool>;
type Detector = fn(&[u8]) -> Detection;

/// Detects the container from the first bytes of a stream.
///
/// Signatures overlap: the length of an MP4 box can look like a start code of H.264. The earlier detector wins, also
/// while it needs more bytes, so the result does not depend on where a read ends.
pub(super) fn guess(bytes: &[u8]) -> Guess {
    for (container, detect) in DETECTORS {
        match detect(bytes) {
            Some(true) => return Guess::Known(container),
            Some(false) => {}
            None => return Guess::More,
        }
    }
    Guess::Unknown
}

/// Whether `bytes` begins a stream of audio or video that a viewer can join at any time. `None` if more bytes are needed, which
/// is never so for 2 KiB. A photo or an ordinary MP4 file is useless with holes, so it is none.
///
/// The answer does not wait for MPEG-TS that begins within a packet, since a slow source of lines would have to wait too.
#[must_use]
pub fn is_media(bytes: &[u8]) -> Option<bool> {
    let probe = &bytes[..bytes.len().min(PROBE_BYTES)];
    match guess(probe) {
        Guess::More if probe.len() < PROBE_BYTES => None,
        // Two sync bytes are enough to try cutting, but one GIF in 256 has them too.
        Guess::Known(Container::MpegTs) => Some(probe.iter().step_by(ts::PACKET_BYTES).all(|byte| *byte == ts::SYNC)),
        // The box `mvex` announces fragments. It comes last in the header, whose tables of samples are then empty.
        Guess::Known(Container::Mp4) if contains(probe, b"mvex") || contains(probe, b"\0\0\0\x10stts") => Some(true),
        Guess::Known(Container::Mp4) => (probe.len() == PROBE_BYTES).then_some(false),
        // Photos have Exif data, first or right after the JFIF segment. The pictures of Motion JPEG have none.
        Guess::Known(Container::Jpeg) => probe.get(..JPEG_PROBE_BYTES).map(|head| !contains(head, b"Exif\0\0")),
        Guess::Known(_) => Some(true),
        Guess::More | Guess::Unknown => Some(probe.len() == PROBE_BYTES && packets::stride(probe).is_some()),
    }
}

fn contains(bytes: &[u8], sign: &[u8]) -> bool {
    bytes.windows(sign.len()).any(|window| window == sign)
}

/// Whether `bytes` begins with `magic`. `None` if more bytes are needed.
fn begins_with(bytes: &[u8], magic: &[u8]) -> Detection {
    let length = bytes.len().min(magic.len());
    if bytes[..length] != magic[..length] { Some(false) } else { (length == magic.len()).then_some(true) }
}

fn is_mp4(bytes: &[u8]) -> Detection {
    // The first box is small: its length begins with two zeros.
    let (length, kind) = bytes.split_at(bytes.len().min(4));
    match begins_with(length, &[0, 0])? {
        true => begins_with(kind, b"ftyp"),
        false => Some(false),
    }
}

fn is_wav(bytes: &[u8]) -> Detection {
    let (riff, kind) = bytes.split_at(bytes.len().min(8));
    let riff = &riff[..riff.len().min(4)];
    match begins_with(riff, b"RIFF")? || begins_with(riff, b"RF64")? {
        true => begins_with(kind, b"WAVE"),
        false => Some(false),
    }
}

impl Container {
    /// The container's name for messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::MpegTs => "MPEG-TS",
            Self::Mp4 => "MP4",
            Self::WebM => "WebM",
            Self::Matroska => "Matroska",
            Self::Ogg => "Ogg",
            Self::Flv => "FLV",
            Self::Wav => "WAV",
            Self::H264 => "H.264",
            Self::H265 => "H.265",
            Self::Jpeg => "JPEG",
        }
    }

    /// The MIME type. For Motion JPEG it is the type of each picture.
    #[must_use]
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::MpegTs => "video/mp2t",
            Self::Mp4 => "video/mp4",
            Self::WebM => "video/webm",
            Self::Matroska => "video/matroska",
            Self::Ogg => "application/ogg",
            Self::Flv => "video/x-flv",
            Self::Wav => "audio/wav",
            Self::H264 => "video/h264",
            Self::H265 => "video/h265",
            Self::Jpeg => "image/jpeg",
        }
    }

    /// The scanner that finds start points in this container.
    pub(super) fn format(self, piece_bytes_max: usize) -> Box<dyn Format> {
        match self {
            Self::MpegTs => Box::<Ts>::default(),
            Self::Mp4 => Box::<Mp4>::default(),
            Self::WebM | Self::Matroska => Box::<Matroska>::default(),
            Self::Ogg => Box::<Ogg>::default(),
            Self::Flv => Box::<Flv>::default(),
            Self::Wav => Box::new(Wav::new(piece_bytes_max)),
            Self::H264 => Box::new(AnnexB::new(Codec::H264)),
            Self::H265 => Box::new(AnnexB::new(Codec::H265)),
            Self::Jpeg => Box::<Jpeg>::default(),
        }
    }
}

impl fmt::Display for Container {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_viewer_can_join_is_media_wherever_the_reads_end() {
        let padded = |head: &[u8]| [head, &[7; PROBE_BYTES]].concat();
        let photo = padded(b"\xFF\xD8\xFF\xE0\0\x10JFIF\0\x01\x01\0\0\x01\0\x01\0\0\xFF\xE1\x40\0Exif\0\0");
        let heic = padded(b"\0\0\0\x18ftypheic\0\0\0\0mif1heic\0\0\x10\0meta");
        for (name, bytes, expected) in [
            ("MPEG-TS", &include_bytes!("../samples/h264-aac.ts")[..], true),
            ("fragmented MP4", include_bytes!("../samples/keyframes.mp4"), true),
            ("Motion JPEG", include_bytes!("../samples/pictures.mjpeg"), true),
            ("MP4", include_bytes!("../samples/whole.mp4"), false),
            ("JPEG photo", &photo, false),
            ("HEIC photo", &heic, false),
        ] {
            let first_answer = (1..=bytes.len()).find_map(|end| is_media(&bytes[..end]));
            assert_eq!((first_answer, is_media(bytes)), (Some(expected), Some(expected)), "{name}");
        }
    }
}
