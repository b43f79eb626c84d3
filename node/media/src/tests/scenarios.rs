//! Tests of single cases.

use super::*;

fn stream(name: &str) -> &'static [u8] {
    samples().into_iter().find(|sample| sample.name == name).expect("it is recorded").stream
}

fn find(stream: &[u8]) -> Found {
    let (pieces, _) = cut(stream, &[]);
    assert!(join(&pieces) == stream);
    found(&pieces)
}

/// The maximum bytes held back while `part` of a stream is fed byte by byte.
fn held_bytes(stream: &[u8], part: Range<usize>) -> usize {
    let mut cutter = Cutter::new(PIECE_BYTES_MAX);
    let (mut held, mut held_max) = (0, 0);
    for (at, byte) in stream[..part.end].iter().enumerate() {
        cutter.push(Bytes::copy_from_slice(&[*byte]));
        held += 1;
        held -= std::iter::from_fn(|| cutter.next_piece()).map(|piece| piece.payload.len()).sum::<usize>();
        if at >= part.start {
            held_max = held_max.max(held);
        }
    }
    held_max
}

#[test]
fn changed_tables_are_a_header_and_repeated_ones_are_not() {
    let (first, second) = (stream("h264-aac.ts"), stream("h265.ts"));
    let at = first.len();
    assert_eq!(find(&[first, second].concat()).headers, [188..564, at + 188..at + 564]);
    assert_eq!(find(&[first, first].concat()).headers, Vec::from_iter(Some(188..564)));
}

#[test]
fn source_that_starts_again_brings_a_new_header() {
    for name in ["keyframes.mp4", "live.webm", "h264-aac.mkv", "theora-vorbis.ogg", "opus.ogg", "h264-aac.flv"] {
        let stream = stream(name);
        let once = find(stream);
        let twice = find(&[stream, stream].concat());
        let again = once.headers.iter().map(|header| header.start + stream.len()..header.end + stream.len());
        assert_eq!(twice.headers, once.headers.iter().cloned().chain(again).collect::<Vec<_>>(), "{name}");
        assert_eq!(twice.starts.len(), 2 * once.starts.len(), "{name}");
    }
}

#[test]
fn key_frames_in_ts_are_found_without_indicators() {
    for name in ["h264-aac.ts", "h265.ts", "mpeg2.ts"] {
        let mut bare = stream(name).to_vec();
        for packet in bare.as_chunks_mut::<188>().0.iter_mut().filter(|packet| packet[3] & 0x20 != 0 && packet[4] > 0) {
            packet[5] &= !0x40;
        }
        assert!(bare != stream(name));
        assert_eq!(find(&bare), find(stream(name)), "{name}");
    }
}

#[test]
fn ts_is_in_step_again_after_garbage() {
    let stream = stream("h264-aac.ts");
    let garbage = [0x47; 100];
    let starts = find(&[&stream[..1000], &garbage, &stream[1100..]].concat()).starts;
    assert_eq!(starts, find(stream).starts, "changed");
    let starts = find(&[&stream[..1000], &garbage, &stream[1000..]].concat()).starts;
    assert_eq!(starts, [564, 11192, 22096], "inserted");
}

#[test]
fn starts_are_found_again_after_a_source_broke_off() {
    for (name, cut_at) in [("keyframes.mp4", 9000), ("live.webm", 11000), ("opus.ogg", 4000), ("h264-aac.ts", 9000)] {
        let stream = stream(name);
        let starts = find(&[&stream[..cut_at], stream].concat()).starts;
        let last = find(stream).starts.last().map(|start| start + cut_at);
        assert_eq!(starts.last().copied(), last, "{name}");
    }
}

#[test]
fn ts_header_goes_on_to_the_map_wherever_it_comes() {
    let stream = stream("h264-aac.ts");
    let null_packet = [&[0x47, 0x1F, 0xFF, 0x10][..], &[0xFF; 184]].concat();
    let apart = [&stream[..376], &null_packet, &stream[376..]].concat();
    assert_eq!(find(&apart), Found { headers: Vec::from_iter(Some(188..752)), starts: vec![752, 11280, 22184] });
}

#[test]
fn little_is_held_back() {
    let ts = stream("h264-aac.ts");
    assert!(held_bytes(ts, 0..ts.len()) <= 2 * 188, "a packet, and a part of the next");
    let mp4 = stream("keyframes.mp4");
    let mdat = mp4.windows(4).position(|kind| kind == b"mdat").expect("it has one") + 4;
    assert_eq!(held_bytes(mp4, mdat..7182), 0, "data flows");
    let ogg = stream("opus.ogg");
    assert!(held_bytes(ogg, 300..ogg.len()) < 100, "the beginning of a page");
    let webm = stream("live.webm");
    assert!(held_bytes(webm, 510..webm.len()) < 200, "what stands before the first video");
    let h264 = stream("stream.h264");
    assert!(held_bytes(h264, 700..h264.len()) < 100, "what stands before a picture");
}

