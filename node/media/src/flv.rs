//! FLV. The header consists of the file header, script data and codec settings, up to the first frame.
//!
//! Later codec settings are marked as plain data. If they were marked as a header, they would replace the complete header.

use super::{
    Format, Kind, Step,
    fields::{next_magic_offset, u8_at, u32_at},
};

const MAGIC: [u8; 4] = *b"FLV\x01";
/// Maximum size of the file header, in bytes. In the only existing version of FLV, the header has 9 bytes.
const HEAD_BYTES_MAX: u32 = 256;
/// The lengths of a tag's header and of the size field after each tag, in bytes.
const TAG_HEAD_BYTES: usize = 11;
const TRAILER_BYTES: usize = 4;
/// Maximum audio tags in a header. Audio may begin before the video settings arrive.
const SOUND_TAGS_MAX: usize = 16;
/// Minimum interval between start points in an audio-only stream, in milliseconds.
const SOUND_MS_MIN: u32 = 100;

/// Finds key frames.
#[derive(Debug, Default)]
pub(super) struct Flv {
    /// The bytes of the header scanned so far, and the number of audio tags in them.
    scanned: usize,
    sound_tags: usize,
    has_video: bool,
    /// Whether sync was lost. Only a new file header restores it.
    is_out_of_sync: bool,
    /// The time of the last start point in an audio-only stream.
    last_start_ms: Option<u32>,
}

#[derive(Debug, Clone, Copy)]
struct Tag {
    tag_bytes: usize,
    time_ms: u32,
    content: TagContent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TagContent {
    /// Script data or codec configuration.
    Settings {
        video: bool,
    },
    Video {
        key: bool,
    },
    Sound,
    /// Any other valid tag, such as an end of sequence or a command.
    Other,
    /// Not a valid tag.
    Invalid,
}

impl Format for Flv {
    fn scan(&mut self, bytes: &[u8]) -> Step {
        if MAGIC.starts_with(&bytes[..bytes.len().min(MAGIC.len())]) {
            return self.header(bytes);
        }
        let Some(tag) = Tag::read(bytes) else { return Step::More };
        self.is_out_of_sync |= tag.content == TagContent::Invalid;
        if self.is_out_of_sync {
            return Step::take(next_magic_offset(bytes, &[MAGIC]), Kind::Plain);
        }
        let is_start = match tag.content {
            TagContent::Settings { .. } | TagContent::Other | TagContent::Invalid => false,
            TagContent::Video { key } => {
                self.has_video = true;
                key
            }
            TagContent::Sound => !self.has_video && self.is_audio_start(tag.time_ms),
        };
        Step::take(tag.tag_bytes, if is_start { Kind::Start } else { Kind::Plain })
    }
}

impl Flv {
    /// Scans the header up to the first frame.
    fn header(&mut self, bytes: &[u8]) -> Step {
        let (Some(flags), Some(head_bytes)) = (u8_at(bytes, 4), u32_at(bytes, 5)) else { return Step::More };
        if head_bytes > HEAD_BYTES_MAX {
            return Step::take(MAGIC.len(), Kind::Plain);
        }
        if self.scanned == 0 {
            *self = Self { scanned: head_bytes as usize + TRAILER_BYTES, ..Self::default() };
        }
        while let Some(tag) = bytes.get(self.scanned..).and_then(Tag::read) {
            let announces_video = flags & 1 == 1 && !self.has_video;
            match tag.content {
                TagContent::Settings { video } => self.has_video |= video,
                TagContent::Sound if announces_video && self.sound_tags < SOUND_TAGS_MAX => self.sound_tags += 1,
                _ => return Step::take(std::mem::take(&mut self.scanned), Kind::Header),
            }
            self.scanned += tag.tag_bytes;
        }
        Step::More
    }

    /// Whether a new start point is due at the audio tag with `time_ms`. If so, records that time.
    fn is_audio_start(&mut self, time_ms: u32) -> bool {
        let is_audio_start = self.last_start_ms.is_none_or(|last| time_ms.wrapping_sub(last) >= SOUND_MS_MIN);
        if is_audio_start {
            self.last_start_ms = Some(time_ms);
        }
        is_audio_start
    }
}

impl Tag {
    /// Parses the tag at the front. `None` if its header is incomplete.
    fn read(bytes: &[u8]) -> Option<Self> {
        let head = bytes.first_chunk::<TAG_HEAD_BYTES>()?;
        let data_bytes = u32::from_be_bytes([0, head[1], head[2], head[3]]) as usize;
        let data = bytes.get(TAG_HEAD_BYTES..TAG_HEAD_BYTES + data_bytes.min(2))?;
        Some(Self {
            tag_bytes: TAG_HEAD_BYTES + data_bytes + TRAILER_BYTES,
            time_ms: u32::from_be_bytes([head[7], head[4], head[5], head[6]]),
            content: match head[0] {
                8 => sound(data),
                9 => video(data),
                18 => TagContent::Settings { video: false },
                _ => TagContent::Invalid,
            },
        })
    }
}

fn sound(data: &[u8]) -> TagContent {
    match data {
        // The configuration of AAC, or of a codec that is identified by a FourCC.
        [0xA0..=0xAF, 0] | [0x90, _] => TagContent::Settings { video: false },
        [0x90..=0x9F, _] if data[0] & 0x0F != 1 => TagContent::Other,
        _ => TagContent::Sound,
    }
}

fn video(data: &[u8]) -> TagContent {
    let [head, kind] = *data else { return TagContent::Other };
    let key = head >> 4 & 7 == 1;
    // The codec is identified by a FourCC, or is H.264, H.265, or an older codec that has no configuration.
    let kind = match (head & 0x80 != 0, head & 0x0F) {
        (true, 3) => 1,
        (true, kind) => kind,
        (false, 7 | 12) => kind,
        (false, _) => 1,
    };
    match kind {
        0 => TagContent::Settings { video: true },
        1 if head >> 4 & 7 != 5 => TagContent::Video { key },
        _ => TagContent::Other,
    }
}
