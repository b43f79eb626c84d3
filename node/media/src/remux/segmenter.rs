//! Cutting a track into files of fragmented MP4, each of which plays by itself.

use std::{collections::VecDeque, time::Duration};

use super::{
    Codec, Event, Kind, Sample, Streams, TICKS_PER_S, convert::Fragmenter, geometry::Geometry,
    track_demuxer::TrackDemuxer,
};

/// A file's time line begins at most this many ticks before its key frame, to take sound that the source sends late.
const SOUND_LAG_MAX: i64 = TICKS_PER_S;

/// The sound that waits for a file's first key frame is limited to so many ticks, and bytes. A demuxer waits as long for
/// that frame.
const EARLY_TICKS_MAX: i64 = 15 * TICKS_PER_S;
const EARLY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// What to do with the files of a recording.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileAction {
    /// Begin a file.
    Begin,
    /// Append these bytes. The file is complete after each such write.
    Write(Vec<u8>),
    /// Close the file.
    End,
}

/// Cuts the samples of a [`TrackDemuxer`] into files. A file begins with a key frame, and has its own times from 0.
#[derive(Debug)]
pub struct FileSegmenter {
    length_ticks: i64,
    bytes_max: u64,
    streams: Streams,
    file: Option<File>,
    early_sound: EarlySound,
    /// The end of the newest sound, in ticks.
    sound_end: Option<i64>,
    /// Whether the streams have changed during a file, and no key frame has begun the next one yet.
    is_changing: bool,
    has_dropped: bool,
    has_key: bool,
    /// The time of the newest sample, in ticks.
    newest: i64,
}

#[derive(Debug)]
struct File {
    fragmenter: Fragmenter,
    /// The track's time at the file's time 0, and at its first sample.
    zero: i64,
    begun: i64,
    bytes: u64,
    /// Whether pictures were lost since the last key frame.
    has_gap: bool,
    /// The rotation and the pixel aspect ratio, which the header fixes for the whole file.
    shape: Geometry,
}

/// Sound that has come before the key frame with which its file begins. A demuxer releases a picture only when the next
/// one comes.
#[derive(Debug, Default)]
struct EarlySound {
    samples: VecDeque<Sample>,
    bytes: usize,
}

impl EarlySound {
    fn push(&mut self, sample: Sample) {
        let time = sample.time;
        self.bytes += sample.data.len();
        self.samples.push_back(sample);
        self.drop_before(time.saturating_sub(EARLY_TICKS_MAX));
    }

    /// Drops the samples before `time`, and those beyond the limit of bytes.
    fn drop_before(&mut self, time: i64) {
        while let Some(oldest) = self.samples.front()
            && (oldest.time < time || self.bytes > EARLY_BYTES_MAX)
        {
            self.bytes -= oldest.data.len();
            self.samples.pop_front();
        }
    }
}

impl FileSegmenter {
    /// A segmenter whose files end at the first key frame after `length`, or after `bytes_max` bytes.
    #[must_use]
    pub fn new(length: Duration, bytes_max: u64) -> Self {
        let length_ticks = i64::try_from(length.as_millis() * 90).unwrap_or(i64::MAX);
        Self {
            length_ticks,
            bytes_max,
            streams: Streams::default(),
            file: None,
            early_sound: EarlySound::default(),
            sound_end: None,
            is_changing: false,
            has_dropped: false,
            has_key: false,
            newest: 0,
        }
    }

    /// Changes the size after which files end.
    pub const fn set_bytes_max(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max;
    }

    /// Takes all samples that `follower` has ready, and appends to `cuts` what is to be done.
    pub fn take_from(&mut self, demuxer: &mut TrackDemuxer, actions: &mut Vec<FileAction>) {
        while let Some((event, geometry)) = demuxer.next() {
            match event {
                Event::Streams(streams) => self.change(streams, geometry, actions),
                Event::Sample(sample) => self.add(sample, geometry, actions),
            }
        }
    }

