//! Rate-adaptive chunk sizes, which limit the store-and-forward delay at each level of a tree.
//!
//! A relay cannot pass on a chunk before it has all of it, nor read a TLS record before that is whole. So each level of a
//! tree adds the time that one piece takes on a link. A link carries at least the track's rate, so a piece that holds a few
//! milliseconds of the track adds no more delay than that. A slow track travels in single packets, and a fast one in full chunks.

use std::time::{Duration, Instant};

use super::Track;
use crate::relay::frame::CHUNK_BYTES_MAX;

/// The payload that fills one TCP segment on Ethernet, with the headers of its frame, of Yamux and of TLS.
const PACKET_BYTES: usize = 1400;
/// The pieces for each second of a track. Each piece costs a system call at every level.
const PIECES_PER_S: u64 = 128;
/// The period over which the bytes are counted.
const PERIOD: Duration = Duration::from_secs(1);

/// The recent rate of a track at one node, and whether its origin cuts objects by that rate.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    is_cut_by_rate: bool,
    /// The beginning of the present period, and the track's total bytes then.
    period: Option<(Instant, u64)>,
    /// Bytes a second in the period before.
    rate: u64,
}

impl Pieces {
    /// Begins a new period if one is due. `total` is the track's bytes so far.
    pub(super) fn note(&mut self, now: Instant, total: u64) {
        let (since, before) = *self.period.get_or_insert((now, 0));
        let lasted = now.saturating_duration_since(since);
        if lasted >= PERIOD {
            self.rate = ((total - before) as f64 / lasted.as_secs_f64()) as u64;
            self.period = Some((now, total));
        }
    }

    /// The size of a piece. A burst counts at once, so that most of it travels in large pieces.
    fn bytes(&self, total: u64) -> usize {
        let recent = total - self.period.map_or(0, |(_, before)| before);
        let bytes = usize::try_from(self.rate.max(recent) / PIECES_PER_S).unwrap_or(usize::MAX);
        if bytes >= CHUNK_BYTES_MAX { CHUNK_BYTES_MAX } else { (bytes / PACKET_BYTES).max(1) * PACKET_BYTES }
    }
}

impl Track {
    /// Sets whether this origin cuts objects by the track's rate. Otherwise it fills every chunk but the last.
    ///
    /// A publication that may be resumed must not cut by rate: a node that has a part of an object relies on the same chunk
    /// boundaries.
    pub const fn set_cut_by_rate(&mut self, is_cut_by_rate: bool) {
        self.pieces.is_cut_by_rate = is_cut_by_rate;
    }

    /// The bytes after which a write to a link should end, at the next end of a frame; `None` if the track is fast, or
    /// published at full speed.
    #[must_use]
    pub fn piece_bytes(&self) -> Option<usize> {
        let bytes = self.pieces.bytes(self.counters.bytes);
        if self.at_full_speed || bytes == CHUNK_BYTES_MAX { None } else { Some(bytes) }
    }

    /// The payload bytes of the chunks of the next object.
    pub(super) fn chunk_bytes(&self) -> usize {
        match self.piece_bytes() {
            Some(bytes) if self.pieces.is_cut_by_rate => bytes,
            None if self.pieces.is_cut_by_rate => self.window.chunk_bytes_max().max(PACKET_BYTES),
            _ => CHUNK_BYTES_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::relay::{
        Decoder, Feed, Frame, Mode, OBJECT_BYTES_MAX, Pull, Start, TrackConfig,
        track::{Assembler, Read, ReaderKind},
    };

    fn origin() -> Track {
        let mut track = Track::new_origin(TrackConfig::default(), Mode::Live);
        track.set_cut_by_rate(true);
        track
    }

    #[test]
    fn pieces_follow_the_rate_up_and_down() {
        let mut now = Instant::now();
        let mut track = origin();
        for (rate, piece) in [(250_000, Some(1400)), (2_000_000, Some(15_400)), (10_000_000, None), (100, Some(1400))] {
            for _ in 0..75 {
                track.publish(now, &vec![7; rate / 25]);
                now += PERIOD / 25;
                track.handle_timeout(now);
            }
            assert_eq!(track.piece_bytes(), piece, "{rate} bytes a second");
        }
        track.set_at_full_speed(true);
        assert_eq!(track.piece_bytes(), None);
    }

    #[test]
    fn an_object_of_any_size_passes_the_decoder_whole_however_it_is_cut() {
        for seed in banyan_testkit::fresh_seeds(1) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let now = Instant::now();
            let mut lengths = vec![0, 4_084, 256 * PACKET_BYTES, 256 * PACKET_BYTES + 1, OBJECT_BYTES_MAX];
            lengths.extend((10..22).map(|bits| rng.usize(..1 << bits)));
            for length in lengths {
                let mut payload = vec![0; length];
                rng.fill(&mut payload);
                let mut parent = origin();
                let mut feed = Feed::new(now, &mut parent, 1, Start::Oldest, 0);
                parent.publish(now, &payload);
                let mut wire = BytesMut::new();
                feed.fill(&mut parent, usize::MAX, |frame| frame.encode(&mut wire));

                let mut child = Track::new(TrackConfig::default(), Mode::Live, 0);
                let reader = child.open_reader(now, ReaderKind::Local, Start::Oldest).0;
                let mut decoder = Decoder::with_runs();
                let mut pull = Pull::new(1);
                while let Some(frame) = decoder.decode(&mut wire).expect("it is within the limits") {
                    if let Frame::Chunk(chunk) = &frame {
                        assert!(chunk.payload_bytes() <= length.div_ceil(256).max(4_083), "seed {seed}: {length}");
                        pull.take(now, &mut child, frame).expect("it is in order");
                    }
                }
                let mut assembler = Assembler::default();
                let mut got = Vec::new();
                while let Read::Frame(Frame::Chunk(chunk)) = child.read(reader) {
                    got.extend(assembler.take(&chunk));
                }
                assert!(got == [(0, payload.into())], "seed {seed}: {length}");
            }
        }
    }

    #[test]
    fn a_burst_of_small_objects_on_a_slow_track_makes_no_long_run() {
        let now = Instant::now();
        let mut track = origin();
        let reader = track.open_reader(now, ReaderKind::Local, Start::Oldest).0;
        for _ in 0..100 {
            track.publish(now, &[7; 188]);
        }
        let mut objects = 0;
        while let Read::Frame(Frame::Chunk(chunk)) = track.read(reader) {
            assert!(chunk.payload_bytes() <= PACKET_BYTES, "{} objects", chunk.count);
            objects += chunk.count;
        }
        assert_eq!(objects, 100);
    }

    #[test]
    fn the_small_chunks_of_large_objects_expire() {
        let now = Instant::now();
        let mut track = origin();
        for second in 0..300 {
            track.publish(now + second * PERIOD, &[7; 10_000]);
            track.handle_timeout(now + second * PERIOD);
        }
        assert_eq!(track.ring().oldest(), 300 - 256);
    }
}
