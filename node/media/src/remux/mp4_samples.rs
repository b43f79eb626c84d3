//! The times and offsets of MP4 samples, from a file's index (ISO/IEC 14496-12, 8.6 and 8.7) or from fragments (8.8).

use bytes::Bytes;

use super::{
    super::{
        fields::{u16_at, u32_at, u64_at},
        mp4::{NON_SYNC, boxes, child},
    },
    Kind, Sample, rescale,
};

/// Maximum number of samples in a fragment, and in a track's index. The index limit equals three days at 60 pictures a
/// second.
const FRAGMENT_SAMPLES_MAX: usize = 1 << 16;
const INDEX_SAMPLES_MAX: u32 = 1 << 24;

/// A sample's metadata and the location of its data.
#[derive(Debug, Clone)]
pub(super) struct SampleLocation {
    /// The index of the sample's track in the reader.
    pub(super) track: usize,
    pub(super) sample: Sample,
    pub(super) offset: u64,
    pub(super) length: usize,
}

/// The clock of a track.
#[derive(Debug)]
pub(super) struct Timing {
    /// Time units per second.
    pub(super) scale: u32,
    /// The time offset from the edit list, in ticks.
    pub(super) shift: i64,
    /// The default duration, size and flags of samples.
    pub(super) defaults: [u32; 3],
    /// The decoding time of the next sample, in units of `scale`.
    pub(super) next: i64,
    /// The amount subtracted from decoding times so that no composition offset is negative, in ticks.
    pub(super) lead: i32,
}

impl Timing {
    /// Builds the next sample, without data, and advances the clock. `duration` and `delay` are in units of `scale`.
    fn sample(&mut self, duration: u32, delay: i32, key: bool) -> Sample {
        let ticks = |time: i64| rescale(time, self.scale, 90_000);
        let (time, end) = (self.next, self.next.saturating_add(duration.into()));
        let sample = Sample {
            kind: Kind::Video,
            time: ticks(time).saturating_add(self.shift),
            delay: i32::try_from(ticks(delay.into())).unwrap_or(0),
            duration: u32::try_from(ticks(end).saturating_sub(ticks(time))).unwrap_or(0),
            key,
            data: Bytes::new(),
        };
        self.next = end;
        sample
    }

    /// Shifts decoding times earlier until no composition offset is negative. CMAF allows negative offsets, MPEG-TS
    /// does not.
    pub(super) fn keep_delays_positive(&mut self, places: &mut [SampleLocation]) {
        self.lead = places.iter().map(|place| place.sample.delay.saturating_neg()).fold(self.lead, i32::max);
        for SampleLocation { sample, .. } in places {
            (sample.time, sample.delay) =
                (sample.time.saturating_sub(self.lead.into()), sample.delay.saturating_add(self.lead));
        }
    }
}

/// A cursor in the sample tables of a track. It holds the tables and nothing per sample.
#[derive(Debug)]
pub(super) struct Index {
    count: u32,
    /// `Ok`: the size that all samples share. `Err`: the width of each entry in `sizes`, in bits.
    size: Result<u32, u8>,
    sizes: Bytes,
    durations: Runs,
    delays: Runs,
    /// The numbers of the remaining sync samples. `None` if every sample is a sync sample.
    keys: Option<Bytes>,
    /// The remaining entries of the sample-to-chunk table. `chunks` is (table of chunk offsets, bytes per offset).
    chunk_runs: Bytes,
    chunks: (Bytes, usize),
    /// The numbers of samples and of chunks read so far.
    taken: u32,
    chunk: u32,
    /// The samples per chunk, the samples left in this chunk, and the offset of the next sample.
    per_chunk: u32,
    left: u32,
    offset: u64,
}

/// A run-length encoded table: each entry is a count and a value.
#[derive(Debug)]
struct Runs {
    entries: Bytes,
    taken: u32,
}

impl Runs {
    fn next(&mut self) -> Option<u32> {
        while self.taken >= u32_at(&self.entries, 0)? {
            self.entries.get(..8)?;
            (self.entries, self.taken) = (self.entries.slice(8..), 0);
        }
        self.taken += 1;
        u32_at(&self.entries, 4)
    }
}

impl Index {
    /// The cursor at the first sample of `stbl`, which is a part of `moov`.
    pub(super) fn read(moov: &Bytes, stbl: &[u8], timing: &mut Timing) -> Option<Self> {
        let table = |kind, head_bytes: usize| Some(moov.slice_ref(child(stbl, kind)?.get(head_bytes..)?));
        let runs = |kind| Runs { entries: table(kind, 8).unwrap_or_default(), taken: 0 };
        let (sizes, size) = match table(b"stsz", 4) {
            Some(sizes) => (sizes.clone(), u32_at(&sizes, 0).filter(|size| *size > 0).ok_or(32)),
            None => table(b"stz2", 4).and_then(|sizes| Some((sizes.clone(), Err(*sizes.get(3)?))))?,
        };
        let delays = runs(b"ctts");
        let lowest = delays
            .entries
            .as_chunks::<8>()
            .0
            .iter()
            .filter_map(|entry| u32_at(entry, 4))
            .map(|delay| delay as i32)
            .min();
        timing.lead = i32::try_from(-rescale(lowest.unwrap_or(0).min(0).into(), timing.scale, 90_000)).unwrap_or(0);
        Some(Self {
            count: u32_at(&sizes, 4)?.min(INDEX_SAMPLES_MAX),
            size,
            sizes: sizes.slice(8..),
            durations: runs(b"stts"),
            delays,
            keys: table(b"stss", 8),
            chunk_runs: table(b"stsc", 8)?,
            chunks: table(b"stco", 8).map(|table| (table, 4)).or_else(|| Some((table(b"co64", 8)?, 8)))?,
            taken: 0,
            chunk: 0,
            per_chunk: 0,
            left: 0,
            offset: 0,
        })
    }

