//! Tests of single codecs: the audio of television, Opus and G.711 by RTMP, interlaced H.264, and H.265.

use super::{
    super::{
        bits::Writer,
        convert::Converter,
        event_queue::EventQueue,
        flv_to_ts::FlvToTs,
        frames::{Frames, Framing},
        geometry::Geometry,
        inspector::Inspector,
        latm::Latm,
        pictures::Pictures,
    },
    sources::{contains, converted, followed},
    *,
};

/// Half a second of stereo at 48 kHz, with the number of frames that ffprobe counts and their duration in ticks.
const TELEVISION: [(&str, &[u8], usize, u32); 4] = [
    ("ac3", include_bytes!("../../../samples/ac3.ts"), 16, 2_880),
    ("eac3", include_bytes!("../../../samples/eac3.ts"), 16, 2_880),
    ("mp2", include_bytes!("../../../samples/mp2.ts"), 21, 2_160),
    ("latm", include_bytes!("../../../samples/latm.ts"), 25, 1_920),
];

#[test]
fn sound_of_television_goes_through_every_container() {
    for (name, ts, frames, ticks) in TELEVISION {
        let (mp4, left_out) = converted(Converter::to_mp4(), ts);
        let (streams, samples) = parted(events(&mp4, &[]));
        let sound = streams.sound.expect("it has sound");
        assert_eq!((sound.rate, sound.channels, samples.len(), left_out.len()), (48_000, 2, frames, 0), "{name}");
        assert!(samples.iter().zip(0..).all(|(sample, at)| sample.time == at * i64::from(ticks)), "{name}");
        assert!(followed(&converted(Converter::to_ts(), &mp4).0).0 == samples, "{name}");
        assert!(converted(Converter::to_ts(), ts).0 == ts, "{name}");
    }
}

#[test]
fn mp2_that_the_standard_forbids_is_named() {
    let mut ts = TELEVISION[2].1.to_vec();
    // The first frame gets 32 kbit/s, which is too little for stereo.
    let header = ts.windows(3).position(|bytes| bytes == [0xFF, 0xFD, 0x44]).expect("layer II at 64 kbit/s");
    ts[header + 2] = 0x14;
    let left_out = converted(Converter::to_mp4(), &ts).1;
    std::assert_matches!(&left_out[..], [name] if name.starts_with("MP2 sound"));
}

#[test]
fn mp3_goes_through_every_container_and_can_be_dropped() {
    let flv = include_bytes!("../../../samples/h264-mp3.flv");
    let sound = coded(&followed(flv).0, Kind::Sound);
    assert!(sound.len() > 110, "three seconds in frames of 26 ms");
    let ts = converted(Converter::to_ts(), &converted(Converter::to_mp4(), flv).0).0;
    let (mp4, left_out) = converted(Converter::to_mp4(), &ts);
    assert!(coded(&followed(&mp4).0, Kind::Sound) == sound && left_out.is_empty());
    let (streams, samples) = parted(events(&converted(Converter::to_mute_mp4(), flv).0, &[]));
    assert_eq!((streams.sound, samples.len()), (None, 30));
}

#[test]
fn opus_by_rtmp_keeps_its_packets_and_channels() {
    let mut pushed = FlvToTs::default();
    let mut send = |time_ms, head: u8, data: &[u8]| {
        pushed.take(Kind::Sound, time_ms, &[&[head], &b"Opus"[..], data].concat().into()).expect("it is known");
    };
    send(0, 0x90, b"OpusHead\x01\x01\x38\x01\x80\xBB\0\0\0\0\0");
    // Each packet is one frame of 20 ms. Some need two bytes for their length in MPEG-TS.
    let packets: Vec<Vec<u8>> = (0..100).map(|at| [vec![0xF8], vec![at; 3 * usize::from(at)]].concat()).collect();
    (0..).zip(&packets).for_each(|(at, packet)| send(20 * at, 0x91, packet));
    pushed.flush();
    let (streams, samples) = parted(events(&pushed.output(), &[]));
    assert_eq!(streams.sound.map(|sound| (sound.codec, sound.channels)), Some((Codec::Opus, 1)));
    assert!(samples.iter().map(|sample| &sample.data[..]).eq(packets.iter().map(|packet| &packet[..])));
    assert!(samples.windows(2).all(|pair| pair[1].time - pair[0].time == 1_800));
}

#[test]
fn sound_that_rtmp_drops_is_named_to_viewers() {
    let (streams, samples) = (parted(events(SAMPLES[5].1, &[])).0, followed(SAMPLES[5].1).0);
    let mut pushed = FlvToTs::default();
    let mut send =
        |kind, ms: i64, body: &[&[u8]]| pushed.take(kind, ms as u32, &body.concat().into()).expect("it goes on");
    send(Kind::Video, 0, &[&[0x17, 0, 0, 0, 0], &streams.video.expect("it has video").config]);
    for picture in samples.iter().filter(|sample| sample.kind == Kind::Video) {
        send(Kind::Video, picture.time / 90, &[&[if picture.key { 0x17 } else { 0x27 }, 1, 0, 0, 0], &picture.data]);
        send(Kind::Sound, picture.time / 90, &[&[0x72], &[0xD5; 800]]);
    }
    pushed.flush();
    let ts = pushed.output();
    let (mp4, left_out) = converted(Converter::to_mp4(), &ts);
    assert_eq!((followed(&mp4).0.len(), &left_out[..]), (30, &["G.711 sound of the source".to_owned()][..]));
    assert_eq!(Inspector::default().push(&ts), None, "the publisher was told already");
}

