//! Tests of the quirks of other muxers, and of file playback.

use std::{io::Cursor, time::Duration};

use super::{
    super::{
        super::{Container, Cutter, Mark, psi, service::*},
        aac,
        convert::Converter,
        geometry::Geometry,
        inspector::{Inspector, PlaybackWarning},
        playback::{Playback, PlaybackError},
        track_demuxer::{TrackDemuxer, Unplayable},
    },
    *,
};

const TS: &[u8] = SAMPLES[0].1;
const FRAGMENTS: &[u8] = SAMPLES[3].1;
/// The index is before the data.
const WHOLE: &[u8] = include_bytes!("../../../samples/whole.mp4");
/// The index is behind the data, the video has B pictures, wide pixels and a rotation, and the sound a PCE.
const FILM: &[u8] = include_bytes!("../../../samples/film.mp4");

/// All samples of a finished stream, and the number of its `Streams` events.
pub(super) fn followed(stream: &[u8]) -> (Vec<Sample>, usize) {
    let mut demuxer = TrackDemuxer::default();
    demuxer.push(stream).and_then(|()| demuxer.flush()).expect("it is known");
    let events: Vec<Event> = std::iter::from_fn(|| demuxer.next()).map(|(event, _)| event).collect();
    let told = events.iter().filter(|event| matches!(event, Event::Streams(_))).count();
    (parted(events).1, told)
}

pub(super) fn converted(mut converter: Converter, stream: &[u8]) -> (Vec<u8>, Vec<String>) {
    let mut out = Vec::new();
    converter.push(&mut out, stream).and_then(|()| converter.flush(&mut out)).expect("it is known");
    (out, converter.left_out())
}

fn played(file: &[u8], rounds: usize) -> Result<(Vec<u8>, Vec<Duration>), PlaybackError> {
    let (mut playback, mut stream, mut dues) = (Playback::new(Cursor::new(file))?, Vec::new(), Vec::new());
    for _ in 0..rounds {
        while let Some((due, part)) = playback.next_part()? {
            stream.extend(part);
            dues.push(due);
        }
        playback.rewind()?;
    }
    Ok((stream, dues))
}

pub(super) fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// The recorded MPEG-TS with another content of a table.
fn with_table(pid: u16, table: u8, content: &[u8]) -> Vec<u8> {
    let mut stream = TS.to_vec();
    for packet in
        stream.as_chunks_mut::<188>().0.iter_mut().filter(|packet| packet[1..3] == (0x4000 | pid).to_be_bytes())
    {
        let section = psi::section(table, 0, content);
        packet[5..5 + section.len()].copy_from_slice(&section);
    }
    stream
}

#[test]
fn mp4_gives_the_same_frames_however_its_data_is_addressed() {
    let expected = followed(FRAGMENTS).0;
    let absolute = include_bytes!("../../../samples/absolute.mp4");
    for kind in [Kind::Video, Kind::Sound] {
        assert!(coded(&expected, kind).len() >= 30);
        for stream in [&absolute[..], WHOLE] {
            assert!(coded(&followed(stream).0, kind) == coded(&expected, kind), "{kind:?}");
        }
        let mut fragments = (0..absolute.len()).filter(|at| absolute[*at..].starts_with(b"moof")).map(|at| at - 4);
        let late = [&absolute[..fragments.next().expect("one")], &absolute[fragments.next().expect("two")..]].concat();
        let late = coded(&followed(&late).0, kind);
        assert!(late.len() >= 20 && coded(&expected, kind).ends_with(&late), "{kind:?}");
    }
}

#[test]
fn negative_delays_move_decoding_and_leave_showing() {
    let (streams, mut samples) = parted(events(FRAGMENTS, &[]));
    let is_video = |sample: &&mut Sample| sample.kind == Kind::Video;
    samples
        .iter_mut()
        .filter(is_video)
        .zip([0, 9_000, -9_000].into_iter().cycle())
        .for_each(|(sample, delay)| sample.delay = delay);
    let mut writer = Mp4Writer::new(streams);
    let read = parted(events(&[writer.header(), writer.fragment(&samples)].concat(), &[])).1;
    let shown = |samples: &[Sample]| -> Vec<i64> {
        samples
            .iter()
            .filter(|sample| sample.kind == Kind::Video)
            .map(|sample| sample.time + i64::from(sample.delay))
            .collect()
    };
    assert!(read.iter().all(|sample| sample.delay >= 0));
    assert_eq!(shown(&read), shown(&samples));
}

