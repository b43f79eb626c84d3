use std::ops::Range;

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::Index};

use super::*;

mod scenarios;

const PIECE_BYTES_MAX: usize = 4096;

/// A recorded stream and its expected contents.
struct Sample {
    name: &'static str,
    container: Container,
    stream: &'static [u8],
    found: Found,
}

/// Where headers lie in a stream, and where starts begin.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Found {
    headers: Vec<Range<usize>>,
    starts: Vec<usize>,
}

/// Starts of video are where `ffprobe -show_packets` says that key frames are, or at the boxes before them.
fn samples() -> Vec<Sample> {
    macro_rules! samples {
        ($($name:literal $container:ident $headers:expr, $starts:expr;)*) => {
            vec![$(Sample {
                name: $name,
                container: Container::$container,
                stream: include_bytes!(concat!("../../samples/", $name)),
                found: Found { headers: Option::<Range<usize>>::into_iter($headers).collect(), starts: $starts.to_vec() },
            }),*]
        };
    }
    samples! {
        "h264-aac.ts" MpegTs Some(188..564), [564, 11092, 21996];
        "h265.ts" MpegTs Some(188..564), [564, 8648, 17484];
        "mpeg2.ts" MpegTs Some(188..564), [564, 6956, 13348];
        "aac.ts" MpegTs Some(188..564), [564, 2444, 4324, 6016, 7896, 9588, 11468, 13160];
        "keyframes.mp4" Mp4 Some(0..1213), [1213, 7182, 11722];
        "short.mp4" Mp4 Some(0..1213), [1213, 7145, 11876];
        "frames.mp4" Mp4 Some(0..1213), [1623, 11170, 19582];
        "absolute.mp4" Mp4 Some(0..1221), [1221, 7206, 11762];
        "whole.mp4" Mp4 None, [];
        "vp8-opus.webm" WebM Some(0..587), [587, 5116, 10339];
        "live.webm" WebM Some(0..501), [501, 4980, 10202];
        "opus.webm" WebM Some(0..439), [439];
        "h264-aac.mkv" Matroska Some(0..554), [554, 6182, 10421];
        "opus.ogg" Ogg Some(0..121), [121, 639, 1167, 1563, 2034, 2513, 3001, 3489, 3977, 4465, 4949, 5437, 5960, 6498, 7041, 7590];
        "vorbis.ogg" Ogg Some(0..3361), [3361, 3561, 3755, 3951, 4147, 4340, 4535, 4730, 4924, 5118, 5314, 5510, 5703, 5898];
        "flac.ogg" Ogg Some(0..146), [146, 1430, 2739, 4018, 5312, 6612, 7882, 9176, 10473, 11759, 13064, 14381, 15687, 16981];
        "speex.ogg" Ogg Some(0..175), [175, 912, 1649, 2386, 3123, 3860, 4597, 5334, 6071, 6808, 7545, 8282, 9019, 9756, 10493];
        "theora-vorbis.ogg" Ogg Some(0..6723), [6723, 7936, 9168];
        "h264-aac.flv" Flv Some(0..376), [643, 6498, 11218];
        "aac.flv" Flv Some(0..218), [218, 786, 1217, 1641, 2066, 2495, 2901, 3319, 3740, 4151, 4573, 4996, 5416, 5826, 6235, 6662, 7086, 7499, 7917, 8337, 8757, 9180, 9593, 10012];
        "stream.h264" H264 Some(0..35), [35, 2219, 3434];
        "stream.h265" H265 Some(0..84), [84, 2923, 5898];
        "pictures.mjpeg" Jpeg None, [0, 593, 1186, 1783, 2376, 2968, 3565, 4155, 4745, 5338, 5932, 6521, 7112, 7705, 8294, 8888, 9484, 10080, 10675, 11270, 11861, 12456, 13047, 13636, 14226, 14812, 15398, 15980, 16564, 17148];
    }
}

/// Cuts a stream that is read in chunks of `sizes`. The last read takes the rest.
fn cut(stream: &[u8], sizes: &[usize]) -> (Vec<Piece>, Option<Container>) {
    let mut cutter = Cutter::new(PIECE_BYTES_MAX);
    let mut pieces = Vec::new();
    let mut rest = Bytes::copy_from_slice(stream);
    for size in sizes.iter().copied().chain([usize::MAX]) {
        cutter.push(rest.split_to(size.min(rest.len())));
        pieces.extend(std::iter::from_fn(|| cutter.next_piece()));
    }
    pieces.extend(std::iter::from_fn(|| cutter.finish()));
    (pieces, cutter.container())
}

fn join(pieces: &[Piece]) -> Vec<u8> {
    pieces.iter().flat_map(|piece| piece.payload.clone()).collect()
}

