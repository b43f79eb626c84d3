//! Turning H.264 and H.265 from any container into samples.
//!
//! MPEG-TS and RTP give a byte stream with timestamps; MP4 and FLV give whole samples. In both cases the NAL units
//! decide which pictures are key frames, and pictures before the first key frame are dropped.

use bytes::{BufMut, Bytes};

use super::{
    super::nal::{self, Unit},
    Kind, PAUSE_MAX, PICTURE_TICKS, Sample, Stream,
    access_units::{AccessUnit, Splitter, Stamp},
    dts::DtsGenerator,
    event_queue::EventQueue,
    h264::{self, Field},
    h265, nals,
    parameter_sets::ParameterSets,
};

/// The largest plausible composition offset, in ticks: 20 s.
const DELAY_MAX: i64 = 1_800_000;

/// Turns one H.264 or H.265 stream into samples.
#[derive(Debug)]
pub(super) struct Pictures {
    codec: nal::Codec,
    splitter: Splitter,
    sets: ParameterSets,
    /// The size of each NAL unit's length prefix in MP4 and FLV samples, in bytes.
    length_bytes: usize,
    is_announced: bool,
    stage: Stage,
    clock: Clock,
    /// The first field of an interlaced frame, buffered until the second field arrives. MP4 stores both in one sample.
    field: Option<(Field, Sample)>,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    /// No key frame has come since the beginning, or since a gap.
    Waiting,
    /// The first key frame has just come; holds its presentation time. Pictures shown before it may refer to missing ones.
    Leading(i64),
    Running,
}

/// Assigns times to the access units of a byte stream, including those without a timestamp.
#[derive(Debug, Default)]
struct Clock {
    order: DtsGenerator,
    /// Whether the stream has decoding timestamps. If not, they are derived from the order of the pictures.
    has_dts: bool,
    /// The last access unit with a timestamp: its decoding time, its composition offset, and the number of units after it.
    last: Option<(i64, i32, u32)>,
    /// The last measured interval between two access units, in ticks.
    step: Option<u32>,
}

/// The content of an access unit.
#[derive(Debug, Default)]
struct Content<'a> {
    first_slice: Option<&'a [u8]>,
    /// Whether this is an IDR picture, or any random access point of H.265.
    is_random_access: bool,
    has_recovery_point: bool,
    has_sequence: bool,
    is_intra: bool,
}

impl Pictures {
    pub(super) fn new(codec: nal::Codec) -> Self {
        Self {
            codec,
            splitter: Splitter::new(codec),
            sets: ParameterSets::new(codec),
            length_bytes: 4,
            is_announced: false,
            stage: Stage::Waiting,
            clock: Clock::default(),
            field: None,
        }
    }

    pub(super) const fn codec(&self) -> nal::Codec {
        self.codec
    }

    /// Adds parameter sets that arrived out of band.
    pub(super) fn store_sets(&mut self, sets: &[Bytes]) {
        self.sets.store(sets.iter().map(|set| &set[..]));
    }

    /// Applies the configuration record of MP4 or FLV. Returns `false` if it is malformed. A record may have no
    /// parameter sets.
    pub(super) fn configure(&mut self, queue: &mut EventQueue, record: &Bytes) -> bool {
        queue.note_video();
        if nals::has_start_code(record) {
            self.sets.store(nals::split(record));
            return true;
        }
        let Some((mut sets, length_bytes)) = nals::record(self.codec, record) else { return false };
        let is_mended = self.codec == nal::Codec::H264 && h264::mend_doubled_headers(&mut sets);
        self.length_bytes = length_bytes;
        self.store_sets(&sets);
        if let Some(stream) = self.sets.new_stream() {
            // Prefer the source's own record, which may hold more information than the parameter sets.
            let is_usable = !is_mended && length_bytes == 4 && sets.len() >= self.codec.parameter_kinds().into();
            self.announce_stream(queue, if is_usable { Stream { config: record.clone(), ..stream } } else { stream });
        }
        true
    }

