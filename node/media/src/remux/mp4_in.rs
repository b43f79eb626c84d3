//! Takes the samples out of fragmented MP4 (ISO/IEC 14496-12).

use bytes::{Buf, Bytes, BytesMut};

use super::{
    super::{
        fields::{u16_at, u32_at, u64_at},
        mp4::{Head, NON_SYNC, boxes, child, may_begin},
    },
    Codec, Event, Kind, SAMPLE_BYTES_MAX, Sample, Stream, aac,
    gather::Gather,
    h264, h265, opus, rescale,
};

/// Largest box that is read, in bytes: a fragment with its samples.
const BOX_BYTES_MAX: usize = 2 * SAMPLE_BYTES_MAX;
/// Most samples of a fragment.
const SAMPLES_MAX: usize = 1 << 16;

/// Reads fragmented MP4.
#[derive(Debug, Default)]
pub(super) struct Mp4Reader {
    held: BytesMut,
    /// So many bytes of a box are still to come that is of no interest.
    skip: u64,
    tracks: Vec<Track>,
    /// The samples whose data comes.
    planned: Vec<Planned>,
    /// Where the next box begins, counted from the beginning of the fragment.
    at: u64,
    gather: Gather,
}

#[derive(Debug)]
struct Track {
    id: u32,
    kind: Kind,
    scale: u32,
    /// What is added to times: how the header shifts the track.
    shift: i64,
    /// Duration, size and flags of samples that do not say them.
    defaults: [u32; 3],
    /// When the next sample is decoded, if its fragment does not say so.
    next: i64,
}

/// A sample and where its data lies, counted from the beginning of the fragment.
#[derive(Debug)]
struct Planned {
    sample: Sample,
    begin: u64,
    length: u32,
}

impl Mp4Reader {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.held.extend_from_slice(bytes);
        loop {
            let skip = usize::try_from(self.skip).unwrap_or(usize::MAX).min(self.held.len());
            self.held.advance(skip);
            self.skip -= skip as u64;
            if self.skip > 0 || self.held.len() < Head::BYTES_MAX {
                return;
            }
            let Some(head) = Head::read(&self.held) else {
                // Something is missing: on with the next header or fragment.
                let next = (1..self.held.len()).find(|at| may_begin(&self.held[*at..]));
                self.held.advance(next.unwrap_or(self.held.len()));
                continue;
            };
            let Some(length) = usize::try_from(head.box_bytes).ok().filter(|length| *length <= BOX_BYTES_MAX) else {
                self.skip = head.box_bytes;
                continue;
            };
            if !matches!(&head.kind, b"moov" | b"moof" | b"mdat") {
                (self.skip, self.at) = (head.box_bytes, self.at + head.box_bytes);
                continue;
            }
            if self.held.len() < length {
                return;
            }
            let whole = self.held.split_to(length).freeze();
            let content = whole.slice(head.bytes..);
            match &head.kind {
                b"moov" => self.header(&content),
                b"moof" => {
                    self.at = 0;
                    self.plan(&content);
                }
                _ => self.data(&content, self.at + head.bytes as u64),
            }
            self.at += length as u64;
        }
    }

    pub(super) fn lose(&mut self) {
        (self.held, self.planned, self.skip) = (BytesMut::new(), Vec::new(), 0);
    }

    pub(super) fn next(&mut self) -> Option<Event> {
        self.gather.next()
    }

    fn header(&mut self, moov: &Bytes) {
        let movie_scale = child(moov, b"mvhd").and_then(|mvhd| versioned(mvhd, 12, 20)).unwrap_or(1000);
        let mut tracks: Vec<Track> = Vec::new();
        let mut streams = Vec::new();
        for (_, trak) in boxes(moov).filter(|(kind, _)| kind == b"trak") {
            if let Some((mut track, stream)) = track(trak, movie_scale, moov)
                && !tracks.iter().any(|known| known.kind == track.kind)
            {
                let trex = child(moov, b"mvex").into_iter().flat_map(boxes).filter(|(kind, _)| kind == b"trex");
                if let Some((_, trex)) = { trex }.find(|(_, trex)| u32_at(trex, 4) == Some(track.id)) {
                    track.defaults = [12, 16, 20].map(|at| u32_at(trex, at).unwrap_or_default());
                }
                streams.push((track.kind, stream));
                tracks.push(track);
            }
        }
        self.gather.expect(tracks.iter().map(|track| track.kind).collect());
        streams.into_iter().for_each(|(kind, stream)| self.gather.stream(kind, stream));
        (self.tracks, self.planned) = (tracks, Vec::new());
    }

    /// Finds out which samples a fragment has.
    fn plan(&mut self, moof: &[u8]) {
        self.planned.clear();
        let mut begin = 0;
        for (_, traf) in boxes(moof).filter(|(kind, _)| kind == b"traf") {
            let Some(tfhd) = child(traf, b"tfhd") else { continue };
            let Some(track) = self.tracks.iter_mut().find(|track| Some(track.id) == u32_at(tfhd, 4)) else { continue };
            let _ = plan_track(&mut self.planned, track, traf, tfhd, &mut begin);
        }
        self.planned.sort_by_key(|planned| planned.sample.time);
    }

    /// Takes the data of samples, which begins so far behind the beginning of the fragment.
    fn data(&mut self, data: &Bytes, begin: u64) {
        for Planned { mut sample, begin: at, length } in self.planned.drain(..) {
            let range = at.checked_sub(begin).and_then(|at| usize::try_from(at).ok());
            let range = range.and_then(|at| Some(at..at.checked_add(length as usize)?));
            let Some(range) = range.filter(|range| range.end <= data.len() && !range.is_empty()) else { continue };
            sample.data = data.slice(range);
            self.gather.sample(sample);
        }
    }
}