fn found(pieces: &[Piece]) -> Found {
    let mut found = Found::default();
    let mut at = 0;
    for piece in pieces {
        let end = at + piece.payload.len();
        match piece.mark {
            Mark::Plain => {}
            Mark::Start => found.starts.push(at),
            Mark::Header => match found.headers.last_mut() {
                Some(header) if header.end == at => header.end = end,
                _ => found.headers.push(at..end),
            },
        }
        at = end;
    }
    found
}

/// The bytes that a late reader gets: the header, then everything from `start` on.
fn from_start(stream: &[u8], found: &Found, start: usize) -> Vec<u8> {
    let header = found.headers.iter().rfind(|header| header.end <= start).cloned().unwrap_or_default();
    [&stream[header], &stream[start..]].concat()
}

#[test]
fn headers_and_starts_of_recorded_streams_are_found() {
    for sample in samples() {
        let (pieces, container) = cut(sample.stream, &[]);
        assert_eq!(container, Some(sample.container), "{}", sample.name);
        assert_eq!(found(&pieces), sample.found, "{}", sample.name);
        assert!(join(&pieces) == sample.stream, "{}", sample.name);
    }
}

#[test]
fn stream_from_any_start_has_the_same_starts_behind_its_header() {
    for Sample { name, stream, found: expected, container } in samples() {
        for (index, start) in expected.starts.iter().enumerate() {
            let (pieces, again) = cut(&from_start(stream, &expected, *start), &[]);
            assert_eq!(again, Some(container), "{name} from {start}");
            let header_bytes = expected.headers.first().map_or(0, Range::len);
            let starts: Vec<usize> =
                expected.starts[index..].iter().map(|later| later - start + header_bytes).collect();
            assert_eq!(found(&pieces).starts, starts, "{name} from {start}");
        }
    }
}

#[test]
fn unknown_bytes_flow_as_they_were_read() {
    for text in ["hello", "Go on, this begins like a packet", "\0\0", "RIFF", "\u{1}"] {
        let mut cutter = Cutter::new(8);
        let mut read = |bytes: &'static str| {
            cutter.push(bytes.into());
            std::iter::from_fn(|| cutter.next_piece()).map(|piece| piece.payload).collect::<Vec<_>>()
        };
        let _ = read(text);
        let _ = read("........................");
        assert_eq!(read("live"), ["live"], "nothing is held back after {text:?}");
        assert_eq!(read("0123456789"), ["01234567", "89"]);
        assert_eq!(cutter.finish(), None);
        assert_eq!(cutter.container(), None);
    }
}

#[test]
fn what_ends_before_it_is_known_is_not_lost() {
    for stream in [&b""[..], b"G", b"\0\0\0", &[0xFF, 0xD8, 0xFF], &[0x47; 188]] {
        assert_eq!(join(&cut(stream, &[1, 1]).0), stream);
    }
}

/// A kind of damage to a stream.
#[derive(Debug, Clone)]
enum Damage {
    Change(Index, u8),
    Insert(Index, Vec<u8>),
    Truncate(Index),
    /// The stream continues with another source.
    Restart(Index, Index),
}

fn damage() -> impl Strategy<Value = Damage> {
    prop_oneof![
        (any::<Index>(), any::<u8>()).prop_map(|(at, byte)| Damage::Change(at, byte)),
        (any::<Index>(), vec(any::<u8>(), 1..400)).prop_map(|(at, bytes)| Damage::Insert(at, bytes)),
        any::<Index>().prop_map(Damage::Truncate),
        (any::<Index>(), any::<Index>()).prop_map(|(at, sample)| Damage::Restart(at, sample)),
    ]
}

fn apply(stream: &mut Vec<u8>, damage: &Damage) {
    match damage {
        _ if stream.is_empty() => {}
        Damage::Change(at, byte) => *at.get_mut(stream) = *byte,
        Damage::Insert(at, bytes) => {
            let at = at.index(stream.len());
            stream.splice(at..at, bytes.iter().copied());
        }
        Damage::Truncate(at) => stream.truncate(at.index(stream.len())),
        Damage::Restart(at, sample) => {
            stream.truncate(at.index(stream.len()));
            stream.extend_from_slice(sample.get(&samples()).stream);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn no_byte_changes_and_marks_do_not_depend_on_reads(
        sample: Index,
        damages in vec(damage(), 0..4),
        sizes in vec(prop_oneof![0usize..9, 0usize..3000], 0..60),
    ) {
        let mut stream = sample.get(&samples()).stream.to_vec();
        damages.iter().for_each(|damage| apply(&mut stream, damage));
        let (whole, container) = cut(&stream, &[]);
        let (pieces, again) = cut(&stream, &sizes);
        prop_assert!(join(&whole) == stream);
        prop_assert!(join(&pieces) == stream);
        prop_assert_eq!(container, again);
        prop_assert!(pieces.iter().all(|piece| !piece.payload.is_empty()));
        prop_assert_eq!(found(&pieces), found(&whole));
    }
}
