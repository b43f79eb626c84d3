//! The newest HLS segments of a track, and their playlist (RFC 8216).
//!
//! A segment ends where a key frame begins. The first request for the playlist sets the target duration to the duration of
//! the longest segment. The target duration must never change (6.2.1). From then on, a segment that would be longer ends
//! between key frames.

use std::{collections::VecDeque, fmt::Write};

use bytes::Bytes;

use crate::remux::{
    Codec, Event, Kind, Mp4Writer, Sample, Streams, TICKS_PER_S, TsWriter, geometry::Geometry,
    track_demuxer::TrackDemuxer,
};

/// Minimum duration of a segment that ends at a key frame, in ticks.
const SEGMENT_TICKS: i64 = TICKS_PER_S;
/// The bounds of the target duration, in seconds.
const TARGET_S_MIN: i64 = 2;
const TARGET_S_MAX: i64 = 20;
/// The amount by which a segment may exceed the target duration, in ticks: just under half a second (4.3.3.1).
const ROUNDING_TICKS: i64 = 44_000;
/// Maximum size of a segment, in bytes and in samples.
const SEGMENT_BYTES_MAX: usize = 12 * 1024 * 1024;
const SEGMENT_SAMPLES_MAX: usize = 16 * 1024;
/// Minimum number of segments in the playlist. More would add delay in players that start at the first segment; with fewer,
/// Chromium stalls. The playlist also covers at least three target durations (6.2.2).
const LISTED_MIN: usize = 3;
/// The playlist keeps old segments in order to begin with a key frame, but only up to this duration, in ticks.
const LISTED_TICKS_MAX: i64 = 30 * TICKS_PER_S;
/// Maximum number and total size of the stored segments, including those recently removed from the playlist. Only streams
/// above about 60 Mbit/s reach a limit.
const KEPT_MAX: usize = 256;
const KEPT_BYTES_MAX: usize = 116 * 1024 * 1024;

/// Cuts a track into segments and keeps the newest.
#[derive(Debug)]
pub struct Segments {
    kept: VecDeque<Segment>,
    /// The number of stored segments that have left the playlist.
    unlisted: usize,
    /// The number of the next segment.
    next: u64,
    /// The duration of all segments so far, in ticks.
    total_ticks: i64,
    target_s: i64,
    /// Whether a player has seen the target duration.
    is_target_fixed: bool,
    /// The number of discontinuities before the first listed segment.
    discontinuities: u64,
    writer: Option<Writer>,
    open: OpenSegment,
    /// Whether a discontinuity precedes the next segment.
    is_discontinuity: bool,
    ended: bool,
}

/// The segment being written.
#[derive(Debug, Default)]
struct OpenSegment {
    /// The start time. `None` until the first sample.
    begin: Option<i64>,
    samples: Vec<Sample>,
    bytes: usize,
    /// Whether the first picture is a key frame. `None` before the first picture.
    has_key: Option<bool>,
}

#[derive(Debug)]
struct Segment {
    number: u64,
    ticks: i64,
    /// Whether a discontinuity precedes this segment.
    is_discontinuity: bool,
    /// Whether a player can start at this segment.
    is_start: bool,
    /// For a segment that has left the playlist: the value of `total_ticks` at which it may be deleted.
    expires: i64,
    /// For MP4: (number of the first segment that uses the initialization segment, initialization segment).
    header: Option<(u64, Bytes)>,
    data: Bytes,
}

#[derive(Debug)]
enum Writer {
    Ts(TsWriter),
    Mp4(Mp4Writer, u64, Bytes),
}

impl Segments {
    /// An empty playlist whose first segment gets the number `next`.
    pub fn new(next: u64) -> Self {
        Self {
            kept: VecDeque::new(),
            unlisted: 0,
            next,
            total_ticks: 0,
            target_s: TARGET_S_MIN,
            is_target_fixed: false,
            discontinuities: 0,
            writer: None,
            open: OpenSegment::default(),
            is_discontinuity: false,
            ended: false,
        }
    }

    /// The number that the next segment will get.
    pub const fn next_number(&self) -> u64 {
        self.next
    }

    /// Whether the playlist has at least one segment.
    pub fn is_ready(&self) -> bool {
        !self.kept.is_empty()
    }

    /// Drains the events of `follower`.
    pub fn take_from(&mut self, demuxer: &mut TrackDemuxer) {
        while let Some((event, geometry)) = demuxer.next() {
            self.handle_event(event, geometry);
        }
    }

    /// Closes the open segment, because the source has paused.
    pub fn flush(&mut self) {
        if let Some(end) = self.open.samples.iter().map(Sample::end).max() {
            self.close_segment(end);
        }
        self.open.begin = None;
    }