    /// Adds a complete sample. Its `key` flag is trusted only for an intra picture.
    pub(super) fn sample(&mut self, queue: &mut EventQueue, sample: &Sample) {
        let mut units = match nals::length_prefixed(&sample.data, self.length_bytes) {
            (_, false) if nals::has_start_code(&sample.data) => nals::split(&sample.data).collect(),
            (units, _) => units,
        };
        // Some phones wrap a whole picture, with its start codes, in one length-prefixed delimiter or SEI unit.
        if let [unit] = units[..]
            && self.codec.base_unit(unit) == Unit::Prefix
        {
            units = nals::split(unit).collect();
        }
        let content = self.inspect_units(&units);
        if let Some(sample) = self.build_sample(queue, &units, &content, sample) {
            queue.push_sample(sample);
        }
    }

    /// Records a timestamp at the current offset of the byte stream.
    pub(super) fn stamp(&mut self, stamp: Stamp) {
        self.splitter.stamp(stamp);
    }

    /// Adds the next bytes of the byte stream.
    pub(super) fn push(&mut self, queue: &mut EventQueue, bytes: &[u8]) {
        if !self.splitter.push(bytes) {
            queue.leave_out("pictures of more than 8 MiB");
        }
        while let Some(unit) = self.splitter.next() {
            self.emit_access_unit(queue, &unit);
        }
    }

    /// Marks the buffered access unit as complete.
    pub(super) fn end(&mut self, queue: &mut EventQueue) {
        if let Some(unit) = self.splitter.end() {
            self.emit_access_unit(queue, &unit);
        }
    }

    /// Drops the incomplete picture but keeps later ones. This causes artefacts until the next key frame, which is better
    /// than a frozen picture.
    pub(super) fn drop_picture(&mut self) {
        self.splitter.handle_loss();
    }

    /// Drops everything up to the next key frame.
    pub(super) fn handle_loss(&mut self) {
        self.splitter.handle_loss();
        (self.stage, self.field) = (Stage::Waiting, None);
    }

    fn emit_access_unit(&mut self, queue: &mut EventQueue, unit: &AccessUnit) {
        let units: Vec<&[u8]> = nals::split(&unit.data).collect();
        let content = self.inspect_units(&units);
        let Some(times) = self.clock.place(unit, content.is_random_access) else {
            return self.sets.store(units.into_iter());
        };
        let Some(sample) = self.build_sample(queue, &units, &content, &times) else { return };
        let field = match (self.codec, self.sets.sequence(), content.first_slice) {
            (nal::Codec::H264, Some(sequence), Some(slice)) => h264::field(sequence, slice),
            _ => None,
        };
        if let Some((first_field, mut first)) = self.field.take() {
            let is_pair = field.is_some_and(|field| field.completes(first_field));
            if is_pair {
                first.data = [&first.data[..], &sample.data].concat().into();
                first.duration = first.duration.saturating_add(sample.duration);
            }
            queue.push_sample(first);
            if is_pair {
                return;
            }
        }
        match field {
            Some(field) => self.field = Some((field, sample)),
            None => queue.push_sample(sample),
        }
    }