    /// Notes that the demuxer has lost input.
    pub const fn handle_loss(&mut self) {
        if let Some(file) = &mut self.file {
            file.has_gap = true;
        }
    }

    /// Whether the newest samples went into a file, with the pictures among them.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.file.as_ref().is_some_and(|file| !file.has_gap)
    }

    /// Whether samples were dropped since the last call, because the streams changed between two key frames.
    pub const fn take_dropped(&mut self) -> bool {
        std::mem::replace(&mut self.has_dropped, false)
    }

    /// Whether a sample with which a file can begin has come since the last call.
    pub const fn take_key(&mut self) -> bool {
        std::mem::replace(&mut self.has_key, false)
    }

    /// The playing time of all samples so far.
    #[must_use]
    pub const fn played(&self) -> Duration {
        Duration::from_millis(self.newest.unsigned_abs() / 90)
    }

    /// Ends the current file, if there is one. The next key frame begins another.
    pub fn end(&mut self, actions: &mut Vec<FileAction>) {
        let Some(mut file) = self.file.take() else { return };
        self.is_changing = false;
        let mut out = Vec::new();
        file.fragmenter.flush(&mut out);
        write(actions, out);
        actions.push(FileAction::End);
    }

    /// Most players stop at a second header, so other streams need another file. But they follow H.264 to another size by the
    /// parameter sets in its key frames, as long as the pixels keep their shape.
    fn change(&mut self, streams: Streams, geometry: Geometry, actions: &mut Vec<FileAction>) {
        let keeps_codecs = is_h264(&streams) && is_h264(&self.streams) && streams.sound == self.streams.sound;
        match &mut self.file {
            Some(file) if keeps_codecs && file.shape == shape(&streams, geometry) => {
                let mut out = Vec::new();
                file.fragmenter.carry_sets(&mut out, &streams);
                file.bytes += out.len() as u64;
                write(actions, out);
            }
            // The pictures stay in their file up to the next key frame.
            Some(_) if streams.video.is_some() && streams.video == self.streams.video => self.is_changing = true,
            Some(_) => {
                self.end(actions);
                self.is_changing = true;
            }
            None if streams.sound != self.streams.sound => self.early_sound = EarlySound::default(),
            None => {}
        }
        self.streams = streams;
    }

    fn add(&mut self, sample: Sample, geometry: Geometry, actions: &mut Vec<FileAction>) {
        let is_full =
            |file: &File| sample.time.saturating_sub(file.begun) >= self.length_ticks || file.bytes >= self.bytes_max;
        let mut out = Vec::new();
        let can_begin = sample.key && (sample.kind == Kind::Video || self.streams.video.is_none());
        self.has_key |= can_begin;
        self.newest = self.newest.max(sample.time);
        if can_begin && (self.is_changing || self.file.as_ref().is_none_or(is_full)) {
            self.end(actions);
            self.is_changing = false;
            actions.push(FileAction::Begin);
            let lagging = self.sound_end.filter(|end| (0..SOUND_LAG_MAX).contains(&sample.time.saturating_sub(*end)));
            // A millisecond allows for rounded times.
            let mut zero = lagging.map_or(sample.time, |end| end.saturating_sub(90));
            self.early_sound.drop_before(sample.time.saturating_sub(EARLY_TICKS_MAX));
            if let Some(first) = self.early_sound.samples.front() {
                zero = zero.min(first.time);
            }
            let mut fragmenter = Fragmenter::default();
            fragmenter.write(&mut out, Event::Streams(self.streams.clone()), geometry);
            // A player that seeks back across a change of the size needs the first parameter sets again.
            if is_h264(&self.streams) {
                fragmenter.carry_sets(&mut out, &self.streams);
            }
            let shape = shape(&self.streams, geometry);
            self.file = Some(File { fragmenter, zero, begun: sample.time, bytes: 0, has_gap: false, shape });
        }
        if sample.kind == Kind::Sound {
            self.sound_end = Some(sample.end());
        }
        if self.is_changing && (self.file.is_none() || sample.kind == Kind::Sound) {
            self.has_dropped = true;
            self.handle_loss();
            return;
        }
        let Some(file) = &mut self.file else {
            if sample.kind == Kind::Sound {
                self.early_sound.push(sample);
            }
            return;
        };
        file.has_gap &= !can_begin;
        for sample in std::iter::once(sample).chain(std::mem::take(&mut self.early_sound).samples) {
            let sample = Sample { time: sample.time.saturating_sub(file.zero), ..sample };
            file.fragmenter.write(&mut out, Event::Sample(sample), geometry);
        }
        file.bytes += out.len() as u64;
        write(actions, out);
    }
}

