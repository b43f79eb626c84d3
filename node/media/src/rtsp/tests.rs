use std::time::Duration;

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::remux::{Event, Kind, Reader, Sample, track_demuxer::TrackDemuxer};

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

fn samples(stream: &[u8], kind: Kind) -> Vec<Sample> {
    let mut demuxer = TrackDemuxer::default();
    demuxer.push(stream).and_then(|()| demuxer.flush()).expect("it is known");
    let wanted = |(event, _)| match event {
        Event::Sample(sample) if sample.kind == kind => Some(sample),
        _ => None,
    };
    std::iter::from_fn(|| demuxer.next()).filter_map(wanted).collect()
}

#[test]
fn clocks_that_drift_stay_in_step_and_the_sound_has_no_gap() {
    for (sound_units, wall_step_ms) in [(1_900, 0), (1_940, 0), (1_920, 3_000)] {
        let mut receiver = Receiver::new(&Description::read(SDP).expect("it is known"));
        for at in 0..1500u32 {
            let (stamps, arrived) = ([3_600 * at, sound_units * at], Duration::from_millis(40 * u64::from(at)));
            for (index, stamp) in stamps.into_iter().enumerate().filter(|_| at % 25 == 0) {
                // The camera's wall clock is set between the two reports of a pair.
                let ms = 1_000 + 40 * u64::from(at) + if at + index as u32 > 1400 { wall_step_ms } else { 0 };
                let wall = ((ms << 32) / 1000).to_be_bytes();
                receiver.report(index, &[&[0x80, 200, 0, 6][..], &[9; 4], &wall, &stamp.to_be_bytes()].concat());
            }
            receiver.packet(0, &packet(96, at as u16, stamps[0], &[0x65, 0x88, 1, 1]), arrived);
            receiver.packet(1, &packet(97, at as u16, stamps[1], &[0, 16, 0, 8, 1]), arrived);
        }
        let output = receiver.output();
        let [video, sound] = [Kind::Video, Kind::Sound].map(|kind| samples(&output, kind));
        assert!(
            video.iter().zip(&sound).all(|(video, sound)| video.time.abs_diff(sound.time) < 4_500),
            "{sound_units}"
        );
        let step = i64::from(sound_units) * 90 / 48;
        assert!(video.len() == 1500 && sound.windows(2).all(|pair| (pair[1].time - pair[0].time).abs_diff(step) <= 1));
    }
}

#[test]
fn aac_comes_out_of_every_packing() {
    let frame: Vec<u8> = (0..300).map(|at| at as u8).collect();
    let generic = |frame: &[u8]| [&[0, 16][..], &((frame.len() as u16) << 3).to_be_bytes(), frame].concat();
    let adts = [&(0xFF_F14C_4000_1FFCu64 | 307 << 13).to_be_bytes()[1..], &frame].concat();
    let latm = [&[255, 45][..], &frame].concat();
    // A flag, the configuration of 44 bits, a length of 1 and the frame.
    let in_band = (0x400_0231_03FCu64 << 19 | 1 << 11 | 0xA5 << 3).to_be_bytes().to_vec();
    let short = [&[0, 16, 2 << 2, 1 << 2][..], &[7, 8, 9]].concat();
    let cases: [(_, _, Vec<&[u8]>); 7] = [
        ("MPEG4-GENERIC/48000\na=fmtp:97 config=1188", vec![generic(&adts)], vec![&frame]),
        ("MPEG4-GENERIC/48000\na=fmtp:97 sizelength=13", vec![generic(&adts)], vec![&frame]),
        ("MPEG4-GENERIC/48000\na=fmtp:97 sizelength=6;indexlength=2;config=1188", vec![short], vec![&[7, 8], &[9]]),
        ("MP4A-LATM/48000\na=fmtp:97 cpresent=0;config=400023103fc0", vec![latm.clone()], vec![&frame]),
        ("MP4A-LATM/48000\na=fmtp:97 config=40002310adca00", vec![latm.repeat(2)], vec![&frame, &frame]),
        ("MP4A-LATM/48000\na=fmtp:97 config=40002310", latm.chunks(200).map(<[u8]>::to_vec).collect(), vec![&frame]),
        ("MP4A-LATM/48000\na=fmtp:97 cpresent=1", vec![in_band], vec![&[0xA5]]),
    ];
    for (format, payloads, frames) in cases {
        let description =
            Description::read(&format!("m=audio 0 RTP/AVP 97\na=rtpmap:97 {format}")).expect("it is known");
        let mut receiver = Receiver::new(&description);
        for (sequence, payload) in (0..).zip(&payloads) {
            receiver.packet(0, &packet(97, sequence, 0, payload), Duration::ZERO);
        }
        assert!(samples(&receiver.output(), Kind::Sound).iter().map(|sample| &sample.data).eq(&frames), "{format}");
    }
}

#[test]
fn what_the_sender_describes_and_writes_is_received_as_it_was() {
    let recorded: [&[u8]; 5] = [
        include_bytes!("../../samples/h264-aac.ts"),
        include_bytes!("../../samples/h265.ts"),
        include_bytes!("../../samples/h264-mp3.flv"),
        include_bytes!("../../samples/ac3.ts"),
        include_bytes!("../../samples/latm.ts"),
    ];
    for (case, stream) in recorded.into_iter().enumerate() {
        let (mut demuxer, mut out, mut messages) = (TrackDemuxer::default(), Vec::new(), Messages::default());
        demuxer.push(stream).and_then(|()| demuxer.flush()).expect("it is known");
        let mut sender = Sender::begin(&mut demuxer, 7).expect("RTP carries it").expect("the streams are known");
        let first = usize::from(!sender.set_up(0, 0));
        sender.set_up(1, 2);
        sender.write(&mut demuxer, Duration::from_secs(1), &mut out).expect("nothing changes");
        let mut receiver = Receiver::new(&Description::read(&sender.describe()).expect("it is known"));
        receiver.announce("url=stream=0;rtptime=0,url=stream=1;rtptime=0");
        messages.push(&out);
        while let Some(Message::Packet(channel, packet)) = messages.next_message().expect("it is RTSP") {
            match (usize::from(channel / 2) - first, channel % 2) {
                (index, 0) => assert!(packet.len() < 1450 && receiver.packet(index, &packet, Duration::ZERO)),
                (index, _) => receiver.report(index, &packet),
            }
        }
        let output = receiver.output();
        for kind in [Kind::Video, Kind::Sound] {
            let data = |stream| samples(stream, kind).into_iter().map(|sample| sample.data).collect::<Vec<_>>();
            assert!(data(&output) == data(stream), "{case}, {kind:?}");
        }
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
    let ts = &include_bytes!("../../samples/h264-aac.ts")[..7 * 188];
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
        let [Message::Response(first), Message::Packet(1, packet), Message::Request(_), Message::Response(last)] = &found[..] else {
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
            receiver.datagram(index, &bytes, Duration::from_millis(sequence.into()));
            receiver.packet(index, &packet(payload_type, sequence, stamp, &bytes), Duration::ZERO);
        }
    }
}
