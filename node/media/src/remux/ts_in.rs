//! Demuxing H.264, H.265, AAC, Opus, MPEG audio and AC-3 from MPEG-TS (ISO/IEC 13818-1).

use std::collections::VecDeque;

use super::{
    super::{
        packets::Packets,
        psi::{self, Entry},
        ts::{PACKET_BYTES, Packet, Pes},
    },
    Kind, Stream,
    aac::Adts,
    access_units::Stamp,
    event_queue::EventQueue,
    frames::{Frames, Framing},
    latm::Latm,
    opus,
    pictures::Pictures,
    programs::Programs,
    rescale, sound_sample,
};

/// The width of a timestamp, in bits.
const STAMP_BITS: u32 = 33;
/// Maximum number of packets buffered until the tables arrive: 3 MiB. The oldest is evicted first.
const EARLY_PACKETS_MAX: usize = 16 * 1024;
/// Maximum number of bytes buffered for an incomplete Opus packet.
const OPUS_BYTES_MAX: usize = 64 * 1024;
const NULL_PID: u16 = 0x1FFF;

/// Reads MPEG-TS.
#[derive(Debug)]
pub(super) struct TsReader {
    packets: Packets,
    programs: Programs,
    early_packets: VecDeque<[u8; PACKET_BYTES]>,
    streams: Vec<ElementaryStream>,
    /// The number of video and audio streams left out. `None` before the tables have arrived.
    left_out: Option<usize>,
    /// The last timestamp, unwrapped.
    clock: Option<i64>,
    pub(super) queue: EventQueue,
}

#[derive(Debug)]
struct ElementaryStream {
    pid: u16,
    /// Stream type and descriptors.
    description: (u8, Vec<u8>),
    last_packet: Option<[u8; PACKET_BYTES]>,
    /// The incomplete header of a PES packet.
    header: Option<Vec<u8>>,
    /// The bytes that the PES packet still lacks, if it declares its length.
    missing_bytes: Option<usize>,
    /// Whether the last packet looked like the end of a PES packet.
    is_at_end: bool,
    coding: Coding,
}

#[derive(Debug)]
enum Coding {
    Video(Box<Pictures>),
    Frames(Frames),
    Opus { stream: Stream, held: Vec<u8>, next: Option<i64> },
}

