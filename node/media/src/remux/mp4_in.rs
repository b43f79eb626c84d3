//! A streaming MP4 demuxer (ISO/IEC 14496-12), for fragmented files and for files with the index first.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};

use super::{
    super::mp4::{Head, boxes, child, is_resync_point},
    Kind, SAMPLE_BYTES_MAX, Sample,
    event_queue::EventQueue,
    geometry::Geometry,
    mp4_samples::{self, SampleLocation},
    mp4_tracks::Track,
};

/// Maximum size of a `moov` or `moof` box, and of the data held to reorder a fragment's samples, in bytes.
const BOX_BYTES_MAX: usize = 2 * SAMPLE_BYTES_MAX;
/// Maximum number of tracks examined.
const TRACKS_MAX: usize = 64;

/// Reads MP4.
#[derive(Debug, Default)]
pub(super) struct Mp4Reader {
    buffer: BytesMut,
    /// The offset of `buffer` in the file.
    position: u64,
    /// The file offset up to which bytes are skipped.
    skip_to: u64,
    /// The end offset of the current `mdat` box.
    data_end: Option<u64>,
    tracks: Vec<Track>,
    /// The samples of the current fragment whose data has not arrived yet, sorted by offset.
    pending: VecDeque<SampleLocation>,
    /// The lowest data offset in the fragment, if offsets are absolute. Such offsets are rebased to the `mdat` box, because
    /// the stream may lack the beginning of the file.
    lowest_absolute_offset: Option<u64>,
    /// The current fragment's samples whose data has arrived, and their total size in bytes.
    ready: Vec<SampleLocation>,
    ready_bytes: usize,
    /// Whether `mdat` came before `moov` (the index). Most programs write files in this order.
    pub(super) is_index_last: bool,
    pub(super) queue: EventQueue,
}

