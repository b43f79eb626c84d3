//! Playing a file as a live stream: a sequence of parts, each with its due time.
//!
//! MP4 and FLV are remuxed to fragmented MP4, which can carry any codec of an MP4 file. MPEG-TS and Matroska are unchanged.

use std::{
    io::{self, Read, Seek, SeekFrom},
    time::Duration,
};

use bytes::Bytes;

use super::{
    super::{
        container::{Container, Guess, guess},
        mp4::{Head, child},
        packets::{self, PROBE_BYTES},
        ts::PACKET_BYTES,
    },
    Event, FlvReader, PICTURE_TICKS, SAMPLE_BYTES_MAX,
    convert::Fragmenter,
    geometry::Geometry,
    mp4_in::Mp4Reader,
    pace::Pacer,
    track_demuxer::Retimer,
};

/// Size of one read, in bytes.
const READ_BYTES: usize = 64 * 1024;
/// Maximum size of an MP4 file's index (`moov`), in bytes. The index of a three-hour film has about 10 MiB.
const INDEX_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// The reason why a file cannot be played, or why playback stopped.
#[derive(Debug, thiserror::Error)]
pub enum PlaybackError {
    /// The file cannot be read.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// The container is unsupported or unknown.
    #[error("it is {}", .0.map_or("no video or sound that is known here", Container::name))]
    Container(Option<Container>),
    /// The MP4 file is truncated, or its index is too large.
    #[error("it is MP4 without an index, or with one of more than 128 MiB")]
    Index,
    /// The file holds no playable samples.
    #[error("it has no video or sound that can be played")]
    Empty,
}

/// Player of one file.
#[derive(Debug)]
pub struct Playback<R> {
    file: R,
    source: Source,
    retimer: Retimer,
    fragmenter: Fragmenter,
    /// The start time of the current pass through the file, and the due time of the last part, in ticks.
    pass_start: i64,
    due_ticks: i64,
    has_played: bool,
}

#[derive(Debug)]
enum Source {
    Mp4(Box<Mp4Reader>, IndexStage),
    Flv(Box<FlvReader>),
    PassThrough(Pacer),
    Ended,
}

#[derive(Debug, Clone, Copy)]
enum IndexStage {
    /// Reading the indexed samples of a file without fragments.
    WithoutFragments,
    /// Reading the indexed samples of a file whose fragments follow at this offset.
    BeforeFragments(u64),
    Done,
}

impl<R: Read + Seek> Playback<R> {
    /// A player at the beginning of a file.
    ///
    /// # Errors
    /// [`PlaybackError`].
    pub fn new(mut file: R) -> Result<Self, PlaybackError> {
        let source = Source::open(&mut file)?;
        let (retimer, fragmenter) = Default::default();
        Ok(Self { file, source, retimer, fragmenter, pass_start: 0, due_ticks: 0, has_played: false })
    }

    /// Restarts the file from its beginning. Timestamps keep increasing.
    ///
    /// # Errors
    /// [`PlaybackError`].
    pub fn rewind(&mut self) -> Result<(), PlaybackError> {
        self.source = Source::open(&mut self.file)?;
        self.retimer.restart();
        self.due_ticks = self.due_ticks.saturating_add(PICTURE_TICKS.into());
        (self.pass_start, self.has_played) = (self.due_ticks, false);
        Ok(())
    }

    /// The names of the file's streams that are left out.
    #[must_use]
    pub fn left_out(&self) -> &[String] {
        match &self.source {
            Source::Mp4(reader, _) => reader.queue.left_out(),
            Source::Flv(reader) => reader.queue.left_out(),
            Source::PassThrough(_) | Source::Ended => &[],
        }
    }

    /// The next part, and its due time relative to the first part. `None` at the end of the file.
    ///
    /// # Errors
    /// [`PlaybackError`].
    pub fn next_part(&mut self) -> Result<Option<(Duration, Bytes)>, PlaybackError> {
        let mut out = Vec::new();
        while out.is_empty() {
            if matches!(self.source, Source::Ended) {
                return if self.has_played { Ok(None) } else { Err(PlaybackError::Empty) };
            }
            if !self.write(&mut out) && !self.source.read(&mut self.file)? {
                while self.write(&mut out) {}
                self.fragmenter.flush(&mut out);
                self.source = Source::Ended;
            }
        }
        let micros = u64::try_from(i128::from(self.due_ticks) * 100 / 9).unwrap_or(u64::MAX);
        Ok(Some((Duration::from_micros(micros), out.into())))
    }

