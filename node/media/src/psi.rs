//! The tables of an MPEG transport stream (ISO/IEC 13818-1), which list its programs and their streams.

use super::{
    fields::{u8_at, u16_at},
    nal::Codec,
};

/// Longest section of these tables, in bytes.
const SECTION_BYTES_MAX: usize = 1024;
/// The size of a section's header, and of its checksum, in bytes.
const SECTION_HEAD_BYTES: usize = 8;
const CHECKSUM_BYTES: usize = 4;

const OTHER_SOUND: &str = "sound of another codec";
const AC3_SOUND: &str = "AC-3 sound";
const EAC3_SOUND: &str = "E-AC-3 sound";

/// The tag and the first bytes of a private program descriptor. The descriptor lists the streams that were dropped before
/// this MPEG-TS was written. Their names follow as ASCII, separated by commas.
const LEFT_OUT: (u8, &[u8]) = (0xBA, b"BNYN");
/// Maximum total length of the names in `LEFT_OUT`, in bytes, so that the program map fits one packet.
const LEFT_OUT_BYTES_MAX: usize = 96;
/// The suffix appended to the name of each stream that the `LEFT_OUT` descriptor lists.
pub(super) const SOURCE_SUFFIX: &str = " of the source";

/// Table id of the program association table.
pub(super) const PAT: u8 = 0;
/// Table id of program map tables.
pub(super) const PMT: u8 = 2;

/// Reassembles the sections of one table from packets.
#[derive(Debug, Default)]
pub(super) struct Sections {
    /// The bytes received so far of an incomplete section.
    partial: Vec<u8>,
}

/// A program's video codec, as needed to find key frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Video {
    Nal(Codec),
    /// MPEG-1 and MPEG-2.
    Mpeg2,
    Other,
}

/// A stream of a program.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) stream_type: u8,
    pub(super) pid: u16,
    pub(super) descriptors: &'a [u8],
}

/// The stream in which start points are searched: a program's first video stream, or else its first audio stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReferenceStream {
    pub(super) pid: u16,
    /// The video codec. `None` for audio.
    pub(super) video: Option<Video>,
}

impl Sections {
    /// Adds a packet's payload. Returns the section that it completes, if that section is current and its checksum is valid.
    pub(super) fn push(&mut self, is_unit_start: bool, payload: &[u8], table_id: u8) -> Option<Vec<u8>> {
        if !is_unit_start {
            if !self.partial.is_empty() {
                self.partial.extend_from_slice(payload);
            }
            return self.take_complete_section(table_id);
        }
        // The payload begins with the rest of the previous section.
        let (pointer, rest) = payload.split_first()?;
        let (end, beginning) = rest.split_at_checked(usize::from(*pointer))?;
        if !self.partial.is_empty() {
            self.partial.extend_from_slice(end);
        }
        let before = self.take_complete_section(table_id);
        self.partial.clear();
        self.partial.extend_from_slice(beginning);
        self.take_complete_section(table_id).or(before)
    }

    fn take_complete_section(&mut self, table_id: u8) -> Option<Vec<u8>> {
        let length = 3 + usize::from(u16_at(&self.partial, 1)? & 0x0FFF);
        if self.partial.len() < length && length <= SECTION_BYTES_MAX {
            return None;
        }
        let mut section = std::mem::take(&mut self.partial);
        section.truncate(length);
        let is_current = section[0] == table_id && u8_at(&section, 5)? & 1 == 1;
        (is_current && length >= SECTION_HEAD_BYTES + CHECKSUM_BYTES && checksum(&section) == 0).then_some(section)
    }
}

/// The PIDs of the program map tables that `pat` lists.
pub(super) fn programs(pat: &[u8]) -> Vec<u16> {
    services(pat).map(|(_, pid)| pid).collect()
}

/// The number of each program, and the PID of its map.
pub(super) fn services(pat: &[u8]) -> impl Iterator<Item = (u16, u16)> {
    let entries = entries(pat, SECTION_HEAD_BYTES).as_chunks::<4>().0.iter();
    // Program number 0 refers to the network information table.
    entries.filter_map(|entry| Some((u16_at(entry, 0).filter(|number| *number > 0)?, u16_at(entry, 2)? & 0x1FFF)))
}

/// The streams of a program map table.
pub(super) fn streams(pmt: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    let described = u16_at(pmt, 10).map_or(0, |length| usize::from(length & 0x0FFF));
    let mut rest = entries(pmt, 12 + described);
    let is_disc = pmt.get(12..12 + described).and_then(registration) == Some(b"HDMV");
    std::iter::from_fn(move || {
        let (stream_type, pid, length) = (u8_at(rest, 0)?, u16_at(rest, 1)? & 0x1FFF, u16_at(rest, 3)?);
        let (entry, behind) = rest.split_at((5 + usize::from(length & 0x0FFF)).min(rest.len()));
        rest = behind;
        // On Blu-ray discs, type 0x86 is DTS audio, like 0x85. Elsewhere it carries cues for advertising.
        let stream_type = if is_disc && stream_type == 0x86 { 0x85 } else { stream_type };
        Some(Entry { stream_type, pid, descriptors: &entry[5..] })
    })
}

/// The first video stream of a program map table, or else its first audio stream.
pub(super) fn reference_stream(pmt: &[u8]) -> Option<ReferenceStream> {
    let mut first_sound = None;
    for Entry { stream_type, pid, descriptors } in streams(pmt) {
        let reference = ReferenceStream { pid, video: video(stream_type, descriptors) };
        if reference.video.is_some() {
            return Some(reference);
        }
        if sound(stream_type, descriptors).is_some() {
            first_sound = first_sound.or(Some(reference));
        }
    }
    first_sound
}

