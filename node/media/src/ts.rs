//! MPEG transport stream (ISO/IEC 13818-1). Packets have 188 bytes, and may be separated by 4 or 16 extra bytes.
//!
//! The header runs from the program association table to the program map table of the selected program: the first with
//! video, or else the first. The tables repeat, so players would find them anyway; the header saves the wait. After a
//! loss of sync, bytes are plain data up to the next two valid packets.

use super::{
    Format, HEADER_BYTES_MAX, Kind, Step,
    fields::u8_at,
    nal::{Unit, units},
    psi::{self, PAT, PMT, ReferenceStream, Sections, Video},
};

/// Length of a packet, in bytes.
pub(super) const PACKET_BYTES: usize = 188;
/// The byte that each packet begins with.
pub(super) const SYNC: u8 = 0x47;
/// Minimum interval between start points in an audio-only stream, in ticks of 90 kHz: 100 ms.
const SOUND_TICKS_MIN: u64 = 9_000;
/// Time stamps have 33 bits.
const TICKS_MASK: u64 = (1 << 33) - 1;
/// The bytes needed to tell a packet from text that happens to begin with the sync byte.
const TEXT_BYTES: usize = 8;

/// Finds the packets in which key frames begin.
#[derive(Debug, Default)]
pub(super) struct Ts {
    /// Bytes between two packets.
    gap_bytes: usize,
    in_sync: bool,
    pat: Table,
    pmt_pids: Vec<u16>,
    /// The PID of the selected program's map table.
    pmt_pid: Option<u16>,
    pmt: Table,
    reference: Option<ReferenceStream>,
    /// The length of the unfinished header, in bytes. `Some` from the start of a header until its program map table arrives.
    header_bytes: Option<usize>,
    /// Whether the tables have changed since the last header. If so, their next repeat forms a new header.
    is_stale: bool,
    /// The timestamp of the last start point in an audio-only stream.
    last_start_ticks: Option<u64>,
}

/// The last complete section of a table, and the section that is being reassembled.
#[derive(Debug, Default)]
struct Table {
    section: Vec<u8>,
    next: Sections,
}

/// The relevant fields of a packet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packet<'a> {
    pub(super) pid: u16,
    /// The payload unit start indicator.
    pub(super) is_unit_start: bool,
    /// The random access indicator.
    random_access: bool,
    /// Whether the packet has stuffing bytes, as the last one of a PES packet usually does.
    pub(super) is_stuffed: bool,
    pub(super) payload: &'a [u8],
}

/// The beginning of a PES packet: a part of an elementary stream.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pes<'a> {
    /// The presentation and decoding timestamps, of 33 bits each.
    pub(super) pts: Option<u64>,
    pub(super) dts: Option<u64>,
    /// The length of the whole payload, if declared.
    pub(super) data_bytes: Option<usize>,
    /// The part of the payload in this packet.
    pub(super) data: &'a [u8],
}

/// Whether `bytes` begins with MPEG-TS packets. `None` if more bytes are needed.
pub(super) fn is_mpeg_ts(bytes: &[u8]) -> Option<bool> {
    if *bytes.first()? != SYNC {
        return Some(false);
    }
    let is_text = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    if bytes.get(..TEXT_BYTES)?.iter().all(is_text) {
        return Some(false);
    }
    Some(*bytes.get(PACKET_BYTES)? == SYNC)
}

impl Format for Ts {
    fn scan(&mut self, bytes: &[u8]) -> Step {
        let stride = PACKET_BYTES + self.gap_bytes;
        if !self.in_sync {
            // A possible packet is buffered until the next sync byte confirms it.
            let is_packet = |at: usize| bytes[at] == SYNC && bytes.get(at + stride).is_none_or(|next| *next == SYNC);
            match (0..bytes.len()).find(|at| is_packet(*at)) {
                Some(0) if bytes.len() <= stride => return Step::More,
                Some(0) => self.in_sync = true,
                plain => return Step::take(plain.unwrap_or(bytes.len()), Kind::Plain),
            }
        }
        if bytes[0] != SYNC {
            self.in_sync = false;
            // A header with a gap is invalid, so the next tables form a new header.
            self.is_stale |= self.header_bytes.take().is_some();
            return self.scan(bytes);
        }
        let Some(packet) = bytes.get(..stride).map(|packet| &packet[..PACKET_BYTES]) else { return Step::More };
        let Some(kind) = Packet::read(packet).map_or(Some(Kind::Plain), |packet| self.kind(&packet, &bytes[stride..]))
        else {
            return Step::More;
        };
        let Some(header_bytes) = &mut self.header_bytes else { return Step::take(stride, kind) };
        *header_bytes += stride;
        if *header_bytes > HEADER_BYTES_MAX {
            return Step::PassThrough;
        }
        if kind == Kind::Header {
            self.header_bytes = None;
        }
        Step::take(stride, Kind::Header)
    }
}

impl Ts {
    /// A scanner for packets of `stride` bytes.
    pub(super) fn with_stride(stride: usize) -> Self {
        Self { gap_bytes: stride - PACKET_BYTES, ..Self::default() }
    }

    /// Classifies a packet; [`Kind::Header`] means that it completes a header. `None` if the next packet is needed to
    /// decide.
    fn kind(&mut self, packet: &Packet<'_>, following: &[u8]) -> Option<Kind> {
        if packet.pid == 0 {
            if self.header_bytes.is_none() && self.begins_header(packet, following)? {
                self.header_bytes = Some(0);
            }
        } else if self.pmt_pids.contains(&packet.pid) {
            if self.ends_header(packet) {
                return Some(Kind::Header);
            }
        } else if let Some(reference) = self.reference.filter(|reference| reference.pid == packet.pid)
            && packet.is_unit_start
            && self.is_start(packet, reference.video)
        {
            return Some(Kind::Start);
        }
        Some(Kind::Plain)
    }

