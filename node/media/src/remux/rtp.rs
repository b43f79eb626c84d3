//! Depacketizing H.264 (RFC 6184), H.265 (RFC 7798) and sound from RTP.

use bytes::Bytes;

use super::{
    super::nal::{self, Unit},
    Event, Kind,
    access_units::Stamp,
    event_queue::EventQueue,
    pictures::Pictures,
    rtp_sound::{Sound, SoundFormat},
};

const START_CODE: [u8; 4] = [0, 0, 0, 1];

/// The payload format of an RTP stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RtpFormat {
    /// H.264, with the parameter sets from the session description.
    H264(Vec<Bytes>),
    /// H.265, with the parameter sets from the session description.
    H265(Vec<Bytes>),
    Sound(SoundFormat),
}

/// One packet of a stream.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RtpPacket<'a> {
    /// The presentation time, in ticks. All streams count from the same zero point.
    pub(crate) time: i64,
    /// The marker bit: whether this packet ends a picture or an audio packet.
    pub(crate) ends: bool,
    /// Whether packets were lost just before this one.
    pub(crate) lost: bool,
    /// The payload.
    pub(crate) payload: &'a [u8],
}

/// Reads the streams of one source.
#[derive(Debug)]
pub(crate) struct RtpReader {
    streams: Vec<Payload>,
    queue: EventQueue,
}

#[derive(Debug)]
enum Payload {
    Video(Box<Video>),
    Sound(Sound),
}

#[derive(Debug)]
struct Video {
    pictures: Pictures,
    /// The time of the last packet, and whether it had the marker.
    last: Option<(i64, bool)>,
    /// Whether the marker bit means the end of a picture. `None` until a picture has ended. Some cameras mark every NAL
    /// unit.
    marker_ends_picture: Option<bool>,
    /// Whether the first fragment of the current NAL unit has arrived.
    is_in_unit: bool,
}

impl RtpReader {
    /// A reader of these streams, at most one with video and one with sound.
    pub(crate) fn new(formats: Vec<RtpFormat>) -> Self {
        let mut queue = EventQueue::default();
        let kind = |format: &RtpFormat| if matches!(format, RtpFormat::Sound(_)) { Kind::Sound } else { Kind::Video };
        queue.expect_kinds(formats.iter().map(kind).collect());
        let streams = formats.into_iter().map(|format| Payload::new(format, &mut queue)).collect();
        Self { streams, queue }
    }

    /// Adds the next packet of the stream at `index` in the list of formats.
    pub(crate) fn push(&mut self, index: usize, packet: RtpPacket<'_>) {
        match self.streams.get_mut(index) {
            Some(Payload::Video(video)) => video.push(&mut self.queue, packet),
            Some(Payload::Sound(sound)) => sound.push(&mut self.queue, packet),
            None => {}
        }
    }

    /// The next event, or `None` until more packets come.
    pub(crate) fn next(&mut self) -> Option<Event> {
        self.queue.next()
    }
}

impl Payload {
    fn new(format: RtpFormat, queue: &mut EventQueue) -> Self {
        match format {
            RtpFormat::H264(sets) => Self::Video(Box::new(Video::new(nal::Codec::H264, &sets))),
            RtpFormat::H265(sets) => Self::Video(Box::new(Video::new(nal::Codec::H265, &sets))),
            RtpFormat::Sound(format) => Self::Sound(Sound::new(format, queue)),
        }
    }
}

impl Video {
    fn new(codec: nal::Codec, sets: &[Bytes]) -> Self {
        let mut pictures = Pictures::new(codec);
        pictures.store_sets(sets);
        Self { pictures, last: None, marker_ends_picture: None, is_in_unit: false }
    }

    fn push(&mut self, queue: &mut EventQueue, packet: RtpPacket<'_>) {
        match self.last.replace((packet.time, packet.ends)) {
            Some((time, true)) if time == packet.time => self.marker_ends_picture = Some(false),
            Some((_, true)) => {
                self.marker_ends_picture.get_or_insert(true);
                self.pictures.end(queue);
            }
            _ => {}
        }
        if packet.lost {
            self.handle_loss();
        }
        if self.unpack(queue, packet).is_none() {
            self.handle_loss();
        }
        // Without a reliable marker bit, a picture ends only when the next one begins, which adds one picture of delay.
        if packet.ends && self.marker_ends_picture == Some(true) {
            self.pictures.end(queue);
        }
    }

    /// Handles packet loss: drops the incomplete picture.
    fn handle_loss(&mut self) {
        self.pictures.drop_picture();
        self.is_in_unit = false;
    }

