//! A demuxer's output queue, which buffers samples until the set of streams is known.

use std::collections::VecDeque;

use super::{Event, Kind, Sample, Stream, Streams, TICKS_PER_S};

/// Timeouts for the first sample of a missing stream, in ticks. They are measured by the timestamps of the stream that has
/// begun. A player accepts only one header, so a late stream is worth waiting for. The timeout is longer for video that the
/// container announces. It is longest for video that is arriving but has had no key frame yet.
const STREAM_TIMEOUT: i64 = TICKS_PER_S;
const ANNOUNCED_VIDEO_TIMEOUT: i64 = 5 * TICKS_PER_S;
const KEY_FRAME_TIMEOUT: i64 = 15 * TICKS_PER_S;
/// Limits on the buffered samples: their total size in bytes, and their number.
const HELD_BYTES_MAX: usize = 16 * 1024 * 1024;
const HELD_MAX: usize = 8192;
/// Maximum number of names kept for streams that are left out.
const NAMES_MAX: usize = 8;

/// A demuxer's event queue. It buffers samples until the set of streams is known.
#[derive(Debug, Default)]
pub(super) struct EventQueue {
    streams: Streams,
    /// The kinds of streams that the container announces. `None` if it has no such list.
    expected_kinds: Option<Vec<Kind>>,
    is_video_coming: bool,
    /// Whether the wait for the expected kinds is over.
    is_wait_over: bool,
    /// Whether the current streams were announced.
    is_announced: bool,
    held: VecDeque<Sample>,
    held_bytes: usize,
    /// The time of the first buffered sample of each kind: video, audio.
    first_times: [Option<i64>; 2],
    events: VecDeque<Event>,
    left_out: Vec<String>,
}

impl EventQueue {
    /// Sets the kinds of streams to wait for.
    pub(super) fn expect_kinds(&mut self, mut kinds: Vec<Kind>) {
        kinds.sort();
        if self.expected_kinds.as_ref() == Some(&kinds) {
            return;
        }
        self.flush();
        for kind in [Kind::Video, Kind::Sound] {
            if !kinds.contains(&kind) && self.streams.of_mut(kind).take().is_some() {
                self.is_announced = false;
            }
        }
        (self.expected_kinds, self.is_wait_over) = (Some(kinds), false);
    }

    /// Notes that video is arriving, even if no key frame has come.
    pub(super) const fn note_video(&mut self) {
        self.is_video_coming = true;
    }

    /// Sets the stream of `kind` from here on.
    pub(super) fn set_stream(&mut self, kind: Kind, stream: Stream) {
        if self.streams.of(kind) != Some(&stream) {
            if self.first_times[kind as usize].is_some() {
                self.flush();
            }
            *self.streams.of_mut(kind) = Some(stream);
            self.is_announced = false;
        }
    }

    /// Whether a picture waits for the first sound.
    pub(super) const fn holds_picture(&self) -> bool {
        self.first_times[Kind::Video as usize].is_some()
    }

    /// The audio sample rate, in Hz.
    pub(super) fn audio_rate(&self) -> Option<u32> {
        self.streams.sound.as_ref().map(|sound| sound.rate)
    }

    /// Records the name of a stream that is left out.
    pub(super) fn leave_out(&mut self, name: &str) {
        if self.left_out.len() < NAMES_MAX && !self.left_out.iter().any(|known| known == name) {
            self.left_out.push(name.to_owned());
        }
    }

    /// Records the expected stream of `kind` as dropped under `name`, and stops waiting for it.
    pub(super) fn abandon_stream(&mut self, kind: Kind, name: &str) {
        self.leave_out(name);
        self.expected_kinds.iter_mut().for_each(|kinds| kinds.retain(|expected| *expected != kind));
    }

    /// The names of the streams left out, each once, in order of appearance.
    pub(super) fn left_out(&self) -> &[String] {
        &self.left_out
    }

    pub(super) fn push_sample(&mut self, sample: Sample) {
        if self.streams.of(sample.kind).is_none() {
            return;
        }
        let waited = sample.time.abs_diff(*self.first_times[sample.kind as usize].get_or_insert(sample.time));
        let other = if sample.kind == Kind::Video { Kind::Sound } else { Kind::Video };
        let timeout = match (other, self.expected_kinds.as_ref().map(|kinds| kinds.contains(&other))) {
            _ if self.is_wait_over || self.first_times[other as usize].is_some() => None,
            (_, Some(false)) => None,
            (Kind::Video, _) if self.is_video_coming => Some(KEY_FRAME_TIMEOUT),
            (Kind::Video, Some(true)) => Some(ANNOUNCED_VIDEO_TIMEOUT),
            _ => Some(STREAM_TIMEOUT),
        };
        self.held_bytes += sample.data.len();
        self.held.push_back(sample);
        let is_full = self.held_bytes > HELD_BYTES_MAX || self.held.len() >= HELD_MAX;
        if is_full || timeout.is_none_or(|timeout| waited > timeout as u64) {
            self.flush();
        }
    }

    /// Emits the buffered samples. The first sample emitted starts the time line, so it is taken from the earlier stream.
    pub(super) fn flush(&mut self) {
        if self.held.is_empty() {
            return;
        }
        if !std::mem::replace(&mut self.is_announced, true) {
            self.events.push_back(Event::Streams(self.streams.clone()));
        }
        if let [Some(video), Some(sound)] = std::mem::take(&mut self.first_times)
            && video.abs_diff(sound) <= KEY_FRAME_TIMEOUT as u64
        {
            let earlier = if sound < video { Kind::Sound } else { Kind::Video };
            let at = self.held.iter().position(|sample| sample.kind == earlier);
            self.events.extend(at.and_then(|at| self.held.remove(at)).map(Event::Sample));
        }
        (self.is_wait_over, self.held_bytes) = (true, 0);
        self.events.extend(self.held.drain(..).map(Event::Sample));
    }

    pub(super) fn next(&mut self) -> Option<Event> {
        self.events.pop_front()
    }
}