/// `geometry` with the pixel aspect ratio that the video itself states.
fn shape(streams: &Streams, geometry: Geometry) -> Geometry {
    Geometry { aspect: streams.video.as_ref().and_then(|video| geometry.aspect_of(video)), ..geometry }
}

fn is_h264(streams: &Streams) -> bool {
    streams.video.as_ref().is_some_and(|video| video.codec == Codec::H264)
}

fn write(actions: &mut Vec<FileAction>, bytes: Vec<u8>) {
    match actions.last_mut() {
        Some(FileAction::Write(earlier)) => earlier.extend(bytes),
        _ => actions.extend((!bytes.is_empty()).then_some(FileAction::Write(bytes))),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Reader, *};

    const RECORDED: &[u8] = include_bytes!("../../samples/h264-aac.ts");

    fn samples(stream: &[u8]) -> Vec<Sample> {
        let mut reader = Reader::default();
        reader.push(stream).expect("it is known");
        reader.flush();
        let events = std::iter::from_fn(|| reader.next());
        events.filter_map(|event| if let Event::Sample(sample) = event { Some(sample) } else { None }).collect()
    }

    fn files(mut segmenter: FileSegmenter) -> Vec<Vec<Sample>> {
        let (mut demuxer, mut actions) = (TrackDemuxer::default(), Vec::new());
        demuxer.push(RECORDED).and_then(|()| demuxer.flush()).expect("it is known");
        segmenter.take_from(&mut demuxer, &mut actions);
        segmenter.end(&mut actions);
        let file = |actions: &[FileAction]| match actions {
            [FileAction::Begin, FileAction::Write(bytes), FileAction::End] => samples(bytes),
            other => panic!("{} cuts", other.len()),
        };
        actions.chunks(3).map(file).collect()
    }

    #[test]
    fn another_size_stays_in_the_file_and_every_key_frame_names_its_size() {
        let (mut demuxer, mut actions) = (TrackDemuxer::default(), Vec::new());
        let small = include_bytes!("black.flv");
        let mut segmenter = FileSegmenter::new(Duration::MAX, u64::MAX);
        let mut pictures = 0;
        for part in [&small[..], include_bytes!("../../samples/silent.flv"), small] {
            demuxer.push(part).expect("it is known");
            demuxer.restart();
            segmenter.take_from(&mut demuxer, &mut actions);
            pictures += samples(part).len();
        }
        segmenter.end(&mut actions);
        let [FileAction::Begin, FileAction::Write(file), FileAction::End] = &actions[..] else {
            panic!("{} cuts", actions.len())
        };
        assert_eq!(file.windows(4).filter(|name| name == b"moov").count(), 1);
        let mut reader = Reader::default();
        reader.push(file).expect("it is known");
        let widths = std::iter::from_fn(|| reader.next())
            .filter_map(|event| if let Event::Streams(streams) = event { Some(streams.video?.size.0) } else { None });
        assert_eq!((widths.collect::<Vec<_>>(), samples(file).len()), (vec![320, 64, 320], pictures));
    }

    #[test]
    fn another_rotation_or_shape_of_the_pixels_begins_another_file() {
        let mut reader = Reader::default();
        reader.push(RECORDED).expect("it is known");
        let Some(Event::Streams(streams)) = reader.next() else { panic!("it begins with its streams") };
        let plain = Geometry::default();
        for (second, files) in
            [(plain, 1), (Geometry { turns: 1, ..plain }, 2), (Geometry { aspect: Some((8, 3)), ..plain }, 2)]
        {
            let (mut segmenter, mut actions) = (FileSegmenter::new(Duration::MAX, u64::MAX), Vec::new());
            for geometry in [plain, second] {
                segmenter.change(streams.clone(), geometry, &mut actions);
                for sample in samples(RECORDED) {
                    segmenter.add(sample, geometry, &mut actions);
                }
            }
            assert_eq!(actions.iter().filter(|cut| **cut == FileAction::Begin).count(), files, "{second:?}");
        }
    }

    #[test]
    fn sound_that_begins_between_key_frames_costs_no_picture_and_its_loss_is_told() {
        let mut reader = Reader::default();
        reader.push(RECORDED).expect("it is known");
        let Some(Event::Streams(streams)) = reader.next() else { panic!("it begins with its streams") };
        let mut segmenter = FileSegmenter::new(Duration::MAX, u64::MAX);
        let mut actions = Vec::new();
        segmenter.change(Streams { sound: None, ..streams.clone() }, Geometry::default(), &mut actions);
        let mut pictures = 0;
        for sample in samples(RECORDED) {
            if sample.kind == Kind::Video {
                pictures += 1;
                if pictures == 3 {
                    segmenter.change(streams.clone(), Geometry::default(), &mut actions);
                }
            }
            if sample.kind == Kind::Video || pictures >= 3 {
                segmenter.add(sample, Geometry::default(), &mut actions);
            }
        }
        segmenter.end(&mut actions);
        let [
            FileAction::Begin,
            FileAction::Write(first),
            FileAction::End,
            FileAction::Begin,
            FileAction::Write(second),
            FileAction::End,
        ] = &actions[..]
        else {
            panic!("{} cuts", actions.len())
        };
        let kept = [samples(first), samples(second)].concat();
        assert_eq!(kept.iter().filter(|sample| sample.kind == Kind::Video).count(), pictures);
        assert!(segmenter.take_dropped() && !segmenter.take_dropped());
    }

    #[test]
    fn sound_that_comes_before_the_first_picture_is_recorded() {
        let mut reader = Reader::default();
        reader.push(RECORDED).expect("it is known");
        let Some(Event::Streams(streams)) = reader.next() else { panic!("it begins with its streams") };
        let mut sent = samples(RECORDED);
        sent.sort_by_key(|sample| sample.kind == Kind::Video);
        let mut segmenter = FileSegmenter::new(Duration::MAX, u64::MAX);
        let mut actions = Vec::new();
        segmenter.change(streams, Geometry::default(), &mut actions);
        for sample in &sent {
            segmenter.add(sample.clone(), Geometry::default(), &mut actions);
        }
        segmenter.end(&mut actions);
        let [FileAction::Begin, FileAction::Write(file), FileAction::End] = &actions[..] else {
            panic!("{} cuts", actions.len())
        };
        assert_eq!(samples(file).len(), sent.len());
    }

    #[test]
    fn files_end_by_time_or_size_and_together_hold_every_sample() {
        let (second, hour) = (Duration::from_secs(1), Duration::from_hours(1));
        for (length, bytes_max, count) in
            [(second, u64::MAX, 3), (2 * second, u64::MAX, 2), (hour, 1, 3), (hour, u64::MAX, 1)]
        {
            let files = files(FileSegmenter::new(length, bytes_max));
            assert_eq!(files.len(), count);
            for file in &files {
                let first = file.iter().find(|sample| sample.kind == Kind::Video).expect("it has video");
                assert!(first.key && first.time < TICKS_PER_S);
            }
            for kind in [Kind::Video, Kind::Sound] {
                let data =
                    |all: Vec<Sample>| all.into_iter().filter(|one| one.kind == kind).map(|one| one.data).collect();
                let (sent, kept): (Vec<_>, Vec<_>) = (data(samples(RECORDED)), data(files.concat()));
                assert!(sent == kept, "{kind:?}: {} of {}", kept.len(), sent.len());
            }
        }
    }
}