    /// Writes one event or part to `out`. Returns `false` if more input is needed.
    fn write(&mut self, out: &mut Vec<u8>) -> bool {
        let (event, geometry) = match &mut self.source {
            Source::Mp4(reader, _) => (reader.queue.next(), reader.geometry()),
            Source::Flv(reader) => (reader.next(), Geometry::default()),
            Source::PassThrough(pacer) => {
                let Some(ticks) = pacer.next(out) else { return false };
                self.due_ticks = self.due_ticks.max(self.pass_start.saturating_add(ticks));
                self.has_played |= ticks > 0;
                return true;
            }
            Source::Ended => return false,
        };
        let Some(event) = event else { return false };
        if let Some(event) = self.retimer.place(event) {
            if let Event::Sample(sample) = &event {
                (self.due_ticks, self.has_played) = (self.due_ticks.max(sample.time), true);
            }
            self.fragmenter.write(out, event, geometry);
        }
        true
    }
}

impl Source {
    fn open(file: &mut (impl Read + Seek)) -> Result<Self, PlaybackError> {
        let first_bytes = read_at(file, 0, PROBE_BYTES)?;
        file.rewind()?;
        let is_quicktime = matches!(first_bytes.get(4..8), Some(b"moov" | b"mdat" | b"wide" | b"free"));
        Ok(match guess(&first_bytes) {
            Guess::Known(Container::Mp4) => Self::mp4(file)?,
            _ if is_quicktime => Self::mp4(file)?,
            Guess::Known(Container::Flv) => Self::Flv(Box::default()),
            Guess::Known(Container::MpegTs) => Self::PassThrough(Pacer::ts(PACKET_BYTES)),
            Guess::Known(Container::WebM | Container::Matroska) => Self::PassThrough(Pacer::matroska()),
            Guess::Known(other) => return Err(PlaybackError::Container(Some(other))),
            Guess::More | Guess::Unknown => {
                Self::PassThrough(Pacer::ts(packets::stride(&first_bytes).ok_or(PlaybackError::Container(None))?))
            }
        })
    }

    /// Opens an MP4 file, whose index may be anywhere in it.
    fn mp4(file: &mut (impl Read + Seek)) -> Result<Self, PlaybackError> {
        let mut offset = 0u64;
        loop {
            let head = Head::read(&read_at(file, offset, Head::BYTES_MAX)?).ok_or(PlaybackError::Index)?;
            let end = offset.checked_add(head.box_bytes).filter(|end| i64::try_from(*end).is_ok());
            let end = end.ok_or(PlaybackError::Index)?;
            if head.kind == *b"moov" && head.box_bytes <= INDEX_BYTES_MAX {
                let moov = read_at(file, offset + head.bytes as u64, head.box_bytes as usize - head.bytes)?;
                let indexed = if child(&moov, b"mvex").is_some() {
                    IndexStage::BeforeFragments(end)
                } else {
                    IndexStage::WithoutFragments
                };
                let mut reader = Mp4Reader::default();
                reader.read_moov(&moov.into());
                return Ok(Self::Mp4(Box::new(reader), indexed));
            }
            offset = end;
        }
    }

    /// Reads more input. At the end of the file, flushes the held samples and returns `false`.
    fn read(&mut self, file: &mut (impl Read + Seek)) -> io::Result<bool> {
        if let Self::Mp4(reader, indexed @ (IndexStage::WithoutFragments | IndexStage::BeforeFragments(_))) = self {
            if let Some(place) = reader.next_in_time() {
                let length = place.length.min(SAMPLE_BYTES_MAX);
                let is_readable = i64::try_from(place.offset).is_ok();
                let data = if is_readable { read_at(file, place.offset, length)? } else { Vec::new() };
                if data.len() == place.length {
                    reader.emit_sample(place, data.into());
                } else if data.len() == length {
                    reader.queue.leave_out("pictures of more than 8 MiB");
                } else {
                    reader.queue.leave_out("the end of the file, which is cut off");
                    reader.drop_index(place.track);
                }
                return Ok(true);
            }
            file.seek(if let IndexStage::BeforeFragments(offset) = indexed {
                SeekFrom::Start(*offset)
            } else {
                SeekFrom::End(0)
            })?;
            *indexed = IndexStage::Done;
        }
        let mut bytes = Vec::with_capacity(READ_BYTES);
        let is_end = file.take(READ_BYTES as u64).read_to_end(&mut bytes)? == 0;
        match self {
            Self::Mp4(reader, _) if is_end => {
                reader.flush_fragment();
                reader.queue.flush();
            }
            Self::Flv(reader) if is_end => {
                reader.flush();
                reader.queue.flush();
            }
            Self::Mp4(reader, _) => reader.push(&bytes),
            Self::Flv(reader) => reader.push(&bytes),
            Self::PassThrough(pacer) => pacer.push(&bytes),
            Self::Ended => {}
        }
        Ok(!is_end)
    }
}

/// Reads `length` bytes at `offset`, or fewer at the end of the file.
fn read_at(file: &mut (impl Read + Seek), offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length.min(READ_BYTES));
    file.seek(SeekFrom::Start(offset))?;
    file.take(length as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}
