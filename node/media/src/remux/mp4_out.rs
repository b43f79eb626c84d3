//! Writes fragmented MP4 (ISO/IEC 14496-12).

use bytes::BufMut;

use super::{Codec, Kind, Sample, Stream, Streams, geometry::Geometry, nals, rescale};

/// The time scale of the video track and of the movie.
const SCALE: u32 = 90_000;
/// A gap or overlap between audio packets is removed as a rounding error if it is at most one second divided by this value.
const JOIN_TOLERANCE_DIVISOR: u32 = 50;
/// The sample flags of a sync sample, and of any other sample.
const SYNC: u32 = 0x0200_0000;
const NON_SYNC: u32 = 0x0101_0000;

/// Writes streams as fragmented MP4: a header, then fragments, each with some samples.
#[derive(Debug)]
pub struct Mp4Writer {
    streams: Streams,
    sequence: u32,
    /// The start and end time of the last audio packet, in audio samples.
    last_sound: Option<(i64, i64)>,
    /// Parameter sets to prepend to each key frame after the streams have changed. Some players ignore a second header.
    sets: Vec<u8>,
    pub(crate) geometry: Geometry,
}

impl Mp4Writer {
    /// Whether there is video among the streams.
    #[must_use]
    pub const fn has_video(&self) -> bool {
        self.streams.video.is_some()
    }

    /// A writer of these streams.
    #[must_use]
    pub const fn new(streams: Streams) -> Self {
        Self { streams, sequence: 0, last_sound: None, sets: Vec::new(), geometry: Geometry { turns: 0, aspect: None } }
    }

    /// Changes the streams. The following fragments need a new header.
    pub fn change(&mut self, streams: Streams) {
        let sets = streams.video.as_ref().map(nals::sets_with_lengths).unwrap_or_default();
        *self = Self { sequence: self.sequence, sets, ..Self::new(streams) };
    }

    /// Puts the parameter sets of `streams` before each following key frame.
    pub(super) fn carry_sets(&mut self, streams: &Streams) {
        self.sets = streams.video.as_ref().map(nals::sets_with_lengths).unwrap_or_default();
    }

    /// The initialization segment, which precedes all fragments.
    #[must_use]
    pub fn header(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_box(&mut out, b"ftyp", |out| out.put_slice(b"iso5\0\0\x02\0iso5iso6mp41"));
        put_box(&mut out, b"moov", |out| {
            put_full(out, b"mvhd", 0, 0, |out| {
                [0, 0, SCALE, 0, 0x1_0000].into_iter().for_each(|field| out.put_u32(field));
                // The volume.
                out.put_u16(0x0100);
                out.put_bytes(0, 10);
                Geometry::default().matrix().into_iter().for_each(|field| out.put_i32(field));
                out.put_bytes(0, 24);
                out.put_u32(3);
            });
            for (kind, stream) in self.tracks() {
                put_box(out, b"trak", |out| put_track(out, kind, stream, self.geometry));
            }
            put_box(out, b"mvex", |out| {
                for (kind, _) in self.tracks() {
                    put_full(out, b"trex", 0, 0, |out| {
                        [track_id(kind), 1, 0, 0, 0].into_iter().for_each(|field| out.put_u32(field));
                    });
                }
            });
        });
        out
    }