    /// Forwards the NAL units in a packet. `None` if the packet is malformed.
    fn unpack(&mut self, queue: &mut EventQueue, RtpPacket { time, payload, .. }: RtpPacket<'_>) -> Option<()> {
        let codec = self.pictures.codec();
        let Some(first) = payload.first() else { return Some(()) };
        let (kind, [several, part]) = match codec {
            nal::Codec::H264 => (first & 0x1F, [24, 28]),
            nal::Codec::H265 => (first >> 1 & 0x3F, [48, 49]),
        };
        let mut rest = payload.get(codec.head_bytes()..)?;
        if kind == several {
            while let Some((length, behind)) = rest.split_first_chunk::<2>() {
                let (unit, behind) = behind.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
                self.begin_unit(queue, time, unit);
                rest = behind;
            }
        } else if kind == part {
            let (about, data) = rest.split_first()?;
            if about & 0x80 != 0 {
                match codec {
                    nal::Codec::H264 => self.begin_unit(queue, time, &[first & 0xE0 | about & 0x1F]),
                    nal::Codec::H265 => self.begin_unit(queue, time, &[first & 0x81 | (about & 0x3F) << 1, payload[1]]),
                }
            }
            self.is_in_unit.then(|| self.pictures.push(queue, data))?;
        } else {
            self.begin_unit(queue, time, payload);
        }
        Some(())
    }