/// Adds the samples of a track; `None` if its boxes are broken.
fn plan_track(planned: &mut Vec<Planned>, track: &mut Track, traf: &[u8], tfhd: &[u8], begin: &mut u64) -> Option<()> {
    let options = u32_at(tfhd, 0)?;
    let mut at = 8;
    let mut field = |bit: u32, bytes: usize| {
        let present = options & bit != 0;
        at += if present { bytes } else { 0 };
        present.then(|| u32_at(tfhd, at - bytes)).flatten()
    };
    field(0x01, 8);
    field(0x02, 4);
    let [duration, size, flags] = [0x08, 0x10, 0x20].map(|bit| field(bit, 4));
    let defaults =
        [duration.unwrap_or(track.defaults[0]), size.unwrap_or(track.defaults[1]), flags.unwrap_or(track.defaults[2])];
    // Else it begins where the data of the track before ends.
    if options & 0x02_0000 != 0 {
        *begin = 0;
    }
    if let Some(tfdt) = child(traf, b"tfdt") {
        let time = if tfdt.first() == Some(&0) { u32_at(tfdt, 4)?.into() } else { u64_at(tfdt, 4)? };
        track.next = i64::try_from(time).ok()?;
    }
    let base = *begin;
    for (_, trun) in boxes(traf).filter(|(kind, _)| kind == b"trun") {
        let (options, count) = (u32_at(trun, 0)?, u32_at(trun, 4)?);
        let mut at = 8;
        let mut field = |present: bool| {
            at += if present { 4 } else { 0 };
            if present { u32_at(trun, at - 4).map(Some) } else { Some(None) }
        };
        if let Some(offset) = field(options & 0x01 != 0)? {
            *begin = base.checked_add_signed(i64::from(offset as i32))?;
        }
        let mut first_flags = field(options & 0x04 != 0)?;
        for _ in 0..count {
            if planned.len() >= SAMPLES_MAX {
                return None;
            }
            let duration = field(options & 0x100 != 0)?.unwrap_or(defaults[0]);
            let length = field(options & 0x200 != 0)?.unwrap_or(defaults[1]);
            let flags = field(options & 0x400 != 0)?;
            let flags = first_flags.take().or(flags).unwrap_or(defaults[2]);
            let delay = field(options & 0x800 != 0)?.unwrap_or(0) as i32;
            let ticks = |time: i64| rescale(time, track.scale, 90_000);
            let time = ticks(track.next);
            let sample = Sample {
                kind: track.kind,
                time: time.checked_add(track.shift)?,
                delay: ticks(delay.into()) as i32,
                duration: u32::try_from(ticks(track.next.checked_add(duration.into())?) - time).unwrap_or(0),
                key: track.kind == Kind::Sound || flags & NON_SYNC == 0,
                data: Bytes::new(),
            };
            planned.push(Planned { sample, begin: *begin, length });
            *begin = begin.checked_add(length.into())?;
            track.next += i64::from(duration);
        }
    }
    Some(())
}

/// A field whose place depends on the version of its box.
fn versioned(content: &[u8], short: usize, long: usize) -> Option<u32> {
    u32_at(content, if content.first() == Some(&0) { short } else { long })
}

