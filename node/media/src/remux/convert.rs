//! Converting a track into one endless stream of MP4 or MPEG-TS.

use super::{
    super::{HEADER_BYTES_MAX, packets::Packets},
    Event, Kind, Mp4Writer, RemuxError, Sample, Streams, TsWriter,
    geometry::Geometry,
    track_demuxer::{TrackDemuxer, Unplayable},
};

/// Duration of a fragment, in ticks: 80 ms. Shorter fragments cost more bytes, longer ones more delay.
const FRAGMENT_TICKS: i64 = 7_200;
/// Maximum size of a fragment, in bytes. Needed if the source's clock stands still: each picture then lasts only one tick.
const FRAGMENT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Converts a track's objects. The methods match those of [`TrackDemuxer`], and append their output to `out`.
#[derive(Debug)]
pub struct Converter {
    demuxer: TrackDemuxer,
    writer: Writer,
}

#[derive(Debug)]
enum Writer {
    Mp4(Fragmenter),
    Ts { writer: Option<TsWriter>, route: TsRoute, left_out: Vec<String> },
}

/// How MPEG-TS output is produced. A source is passed through if remuxing might lose some of its streams.
/// Any other source is remuxed onto one time line.
#[derive(Debug)]
enum TsRoute {
    /// The program tables have not arrived yet. Holds the bytes received so far.
    Undecided(Vec<u8>),
    PassThrough(Packets),
    Remux,
}

/// Writes demuxed events as short MP4 fragments. A key frame begins a fragment.
#[derive(Debug, Default)]
pub(super) struct Fragmenter {
    writer: Option<Mp4Writer>,
    held: Vec<Sample>,
    held_bytes: usize,
    /// Whether the audio of a source with video is dropped.
    drops_audio: bool,
    /// The end of the last picture, if that was released before its successor gave its true duration.
    released_until: Option<i64>,
    video_end: Option<i64>,
}

impl Converter {
    /// A converter to fragmented MP4.
    #[must_use]
    pub fn to_mp4() -> Self {
        Self { demuxer: TrackDemuxer::default(), writer: Writer::Mp4(Fragmenter::default()) }
    }

    /// A converter to fragmented MP4 that drops the audio, for a player that does not support the audio codec.
    #[must_use]
    pub fn to_mute_mp4() -> Self {
        Self {
            demuxer: TrackDemuxer::default(),
            writer: Writer::Mp4(Fragmenter { drops_audio: true, ..Fragmenter::default() }),
        }
    }

    /// A converter to MPEG-TS.
    #[must_use]
    pub fn to_ts() -> Self {
        let writer = Writer::Ts { writer: None, route: TsRoute::Undecided(Vec::new()), left_out: Vec::new() };
        Self { demuxer: TrackDemuxer::default(), writer }
    }

    /// Adds the next bytes of the track, and appends the converted output to `out`.
    ///
    /// # Errors
    /// [`Unplayable`].
    pub fn push(&mut self, out: &mut Vec<u8>, bytes: &[u8]) -> Result<(), Unplayable> {
        match &mut self.writer {
            Writer::Ts { route: TsRoute::PassThrough(packets), .. } => {
                packets.push(bytes);
                std::iter::from_fn(|| packets.next()).for_each(|packet| out.extend_from_slice(&packet));
                return Ok(());
            }
            Writer::Ts { route: TsRoute::Undecided(begun), .. } => begun.extend_from_slice(bytes),
            _ => {}
        }
        let pushed = self.demuxer.push(bytes);
        self.write(out)?;
        if matches!(self.writer, Writer::Ts { route: TsRoute::PassThrough(_), .. }) { Ok(()) } else { pushed }
    }

    /// Reports a gap before the next bytes.
    pub fn handle_loss(&mut self) {
        self.demuxer.handle_loss();
        if let Writer::Ts { route: TsRoute::PassThrough(packets), .. } = &mut self.writer {
            packets.handle_loss();
        }
    }

    /// Writes all buffered samples to `out`, because the source has paused or ended.
    ///
    /// # Errors
    /// [`Unplayable`].
    pub fn flush(&mut self, out: &mut Vec<u8>) -> Result<(), Unplayable> {
        self.demuxer.flush()?;
        self.write(out)?;
        if let Writer::Mp4(fragmenter) = &mut self.writer {
            fragmenter.flush(out);
        }
        Ok(())
    }

    /// Writes the newest picture of a source that has fallen silent, such as a still screen. Unlike [`Self::flush`] this expects
    /// the source to go on: the next picture is stretched back to the end of this one, since browsers drop pictures after a gap.
    pub fn release(&mut self, out: &mut Vec<u8>) {
        // Too few bytes to know the container are no error yet.
        let _ = self.flush(out);
        if let Writer::Mp4(fragmenter) = &mut self.writer {
            fragmenter.released_until = fragmenter.video_end;
        }
    }

    /// Flushes to `out`, and treats the next bytes as the beginning of a new stream.
    pub fn restart(&mut self, out: &mut Vec<u8>) {
        // An error of the old source does not apply to the new one.
        let _ = self.flush(out);
        self.demuxer.restart();
        if let Writer::Ts { route, .. } = &mut self.writer {
            *route = TsRoute::Undecided(Vec::new());
        }
    }