    /// Adds a packet of the program association table. Returns whether it begins a header; `None` if the next packet is
    /// needed.
    fn begins_header(&mut self, packet: &Packet<'_>, following: &[u8]) -> Option<bool> {
        let section = self.pat.next.push(packet.is_unit_start, packet.payload, PAT);
        if let Some(section) = section.filter(|section| *section != self.pat.section) {
            self.pmt_pids = psi::programs(&section);
            self.pat.section = section;
            self.pmt = Table::default();
            (self.pmt_pid, self.reference) = (None, None);
            self.is_stale = true;
        }
        if !packet.is_unit_start || self.is_stale {
            return Some(packet.is_unit_start);
        }
        // The program map table may have changed although this table has not. The map is usually in the next packet.
        let following = Packet::read(following.get(..PACKET_BYTES)?);
        let map = following.filter(|following| following.is_unit_start && Some(following.pid) == self.pmt_pid);
        let map = map.and_then(|map| Sections::default().push(true, map.payload, PMT));
        Some(map.is_some_and(|map| map != self.pmt.section))
    }

    /// Adds a packet of a program map table. Returns whether it completes a header.
    fn ends_header(&mut self, packet: &Packet<'_>) -> bool {
        let Some(section) = self.pmt.next.push(packet.is_unit_start, packet.payload, PMT) else { return false };
        let reference = psi::reference_stream(&section);
        let has_video =
            |reference: Option<ReferenceStream>| reference.is_some_and(|reference| reference.video.is_some());
        let is_followed = self.pmt_pid.is_none_or(|pid| pid == packet.pid);
        if !is_followed && (has_video(self.reference) || !has_video(reference)) {
            return false;
        }
        let completes = self.header_bytes.is_some();
        self.is_stale = !completes && (self.is_stale || section != self.pmt.section);
        self.pmt.section = section;
        (self.pmt_pid, self.reference) = (Some(packet.pid), reference);
        completes
    }

    /// Whether a packet that begins a PES packet of the reference stream is a start point.
    fn is_start(&mut self, packet: &Packet<'_>, video: Option<Video>) -> bool {
        let part = Pes::read(packet.payload);
        let Some(video) = video else {
            let Some(ticks) = part.and_then(|part| part.pts) else { return false };
            let apart = |last: u64| ticks.wrapping_sub(last) & TICKS_MASK;
            let is_start = self.last_start_ticks.is_none_or(|last| apart(last) >= SOUND_TICKS_MIN);
            if is_start {
                self.last_start_ticks = Some(ticks);
            }
            return is_start;
        };
        packet.random_access || part.is_some_and(|part| begins_with_key(video, part.data))
    }
}

impl<'a> Packet<'a> {
    /// Parses a packet. `None` if it is damaged or invalid.
    pub(super) fn read(packet: &'a [u8]) -> Option<Self> {
        let head = packet.first_chunk::<4>()?;
        if head[0] != SYNC || head[1] & 0x80 != 0 {
            return None;
        }
        let has_adaptation = head[3] & 0x20 != 0;
        let adaptation_bytes = if has_adaptation { usize::from(u8_at(packet, 4)?) } else { 0 };
        let payload_at = if has_adaptation { 5 + adaptation_bytes } else { 4 };
        let has_payload = head[3] & 0x10 != 0;
        let options = if adaptation_bytes > 0 { u8_at(packet, 5)? } else { 0 };
        let needed_bytes = if options == 0 { 0 } else { 1 + 6 * (options & 0x18).count_ones() as usize };
        Some(Self {
            is_stuffed: has_adaptation && (options == 0 || adaptation_bytes > needed_bytes),
            pid: u16::from_be_bytes([head[1], head[2]]) & 0x1FFF,
            is_unit_start: has_payload && head[1] & 0x40 != 0,
            random_access: options & 0x40 != 0,
            payload: if has_payload { packet.get(payload_at..)? } else { &[] },
        })
    }
}

impl<'a> Pes<'a> {
    pub(super) const HEADER_BYTES_MAX: usize = 9 + 255;

    /// Parses a PES header. `None` if it is incomplete or invalid.
    pub(super) fn read(payload: &'a [u8]) -> Option<Self> {
        let head = payload.first_chunk::<9>().filter(|head| head.starts_with(&[0, 0, 1]))?;
        let (fields, data) = payload[9..].split_at_checked(head[8].into())?;
        let stamp = |at: usize, flags: u8| {
            let [a, b, c, d, e] = fields.get(at..)?.first_chunk::<5>()?.map(u64::from);
            (head[7] & flags == flags).then_some((a >> 1 & 7) << 30 | b << 22 | (c >> 1) << 15 | d << 7 | e >> 1)
        };
        let data_bytes = usize::from(u16::from_be_bytes([head[4], head[5]])).checked_sub(3 + fields.len());
        Some(Self { pts: stamp(0, 0x80), dts: stamp(5, 0xC0), data_bytes, data })
    }
}

/// Whether the video data begins with a key frame. Not all encoders set the random access indicator.
fn begins_with_key(video: Video, data: &[u8]) -> bool {
    let mut units = units(data).map(|at| &data[at..]).filter(|unit| !unit.is_empty());
    match video {
        Video::Nal(codec) => units.any(|unit| match codec.unit(unit[0]) {
            Unit::Slice { key } => key,
            Unit::Parameters(kind) => kind + 1 < codec.parameter_kinds(),
            _ => false,
        }),
        // A sequence header.
        Video::Mpeg2 => units.any(|unit| unit[0] == 0xB3),
        Video::Other => false,
    }
}
