//! The newest segments of a track, and the playlist that names them (RFC 8216).

use std::{collections::VecDeque, fmt::Write};

use bytes::Bytes;

use crate::remux::{Codec, Event, Kind, Mp4Writer, Sample, Streams, TICKS_PER_S, TsWriter};

/// Segments are at least so long, in ticks. They end where a key frame begins.
const SEGMENT_TICKS: i64 = TICKS_PER_S;
/// Where no key frame comes they end after so long, in ticks, or so many bytes.
const SEGMENT_TICKS_MAX: i64 = 20 * TICKS_PER_S;
const SEGMENT_BYTES_MAX: usize = 12 * 1024 * 1024;
/// The playlist names so many segments, and at least three times its target duration, as RFC 8216 has it. Some players show
/// a playlist from its first segment on: with more they would be behind by more. With fewer Chromium stands still.
const LISTED: usize = 3;
/// Older ones are kept for players that were told of them, up to this number, and this many bytes altogether.
const KEPT_MAX: usize = 10;
const KEPT_BYTES_MAX: usize = 24 * 1024 * 1024;

/// Cuts a track into segments and keeps the newest.
#[derive(Debug)]
pub struct Segments {
    kept: VecDeque<Segment>,
    /// The number of the next segment.
    next: u64,
    /// The longest so far, in seconds, rounded up. It must not change to less.
    target_s: i64,
    /// Breaks before the first segment that is kept.
    breaks: u64,
    writer: Option<Writer>,
    /// What the next segment is made of.
    open: Vec<Sample>,
    open_bytes: usize,
    /// Whether the next segment has other streams than the one before.
    is_break: bool,
    ended: bool,
}

#[derive(Debug)]
struct Segment {
    number: u64,
    ticks: i64,
    /// Whether players have to begin anew with it.
    is_break: bool,
    /// The header that it needs, of MP4, and the number of the first segment that has it.
    header: Option<(u64, Bytes)>,
    data: Bytes,
}

#[derive(Debug)]
enum Writer {
    Ts(TsWriter),
    Mp4(Mp4Writer, u64, Bytes),
}

impl Segments {
    /// The first segment gets this number.
    pub const fn new(next: u64) -> Self {
        Self {
            kept: VecDeque::new(),
            next,
            target_s: 2,
            breaks: 0,
            writer: None,
            open: Vec::new(),
            open_bytes: 0,
            is_break: false,
            ended: false,
        }
    }

    /// The number that the next segment will get.
    pub const fn next_number(&self) -> u64 {
        self.next
    }

    /// Whether there is something to list.
    pub fn is_ready(&self) -> bool {
        !self.kept.is_empty()
    }

    /// Adds a sample, or a change of streams.
    pub fn take(&mut self, event: Event) {
        match event {
            Event::Streams(streams) => {
                self.close();
                self.is_break = self.writer.is_some();
                self.writer = Some(Writer::new(streams, self.next));
            }
            Event::Sample(sample) => {
                let first = self.open.first().map_or(sample.time, |first| first.time);
                let has_video = matches!(&self.writer, Some(writer) if writer.has_video());
                let may_end = if has_video { sample.kind == Kind::Video && sample.key } else { true };
                let ticks = sample.time - first;
                if may_end && ticks >= SEGMENT_TICKS
                    || ticks >= SEGMENT_TICKS_MAX
                    || self.open_bytes >= SEGMENT_BYTES_MAX
                {
                    self.close();
                }
                self.open_bytes += sample.data.len();
                self.open.push(sample);
            }
        }
    }

    /// The track has come to its end.
    pub fn end(&mut self) {
        self.close();
        self.ended = true;
    }

    fn close(&mut self) {
        let samples = std::mem::take(&mut self.open);
        self.open_bytes = 0;
        let (Some(writer), Some(first)) = (&mut self.writer, samples.first()) else { return };
        let ticks = samples.iter().map(Sample::end).max().unwrap_or(0) - first.time;
        let (header, data) = writer.segment(&samples);
        let is_break = std::mem::take(&mut self.is_break);
        self.kept.push_back(Segment { number: self.next, ticks, is_break, header, data });
        self.next += 1;
        self.target_s = self.target_s.max((ticks + TICKS_PER_S / 2) / TICKS_PER_S);
        let bytes = |kept: &VecDeque<Segment>| kept.iter().map(|segment| segment.data.len()).sum::<usize>();
        while self.kept.len() > KEPT_MAX || self.kept.len() > 2 && bytes(&self.kept) > KEPT_BYTES_MAX {
            let gone = self.kept.pop_front();
            self.breaks += u64::from(gone.is_some_and(|gone| gone.is_break));
        }
    }