    /// Restarts, and writes black video to `out`; see [`TrackDemuxer::black_out`].
    pub fn black_out(&mut self, out: &mut Vec<u8>) {
        self.restart(out);
        self.demuxer.black_out();
        // The restart has left the route undecided, and events are remuxed meanwhile. H.264 fits both containers.
        let _ = self.flush(out);
    }

    /// The names of the source's streams that are left out.
    #[must_use]
    pub fn left_out(&self) -> Vec<String> {
        match &self.writer {
            Writer::Ts { route: TsRoute::PassThrough(_), .. } => Vec::new(),
            Writer::Ts { left_out, .. } => [self.demuxer.left_out(), left_out].concat(),
            Writer::Mp4(_) => self.demuxer.left_out().to_vec(),
        }
    }

    fn write(&mut self, out: &mut Vec<u8>) -> Result<(), Unplayable> {
        if let Writer::Ts { route, .. } = &mut self.writer
            && let TsRoute::Undecided(begun) = route
        {
            match (self.demuxer.reader.leaves_out(), self.demuxer.reader.stride()) {
                (Some(true), Some(stride)) => {
                    let begun = std::mem::take(begun);
                    *route = TsRoute::PassThrough(Packets::new(stride));
                    self.push(out, &begun)?;
                }
                (None, _) if begun.len() <= HEADER_BYTES_MAX => {}
                _ => *route = TsRoute::Remux,
            }
        }
        while let Some((event, geometry)) = self.demuxer.next() {
            match (&mut self.writer, event) {
                (Writer::Mp4(fragmenter), event) => fragmenter.write(out, event, geometry),
                (Writer::Ts { writer, route: TsRoute::PassThrough(_), .. }, Event::Streams(streams)) => {
                    // Create the writer now: the demuxer does not announce identical streams again for a later source.
                    *writer = Some(TsWriter::new(streams));
                }
                (Writer::Ts { route: TsRoute::PassThrough(_), .. }, Event::Sample(_)) => {}
                (Writer::Ts { writer, left_out, .. }, Event::Streams(streams)) => {
                    let all = [(&streams.video, "video"), (&streams.sound, "sound")];
                    let all = all.into_iter().filter_map(|(stream, name)| Some((stream.as_ref()?.fits_ts(), name)));
                    let (others, known): (Vec<_>, Vec<_>) = all.partition(|(fits, _)| !fits);
                    if known.is_empty() {
                        return Err(RemuxError::Codecs.into());
                    }
                    *left_out = others.iter().map(|(_, name)| format!("{name} of another codec")).collect();
                    match writer {
                        Some(writer) => writer.change(streams),
                        None => *writer = Some(TsWriter::new(streams)),
                    }
                }
                (Writer::Ts { writer, .. }, Event::Sample(sample)) => {
                    if let Some(writer) = writer {
                        writer.geometry = geometry;
                        writer.write(out, &sample);
                    }
                }
            }
        }
        Ok(())
    }
}

impl Fragmenter {
    pub(super) fn write(&mut self, out: &mut Vec<u8>, event: Event, geometry: Geometry) {
        match event {
            Event::Streams(mut streams) => {
                self.flush(out);
                streams.sound.take_if(|_| self.drops_audio && streams.video.is_some());
                let writer = match &mut self.writer {
                    Some(writer) => {
                        writer.change(streams);
                        writer
                    }
                    none => none.insert(Mp4Writer::new(streams)),
                };
                writer.geometry = geometry;
                out.extend(writer.header());
            }
            Event::Sample(mut sample) => {
                if sample.kind == Kind::Video {
                    self.video_end = Some(sample.end());
                    if let Some(end) = self.released_until.take().filter(|end| !sample.key && *end < sample.time) {
                        let duration = u32::try_from(sample.end().saturating_sub(end)).unwrap_or(u32::MAX);
                        (sample.time, sample.duration) = (end, duration);
                    }
                }
                if sample.kind == Kind::Video && sample.key {
                    self.flush(out);
                }
                // Measure the duration for each stream separately, since one stream may lag.
                let first = self.held.iter().find(|first| first.kind == sample.kind).unwrap_or(&sample).time;
                let is_full = sample.end().saturating_sub(first) >= FRAGMENT_TICKS;
                self.held_bytes += sample.data.len();
                self.held.push(sample);
                if is_full || self.held_bytes >= FRAGMENT_BYTES_MAX {
                    self.flush(out);
                }
            }
        }
    }

    /// Flushes, and from now on puts the parameter sets of `streams` before each key frame.
    pub(super) fn carry_sets(&mut self, out: &mut Vec<u8>, streams: &Streams) {
        self.flush(out);
        if let Some(writer) = &mut self.writer {
            writer.carry_sets(streams);
        }
    }

    pub(super) fn flush(&mut self, out: &mut Vec<u8>) {
        let held = std::mem::take(&mut self.held);
        self.held_bytes = 0;
        out.extend(self.writer.as_mut().map(|writer| writer.fragment(&held)).unwrap_or_default());
    }
}