#[test]
fn picture_within_a_picture_does_not_end_it() {
    let pictures = stream("pictures.mjpeg");
    let thumbnail = &pictures[..593];
    let segment = [&[0xFF, 0xE1][..], &(thumbnail.len() as u16 + 2).to_be_bytes(), thumbnail].concat();
    let picture = [&pictures[..2], &segment, &pictures[2..593]].concat();
    let (pieces, _) = cut(&[&picture[..], b"between", &picture].concat(), &[]);
    let lengths: Vec<_> = pieces.iter().map(|piece| (piece.payload.len(), piece.mark)).collect();
    assert_eq!(lengths, [(picture.len(), Mark::Start), (7, Mark::Plain), (picture.len(), Mark::Start)]);
}

#[test]
fn picture_is_one_piece_up_to_the_largest_object() {
    let picture = |bytes: usize| {
        let head = [0xFF, 0xD8, 0xFF, 0xDA, 0, 2];
        [&head[..], &vec![7; bytes - 8], &[0xFF, 0xD9]].concat()
    };
    let small = picture(10);
    let (pieces, _) = cut(&[picture(banyan_proto::relay::OBJECT_BYTES_MAX), small.clone()].concat(), &[100_000; 100]);
    assert_eq!(
        pieces.iter().map(|piece| piece.payload.len()).collect::<Vec<_>>(),
        [banyan_proto::relay::OBJECT_BYTES_MAX, 10]
    );
    let over = banyan_proto::relay::OBJECT_BYTES_MAX + 1;
    assert_eq!(find(&[picture(over), small].concat()).starts, [over]);
}

#[test]
fn too_large_a_header_is_none() {
    let webm = stream("live.webm");
    let cluster = webm.windows(4).position(|id| id == [0x1F, 0x43, 0xB6, 0x75]).expect("it has one");
    let with_void = |bytes: u32| {
        let void = [&[0xEC, 0x10][..], &bytes.to_be_bytes()[1..], &vec![0; bytes as usize]].concat();
        find(&[&webm[..cluster], &void, &webm[cluster..]].concat())
    };
    assert_eq!(with_void(1_000_000).starts.len(), 3);
    assert_eq!(with_void(4_190_000).headers.len(), 1);
    assert_eq!(with_void(HEADER_BYTES_MAX as u32), Found::default());
}

#[test]
fn samples_are_cut_at_whole_frames() {
    let wav = include_bytes!("../../samples/pcm24.wav");
    let (pieces, container) = cut(wav, &[1, 60, 30, 5, 1, 1, 1, 9, 5000, 7]);
    assert_eq!(container, Some(Container::Wav));
    assert!(join(&pieces) == wav);
    let found = found(&pieces);
    assert_eq!(found.headers, Vec::from_iter(Some(0..68)));
    assert!(found.starts.len() > 12);
    assert!(found.starts.iter().all(|start| (start - 68) % 3 == 0));
}

/// An element of Matroska; its length takes one byte.
fn element(id: &[u8], body: &[u8]) -> Vec<u8> {
    [id, &[0x80 | body.len() as u8], body].concat()
}

#[test]
fn block_without_reference_is_a_key_frame() {
    let webm = stream("live.webm");
    let header = find(webm).headers[0].clone();
    let block = element(&[0xA1], &[0x81, 0, 0, 0, 1, 2, 3]);
    let cluster =
        |group: &[u8]| [&[0x1F, 0x43, 0xB6, 0x75, 0xFF, 0xE7, 0x81, 0][..], &element(&[0xA0], group)].concat();
    let key = cluster(&block);
    let other = cluster(&[&block[..], &element(&[0xFB], &[1])].concat());
    let stream = [&webm[header.clone()], &key, &other, &key].concat();
    assert_eq!(find(&stream).starts, [header.end, header.end + key.len() + other.len()]);
}

#[test]
fn mp4_is_detected_with_any_length_of_its_first_box_and_any_first_read() {
    // The lengths from 256 to 511 begin like a start code.
    for length in 16..1024_u32 {
        let stream = [&length.to_be_bytes()[..], b"ftypisom"].concat();
        for read in 1..stream.len() {
            assert_eq!(cut(&stream, &[read]).1, Some(Container::Mp4), "a box of {length} bytes, a read of {read}");
        }
    }
}
