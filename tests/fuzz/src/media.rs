//! What users pipe into a track.

use banyan_media::{Container, Cutter, Piece};
use banyan_proto::relay::Mark;
use bytes::Bytes;

/// Streams of audio and video, read in any pieces: the same bytes come out, and the same is found in them.
pub fn media(data: &[u8]) {
    let Some((step, data)) = data.split_first() else { return };
    let (container, whole) = found(data, data.len().max(1));
    let (again, pieces) = found(data, usize::from(*step) + 1);
    assert_eq!(again, container);
    // Of WAV each piece is a start, and pieces end where reads do.
    assert!(container == Some(Container::Wav) || pieces == whole, "{pieces:?}, read as a whole {whole:?}");
}

/// Where headers begin and end, and where starts begin.
fn found(data: &[u8], step: usize) -> (Option<Container>, Vec<(usize, Mark)>) {
    let mut cutter = Cutter::new(4096);
    let mut pieces = Vec::new();
    for read in data.chunks(step) {
        cutter.push(Bytes::copy_from_slice(read));
        pieces.extend(std::iter::from_fn(|| cutter.next_piece()));
    }
    pieces.extend(std::iter::from_fn(|| cutter.finish()));
    let (mut at, mut before, mut found) = (0, Mark::Plain, Vec::new());
    for Piece { payload, mark } in pieces {
        assert!(!payload.is_empty() && data[at..].starts_with(&payload), "bytes changed at {at}");
        if mark == Mark::Start || mark != before && (mark == Mark::Header || before == Mark::Header) {
            found.push((at, mark));
        }
        at += payload.len();
        before = mark;
    }
    assert_eq!(at, data.len());
    (cutter.container(), found)
}