#[test]
fn stream_that_is_joined_between_key_frames_has_one_header_and_all_its_sound() {
    let (streams, mut samples) = parted(events(TS, &[]));
    // Only the last key frame is left, two seconds after the beginning.
    samples.retain(|sample| sample.kind == Kind::Sound || !sample.key || sample.time > 280_000);
    let (found, told) = followed(&to_ts(&streams, &samples));
    assert_eq!(told, 1);
    assert!(coded(&found, Kind::Video)[0].0 && coded(&found, Kind::Sound) == coded(&samples, Kind::Sound));
}

#[test]
fn unknown_sound_passes_in_mpeg_ts_and_is_named_in_mp4() {
    let dts = [0xE1, 0, 0xF0, 0, 0x1B, 0xE1, 0, 0xF0, 0, 0x06, 0xE1, 1, 0xF0, 3, 0x7B, 1, 0];
    let stream = with_table(0x1000, psi::PMT, &dts);
    assert!(converted(Converter::to_ts(), &stream) == (stream.clone(), Vec::new()));
    let (mp4, left_out) = converted(Converter::to_mp4(), &stream);
    assert_eq!((followed(&mp4).0.len(), &left_out[..]), (30, &["sound of another codec".to_owned()][..]));
    assert_eq!(Inspector::default().push(&stream), Some(PlaybackWarning::LeftOut(left_out)));
}

#[test]
fn late_viewers_can_begin_in_mpeg_ts_with_longer_packets() {
    let camcorder: Vec<u8> = TS.chunks(188).flat_map(|packet| [&[0, 1, 2, 3], packet].concat()).collect();
    for stream in [&camcorder[..], &TS[100..]] {
        let mut cutter = Cutter::new(1 << 16);
        cutter.push(Bytes::copy_from_slice(stream));
        let pieces: Vec<_> = std::iter::from_fn(|| cutter.finish()).collect();
        assert_eq!(cutter.container(), Some(Container::MpegTs));
        let start = pieces.iter().rposition(|piece| piece.mark == Mark::Start).expect("there is a start");
        let header = pieces.iter().filter(|piece| piece.mark == Mark::Header);
        let late: Vec<u8> = header.chain(&pieces[start..]).flat_map(|piece| piece.payload.clone()).collect();
        assert_eq!(coded(&followed(&late).0, Kind::Video).len(), 10);
    }
}

#[test]
fn service_is_taken_out_of_a_multiplex() {
    let stream = with_table(0, psi::PAT, &[0, 9, 0xE0, 0x20, 0, 1, 0xF0, 0]);
    let foreign = [&[0x47, 0x02, 0x22, 0x10][..], &[7; 184]].concat();
    let stream: Vec<u8> = stream.chunks(188).flat_map(|packet| [packet, &foreign].concat()).collect();
    let taken = Service::new(1).push(&stream).expect("it is there");
    assert!(followed(&taken) == followed(TS) && !contains(&taken, &foreign));
    assert_eq!(Service::new(2).push(&stream), Err(ServiceError::Unknown(vec![9, 1])));
    assert_eq!(Service::new(1).push(FRAGMENTS), Err(ServiceError::Container));
}

#[test]
fn changed_streams_get_another_version_of_the_map() {
    let (streams, samples) = parted(events(TS, &[]));
    let (mut writer, mut outs) = (TsWriter::new(Streams { sound: None, ..streams.clone() }), [Vec::new(), Vec::new()]);
    let picture = samples.iter().find(|sample| sample.kind == Kind::Video).expect("there is one");
    writer.write(&mut outs[0], picture);
    writer.change(streams);
    writer.write(&mut outs[1], picture);
    assert_ne!(outs[0][188 + 10], outs[1][188 + 10]);
}

#[test]
fn ordinary_file_is_told_from_a_stream() {
    assert_eq!(TrackDemuxer::default().push(FILM), Err(Unplayable::IndexLast));
    let verdicts = [FILM, WHOLE, FRAGMENTS, TS].map(|stream| Inspector::default().push(stream));
    assert_eq!(verdicts, [Some(PlaybackWarning::WholeMp4), Some(PlaybackWarning::WholeMp4), None, None]);
}

