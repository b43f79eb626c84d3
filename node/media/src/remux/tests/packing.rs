//! One video, packed in the many ways that the formats allow, gives the same pictures.
//!
//! The pictures are made up: nothing here decodes them. A model of a decoder notes which parameter set each one gets.

use super::{
    super::{super::psi, convert::Converter, h264, nals, track_demuxer::TrackDemuxer},
    *,
};

const STEP: i64 = 3_600;

/// A picture as the decoder receives it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Picture {
    /// The decoding and presentation times, in ticks since the first picture's decoding time.
    times: (i64, i64),
    key: bool,
    /// The picture parameter set that is in force.
    set: Vec<u8>,
    /// Recovery point, and slices.
    units: Vec<Vec<u8>>,
}

/// A source of choices that proptest can replay and shrink.
struct Choices(std::iter::Cycle<std::vec::IntoIter<u16>>);

impl Choices {
    fn below(&mut self, end: usize) -> usize {
        usize::from(self.0.next().expect("there are some")) % end
    }

    fn flip(&mut self) -> bool {
        self.below(2) == 1
    }

    /// Splits `bytes` into parts of at most `most` bytes.
    fn parts<'a>(&mut self, mut bytes: &'a [u8], most: usize) -> Vec<&'a [u8]> {
        let mut parts = Vec::new();
        while !bytes.is_empty() {
            parts.extend(bytes.split_off(..bytes.len().min(most - self.below(most))));
        }
        parts
    }
}

fn sequence_set() -> Vec<u8> {
    let config = parted(events(SAMPLES[0].1, &[])).0.video.expect("it has video").config;
    h264::parameter_sets(&config).expect("it has some")[0].to_vec()
}

fn video(choices: &mut Choices) -> Vec<Picture> {
    let (mut set, mut time, reorders) = (vec![0x68, 0xCE, 1], 0, choices.flip());
    let picture = |at: usize| {
        let (key, is_idr) = (at == 0 || choices.below(5) == 0, choices.flip());
        if choices.below(4) == 0 {
            set[2] += 1;
        }
        let mut units = if key && !is_idr { vec![vec![6, 6, 1, 0xC4, 0x80]] } else { Vec::new() };
        for slice in 0..=choices.below(3) {
            // The first macroblock is 0 or 1, and the slice is an intra one or a predicted one.
            let header = [[0x98, 0x46], [0x88, 0x42]][usize::from(key)][slice.min(1)];
            units.push(
                [vec![if key && is_idr { 0x65 } else { 0x41 }, header], vec![at as u8 + 2; 3 + choices.below(500)]]
                    .concat(),
            );
        }
        time += if at == 0 { 0 } else { STEP * [1, 1, 1, 2, 300][choices.below(5)] };
        let delay = if reorders { STEP * (1 + choices.below(3) as i64) } else { 0 };
        Picture { times: (time, time + delay), key, set: set.clone(), units }
    };
    (0..12).map(picture).collect()
}

/// The NAL units of each picture, with delimiters and repeated parameter sets as the writer likes.
fn access_units(video: &[Picture], choices: &mut Choices, has_record: bool) -> Vec<Vec<Vec<u8>>> {
    let (sequence, delimits) = (sequence_set(), choices.flip());
    let units = |(at, picture): (usize, &Picture)| {
        let all = at == 0 && !has_record || picture.key && choices.flip();
        let has_set = all || picture.set != video[at.saturating_sub(1)].set || choices.below(8) == 0;
        let before = [(delimits, vec![9, 0xF0]), (all, sequence.clone()), (has_set, picture.set.clone())];
        before
            .into_iter()
            .filter_map(|(is_there, unit)| is_there.then_some(unit))
            .chain(picture.units.clone())
            .collect()
    };
    video.iter().enumerate().map(units).collect()
}

fn ts_packets(pid: u16, counter: &mut u8, payload: &[u8], choices: &mut Choices) -> Vec<Vec<u8>> {
    // A section begins in the packet that points to it.
    let parts =
        if pid >= 0x100 && choices.below(4) == 0 { choices.parts(payload, 184) } else { payload.chunks(184).collect() };
    let packet = |(at, part): (usize, &&[u8])| {
        *counter = (*counter + 1) & 0xF;
        let control = if part.len() < 184 { 0x30 } else { 0x10 };
        let mut packet = vec![0x47, u8::from(at == 0) << 6 | (pid >> 8) as u8, pid as u8, control | *counter];
        packet.extend([(183 - part.len().min(183)) as u8, 0]);
        packet.resize(188 - part.len(), 0xFF);
        [&packet[..], part].concat()
    };
    parts.iter().enumerate().map(packet).collect()
}