    fn inspect_units<'a>(&self, units: &[&'a [u8]]) -> Content<'a> {
        let mut content = Content { is_intra: self.codec == nal::Codec::H264, ..Content::default() };
        for unit in units {
            match self.codec.base_unit(unit) {
                Unit::Slice { key } => {
                    content.first_slice.get_or_insert(unit);
                    content.is_random_access |= key;
                    content.is_intra = content.is_intra && h264::is_intra(unit);
                }
                Unit::Parameters(kind) => content.has_sequence |= kind + 2 == self.codec.parameter_kinds(),
                Unit::Prefix => content.has_recovery_point |= self.codec.has_recovery_point(unit),
                Unit::Other => {}
            }
        }
        content
    }

    /// Converts an access unit to a sample with the times of `timed`. `None` if it cannot be decoded.
    fn build_sample(
        &mut self,
        queue: &mut EventQueue,
        units: &[&[u8]],
        content: &Content<'_>,
        timed: &Sample,
    ) -> Option<Sample> {
        queue.note_video();
        self.sets.store(units.iter().copied());
        let slice = content.first_slice.filter(|slice| self.codec.is_first_slice(slice))?;
        let key = content.is_random_access
            || content.has_recovery_point
            || content.is_intra && (content.has_sequence || timed.key);
        if key && let Some(stream) = self.sets.new_stream() {
            self.announce_stream(queue, stream);
        }
        let pts = timed.time.saturating_add(timed.delay.into());
        match self.stage {
            Stage::Waiting if key && self.is_announced => self.stage = Stage::Leading(pts),
            Stage::Waiting => return None,
            Stage::Leading(first) if pts < first && !key => {
                if self.codec == nal::Codec::H265 && h265::is_skipped_leading(slice) {
                    return None;
                }
            }
            Stage::Leading(_) | Stage::Running => self.stage = Stage::Running,
        }
        let sets = self.sets.take_in_band(key);
        let is_kept = |unit: &&[u8]| {
            !matches!(self.codec.base_unit(unit), Unit::Parameters(_)) && !self.codec.is_delimiter_or_filler(unit[0])
        };
        let mut data = Vec::with_capacity(units.iter().map(|unit| 4 + unit.len()).sum());
        for unit in sets.iter().map(|set| &set[..]).chain(units.iter().copied().filter(is_kept)) {
            data.put_u32(u32::try_from(unit.len()).ok()?);
            data.put_slice(unit);
        }
        Some(Sample { key, data: data.into(), ..timed.clone() })
    }

    fn announce_stream(&mut self, queue: &mut EventQueue, stream: Stream) {
        self.is_announced = true;
        queue.set_stream(Kind::Video, stream);
    }
}

impl Clock {
    /// Returns the times of `unit` as a sample without data. `None` before the first timestamp.
    fn place(&mut self, unit: &AccessUnit, is_random_access: bool) -> Option<Sample> {
        let (time, delay) = match (unit.stamp, &mut self.last) {
            (Some(stamp), _) => self.times_from_stamp(stamp, is_random_access),
            (None, Some((time, delay, count))) => {
                *count = count.saturating_add(1);
                let step = self.step.unwrap_or(PICTURE_TICKS);
                (time.saturating_add(i64::from(step) * i64::from(*count)), *delay)
            }
            (None, None) => return None,
        };
        let next = unit.next.and_then(|next| match next.dts {
            None if !self.has_dts && self.order.reorders() => None,
            dts => Some(dts.unwrap_or(next.pts)),
        });
        let duration = duration(time, next, self.step);
        Some(Sample { kind: Kind::Video, time, delay, duration, key: false, data: Bytes::new() })
    }

    fn times_from_stamp(&mut self, Stamp { pts, dts }: Stamp, is_random_access: bool) -> (i64, i32) {
        self.has_dts |= dts.is_some();
        let (time, delay) = if self.has_dts {
            let time = dts.unwrap_or(pts);
            (time, Some(pts.saturating_sub(time)).filter(|delay| (0..DELAY_MAX).contains(delay)).unwrap_or(0) as i32)
        } else {
            self.order.place(pts, is_random_access)
        };
        if let Some((before, _, count)) = self.last.replace((time, delay, 0)) {
            let step = time.saturating_sub(before) / (i64::from(count) + 1);
            self.step = u32::try_from(step).ok().filter(|step| (2..=90_000).contains(step)).or(self.step);
        }
        (time, delay)
    }
}

/// The duration of the picture at `time`, which lasts until `next`. If `next` is unknown or the clock has jumped, returns
/// the previous duration, `before`.
pub(super) fn duration(time: i64, next: Option<i64>, before: Option<u32>) -> u32 {
    match next.map(|next| next.saturating_sub(time)) {
        Some(ticks @ 0..=PAUSE_MAX) => ticks.max(1) as u32,
        _ => before.unwrap_or(PICTURE_TICKS),
    }
}
