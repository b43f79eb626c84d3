//! Takes H.264, H.265, AAC and Opus out of MPEG-TS (ISO/IEC 13818-1).

use bytes::{Bytes, BytesMut};

use super::{
    super::{
        nal,
        psi::{self, Entry, PAT, PMT, Sections},
        ts::{PACKET_BYTES, Packet, SYNC},
    },
    Event, Kind, SAMPLE_BYTES_MAX, Sample, Stream, TICKS_PER_S, aac,
    gather::Gather,
    nals::Units,
    opus, rescale,
};

/// Time stamps have so many bits.
const STAMP_BITS: u32 = 33;
/// How long a picture is where that is not known, in ticks: 40 ms.
const PICTURE_TICKS: u32 = 3_600;

/// Reads MPEG-TS.
#[derive(Debug, Default)]
pub(super) struct TsReader {
    held: BytesMut,
    pat: Sections,
    pmt: Sections,
    pmt_pid: Option<u16>,
    /// The table that the streams are from.
    section: Vec<u8>,
    streams: Vec<Elementary>,
    /// How many others there are with video or sound; `None` before the tables have come.
    left_out: Option<usize>,
    /// The last time stamp, counted on beyond its bits.
    clock: Option<i64>,
    gather: Gather,
}

#[derive(Debug)]
struct Elementary {
    pid: u16,
    /// The counter of the last packet.
    counter: Option<u8>,
    /// What has come of the current part, if its beginning has.
    part: Option<Vec<u8>>,
    coding: Coding,
}

#[derive(Debug)]
enum Coding {
    Video(Units),
    Aac { rest: Vec<u8>, next: i64 },
    Opus { stream: Stream },
}

/// A part of an elementary stream: when it is decoded and shown, when the next one is decoded, and its data.
struct Part<'a> {
    time: i64,
    shown: i64,
    next: Option<i64>,
    data: &'a [u8],
}

