mod codecs;
mod packing;
mod sources;

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::Index};

use super::*;

/// A recorded stream and its expected contents.
type Recorded = (&'static str, &'static [u8], Option<Codec>, Option<Codec>);

const SAMPLES: [Recorded; 6] = [
    ("ts", include_bytes!("../../../samples/h264-aac.ts"), Some(Codec::H264), Some(Codec::Aac)),
    ("h265", include_bytes!("../../../samples/h265.ts"), Some(Codec::H265), None),
    ("sound", include_bytes!("../../../samples/aac.ts"), None, Some(Codec::Aac)),
    ("mp4", include_bytes!("../../../samples/keyframes.mp4"), Some(Codec::H264), Some(Codec::Aac)),
    ("frames", include_bytes!("../../../samples/frames.mp4"), Some(Codec::H264), Some(Codec::Aac)),
    ("flv", include_bytes!("../../../samples/h264-aac.flv"), Some(Codec::H264), Some(Codec::Aac)),
];

/// Demuxes a stream that is read in chunks of `sizes`. The last read takes the rest.
fn events(mut stream: &[u8], sizes: &[usize]) -> Vec<Event> {
    let (mut reader, mut events) = (Reader::default(), Vec::new());
    for size in sizes.iter().copied().chain([usize::MAX]) {
        let (read, rest) = stream.split_at(size.min(stream.len()));
        if reader.push(read).is_err() {
            break;
        }
        events.extend(std::iter::from_fn(|| reader.next()));
        stream = rest;
    }
    events
}

fn parted(events: Vec<Event>) -> (Streams, Vec<Sample>) {
    let (mut streams, mut samples) = (Streams::default(), Vec::new());
    for event in events {
        match event {
            Event::Streams(new) => streams = new,
            Event::Sample(sample) => samples.push(sample),
        }
    }
    (streams, samples)
}

fn to_mp4(streams: &Streams, samples: &[Sample]) -> Vec<u8> {
    let mut writer = Mp4Writer::new(streams.clone());
    let mut out = writer.header();
    samples.chunks(7).for_each(|samples| out.extend(writer.fragment(samples)));
    out
}

fn to_ts(streams: &Streams, samples: &[Sample]) -> Vec<u8> {
    let (mut writer, mut out) = (TsWriter::new(streams.clone()), Vec::new());
    samples.iter().for_each(|sample| writer.write(&mut out, sample));
    out
}

/// The data and key frame flag of each sample of `kind`.
fn coded(samples: &[Sample], kind: Kind) -> Vec<(bool, Bytes)> {
    samples.iter().filter(|sample| sample.kind == kind).map(|sample| (sample.key, sample.data.clone())).collect()
}

fn times(samples: &[Sample], kind: Kind) -> Vec<i64> {
    let samples: Vec<&Sample> = samples.iter().filter(|sample| sample.kind == kind).collect();
    let first = samples.first().map_or(0, |first| first.time);
    samples.iter().flat_map(|sample| [sample.time - first, sample.delay.into()]).collect()
}

#[test]
fn recorded_streams_go_into_mp4_and_mpeg_ts_and_come_out_the_same() {
    for (name, stream, video, sound) in SAMPLES {
        let (streams, samples) = parted(events(stream, &[]));
        assert_eq!(streams.video.as_ref().map(|video| video.codec), video, "{name}");
        assert_eq!(streams.sound.as_ref().map(|sound| sound.codec), sound, "{name}");
        assert!(samples.len() > 20, "{name}: {} samples", samples.len());
        let mut from = samples;
        from.iter_mut().for_each(|sample| sample.time += 90_000);
        for (container, written) in [("MP4", to_mp4(&streams, &from)), ("MPEG-TS", to_ts(&streams, &from))] {
            let (again, samples) = parted(events(&written, &[]));
            for kind in [Kind::Video, Kind::Sound] {
                assert_eq!(again.of(kind).map(|stream| stream.codec), streams.of(kind).map(|stream| stream.codec));
                let (expected, found) = (coded(&from, kind), coded(&samples, kind));
                // Of MPEG-TS the end of the last picture cannot be known.
                assert!(expected.len() <= found.len() + 1, "{name}, {container}: {} {}", expected.len(), found.len());
                assert!(expected.starts_with(&found), "{name}, {container}, {kind:?}");
                let near = |(a, b): (&i64, &i64)| (a - b).abs() <= 2;
                assert!(
                    times(&from, kind).iter().zip(&times(&samples, kind)).all(near),
                    "{name}, {container}, {kind:?}"
                );
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn samples_do_not_depend_on_reads(sample: Index, sizes in vec(0usize..3000, 0..40)) {
        let (name, stream, ..) = sample.get(&SAMPLES);
        prop_assert!(events(stream, &sizes) == events(stream, &[]), "{name}");
    }

    #[test]
    fn damaged_streams_are_read_and_written_without_a_panic(
        sample: Index,
        changes in vec((any::<Index>(), any::<u8>()), 0..20),
        cut: Index,
        sizes in vec(0usize..3000, 0..20),
    ) {
        let mut stream = sample.get(&SAMPLES).1.to_vec();
        changes.iter().for_each(|(at, byte)| *at.get_mut(&mut stream) = *byte);
        stream.drain(..cut.index(stream.len()));
        let mut timeline = Timeline::default();
        let (streams, samples) = parted(events(&stream, &sizes));
        timeline.restart(streams.video.is_some());
        let samples: Vec<Sample> = samples.into_iter().filter_map(|sample| timeline.place(sample)).collect();
        let _ = (to_mp4(&streams, &samples), to_ts(&streams, &samples));
    }
}