    /// The playlist. Segments lie below `base`, and `query` follows their names.
    pub fn playlist(&self, base: &str, query: &str) -> String {
        let (mut unlisted, mut ticks) = (self.kept.len(), 0);
        while unlisted > 0 && (self.kept.len() - unlisted < LISTED || ticks < 3 * self.target_s * TICKS_PER_S) {
            unlisted -= 1;
            ticks += self.kept[unlisted].ticks;
        }
        let breaks = self.breaks + self.kept.iter().take(unlisted).filter(|segment| segment.is_break).count() as u64;
        let first = self.kept.get(unlisted).map_or(self.next, |first| first.number);
        let mut text = format!(
            "#EXTM3U\n#EXT-X-VERSION:6\n#EXT-X-TARGETDURATION:{}\n#EXT-X-MEDIA-SEQUENCE:{first}\n\
             #EXT-X-DISCONTINUITY-SEQUENCE:{breaks}\n#EXT-X-INDEPENDENT-SEGMENTS\n",
            self.target_s,
        );
        let mut header = None;
        for segment in self.kept.iter().skip(unlisted) {
            if segment.is_break {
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

    /// A file that the playlist names, and its type.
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
    /// Old televisions know MPEG-TS alone, and players of Apple's know H.264 and AAC alone in it.
    fn new(streams: Streams, number: u64) -> Self {
        let fits = |kind, codec| streams.of(kind).is_none_or(|stream| stream.codec == codec);
        if fits(Kind::Video, Codec::H264) && fits(Kind::Sound, Codec::Aac) {
            return Self::Ts(TsWriter::new(streams));
        }
        let writer = Mp4Writer::new(streams);
        let header = writer.header().into();
        Self::Mp4(writer, number, header)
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
            segments.take(Event::Sample(sample));
        }
    }

    fn listed(playlist: &str) -> Vec<&str> {
        playlist.lines().filter(|line| !line.starts_with('#')).collect()
    }

    #[test]
    fn playlist_names_the_newest_segments_and_players_still_get_those_before() {
        let mut segments = Segments::new(7);
        segments.take(streams(Codec::H264));
        assert!(!segments.is_ready());
        pictures(&mut segments, 0..15 * 20 + 1, 10);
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
        segments.take(streams(Codec::H264));
        pictures_in_groups(&mut segments, 0..49, 10, 24);
        let playlist = segments.playlist("/s", "");
        assert!(playlist.contains("#EXTINF:2.400,\n") && playlist.contains("#EXT-X-TARGETDURATION:2\n"), "{playlist}");
    }

    #[test]
    fn what_is_held_has_a_bound_also_where_no_key_frame_comes() {
        let mut segments = Segments::new(0);
        segments.take(streams(Codec::H264));
        for at in 0..200 {
            let data = vec![1; 1 << 20].into();
            let sample = Sample { kind: Kind::Video, time: at * 3_600, delay: 0, duration: 3_600, key: at == 0, data };
            segments.take(Event::Sample(sample));
            let held: usize = segments.kept.iter().map(|segment| segment.data.len()).sum();
            assert!(held + segments.open_bytes <= 2 * KEPT_BYTES_MAX, "{held} bytes");
        }
        assert!(segments.is_ready());
    }

    #[test]
    fn other_streams_are_a_break_with_a_header_of_their_own() {
        let mut segments = Segments::new(0);
        segments.take(streams(Codec::H265));
        pictures(&mut segments, 0..31, 10);
        segments.take(streams(Codec::H264));
        pictures(&mut segments, 45..76, 10);
        let playlist = segments.playlist("/s", "");
        let (before, behind) = playlist.split_once("#EXT-X-DISCONTINUITY\n").expect("there is a break");
        assert!(before.contains("#EXT-X-MAP:URI=\"/s/0.mp4\"\n") && segments.file("0.mp4").is_some(), "{playlist}");
        assert!(listed(before).iter().all(|name| name.ends_with(".m4s")), "{playlist}");
        assert!(listed(behind).iter().all(|name| name.ends_with(".ts")), "{playlist}");
    }
}