    /// The next sample. `None` at the end, or if the tables are malformed.
    pub(super) fn next(&mut self, timing: &mut Timing) -> Option<SampleLocation> {
        let at = (self.taken < self.count).then_some(self.taken as usize)?;
        while self.left == 0 {
            let (chunks, width) = &self.chunks;
            let at = (self.chunk as usize).checked_mul(*width)?;
            self.offset = if *width == 4 { u32_at(chunks, at)?.into() } else { u64_at(chunks, at)? };
            self.chunk += 1;
            while self.chunk_runs.len() >= 12 && u32_at(&self.chunk_runs, 0)? <= self.chunk {
                (self.per_chunk, self.chunk_runs) = (u32_at(&self.chunk_runs, 4)?, self.chunk_runs.slice(12..));
            }
            self.left = self.per_chunk;
        }
        let length = match self.size {
            Ok(size) => size,
            Err(32) => u32_at(&self.sizes, 4 * at)?,
            Err(16) => u16_at(&self.sizes, 2 * at)?.into(),
            Err(8) => (*self.sizes.get(at)?).into(),
            Err(_) => (self.sizes.get(at / 2)? >> if at % 2 == 0 { 4 } else { 0 } & 0xF).into(),
        };
        (self.taken, self.left) = (self.taken + 1, self.left - 1);
        let key = self.keys.as_mut().is_none_or(|keys| {
            let is_key = u32_at(keys, 0).is_some_and(|number| number <= self.taken);
            *keys = keys.slice(if is_key { 4 } else { 0 }..);
            is_key
        });
        let sample = timing.sample(self.durations.next()?, self.delays.next().unwrap_or(0) as i32, key);
        let mut place = [SampleLocation { track: 0, sample, offset: self.offset, length: length as usize }];
        self.offset = self.offset.checked_add(length.into())?;
        timing.keep_delays_positive(&mut place);
        place.into_iter().next()
    }
}

/// One track's part of a fragment (`traf`).
pub(super) struct Fragment<'a> {
    pub(super) track: usize,
    pub(super) traf: &'a [u8],
    pub(super) tfhd: &'a [u8],
    /// The offset of `moof`.
    pub(super) offset: u64,
}

impl Fragment<'_> {
    /// Whether the data offsets count from the beginning of the file.
    pub(super) fn is_absolute(&self) -> bool {
        u32_at(self.tfhd, 0).is_some_and(|options| options & 1 == 1)
    }

    /// Appends the samples to `places`. `None` if the boxes are malformed. On entry, `end` is the end offset of the previous
    /// track's data. On return, it is the end offset of this track's data.
    pub(super) fn read(&self, timing: &mut Timing, end: &mut u64, places: &mut Vec<SampleLocation>) -> Option<()> {
        let options = u32_at(self.tfhd, 0)?;
        let mut at = if self.is_absolute() { 16 } else { 8 };
        let [_, duration, size, flags] = [0x02, 0x08, 0x10, 0x20].map(|bit| {
            let present = options & bit != 0;
            at += if present { 4 } else { 0 };
            u32_at(self.tfhd, at - 4).filter(|_| present)
        });
        let known = timing.defaults;
        let defaults = [duration.unwrap_or(known[0]), size.unwrap_or(known[1]), flags.unwrap_or(known[2])];
        if self.is_absolute() {
            *end = u64_at(self.tfhd, 8)?;
        } else if options & 0x02_0000 != 0 {
            *end = self.offset;
        }
        if let Some(tfdt) = child(self.traf, b"tfdt") {
            timing.next = if tfdt.first() == Some(&0) { u32_at(tfdt, 4)?.into() } else { u64_at(tfdt, 4)? as i64 };
        }
        let base = *end;
        for (_, trun) in boxes(self.traf).filter(|(kind, _)| kind == b"trun") {
            let (options, count) = (u32_at(trun, 0)?, u32_at(trun, 4)?);
            let mut at = 8;
            let mut field = |bit: u32| {
                let present = options & bit != 0;
                at += if present { 4 } else { 0 };
                if present { u32_at(trun, at - 4).map(Some) } else { Some(None) }
            };
            if let Some(offset) = field(0x01)? {
                *end = base.checked_add_signed(i64::from(offset as i32))?;
            }
            let mut first_flags = field(0x04)?;
            for _ in 0..count {
                if places.len() >= FRAGMENT_SAMPLES_MAX {
                    return None;
                }
                let duration = field(0x100)?.unwrap_or(defaults[0]);
                let length = field(0x200)?.unwrap_or(defaults[1]);
                let flags = first_flags.take().or(field(0x400)?).unwrap_or(defaults[2]);
                let sample = timing.sample(duration, field(0x800)?.unwrap_or(0) as i32, flags & NON_SYNC == 0);
                places.push(SampleLocation { track: self.track, sample, offset: *end, length: length as usize });
                *end = end.checked_add(length.into())?;
            }
        }
        Some(())
    }
}
