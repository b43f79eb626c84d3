//! The tracks in the header of MP4 (ISO/IEC 14496-12, 8.3 to 8.5).

use bytes::Bytes;

use super::{
    super::{
        fields::{u16_at, u32_at, u64_at},
        mp4::{boxes, child},
        nal,
    },
    Codec, Kind, Sample, Stream, aac,
    event_queue::EventQueue,
    geometry::Geometry,
    mp4_samples::{Index, SampleLocation, Timing},
    mpeg_audio::is_mpeg_audio,
    opus,
    pictures::Pictures,
    rescale,
};

/// A track, and the reader of its samples.
#[derive(Debug)]
pub(super) struct Track {
    id: u32,
    coding: Coding,
    pub(super) timing: Timing,
    pub(super) geometry: Geometry,
    /// The next sample in the `moov` index, and the cursor for the samples that follow.
    index: Option<(SampleLocation, Index)>,
}

#[derive(Debug)]
enum Coding {
    /// H.264 or H.265 with its configuration record.
    Nal(Box<Pictures>, Bytes),
    /// Samples that are passed through unchanged.
    Plain(Kind, Stream),
    Encrypted,
    Ignored,
}

impl Track {
    /// The track that `trak`, a part of `moov`, describes.
    pub(super) fn read(moov: &Bytes, trak: &[u8]) -> Option<Self> {
        let (tkhd, mdia) = (child(trak, b"tkhd")?, child(trak, b"mdia")?);
        let id = versioned_field(tkhd, 12, 20)?;
        let scale = versioned_field(child(mdia, b"mdhd")?, 12, 20).filter(|scale| *scale > 0)?;
        let movie_scale = child(moov, b"mvhd").and_then(|mvhd| versioned_field(mvhd, 12, 20)).unwrap_or(1000);
        let edits = child(trak, b"edts").and_then(|edts| child(edts, b"elst"));
        let mut extends = child(moov, b"mvex").into_iter().flat_map(boxes);
        let trex = extends.find(|(kind, trex)| kind == b"trex" && u32_at(trex, 4) == Some(id));
        let mut timing = Timing {
            scale,
            shift: edits.map_or(0, |elst| edit_shift(elst, scale, movie_scale)),
            defaults: [12, 16, 20].map(|at| trex.and_then(|(_, trex)| u32_at(trex, at)).unwrap_or(0)),
            next: 0,
            lead: 0,
        };
        let stbl = child(child(mdia, b"minf")?, b"stbl")?;
        let entries = moov.slice_ref(child(stbl, b"stsd")?.get(8..)?);
        let matrix = [0, 4, 8, 12, 16].map(|at| versioned_field(tkhd, 40 + at, 52 + at).unwrap_or(0) as i32);
        let mut geometry = Geometry { turns: Geometry::turns_of(matrix), aspect: None };
        let coding = match child(mdia, b"hdlr")?.get(8..12)? {
            b"vide" => Coding::read(Kind::Video, &entries, &mut geometry),
            b"soun" => Coding::read(Kind::Sound, &entries, &mut geometry),
            _ => None,
        };
        let index = Index::read(moov, stbl, &mut timing)
            .filter(|_| matches!(coding, Some(Coding::Nal(..) | Coding::Plain(..))));
        let index = index.and_then(|mut index| Some((index.next(&mut timing)?, index)));
        Some(Self { id, coding: coding.unwrap_or(Coding::Ignored), timing, geometry, index })
    }

    /// The kind of the track's samples. `None` if they are ignored.
    pub(super) const fn kind(&self) -> Option<Kind> {
        match self.coding {
            Coding::Nal(..) => Some(Kind::Video),
            Coding::Plain(kind, _) => Some(kind),
            Coding::Encrypted | Coding::Ignored => None,
        }
    }

    /// The track's rank among several of its kind. A lower rank means a more widely supported codec.
    pub(super) fn rank(&self) -> u8 {
        match &self.coding {
            Coding::Plain(_, stream) if !stream.fits_ts() => 2,
            Coding::Plain(_, stream) if stream.codec == Codec::Other && !is_mpeg_audio(stream) => 1,
            _ => 0,
        }
    }

    /// Whether the box `tfhd` refers to this track.
    pub(super) fn matches_tfhd(&self, tfhd: &[u8]) -> bool {
        u32_at(tfhd, 4) == Some(self.id)
    }

    /// Ignores the track's samples from now on.
    pub(super) fn ignore(&mut self) {
        (self.coding, self.index) = (Coding::Ignored, None);
    }

    /// Announces the track's stream to `queue`.
    pub(super) fn announce_stream(&mut self, queue: &mut EventQueue) {
        match &mut self.coding {
            Coding::Nal(pictures, record) => {
                // Even without a usable record, the samples may carry their own parameter sets.
                pictures.configure(queue, record);
            }
            Coding::Plain(kind, stream) => queue.set_stream(*kind, stream.clone()),
            Coding::Encrypted => queue.leave_out("an encrypted track"),
            Coding::Ignored => {}
        }
    }

    /// The next sample in the header's index.
    pub(super) fn peek_indexed(&self) -> Option<&SampleLocation> {
        self.index.as_ref().map(|(place, _)| place)
    }

    /// Removes the next indexed sample, and returns it with its `track` field set.
    pub(super) fn take_indexed(&mut self, track: usize) -> Option<SampleLocation> {
        let (place, mut index) = self.index.take()?;
        self.index = index.next(&mut self.timing).map(|next| (next, index));
        Some(SampleLocation { track, ..place })
    }