impl TsReader {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.held.extend_from_slice(bytes);
        while self.held.len() > PACKET_BYTES {
            if self.held[0] != SYNC || self.held[PACKET_BYTES] != SYNC {
                let next = self.held[1..].iter().position(|byte| *byte == SYNC).map_or(self.held.len(), |at| at + 1);
                let _ = self.held.split_to(next);
                continue;
            }
            let packet = self.held.split_to(PACKET_BYTES).freeze();
            self.packet(&packet);
        }
        // Live, the next packet may be a while away.
        if self.held.len() == PACKET_BYTES && self.held[0] == SYNC {
            let packet = self.held.split().freeze();
            self.packet(&packet);
        }
    }

    /// How many streams are taken, and how many left out.
    pub(super) fn counts(&self) -> Option<(usize, usize)> {
        Some((self.streams.len(), self.left_out?))
    }

    pub(super) fn next(&mut self) -> Option<Event> {
        self.gather.next()
    }

    fn packet(&mut self, bytes: &Bytes) {
        let Some(packet) = Packet::read(bytes) else { return };
        if packet.pid == 0 {
            if let Some(section) = self.pat.push(packet.begins, packet.payload, PAT) {
                let programs = psi::programs(&section);
                if !self.pmt_pid.is_some_and(|pid| programs.contains(&pid)) {
                    self.pmt_pid = programs.first().copied();
                }
            }
        } else if self.pmt_pid == Some(packet.pid) {
            if let Some(section) = self.pmt.push(packet.begins, packet.payload, PMT) {
                self.map(section);
            }
        } else if let Some(index) = self.streams.iter().position(|stream| stream.pid == packet.pid) {
            self.elementary(index, &packet, bytes[3] & 0xF);
        }
    }

    /// Takes a program map table: the first video and the first sound that are known.
    fn map(&mut self, section: Vec<u8>) {
        if section == self.section {
            return;
        }
        let mut streams: Vec<Elementary> = Vec::new();
        let mut left_out = 0;
        for entry in psi::streams(&section) {
            if let Some(coding) = Coding::of(&entry)
                && !streams.iter().any(|stream| stream.coding.kind() == coding.kind())
            {
                streams.push(Elementary { pid: entry.pid, counter: None, part: None, coding });
            } else if psi::video(entry.stream_type, entry.descriptors).is_some()
                || psi::is_sound(entry.stream_type, entry.descriptors)
            {
                left_out += 1;
            }
        }
        self.left_out = Some(left_out);
        self.gather.expect(streams.iter().map(|stream| stream.coding.kind()).collect());
        (self.streams, self.section) = (streams, section);
    }

    fn elementary(&mut self, index: usize, packet: &Packet<'_>, counter: u8) {
        let stream = &mut self.streams[index];
        let before = stream.counter;
        if !packet.payload.is_empty() {
            stream.counter = Some(counter);
            if before == Some(counter) {
                return; // Sent twice.
            }
        }
        if packet.begins {
            let whole = stream.part.replace(packet.payload.to_vec());
            if let Some(whole) = whole {
                let next = stamps(packet.payload).map(|(_, time, _)| time);
                self.part(index, &whole, next);
            }
        } else if before.is_some_and(|before| (before + 1) & 0xF != counter) && !packet.payload.is_empty() {
            stream.part = None;
        } else if let Some(part) = &mut stream.part {
            part.extend_from_slice(packet.payload);
            if part.len() > SAMPLE_BYTES_MAX {
                stream.part = None;
            }
        }
        // How long a picture is, is known when the next one begins.
        let stream = &mut self.streams[index];
        if stream.coding.kind() == Kind::Sound
            && let Some(part) = stream.part.take_if(|part| is_whole(part))
        {
            self.part(index, &part, None);
        }
    }

    /// Takes a whole part of an elementary stream.
    fn part(&mut self, index: usize, bytes: &[u8], next: Option<u64>) {
        let Some((shown, time, data)) = stamps(bytes) else { return };
        let time = self.unwrapped(time);
        let shown = time + (shown.wrapping_sub(time as u64) & ((1 << STAMP_BITS) - 1)) as i64;
        let next = next.map(|next| self.unwrapped(next));
        let part = Part { time, shown, next, data };
        match &mut self.streams[index].coding {
            Coding::Video(units) => video(&mut self.gather, units, &part),
            Coding::Aac { rest, next } => sound(&mut self.gather, rest, next, &part),
            Coding::Opus { stream } => {
                self.gather.stream(Kind::Sound, stream.clone());
                let (mut rest, mut time) = (part.data, part.time);
                while let Some(packet) = opus::take(&mut rest) {
                    let duration = rescale(opus::samples(packet).into(), opus::RATE, 90_000);
                    self.gather.sample(sound_sample(time, duration, packet));
                    time += duration;
                }
            }
        }
    }

    /// Counts a time stamp on from the one before it, which is near.
    fn unwrapped(&mut self, stamp: u64) -> i64 {
        let last = self.clock.unwrap_or(stamp as i64);
        let unused = 64 - STAMP_BITS;
        let step = (stamp.wrapping_sub(last as u64) << unused) as i64 >> unused;
        let time = last + step;
        self.clock = Some(time);
        time
    }
}

impl Coding {
    fn of(entry: &Entry<'_>) -> Option<Self> {
        match (entry.codec(), entry.stream_type) {
            (Some(codec), _) => Some(Self::Video(Units::new(codec))),
            (None, 0x0F) => Some(Self::Aac { rest: Vec::new(), next: 0 }),
            (None, 0x06) if psi::registration(entry.descriptors) == Some(b"Opus") => {
                // An extension descriptor says how many channels there are.
                let channels = entry.descriptors.windows(4).find(|window| window[..3] == [0x7F, 2, 0x80]);
                Some(Self::Opus { stream: opus::stream(channels.map_or(2, |window| window[3].clamp(1, 2))) })
            }
            _ => None,
        }
    }