#[test]
fn film_keeps_its_channels_aspect_and_rotation_through_both_containers() {
    let mp4 = played(FILM, 1).expect("it plays").0;
    let mut demuxer = TrackDemuxer::default();
    demuxer.push(&mp4).expect("it is known");
    let Some((Event::Streams(streams), geometry)) = demuxer.next() else { panic!("streams come first") };
    assert_eq!(geometry, Geometry { turns: 3, aspect: Some((4, 3)) });
    let ts = converted(Converter::to_ts(), &mp4).0;
    assert!(contains(&ts, &[0, 0, 1, 6, 47, 3, 8]), "a quarter turn anticlockwise");
    let (again, samples) = parted(events(&ts, &[]));
    assert!(coded(&samples, Kind::Sound) == coded(&followed(&mp4).0, Kind::Sound));
    let [sound, again] = [streams, again].map(|streams| streams.sound.expect("it has sound"));
    assert_eq!((sound.channels, again.channels, sound.config[1] >> 3 & 0xF), (6, 6, 0));
    assert_eq!(aac::with_head(&sound.config, &[1]), aac::with_head(&again.config, &[1]));
    assert!(contains(&converted(Converter::to_mp4(), &ts).0, b"pasp\0\0\0\x04\0\0\0\x03"));
}

#[test]
fn files_of_three_seconds_play_evenly_and_go_on_in_a_loop() {
    let webm = include_bytes!("../../../samples/vp8-opus.webm");
    for (name, file) in
        [("film", FILM), ("whole", WHOLE), ("fragments", FRAGMENTS), ("ts", TS), ("flv", SAMPLES[5].1), ("webm", webm)]
    {
        let (stream, dues) = played(file, 2).expect("it plays");
        let last = dues.last().expect("there are parts").as_millis();
        assert!((5_700..6_600).contains(&last), "{name}: {last}");
        assert!(dues.windows(2).all(|pair| pair[0] <= pair[1] && (pair[1] - pair[0]).as_millis() < 400), "{name}");
        if name == "ts" || name == "webm" {
            assert!(stream == [file, file].concat(), "{name}");
        } else {
            let (samples, told) = followed(&stream);
            assert_eq!((coded(&samples, Kind::Video).len(), told), (60, 1), "{name}");
        }
    }
    assert!(matches!(played(&FILM[..3000], 1), Err(PlaybackError::Index)));
    assert!(matches!(played(b"no video", 1), Err(PlaybackError::Container(None))));
    assert!(matches!(played(&TS[..564], 1), Err(PlaybackError::Empty)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn damaged_files_are_played_without_a_panic(file: Index, changes in vec((any::<Index>(), any::<u8>()), 0..20)) {
        let mut file = file.get(&[FILM, WHOLE, FRAGMENTS, TS, include_bytes!("../../../samples/live.webm")]).to_vec();
        changes.iter().for_each(|(at, byte)| *at.get_mut(&mut file) = *byte);
        // A damaged count may promise millions of samples.
        if let Ok(mut playback) = Playback::new(Cursor::new(&file)) {
            let _ = (0..200).try_for_each(|_| playback.next_part().map(drop));
        }
        let _ = Converter::to_mp4().push(&mut Vec::new(), &file);
    }
}

#[test]
fn black_follows_h264_on_its_time_line_and_keeps_the_sound_announced() {
    for (source, count) in [(TS, 25), (SAMPLES[1].1, 0), (SAMPLES[2].1, 0), (&[][..], 0)] {
        let mut demuxer = TrackDemuxer::default();
        demuxer.push(source).expect("it is known");
        demuxer.restart();
        let (streams, shown) = parted(std::iter::from_fn(|| demuxer.next()).map(|(event, _)| event).collect());
        demuxer.black_out();
        let (changed, black) = parted(std::iter::from_fn(|| demuxer.next()).map(|(event, _)| event).collect());
        assert_eq!(black.len(), count);
        if let Some(first) = black.first() {
            assert!(first.key && shown.iter().all(|sample| sample.kind == Kind::Sound || sample.time < first.time));
            assert_eq!(changed.sound, streams.sound);
        }
    }
}

#[test]
fn a_change_of_the_codec_costs_no_picture() {
    let pictures = |stream: &[u8]| followed(stream).0.iter().filter(|sample| sample.kind == Kind::Video).count();
    for [first, second] in [[TS, SAMPLES[1].1], [SAMPLES[1].1, TS]] {
        assert_eq!(pictures(&[first, second].concat()), pictures(first) + pictures(second));
    }
}