fn track(trak: &[u8], movie_scale: u32, moov: &Bytes) -> Option<(Track, Stream)> {
    let id = versioned(child(trak, b"tkhd")?, 12, 20)?;
    let mdia = child(trak, b"mdia")?;
    let scale = versioned(child(mdia, b"mdhd")?, 12, 20).filter(|scale| *scale > 0)?;
    let kind = match child(mdia, b"hdlr")?.get(8..12)? {
        b"vide" => Kind::Video,
        b"soun" => Kind::Sound,
        _ => return None,
    };
    let stsd = child(child(child(mdia, b"minf")?, b"stbl")?, b"stsd")?;
    let stream = stream(kind, moov.slice_ref(stsd.get(8..)?))?;
    let shift =
        child(trak, b"edts").and_then(|edts| child(edts, b"elst")).map_or(0, |elst| shift(elst, scale, movie_scale));
    Some((Track { id, kind, scale, shift, defaults: [0; 3], next: 0 }, stream))
}

/// How an edit list shifts a track, in ticks: an empty edit makes it later, the first other one cuts its beginning off.
fn shift(elst: &[u8], scale: u32, movie_scale: u32) -> i64 {
    let is_long = elst.first() == Some(&1);
    let mut shift = 0;
    for edit in elst.get(8..).unwrap_or_default().chunks_exact(if is_long { 20 } else { 12 }).take(4) {
        let (duration, begin) = if is_long {
            (u64_at(edit, 0).unwrap_or(0) as i64, u64_at(edit, 8).unwrap_or(0) as i64)
        } else {
            (u32_at(edit, 0).unwrap_or(0).into(), i64::from(u32_at(edit, 4).unwrap_or(0) as i32))
        };
        if begin >= 0 {
            return shift - rescale(begin, scale, 90_000);
        }
        shift = rescale(duration, movie_scale, 90_000);
    }
    shift
}

/// The stream that a sample entry describes.
fn stream(kind: Kind, entries: Bytes) -> Option<Stream> {
    let (name, content) = boxes(&entries).next()?;
    let head_bytes = match kind {
        Kind::Video => 78,
        // What QuickTime adds.
        Kind::Sound => 28 + [0, 16, 36].get(usize::from(u16_at(content, 8)?)).copied().unwrap_or(0),
    };
    let config = |kind| child(content.get(head_bytes..)?, kind).map(|config| entries.slice_ref(config));
    let known = match &name {
        b"avc1" | b"avc3" => config(b"avcC").and_then(h264::from_record),
        b"hvc1" | b"hev1" => config(b"hvcC").and_then(h265::from_record),
        b"mp4a" => config(b"esds").and_then(|esds| aac::from_config(decoder_config(&esds)?)),
        b"Opus" => config(b"dOps").map(opus::from_config),
        _ => None,
    };
    known.or_else(|| {
        let is_video = kind == Kind::Video;
        Some(Stream {
            codec: Codec::Other,
            config: entries.slice(..content.len() + 8),
            size: if is_video { (u16_at(content, 24)?, u16_at(content, 26)?) } else { (0, 0) },
            rate: if is_video { 0 } else { u32::from(u16_at(content, 24)?).max(1) },
            channels: if is_video { 0 } else { u16_at(content, 16)? },
        })
    })
}

/// The configuration of AAC in its descriptors.
fn decoder_config(esds: &Bytes) -> Option<Bytes> {
    let mut rest = esds.get(4..)?;
    loop {
        let (tag, behind) = rest.split_first()?;
        rest = behind;
        let mut length = 0;
        loop {
            let (byte, behind) = rest.split_first()?;
            (length, rest) = (length << 7 | usize::from(byte & 0x7F), behind);
            if byte & 0x80 == 0 || length > esds.len() {
                break;
            }
        }
        rest = match tag {
            3 => {
                let options = *rest.get(2)?;
                let name = if options & 0x40 != 0 { 1 + usize::from(*rest.get(3)?) } else { 0 };
                rest.get(
                    3 + if options & 0x80 != 0 { 2 } else { 0 } + name + if options & 0x20 != 0 { 2 } else { 0 }..,
                )?
            }
            // Other codecs have such descriptors too.
            4 if rest.first() != Some(&0x40) => return None,
            4 => rest.get(13..)?,
            5 => return rest.get(..length).map(|config| esds.slice_ref(config)),
            _ => rest.get(length..)?,
        };
    }
}
