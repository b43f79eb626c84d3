//! Sending a track as RTP, interleaved in an RTSP connection (RFC 2326, 10.12).

use std::time::Duration;

use bytes::BufMut;

use crate::remux::{
    Event, Kind, RemuxError, Sample, Streams, TICKS_PER_S, rtp_out::Packetizer, track_demuxer::TrackDemuxer,
};

/// The interval between the sender reports of a stream, in ticks.
const REPORT_TICKS: i64 = 2 * TICKS_PER_S;
/// The seconds from 1900, where NTP times begin, to 1970.
const NTP_OFFSET: Duration = Duration::from_secs(2_208_988_800);

/// The track's codecs are no longer those of the description. The client has to ask again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the codecs of the track have changed")]
pub struct Changed;

/// Writes the samples of a [`TrackDemuxer`] as packets. Stream 0 is the video, stream 1 the sound.
#[derive(Debug)]
pub struct Sender {
    streams: [Option<RtpStream>; 2],
}

#[derive(Debug)]
struct RtpStream {
    packetizer: Packetizer,
    /// The channel of the RTP packets, once the client has set the stream up. RTCP takes the next one.
    channel: Option<u8>,
    source: u32,
    packets: u32,
    bytes: u32,
    reported_at: Option<i64>,
    /// Whether a report was sent since the last [`Sender::keep_alive`].
    has_reported: bool,
}

impl Sender {
    /// A sender of the streams that `follower` begins with; `None` until they are known. `source` is a random number.
    ///
    /// # Errors
    /// [`RemuxError::Codecs`]: RTP carries none of the streams.
    pub fn begin(demuxer: &mut TrackDemuxer, source: u32) -> Result<Option<Self>, RemuxError> {
        let Some((Event::Streams(streams), _)) = demuxer.next() else { return Ok(None) };
        let streams = [Kind::Video, Kind::Sound].map(|kind| {
            let (packetizer, source) = (Packetizer::new(streams.of(kind)?)?, source ^ kind as u32);
            Some(RtpStream {
                packetizer,
                channel: None,
                source,
                packets: 0,
                bytes: 0,
                reported_at: None,
                has_reported: false,
            })
        });
        if streams.iter().all(Option::is_none) { Err(RemuxError::Codecs) } else { Ok(Some(Self { streams })) }
    }

    /// The session description. A stream's control URL is `stream=N`.
    #[must_use]
    pub fn describe(&self) -> String {
        let session = "v=0\r\no=- 0 0 IN IP4 0.0.0.0\r\ns=Banyan\r\nc=IN IP4 0.0.0.0\r\nt=0 0\r\n\
            a=control:*\r\na=range:npt=now-\r\n";
        let media = self.streams.iter().enumerate().filter_map(|(index, rtp)| {
            Some(format!("{}a=control:stream={index}\r\n", rtp.as_ref()?.packetizer.describe()))
        });
        std::iter::once(session.to_owned()).chain(media).collect()
    }

    /// Sends stream `index` on `channel` from now on. Returns `false` if there is no such stream.
    pub fn set_up(&mut self, index: usize, channel: u8) -> bool {
        self.streams.get_mut(index).and_then(Option::as_mut).map(|rtp| rtp.channel = Some(channel)).is_some()
    }

    /// The indexes of the streams that are set up. Their sequence numbers and timestamps count from 0.
    pub fn streams(&self) -> impl Iterator<Item = usize> {
        (0..2).filter(|index| self.streams[*index].as_ref().is_some_and(|rtp| rtp.channel.is_some()))
    }

    /// Writes all samples that `follower` has ready. `began` is the wall time of the first sample, since 1970.
    ///
    /// # Errors
    /// [`Changed`].
    pub fn write(&mut self, demuxer: &mut TrackDemuxer, began: Duration, out: &mut Vec<u8>) -> Result<(), Changed> {
        while let Some((event, _)) = demuxer.next() {
            match event {
                Event::Streams(streams) => self.change(&streams)?,
                Event::Sample(sample) => {
                    self.streams[sample.kind as usize].iter_mut().for_each(|rtp| rtp.write(&sample, began, out));
                }
            }
        }
        Ok(())
    }

    /// Writes a report for each stream that has had none since the last call. Without RTCP a client takes a pause for the
    /// sender's end (RFC 3550, 6.3.5). A source that sends no data sends receiver reports (6.4).
    pub fn keep_alive(&mut self, out: &mut Vec<u8>) {
        for rtp in self.streams.iter_mut().flatten() {
            if let (Some(channel), false) = (rtp.channel, rtp.has_reported) {
                put_interleaved(out, channel.wrapping_add(1), &super::packet::receiver_report(rtp.source));
            }
            rtp.has_reported = false;
        }
    }

    fn change(&mut self, streams: &Streams) -> Result<(), Changed> {
        for (rtp, stream) in self.streams.iter_mut().zip([&streams.video, &streams.sound]) {
            match (rtp, stream.as_ref().and_then(Packetizer::new)) {
                (Some(rtp), Some(packetizer)) if packetizer.can_follow(&rtp.packetizer) => rtp.packetizer = packetizer,
                (None, None) => {}
                _ => return Err(Changed),
            }
        }
        Ok(())
    }
}

impl RtpStream {
    fn write(&mut self, sample: &Sample, began: Duration, out: &mut Vec<u8>) {
        let Some(channel) = self.channel else { return };
        if self.reported_at.is_none_or(|last| sample.time.saturating_sub(last) >= REPORT_TICKS) {
            self.reported_at = Some(sample.time);
            self.has_reported = true;
            put_interleaved(out, channel.wrapping_add(1), &self.report(sample.time, began));
        }
        let stamp = self.packetizer.stamp(sample.time.saturating_add(sample.delay.into()));
        let payloads = self.packetizer.payloads(sample);
        for (at, payload) in payloads.iter().enumerate() {
            let mut packet = vec![0x80, u8::from(at + 1 == payloads.len()) << 7 | self.packetizer.payload_type()];
            packet.put_u16(self.packets as u16);
            packet.put_u32(stamp);
            packet.put_u32(self.source);
            packet.put_slice(payload);
            put_interleaved(out, channel, &packet);
            (self.packets, self.bytes) = (self.packets.wrapping_add(1), self.bytes.wrapping_add(payload.len() as u32));
        }
    }

    /// A sender report for `time` (RFC 3550, 6.4.1), from which receivers put sound and picture in step.
    fn report(&self, time: i64, began: Duration) -> Vec<u8> {
        let ticks = (NTP_OFFSET + began).as_micros() * 9 / 100 + u128::from(time.unsigned_abs());
        let mut report = vec![0x80, 200, 0, 6];
        report.put_u32(self.source);
        report.put_u64(((ticks << 32) / 90_000) as u64);
        [self.packetizer.stamp(time), self.packets, self.bytes].into_iter().for_each(|field| report.put_u32(field));
        super::packet::put_name(&mut report, self.source);
        report
    }
}

/// Writes a packet with its channel and length. One that is too long for the length field is dropped.
fn put_interleaved(out: &mut Vec<u8>, channel: u8, packet: &[u8]) {
    let Ok(length) = u16::try_from(packet.len()) else { return };
    out.extend([b'$', channel]);
    out.put_u16(length);
    out.put_slice(packet);
}