    const fn kind(&self) -> Kind {
        match self {
            Self::Video(_) => Kind::Video,
            Self::Aac { .. } | Self::Opus { .. } => Kind::Sound,
        }
    }
}

fn video(gather: &mut Gather, units: &mut Units, part: &Part<'_>) {
    let Some(unit) = units.take(part.data) else { return };
    if let Some(stream) = unit.stream {
        gather.stream(Kind::Video, stream);
    }
    let duration = part.next.and_then(|next| u32::try_from(next - part.time).ok());
    gather.sample(Sample {
        kind: Kind::Video,
        time: part.time,
        delay: i32::try_from(part.shown - part.time).ok().filter(|delay| *delay < 10 * 90_000).unwrap_or(0),
        duration: duration.filter(|ticks| (1..TICKS_PER_S as u32).contains(ticks)).unwrap_or(PICTURE_TICKS),
        key: unit.key,
        data: unit.data,
    });
}

/// Takes frames of ADTS, which may begin in the part before.
fn sound(gather: &mut Gather, rest: &mut Vec<u8>, next: &mut i64, part: &Part<'_>) {
    let begins = rest.len();
    rest.extend_from_slice(part.data);
    let (mut at, mut is_timed) = (0, false);
    while let Some(bytes) = rest.get(at..).filter(|bytes| !bytes.is_empty()) {
        if at >= begins && !std::mem::replace(&mut is_timed, at >= begins) {
            *next = part.time;
        }
        let Some(frame) = aac::frame(bytes) else {
            // The rest of a frame comes with the next part.
            let may_begin = bytes[0] == 0xFF && bytes.get(1).is_none_or(|byte| byte & 0xF6 == 0xF0);
            if may_begin && bytes.len() < 1 << 13 {
                break;
            }
            at += 1;
            continue;
        };
        at += frame.length;
        let duration = rescale(aac::FRAME_SAMPLES.into(), frame.stream.rate, 90_000);
        gather.stream(Kind::Sound, frame.stream);
        gather.sample(sound_sample(*next, duration, frame.data));
        *next += duration;
    }
    rest.drain(..at.min(rest.len()));
}

pub(super) fn sound_sample(time: i64, duration: i64, data: &[u8]) -> Sample {
    let duration = u32::try_from(duration).unwrap_or(0);
    Sample { kind: Kind::Sound, time, delay: 0, duration, key: true, data: Bytes::copy_from_slice(data) }
}

/// Whether all of a part has come whose length is said.
fn is_whole(part: &[u8]) -> bool {
    let length = part.get(4..6).map_or(0, |length| usize::from(u16::from_be_bytes([length[0], length[1]])));
    length > 0 && part.len() >= 6 + length
}

/// When a part is shown, when it is decoded, and its data.
fn stamps(part: &[u8]) -> Option<(u64, u64, &[u8])> {
    let head = part.first_chunk::<9>().filter(|head| head.starts_with(&[0, 0, 1]))?;
    let stamp = |at: usize| {
        let [a, b, c, d, e] = part.get(at..)?.first_chunk::<5>()?.map(u64::from);
        Some((a >> 1 & 7) << 30 | b << 22 | (c >> 1) << 15 | d << 7 | e >> 1)
    };
    let shown = if head[7] & 0x80 == 0 { return None } else { stamp(9)? };
    let decoded = if head[7] & 0x40 == 0 { shown } else { stamp(14)? };
    let length = usize::from(u16::from_be_bytes([head[4], head[5]]));
    let end = if length == 0 { part.len() } else { part.len().min(6 + length) };
    Some((shown, decoded, part.get(9 + usize::from(head[8])..end)?))
}

/// What of video is H.264 or H.265.
impl Entry<'_> {
    fn codec(&self) -> Option<nal::Codec> {
        match psi::video(self.stream_type, self.descriptors)? {
            psi::Video::Nal(codec) => Some(codec),
            _ => None,
        }
    }
}