impl TsReader {
    /// A reader of packets of `stride` bytes.
    pub(super) fn new(stride: usize) -> Self {
        Self {
            packets: Packets::new(stride),
            programs: Programs::default(),
            early_packets: VecDeque::new(),
            streams: Vec::new(),
            left_out: None,
            clock: None,
            queue: EventQueue::default(),
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.packets.push(bytes);
        while let Some(packet) = self.packets.next() {
            self.handle_packet(&packet);
        }
    }

    /// The number of streams that are demuxed, and the number left out. `None` before the tables have arrived.
    pub(super) fn stream_counts(&self) -> Option<(usize, usize)> {
        Some((self.streams.len(), self.left_out?))
    }

    /// Whether the audio is LATM, MPEG audio or AC-3. These broadcast formats may hold more than this reader extracts.
    pub(super) fn has_broadcast_sound(&self) -> bool {
        let is_broadcast = |frames: &Frames| !matches!(frames.framing, Framing::Adts(_));
        self.streams.iter().any(|stream| matches!(&stream.coding, Coding::Frames(frames) if is_broadcast(frames)))
    }

    /// Handles a gap in the input: drops the incomplete packets and frames, and the pictures up to the next key frame.
    pub(super) fn handle_loss(&mut self) {
        self.packets.handle_loss();
        for stream in &mut self.streams {
            (stream.last_packet, stream.header, stream.missing_bytes) = (None, None, None);
            match &mut stream.coding {
                Coding::Video(pictures) => pictures.handle_loss(),
                sound => sound.drop_frame(),
            }
        }
    }

    /// Releases the last picture, unless it is truncated.
    pub(super) fn flush(&mut self) {
        if let Some(map) = self.programs.force_choice() {
            self.apply_map(&map);
        }
        for stream in &mut self.streams {
            stream.flush(&mut self.queue);
        }
    }

    fn handle_packet(&mut self, bytes: &[u8; PACKET_BYTES]) {
        let Some(packet) = Packet::read(bytes).filter(|packet| !packet.payload.is_empty()) else { return };
        if self.programs.is_table_pid(packet.pid) {
            if let Some(map) = self.programs.push(&packet) {
                self.apply_map(&map);
            }
        } else if let Some(stream) = self.streams.iter_mut().find(|stream| stream.pid == packet.pid) {
            stream.push(&mut self.queue, &mut self.clock, bytes, &packet);
        } else if self.left_out.is_none() && packet.pid != NULL_PID {
            if self.early_packets.len() == EARLY_PACKETS_MAX {
                self.early_packets.pop_front();
            }
            self.early_packets.push_back(*bytes);
        }
    }

    /// Applies a program map table: picks the first supported video and audio streams. Unchanged streams keep their
    /// state.
    fn apply_map(&mut self, section: &[u8]) {
        let mut before = std::mem::take(&mut self.streams);
        let mut left_out = 0;
        psi::left_out(section).for_each(|name| self.queue.leave_out(&name));
        // Among several audio streams, prefer the codec that most browsers play.
        let mut entries: Vec<Entry<'_>> = psi::streams(section).collect();
        entries.sort_by_key(|entry| (psi::is_ac3(entry), matches!(entry.stream_type, 0x03 | 0x04)));
        for entry in entries {
            let Some(name) = psi::name(entry.stream_type, entry.descriptors) else { continue };
            let coding = Coding::of(&entry);
            let is_further = |coding: &Coding| self.streams.iter().any(|stream| stream.coding.kind() == coding.kind());
            match coding {
                Some(coding) if !is_further(&coding) => {
                    let stays = before.iter().position(|stream| stream.matches_entry(&entry));
                    self.streams
                        .push(stays.map_or_else(|| ElementaryStream::new(&entry, coding), |at| before.remove(at)));
                }
                _ => {
                    left_out += 1;
                    self.queue.leave_out(&if coding.is_some() { format!("further {name}") } else { name.to_owned() });
                }
            }
        }
        for replaced in &mut before {
            replaced.flush(&mut self.queue);
        }
        self.left_out = Some(left_out);
        self.queue.expect_kinds(self.streams.iter().map(|stream| stream.coding.kind()).collect());
        for packet in std::mem::take(&mut self.early_packets) {
            self.handle_packet(&packet);
        }
    }
}

impl ElementaryStream {
    fn new(entry: &Entry<'_>, coding: Coding) -> Self {
        let description = (entry.stream_type, entry.descriptors.to_vec());
        Self {
            pid: entry.pid,
            description,
            last_packet: None,
            header: None,
            missing_bytes: None,
            is_at_end: false,
            coding,
        }
    }

    /// Releases the last picture, unless it is truncated.
    fn flush(&mut self, queue: &mut EventQueue) {
        if self.is_at_end
            && let Coding::Video(pictures) = &mut self.coding
        {
            pictures.end(queue);
        }
    }

    fn matches_entry(&self, entry: &Entry<'_>) -> bool {
        let (stream_type, descriptors) = &self.description;
        // Descriptors matter only for private data (stream type 6), whose codec they name.
        (self.pid, *stream_type) == (entry.pid, entry.stream_type)
            && (*stream_type != 6 || descriptors == entry.descriptors)
    }