    /// Writes a fragment. `samples` must be in order within each stream. Samples of unknown streams are dropped.
    #[must_use]
    pub fn fragment(&mut self, samples: &[Sample]) -> Vec<u8> {
        let runs: Vec<(Kind, u32, Vec<&Sample>)> = self
            .tracks()
            .map(|(kind, stream)| {
                let samples = samples.iter().filter(|sample| sample.kind == kind && sample.time >= 0).collect();
                (kind, scale(stream), samples)
            })
            .filter(|(_, _, samples): &(_, _, Vec<_>)| !samples.is_empty())
            .collect();
        if runs.is_empty() {
            return Vec::new();
        }
        self.sequence = self.sequence.wrapping_add(1);
        let data_bytes: usize = runs.iter().flat_map(|(_, _, samples)| samples).map(|sample| sample.data.len()).sum();
        let mut out = Vec::with_capacity(data_bytes + 200 + 16 * samples.len());
        // The positions of the runs' data offset fields in `out`. They are filled in below.
        let mut offsets = Vec::new();
        let before = |sample: &Sample| if sample.kind == Kind::Video && sample.key { &self.sets[..] } else { &[] };
        put_box(&mut out, b"moof", |out| {
            put_full(out, b"mfhd", 0, 0, |out| out.put_u32(self.sequence));
            for (kind, scale, samples) in &runs {
                put_box(out, b"traf", |out| {
                    // Data offsets are relative to the beginning of this fragment.
                    put_full(out, b"tfhd", 0, 0x02_0000, |out| out.put_u32(track_id(*kind)));
                    let spans = spans(samples, *scale, &mut self.last_sound);
                    put_full(out, b"tfdt", 1, 0, |out| out.put_i64(spans[0].0));
                    put_full(out, b"trun", 1, 0xF01, |out| {
                        out.put_u32(samples.len() as u32);
                        offsets.push(out.len());
                        out.put_u32(0);
                        for (sample, (begin, end)) in samples.iter().zip(spans) {
                            out.put_u32(u32::try_from(end - begin).unwrap_or(u32::MAX));
                            out.put_u32((before(sample).len() + sample.data.len()) as u32);
                            out.put_u32(if sample.key { SYNC } else { NON_SYNC });
                            out.put_i32(rescale(sample.delay.into(), SCALE, *scale) as i32);
                        }
                    });
                });
            }
        });
        let mut at = out.len() + 8;
        for ((_, _, samples), offset) in runs.iter().zip(offsets) {
            out[offset..offset + 4].copy_from_slice(&(at as u32).to_be_bytes());
            at += samples.iter().map(|sample| before(sample).len() + sample.data.len()).sum::<usize>();
        }
        put_box(&mut out, b"mdat", |out| {
            for sample in runs.iter().flat_map(|(_, _, samples)| samples) {
                out.put_slice(before(sample));
                out.put_slice(&sample.data);
            }
        });
        out
    }

    fn tracks(&self) -> impl Iterator<Item = (Kind, &Stream)> {
        [Kind::Video, Kind::Sound].into_iter().filter_map(|kind| Some((kind, self.streams.of(kind)?)))
    }
}

/// The start and end of each sample of a run, in the track's time scale. Each sample lasts until the next one.
fn spans(samples: &[&Sample], scale: u32, last_sound: &mut Option<(i64, i64)>) -> Vec<(i64, i64)> {
    let near = i64::from(scale / JOIN_TOLERANCE_DIVISOR);
    let mut spans: Vec<(i64, i64)> = Vec::with_capacity(samples.len());
    for sample in samples {
        let mut begin = rescale(sample.time, SCALE, scale);
        match last_sound.filter(|_| sample.kind == Kind::Sound) {
            Some((_, end)) if end.abs_diff(begin) <= near as u64 => begin = end,
            Some((last, _)) if last.abs_diff(begin) <= near as u64 => begin = begin.max(last.saturating_add(1)),
            _ => {}
        }
        if let Some((last, end)) = spans.last_mut() {
            begin = begin.max(last.saturating_add(1));
            *end = begin;
        }
        let span = (begin, begin.saturating_add(rescale(sample.duration.into(), SCALE, scale)));
        spans.push(span);
        if sample.kind == Kind::Sound {
            *last_sound = Some(span);
        }
    }
    spans
}

const fn track_id(kind: Kind) -> u32 {
    kind as u32 + 1
}

const fn scale(stream: &Stream) -> u32 {
    if stream.rate == 0 { SCALE } else { stream.rate }
}

fn put_track(out: &mut Vec<u8>, kind: Kind, stream: &Stream, geometry: Geometry) {
    let is_video = matches!(kind, Kind::Video);
    let geometry = if is_video { geometry } else { Geometry::default() };
    let aspect = geometry.aspect_of(stream);
    put_full(out, b"tkhd", 0, 3, |out| {
        [0, 0, track_id(kind), 0, 0, 0, 0, 0].into_iter().for_each(|field| out.put_u32(field));
        out.put_u16(if is_video { 0 } else { 0x0100 });
        out.put_u16(0);
        geometry.matrix().into_iter().for_each(|field| out.put_i32(field));
        let (across, down) = aspect.unwrap_or((1, 1));
        let width = u64::from(stream.size.0) * u64::from(across) / u64::from(down);
        out.put_u32(u32::from(u16::try_from(width).unwrap_or(stream.size.0)) << 16);
        out.put_u32(u32::from(stream.size.1) << 16);
    });
    put_box(out, b"mdia", |out| {
        put_full(out, b"mdhd", 0, 0, |out| {
            [0, 0, scale(stream), 0, 0x55C4_0000].into_iter().for_each(|field| out.put_u32(field));
        });
        put_full(out, b"hdlr", 0, 0, |out| {
            out.put_u32(0);
            out.put_slice(if is_video { b"vide" } else { b"soun" });
            out.put_bytes(0, 13);
        });
        put_box(out, b"minf", |out| {
            match kind {
                Kind::Video => put_full(out, b"vmhd", 0, 1, |out| out.put_bytes(0, 8)),
                Kind::Sound => put_full(out, b"smhd", 0, 0, |out| out.put_bytes(0, 4)),
            }
            put_box(out, b"dinf", |out| {
                put_full(out, b"dref", 0, 0, |out| {
                    out.put_u32(1);
                    put_full(out, b"url ", 0, 1, |_| {});
                });
            });
            put_box(out, b"stbl", |out| {
                put_full(out, b"stsd", 0, 0, |out| {
                    out.put_u32(1);
                    put_entry(out, stream, aspect);
                });
                // The samples are in the fragments.
                put_full(out, b"stts", 0, 0, |out| out.put_u32(0));
                put_full(out, b"stsc", 0, 0, |out| out.put_u32(0));
                put_full(out, b"stsz", 0, 0, |out| out.put_u64(0));
                put_full(out, b"stco", 0, 0, |out| out.put_u32(0));
            });
        });
    });
}