fn as_ts(video: &[Picture], choices: &mut Choices) -> Vec<u8> {
    let (mut stream, mut begins) = (Vec::new(), Vec::new());
    for units in access_units(video, choices, false) {
        begins.push(stream.len());
        units.iter().for_each(|unit| stream.extend([&[0, 0, 0, 1][choices.below(2)..], unit].concat()));
    }
    // A PES packet begins with its picture, or within the picture before. More may follow without a stamp.
    let lead = choices.below(2) * 4;
    let actions: Vec<usize> = begins.iter().map(|begin| begin.saturating_sub(lead)).chain([stream.len()]).collect();
    let origin = [0, 900_000, (1 << 33) - 3 * STEP][choices.below(3)];
    let (most, says_length, repeats) = ([60_000, 300][choices.below(2)], choices.flip(), choices.flip());
    let (mut packets, mut counter) = (Vec::new(), 0);
    for (picture, range) in video.iter().zip(actions.windows(2)) {
        let stamp = |mark: u8, time: i64| super::super::ts_out::stamp(mark, origin + time);
        let stamps = match picture.times {
            (decoded, shown) if decoded == shown => [&[0x80, 5][..], &stamp(2, shown)].concat(),
            (decoded, shown) => [&[0xC0, 10][..], &stamp(3, shown), &stamp(1, decoded)].concat(),
        };
        for (at, part) in stream[range[0]..range[1]].chunks(most).enumerate() {
            let fields = if at == 0 || repeats { &stamps[..] } else { &[0, 0] };
            let is_last = range[1] == stream.len();
            let length = if says_length || is_last { 1 + fields.len() + part.len() } else { 0 } as u16;
            let pes = [&[0, 0, 1, 0xE0][..], &length.to_be_bytes(), &[0x80], fields, part].concat();
            for packet in ts_packets(0x100, &mut counter, &pes, choices) {
                packets.extend(std::iter::repeat_n(packet, if choices.below(16) == 1 { 2 } else { 1 }));
            }
        }
    }
    let (radio, television) = ([0, 1, 0xE0, 0x20], [0, 2, 0xE0, 0x21]);
    let mut tables =
        vec![(0, psi::PAT, television.to_vec()), (0x21, psi::PMT, vec![0xE1, 0, 0xF0, 0, 0x1B, 0xE1, 0, 0xF0, 0])];
    if choices.flip() {
        tables[0].2 = [radio, television].concat();
        tables.insert(1, (0x20, psi::PMT, vec![0xE1, 1, 0xF0, 0, 0x0F, 0xE1, 1, 0xF0, 0]));
    }
    let at = choices.below(2) * choices.below(packets.len());
    for (pid, table, content) in tables.into_iter().rev() {
        let section = [vec![0], psi::section(table, 0, &content)].concat();
        packets.splice(at..at, ts_packets(pid, &mut 0, &section, choices));
    }
    let (before, behind) = [(0, 0), (4, 0), (0, 16)][choices.below(3)];
    let framed = packets.iter().flat_map(|packet| [vec![2; before], packet.clone(), vec![3; behind]].concat());
    std::iter::repeat_n(0xEE, choices.below(2) * choices.below(188)).chain(framed).collect()
}

/// A configuration record with the first parameter sets, and the length-prefixed samples.
fn with_lengths(video: &[Picture], choices: &mut Choices) -> (Vec<u8>, Vec<Vec<u8>>) {
    let (length_bytes, has_sets) = (2 + 2 * choices.below(2), choices.below(4) > 0);
    let mut record = vec![1, 66, 0, 10, 0xFB + length_bytes as u8];
    for set in [sequence_set(), video[0].set.clone()] {
        record.push(has_sets.into());
        nals::put_units(&mut record, &Vec::from_iter(has_sets.then(|| set.into())));
    }
    let behind_length = |unit: &Vec<u8>| [&(unit.len() as u32).to_be_bytes()[4 - length_bytes..], unit].concat();
    let units = access_units(video, choices, has_sets);
    (record, units.iter().map(|units| units.iter().flat_map(behind_length).collect()).collect())
}