    /// Deletes all segments, because the source has withdrawn its pictures. The numbering goes on.
    pub fn clear(&mut self) {
        self.is_discontinuity |= self.is_ready();
        self.discontinuities +=
            self.kept.range(self.unlisted..).filter(|segment| segment.is_discontinuity).count() as u64;
        self.kept.clear();
        self.unlisted = 0;
        self.open = OpenSegment::default();
    }

    /// Ends the playlist, because the track has ended.
    pub fn end(&mut self) {
        self.flush();
        self.ended = true;
    }

    fn handle_event(&mut self, event: Event, geometry: Geometry) {
        match event {
            Event::Streams(streams) => {
                self.flush();
                self.is_discontinuity |= self.is_ready();
                self.writer = Some(Writer::new(self.writer.take(), streams, geometry, self.next));
            }
            Event::Sample(sample) => {
                if let Some(end) = self.cut_before(&sample) {
                    self.close_segment(end);
                }
                self.open.begin.get_or_insert(sample.time);
                if sample.kind == Kind::Video {
                    self.open.has_key.get_or_insert(sample.key);
                }
                self.open.bytes += sample.data.len();
                self.open.samples.push(sample);
            }
        }
    }

    /// The longest segment that is allowed, in ticks.
    const fn ticks_max(&self) -> i64 {
        TICKS_PER_S * if self.is_target_fixed { self.target_s } else { TARGET_S_MAX } + ROUNDING_TICKS
    }

    /// The time at which the open segment must end, if that is before `sample`. Video samples decide the cut. Audio samples
    /// decide it only while no video arrives.
    fn cut_before(&self, sample: &Sample) -> Option<i64> {
        let begin = self.open.begin.filter(|_| !self.open.samples.is_empty())?;
        let (ticks, has_video) = (sample.time.saturating_sub(begin), self.writer.as_ref()?.has_video());
        if self.open.bytes >= SEGMENT_BYTES_MAX || self.open.samples.len() >= SEGMENT_SAMPLES_MAX {
            return Some(sample.time.max(begin));
        }
        if has_video && sample.kind == Kind::Sound {
            return (ticks > self.ticks_max() + TICKS_PER_S).then(|| begin + self.ticks_max() - ROUNDING_TICKS);
        }
        let is_due = match self.open.has_key {
            Some(false) => true,
            // Sound from before the first picture stays with that picture.
            None if has_video => false,
            _ => ticks >= SEGMENT_TICKS,
        };
        let is_full = sample.end().saturating_sub(begin) > self.ticks_max();
        (ticks > 0 && (sample.key && is_due || is_full)).then_some(sample.time)
    }

    fn close_segment(&mut self, end: i64) {
        let open = std::mem::replace(&mut self.open, OpenSegment { begin: Some(end), ..OpenSegment::default() });
        let ticks_max = self.ticks_max();
        let (Some(writer), Some(begin)) = (&mut self.writer, open.begin) else { return };
        let (header, data) = writer.segment(&open.samples);
        let is_start = open.has_key.unwrap_or(!writer.has_video());
        // If a single picture exceeds the maximum segment duration, the next segment is marked as a discontinuity.
        let whole = end.saturating_sub(begin);
        let (ticks, is_discontinuity) =
            (whole.clamp(90, ticks_max), std::mem::replace(&mut self.is_discontinuity, whole > ticks_max));
        self.kept.push_back(Segment { number: self.next, ticks, is_discontinuity, is_start, expires: 0, header, data });
        (self.next, self.total_ticks) = (self.next + 1, self.total_ticks + ticks);
        self.target_s = self.target_s.max((ticks + TICKS_PER_S / 2) / TICKS_PER_S);
        self.slide_window();
    }