    fn push(
        &mut self,
        queue: &mut EventQueue,
        clock: &mut Option<i64>,
        bytes: &[u8; PACKET_BYTES],
        packet: &Packet<'_>,
    ) {
        if bytes[3] & 0xC0 != 0 {
            return queue.leave_out("scrambled packets");
        }
        // In concatenated files, the continuity counter restarts at the beginning of a PES packet. Allow that if the
        // previous PES packet has ended, or has no declared length: such a packet may end without stuffing.
        let may_count_anew = packet.is_unit_start && (self.is_at_end || self.missing_bytes.is_none());
        match self.last_packet.replace(*bytes) {
            None if !packet.is_unit_start => {
                self.last_packet = None;
                return;
            }
            Some(last) if last[..4] == bytes[..4] && last.ends_with(packet.payload) => return, // A duplicate packet.
            // A counter step of 0 is no loss: some muxers never increment the counter.
            Some(last) if bytes[3].wrapping_sub(last[3]) & 0xF > 1 && !may_count_anew => {
                queue.leave_out("frames with lost packets");
                self.coding.drop_frame();
                (self.header, self.missing_bytes) = (None, None);
            }
            _ => {}
        }
        if packet.is_unit_start {
            self.header = Some(Vec::new());
        }
        let whole;
        let mut data = packet.payload;
        if let Some(mut header) = self.header.take() {
            header.extend_from_slice(data);
            whole = header;
            let Some(pes) = Pes::read(&whole) else {
                self.header = Some(whole).filter(|header| header.len() < Pes::HEADER_BYTES_MAX);
                return;
            };
            if let Some(pts) = pes.pts {
                let dts = pes.dts.map(|stamp| unwrapped(clock, stamp));
                self.coding.stamp(Stamp { pts: unwrapped(clock, pts), dts });
            }
            (data, self.missing_bytes) = (pes.data, pes.data_bytes);
        }
        // The declared length of a large picture may have overflowed, so it is not used to truncate the data.
        self.missing_bytes = self.missing_bytes.and_then(|missing_bytes| missing_bytes.checked_sub(data.len()));
        self.is_at_end = self.missing_bytes.map_or(packet.is_stuffed, |missing_bytes| missing_bytes == 0);
        self.coding.push(queue, data);
    }
}

/// Unwraps a 33-bit `stamp` to the value nearest to `clock`.
fn unwrapped(clock: &mut Option<i64>, stamp: u64) -> i64 {
    let last = clock.unwrap_or(stamp as i64);
    let unused = 64 - STAMP_BITS;
    let step = (stamp.wrapping_sub(last as u64) << unused) as i64 >> unused;
    *clock.insert(last.saturating_add(step))
}

impl Coding {
    fn of(entry: &Entry<'_>) -> Option<Self> {
        match (psi::video(entry.stream_type, entry.descriptors), entry.stream_type) {
            (Some(psi::Video::Nal(codec)), _) => Some(Self::Video(Box::new(Pictures::new(codec)))),
            (None, 0x03 | 0x04) => Some(Self::Frames(Frames::new(Framing::Mpeg))),
            (None, 0x0F) => Some(Self::Frames(Frames::new(Framing::Adts(Adts::default())))),
            (None, 0x11) => Some(Self::Frames(Frames::new(Framing::Latm(Latm::default())))),
            (None, _) if psi::is_ac3(entry) => Some(Self::Frames(Frames::new(Framing::Ac3))),
            (None, 0x06) if psi::registration(entry.descriptors) == Some(b"Opus") => {
                // An extension descriptor says how many channels there are.
                let channels = entry.descriptors.windows(4).find(|window| window[..3] == [0x7F, 2, 0x80]);
                let channels = channels.map(|window| window[3]).filter(|code| *code != 0).unwrap_or(2);
                (channels <= 8).then(|| Self::Opus { stream: opus::stream(channels), held: Vec::new(), next: None })
            }
            _ => None,
        }
    }

    const fn kind(&self) -> Kind {
        match self {
            Self::Video(_) => Kind::Video,
            Self::Frames(_) | Self::Opus { .. } => Kind::Sound,
        }
    }

    fn stamp(&mut self, stamp: Stamp) {
        match self {
            Self::Video(pictures) => pictures.stamp(stamp),
            Self::Frames(frames) => frames.stamp(stamp.pts),
            Self::Opus { held, next, .. } => (*held, *next) = (Vec::new(), Some(stamp.pts)),
        }
    }

    fn push(&mut self, queue: &mut EventQueue, data: &[u8]) {
        match self {
            Self::Video(pictures) => pictures.push(queue, data),
            Self::Frames(frames) => frames.push(queue, data),
            Self::Opus { stream, held, next: Some(next) } if held.len() < OPUS_BYTES_MAX => {
                held.extend_from_slice(data);
                let mut rest = &held[..];
                while let Some(packet) = opus::take_packet(&mut rest) {
                    let duration = rescale(opus::samples(packet).into(), opus::RATE, 90_000);
                    queue.set_stream(Kind::Sound, stream.clone());
                    queue.push_sample(sound_sample(*next, duration, packet));
                    *next = next.saturating_add(duration);
                }
                held.drain(..held.len() - rest.len());
            }
            Self::Opus { .. } => {}
        }
    }

    fn drop_frame(&mut self) {
        match self {
            Self::Video(pictures) => pictures.drop_picture(),
            Self::Frames(frames) => frames.handle_loss(),
            Self::Opus { next, .. } => *next = None,
        }
    }
}