impl Mp4Reader {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
        while self.read_next().is_some() {}
    }

    /// Handles a gap in the input: emits the samples received, and drops the rest of the fragment or index.
    pub(super) fn handle_loss(&mut self) {
        self.flush_fragment();
        (self.buffer, self.skip_to, self.data_end) = (BytesMut::new(), 0, None);
        self.pending.clear();
        self.tracks.iter_mut().for_each(Track::handle_loss);
    }

    /// The rotation and pixel aspect ratio of the video track.
    pub(super) fn geometry(&self) -> Geometry {
        self.tracks
            .iter()
            .find(|track| track.kind() == Some(Kind::Video))
            .map(|track| track.geometry)
            .unwrap_or_default()
    }

    /// Parses `moov`. For video and for audio, picks the first track with the most widely supported codec.
    pub(super) fn read_moov(&mut self, moov: &Bytes) {
        self.flush_fragment();
        let traks = boxes(moov).filter(|(kind, _)| kind == b"trak").take(TRACKS_MAX);
        let mut tracks: Vec<Track> = traks.filter_map(|(_, trak)| Track::read(moov, trak)).collect();
        tracks.sort_by_key(Track::rank);
        let mut kinds = Vec::new();
        for track in &mut tracks {
            match track.kind() {
                Some(kind) if kinds.contains(&kind) => {
                    self.queue.leave_out(if kind == Kind::Video { "further video" } else { "further sound" });
                    track.ignore();
                }
                kind => kinds.extend(kind),
            }
        }
        self.queue.expect_kinds(kinds);
        tracks.iter_mut().for_each(|track| track.announce_stream(&mut self.queue));
        self.tracks = tracks;
        self.pending.clear();
    }

    /// The indexed sample that is decoded next. For callers that can seek in the file.
    pub(super) fn next_in_time(&mut self) -> Option<SampleLocation> {
        self.earliest_track(|place| place.sample.time).and_then(|track| self.tracks[track].take_indexed(track))
    }

    /// Forgets the rest of a track's index.
    pub(super) fn drop_index(&mut self, track: usize) {
        self.tracks[track].drop_index();
    }

    /// Passes the sample at `place`, with its `data`, to its track.
    pub(super) fn emit_sample(&mut self, place: SampleLocation, data: Bytes) {
        self.tracks[place.track].emit_sample(&mut self.queue, Sample { data, ..place.sample });
    }

    /// The track whose next indexed sample has the lowest value of `key`.
    fn earliest_track<T: Ord>(&self, key: impl Fn(&SampleLocation) -> T) -> Option<usize> {
        let nexts = self.tracks.iter().enumerate().filter_map(|(at, track)| Some((key(track.peek_indexed()?), at)));
        nexts.min().map(|(_, track)| track)
    }

    /// Reads a box or a sample. `None` if more bytes are needed.
    fn read_next(&mut self) -> Option<()> {
        self.skip()?;
        if let Some(end) = self.data_end {
            return self.read_sample(end);
        }
        let head = Head::read(&self.buffer);
        let Some(head) = head.filter(|head| head.box_bytes < u64::MAX || head.kind == *b"mdat") else {
            // Data is missing: skip to the next header or fragment.
            self.buffer.get(Head::BYTES_MAX)?;
            let next =
                (1..self.buffer.len()).find(|at| is_resync_point(&self.buffer[*at..])).unwrap_or(self.buffer.len());
            self.skip_to = self.position.saturating_add(next as u64);
            return Some(());
        };
        if head.kind == *b"ftyp" {
            self.position = 0;
        }
        let (begin, end) = (self.position, self.position.saturating_add(head.box_bytes));
        match (&head.kind, usize::try_from(head.box_bytes)) {
            (b"mdat", _) => self.begin_data(begin.saturating_add(head.bytes as u64), end),
            (b"moov" | b"moof", Ok(length @ ..=BOX_BYTES_MAX)) => {
                let content = Bytes::copy_from_slice(self.buffer.get(head.bytes..length)?);
                if head.kind == *b"moov" {
                    self.read_moov(&content);
                } else {
                    self.read_fragment(&content, begin);
                }
                self.skip_to = end;
            }
            _ => self.skip_to = end,
        }
        Some(())
    }

    /// Drops bytes up to `skip_to`. `None` if more bytes are needed.
    fn skip(&mut self) -> Option<()> {
        let wanted = self.skip_to.saturating_sub(self.position);
        let skipped = usize::try_from(wanted).unwrap_or(usize::MAX).min(self.buffer.len());
        self.buffer.advance(skipped);
        self.position = self.position.saturating_add(skipped as u64);
        (skipped as u64 == wanted).then_some(())
    }

    fn begin_data(&mut self, begin: u64, end: u64) {
        self.is_index_last |= self.tracks.is_empty();
        if let Some(lowest) = self.lowest_absolute_offset.take() {
            for place in &mut self.pending {
                place.offset = begin.saturating_add(place.offset - lowest);
            }
        }
        (self.skip_to, self.data_end) = (begin, Some(end));
    }

    /// Reads the next sample of the `mdat` box that ends at `end`. `None` if more bytes are needed.
    fn read_sample(&mut self, end: u64) -> Option<()> {
        let indexed = self.earliest_track(|place| place.offset);
        let next = indexed.and_then(|track| self.tracks[track].peek_indexed()).or(self.pending.front());
        let Some((offset, length)) = next.map(|next| (next.offset, next.length)).filter(|(offset, _)| *offset < end)
        else {
            self.flush_fragment();
            (self.skip_to, self.data_end) = (end, None);
            return Some(());
        };
        if offset > self.position {
            self.skip_to = offset;
            return Some(());
        }
        let is_there = offset == self.position && length as u64 <= end - offset && length <= SAMPLE_BYTES_MAX;
        let data = if is_there { Bytes::copy_from_slice(self.buffer.get(..length)?) } else { Bytes::new() };
        if !is_there && length > 0 {
            self.queue.leave_out("frames that are too large or not where the index says");
        }
        self.skip_to = self.position + data.len() as u64;
        match indexed {
            // A corrupt index may list millions of samples at offsets that have already passed.
            Some(track) if offset < self.position => self.drop_index(track),
            Some(track) => self.tracks[track]
                .take_indexed(track)
                .into_iter()
                .for_each(|place| self.emit_sample(place, data.clone())),
            None => {
                let place = self.pending.pop_front()?;
                self.ready_bytes += data.len();
                self.ready.push(SampleLocation { sample: Sample { data, ..place.sample }, ..place });
                if self.ready_bytes > BOX_BYTES_MAX {
                    self.flush_fragment();
                }
            }
        }
        Some(())
    }

    /// Releases a fragment's samples in time order. The fragment itself stores them track by track.
    pub(super) fn flush_fragment(&mut self) {
        let mut ready = std::mem::take(&mut self.ready);
        self.ready_bytes = 0;
        ready.sort_by_key(|place| place.sample.time);
        for place in ready {
            self.tracks[place.track].emit_sample(&mut self.queue, place.sample);
        }
    }

    /// Lists the samples of the fragment whose `moof` begins at `offset`.
    fn read_fragment(&mut self, moof: &[u8], offset: u64) {
        let (mut places, mut end, mut is_absolute) = (Vec::new(), offset, false);
        for (_, traf) in boxes(moof).filter(|(kind, _)| kind == b"traf") {
            let Some(tfhd) = child(traf, b"tfhd") else { continue };
            let Some(track) = self.tracks.iter().position(|track| track.matches_tfhd(tfhd)) else { continue };
            let first = places.len();
            let fragment = mp4_samples::Fragment { track, traf, tfhd, offset };
            is_absolute |= fragment.is_absolute();
            let _ = fragment.read(&mut self.tracks[track].timing, &mut end, &mut places);
            self.tracks[track].timing.keep_delays_positive(&mut places[first..]);
        }
        places.sort_by_key(|place| place.offset);
        self.lowest_absolute_offset = places.first().map(|first| first.offset).filter(|_| is_absolute);
        places.retain(|place| self.tracks[place.track].kind().is_some());
        self.pending = places.into();
        self.tracks.iter_mut().for_each(Track::drop_index);
    }
}