    /// Drops the rest of the `moov` index, whose data will not arrive.
    pub(super) fn drop_index(&mut self) {
        self.index = None;
    }

    /// Reports a gap before the next sample.
    pub(super) fn handle_loss(&mut self) {
        self.drop_index();
        if let Coding::Nal(pictures, _) = &mut self.coding {
            pictures.handle_loss();
        }
    }

    /// Passes a complete sample on to `queue`, unless the sample is empty or the track is ignored.
    pub(super) fn emit_sample(&mut self, queue: &mut EventQueue, sample: Sample) {
        match &mut self.coding {
            _ if sample.data.is_empty() => {}
            Coding::Nal(pictures, _) => pictures.sample(queue, &sample),
            Coding::Plain(kind, _) => {
                queue.push_sample(Sample { kind: *kind, key: sample.key || *kind == Kind::Sound, ..sample })
            }
            Coding::Encrypted | Coding::Ignored => {}
        }
    }
}

impl Coding {
    /// The codec of the first sample entry. Stores its aspect ratio in `geometry`.
    fn read(kind: Kind, entries: &Bytes, geometry: &mut Geometry) -> Option<Self> {
        let (name, content) = boxes(entries).next()?;
        let head_bytes = match kind {
            Kind::Video => 78,
            // QuickTime's versions 1 and 2 of the audio sample entry are longer.
            Kind::Sound => 28 + [0, 16, 36].get(usize::from(u16_at(content, 8)?)).copied().unwrap_or(0),
        };
        let inner = content.get(head_bytes..).unwrap_or_default();
        let config = |kind| {
            child(inner, kind).or_else(|| child(child(inner, b"wave")?, kind)).map(|found| entries.slice_ref(found))
        };
        geometry.aspect = child(inner, b"pasp").and_then(|pasp| u32_at(pasp, 0).zip(u32_at(pasp, 4)));
        let video = |codec, record| config(record).map(|record| Self::Nal(Box::new(Pictures::new(codec)), record));
        let sound = |stream: Option<Stream>| stream.map(|stream| Self::Plain(Kind::Sound, stream));
        let known = match &name {
            b"avc1" | b"avc3" => video(nal::Codec::H264, b"avcC"),
            b"hvc1" | b"hev1" => video(nal::Codec::H265, b"hvcC"),
            b"mp4a" => sound(config(b"esds").and_then(|esds| aac::from_config(decoder_config(&esds)?))),
            b"Opus" => sound(config(b"dOps").map(opus::from_config)),
            b"encv" | b"enca" => Some(Self::Encrypted),
            _ => None,
        };
        known.or_else(|| {
            let is_video = kind == Kind::Video;
            let stream = Stream {
                codec: Codec::Other,
                config: entries.slice(..content.len() + 8),
                size: if is_video { (u16_at(content, 24)?, u16_at(content, 26)?) } else { (0, 0) },
                rate: if is_video { 0 } else { u32::from(u16_at(content, 24)?).max(1) },
                channels: if is_video { 0 } else { u16_at(content, 16)? },
            };
            Some(Self::Plain(kind, stream))
        })
    }
}

/// Reads a field at offset `short` in a box of version 0, or at `long` in version 1.
fn versioned_field(content: &[u8], short: usize, long: usize) -> Option<u32> {
    u32_at(content, if content.first() == Some(&0) { short } else { long })
}

/// The time shift of an edit list, in ticks. An empty edit delays the track; the first other edit trims its beginning.
fn edit_shift(elst: &[u8], scale: u32, movie_scale: u32) -> i64 {
    let is_long = elst.first() == Some(&1);
    let mut shift = 0i64;
    for edit in elst.get(8..).unwrap_or_default().chunks_exact(if is_long { 20 } else { 12 }).take(4) {
        let (duration, begin) = if is_long {
            (u64_at(edit, 0).unwrap_or(0) as i64, u64_at(edit, 8).unwrap_or(0) as i64)
        } else {
            (u32_at(edit, 0).unwrap_or(0).into(), i64::from(u32_at(edit, 4).unwrap_or(0) as i32))
        };
        if begin >= 0 {
            return shift.saturating_sub(rescale(begin, scale, 90_000));
        }
        shift = rescale(duration, movie_scale, 90_000);
    }
    shift
}

/// The AAC configuration in an `esds` box. `None` if the box describes another codec.
fn decoder_config(esds: &Bytes) -> Option<Bytes> {
    let is_aac = matches!(descriptor(esds, 4)?.first(), Some(0x40 | 0x66..=0x68));
    descriptor(esds, 5).filter(|_| is_aac).map(|config| esds.slice_ref(config))
}

/// The body, possibly truncated, of the descriptor with tag `wanted` (ISO/IEC 14496-1, 7.2.6).
pub(super) fn descriptor(esds: &[u8], wanted: u8) -> Option<&[u8]> {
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
            _ if *tag == wanted => return Some(&rest[..length.min(rest.len())]),
            3 => {
                let options = *rest.get(2)?;
                let name = if options & 0x40 != 0 { 1 + usize::from(*rest.get(3)?) } else { 0 };
                rest.get(
                    3 + if options & 0x80 != 0 { 2 } else { 0 } + name + if options & 0x20 != 0 { 2 } else { 0 }..,
                )?
            }
            4 => rest.get(13..)?,
            _ => rest.get(length..)?,
        };
    }
}
