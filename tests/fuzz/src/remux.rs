//! What the doors for video take from outside.

use std::{io::Cursor, time::Duration};

use banyan_media::{
    Converter, Inspector, Playback, Segments, Service, TrackDemuxer,
    remux::{Event, Mp4Writer, Reader, Sample, Timeline, TsWriter},
    rtmp::Session,
    rtsp::{Description, Message, Messages, Receiver, without_rtp},
};

/// A stream in any container, read in pieces and put into the others.
pub fn remux(data: &[u8]) {
    let Some((step, data)) = data.split_first() else { return };
    let (mut reader, mut timeline) = (Reader::default(), Timeline::default());
    let mut writers: Option<(Mp4Writer, TsWriter)> = None;
    for read in data.chunks(usize::from(*step) + 1) {
        if reader.push(read).is_err() {
            return;
        }
        while let Some(event) = reader.next() {
            match event {
                Event::Streams(streams) => {
                    timeline.restart(streams.video.is_some());
                    let writer = Mp4Writer::new(streams.clone());
                    assert!(!writer.header().is_empty());
                    writers = Some((writer, TsWriter::new(streams)));
                }
                Event::Sample(sample) => {
                    let (Some((mp4, ts)), Some(sample)) = (&mut writers, timeline.place(sample)) else { continue };
                    write(mp4, ts, &sample);
                }
            }
        }
    }
}

fn write(mp4: &mut Mp4Writer, ts: &mut TsWriter, sample: &Sample) {
    let fragment = mp4.fragment(std::slice::from_ref(sample));
    assert!(fragment.len() > sample.data.len());
    let mut packets = Vec::new();
    ts.write(&mut packets, sample);
    assert_eq!(packets.len() % 188, 0);
}

/// A track on its way to viewers, with gaps, pauses and restarts, and the same bytes as a file that is played.
pub fn viewers(data: &[u8]) {
    let Some((step, data)) = data.split_first() else { return };
    let (mut converters, mut out) = ([Converter::to_mp4(), Converter::to_ts()], [Vec::new(), Vec::new()]);
    let (mut demuxer, mut segments) = (TrackDemuxer::default(), Segments::new(0));
    let (mut service, mut inspector) = (Service::new(1), Inspector::default());
    for read in data.chunks(16 * (usize::from(*step) + 1)) {
        for (converter, out) in converters.iter_mut().zip(&mut out) {
            let _ = converter.push(out, read);
            match read[0] {
                0xF0 => converter.handle_loss(),
                0xF1 => converter.restart(out),
                0xF2 => drop(converter.flush(out)),
                _ => {}
            }
        }
        let _ = (demuxer.push(read), service.push(read), inspector.push(read));
        segments.take_from(&mut demuxer);
        assert!(segments.playlist("", "").starts_with("#EXTM3U"));
    }
    assert_eq!(out[1].len() % 188, 0);
    if let Ok(mut playback) = Playback::new(Cursor::new(data)) {
        let dues: Vec<Duration> = (0..64).map_while(|_| Some(playback.next_part().ok()??.0)).collect();
        assert!(dues.is_sorted());
    }
}

/// All that a camera sends on a connection of RTSP. Each answer is taken for its description.
pub fn rtsp(data: &[u8]) {
    let Some((step, data)) = data.split_first() else { return };
    let (mut messages, mut receiver) = (Messages::default(), None);
    for (at, read) in (0..).zip(data.chunks(usize::from(*step) + 1)) {
        messages.push(read);
        while let Ok(Some(message)) = messages.next_message() {
            match (message, &mut receiver) {
                (Message::Response(response), receiver) => {
                    *receiver = Description::read(&response.body).ok().map(|found| Receiver::new(&found));
                    receiver.iter_mut().for_each(|new| new.announce(response.header("rtp-info").unwrap_or_default()));
                }
                (Message::Packet(channel, packet), Some(receiver)) => {
                    assert!(without_rtp(&packet).len() <= packet.len());
                    if channel & 0x81 == 0x80 {
                        receiver.datagram(usize::from(channel / 2 % 2), &packet, Duration::from_millis(at));
                    } else if channel % 2 == 0 {
                        receiver.packet(usize::from(channel / 2), &packet, Duration::from_millis(at));
                    } else {
                        receiver.report(usize::from(channel / 2), &packet);
                    }
                    let _ = receiver.output();
                }
                (Message::Packet(..), None) | (Message::Request(_), _) => {}
            }
        }
    }
}

/// An encoder that pushes by RTMP, behind the handshake.
pub fn rtmp(data: &[u8]) {
    let Some((step, data)) = data.split_first() else { return };
    let mut session = Session::default();
    session.push(&[3; 1 + 2 * 1536]).expect("it is a handshake");
    for read in data.chunks(usize::from(*step) + 1) {
        if session.push(read).is_err() {
            return;
        }
        while session.next().is_some() {}
        let _ = session.output();
    }
}