    /// Removes old segments from the playlist. Each stays available for its duration plus that of the playlist (6.2.2).
    fn slide_window(&mut self) {
        // The playlist's minimum length depends on the target duration, so remove no segment until that is fixed.
        let listed: i64 = self.kept.range(self.unlisted..).map(|segment| segment.ticks).sum();
        let (mut rest, mut first) = (listed, self.unlisted);
        for at in self.unlisted + 1..=self.kept.len().saturating_sub(LISTED_MIN) {
            let is_too_long = rest > LISTED_TICKS_MAX;
            rest -= self.kept[at - 1].ticks;
            if self.is_target_fixed
                && rest >= 3 * self.target_s * TICKS_PER_S
                && (self.kept[at].is_start || is_too_long)
            {
                first = at;
            }
        }
        while self.unlisted < first {
            let segment = &mut self.kept[self.unlisted];
            segment.expires = self.total_ticks + segment.ticks + listed;
            (self.discontinuities, self.unlisted) =
                (self.discontinuities + u64::from(segment.is_discontinuity), self.unlisted + 1);
        }
        let mut bytes: usize = self.kept.iter().map(|segment| segment.data.len()).sum();
        while let Some(oldest) = self.kept.front() {
            let has_expired = self.unlisted > 0 && oldest.expires <= self.total_ticks;
            if !has_expired && self.kept.len() <= KEPT_MAX && bytes <= KEPT_BYTES_MAX {
                return;
            }
            bytes -= oldest.data.len();
            self.discontinuities += u64::from(self.unlisted == 0 && oldest.is_discontinuity);
            self.unlisted = self.unlisted.saturating_sub(1);
            self.kept.pop_front();
        }
    }

    /// Renders the playlist and fixes the target duration. Segment URLs begin with `base` and end with `query`.
    pub fn playlist(&mut self, base: &str, query: &str) -> String {
        if !std::mem::replace(&mut self.is_target_fixed, true) {
            self.recut_open_segment();
            self.slide_window();
        }
        let first = self.kept.get(self.unlisted).map_or(self.next, |first| first.number);
        let mut text = format!(
            "#EXTM3U\n#EXT-X-VERSION:6\n#EXT-X-TARGETDURATION:{}\n#EXT-X-MEDIA-SEQUENCE:{first}\n\
             #EXT-X-DISCONTINUITY-SEQUENCE:{}\n",
            self.target_s, self.discontinuities,
        );
        let mut header = None;
        for segment in self.kept.iter().skip(self.unlisted) {
            if segment.is_discontinuity {
                text.push_str("#EXT-X-DISCONTINUITY\n");
            }
            let own = segment.header.as_ref().map(|(number, _)| *number);
            if let Some(number) = own.filter(|_| own != header) {
                let _ = writeln!(text, "#EXT-X-MAP:URI=\"{base}/{number}.mp4{query}\"");
                header = own;
            }
            let kind = if own.is_some() { "m4s" } else { "ts" };
            let seconds = segment.ticks as f64 / TICKS_PER_S as f64;
            let _ = writeln!(text, "#EXTINF:{seconds:.3},\n{base}/{}.{kind}{query}", segment.number);
        }
        if self.ended {
            text.push_str("#EXT-X-ENDLIST\n");
        }
        text
    }

    /// Cuts the open segment again, since it may already exceed the target duration that was just fixed.
    fn recut_open_segment(&mut self) {
        let begin = self.open.begin;
        for sample in std::mem::replace(&mut self.open, OpenSegment { begin, ..OpenSegment::default() }).samples {
            self.handle_event(Event::Sample(sample), Geometry::default());
        }
    }

    /// The MIME type and the content of the segment or initialization segment called `name`.
    pub fn file(&self, name: &str) -> Option<(&'static str, Bytes)> {
        let (number, kind) = name.split_once('.')?;
        let number: u64 = number.parse().ok()?;
        let of_number = |is_mp4: bool| {
            self.kept.iter().find(|segment| segment.number == number && segment.header.is_some() == is_mp4)
        };
        match kind {
            "ts" => of_number(false).map(|segment| ("video/mp2t", segment.data.clone())),
            "m4s" => of_number(true).map(|segment| ("video/iso.segment", segment.data.clone())),
            "mp4" => {
                let mut headers = self.kept.iter().filter_map(|segment| segment.header.as_ref());
                headers.find(|(begin, _)| *begin == number).map(|(_, header)| ("video/mp4", header.clone()))
            }
            _ => None,
        }
    }
}

impl Writer {
    /// Chooses the segment format. MPEG-TS is preferred, since old televisions play nothing else. But Apple's players accept
    /// neither H.265 nor Opus in MPEG-TS, and browsers apply rotation only in MP4. A playlist cannot switch back from MP4,
    /// since the MP4 header applies to all later segments.
    fn new(before: Option<Self>, streams: Streams, geometry: Geometry, number: u64) -> Self {
        let fits = |kind, codec| streams.of(kind).is_none_or(|stream| stream.codec == codec);
        let has_plain_sound = streams.sound.as_ref().is_none_or(|sound| sound.codec != Codec::Opus && sound.fits_ts());
        let is_plain = fits(Kind::Video, Codec::H264) && has_plain_sound && geometry.turns == 0;
        match before {
            Some(Self::Ts(mut writer)) if is_plain => {
                writer.change(streams);
                Self::Ts(writer)
            }
            None if is_plain => Self::Ts(TsWriter::new(streams)),
            before => {
                let mut writer = Mp4Writer::new(streams.clone());
                // ffmpeg reads only the first header of a playlist. After a change it needs the parameter sets in the key frames.
                if before.is_some() {
                    writer.change(streams);
                }
                writer.geometry = geometry;
                let header = writer.header().into();
                Self::Mp4(writer, number, header)
            }
        }
    }

