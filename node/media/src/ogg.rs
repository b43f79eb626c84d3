//! Ogg (RFC 3533). The header consists of the streams' first pages and the pages with their codec headers.
//!
//! Audio can start at any page that begins with a packet; Theora needs a key frame. Bytes between damaged pages are
//! plain data.

use super::{Format, Kind, Step, fields::next_magic_offset};

const MAGIC: [u8; 4] = *b"OggS";
const HEAD_BYTES: usize = 27;
/// The bytes needed to identify a packet.
const PACKET_HEAD_BYTES: usize = 8;
/// Maximum number of multiplexed streams.
const STREAMS_MAX: usize = 32;

const CONTINUED: u8 = 1;
const FIRST: u8 = 2;

/// Finds the pages that are start points.
#[derive(Debug, Default)]
pub(super) struct Ogg {
    /// The length of the header pages scanned so far, in bytes.
    scanned: usize,
    /// The serial number and the codec of each stream in the header.
    streams: Vec<(u32, Codec)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Codec {
    Opus,
    Vorbis,
    Flac,
    Theora,
    /// Ogg Skeleton: metadata on the other streams.
    Skeleton,
    /// Speex and other codecs, whose header pages have granule position 0.
    Other,
}

#[derive(Debug, Clone, Copy)]
struct Page<'a> {
    flags: u8,
    is_granule_zero: bool,
    serial: u32,
    page_bytes: usize,
    /// The first bytes of the first packet that begins in the page.
    packet: Option<&'a [u8]>,
}

impl Format for Ogg {
    fn scan(&mut self, bytes: &[u8]) -> Step {
        let magic = &bytes[..bytes.len().min(MAGIC.len())];
        if !MAGIC.starts_with(magic) {
            return Step::take(next_magic_offset(bytes, &[MAGIC]), Kind::Plain);
        }
        let Some(page) = Page::read(bytes) else { return Step::More };
        if page.flags & FIRST == 0 {
            let kind = if self.is_start(&page) { Kind::Start } else { Kind::Plain };
            return Step::Take(page.page_bytes as u64, kind);
        }
        self.header(bytes)
    }
}

impl Ogg {
    /// Scans up to the first page after the header.
    fn header(&mut self, bytes: &[u8]) -> Step {
        if self.scanned == 0 {
            self.streams.clear();
        }
        while let Some(rest) = bytes.get(self.scanned..).filter(|rest| !rest.is_empty()) {
            let magic = &rest[..rest.len().min(MAGIC.len())];
            let page = if MAGIC.starts_with(magic) { Page::read(rest) } else { break };
            let Some(page) = page else { return Step::More };
            if page.flags & FIRST != 0 && self.streams.len() < STREAMS_MAX {
                self.streams.push((page.serial, Codec::of(page.packet.unwrap_or_default())));
            } else if !self.codec(&page).is_some_and(|codec| codec.is_header(&page)) {
                break;
            }
            self.scanned += page.page_bytes;
        }
        if self.scanned >= bytes.len() {
            return Step::More;
        }
        Step::take(std::mem::take(&mut self.scanned), Kind::Header)
    }

    fn codec(&self, page: &Page<'_>) -> Option<Codec> {
        self.streams.iter().find(|(serial, _)| *serial == page.serial).map(|(_, codec)| *codec)
    }

    /// Whether a page after the header is a start point.
    fn is_start(&self, page: &Page<'_>) -> bool {
        let Some(codec) = self.codec(page).filter(|_| page.flags & CONTINUED == 0) else { return false };
        let has_video = self.streams.iter().any(|(_, codec)| *codec == Codec::Theora);
        match (codec, page.packet) {
            (Codec::Theora, Some([head, ..])) => head & 0xC0 == 0,
            (Codec::Theora | Codec::Skeleton, _) | (_, None) => false,
            _ => !has_video && !codec.is_header(page),
        }
    }
}

impl Codec {
    /// The codec of a stream that begins with this packet.
    fn of(packet: &[u8]) -> Self {
        match packet {
            [b'O', b'p', b'u', b's', ..] => Self::Opus,
            [1, b'v', b'o', b'r', ..] => Self::Vorbis,
            [0x7F, b'F', b'L', b'A', ..] => Self::Flac,
            [0x80, b't', b'h', b'e', ..] => Self::Theora,
            [b'f', b'i', b's', b'h', ..] => Self::Skeleton,
            _ => Self::Other,
        }
    }

    /// Whether a page that follows header pages also belongs to the header.
    fn is_header(self, page: &Page<'_>) -> bool {
        let Some(packet) = page.packet else { return true };
        match self {
            Self::Opus => packet.starts_with(b"OpusTags"),
            Self::Vorbis => packet.first().is_some_and(|head| head & 1 == 1),
            Self::Flac => packet.first() != Some(&0xFF),
            Self::Theora => packet.first().is_some_and(|head| head & 0x80 != 0),
            Self::Skeleton => true,
            Self::Other => page.is_granule_zero,
        }
    }
}

impl<'a> Page<'a> {
    /// Parses the page at the front. `None` if its header, or the start of its first packet, is incomplete.
    fn read(bytes: &'a [u8]) -> Option<Self> {
        let head = bytes.first_chunk::<HEAD_BYTES>()?;
        let lengths = bytes.get(HEAD_BYTES..HEAD_BYTES + usize::from(head[26]))?;
        let ends_packet = |length: &u8| *length < u8::MAX;
        // Count the segments that continue a packet from an earlier page.
        let continued = match lengths.iter().position(ends_packet) {
            _ if head[5] & CONTINUED == 0 => 0,
            Some(last) => last + 1,
            None => lengths.len(),
        };
        let sum = |lengths: &[u8]| lengths.iter().map(|length| usize::from(*length)).sum::<usize>();
        let (continued, begun) = lengths.split_at(continued);
        let packet_bytes = sum(&begun[..begun.iter().position(ends_packet).map_or(begun.len(), |last| last + 1)]);
        let packet_at = HEAD_BYTES + lengths.len() + sum(continued);
        let packet = bytes.get(packet_at..packet_at + packet_bytes.min(PACKET_HEAD_BYTES))?;
        Some(Self {
            flags: head[5],
            is_granule_zero: head[6..14] == [0; 8],
            serial: u32::from_le_bytes([head[14], head[15], head[16], head[17]]),
            page_bytes: HEAD_BYTES + lengths.len() + sum(lengths),
            packet: (!begun.is_empty()).then_some(packet),
        })
    }
}
