//! Muxing H.264, H.265, AAC, Opus, MPEG audio and AC-3 into MPEG-TS (ISO/IEC 13818-1).

use bytes::{BufMut, Bytes};

use super::{
    super::{
        psi,
        ts::{PACKET_BYTES, SYNC},
    },
    Codec, Kind, Sample, Stream, Streams, aac,
    geometry::Geometry,
    nals, opus,
};

const MAP_PID: u16 = 0x1000;
const VIDEO_PID: u16 = 0x100;
const SOUND_PID: u16 = 0x101;
/// Timestamps are this many ticks ahead of the program clock. That gives players 200 ms of buffer for late data.
const TIMESTAMP_LEAD: i64 = 18_000;
/// Maximum interval between repeats of the tables, in ticks: 500 ms.
const TABLES_INTERVAL: i64 = 45_000;
const HEAD_BYTES: usize = 4;

/// Writes MPEG-TS.
#[derive(Debug)]
pub struct TsWriter {
    streams: Streams,
    /// The continuity counters: PAT, PMT, video, audio.
    counters: [u8; 4],
    /// The time at which the tables were last written, in ticks.
    tables_written_at: Option<i64>,
    /// The version of the program map. Receivers parse a map again only if its version changes.
    version: u8,
    /// The descriptors of the program.
    descriptors: Vec<u8>,
    pub(crate) geometry: Geometry,
}

impl TsWriter {
    /// Whether there is video among the streams.
    #[must_use]
    pub const fn has_video(&self) -> bool {
        self.streams.video.is_some()
    }

    /// A writer for `streams`. Streams that MPEG-TS cannot carry are left out.
    #[must_use]
    pub fn new(mut streams: Streams) -> Self {
        for kind in [Kind::Video, Kind::Sound] {
            streams.of_mut(kind).take_if(|stream| !stream.fits_ts());
        }
        Self {
            streams,
            counters: [0; 4],
            tables_written_at: None,
            version: 0,
            descriptors: Vec::new(),
            geometry: Geometry::default(),
        }
    }

    /// Changes the streams. All following samples must belong to the new streams.
    pub fn change(&mut self, streams: Streams) {
        let descriptors = std::mem::take(&mut self.descriptors);
        *self = Self { counters: self.counters, version: (self.version + 1) % 32, descriptors, ..Self::new(streams) };
    }

    /// Sets the descriptors of the program, of at most 128 bytes.
    pub(super) fn set_descriptors(&mut self, descriptors: &[u8]) {
        if self.descriptors != descriptors {
            self.version = (self.version + u8::from(self.tables_written_at.is_some())) % 32;
            self.descriptors = descriptors.to_vec();
        }
    }

    /// Writes the tables before the next sample, so that a player can start there.
    pub fn begin(&mut self) {
        self.tables_written_at = None;
    }

    /// Writes a sample.
    pub fn write(&mut self, out: &mut Vec<u8>, sample: &Sample) {
        let Some(stream) = self.streams.of(sample.kind).cloned() else { return };
        let is_clock = sample.kind == Kind::Video || self.streams.video.is_none();
        let begins = sample.kind == Kind::Video && sample.key;
        if begins
            || self.tables_written_at.is_none_or(|last| sample.time - last >= TABLES_INTERVAL || sample.time < last)
        {
            self.write_tables(out);
            self.tables_written_at = Some(sample.time);
        }
        let Some((stream_id, data)) = payload(&stream, self.geometry, sample) else { return };
        let (pts, dts) = (sample.time + i64::from(sample.delay.max(0)) + TIMESTAMP_LEAD, sample.time + TIMESTAMP_LEAD);
        let mut part = vec![0, 0, 1, stream_id];
        let head_bytes = if pts == dts { 8 } else { 13 };
        // A picture may be too long for the length field, so video uses 0, which means unbounded.
        let length = if sample.kind == Kind::Video { 0 } else { u16::try_from(data.len() + head_bytes).unwrap_or(0) };
        part.put_u16(length);
        if pts == dts {
            part.extend([0x84, 0x80, 5]);
            part.extend(stamp(2, pts));
        } else {
            part.extend([0x84, 0xC0, 10]);
            part.extend(stamp(3, pts));
            part.extend(stamp(1, dts));
        }
        part.extend(data);
        let clock = is_clock.then_some(sample.time);
        let (pid, counter) = match sample.kind {
            Kind::Video => (VIDEO_PID, &mut self.counters[2]),
            Kind::Sound => (SOUND_PID, &mut self.counters[3]),
        };
        write_packets(out, pid, counter, &part, clock, sample.key && is_clock);
    }