    fn begin_unit(&mut self, queue: &mut EventQueue, time: i64, bytes: &[u8]) {
        // Cameras give parameter sets arbitrary timestamps. Some pack the sets and the slice into one unit, with start
        // codes.
        let is_set = matches!(self.pictures.codec().base_unit(bytes), Unit::Parameters(_));
        if !is_set || bytes.len() <= 2 || nal::units(bytes).next().is_some() {
            self.pictures.stamp(Stamp { pts: time, dts: None });
        }
        self.pictures.push(queue, &START_CODE);
        self.pictures.push(queue, bytes);
        self.is_in_unit = true;
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use proptest::{collection::vec, prelude::*};

    use super::{
        super::{Reader, Sample, Stream},
        *,
    };

    const H264_AAC: &[u8] = include_bytes!("../../samples/h264-aac.ts");
    const H265: &[u8] = include_bytes!("../../samples/h265.ts");

    /// The samples of a recorded stream, and its sound if there is any.
    fn recorded(stream: &[u8]) -> (Vec<Sample>, Option<Stream>) {
        let (mut reader, mut samples, mut sound) = (Reader::default(), Vec::new(), None);
        reader.push(stream).expect("it is known");
        while let Some(event) = reader.next() {
            match event {
                Event::Streams(streams) => sound = streams.sound,
                Event::Sample(sample) => samples.push(sample),
            }
        }
        (samples, sound)
    }

    /// Packetises a picture: small NAL units are aggregated, large ones fragmented.
    fn payloads(codec: nal::Codec, picture: &[u8]) -> Vec<Vec<u8>> {
        let (mut rest, mut payloads, mut small) = (picture, Vec::new(), Vec::new());
        let (head_bytes, several, part) = match codec {
            nal::Codec::H264 => (1, vec![24], 28),
            nal::Codec::H265 => (2, vec![48 << 1, 1], 49),
        };
        while let Some((length, behind)) = rest.split_first_chunk::<4>() {
            let (unit, behind) = behind.split_at(u32::from_be_bytes(*length) as usize);
            rest = behind;
            if unit.len() < 50 {
                small.put_u16(unit.len() as u16);
                small.put_slice(unit);
                continue;
            }
            let (head, data) = unit.split_at(head_bytes);
            let last = data.len().div_ceil(100) - 1;
            for (at, data) in data.chunks(100).enumerate() {
                let about = u8::from(at == 0) << 7 | u8::from(at == last) << 6;
                let head = match codec {
                    nal::Codec::H264 => vec![head[0] & 0xE0 | part, about | head[0] & 0x1F],
                    nal::Codec::H265 => vec![head[0] & 0x81 | part << 1, head[1], about | head[0] >> 1 & 0x3F],
                };
                payloads.push([&head, data].concat());
            }
        }
        if !small.is_empty() {
            payloads.insert(0, [several, small].concat());
        }
        payloads
    }

    fn aac(config: Bytes) -> RtpFormat {
        RtpFormat::Sound(SoundFormat::Aac(Some(config), crate::remux::rtp_sound::FieldBits::HIGH_RATE))
    }

    fn events(mut reader: RtpReader) -> Vec<Sample> {
        let events = std::iter::from_fn(|| reader.next());
        events.filter_map(|event| if let Event::Sample(sample) = event { Some(sample) } else { None }).collect()
    }

    /// The parameter sets of a recorded stream.
    fn sets(codec: nal::Codec, stream: &[u8]) -> Vec<Bytes> {
        let (mut reader, mut found) = (Reader::default(), Vec::new());
        reader.push(stream).expect("it is known");
        while let Some(event) = reader.next() {
            if let Event::Streams(streams) = event {
                let config = streams.video.expect("it has video").config;
                found = match codec {
                    nal::Codec::H264 => super::super::h264::parameter_sets(&config),
                    nal::Codec::H265 => super::super::h265::parameter_sets(&config),
                }
                .expect("it has some");
            }
        }
        found
    }

    #[test]
    fn pictures_come_out_of_packets_as_they_were() {
        for (codec, stream) in [(nal::Codec::H264, H264_AAC), (nal::Codec::H265, H265)] {
            let sets = sets(codec, stream);
            let format = if codec == nal::Codec::H264 { RtpFormat::H264(sets) } else { RtpFormat::H265(sets) };
            let mut reader = RtpReader::new(vec![format]);
            let (mut sent, _) = recorded(stream);
            sent.retain(|sample| sample.kind == Kind::Video);
            for picture in &sent {
                let payloads = payloads(codec, &picture.data);
                for (at, payload) in payloads.iter().enumerate() {
                    let (time, ends) = (picture.time + i64::from(picture.delay), at + 1 == payloads.len());
                    reader.push(0, RtpPacket { time, ends, lost: false, payload });
                }
            }
            let coded = |samples: &[Sample]| -> Vec<(bool, Bytes)> {
                samples.iter().map(|sample| (sample.key, sample.data.clone())).collect()
            };
            assert!(sent.len() > 5 && coded(&events(reader)) == coded(&sent), "{codec:?}");
        }
    }

    #[test]
    fn picture_with_a_missing_packet_is_left_out() {
        let mut reader = RtpReader::new(vec![RtpFormat::H264(sets(nal::Codec::H264, H264_AAC))]);
        let (sent, _) = recorded(H264_AAC);
        let pictures = sent.iter().filter(|sample| sample.kind == Kind::Video);
        let picture = pictures.max_by_key(|sample| sample.data.len()).expect("there are some");
        assert!(picture.data.len() > 500, "it is sent in several packets");
        for (time, lost) in [(0, false), (3600, true), (7200, false)] {
            let payloads = payloads(nal::Codec::H264, &picture.data);
            for (at, payload) in payloads.iter().enumerate().filter(|(at, _)| !lost || at + 2 != payloads.len()) {
                let ends = at + 1 == payloads.len();
                reader.push(0, RtpPacket { time, ends, lost: lost && ends, payload });
            }
        }
        assert_eq!(events(reader).iter().map(|sample| sample.time).collect::<Vec<_>>(), [0, 7200]);
    }

    #[test]
    fn pictures_are_whole_whatever_the_marker_says() {
        let (mut sent, _) = recorded(H264_AAC);
        sent.retain(|sample| sample.kind == Kind::Video);
        for ends in [true, false] {
            let mut reader = RtpReader::new(vec![RtpFormat::H264(sets(nal::Codec::H264, H264_AAC))]);
            for picture in &sent {
                for payload in &payloads(nal::Codec::H264, &picture.data) {
                    reader.push(0, RtpPacket { time: picture.time, ends, lost: false, payload });
                }
            }
            let coded = |sample: &Sample| (sample.time, sample.data.clone());
            assert!(events(reader).iter().map(coded).eq(sent[..sent.len() - 1].iter().map(coded)), "{ends}");
        }
    }

    #[test]
    fn frames_of_aac_come_together_or_in_parts() {
        let (sent, sound) = recorded(H264_AAC);
        let mut reader = RtpReader::new(vec![aac(sound.expect("it has sound").config)]);
        let frames: Vec<&Sample> = sent.iter().filter(|sample| sample.kind == Kind::Sound).take(4).collect();
        let head = |frames: &[&Sample]| {
            let mut head = ((frames.len() * 16) as u16).to_be_bytes().to_vec();
            frames.iter().for_each(|frame| head.put_u16((frame.data.len() as u16) << 3));
            head
        };
        let together = [&head(&frames[..3]), &*frames[0].data, &*frames[1].data, &*frames[2].data].concat();
        reader.push(0, RtpPacket { time: 0, ends: true, lost: false, payload: &together });
        let (first, second) = frames[3].data.split_at(5);
        for (part, ends) in [(first, false), (second, true)] {
            let payload = [&head(&frames[3..]), part].concat();
            reader.push(0, RtpPacket { time: 9000, ends, lost: false, payload: &payload });
        }
        let received = events(reader);
        assert!(received.iter().map(|frame| &frame.data).eq(frames.iter().map(|frame| &frame.data)));
        assert!(received[0].time == 0 && received[1].time > 1000 && received[3].time == 9000);
    }

    proptest! {
        #[test]
        fn any_packets_are_read_without_a_panic(
            packets in vec((0usize..5, any::<i64>(), any::<bool>(), any::<bool>(), vec(any::<u8>(), 0..60)), 0..60),
        ) {
            let formats = vec![
                RtpFormat::H264(vec![Bytes::new()]),
                RtpFormat::H265(Vec::new()),
                aac(Bytes::from_static(&[0x12, 0x10])),
                RtpFormat::Sound(SoundFormat::Opus(9)),
            ];
            let mut reader = RtpReader::new(formats);
            for (index, time, ends, lost, payload) in packets {
                reader.push(index, RtpPacket { time, ends, lost, payload: &payload });
            }
            events(reader);
        }
    }
}