fn as_flv(video: &[Picture], choices: &mut Choices) -> Vec<u8> {
    let (record, samples) = with_lengths(video, choices);
    let mut out = b"FLV\x01\x01\0\0\0\x09\0\0\0\0".to_vec();
    let mut tag = |kind: u8, ticks: i64, body: &[u8]| {
        let (length, ms) = ((body.len() as u32).to_be_bytes(), (ticks as u32 / 90).to_be_bytes());
        out.extend([&[kind], &length[1..], &ms[1..], &[0; 4], body, &[0; 4]].concat());
    };
    // An empty configuration of AAC, and sound that is unknown.
    tag(8, 0, &[0xAF, 0]);
    tag(8, 0, &[0x72, 1, 2]);
    tag(9, 0, &[&[0x17, 0, 0, 0, 0][..], &record].concat());
    let head: &[u8] = [&[0x27, 1][..], b"\xA1avc1", b"\xA6\x01avc1\0"][choices.below(3)];
    for (Picture { times: (decoded, shown), .. }, sample) in video.iter().zip(samples) {
        tag(9, *decoded, &[head, &((shown - decoded) as u32 / 90).to_be_bytes()[1..], &sample].concat());
    }
    out
}

fn as_mp4(video: &[Picture], choices: &mut Choices) -> Vec<u8> {
    let (record, samples) = with_lengths(video, choices);
    let stream = Stream { codec: Codec::H264, config: record.into(), size: (64, 36), rate: 0, channels: 0 };
    let mut writer = Mp4Writer::new(Streams { video: Some(stream), sound: None });
    let ends = video.iter().skip(1).map(|next| next.times.0).chain([video[11].times.0 + STEP]);
    // Some writers call every sample a sync sample.
    let all_key = choices.flip();
    let samples = video.iter().zip(samples).zip(ends).map(|((picture, data), end)| {
        let ((time, shown), key) = (picture.times, all_key || picture.key);
        Sample {
            kind: Kind::Video,
            time,
            delay: (shown - time) as i32,
            duration: (end - time) as u32,
            key,
            data: data.into(),
        }
    });
    let mut out = writer.header();
    samples.collect::<Vec<_>>().chunks(1 + choices.below(12)).for_each(|samples| out.extend(writer.fragment(samples)));
    out
}

/// The pictures that a viewer gets when starting at key frame `from`, or at the beginning.
fn decoded(stream: &[u8], choices: &mut Choices, from: usize) -> Vec<Picture> {
    let mut demuxer = TrackDemuxer::default();
    choices.parts(stream, 3000).into_iter().for_each(|part| demuxer.push(part).expect("it is known"));
    demuxer.flush().expect("it is known");
    let (streams, samples) = parted(std::iter::from_fn(|| demuxer.next()).map(|(event, _)| event).collect());
    let mut set = h264::parameter_sets(&streams.video.expect("it has video").config).expect("it has some")[1].to_vec();
    let picture = |sample: &Sample| {
        let units = nals::length_prefixed(&sample.data, 4).0.into_iter().map(<[u8]>::to_vec);
        let (sets, units): (Vec<_>, Vec<_>) = units.partition(|unit| matches!(unit[0], 0x67 | 0x68));
        set = sets.into_iter().rfind(|unit| unit[0] == 0x68).unwrap_or(set.clone());
        Picture {
            times: (sample.time, sample.time + i64::from(sample.delay)),
            key: sample.key,
            set: set.clone(),
            units,
        }
    };
    samples.iter().skip(from).map(picture).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 50, ..ProptestConfig::with_cases(300) })]

    #[test]
    fn every_packing_gives_the_same_pictures_in_every_form(choices in vec(any::<u16>(), 257)) {
        let choices = &mut Choices(choices.into_iter().cycle());
        let video = video(choices);
        let packed = [as_ts, as_ts, as_flv, as_mp4][choices.below(4)](&video, choices);
        prop_assert_eq!(&decoded(&packed, choices, 0), &video);
        let last_key = video.iter().rposition(|picture| picture.key).expect("the first one is");
        prop_assert_eq!(&decoded(&packed, choices, last_key), &video[last_key..]);
        for mut converter in [Converter::to_mp4(), Converter::to_ts()] {
            let mut out = Vec::new();
            choices.parts(&packed, 3000).into_iter().for_each(|part| converter.push(&mut out, part).expect("it is known"));
            converter.flush(&mut out).expect("it is known");
            // The last picture of MPEG-TS may fill its last packet, and then looks cut off.
            let again = decoded(&out, choices, 0);
            prop_assert!(again.len() >= video.len() - 1 && video.starts_with(&again));
        }
    }
}
