//! A demuxer for a track: yields samples on one time line, whatever the container, and across restarts of the source.

use std::collections::VecDeque;

use super::{Codec, Event, Reader, RemuxError, Streams, Timeline, geometry::Geometry, opus, sound_sample};

/// One second of black H.264, more pictures than a decoder holds back. Made by
/// `ffmpeg -f lavfi -i color=black:s=320x180:r=25 -t 1 -c:v libx264 -profile:v baseline -qp 40 -bsf:v filter_units=remove_types=6`.
const BLACK: &[u8] = include_bytes!("black.flv");

/// Why a track cannot be played. Its source is at fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unplayable {
    /// The container or the codecs are unsupported.
    #[error(transparent)]
    Remux(#[from] RemuxError),
    /// The file has its index at the end, so it cannot be streamed.
    #[error("it is an MP4 file that is not in fragments, with its index at the end")]
    IndexLast,
}

/// Demuxes a track's objects into samples on one continuous time line.
#[derive(Debug, Default)]
pub struct TrackDemuxer {
    pub(super) reader: Reader,
    retimer: Retimer,
    events: VecDeque<(Event, Geometry)>,
}

/// Moves samples onto one time line, and drops `Streams` events that change nothing.
#[derive(Debug, Default)]
pub(super) struct Retimer {
    timeline: Timeline,
    /// Whether the current source has announced its streams.
    has_announced: bool,
    streams: Option<Streams>,
}

impl TrackDemuxer {
    /// Adds the next bytes of the track.
    ///
    /// # Errors
    /// [`Unplayable`]: no events follow until the source restarts.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), Unplayable> {
        let pushed = self.reader.push(bytes);
        self.drain_reader();
        pushed?;
        if self.reader.is_index_last() { Err(Unplayable::IndexLast) } else { Ok(()) }
    }

    /// Reports a gap before the next bytes.
    pub fn handle_loss(&mut self) {
        self.reader.handle_loss();
    }

    /// Emits the buffered last picture. Call it when the source has paused or ended.
    ///
    /// # Errors
    /// [`Unplayable`]: the few bytes received are not a known container.
    pub fn flush(&mut self) -> Result<(), Unplayable> {
        self.reader.flush();
        self.drain_reader();
        let is_unknown = self.retimer.streams.is_none() && self.reader.is_undecided();
        if is_unknown { Err(RemuxError::Container(None).into()) } else { Ok(()) }
    }

    /// Flushes, and treats the next bytes as the beginning of a new stream.
    pub fn restart(&mut self) {
        let _ = self.flush();
        self.reader = Reader::default();
        self.retimer.restart();
    }

    /// Restarts, and emits a second of black video, which replaces the last picture on a player's screen. Emits nothing unless
    /// the video so far was H.264: few players follow a change of the codec.
    ///
    /// The sound stream stays announced. A browser shows no picture beyond the end of the sound, so Opus (the codec of screen
    /// shares) goes on as silence.
    pub fn black_out(&mut self) {
        self.restart();
        let Some(Streams { video: Some(video), sound }) = self.retimer.streams.clone() else { return };
        if video.codec != Codec::H264 {
            return;
        }
        let mut black = Reader::default();
        black.push(BLACK).expect("it is FLV");
        black.flush();
        let has_silence = sound.as_ref().is_some_and(|sound| sound.codec == Codec::Opus && sound.channels <= 2);
        let mut silent_until = 0;
        while let Some(event) = black.next() {
            match event {
                Event::Streams(streams) => self.emit_own(Event::Streams(Streams { sound: sound.clone(), ..streams })),
                Event::Sample(picture) => {
                    let end = picture.end();
                    self.emit_own(Event::Sample(picture));
                    while has_silence && silent_until < end {
                        self.emit_own(Event::Sample(sound_sample(silent_until, opus::SILENCE_TICKS, opus::SILENCE)));
                        silent_until += opus::SILENCE_TICKS;
                    }
                }
            }
        }
        self.retimer.restart();
    }

    /// Emits an event that does not come from the source.
    fn emit_own(&mut self, event: Event) {
        self.events.extend(self.retimer.place(event).map(|event| (event, Geometry::default())));
    }

    /// Whether a whole picture has been read, and waits for the first sound.
    pub fn holds_picture(&mut self) -> bool {
        self.reader.queue().is_some_and(|queue| queue.holds_picture())
    }

    /// The names of the source's streams that are left out.
    #[must_use]
    pub fn left_out(&self) -> &[String] {
        self.reader.left_out()
    }

    /// The next event, with the video's rotation and aspect ratio at that time.
    pub(crate) fn next(&mut self) -> Option<(Event, Geometry)> {
        self.events.pop_front()
    }

    fn drain_reader(&mut self) {
        while let Some(event) = self.reader.next() {
            self.events.extend(self.retimer.place(event).map(|event| (event, self.reader.geometry())));
        }
    }
}

impl Retimer {
    pub(super) const fn restart(&mut self) {
        self.has_announced = false;
    }

    pub(super) fn place(&mut self, event: Event) -> Option<Event> {
        match event {
            Event::Sample(sample) => self.timeline.place(sample).map(Event::Sample),
            Event::Streams(streams) => {
                if !std::mem::replace(&mut self.has_announced, true) {
                    self.timeline.restart(streams.video.is_some());
                }
                (self.streams.replace(streams.clone()).as_ref() != Some(&streams)).then_some(Event::Streams(streams))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Kind, Sample, Stream, TICKS_PER_S},
        *,
    };

    #[test]
    fn black_beside_opus_has_as_much_silence() {
        let video = Stream { codec: Codec::H264, config: bytes::Bytes::new(), size: (64, 36), rate: 0, channels: 0 };
        let mut demuxer = TrackDemuxer::default();
        demuxer.retimer.place(Event::Streams(Streams { video: Some(video), sound: Some(opus::stream(2)) }));
        demuxer.black_out();
        let mut black = Vec::new();
        while let Some((event, _)) = demuxer.next() {
            if let Event::Sample(sample) = event {
                black.push(sample);
            }
        }
        let end = |kind| black.iter().filter(|sample| sample.kind == kind).map(Sample::end).max();
        assert_eq!([end(Kind::Video), end(Kind::Sound)], [Some(TICKS_PER_S); 2]);
        assert_eq!(i64::from(opus::samples(opus::SILENCE)) * TICKS_PER_S, opus::SILENCE_TICKS * i64::from(opus::RATE));
    }
}
