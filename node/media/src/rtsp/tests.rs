use std::time::Duration;

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::remux::{Event, Kind, Reader};

/// A description with a truncated origin line, an unsupported codec, and lines without a carriage return.
const SDP: &str = "v=0\no=- 1 1 IN\na=control:*\nm=video 0 RTP/AVP 96\na=rtpmap:96 h264/90000\na=control:v\n\
    a=fmtp:96 packetization-mode=1; sprop-parameter-sets=Z0LACtoR/58BEAAAAwAQAAADAUDxImo=,aM4Pyw\n\
    m=audio 0 RTP/AVP 8 97\na=rtpmap:97 MPEG4-GENERIC/48000/1\na=fmtp:97 mode=AAC-hbr;SizeLength=13;config=1188\na=control:a\n";

fn packet(payload_type: u8, sequence: u16, stamp: u32, payload: &[u8]) -> Vec<u8> {
    [&[0x80, 0x80 | payload_type][..], &sequence.to_be_bytes(), &stamp.to_be_bytes(), &[9; 4], payload].concat()
}

/// Ticks from the last picture to the sound of the same moment. The camera sends pictures from its third second on, and
/// they arrive `late_ms` after the sound.
fn apart(info: &str, has_reports: bool, late_ms: u64) -> i64 {
    let mut receiver = Receiver::new(&Description::read(SDP).expect("it is known"));
    receiver.announce(info);
    for at in 0..100u32 {
        let stamps = [(u32::MAX - 200_000).wrapping_add(3_600 * at), 50_000_000 + 1_920 * at];
        for (index, stamp) in stamps.into_iter().enumerate().filter(|_| has_reports && at == 70) {
            receiver.report(index, &[&[0x80, 200, 0, 6][..], &[9; 4], &[7; 8], &stamp.to_be_bytes()].concat());
        }
        let arrived = Duration::from_millis(40 * u64::from(at));
        if at >= 50 {
            let picture = packet(96, at as u16, stamps[0], &[0x65, 0x88, 1, at as u8]);
            assert!(receiver.packet(0, &picture, arrived + Duration::from_millis(late_ms)));
        }
        assert!(receiver.packet(1, &packet(97, at as u16, stamps[1], &[0, 16, 0, 8, at as u8]), arrived));
    }
    let mut reader = Reader::default();
    reader.push(&receiver.output()).expect("it is MPEG-TS");
    let events: Vec<Event> = std::iter::from_fn(|| reader.next()).collect();
    let time = |kind| {
        let time = |event: &Event| match event {
            Event::Sample(sample) if sample.kind == kind && sample.data.ends_with(&[97]) => Some(sample.time),
            _ => None,
        };
        events.iter().find_map(time).expect("it has come")
    };
    time(Kind::Sound) - time(Kind::Video)
}

#[test]
fn sound_is_in_step_by_whatever_the_camera_says_right() {
    let right = format!("url=rtsp://c/s/v;seq=0;rtptime={},url=rtsp://c/s/a;rtptime=50000000", u32::MAX - 200_000);
    let wrong = "url=rtsp://c/s/v;rtptime=0,url=rtsp://c/s/a;rtptime=0";
    for (info, has_reports, late_ms) in
        [(&right[..], false, 700), (wrong, true, 700), ("", true, 700), (wrong, false, 0)]
    {
        assert!(apart(info, has_reports, late_ms).abs() <= 1, "{info}, {has_reports}");
    }
}

#[test]
fn unknown_sound_is_left_out_and_unknown_video_refused() {
    let read = |from, to| Description::read(&SDP.replace(from, to)).map(|found| (found.media.len(), found.left_out));
    assert_eq!(read("8 97", "8"), Ok((1, vec!["PCMA".to_owned()])));
    assert_eq!(read("h264", "VP8"), Err("VP8".to_owned()));
    assert_eq!(read("AVP 96", "AVP 33"), Ok((1, Vec::new())));
    assert_eq!(Description::read(""), Err("neither video nor sound".to_owned()));
}

#[test]
fn rtp_is_taken_off_mpeg_ts_alone() {
    let ts = &include_bytes!("../../../tests/media/h264-aac.ts")[..7 * 188];
    assert_eq!(without_rtp(&packet(33, 1, 2, ts)), ts);
    for other in [ts, &ts[5..], &packet(33, 1, 2, b"other data"), &[]] {
        assert_eq!(without_rtp(other), other);
    }
}

proptest! {
    #[test]
    fn messages_do_not_depend_on_reads(size in 1usize..90) {
        let sent = b"\r\nRTSP/1.0 200 OK\nCSeq: 1\ncontent-length: 3\n\nv=0$\x01\0\x02ab\
            OPTIONS * RTSP/1.0\r\n\r\nRTSP/1.0 461 No\r\n\r\n";
        let (mut messages, mut found) = (Messages::default(), Vec::new());
        for read in sent.chunks(size) {
            messages.push(read);
            found.extend(std::iter::from_fn(|| messages.next_message().expect("it is RTSP")));
        }
        let [Message::Response(first), Message::Packet(1, packet), Message::Response(last)] = &found[..] else {
            panic!("{found:?}")
        };
        prop_assert_eq!((first.header("cseq"), &first.body[..], &packet[..], last.status), (Some("1"), "v=0", &b"ab"[..], 461));
    }

    #[test]
    fn any_packets_are_taken_without_a_panic(packets in vec((0usize..3, 96u8..98, any::<(u16, u32)>(), vec(any::<u8>(), 0..40)), 0..40)) {
        let mut receiver = Receiver::new(&Description::read(SDP).expect("it is known"));
        for (index, payload_type, (sequence, stamp), bytes) in packets {
            receiver.report(index, &bytes);
            receiver.packet(index, &bytes, Duration::ZERO);
            receiver.packet(index, &packet(payload_type, sequence, stamp, &bytes), Duration::ZERO);
        }
    }
}