    const fn has_video(&self) -> bool {
        match self {
            Self::Ts(writer) => writer.has_video(),
            Self::Mp4(writer, ..) => writer.has_video(),
        }
    }

    fn segment(&mut self, samples: &[Sample]) -> (Option<(u64, Bytes)>, Bytes) {
        match self {
            Self::Ts(writer) => {
                let mut out = Vec::new();
                writer.begin();
                samples.iter().for_each(|sample| writer.write(&mut out, sample));
                (None, out.into())
            }
            Self::Mp4(writer, number, header) => (Some((*number, header.clone())), writer.fragment(samples).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::remux::Stream;

    fn streams(codec: Codec) -> Event {
        let video = Stream { codec, config: Bytes::new(), size: (64, 36), rate: 0, channels: 0 };
        Event::Streams(Streams { video: Some(video), sound: None })
    }

    /// Pictures of a tenth of a second, every fifteenth a key frame.
    fn pictures(segments: &mut Segments, range: std::ops::Range<i64>, bytes: usize) {
        pictures_in_groups(segments, range, bytes, 15);
    }

    fn pictures_in_groups(segments: &mut Segments, range: std::ops::Range<i64>, bytes: usize, group: i64) {
        for at in range {
            let data = vec![1; bytes].into();
            let sample =
                Sample { kind: Kind::Video, time: at * 9_000, delay: 0, duration: 9_000, key: at % group == 0, data };
            segments.handle_event(Event::Sample(sample), Geometry::default());
        }
    }

    fn listed(playlist: &str) -> Vec<&str> {
        playlist.lines().filter(|line| !line.starts_with('#')).collect()
    }

    #[test]
    fn cleared_playlist_has_no_old_picture_and_goes_on_behind_a_discontinuity() {
        let mut segments = Segments::new(0);
        segments.handle_event(streams(Codec::H264), Geometry::default());
        pictures(&mut segments, 0..50, 10);
        assert_eq!(listed(&segments.playlist("s", "")), ["s/0.ts", "s/1.ts", "s/2.ts"]);
        segments.clear();
        segments.flush();
        assert!(!segments.is_ready() && segments.file("2.ts").is_none());
        segments.handle_event(streams(Codec::H264), Geometry::default());
        pictures(&mut segments, 60..80, 10);
        let playlist = segments.playlist("s", "");
        assert_eq!(listed(&playlist), ["s/3.ts"]);
        assert!(playlist.contains("#EXT-X-MEDIA-SEQUENCE:3\n") && playlist.contains("#EXT-X-DISCONTINUITY\n"));
    }

    #[test]
    fn playlist_names_the_newest_segments_and_players_still_get_those_before() {
        let mut segments = Segments::new(7);
        segments.handle_event(streams(Codec::H264), Geometry::default());
        assert!(!segments.is_ready());
        pictures(&mut segments, 0..16, 10);
        segments.playlist("/s", "");
        pictures(&mut segments, 16..15 * 20 + 1, 10);
        let playlist = segments.playlist("/s", "");
        // Of 1.5 s each, where the target is 2 s.
        assert_eq!(listed(&playlist), ["/s/23.ts", "/s/24.ts", "/s/25.ts", "/s/26.ts"]);
        assert!(playlist.contains("#EXT-X-MEDIA-SEQUENCE:23\n") && playlist.contains("#EXTINF:1.500,\n"), "{playlist}");
        assert!(segments.file("17.ts").is_some() && segments.file("16.ts").is_none());
        for name in ["17.m4s", "17.mp4", "x.ts", "17", "17.ts.ts"] {
            assert!(segments.file(name).is_none(), "{name}");
        }
        segments.end();
        let playlist = segments.playlist("/s", "?key=a");
        assert!(playlist.contains("\n/s/25.ts?key=a\n") && playlist.ends_with("#EXT-X-ENDLIST\n"), "{playlist}");
    }

    #[test]
    fn target_is_the_nearest_second_and_does_not_grow_with_a_fraction() {
        let mut segments = Segments::new(0);
        segments.handle_event(streams(Codec::H264), Geometry::default());
        pictures_in_groups(&mut segments, 0..49, 10, 24);
        let playlist = segments.playlist("/s", "");
        assert!(playlist.contains("#EXTINF:2.400,\n") && playlist.contains("#EXT-X-TARGETDURATION:2\n"), "{playlist}");
    }

    #[test]
    fn what_is_held_has_a_bound_also_where_no_key_frame_comes() {
        let mut segments = Segments::new(0);
        segments.handle_event(streams(Codec::Other), Geometry::default());
        for at in 0..150 {
            let data = vec![1; 1 << 20].into();
            let sample = Sample { kind: Kind::Video, time: at * 3_600, delay: 0, duration: 3_600, key: at == 0, data };
            segments.handle_event(Event::Sample(sample), Geometry::default());
            let held: usize = segments.kept.iter().map(|segment| segment.data.len()).sum();
            assert!(held + segments.open.bytes <= KEPT_BYTES_MAX + SEGMENT_BYTES_MAX, "{held} bytes");
        }
        assert!(segments.is_ready());
    }

    #[test]
    fn other_streams_are_a_break_with_a_header_of_their_own() {
        let mut segments = Segments::new(0);
        segments.handle_event(streams(Codec::H265), Geometry::default());
        pictures(&mut segments, 0..31, 10);
        segments.handle_event(streams(Codec::H264), Geometry::default());
        pictures(&mut segments, 45..76, 10);
        let playlist = segments.playlist("/s", "");
        let (before, behind) = playlist.split_once("#EXT-X-DISCONTINUITY\n").expect("there is a break");
        assert!(before.contains("#EXT-X-MAP:URI=\"/s/0.mp4\"\n") && segments.file("0.mp4").is_some(), "{playlist}");
        assert!(listed(before).iter().all(|name| name.ends_with(".m4s")), "{playlist}");
        assert!(behind.starts_with("#EXT-X-MAP:URI=\"/s/3.mp4\"\n") && segments.file("3.mp4").is_some(), "{playlist}");
    }

    fn value(playlist: &str, tag: &str) -> i64 {
        playlist.lines().find_map(|line| line.strip_prefix(tag)?.parse().ok()).expect("it has the tag")
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// Groups of pictures have any length, and their last picture may stand still.
        #[test]
        fn playlist_keeps_the_rules_at_any_distance_of_key_frames(
            groups in vec((1i64..60, prop_oneof![9 => Just(0i64), 1 => 0i64..150]), 4..16),
            first_asked in 0usize..150,
        ) {
            let mut segments = Segments::new(0);
            segments.handle_event(streams(Codec::H264), Geometry::default());
            let pictures = groups.iter().flat_map(|(length, still)| (0..*length).map(move |at| (at == 0, if at + 1 == *length { 1 + still } else { 1 })));
            let (mut time, mut target, mut first) = (0, None, 0);
            let (mut before, mut owed) = (Vec::<(String, f64)>::new(), Vec::<(String, f64)>::new());
            for (at, (key, length)) in pictures.enumerate() {
                let duration = 18_000 * length as u32;
                let sample = Sample { kind: Kind::Video, time, delay: 0, duration, key, data: vec![1; 8].into() };
                segments.handle_event(Event::Sample(sample), Geometry::default());
                time += i64::from(duration);
                if at < first_asked || !segments.is_ready() {
                    continue;
                }
                let playlist = segments.playlist("", "");
                let target = *target.get_or_insert(value(&playlist, "#EXT-X-TARGETDURATION:"));
                prop_assert_eq!(target, value(&playlist, "#EXT-X-TARGETDURATION:"));
                prop_assert!(std::mem::replace(&mut first, value(&playlist, "#EXT-X-MEDIA-SEQUENCE:")) <= first);
                let lengths = playlist.lines().filter_map(|line| line.strip_prefix("#EXTINF:")?.strip_suffix(',')?.parse().ok());
                let now: Vec<(String, f64)> = listed(&playlist).iter().map(|name| name[1..].to_owned()).zip(lengths).collect();
                prop_assert!(now.iter().all(|(_, length)| length.round() <= target as f64), "{}", playlist);
                let sum = |list: &[(String, f64)]| list.iter().map(|(_, length)| length).sum::<f64>();
                let total_ticks = segments.total_ticks as f64 / 90_000.0;
                for (name, length) in before.iter().filter(|old| !now.contains(old)) {
                    prop_assert!(sum(&now) + 0.01 >= 3.0 * target as f64, "{}", playlist);
                    owed.push((name.clone(), total_ticks + length + sum(&before)));
                }
                prop_assert!(owed.iter().all(|(name, until)| *until <= total_ticks + 0.01 || segments.file(name).is_some()));
                before = now;
            }
        }
    }
}