    fn write_tables(&mut self, out: &mut Vec<u8>) {
        let mut association = vec![0, 1];
        association.put_u16(0xE000 | MAP_PID);
        let mut map = Vec::new();
        map.put_u16(0xE000 | if self.streams.video.is_some() { VIDEO_PID } else { SOUND_PID });
        map.put_u16(0xF000 | self.descriptors.len() as u16);
        map.extend(&self.descriptors);
        for (stream, pid) in [(&self.streams.video, VIDEO_PID), (&self.streams.sound, SOUND_PID)] {
            let Some((kind, stream)) = stream.as_ref().and_then(|stream| Some((stream.ts_type()?, stream))) else {
                continue;
            };
            let descriptors = match kind {
                0x06 => [b"\x05\x04Opus\x7F\x02\x80".as_slice(), &[stream.channels as u8]].concat(),
                0x81 => b"\x05\x04AC-3".to_vec(),
                0x87 => b"\x05\x04EAC3".to_vec(),
                _ => Vec::new(),
            };
            map.push(kind);
            map.put_u16(0xE000 | pid);
            map.put_u16(0xF000 | descriptors.len() as u16);
            map.extend(descriptors);
        }
        for (index, pid, table, content) in [(0, 0, psi::PAT, association), (1, MAP_PID, psi::PMT, map)] {
            let mut section = vec![0];
            section.extend(psi::section(table, if pid == 0 { 0 } else { self.version }, &content));
            section.resize(PACKET_BYTES - HEAD_BYTES, 0xFF);
            write_packets(out, pid, &mut self.counters[index], &section, None, false);
        }
    }
}

/// The PES stream id and the PES payload for `sample`.
fn payload(stream: &Stream, geometry: Geometry, sample: &Sample) -> Option<(u8, Bytes)> {
    Some(match stream.codec {
        Codec::H264 | Codec::H265 => {
            (0xE0, nals::with_start_codes(nals::codec(stream)?, &stream.config, geometry, sample).into())
        }
        Codec::Aac => (0xC0, aac::with_head(&stream.config, &sample.data)?.into()),
        Codec::Opus => (0xBD, opus::with_head(&sample.data).into()),
        Codec::Other => (if stream.ts_type()? == 0x03 { 0xC0 } else { 0xBD }, sample.data.clone()),
    })
}

/// Encodes `time` as a 33-bit PES timestamp after the 4-bit prefix `mark`.
pub(super) fn stamp(mark: u8, time: i64) -> [u8; 5] {
    let part = |shift: u32, bits: u32| (time >> shift & ((1 << bits) - 1)) as u16;
    let [high, low] = [part(15, 15) << 1 | 1, part(0, 15) << 1 | 1].map(u16::to_be_bytes);
    [mark << 4 | (part(30, 3) as u8) << 1 | 1, high[0], high[1], low[0], low[1]]
}

fn write_packets(out: &mut Vec<u8>, pid: u16, counter: &mut u8, mut rest: &[u8], clock: Option<i64>, key: bool) {
    let mut begins = true;
    while !rest.is_empty() {
        // The adaptation field: flags, program clock reference, and stuffing as needed.
        let mut adaptation = Vec::new();
        if begins && (clock.is_some() || key) {
            adaptation.push(u8::from(key) << 6 | u8::from(clock.is_some()) << 4);
            if let Some(clock) = clock {
                adaptation.extend(((clock as u64 & ((1 << 33) - 1)) << 15 | 0x7E00).to_be_bytes()[2..].iter());
            }
        }
        let mut room = PACKET_BYTES - HEAD_BYTES - if adaptation.is_empty() { 0 } else { 1 + adaptation.len() };
        let has_adaptation = !adaptation.is_empty() || rest.len() < room;
        if rest.len() < room {
            if adaptation.is_empty() {
                room -= 1; // The length byte of the adaptation field.
                if rest.len() < room {
                    adaptation.push(0);
                    room -= 1;
                }
            }
            adaptation.resize(adaptation.len() + room - rest.len(), 0xFF);
            room = rest.len();
        }
        out.push(SYNC);
        out.put_u16(u16::from(begins) << 14 | pid);
        out.push(u8::from(has_adaptation) << 5 | 0x10 | *counter);
        if has_adaptation {
            out.push(adaptation.len() as u8);
            out.extend(adaptation);
        }
        let (now, later) = rest.split_at(room);
        out.extend_from_slice(now);
        *counter = (*counter + 1) & 0xF;
        (rest, begins) = (later, false);
    }
}
