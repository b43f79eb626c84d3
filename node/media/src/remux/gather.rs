//! Holds samples back until it is known what streams there are.

use std::collections::VecDeque;

use super::{Event, Kind, Sample, Stream, Streams, TICKS_PER_S};

/// A stream that was announced and gives nothing for so long is left out, in ticks.
const WAIT: i64 = TICKS_PER_S;
/// So much is held back at most, in bytes.
const HELD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The events of a reader.
#[derive(Debug, Default)]
pub(super) struct Gather {
    streams: Streams,
    /// What the container says that there is.
    expects: Vec<Kind>,
    /// Whether the streams were told as they are.
    is_told: bool,
    held: VecDeque<Sample>,
    held_bytes: usize,
    events: VecDeque<Event>,
}

impl Gather {
    /// Says which kinds there are.
    pub(super) fn expect(&mut self, kinds: Vec<Kind>) {
        for kind in [Kind::Video, Kind::Sound] {
            if !kinds.contains(&kind) && self.streams.of_mut(kind).take().is_some() {
                self.is_told = false;
            }
        }
        self.expects = kinds;
    }

    /// Says what a stream is from here on.
    pub(super) fn stream(&mut self, kind: Kind, stream: Stream) {
        let known = self.streams.of_mut(kind);
        if known.as_ref() != Some(&stream) {
            *known = Some(stream);
            self.is_told = false;
        }
    }

    pub(super) fn knows(&self, kind: Kind) -> bool {
        self.streams.of(kind).is_some()
    }

    /// Samples of sound a second.
    pub(super) fn rate(&self) -> Option<u32> {
        self.streams.sound.as_ref().map(|sound| sound.rate)
    }

    pub(super) fn sample(&mut self, sample: Sample) {
        if !self.knows(sample.kind) {
            return;
        }
        if self.is_told {
            self.events.push_back(Event::Sample(sample));
            return;
        }
        self.held_bytes += sample.data.len();
        let waited = self.held.front().map_or(0, |first| sample.time.saturating_sub(first.time));
        self.held.push_back(sample);
        if self.expects.iter().all(|kind| self.knows(*kind)) || waited > WAIT || self.held_bytes > HELD_BYTES_MAX {
            self.is_told = true;
            self.held_bytes = 0;
            self.events.push_back(Event::Streams(self.streams.clone()));
            self.events.extend(self.held.drain(..).map(Event::Sample));
        }
    }

    pub(super) fn next(&mut self) -> Option<Event> {
        self.events.pop_front()
    }
}