fn put_entry(out: &mut Vec<u8>, stream: &Stream, aspect: Option<(u32, u32)>) {
    let (entry, config) = match stream.codec {
        Codec::H264 => (b"avc1", b"avcC"),
        Codec::H265 => (b"hvc1", b"hvcC"),
        Codec::Aac => (b"mp4a", b"esds"),
        Codec::Opus => (b"Opus", b"dOps"),
        Codec::Other => return out.put_slice(&stream.config),
    };
    put_box(out, entry, |out| {
        out.put_bytes(0, 6);
        out.put_u16(1);
        if stream.rate == 0 {
            out.put_bytes(0, 16);
            out.put_u16(stream.size.0);
            out.put_u16(stream.size.1);
            // 72 dpi, one frame per sample, no encoder name, 24-bit colour.
            [0x0048_0000, 0x0048_0000, 0].into_iter().for_each(|field| out.put_u32(field));
            out.put_u16(1);
            out.put_bytes(0, 32);
            out.put_u32(0x0018_FFFF);
        } else {
            out.put_bytes(0, 8);
            out.put_u16(stream.channels);
            out.put_u16(16);
            out.put_u32(0);
            out.put_u32(if stream.rate <= 0xFFFF { stream.rate << 16 } else { 0 });
        }
        match stream.codec {
            Codec::Aac => put_full(out, config, 0, 0, |out| put_descriptors(out, &stream.config)),
            _ => put_box(out, config, |out| out.put_slice(&stream.config)),
        }
        if let Some((across, down)) = aspect {
            put_box(out, b"pasp", |out| [across, down].into_iter().for_each(|field| out.put_u32(field)));
        }
    });
}

/// Writes the descriptors that wrap an AAC configuration (ISO/IEC 14496-1, 7.2.6).
fn put_descriptors(out: &mut Vec<u8>, config: &[u8]) {
    let length = config.len().min(100) as u8;
    out.put_slice(&[3, 23 + length, 0, 0, 0]);
    // Object type AAC, stream type audio; the buffer size and the bit rates are 0.
    out.put_slice(&[4, 15 + length, 0x40, 0x15]);
    out.put_bytes(0, 11);
    out.put_slice(&[5, length]);
    out.put_slice(&config[..length.into()]);
    out.put_slice(&[6, 1, 2]);
}

/// An audio stream of [`Codec::Other`] with the sample entry `name`. `children` writes the entry's child boxes.
pub(super) fn sound_stream(name: &[u8; 4], rate: u32, channels: u16, children: impl FnOnce(&mut Vec<u8>)) -> Stream {
    let mut entry = Vec::new();
    put_box(&mut entry, name, |out| {
        [0, 1, 0, 0, u32::from(channels) << 16 | 16, 0, rate << 16].into_iter().for_each(|field| out.put_u32(field));
        children(out);
    });
    Stream { codec: Codec::Other, config: entry.into(), size: (0, 0), rate, channels }
}

pub(super) fn put_box(out: &mut Vec<u8>, kind: &[u8; 4], content: impl FnOnce(&mut Vec<u8>)) {
    let begin = out.len();
    out.put_u32(0);
    out.put_slice(kind);
    content(out);
    let length = (out.len() - begin) as u32;
    out[begin..begin + 4].copy_from_slice(&length.to_be_bytes());
}

/// Writes a full box: a box that begins with a version and flags.
fn put_full(out: &mut Vec<u8>, kind: &[u8; 4], version: u8, flags: u32, content: impl FnOnce(&mut Vec<u8>)) {
    put_box(out, kind, |out| {
        out.put_u32(u32::from(version) << 24 | flags);
        content(out);
    });
}