/// Builds a table of one section, with its checksum.
pub(super) fn section(table_id: u8, version: u8, content: &[u8]) -> Vec<u8> {
    let length = SECTION_HEAD_BYTES - 3 + content.len() + CHECKSUM_BYTES;
    let mut section = vec![table_id, 0xB0 | (length >> 8) as u8 & 0x0F, length as u8, 0, 1, 0xC1 | version << 1, 0, 0];
    section.extend_from_slice(content);
    section.extend(checksum(&section).to_be_bytes());
    section
}

/// The video codec of a stream, if it is video.
pub(super) fn video(stream_type: u8, descriptors: &[u8]) -> Option<Video> {
    match stream_type {
        0x01 | 0x02 => Some(Video::Mpeg2),
        0x1B | 0x20 => Some(Video::Nal(Codec::H264)),
        0x24 => Some(Video::Nal(Codec::H265)),
        0x10 | 0x21 | 0x32 | 0x33 | 0x42 | 0xD1 | 0xD2 | 0xEA => Some(Video::Other),
        // Private data, whose registration descriptor may name the codec.
        0x06 => match registration(descriptors)? {
            b"HEVC" => Some(Video::Nal(Codec::H265)),
            b"AV01" | b"VC-1" | b"VVC " | b"drac" => Some(Video::Other),
            _ => None,
        },
        _ => None,
    }
}

/// The name of a stream's codec, if the stream is video or sound.
pub(super) fn name(stream_type: u8, descriptors: &[u8]) -> Option<&'static str> {
    match video(stream_type, descriptors) {
        Some(Video::Nal(Codec::H264)) => Some("H.264 video"),
        Some(Video::Nal(Codec::H265)) => Some("H.265 video"),
        Some(Video::Mpeg2) => Some("MPEG-2 video"),
        Some(Video::Other) => Some("video of another codec"),
        None => sound(stream_type, descriptors),
    }
}

/// The name of a stream's codec, if the stream is sound.
fn sound(stream_type: u8, descriptors: &[u8]) -> Option<&'static str> {
    // DVB identifies private data by its own descriptors (ETSI EN 300 468); other systems use a registration descriptor.
    let has = |tag| stream_type == 0x06 && descriptor(descriptors, tag).is_some();
    Some(match (stream_type, registration(descriptors)) {
        (0x03 | 0x04, _) => "MP2 or MP3 sound",
        (0x0F, _) => "AAC sound",
        (0x11, _) => "AAC sound in LATM",
        (0x06, Some(b"Opus")) => "Opus sound",
        (0x81, _) | (0x06, Some(b"AC-3")) => AC3_SOUND,
        (0x84 | 0x87, _) | (0x06, Some(b"EAC3")) => EAC3_SOUND,
        _ if has(0x6A) => AC3_SOUND,
        _ if has(0x7A) => EAC3_SOUND,
        (0x1C | 0x2D | 0x80..=0x85 | 0x8A | 0xA1 | 0xA2, _)
        | (0x06, Some(b"BSSD" | b"AC-4" | [b'D', b'T', b'S', _])) => OTHER_SOUND,
        _ if has(0x7B) || has(0x7C) => OTHER_SOUND,
        _ => return None,
    })
}

/// Whether a stream is AC-3 or E-AC-3.
pub(super) fn is_ac3(entry: &Entry<'_>) -> bool {
    matches!(sound(entry.stream_type, entry.descriptors), Some(AC3_SOUND | EAC3_SOUND))
}

/// The program descriptor that lists `names` as dropped. Empty if there are none.
pub(super) fn left_out_descriptor(names: &[&str]) -> Vec<u8> {
    if names.is_empty() {
        return Vec::new();
    }
    let text: Vec<u8> = names.join(",").bytes().take(LEFT_OUT_BYTES_MAX).collect();
    [&[LEFT_OUT.0, (LEFT_OUT.1.len() + text.len()) as u8], LEFT_OUT.1, &text].concat()
}

/// Reads the names of dropped streams from the `LEFT_OUT` descriptor of the program map table `pmt`.
pub(super) fn left_out(pmt: &[u8]) -> impl Iterator<Item = String> {
    let described = u16_at(pmt, 10).and_then(|length| pmt.get(12..12 + usize::from(length & 0x0FFF)));
    let text = described.and_then(|descriptors| descriptor(descriptors, LEFT_OUT.0)?.strip_prefix(LEFT_OUT.1));
    let text = text.filter(|text| text.iter().all(|byte| (b' '..=b'~').contains(byte))).unwrap_or_default();
    let names = text.split(|byte| *byte == b',').filter(|name| !name.is_empty());
    names.map(|name| format!("{}{SOURCE_SUFFIX}", String::from_utf8_lossy(name)))
}

/// The format that a registration descriptor names.
pub(super) fn registration(descriptors: &[u8]) -> Option<&[u8; 4]> {
    descriptor(descriptors, 0x05)?.first_chunk()
}

/// The body of the first descriptor with the given `tag`.
fn descriptor(mut descriptors: &[u8], tag: u8) -> Option<&[u8]> {
    loop {
        let (head, rest) = descriptors.split_first_chunk::<2>()?;
        let (body, rest) = rest.split_at_checked(usize::from(head[1]))?;
        if head[0] == tag {
            return Some(body);
        }
        descriptors = rest;
    }
}

fn entries(section: &[u8], from: usize) -> &[u8] {
    section.get(from..section.len().saturating_sub(CHECKSUM_BYTES)).unwrap_or_default()
}

/// The CRC-32 of MPEG. It is 0 over a section that includes a valid checksum.
fn checksum(bytes: &[u8]) -> u32 {
    bytes.iter().fold(u32::MAX, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte) << 24, |crc, _| crc << 1 ^ if crc >> 31 == 1 { 0x04C1_1DB7 } else { 0 })
    })
}
