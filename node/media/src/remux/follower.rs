//! Reading a track as samples on one time line, whatever its container, and across restarts of its source.

use std::collections::VecDeque;

use super::{Codec, Event, Reader, RemuxError, Streams, Timeline, geometry::Geometry};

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
pub struct Follower {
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

impl Follower {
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
    pub fn lose(&mut self) {
        self.reader.lose();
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

    /// Restarts, and emits a second of black video, which replaces the last picture on a player's screen. The sound stream stays
    /// announced. Emits nothing unless the video so far was H.264: few players follow a change of the codec.
    pub fn black_out(&mut self) {
        self.restart();
        let Some(Streams { video: Some(video), sound }) = self.retimer.streams.clone() else { return };
        if video.codec != Codec::H264 {
            return;
        }
        let mut black = Reader::default();
        black.push(BLACK).expect("it is FLV");
        black.flush();
        while let Some(mut event) = black.next() {
            if let Event::Streams(streams) = &mut event {
                streams.sound.clone_from(&sound);
            }
            self.events.extend(self.retimer.place(event).map(|event| (event, Geometry::default())));
        }
        self.retimer.restart();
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