#[test]
fn h265_keeps_its_aspect_ratio_in_mp4() {
    let wide = include_bytes!("../../../samples/h265-wide.ts");
    let aspect = |ts| Geometry::default().aspect_of(&parted(events(ts, &[])).0.video.expect("it has video"));
    assert_eq!([aspect(wide), aspect(SAMPLES[1].1)], [Some((7, 5)), None]);
    assert!(contains(&converted(Converter::to_mp4(), wide).0, b"pasp\0\0\0\x07\0\0\0\x05"));
}

/// A NAL unit of H.264 with a start code. Each field is a value and its number of bits; 0 bits mean Exp-Golomb.
fn unit(head: u8, fields: &[(u32, u32)]) -> Vec<u8> {
    let mut out = Writer::appending_to(vec![0, 0, 1, head]);
    for (value, bits) in fields {
        match bits {
            0 => out.put(value + 1, 2 * (value + 1).ilog2() + 1),
            _ => out.put(*value, *bits),
        }
    }
    out.put(0xFFF, 12);
    out.finish()
}

#[test]
fn the_two_fields_of_a_frame_become_one_sample() {
    // Main profile, 4 bits of frame number, 64 × 64 pixels, fields allowed.
    let sequence = [(77, 8), (30, 16), (0, 0), (0, 0), (2, 0), (1, 0), (0, 1), (3, 0), (1, 0), (0b00100, 5)];
    let slice = |frame: u32, structure: (u32, u32)| {
        let is_first = (frame, structure) == (0, (0b10, 2));
        unit(
            if is_first { 0x65 } else { 0x41 },
            &[(0, 0), (if is_first { 2 } else { 0 }, 0), (0, 0), (frame, 4), structure],
        )
    };
    let (top, bottom, whole) = ((0b10, 2), (0b11, 2), (0, 1));
    let order = [(0, top), (0, bottom), (1, whole), (2, bottom), (2, top), (3, top), (4, top), (4, bottom), (5, whole)];
    let (mut pictures, mut queue) = (Pictures::new(crate::nal::Codec::H264), EventQueue::default());
    pictures.store_sets(&[unit(0x67, &sequence), unit(0x68, &[(0, 0), (0, 0)])].map(|set| set[3..].to_vec().into()));
    let mut shown = 0;
    for (frame, structure) in order {
        pictures.stamp(super::super::access_units::Stamp { pts: shown, dts: None });
        pictures.push(&mut queue, &slice(frame, structure));
        shown += if structure == whole { 3_600 } else { 1_800 };
    }
    pictures.end(&mut queue);
    queue.flush();
    let (streams, samples) = parted(std::iter::from_fn(|| queue.next()).collect());
    assert_eq!(streams.video.map(|video| video.size), Some((64, 64)));
    let slices = |sample: &Sample| super::super::nals::length_prefixed(&sample.data, 4).0.len();
    let found: Vec<_> = samples.iter().map(|sample| (sample.time, slices(sample))).collect();
    assert_eq!(found, [(0, 2), (3_600, 1), (7_200, 2), (10_800, 1), (12_600, 2), (16_200, 1)]);
}

#[test]
fn pictures_with_start_codes_inside_a_prefix_unit_are_found() {
    let (streams, samples) = parted(events(SAMPLES[3].1, &[]));
    let mut wrapped = samples.clone();
    for picture in wrapped.iter_mut().filter(|sample| sample.kind == Kind::Video) {
        let units = super::super::nals::length_prefixed(&picture.data, 4).0;
        let inner = [vec![&[0x6E, 0xC0, 0x80, 0x0F][..]], units].concat().join(&[0, 0, 0, 1][..]);
        picture.data = [&(inner.len() as u32).to_be_bytes()[..], &inner].concat().into();
    }
    let found = coded(&parted(events(&to_mp4(&streams, &wrapped), &[])).1, Kind::Video);
    assert!(found.len() == 30 && found == coded(&samples, Kind::Video));
}

#[test]
fn a_clock_that_stands_still_does_not_pile_up_pictures() {
    let (mut fragmenter, mut out) = (super::super::convert::Fragmenter::default(), Vec::new());
    fragmenter.write(&mut out, Event::Streams(parted(events(SAMPLES[0].1, &[])).0), Geometry::default());
    let data = Bytes::from(vec![1; 1 << 20]);
    for time in 0..10 {
        let picture = Sample { kind: Kind::Video, time, delay: 0, duration: 1, key: time == 0, data: data.clone() };
        fragmenter.write(&mut out, Event::Sample(picture), Geometry::default());
    }
    assert!(out.len() > 6 << 20);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn frames_of_sound_do_not_depend_on_reads_and_never_panic(
        which: Index,
        changes in vec((any::<Index>(), any::<u8>()), 0..20),
        size in 1usize..900,
    ) {
        let (name, ts, ..) = which.get(&TELEVISION);
        let packets = ts.chunks(188).filter_map(crate::ts::Packet::read).filter(|packet| packet.pid == 0x100);
        let mut bytes: Vec<u8> = packets.flat_map(|packet| packet.payload.to_vec()).collect();
        changes.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
        let read = |size| {
            let mut frames = Frames::new(match *name {
                "mp2" => Framing::Mpeg,
                "latm" => Framing::Latm(Latm::default()),
                _ => Framing::Ac3,
            });
            let mut queue = EventQueue::default();
            frames.stamp(0);
            bytes.chunks(size).for_each(|part| frames.push(&mut queue, part));
            queue.flush();
            std::iter::from_fn(|| queue.next()).collect::<Vec<_>>()
        };
        prop_assert!(read(size) == read(usize::MAX), "{name}");
    }
}
